//! What the outcome of an attempt means: the write is acknowledged, refused for good, or can be retried.

use granary_proto::internal;
use granary_proto::internal::write_outcome::Status;
use granary_shard_client::ShardCallError;
use granary_types::record::{RECORD_LEN_MAX, WRITABLE_PART_LEN_MAX};
use granary_types::{ClusterId, Error, ErrorKind, ShardId, WriteStamp};

use crate::WriteAck;
use crate::batching::write_batcher::AppliedWrites;

/// The reason of an attempt in which the shard did not own the slot at the epoch in the request.
pub(crate) const WRONG_SHARD: &str = "wrong_shard";

/// The reason of a put that a forgotten version of its record may outrank.
pub(super) const BEFORE_WATERMARK: &str = "before_watermark";
/// The reason of a conditional write whose record has changed.
pub(super) const RACED: &str = "raced";
const READ_ONLY: &str =
    "the cluster is read-only: it is frozen by `granary cluster freeze`, or a restore is running or has replaced it";

/// The error of a write that a read-only shard has refused.
pub fn read_only_error() -> Error {
    Error::new(ErrorKind::Unavailable, format!("nothing was written, because {READ_ONLY}"))
}

/// Whether a write has ended at a read-only shard. That may last much longer than other reasons for `Unavailable`.
pub fn is_read_only(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::Unavailable | ErrorKind::Unknown) && error.message.ends_with(READ_ONLY)
}

/// Why an attempt brought no acknowledgement.
#[derive(Debug, Clone)]
pub(crate) struct AttemptError {
    pub(super) error: Error,
    pub(super) reason: &'static str,
    pub(super) may_have_run: bool,
    pub(super) is_final: bool,
}

impl AttemptError {
    pub(super) fn retryable(reason: &'static str, error: Error) -> Self {
        Self { error, reason, may_have_run: false, is_final: false }
    }

    /// Whether the write found no room, and certainly had no effect.
    pub(super) fn is_overloaded(&self) -> bool {
        self.error.kind == ErrorKind::Overloaded && !self.may_have_run
    }

    pub(super) fn permanent(reason: &'static str, error: Error) -> Self {
        Self { is_final: true, ..Self::retryable(reason, error) }
    }
}

impl From<ShardCallError> for AttemptError {
    fn from(failed: ShardCallError) -> Self {
        Self {
            reason: failed.error.reason(),
            is_final: failed.error.is_final(),
            may_have_run: failed.may_have_run,
            error: failed.error.into_error(),
        }
    }
}

/// Converts the outcomes of writes that were applied together.
pub(super) fn write_results(
    cluster: ClusterId,
    shard: ShardId,
    applied: &AppliedWrites,
) -> Vec<Result<WriteAck, AttemptError>> {
    let may_have_run = applied.may_have_run_before;
    let result = |outcome: &internal::WriteOutcome| {
        write_result(cluster, shard, applied.index, outcome).map_err(|failed| AttemptError { may_have_run, ..failed })
    };
    applied.outcomes.iter().map(result).collect()
}

