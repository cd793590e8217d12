//! Commands that create, delete and drop feature groups.

use std::sync::Arc;

use granary_proto::convert::{feature_group_from_wire, feature_group_to_wire};
use granary_proto::internal::{CreateGroup, DeleteGroup, DropGroup};
use granary_proto::v1;
use granary_types::composite_key::RECORD_KEY;
use granary_types::computed::without_version;
use granary_types::feature_group::TAG_COUNT_MAX;
use granary_types::feature_group::WRITTEN_AT;
use granary_types::horizon::{HORIZON_TAG, UNDECIDED};
use granary_types::names::{check_no_other_case, check_one_case, fold_case};
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureGroupId, FeatureGroupStatus, OfflineConfig, Subject};
use prost::Message;

use crate::view::unknown_group;
use crate::{CatalogState, offline};

/// The most bytes that feature groups may take in the catalog. Every router receives the catalog as one message, and
/// this is half of the maximum message size.
pub const CATALOG_BYTES_MAX: usize = granary_proto::MESSAGE_LEN_MAX / 2;

impl CatalogState {
    /// Creates a feature group with a new id.
    pub(super) fn create_group(&mut self, command: &CreateGroup) -> Result<Arc<FeatureGroup>, Error> {
        self.add_group(Arc::new(new_group(self.next_feature_group, command)?), command)
    }

    /// Adds a group that has the next id.
    pub(super) fn add_group(
        &mut self,
        group: Arc<FeatureGroup>,
        command: &CreateGroup,
    ) -> Result<Arc<FeatureGroup>, Error> {
        if group.is_current() && self.names.contains_key(&group.name) {
            let message = format!("feature group {:?} exists already: choose another name", group.name);
            let subject = Subject::FeatureGroup { name: group.name.clone() };
            return Err(Error::new(ErrorKind::InUse, message).about(subject));
        }
        check_no_other_case("feature group", &group.name, self.names.keys())?;
        check_one_case("tags", group.tags.keys().map(String::as_str))?;
        group.check_text_lengths()?;
        self.check_location_is_free(&group, command)?;
        self.check_backup_keeps_key(&group)?;
        self.check_online_key(&group)?;
        if group.is_current() {
            self.check_group_count(command.feature_groups_max)?;
        }
        self.check_capacity(message_len(&group))?;
        let next = self.next_feature_group.checked_add(1);
        self.next_feature_group =
            next.ok_or_else(|| Error::new(ErrorKind::LimitExceeded, "feature group ids are used up"))?;
        self.note_key_types(&group);
        self.names.extend(name_entry(&group));
        self.insert_group(group.clone());
        Ok(group)
    }

    /// Marks a feature group as deleted and frees its name. Its entry stays and can be found by id. Rejected while a
    /// feature service reads the group. The name of a view means all its versions.
    pub(super) fn delete_group(&mut self, command: &DeleteGroup) -> Result<(), Error> {
        let named = self.live_group(&command.name)?;
        if named.name != command.name && named.is_current() {
            return Err(Error::invalid(format!(
                "{:?} is the current version: delete the view as a whole",
                command.name
            )));
        }
        let groups = self.named_versions(&command.name)?;
        groups.iter().try_for_each(|group| self.check_not_in_use(group, None))?;
        for mut group in groups {
            (group.status, group.updated_at_ms) = (FeatureGroupStatus::Deleted, command.now_ms);
            self.insert_group(Arc::new(group));
        }
        self.names.remove(&command.name);
        Ok(())
    }

    /// Copies of the group that a name means, or of all versions of the view that it means.
    pub(super) fn named_versions(&self, name: &str) -> Result<Vec<FeatureGroup>, Error> {
        let id = self.live_group(name)?.id;
        Ok(self.live_groups().filter(|it| it.id == id || it.name == name).map(|it| FeatureGroup::clone(it)).collect())
    }

    /// Marks a deleted group as being dropped, or removes such a group from the catalog.
    pub(super) fn drop_group(&mut self, command: &DropGroup) -> Result<(), Error> {
        let Some(group) = self.groups.get(&FeatureGroupId(command.feature_group)).cloned() else { return Ok(()) };
        match (group.status, command.is_complete) {
            (FeatureGroupStatus::Deleted | FeatureGroupStatus::Dropping, false) => {
                self.insert_group(Arc::new(FeatureGroup {
                    status: FeatureGroupStatus::Dropping,
                    ..FeatureGroup::clone(&group)
                }));
                self.forget_purges_unless_needed(&group.name);
            }
            (FeatureGroupStatus::Dropping, true) => {
                self.groups_bytes -= message_len(&group);
                self.groups.remove(&group.id);
                if let Some(warehouse) = &mut self.warehouse {
                    warehouse.witnesses.remove(&group.id);
                }
            }
            (status, _) => {
                let message = format!("feature group {:?} cannot be dropped now: status={status:?}", group.name);
                return Err(Error::new(ErrorKind::InUse, message));
            }
        }
        Ok(())
    }

