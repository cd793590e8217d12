//! Writes: each is validated against its feature group, encoded once, given one id, and sent to its shard until it has
//! an outcome.

pub(crate) mod batch;
mod by_shard;
pub(crate) mod encoded_record;
mod idempotency;
pub(crate) mod key_order;
pub(crate) mod outcome;
mod patch;
pub(crate) mod put_records;
pub(crate) mod revert;
pub(crate) mod source;
pub(crate) mod stream;
pub(crate) mod stream_items;
pub(crate) mod update;
pub(crate) mod validate;

use std::sync::Arc;
use std::time::Duration;

use granary_auth::Action;
use granary_proto::convert::write_to_wire;
use granary_proto::{internal, v12};
use granary_row::RowView;
use granary_shard_client::Deadline;
use granary_types::record::RawValue;
use granary_types::{
    ClusterId, Epoch, Error, ErrorKind, EventTime, FeatureGroup, FeatureType, ShardId, Slot, Targets, Ttl, WriteId,
    WriteStamp,
};

use crate::attempts::Attempts;
use crate::write::outcome::{AttemptError, WRONG_SHARD, final_error, write_results};
use crate::{Router, Session, WriteClass};

/// The pause before bulk writes that found no room are sent again.
const BULK_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Puts a whole record. Names and texts have the type `T`.
#[derive(Debug, Clone, PartialEq)]
pub struct PutCommand<T = String> {
    /// The name of the feature group.
    pub group: T,
    /// Feature names and their values, in any order.
    pub values: Vec<(T, RawValue<T>)>,
    /// The stores to write to; `None` for all that the group has.
    pub targets: Option<Targets>,
    /// The record's time to live; `None` for the group's default.
    pub ttl: Option<Ttl>,
    /// The id that identifies retries; `None` for a new one. It must be the same on every retry of one call.
    pub write_id: Option<WriteId>,
    /// The caller's timeout, if it is shorter than the router's deadline.
    pub timeout: Option<Duration>,
}

/// Deletes a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteCommand {
    /// The name of the feature group.
    pub group: String,
    /// The text of the record identifier feature.
    pub identifier: String,
    /// The text of the event time feature.
    pub event_time: String,
    /// Removes the record instead of hiding it.
    pub hard: bool,
    /// The stores to delete from; `None` for all that the group has.
    pub targets: Option<Targets>,
    /// The id that identifies retries; `None` for a new one.
    pub write_id: Option<WriteId>,
    /// The caller's timeout, if it is shorter than the router's deadline.
    pub timeout: Option<Duration>,
}

/// The acknowledgement of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteAck {
    /// The cluster of the shard.
    pub cluster: ClusterId,
    /// The shard that applied the write.
    pub shard: ShardId,
    /// The index of its Raft entry, or of the entry that recognised it as a retry.
    pub raft_index: u64,
    /// Its stamp. Zero for the retry of a source's write.
    pub stamp: WriteStamp,
    /// Whether it became the online value. False if the record has a newer event time, and for a retry of a write that
    /// was applied before without the router knowing it.
    pub became_online: bool,
    /// The record's event time, if that is newer than the write's and so prevented it from becoming the online value.
    /// After a hard delete with this event time, the record accepts older ones again.
    pub newer_event_time: Option<EventTime>,
}

impl WriteAck {
    /// The session in which a read sees this write.
    pub fn session(&self) -> Session {
        Session::of(self.cluster, self.shard, self.raft_index)
    }
}

impl Router {
    /// The event time that prevented a write to `group` from becoming the online value, as text of the group's event
    /// time feature. Empty if the write did become the online value.
    pub fn newer_event_time(&self, group: &str, written: &WriteAck) -> String {
        let newer = written.newer_event_time;
        newer.map(|time| event_time_text(self.catalog().group(group), time)).unwrap_or_default()
    }

    /// Replaces a whole record, except for the features that are protected from the caller.
    ///
    /// # Errors
    /// `NotFound` for an unknown group; `Invalid` for a record that does not fit it; `Overloaded` and `Unavailable`
    /// if nothing was changed; `Unknown` if the write may have been applied.
    pub async fn put<T: AsRef<str>>(&self, command: PutCommand<T>) -> Result<WriteAck, Error> {
        let timer = self.time_request("put_record", command.timeout);
        let put = async {
            let _admitted = (self.context.admit(1)?, self.admit_writer(timer.began)?);
            let deadline = self.context.deadline(command.timeout);
            self.learn_names(std::slice::from_ref(&command)).await?;
            let write = self.validate_put(Action::PutRecord, command)?;
            self.meter_write(&write, timer.began)?;
            self.write(write.slot, write_to_wire(&write), deadline).await
        };
        let result = put.await;
        timer.observe(&result);
        result
    }

