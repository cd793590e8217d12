//! Commands that update feature groups and features.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use granary_proto::convert::{features_from_wire, ttl_from_wire};
use granary_proto::internal::{FreeFeatureNames, SetProperties, UpdateFeature, UpdateGroup};
use granary_proto::v1;
use granary_proto::v1::update_feature_group_request::Change;
use granary_types::feature_group::{ADDITION_COUNT_MAX, PARAMETER_COUNT_MAX};
use granary_types::names::check_one_case;
use granary_types::{
    Error, ErrorKind, Expectations, Feature, FeatureGroup, FeatureGroupId, FeatureOrdinal, OnlineConfig, SchemaVersion,
    Subject, ThroughputConfig,
};

use super::feature_groups::without_times;
use crate::CatalogState;

const STANDARD: &str = "Standard";
const STANDARD_V2: &str = "Standard_V2";
const IN_MEMORY: &str = "InMemory";
const ON_DEMAND: &str = "OnDemand";
const PROVISIONED: &str = "Provisioned";

impl CatalogState {
    /// Adds or drops features, or changes the settings of the online store, the throughput or the expectations. Update
    /// times rise with every update, whatever the clocks of the routers say.
    pub(super) fn update_group(&mut self, command: &UpdateGroup) -> Result<Arc<FeatureGroup>, Error> {
        if let Some(free_names) = command.free_names {
            return self.free_names(free_names);
        }
        let request = command.request.as_ref().ok_or_else(|| Error::invalid("an update needs a feature group"))?;
        let mut group = FeatureGroup::clone(self.live_group(&request.name)?);
        match request.change {
            Some(Change::Expectations(_) | Change::Online(_)) if group.schedule.is_some() => {}
            Some(Change::Online(_)) if group.rejected_messages.is_some() => {}
            _ => group.check_not_view("updated")?,
        }
        match &request.change {
            None => return Err(Error::invalid("an update must change features, the online store or the throughput")),
            Some(Change::Additions(additions)) => add_features(&mut group, &additions.features, command.now_ms)?,
            Some(Change::Drops(drops)) => self.drop_features(&mut group, &drops.names)?,
            Some(Change::Online(online)) => change_online(&mut group, online)?,
            Some(Change::Throughput(asked)) => group.throughput = Some(changed_throughput(&group, asked)?),
            Some(Change::Expectations(asked)) if asked.rules == group.expectations.texts() => {}
            Some(Change::Expectations(asked)) => {
                group.expectations = Expectations::parse(&group, &asked.rules, command.now_ms)?;
            }
        }
        group.updated_at_ms = command.now_ms.max(group.updated_at_ms + 1);
        self.change_group(group)
    }

    pub(super) fn set_properties(&mut self, command: &SetProperties) -> Result<Arc<FeatureGroup>, Error> {
        let mut group = FeatureGroup::clone(self.live_group(&command.feature_group)?);
        if let Some(text) = &command.description {
            group.description = (!text.is_empty()).then(|| text.clone());
        }
        if command.retention_seconds.is_some() && group.offline.is_none() {
            return Err(Error::invalid(format!("{:?} has no offline store, and so no retention", group.name)));
        }
        group.declared_retention_seconds = command.retention_seconds.or(group.declared_retention_seconds);
        self.change_group(group)
    }

    fn drop_features(&self, group: &mut FeatureGroup, names: &[String]) -> Result<(), Error> {
        if names.is_empty() || names.len() > ADDITION_COUNT_MAX {
            let count = names.len();
            return Err(Error::invalid(format!(
                "an update can drop 1 to {ADDITION_COUNT_MAX} features: count={count}"
            )));
        }
        let ordinals = names.iter().map(|name| self.droppable(group, name)).collect::<Result<Vec<_>, _>>()?;
        group.schema = group.schema.without(&ordinals, group.offline.is_none())?;
        Ok(())
    }

