//! Restores a record's earlier values at an event time, for a revert (`docs/adr/0033-revert.md`).

use std::sync::Arc;

use granary_auth::{Action, Resource};
use granary_proto::convert::write_to_wire;
use granary_proto::internal::RestoreCondition;
use granary_types::record::RawValue;
use granary_types::{Error, FeatureGroup, Targets, Ttl, TtlUnit, WriteId, WriteKind};

use crate::write::encoded_record::EncodedRecord;
use crate::{Router, WriteClass};

/// Writes an event of a revert. The shard's leader decides whether it also changes the online store.
#[derive(Debug, Clone, PartialEq)]
pub struct RestoreCommand {
    /// The feature group, which has an offline store.
    pub group: Arc<FeatureGroup>,
    /// Feature names and their values, with the identifier and the event time.
    pub values: Vec<(String, RawValue)>,
    /// Writes a soft delete, whose values are only those two.
    pub deletes: bool,
    /// The time to live of a put, from its event time on.
    pub ttl_seconds: Option<u64>,
    /// What the record must be like.
    pub condition: RestoreCondition,
    /// The same on every retry.
    pub write_id: WriteId,
}

impl Router {
    /// Writes an event of a revert. Expectations do not apply to it.
    ///
    /// # Errors
    /// As [`Router::put`]; `Conflict` if the record was changed.
    pub async fn restore(&self, command: RestoreCommand) -> Result<(), Error> {
        let RestoreCommand { group, values, deletes, ttl_seconds, condition, write_id } = command;
        let _permit = self.context.admit(1)?;
        self.caller
            .authorize(if deletes { Action::DeleteRecord } else { Action::PutRecord }, Resource::Group(&group))?;
        let ttl = ttl_seconds.map(|seconds| Ttl::new(TtlUnit::Seconds, seconds.try_into().unwrap_or(u32::MAX)));
        let mut record = EncodedRecord::from_named(&group, values, ttl.transpose()?)?;
        if deletes {
            record.kind = WriteKind::SoftDelete;
        }
        let targets = Targets { online: group.online.is_some(), offline: true };
        let write = self.complete_unchecked(&group, record, targets, Some(write_id));
        let mut message = write_to_wire(&write);
        message.restore = Some(condition);
        self.write(WriteClass::Updates, write.slot, message, self.context.deadline(None)).await.map(drop)
    }
}