fn write_result(
    cluster: ClusterId,
    shard: ShardId,
    raft_index: u64,
    outcome: &internal::WriteOutcome,
) -> Result<WriteAck, AttemptError> {
    let newer_event_time = outcome.newer_event_time();
    // What a refusal says about the record's event time, if the replica returned it.
    let named = || newer_event_time.map(|time| format!(", which is {time}")).unwrap_or_default();
    let became_online = match outcome.status() {
        Status::Applied => true,
        Status::Superseded | Status::Duplicate => false,
        Status::WrongShard => {
            let error = Error::new(ErrorKind::Unavailable, "the shard does not own the record's slot");
            return Err(AttemptError::retryable(WRONG_SHARD, error));
        }
        Status::ReadOnly => return Err(AttemptError::permanent("read_only", read_only_error())),
        Status::ChangeLogFull if outcome.short_of_memory_node != 0 => {
            let message = format!("a node of the shard is short of memory: node={}", outcome.short_of_memory_node);
            return Err(AttemptError::permanent("memory", Error::new(ErrorKind::Overloaded, message)));
        }
        Status::ChangeLogFull => {
            let message = "the change log is full: the offline store does not keep up";
            return Err(AttemptError::permanent("change_log_full", Error::new(ErrorKind::Overloaded, message)));
        }
        Status::StaleHardDelete => {
            let message = format!("a hard delete needs an event time that is not older than the record's{}", named());
            return Err(AttemptError::permanent("stale_hard_delete", Error::invalid(message)));
        }
        Status::TableRefused => {
            let message = "the offline table of this group fails, perhaps because of its KMS key: see `granary status`";
            return Err(AttemptError::permanent("table_refused", Error::new(ErrorKind::Unavailable, message)));
        }
        Status::BeforeWatermark => {
            let message = format!(
                "the record may have been deleted or have expired after this event time, because the online store has \
                 forgotten such records up to its watermark{}: use a later event time, or write to the offline store only",
                named()
            );
            return Err(AttemptError::permanent(BEFORE_WATERMARK, Error::invalid(message)));
        }
        Status::NoRecord => {
            let message = "the record does not exist, is deleted or has expired";
            return Err(AttemptError::permanent("no_record", Error::new(ErrorKind::NotFound, message)));
        }
        Status::OlderEventTime => {
            let message = format!("the event time is older than the record's{}", named());
            return Err(AttemptError::permanent("older_event_time", Error::new(ErrorKind::Conflict, message)));
        }
        Status::Raced => {
            let error = Error::new(ErrorKind::Unavailable, "too many writes to the record at the same time");
            return Err(AttemptError::retryable(RACED, error));
        }
        Status::Changed => {
            let error = Error::new(ErrorKind::Conflict, "the record was written to in the meantime");
            return Err(AttemptError::permanent("changed", error));
        }
        Status::WriteIdReused => {
            let message = "the write id was already used for another write to this record: give each write its own id";
            return Err(AttemptError::permanent("write_id_reused", Error::invalid(message)));
        }
        Status::Fenced => {
            let error = Error::new(
                ErrorKind::Conflict,
                "another consumer has claimed the partition, or a purge has ended the claim",
            );
            return Err(AttemptError::permanent("fenced", error));
        }
        Status::GroupDeleted => {
            let error = Error::new(ErrorKind::NotFound, "the feature group was deleted");
            return Err(AttemptError::permanent("group_deleted", error));
        }
        Status::RecordTooLong => {
            let message = format!("with these values the record would have more than {RECORD_LEN_MAX} bytes");
            return Err(AttemptError::permanent("record_too_long", Error::invalid(message)));
        }
        Status::OtherFeaturesMissing => {
            let message = "the record does not exist, and an expectation refuses it without the features that this write \
                           leaves out, or that its caller may not read or write";
            return Err(AttemptError::permanent("other_features", Error::invalid(message)));
        }
        Status::WritablePartTooLong => {
            let message = format!(
                "besides the features that its caller may not read or write, a record has at most {WRITABLE_PART_LEN_MAX} bytes"
            );
            return Err(AttemptError::permanent("record_too_long", Error::invalid(message)));
        }
        Status::KeptFeaturesUnknown | Status::HistoryMayDiffer => {
            let error = Error::new(ErrorKind::Internal, "the shard has refused a kind of write that was not sent");
            return Err(AttemptError::permanent("unexpected", error));
        }
        Status::RowUnreadable => {
            let message = "the record's stored row cannot be updated: it or the update cannot be read";
            return Err(AttemptError::permanent("row_unreadable", Error::new(ErrorKind::Internal, message)));
        }
    };
    Ok(WriteAck { cluster, shard, raft_index, stamp: WriteStamp(outcome.stamp), became_online, newer_event_time })
}

