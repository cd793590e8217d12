//! Validates writes against their feature group, and completes them with their id, slot and time.

use std::sync::Arc;

use granary_auth::{Action, Operation, Resource};
use granary_catalog::{CatalogView, HORIZON_VERSION, PATCH_VERSION};
use granary_placement::slot_of;
use granary_row::RowView;
use granary_types::expectation::Observed;
use granary_types::horizon;
use granary_types::{
    Epoch, Error, EventTime, FeatureGroup, FeatureType, Idempotency, Needs, Targets, Ttl, Write, WriteId, WriteKind,
};

use crate::catalog::find_group;
use crate::write::encoded_record::EncodedRecord;
use crate::write::idempotency;
use crate::write::patch::FeatureRights;
use crate::{DeleteCommand, PutCommand, Router};

impl Router {
    /// Brings the catalog up to date if it lacks a name in these puts.
    ///
    /// # Errors
    /// `Unavailable` if that failed. Then check with [`Self::knows_names`] which puts can continue.
    pub(super) async fn learn_names<T: AsRef<str>>(&self, commands: &[PutCommand<T>]) -> Result<(), Error> {
        let view = self.context.view();
        if commands.iter().all(|command| knows_names(&view, command)) {
            return Ok(());
        }
        self.sync_catalog(commands.iter().filter_map(|command| command.timeout).min()).await
    }

    /// Whether this router's catalog has the feature group and the features that a put names.
    pub(super) fn knows_names<T: AsRef<str>>(&self, command: &PutCommand<T>) -> bool {
        knows_names(&self.context.view(), command)
    }

    /// Converts a put into a write. The caller needs `action` in addition to `PutRecord`.
    ///
    /// # Errors
    /// `NotFound` for an unknown group; `Invalid` for a record that does not fit it.
    pub(crate) fn validate_put<T: AsRef<str>>(&self, action: Action, command: PutCommand<T>) -> Result<Write, Error> {
        let group = find_group(&self.context.view(), command.group.as_ref());
        let group = group.map_err(|error| self.caller.conceal_groups(action, error))?;
        self.caller.authorize_operation(Operation::of(action), Resource::Group(&group))?;
        let (targets, ttl) = (resolve_targets(&group, command.targets)?, resolve_ttl(&group, command.ttl)?);
        let record = EncodedRecord::from_named(&group, command.values, ttl)?;
        let rights = FeatureRights { group: &group, protected: self.caller.protected_features(&group)? };
        self.complete(&group, rights.put(record)?, targets, command.write_id)
    }

    /// Converts a delete into a write.
    ///
    /// # Errors
    /// `Invalid` for values that do not fit the group; `Forbidden` unless the caller may write every feature.
    pub(crate) fn validate_delete(&self, group: &Arc<FeatureGroup>, command: DeleteCommand) -> Result<Write, Error> {
        self.caller.authorize_operation(Operation::of(Action::DeleteRecord), Resource::Group(group))?;
        let targets = match group.rejected_messages {
            Some(_) => enabled_targets(group, command.targets)?,
            None => resolve_targets(group, command.targets)?,
        };
        let identifier = group.parse_identifier(command.identifier)?;
        let time_text = match command.event_time.is_empty() && group.uses_write_time {
            true => EventTime::MIN.text(FeatureType::Timestamp),
            false => command.event_time,
        };
        if time_text.is_empty() {
            return Err(Error::invalid(format!("a delete from feature group {:?} needs an event time", group.name)));
        }
        let event_time = EventTime::parse(group.event_time_feature().kind, &time_text)?;
        let row = granary_row::encode_delete(group, &identifier, &time_text)?;
        let kind = if command.hard { WriteKind::HardDelete } else { WriteKind::SoftDelete };
        let record = EncodedRecord { kind, identifier, event_time, row, named: None };
        self.complete(group, record, targets, command.write_id)
    }

