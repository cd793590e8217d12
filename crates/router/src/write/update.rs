//! Updates some values of an existing record. The router validates them, and the shard's leader merges them into the
//! record (`docs/internals/adr/0011-update-record.md`).

use std::time::Duration;

use granary_auth::{Action, Operation, Resource};
use granary_proto::convert::write_to_wire;
use granary_types::expectation::Observed;
use granary_types::record::{RawValue, RecordUpdate};
use granary_types::{Error, EventTime, Targets, Ttl, WriteId, WriteKind, WriteStamp};

use crate::write::encoded_record::EncodedRecord;
use crate::write::idempotency;
use crate::write::kept_features::FeatureRights;
use crate::write::validate::resolve_targets;
use crate::{Router, WriteAck, WriteClass};

/// Updates some values of a record.
#[derive(Debug, Clone, PartialEq)]
pub struct UpdateCommand {
    /// The name of the feature group.
    pub group: String,
    /// The text of the record identifier feature.
    pub identifier: String,
    /// Feature names and their new values, in any order. If the event time feature is among them, the record gets a new
    /// event time; otherwise it keeps its own.
    pub values: Vec<(String, RawValue)>,
    /// The names of features that lose their values.
    pub nulls: Vec<String>,
    /// The stores to write to; `None` for all that the group has. The online store must be among them, because it has
    /// the record.
    pub targets: Option<Targets>,
    /// A new time to live; `None` to keep the record's.
    pub ttl: Option<Ttl>,
    /// The id that identifies retries; `None` for a new one. It must be the same on every retry of one call.
    pub write_id: Option<WriteId>,
    /// The caller's timeout, if it is shorter than the router's deadline.
    pub timeout: Option<Duration>,
}

impl Router {
    /// Replaces some values of an existing record. The offline store gets the whole record with its new values.
    ///
    /// # Errors
    /// `NotFound` for an unknown group, and for a record that was never put, is deleted or has expired; `Conflict` for
    /// an event time older than the record's; `Invalid` for values that do not fit the group, an update that leaves the
    /// online store out, or a record that would be too long; `Overloaded` and `Unavailable` if nothing was changed;
    /// `Unknown` if the update may have been applied.
    pub async fn update_record(&self, command: UpdateCommand) -> Result<WriteAck, Error> {
        let timer = self.time_request("update_record", command.timeout);
        let result = self.update_unmeasured(command).await;
        timer.observe(&result);
        result
    }

    async fn update_unmeasured(&self, command: UpdateCommand) -> Result<WriteAck, Error> {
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
        group.expectations.enforce(|feature| update.nulls.contains(&feature).then_some(Observed::Null))?;
        let row = granary_row::encode_update(&update, group.schema.version);
        let protected = self.caller.protected_features(&group)?;
        let rights = FeatureRights { group: &group, protected, targets, has_own_ttl: command.ttl.is_some() };
        let kept = rights.kept(&row, &update.nulls)?;
        let keeps_event_time = update.event_time.is_none();
        let kind = WriteKind::Update { based_on: WriteStamp(0) };
        let event_time = update.event_time.unwrap_or(EventTime::MIN);
        let record = EncodedRecord { kind, identifier: update.identifier, event_time, row };
        let mut write = self.complete(&group, record, kept, targets, command.write_id)?;
        if command.write_id.is_some() {
            write.idempotency = idempotency::with_nulls(write.idempotency, &update.nulls);
        }
        self.meter_write(&write, began)?;
        let mut message = write_to_wire(&write);
        message.keeps_event_time = keeps_event_time;
        message.null_features = update.nulls.iter().map(|ordinal| ordinal.0.into()).collect();
        self.write(WriteClass::Updates, write.slot, message, deadline).await
    }
}
