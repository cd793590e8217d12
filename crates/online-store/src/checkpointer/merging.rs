//! Decides when the checkpointer merges SSTables, and runs the merges in steps.

use std::sync::Arc;

use crate::error::Error;
use crate::inner::Inner;
use crate::storage::checkpointer_state::Worker;
use crate::storage::merge::{self, Merge};
use crate::storage::sstable::reader::Sstable;

/// A step of a merge takes this many times as many cells as a step of a checkpoint, because each cell is merged several times.
const STEP_FACTOR: usize = 4;
const STEP_BYTES_MAX: usize = STEP_FACTOR * super::flush::STEP_BYTES_MAX;

impl Inner {
    /// Begins the merges that are due, and does one step. Returns false if no merge runs.
    pub(super) fn continue_merges(&self, worker: &mut Worker) -> Result<bool, Error> {
        if let Some(tier) = self.full_tier(worker) {
            self.try_to_begin(worker, tier)?;
        }
        if worker.merges.is_empty() && self.has_much_garbage(worker) {
            self.try_to_begin(worker, self.rows.sstables().tables.clone())?;
        }
        let Some(merge) = worker.merges.last_mut() else { return Ok(false) };
        if self.rows.directory.free_bytes().is_some_and(|free| free < merge.free_bytes_min) {
            tracing::warn!("the disk is nearly full, abandoning a merge of sstables");
            worker.merges.pop();
        } else if merge.step(&self.rows, self.step_cells().saturating_mul(STEP_FACTOR), STEP_BYTES_MAX)? {
            worker.merges.pop();
        }
        Ok(true)
    }

    pub(super) fn is_merge_due(&self, worker: &Worker) -> bool {
        self.has_much_garbage(worker) || self.full_tier(worker).is_some()
    }

    fn has_much_garbage(&self, worker: &Worker) -> bool {
        merge::has_much_garbage(&self.rows.sstables(), worker.is_at_rest)
    }

    fn full_tier(&self, Worker { merges, loads, .. }: &Worker) -> Option<Vec<Arc<Sstable>>> {
        let is_busy = |number| merges.iter().any(|it| it.reads(number)) || loads.iter().any(|it| it.number() == number);
        let set = self.rows.sstables();
        let idle = set.tables.iter().filter(|table| !is_busy(table.number()));
        merge::full_tier(idle.map(|table| (Arc::clone(table), table.file_len())))
    }

    /// Begins a merge, unless it must wait for the merge of another replica, or for space.
    fn try_to_begin(&self, worker: &mut Worker, inputs: Vec<Arc<Sstable>>) -> Result<(), Error> {
        let set = self.rows.sstables();
        let is_large = 2 * inputs.iter().map(|table| table.file_len()).sum::<u64>() > set.file_bytes();
        // Checkpoints add files while a merge waits.
        let can_wait = set.tables.len() < super::SSTABLES_MAX / 2;
        let permit = (is_large && can_wait).then(|| Arc::clone(&self.large_merges).try_acquire_owned()).transpose();
        let Ok(permit) = permit else { return Ok(()) };
        match Merge::begin(&self.rows, inputs, permit) {
            Ok(merge) => {
                worker.loads.retain(|load| !merge.reads(load.number()));
                worker.merges.push(merge);
            }
            Err(error @ Error::NoSpace { .. }) => {
                if !std::mem::replace(&mut worker.lacks_space, true) {
                    tracing::warn!(%error, "merge sstables, retrying later");
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Begins a full merge in place of all others, and returns the number of its output.
    pub(crate) fn begin_full_merge(&self) -> Result<u64, Error> {
        let mut worker = self.worker.lock();
        self.check_usable()?;
        let mut merge = Merge::begin(&self.rows, self.rows.sstables().tables.clone(), None)?;
        // The caller waits for this merge, so the merges of other replicas give way.
        merge.free_bytes_min = 0;
        let number = merge.output_number();
        worker.loads.clear();
        worker.merges = vec![merge];
        drop(worker);
        self.notify(&mut self.checkpointer.lock());
        Ok(number)
    }
}