    /// The group with a name or a [reference](FeatureGroup::reference), unless it is deleted.
    pub(super) fn live_group(&self, name: &str) -> Result<&Arc<FeatureGroup>, Error> {
        let version =
            || self.versions_of(without_version(name)).map(|(group, _)| group).find(|it| it.reference() == name);
        let found = self.names.get(name).map(|id| &self.groups[id]).or_else(version);
        found.ok_or_else(|| unknown_group(name, self.names.keys().map(String::as_str)))
    }

    /// Replaces a group by its changed version, if the catalog has enough space.
    pub(super) fn change_group(&mut self, group: FeatureGroup) -> Result<Arc<FeatureGroup>, Error> {
        group.check_text_lengths()?;
        let before = self.groups.get(&group.id).map_or(0, |before| message_len(before));
        self.check_capacity(message_len(&group).saturating_sub(before))?;
        let group = Arc::new(group);
        self.insert_group(Arc::clone(&group));
        Ok(group)
    }

    fn check_group_count(&self, most: u32) -> Result<(), Error> {
        if most > 0 && self.names.len() >= most as usize {
            return Err(Error::new(
                ErrorKind::LimitExceeded,
                format!("there are {} feature groups, and the limit is {most}", self.names.len()),
            ));
        }
        Ok(())
    }

    pub(super) fn check_capacity(&self, bytes: usize) -> Result<(), Error> {
        if self.groups_bytes + bytes > CATALOG_BYTES_MAX {
            return Err(Error::new(
                ErrorKind::LimitExceeded,
                format!(
                    "the catalog is full, and deleted groups count until they are dropped: \
                     used={} needed={bytes} limit={CATALOG_BYTES_MAX}",
                    self.groups_bytes
                ),
            ));
        }
        Ok(())
    }

    /// Lets the groups from before an upgrade take rows from the future, until a process has looked whether they have any.
    pub(super) fn await_horizons(&mut self) {
        let takes_puts = |it: &FeatureGroup| {
            it.status == FeatureGroupStatus::Created && it.check_not_view("").is_ok() && !it.uses_write_time
        };
        for group in self.groups.clone().into_values().filter(|it| takes_puts(it) && it.tags.len() < TAG_COUNT_MAX) {
            let mut group = FeatureGroup::clone(&group);
            group.tags.entry(HORIZON_TAG.to_owned()).or_insert_with(|| UNDECIDED.to_owned());
            self.insert_group(Arc::new(group));
        }
    }

    /// Inserts a group and replaces the one with the same id, if there is one.
    pub(super) fn insert_group(&mut self, group: Arc<FeatureGroup>) {
        self.groups_bytes += message_len(&group);
        if let Some(before) = self.groups.insert(group.id, group) {
            self.groups_bytes -= message_len(&before);
        }
    }

    /// Checks that the group shares neither a directory in the offline store nor a generated table name with another
    /// group. Both names only contain the second of creation. Without this check, a group that is deleted and created
    /// again within one second would write into its predecessor's table.
    fn check_location_is_free(&self, group: &FeatureGroup, command: &CreateGroup) -> Result<(), Error> {
        let Some(place) = &group.offline else { return Ok(()) };
        let named_by_caller =
            command.request.as_ref().and_then(|request| request.offline.as_ref()?.data_catalog.as_ref());
        for other in self.groups.values() {
            let Some(taken) = &other.offline else { continue };
            let same_table = have_same_table(place, taken);
            if place.resolved_uri.eq_ignore_ascii_case(&taken.resolved_uri) || (same_table && named_by_caller.is_none())
            {
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    format!("feature group {:?} of the same second uses this offline location, try again", other.name),
                ));
            }
            if same_table && other.status == FeatureGroupStatus::Created {
                // The caller may not be allowed to know the other group.
                let message = "another feature group has a table of this name in this database: choose another name";
                return Err(Error::new(ErrorKind::InUse, message));
            }
        }
        Ok(())
    }
}