    /// Checks what does not depend on the schema, and completes a write.
    ///
    /// # Errors
    /// `Invalid` for a violated expectation, and for an event time too far ahead of this router's clock or that is a
    /// date in digits. A hard delete may be any time ahead: it prevents no later write, and it repairs a record that
    /// already has such an event time.
    pub(crate) fn complete(
        &self,
        group: &FeatureGroup,
        record: EncodedRecord,
        targets: Targets,
        id: Option<WriteId>,
    ) -> Result<Write, Error> {
        if group.uses_write_time && record.event_time != EventTime::MIN {
            return Err(group.needless_event_time());
        }
        let has_protected = record.named.as_ref().is_some_and(|named| !named.protected.is_empty());
        if has_protected || matches!(record.kind, WriteKind::Patch(Needs::Nothing | Needs::OtherFeatures)) {
            let catalog = self.context.view();
            if catalog.membership().is_formed() {
                catalog
                    .membership()
                    .check_version(PATCH_VERSION, "merges, and writes that keep protected features,")?;
            }
        }
        let is_timeless =
            record.named.as_ref().is_some_and(|named| named.time_type.is_some()) && !group.is_key(group.event_time);
        let stamped_feature = (group.uses_write_time || is_timeless).then_some(group.event_time);
        let write = Write { stamped_feature, ..self.complete_unchecked(group, record, targets, id) };
        if group.event_time_feature().kind == FeatureType::Fractional {
            write.event_time.check_not_a_date(write.invoked_at_us)?;
        }
        let mut ahead_max = horizon::ahead_max(&group.tags, self.context.settings.event_time_ahead_max);
        if (1..HORIZON_VERSION).contains(&self.context.catalog.borrow().membership().cluster_version) {
            ahead_max = ahead_max.max(horizon::FIRST_RELEASE_HORIZON);
        }
        write.event_time.check_ahead(write.invoked_at_us, ahead_max)?;
        if !group.expectations.list.is_empty() && !matches!(write.kind, WriteKind::SoftDelete | WriteKind::HardDelete) {
            let row = RowView::open(&write.row)?;
            let is_set = |it| write.named.as_ref().is_none_or(|named| named.ordinals.binary_search(&it).is_ok());
            group.expectations.enforce(|feature| {
                let null = (is_set(feature) && !group.is_key_or_event_time(feature)).then_some(Observed::Null);
                row.value(feature).map(|value| value.observed()).or(null)
            })?;
        }
        Ok(write)
    }

    /// Completes a write with its id, its slot and the time of the call.
    pub(crate) fn complete_unchecked(
        &self,
        group: &FeatureGroup,
        record: EncodedRecord,
        targets: Targets,
        chosen_id: Option<WriteId>,
    ) -> Write {
        let id = chosen_id.unwrap_or_else(|| WriteId(self.context.runtime.random_id()));
        let mut write = Write {
            id,
            idempotency: Idempotency::of_unique(id),
            stamped_feature: None,
            named: record.named,
            slot: slot_of(record.identifier.as_bytes()),
            // Each attempt sets it from the catalog.
            epoch: Epoch(0),
            group: group.id,
            record: record.identifier,
            event_time: record.event_time,
            kind: record.kind,
            targets,
            invoked_at_us: self.context.runtime.now_micros(),
            principal: self.writer(),
            row: record.row,
        };
        if chosen_id.is_some() {
            write.idempotency = idempotency::of(&write, group, self.caller.principal().map_or("", |it| it.name()));
        }
        write
    }
}

fn knows_names<T: AsRef<str>>(view: &CatalogView, command: &PutCommand<T>) -> bool {
    let Some(group) = view.group(command.group.as_ref()) else { return false };
    let mut last = None;
    command.values.iter().all(|(name, _)| {
        let feature = group.schema.by_name_after(last, name.as_ref());
        last = feature.map(|feature| feature.ordinal);
        feature.is_some()
    })
}

/// The stores that a write goes to: the requested ones, or all that the group has.
pub(crate) fn resolve_targets(group: &FeatureGroup, requested: Option<Targets>) -> Result<Targets, Error> {
    group.check_not_view("written to")?;
    enabled_targets(group, requested)
}

fn enabled_targets(group: &FeatureGroup, requested: Option<Targets>) -> Result<Targets, Error> {
    let enabled = Targets { online: group.online.is_some(), offline: group.offline.is_some() };
    let Some(requested) = requested else { return Ok(enabled) };
    for (is_requested, is_enabled, store) in
        [(requested.online, enabled.online, "OnlineStore"), (requested.offline, enabled.offline, "OfflineStore")]
    {
        if is_requested && !is_enabled {
            return Err(Error::invalid(format!(
                "target store {store} is not enabled for feature group {:?}",
                group.name
            )));
        }
    }
    if !requested.online && !requested.offline {
        return Err(Error::invalid("a write needs a target store"));
    }
    Ok(requested)
}

/// The time to live of a record: its own, or the group's default. It is stored in the row, so that a later change of
/// the default does not affect it.
pub(crate) fn resolve_ttl(group: &FeatureGroup, own: Option<Ttl>) -> Result<Option<Ttl>, Error> {
    match &group.online {
        Some(online) => Ok(own.or(online.ttl)),
        None if own.is_none() => Ok(None),
        None => {
            Err(Error::invalid(format!("feature group {:?} has no online store and takes no time to live", group.name)))
        }
    }
}
