//! Merges updates into their records at the leader: read-modify-write (`docs/internals/adr/0011-update-record.md`).

use std::collections::HashSet;
use std::sync::Arc;

use granary_online_store::{MergeResult, ShardStore};
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{Write, WriteKind, WriteOutcome};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};
use prost::Message;

use crate::replica::TREE_READS_INLINE_MAX;
use crate::replica::error::{ReplicaError, store_error};

/// Whether the leader must read the record first: for an update, a put that keeps features, and the online write of a
/// revert.
pub(crate) fn is_update(write: &Write) -> bool {
    write.kind() == WriteKind::Update || write.revert.is_some() || !write.kept_features.is_empty()
}

/// Whether a write is valid only if its record was not written to since it was read.
fn is_conditional(write: &Write) -> bool {
    is_update(write) || write.kind() == WriteKind::Expiry
}

/// Whether this is an update as its router sent it. Stamp 0 says so, because no write ever has it.
fn is_unmerged(write: &Write) -> bool {
    is_update(write) && write.based_on == 0
}

/// The outcome of an update that must be merged again.
pub(super) fn raced() -> WriteOutcome {
    WriteOutcome { status: Status::Raced.into(), ..WriteOutcome::default() }
}

/// The writes of one entry after their updates were merged, and the outcomes of the writes that are not part of it.
#[derive(Debug, Default)]
pub(crate) struct MergedBatch {
    pub(crate) entry: Vec<Write>,
    /// One for each write, in order; `None` for writes that are part of the entry.
    pub(crate) outcomes: Vec<Option<WriteOutcome>>,
}

impl MergedBatch {
    /// Merges the updates among the writes into their records, as many as fit into `room` bytes. Updates that do not
    /// fit are `RACED`. So are updates and expiries of a record that an earlier write of the entry changes: apply would
    /// refuse them.
    ///
    /// # Errors
    /// When the store has failed; then nothing may be proposed.
    pub(crate) async fn merge(
        runtime: &Runtime,
        store: &Arc<ShardStore>,
        room: usize,
        writes: Vec<Write>,
    ) -> Result<Self, ReplicaError> {
        if writes.iter().filter(|write| is_unmerged(write)).count() <= TREE_READS_INLINE_MAX {
            return Self::merge_blocking(store, room, writes);
        }
        let store = Arc::clone(store);
        runtime.blocking(move || Self::merge_blocking(&store, room, writes)).await.unwrap_or_else(|error| {
            Err(ReplicaError::Failed(Error::new(ErrorKind::Internal, format!("merge updates: {error}"))))
        })
    }

    /// Reads one record for each update, which may touch the disk.
    fn merge_blocking(store: &ShardStore, mut room: usize, writes: Vec<Write>) -> Result<Self, ReplicaError> {
        if !writes.iter().any(is_conditional) {
            return Ok(Self { outcomes: vec![None; writes.len()], entry: writes });
        }
        let (mut batch, mut written) = (Self::default(), HashSet::new());
        for write in writes {
            let record = (write.feature_group, write.record.clone());
            let outcome = if is_conditional(&write) && written.contains(&record) {
                Some(raced())
            } else {
                batch.add(store, &mut room, write)?
            };
            if outcome.is_none() {
                written.insert(record);
            }
            batch.outcomes.push(outcome);
        }
        Ok(batch)
    }

    /// Adds a write to the entry, or returns its outcome if it does not belong there.
    fn add(
        &mut self,
        store: &ShardStore,
        room: &mut usize,
        write: Write,
    ) -> Result<Option<WriteOutcome>, ReplicaError> {
        let write = if is_unmerged(&write) {
            let merged = match store.merge_update(&write).map_err(store_error)? {
                MergeResult::Settled(outcome) => return Ok(Some(outcome)),
                MergeResult::Write(merged) => merged,
            };
            let bytes = merged.encoded_len();
            // The first update is added however large it is.
            if bytes > *room && !self.entry.is_empty() {
                return Ok(Some(raced()));
            }
            *room = room.saturating_sub(bytes);
            merged
        } else {
            write
        };
        self.entry.push(write);
        Ok(None)
    }

    /// Whether an outcome was decided by the current state of a record.
    pub(super) fn depends_on_state(&self) -> bool {
        self.outcomes.iter().flatten().any(|outcome| outcome.status() != Status::Raced)
    }
}

/// Refuses writes that only a leader may make: if a router merged an update itself, writes in between would be lost.
///
/// # Errors
/// `Invalid`.
pub(crate) fn check_from_router(write: &Write) -> Result<(), Error> {
    if write.kind() == WriteKind::Expiry {
        return Err(Error::invalid("only a shard's leader removes expired records"));
    }
    // The replay of a source's message is a whole record, whose condition only makes it yield.
    if write.based_on != 0 && (write.source.is_none() || is_update(write)) {
        return Err(Error::invalid("only a shard's leader merges updates"));
    }
    Ok(())
}