/// The error of a write that ends. If a response was lost, a later refusal does not mean that nothing was changed.
pub(crate) fn final_error(error: Error, may_have_run: bool, is_out_of_time: bool) -> Error {
    let says_nothing_changed = !matches!(error.kind, ErrorKind::Unknown | ErrorKind::Corrupt | ErrorKind::Internal);
    if may_have_run && says_nothing_changed {
        let reason = if is_read_only(&error) { READ_ONLY } else { error.message.as_str() };
        return match is_out_of_time {
            true => Error::new(ErrorKind::Unknown, format!("the write may have been applied: {reason}")),
            false => Error::outcome_unknown(reason),
        };
    }
    error
}

#[cfg(test)]
mod tests {
    use granary_types::EventTime;

    use super::*;

    #[test]
    fn each_status_has_its_error_kind_and_says_whether_to_retry() {
        let result = |status: Status| {
            write_result(
                ClusterId(1),
                ShardId(1),
                5,
                &internal::WriteOutcome { status: status.into(), ..Default::default() },
            )
        };
        let became_online = |status| result(status).map(|written| written.became_online);
        assert_eq!(became_online(Status::Applied).ok(), Some(true));
        assert_eq!(became_online(Status::Superseded).ok(), Some(false));
        assert_eq!(became_online(Status::Duplicate).ok(), Some(false));
        let full = result(Status::ChangeLogFull).expect_err("refused");
        assert_eq!((full.error.kind, full.is_final), (ErrorKind::Overloaded, true));
        let stale = result(Status::StaleHardDelete).expect_err("refused");
        assert_eq!((stale.error.kind, stale.is_final), (ErrorKind::Invalid, true));
        let refused = [
            (Status::ReadOnly, ErrorKind::Unavailable),
            (Status::NoRecord, ErrorKind::NotFound),
            (Status::GroupDeleted, ErrorKind::NotFound),
            (Status::OlderEventTime, ErrorKind::Conflict),
            (Status::RecordTooLong, ErrorKind::Invalid),
            (Status::WriteIdReused, ErrorKind::Invalid),
            (Status::RowUnreadable, ErrorKind::Internal),
        ];
        for (status, kind) in refused {
            let failed = result(status).expect_err("refused");
            assert_eq!((failed.error.kind, failed.is_final), (kind, true));
        }
        let raced = result(Status::Raced).expect_err("refused");
        assert_eq!((raced.error.kind, raced.is_final), (ErrorKind::Unavailable, false));
        let moved = result(Status::WrongShard).expect_err("refused");
        assert_eq!((moved.is_final, moved.reason), (false, WRONG_SHARD));
    }

    #[test]
    fn results_name_the_newer_event_time() {
        let newer = EventTime::parse_iso("2113-01-31T08:30:00Z").expect("a time");
        let outcome = |status: Status| {
            internal::WriteOutcome { status: status.into(), ..Default::default() }.with_newer(Some(newer))
        };
        let result = |status| write_result(ClusterId(1), ShardId(1), 5, &outcome(status));
        for status in [Status::Superseded, Status::Duplicate] {
            let written = result(status).expect("written");
            assert_eq!((written.became_online, written.newer_event_time), (false, Some(newer)));
        }
        for status in [Status::StaleHardDelete, Status::OlderEventTime, Status::BeforeWatermark] {
            let message = result(status).expect_err("refused").error.message;
            assert!(message.contains("2113-01-31T08:30:00Z"), "{message}");
        }
    }

    #[test]
    fn a_refusal_after_a_lost_response_is_unknown() {
        let refusal = Error::new(ErrorKind::Overloaded, "full");
        assert_eq!(final_error(refusal.clone(), false, false), refusal);
        let [late, early] = [true, false].map(|is_late| final_error(refusal.clone(), true, is_late));
        assert!(late.is_timeout() && !early.is_timeout() && early.kind == ErrorKind::Unknown);
        let frozen = final_error(read_only_error(), true, false);
        assert!(is_read_only(&frozen) && !frozen.message.contains("nothing"));
    }
}