    /// Looks up a feature that nothing depends on.
    fn droppable(&self, group: &FeatureGroup, name: &str) -> Result<FeatureOrdinal, Error> {
        let feature = group.schema.by_name(name).ok_or_else(|| group.unknown_feature(name))?;
        if group.is_key_or_event_time(feature.ordinal) {
            return Err(Error::invalid(format!("the key and the event time cannot be dropped: feature={name:?}")));
        }
        self.check_not_in_use(group, Some(feature))?;
        match group.expectations.list.iter().find(|it| it.rule.feature() == Some(feature.ordinal)) {
            None => Ok(feature.ordinal),
            Some(expectation) => {
                let message = format!("feature {name:?} has an expectation, remove it first: `{}`", expectation.text);
                Err(Error::new(ErrorKind::InUse, message))
            }
        }
    }

    fn free_names(&mut self, command: FreeFeatureNames) -> Result<Arc<FeatureGroup>, Error> {
        let group = self.groups.get(&FeatureGroupId(command.feature_group));
        let mut group =
            FeatureGroup::clone(group.ok_or_else(|| Error::new(ErrorKind::NotFound, "the feature group was dropped"))?);
        group.schema.free_names(SchemaVersion(command.schema_version));
        self.change_group(group)
    }

    /// Changes the description and the parameters of a feature. Policies read parameters, so a feature of a view changes in
    /// all versions that have it.
    pub(super) fn update_feature(&mut self, command: &UpdateFeature) -> Result<Arc<FeatureGroup>, Error> {
        let request = command.request.as_ref().ok_or_else(|| Error::invalid("an update needs a feature"))?;
        let group = Arc::clone(self.live_group(&request.feature_group)?);
        let found = group.schema.by_name(&request.feature).ok_or_else(|| {
            let name = &request.feature;
            let subject = Subject::Feature { group: group.name.clone(), name: name.clone() };
            Error::new(ErrorKind::NotFound, group.unknown_feature(name).message).about(subject)
        })?;
        let mut changed = self.clone();
        for mut version in self.named_versions(&group.name)? {
            let Some(mut feature) = version.schema.by_name(&found.name).cloned() else { continue };
            describe(&mut feature, request)?;
            feature.updated_at_ms = command.now_ms.max(feature.updated_at_ms + 1);
            version.schema = version.schema.with_feature_metadata(feature)?;
            changed.change_group(version)?;
        }
        *self = changed;
        Ok(Arc::clone(&self.groups[&group.id]))
    }
}

fn add_features(group: &mut FeatureGroup, added: &[v1::Feature], now_ms: u64) -> Result<(), Error> {
    if added.is_empty() || added.len() > ADDITION_COUNT_MAX {
        return Err(Error::invalid(format!(
            "an update can add 1 to {ADDITION_COUNT_MAX} features: count={}",
            added.len()
        )));
    }
    for feature in added {
        let taken = group.schema.features().iter().find(|known| known.name.eq_ignore_ascii_case(&feature.name));
        if let Some(taken) = taken {
            return Err(Error::invalid(format!(
                "feature {:?} already exists: a feature cannot be renamed or changed in type, only dropped",
                taken.name
            )));
        }
        let mut in_files = group.schema.dropped().iter().filter(|dropped| !dropped.is_name_free);
        if in_files.any(|dropped| dropped.feature.name.eq_ignore_ascii_case(&feature.name)) {
            let message = format!(
                "the files of the history still have the column of the dropped feature {:?}: run `granary offline optimize \
                 {}` first, which removes it, or choose another name",
                feature.name, group.name
            );
            return Err(Error::new(ErrorKind::InUse, message));
        }
    }
    let without_times: Vec<v1::Feature> = added.iter().cloned().map(without_times).collect();
    let mut features = features_from_wire(group.schema.ordinal_count(), &without_times)?;
    // 0 marks features from catalogs that had no times yet.
    let now_ms = now_ms.max(1);
    for feature in &mut features {
        feature.check_metadata()?;
        (feature.created_at_ms, feature.updated_at_ms) = (now_ms, now_ms);
    }
    group.schema = group.schema.with_added(features)?;
    Ok(())
}

fn change_online(group: &mut FeatureGroup, asked: &v1::OnlineChange) -> Result<(), Error> {
    if asked.ttl.is_none() && asked.storage_type.is_empty() {
        return Err(Error::invalid("a change of the online store must change its time to live or its storage type"));
    }
    let name = &group.name;
    let online = group.online.as_mut();
    let online = online.ok_or_else(|| Error::invalid(format!("feature group {name:?} has no online store")))?;
    if let Some(change) = &asked.ttl {
        online.ttl = change.ttl.as_ref().map(ttl_from_wire).transpose()?;
    }
    if !asked.storage_type.is_empty() {
        change_storage(online, &asked.storage_type)?;
    }
    Ok(())
}