    /// Hides a record, or removes it if the delete is hard.
    ///
    /// # Errors
    /// As [`Router::put`]; `Invalid` also for a hard delete that is older than the record.
    pub async fn delete_record(&self, command: DeleteCommand) -> Result<WriteAck, Error> {
        let timer = self.time_request("delete_record", command.timeout);
        let delete = async {
            let _admitted = (self.context.admit(1)?, self.admit_writer(timer.began)?);
            let deadline = self.context.deadline(command.timeout);
            let group = self.authorized_group(Action::DeleteRecord, &command.group).await?;
            let write = self.validate_delete(&group, command)?;
            self.meter_write(&write, timer.began)?;
            self.write(write.slot, write_to_wire(&write), deadline).await
        };
        let result = delete.await;
        timer.observe(&result);
        result
    }

    /// Sends a write to its shard until it is applied, permanently refused, or out of time. The write id stays the
    /// same.
    pub(crate) async fn write(
        &self,
        slot: Slot,
        mut message: internal::Write,
        deadline: Deadline,
    ) -> Result<WriteAck, Error> {
        let (shard, queue) = (self.route(slot, &mut message), WriteClass::Plain);
        let _share = self.context.admit_to_shard(shard, queue, 1)?;
        match self.attempt_write(queue, shard, &message, deadline).await {
            Ok(written) => Ok(written),
            Err(failed) => self.retry(queue, slot, message, deadline, failed).await,
        }
    }

    /// Repeats a write whose last attempt has failed, until it has an outcome.
    pub(crate) async fn retry(
        &self,
        queue: WriteClass,
        slot: Slot,
        mut message: internal::Write,
        deadline: Deadline,
        mut failed: AttemptError,
    ) -> Result<WriteAck, Error> {
        let mut attempts = Attempts::new(&self.context.settings);
        let mut may_have_run = false;
        loop {
            may_have_run |= failed.may_have_run;
            let pause = attempts.next_pause(&self.context.runtime, deadline).filter(|_| !failed.is_final);
            let Some(pause) = pause else { return Err(final_error(failed.error, may_have_run, !failed.is_final)) };
            self.context.metrics.retries.with_label_values(&["write", failed.reason]).inc();
            let stale = (failed.reason == WRONG_SHARD).then_some((slot, Epoch(message.epoch)));
            // Retries need not be paid for after a leader was found: they are batched, in no more concurrent requests
            // than before.
            self.context.wait_before_retry(pause, stale, false, deadline).await;
            let shard = self.route(slot, &mut message);
            failed = match self.attempt_write(queue, shard, &message, deadline).await {
                Ok(written) => return Ok(written),
                Err(failed) => failed,
            };
        }
    }

    async fn attempt_write(
        &self,
        queue: WriteClass,
        shard: Option<ShardId>,
        message: &internal::Write,
        deadline: Deadline,
    ) -> Result<WriteAck, AttemptError> {
        let mut results = self.send_to_shard(shard, queue, vec![message.clone()], deadline).await;
        results.pop().expect("a result for each write")
    }

    /// The shard that owns the slot now; `None` before there are shards. Sets the message's epoch.
    pub(crate) fn route(&self, slot: Slot, message: &mut internal::Write) -> Option<ShardId> {
        let (shard, epoch) = self.context.view().shard_of(slot)?;
        message.epoch = epoch.0;
        Some(shard)
    }

    /// Sends writes to their shard in one request, and returns a result for each.
    pub(crate) async fn send_to_shard(
        &self,
        shard: Option<ShardId>,
        queue: WriteClass,
        messages: Vec<internal::Write>,
        deadline: Deadline,
    ) -> Vec<Result<WriteAck, AttemptError>> {
        let count = messages.len();
        let Some(shard) = shard else {
            let error = Error::new(ErrorKind::Unavailable, "the catalog has no shards yet");
            return vec![Err(AttemptError::retryable("no_route", error)); count];
        };
        let is_old = self.context.catalog.borrow().membership().cluster_version == v12::VERSION;
        let messages = if is_old { messages.into_iter().map(|it| self.downgrade(it)).collect() } else { messages };
        match self.write_batcher(shard, queue).write(messages, deadline).await {
            Ok(applied) => write_results(self.context.catalog.borrow().cluster, shard, &applied),
            Err(failed) => vec![Err(failed.into()); count],
        }
    }

    /// The form of a write for a cluster whose upgrade has not ended.
    fn downgrade(&self, message: internal::Write) -> internal::Write {
        let row = message.row.clone();
        let present = || RowView::open(&row).iter().flat_map(RowView::present).map(|it| it.0.into()).collect();
        v12::downgrade(message, present, self.context.runtime.now_nanos())
    }
}

/// The text of an event time for a response, in the format of the group's event time feature. It is not stored or sorted,
/// so it has no more digits than it needs, as most puts have.
pub(crate) fn event_time_text(group: Option<&Arc<FeatureGroup>>, time: EventTime) -> String {
    match group.map(|group| group.event_time_feature().kind) {
        Some(FeatureType::Fractional) => time.text(FeatureType::Fractional),
        _ => time.to_string(),
    }
}