/// Whether two groups have the same table for SQL clients, which ignore case and the name of the catalog. A table that
/// is disabled in Glue counts too, because Granary's own SQL finds it.
fn have_same_table(one: &OfflineConfig, other: &OfflineConfig) -> bool {
    let name = |offline: &OfflineConfig| {
        offline.data_catalog.as_ref().map(|entry| (fold_case(&entry.database), fold_case(&entry.table)))
    };
    one.data_catalog.is_some() && name(one) == name(other)
}

/// Validates a command and returns the group that it describes.
pub(super) fn new_group(id: u32, command: &CreateGroup) -> Result<FeatureGroup, Error> {
    let mut request = command.request.clone().ok_or_else(|| Error::invalid("a feature group needs a description"))?;
    if !request.key_features.is_empty() {
        let (features, name) = (&mut request.features, &mut request.record_identifier_feature);
        add_generated_feature(features, name, RECORD_KEY, v1::FeatureType::String)?;
    }
    if request.uses_write_time {
        let (features, name) = (&mut request.features, &mut request.event_time_feature);
        add_generated_feature(features, name, WRITTEN_AT, v1::FeatureType::Timestamp)?;
    }
    let offline = request.offline.map(|offline| v1::OfflineConfig {
        resolved_uri: command.resolved_uri.clone(),
        data_catalog: command.data_catalog.clone(),
        ..offline
    });
    if let Some(offline) = &offline {
        offline::check_uri("resolved output", &offline.resolved_uri)?;
    }
    feature_group_from_wire(&v1::FeatureGroup {
        id,
        name: request.name,
        features: request.features.into_iter().map(without_times).collect(),
        dropped_features: Vec::new(),
        record_identifier_feature: request.record_identifier_feature,
        key_features: request.key_features,
        event_time_feature: request.event_time_feature,
        uses_write_time: request.uses_write_time,
        view: None,
        schedule: None,
        view_version: None,
        serving_log: None,
        rejected_messages: None,
        declared_retention_seconds: None,
        online: request.online,
        offline,
        throughput: request.throughput,
        role_arn: request.role_arn,
        description: request.description,
        tags: request.tags,
        created_at_ms: command.now_ms,
        updated_at_ms: command.now_ms,
        expectations: Vec::new(),
        expectations_set_at_ms: 0,
        schema_version: 1,
        status: v1::FeatureGroupStatus::Created.into(),
    })
}

/// Adds a feature whose values Granary computes, as the record identifier or the event time feature, which is `purpose`.
fn add_generated_feature(
    features: &mut Vec<v1::Feature>,
    purpose: &mut String,
    name: &str,
    kind: v1::FeatureType,
) -> Result<(), Error> {
    if !purpose.is_empty() {
        return Err(Error::invalid(format!(
            "the group gets the feature {name:?}, so {purpose:?} cannot have its purpose"
        )));
    }
    if features.iter().any(|feature| feature.name.eq_ignore_ascii_case(name)) {
        return Err(Error::invalid(format!(
            "the group gets the feature {name:?} from Granary: rename your feature of that name"
        )));
    }
    features.push(v1::Feature { name: name.to_owned(), r#type: kind.into(), ..v1::Feature::default() });
    name.clone_into(purpose);
    Ok(())
}

/// Returns the group of a command, with the id 0.
///
/// Checks the rules for new groups, before the command is proposed. They are not checked when the command is applied,
/// because a rule that is applied becomes part of the replicated history, and these rules may change.
///
/// # Errors
/// `Invalid`, naming the field.
pub fn check_new(command: &CreateGroup) -> Result<FeatureGroup, Error> {
    let group = new_group(0, command)?;
    group.check_new().map(|()| group)
}

/// Clears the times of a feature, which only responses have. The time of a feature is that of the change that added it.
pub(super) fn without_times(feature: v1::Feature) -> v1::Feature {
    v1::Feature { created_at_ms: 0, updated_at_ms: 0, ..feature }
}

fn message_len(group: &FeatureGroup) -> usize {
    feature_group_to_wire(group).encoded_len()
}

/// The name and id of a group for the index of names, if it is current and not deleted.
pub(super) fn name_entry(group: &FeatureGroup) -> Option<(String, FeatureGroupId)> {
    (group.status == FeatureGroupStatus::Created && group.is_current()).then(|| (group.name.clone(), group.id))
}
