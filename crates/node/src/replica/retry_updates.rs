//! Applies the writes of a call that contains updates: merges the updates at the leader, and proposes them together
//! with the other writes. An update is merged again if its record was written to in between.

use std::sync::atomic::Ordering;

use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{Write, WriteOutcome};
use granary_types::ErrorKind;

use crate::replica::Replica;
use crate::replica::error::{ReplicaError, read_error};
use crate::replica::merge_updates::{MergedBatch, raced};
use crate::replica::write_queue::{AppliedWrites, EntryTimes};

/// How many times an update that lost a race is merged again before the router gets `RACED`. Each attempt applies at
/// least one update of every record in the call.
const RETRIES_MAX: usize = 16;

/// The writes of one call, and the outcomes known so far.
struct PendingWrites {
    writes: Vec<Write>,
    outcomes: Vec<Option<WriteOutcome>>,
    index: u64,
    /// The sums over all attempts.
    times: EntryTimes,
}

impl PendingWrites {
    /// The positions of the writes without an outcome.
    fn open(&self) -> Vec<usize> {
        (0..self.writes.len()).filter(|position| self.outcomes[*position].is_none()).collect()
    }

    /// Records the outcomes of the writes at `positions`. Updates that lost a race stay open.
    fn record(&mut self, positions: &[usize], applied: AppliedWrites) {
        self.index = self.index.max(applied.index);
        self.times.commit += applied.times.commit;
        self.times.apply += applied.times.apply;
        for (position, outcome) in positions.iter().zip(applied.outcomes) {
            if outcome.status() != Status::Raced {
                self.outcomes[*position] = Some(outcome);
            }
        }
    }

    fn finish(self) -> AppliedWrites {
        let outcomes = self.outcomes.into_iter().map(|outcome| outcome.unwrap_or_else(raced)).collect();
        AppliedWrites { index: self.index, outcomes, times: self.times }
    }
}

impl Replica {
    /// Applies the writes of a call that contains updates, as routers sent them.
    pub(crate) async fn write_with_updates(
        &self,
        writes: Vec<Write>,
        is_bulk: bool,
    ) -> Result<AppliedWrites, ReplicaError> {
        let outcomes = vec![None; writes.len()];
        let mut pending = PendingWrites { writes, outcomes, index: 0, times: EntryTimes::default() };
        self.first_attempt(&mut pending, is_bulk).await?;
        for _ in 0..RETRIES_MAX {
            let positions = pending.open();
            if positions.is_empty() {
                break;
            }
            let updates = positions.iter().map(|position| pending.writes[*position].clone()).collect();
            match self.queue().submit_unmerged(updates).await {
                Ok(applied) => pending.record(&positions, applied),
                // These updates may have been applied, and some other writes of the call were.
                Err(ReplicaError::Failed(error)) if error.kind == ErrorKind::Unknown => {
                    return Err(ReplicaError::Failed(error));
                }
                // These updates were not applied. What was applied before stands.
                Err(_) => break,
            }
        }
        Ok(pending.finish())
    }

    /// Merges each update once and proposes all writes in one entry, as many as fit.
    async fn first_attempt(&self, pending: &mut PendingWrites, is_bulk: bool) -> Result<(), ReplicaError> {
        let confirmed = self.confirm_in_term().await?;
        let mut batch = self.merge(pending).await?;
        if batch.depends_on_state() && !confirmed {
            // The state may be older than the call, and this replica may have been deposed.
            self.confirm_leadership().await?;
            batch = self.merge(pending).await?;
        }
        let mut positions = Vec::with_capacity(batch.entry.len());
        for (position, outcome) in batch.outcomes.into_iter().enumerate() {
            match outcome {
                None => positions.push(position),
                Some(outcome) if outcome.status() == Status::Raced => {}
                Some(outcome) => {
                    pending.index = pending.index.max(self.group().applied_index());
                    pending.outcomes[position] = Some(outcome);
                }
            }
        }
        if !positions.is_empty() {
            let applied = match is_bulk {
                true => self.queue().submit_bulk(batch.entry).await?,
                false => self.queue().submit(batch.entry).await?,
            };
            pending.record(&positions, applied);
        }
        Ok(())
    }

    async fn merge(&self, pending: &PendingWrites) -> Result<MergedBatch, ReplicaError> {
        MergedBatch::merge(self.runtime(), self.store(), self.entry_bytes_max(), pending.writes.clone()).await
    }

    /// Before the first merge in a term, waits until everything that earlier leaders committed is applied. An
    /// update based on an older state would most likely be `RACED`. Returns whether it had to wait.
    async fn confirm_in_term(&self) -> Result<bool, ReplicaError> {
        let term = self.group().leadership().borrow().term;
        if self.current_in_term().load(Ordering::Relaxed) == term {
            return Ok(false);
        }
        self.confirm_leadership().await?;
        self.current_in_term().store(term, Ordering::Relaxed);
        Ok(true)
    }

    /// Makes sure that this replica leads, and that its state is not older than this call.
    async fn confirm_leadership(&self) -> Result<(), ReplicaError> {
        let index = self.group().read_index().await.map_err(read_error)?;
        self.wait_applied(index).await
    }
}
