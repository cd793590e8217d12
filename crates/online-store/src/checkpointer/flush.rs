//! A checkpoint: writes the oldest immutable memtable to SSTables, and then to the engine and the row cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::inner::Inner;
use crate::storage::checkpointer_state::Worker;
use crate::storage::sstable::reader::Sstable;
use crate::storage::sstable::writer::SstableWriter;
use crate::storage::yielding::yielding;
use crate::storage::{cell, memtable};

/// How many concurrent loads append to their SSTables. More loads make small SSTables, which are merged.
const LOADS_MAX: usize = 4;
/// A step ends with the cell that brings it to this size, so that merges also keep up with wide rows.
pub(super) const STEP_BYTES_MAX: usize = 512 << 10;

impl Inner {
    /// Does one step of a checkpoint. Returns false if there is no immutable memtable.
    pub(super) fn continue_checkpoint(&self, worker: &mut Worker) -> Result<bool, Error> {
        let Some(mut cells) = worker.flush.take() else { return self.begin_checkpoint(worker) };
        let mut bytes = 0;
        let next = || (bytes < STEP_BYTES_MAX).then(|| cells.next())?.inspect(|(_, value)| bytes += value.len());
        let batch: Vec<_> = std::iter::from_fn(next).take(self.step_cells()).collect();
        self.rows.engine.read().as_ref().map_or(Ok(()), |engine| engine.write(&batch))?;
        // The row cache must get the cells before the memtable drops them: see `row_cache`.
        for (key, value) in yielding(batch.into_iter()) {
            match cell::unless_erased(value) {
                Some(cell) if cell::is_loaded(&cell) => self.rows.cache.replace(&key, &cell),
                Some(cell) => self.rows.cache.put(&key, &cell),
                None => self.rows.cache.remove(&key),
            }
        }
        if let Some((next, _)) = cells.as_slice().first() {
            let released = self.rows.memory.write().release_before(next);
            drop(released);
            worker.flush = Some(cells);
        } else {
            let released = self.rows.memory.write().release_oldest().expect("the cells were those of this memtable");
            self.checkpointer.lock().written_index = released.checkpoint.index;
        }
        Ok(true)
    }

    fn begin_checkpoint(&self, worker: &mut Worker) -> Result<bool, Error> {
        let oldest = self.rows.memory.read().oldest_immutable().map(|it| (Arc::clone(&it.checkpoint), it.slots()));
        let Some((checkpoint, slots)) = oldest else { return Ok(false) };
        // Sorted without the lock, because apply waits for it.
        let cells = memtable::sorted(slots);
        let added = self.write_sstables(worker, &cells)?;
        if let Some(engine) = self.rows.engine.read().as_ref().filter(|_| !worker.is_churning) {
            let for_engine = cells.iter().filter(|(_, value)| cell::belongs_in_engine(value));
            for_engine.for_each(|(key, _)| engine.keys.insert(key));
        }
        let grown: Vec<_> = added.iter().map(|table| table.number()).collect();
        let set = checkpoint.sstables.get_or_init(|| self.rows.sstables().replace(&grown, added, checkpoint.hash));
        self.rows.set_sstables(Arc::clone(set));
        worker.interval_bytes += cells.iter().map(|(_, value)| value.len()).sum::<usize>();
        worker.is_at_rest &= worker.interval_bytes < self.settings().checkpoint_bytes;
        if !worker.is_churning && self.is_churn(worker.interval_bytes) {
            worker.is_churning = true;
            self.rows.verify_tree_again();
        }
        worker.flush = Some(cells.into_iter());
        Ok(true)
    }

    /// Writes one SSTable for the loaded cells of each feature group, and one for everything else.
    fn write_sstables(&self, worker: &mut Worker, cells: &[(Bytes, Bytes)]) -> Result<Vec<Arc<Sstable>>, Error> {
        let (mut by_load, mut tables) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (key, value) in cells {
            by_load.entry(cell::is_loaded(value).then(|| cell::group(key))).or_default().push((key, value));
        }
        for (group, cells) in by_load {
            let earlier = worker.loads.iter().position(|load| Some(cell::group(load.last_key())) == group);
            let earlier = earlier.and_then(|position| worker.loads.remove(position));
            let continued = earlier.filter(|load| load.last_key() < &cells[0].0[..]);
            let mut writer = continued.map_or_else(|| SstableWriter::create(&self.rows.directory), Ok)?;
            for (key, value) in yielding(cells.into_iter()) {
                if !cell::is_tombstone(value) {
                    cell::verify(key, value)?;
                }
                writer.add(key, value)?;
            }
            tables.extend(writer.finish()?);
            worker.loads.extend(group.map(|_| writer));
            worker.loads.drain(..worker.loads.len().saturating_sub(LOADS_MAX));
        }
        Ok(tables)
    }
}