/// Changes the storage type, which is possible in one direction only. Asking for the present type changes nothing, so
/// that a retry does not fail.
fn change_storage(online: &mut OnlineConfig, asked: &str) -> Result<(), Error> {
    let present = online.storage_type.as_deref().unwrap_or(STANDARD);
    if present == asked {
        return Ok(());
    }
    if (present, asked) != (STANDARD, STANDARD_V2) {
        return Err(Error::invalid(format!(
            "the storage type can only change from {STANDARD} to {STANDARD_V2}, not from {present} to {asked}"
        )));
    }
    online.storage_type = Some(asked.to_owned());
    Ok(())
}

/// The present throughput settings with the requested changes.
fn changed_throughput(group: &FeatureGroup, asked: &v1::Throughput) -> Result<ThroughputConfig, Error> {
    if asked.mode.is_empty() && asked.read_units.is_none() && asked.write_units.is_none() {
        return Err(Error::invalid("a change of the throughput must change its mode or its units"));
    }
    let present = group.throughput.as_ref();
    let mode = match asked.mode.as_str() {
        "" => present.map_or(ON_DEMAND, |present| present.mode.as_str()),
        mode @ (ON_DEMAND | PROVISIONED) => mode,
        other => {
            return Err(Error::invalid(format!("the throughput mode must be {ON_DEMAND} or {PROVISIONED}: {other:?}")));
        }
    };
    if mode == ON_DEMAND {
        if asked.read_units.is_some() || asked.write_units.is_some() {
            return Err(Error::invalid(format!("throughput mode {ON_DEMAND} takes no capacity units")));
        }
        return Ok(ThroughputConfig { mode: mode.to_owned(), read_units: None, write_units: None });
    }
    let storage = group.online.as_ref().and_then(|online| online.storage_type.as_deref());
    if storage == Some(IN_MEMORY) {
        return Err(Error::invalid(format!("storage type {IN_MEMORY} only supports throughput mode {ON_DEMAND}")));
    }
    let read_units = asked.read_units.or(present.and_then(|present| present.read_units));
    let write_units = asked.write_units.or(present.and_then(|present| present.write_units));
    if read_units.is_none() || write_units.is_none() {
        return Err(Error::invalid(format!("throughput mode {PROVISIONED} needs read and write capacity units")));
    }
    Ok(ThroughputConfig { mode: mode.to_owned(), read_units, write_units })
}

fn describe(feature: &mut Feature, request: &v1::UpdateFeatureMetadataRequest) -> Result<(), Error> {
    if request.description.is_none() && request.set_parameters.is_empty() && request.remove_parameters.is_empty() {
        return Err(Error::invalid("an update of a feature must change its description or its parameters"));
    }
    if let Some(text) = &request.description {
        feature.description = (!text.is_empty()).then(|| text.clone());
    }
    let (set, remove) = (&request.set_parameters, &request.remove_parameters);
    change_entries("parameter", &mut feature.parameters, set, remove, PARAMETER_COUNT_MAX)?;
    feature.check_metadata()
}

/// Removes and adds entries, up to `most` in total. Removing an entry that does not exist changes nothing, so that a
/// retry does not fail.
pub(super) fn change_entries(
    what: &str,
    entries: &mut BTreeMap<String, String>,
    set: &HashMap<String, String>,
    remove: &[String],
    most: usize,
) -> Result<(), Error> {
    if set.len() > most || remove.len() > most {
        return Err(Error::invalid(format!("a change can set and remove at most {most} {what}s")));
    }
    let before = entries.len();
    for key in remove {
        if set.contains_key(key) {
            return Err(Error::invalid(format!("{what} {key:?} is both set and removed")));
        }
        entries.remove(key);
    }
    entries.extend(set.clone());
    check_one_case(&format!("{what}s"), entries.keys().map(String::as_str))?;
    // A group may have more than the present limit from before. It can still lose some.
    if entries.len() > most.max(before) {
        let message = format!("there would be {} {what}s, and the limit is {most}", entries.len());
        return Err(Error::new(ErrorKind::LimitExceeded, message));
    }
    Ok(())
}
