//! Updates some values of an existing record (`docs/internals/adr/0063-patches.md`).

use std::time::Duration;

use granary_auth::{Action, Operation, Resource};
use granary_proto::convert::write_to_wire;
use granary_types::record::{RawValue, RecordUpdate};
use granary_types::{Error, EventTime, FeatureValue, NamedFeatures, Needs, Targets, Ttl, WriteId, WriteKind};

use crate::write::encoded_record::EncodedRecord;
use crate::write::patch::FeatureRights;
use crate::write::validate::resolve_targets;
use crate::{Router, WriteAck};

/// Updates some values of a record.
#[derive(Debug, Clone, PartialEq)]
pub struct UpdateCommand {
    /// The name of the feature group.
    pub group: String,
    /// The text of the record identifier feature.
    pub identifier: String,
    /// Feature names and their new values, in any order. The event time feature may be among them.
    pub values: Vec<(String, RawValue)>,
    /// The names of features that lose their values.
    pub nulls: Vec<String>,
    /// The stores to write to; `None` for all that the group has. The online store must be among them, because it has
    /// the record.
    pub targets: Option<Targets>,
    /// The time to live; `None` for as long as the record's values have.
    pub ttl: Option<Ttl>,
    /// The id that identifies retries; `None` for a new one. It must be the same on every retry of one call.
    pub write_id: Option<WriteId>,
    /// The caller's timeout, if it is shorter than the router's deadline.
    pub timeout: Option<Duration>,
}

impl Router {
    /// Patches an existing record. Without an event time, the new values count from the write.
    ///
    /// # Errors
    /// `NotFound` for an unknown group, and for a record that was never put, is deleted or has expired; `Invalid` for values
    /// that do not fit the group, an update that leaves the online store out, or a record that would be too long;
    /// `Overloaded` and `Unavailable` if nothing was changed; `Unknown` if the update may have been applied.
    pub async fn update_record(&self, command: UpdateCommand) -> Result<WriteAck, Error> {
        self.update(command, WriteKind::Patch(Needs::Record)).await
    }

    /// SageMaker's update: puts an existing record again with some new values, which renews its other values. Without an
    /// event time, the record keeps its own. For a caller with protected features it is [`Self::update_record`].
    ///
    /// # Errors
    /// As [`Self::update_record`]; `Conflict` for an event time that is older than the record's.
    pub async fn renew_record(&self, command: UpdateCommand) -> Result<WriteAck, Error> {
        self.update(command, WriteKind::Update).await
    }

    async fn update(&self, command: UpdateCommand, kind: WriteKind) -> Result<WriteAck, Error> {
        let timer = self.time_request("update_record", command.timeout);
        let result = self.update_unmeasured(command, kind).await;
        timer.observe(&result);
        result
    }

    async fn update_unmeasured(&self, command: UpdateCommand, kind: WriteKind) -> Result<WriteAck, Error> {
        let began = self.context.runtime.instant();
        let _admitted = (self.context.admit(1)?, self.admit_writer(began)?);
        let deadline = self.context.deadline(command.timeout);
        let names = command.values.iter().map(|(name, _)| name).chain(&command.nulls).map(String::as_str).collect();
        let group = self.group_to_put(&command.group, names).await?;
        self.caller.authorize_operation(Operation::of(Action::UpdateRecord), Resource::Group(&group))?;
        let targets = resolve_targets(&group, command.targets)?;
        if !targets.online {
            return Err(Error::invalid(
                "an update needs the online store among its targets, because the record is there",
            ));
        }
        let update = RecordUpdate::parse(&group, &command.identifier, command.values, &command.nulls, command.ttl)?;
        let RecordUpdate { identifier, event_time, mut values, nulls, ttl } = update;
        let time_feature = group.event_time_feature();
        let time_type = (event_time.is_none() && !group.uses_write_time).then_some(time_feature.kind);
        let rights = FeatureRights { group: &group, protected: self.caller.protected_features(&group)? };
        let written = values.iter().map(|(ordinal, _)| *ordinal).chain(nulls);
        let mut named = NamedFeatures { time_type, ..rights.name(written)? };
        // A renewal would change the time and the life of protected features.
        let kind = if named.protected.is_empty() { kind } else { WriteKind::Patch(Needs::Record) };
        values.extend(group.key_part_values(&identifier)?);
        values.push((
            group.record_identifier,
            FeatureValue::parse(group.record_identifier_feature(), identifier.text())?,
        ));
        values.sort_by_key(|(ordinal, _)| *ordinal);
        if kind != WriteKind::Update || group.uses_write_time {
            named.ordinals = group.patched_features(named.ordinals);
        } else if ttl.is_some() && time_type.is_some() {
            let name = &time_feature.name;
            return Err(Error::invalid(format!(
                "a time to live needs the event time it counts from: feature {name:?} is missing"
            )));
        }
        let (row, named) = (granary_row::encode_values(group.schema.version, ttl, &values), Some(Box::new(named)));
        let record = EncodedRecord { kind, identifier, event_time: event_time.unwrap_or(EventTime::MIN), row, named };
        let write = self.complete(&group, record, targets, command.write_id)?;
        self.meter_write(&write, began)?;
        self.write(write.slot, write_to_wire(&write), deadline).await
    }
}
