//! Incremental snapshots, which are taken while apply and checkpoints continue.
//!
//! A replica's own snapshot has the control state and refers to SSTables, so its cost does not depend on the number of
//! rows. For another replica, a snapshot is *exported*: the cells take the place of the references.

mod body;

use std::collections::BTreeSet;
use std::io::{BufReader, BufWriter, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use granary_proto::internal::{RestoredCell, ShardControlState};
use granary_types::{EventTime, FeatureGroupId, Slot, WriteStamp};

use crate::error::Error;
use crate::inner::Inner;
use crate::state_machine::control::{Control, ControlSnapshot};
use crate::storage::cell;
use crate::storage::checkpointer_state::Worker;
use crate::storage::memtable::Checkpoint;
use crate::storage::sstable::reader::{Reference, Sstable};
use crate::storage::sstable::set::SstableSet;
use crate::storage::sstable::writer::SstableWriter;
use crate::storage::state_hash::StateHash;
use crate::storage::yielding::yielding;
use crate::store::ShardStore;

const BUFFER_BYTES: usize = 1 << 18;
/// How many cells are read between two checks whether the store was closed.
const CELLS_PER_CHECK: u64 = 4_096;
/// Obsolete SSTables are worth a snapshot from this size on, and from this part of the rows' size on.
const OBSOLETE_BYTES_MIN: u64 = 256 << 10;
const OBSOLETE_DIVISOR: u64 = 4;

/// A consistent state as of one applied index, pinned until it is written or dropped.
#[derive(Debug)]
pub struct PinnedSnapshot {
    store: Arc<Inner>,
    control: ControlSnapshot,
    checkpoint: Arc<Checkpoint>,
    replaced: u64,
}

/// A cell with the fields by which a restore selects it.
#[derive(Debug)]
pub struct ExportedCell {
    /// The key and the cell, as they are stored.
    pub stored: RestoredCell,
    /// The record's slot.
    pub slot: Slot,
    /// The record's feature group.
    pub group: FeatureGroupId,
    /// The stamp of the cell's last change.
    pub changed_at: WriteStamp,
    /// The event time of the record's newest put or delete.
    pub event_time: Option<EventTime>,
    /// The cell's part of the state hash.
    pub digest: u128,
    /// The row of a live record, or the state of a view's entity.
    pub row: Option<Bytes>,
}

impl ExportedCell {
    /// The record identifier.
    pub fn record(&self) -> &[u8] {
        &self.stored.key[cell::PREFIX_LEN..]
    }
}

impl ShardStore {
    /// Pins the state as of the last applied entry. This is fast: it swaps a map and shares the large parts of the
    /// control state.
    ///
    /// # Errors
    /// `Closed`, or the store's failure.
    pub fn pin_snapshot(&self) -> Result<PinnedSnapshot, Error> {
        let store = &self.inner;
        let mut control = store.control.lock();
        store.check_usable()?;
        let checkpoint = store.rows.memory.write().freeze(control.applied_index, control.hash);
        let replaced = store.replaced.load(Ordering::SeqCst);
        store.notify(&mut store.checkpointer.lock());
        Ok(PinnedSnapshot { store: Arc::clone(store), control: control.snapshot(), checkpoint, replaced })
    }

    /// Verifies the checksum of every row in the SSTables, and that all rows together match the state hash. Returns the
    /// index of the verified state and the number of its cells. Blocks, while writes continue.
    ///
    /// # Errors
    /// `SnapshotReplaced`, `Closed`; `Corrupt`, `Sstable` and `File`, and then the store has failed.
    pub fn scrub(&self) -> Result<(u64, u64), Error> {
        let pinned = self.pin_snapshot()?;
        let (index, sstables) = (pinned.index(), pinned.wait_for_sstables()?);
        // The change log of the pin must not stay in memory during the scan.
        drop(pinned);
        self.inner.write_cells(&sstables, &mut std::io::sink())?;
        Ok((index, sstables.hash.cells))
    }

    /// Converts the body of one of this replica's snapshots into a body that any replica can restore. Its bytes depend
    /// only on the state. Blocks, and verifies all rows as [`Self::scrub`] does.
    ///
    /// # Errors
    /// `Sstable` if the files of an outdated snapshot are gone, `Snapshot`, `SnapshotIo`, and those of `scrub`.
    pub fn export_snapshot(&self, body: &mut dyn Read, out: &mut dyn Write) -> Result<(), Error> {
        let (head, mut out) = (body::read_head(body)?, BufWriter::with_capacity(BUFFER_BYTES, out));
        let sstables = head.sstables.map(|references| self.inner.open_sstables(&references, head.hash)).transpose()?;
        body::write_head(&mut out, &body::Head { hash: head.hash, sstables: None })?;
        std::io::copy(body, &mut out).map_err(Error::writing)?;
        sstables.map_or(Ok(()), |sstables| self.inner.write_cells(&sstables, &mut out))?;
        out.flush().map_err(Error::writing)
    }

    /// Replaces the state by the body of a snapshot at `index`. Only an exported body takes time in proportion to its
    /// rows. An attached tree is verified again afterwards. Must not be called while an entry is applied.
    ///
    /// # Errors
    /// Of the kind `Corrupt` if the body or its SSTables are damaged or missing; `SnapshotIo`, `File`. The state is
    /// unchanged then.
    pub fn restore(&self, index: u64, body: &mut dyn Read) -> Result<(), Error> {
        self.inner.check_usable()?;
        let mut body = BufReader::with_capacity(BUFFER_BYTES, body);
        let head = body::read_head(&mut body)?;
        let mut control = Control::from_wire(body::read_control(&mut body)?, head.hash)?;
        // The snapshot also covers blank and membership entries after the last command.
        control.applied_index = control.applied_index.max(index);
        let sstables = match &head.sstables {
            Some(references) => self.inner.open_sstables(references, head.hash)?,
            None => self.inner.import_cells(&mut body, head.hash)?,
        };
        self.inner.replace_state(control, sstables);
        self.inner.is_imported.store(head.sstables.is_none(), Ordering::SeqCst);
        Ok(())
    }

    /// Whether a new snapshot in place of all others would free much space, or replace an exported snapshot, which is
    /// slow to restore.
    pub fn wants_snapshot(&self) -> bool {
        let last = Arc::clone(&self.inner.last_snapshot.lock());
        let obsolete =
            self.inner.rows.directory.removable_bytes(|number| last.tables.iter().any(|it| it.number() == number));
        let is_worth =
            |control: &Control| obsolete > control.large_parts_bytes().max(control.hash.bytes / OBSOLETE_DIVISOR);
        self.inner.is_imported.load(Ordering::SeqCst)
            || (obsolete > OBSOLETE_BYTES_MIN && is_worth(&self.inner.control.lock()))
    }

    /// Removes the SSTables that are not in use, and that none of these snapshots refers to. `bodies` must be those of
    /// all snapshots on disk, except perhaps the one that was written last. Reads only their heads. Blocks.
    ///
    /// # Errors
    /// `Snapshot` and `SnapshotIo`, and then nothing is removed; `File`, `Closed`.
    pub fn remove_unused_files(&self, bodies: &mut [Box<dyn Read>]) -> Result<(), Error> {
        self.inner.check_usable()?;
        let mut kept = BTreeSet::new();
        for body in bodies {
            kept.extend(body::read_head(body)?.sstables.iter().flatten().map(|reference| reference.number));
        }
        self.inner.rows.directory.remove_others(&kept)
    }
}

impl PinnedSnapshot {
    /// The index of the last entry in the snapshot.
    pub fn index(&self) -> u64 {
        self.checkpoint.index
    }

    /// Waits for a checkpoint, makes the SSTables durable, and writes the body. Must run on a thread that may block.
    ///
    /// # Errors
    /// `SnapshotIo`, `SnapshotReplaced`, `Closed`; `File`, and then the store has failed.
    pub fn write_to(self, out: &mut dyn Write) -> Result<(), Error> {
        let (store, sstables) = (&self.store, self.wait_for_sstables()?);
        // A second sync would succeed without having written anything.
        sstables.sync(&store.rows.directory).inspect_err(|error| store.fail(error.clone()))?;
        store.check_usable()?;
        let references = sstables.tables.iter().map(|table| table.reference).collect();
        body::write_head(out, &body::Head { hash: sstables.hash, sstables: Some(references) })?;
        body::write_control(out, &self.control)?;
        *store.last_snapshot.lock() = sstables;
        store.is_imported.fetch_and(self.is_replaced(), Ordering::SeqCst);
        Ok(())
    }

    /// Writes an exported body, which any store can restore. Blocks, and verifies all rows.
    ///
    /// # Errors
    /// `SnapshotIo`, and those of [`ShardStore::scrub`].
    pub fn export_to(self, out: &mut dyn Write) -> Result<(), Error> {
        let (sstables, mut out) = (self.wait_for_sstables()?, BufWriter::with_capacity(BUFFER_BYTES, out));
        body::write_head(&mut out, &body::Head { hash: sstables.hash, sstables: None })?;
        body::write_control(&mut out, &self.control)?;
        // The change log of the pin must not stay in memory during the scan.
        drop(self.control);
        self.store.write_cells(&sstables, &mut out)?;
        out.flush().map_err(Error::writing)
    }

    /// The replicated state except for the cells.
    pub fn control(&self) -> ShardControlState {
        let mut state = ShardControlState::default();
        self.control.parts().for_each(|part| body::merge(&mut state, part));
        state
    }

    /// Visits all cells in key order. Blocks, and verifies that they match the state hash.
    ///
    /// # Errors
    /// `SnapshotIo` with the error of `visit`, and those of [`ShardStore::scrub`].
    pub fn for_each_cell(&self, visit: &mut dyn FnMut(ExportedCell) -> std::io::Result<()>) -> Result<(), Error> {
        self.store.visit_cells(&*self.wait_for_sstables()?, |key, cell| {
            let decoded = cell::StoredCell::decode(&key, &cell)?;
            let exported = ExportedCell {
                slot: Slot(u16::from_be_bytes([key[0], key[1]])),
                group: cell::group_id(&key),
                changed_at: cell::changed_at(&cell),
                digest: cell::digest(&cell),
                event_time: decoded.newest_time(),
                row: decoded.row().cloned(),
                stored: RestoredCell { key, cell },
            };
            visit(exported).map_err(Error::writing)
        })
    }

    fn wait_for_sstables(&self) -> Result<Arc<SstableSet>, Error> {
        self.store.wait_while(|_| self.checkpoint.sstables.get().is_none() && !self.is_replaced())?;
        self.checkpoint.sstables.get().filter(|_| !self.is_replaced()).cloned().ok_or(Error::SnapshotReplaced)
    }

    fn is_replaced(&self) -> bool {
        self.store.replaced.load(Ordering::SeqCst) != self.replaced
    }
}

impl Inner {
    /// Shares the SSTables that are open. Only the others can be missing without harm to the current rows.
    fn open_sstables(&self, references: &[Reference], hash: StateHash) -> Result<Arc<SstableSet>, Error> {
        let known = [self.rows.sstables(), Arc::clone(&self.last_snapshot.lock())];
        let open = |reference: &Reference| {
            let found = known.iter().flat_map(|set| &set.tables).find(|table| table.reference == *reference);
            found.cloned().map_or_else(|| Sstable::open(&self.rows.directory, *reference).map(Arc::new), Ok)
        };
        Ok(SstableSet::new(references.iter().map(open).collect::<Result<_, _>>()?, hash))
    }

    /// Verifies all cells, and writes them as an exported body has them.
    fn write_cells(&self, sstables: &SstableSet, out: &mut impl Write) -> Result<(), Error> {
        self.visit_cells(sstables, |key, cell| {
            body::write_frame(out, &key).and_then(|()| body::write_frame(out, &cell))
        })
    }

    fn visit_cells(
        &self,
        sstables: &SstableSet,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut found, failing) = (StateHash::default(), |error: &Error| self.fail(error.clone()));
        for (position, pair) in (0..).zip(yielding(sstables.scan_after(&[]).inspect_err(failing)?)) {
            if position % CELLS_PER_CHECK == 0 {
                self.check_usable()?;
            }
            let (key, value) = pair.inspect_err(failing)?;
            if !cell::is_tombstone(&value) {
                cell::verify(&key, &value).inspect_err(failing)?;
                found.add(&key, &value);
                visit(key, value)?;
            }
        }
        sstables.hash.verify(found).inspect_err(failing)
    }

    /// Verifies the cells of an exported body, and writes them to one SSTable.
    fn import_cells(&self, body: &mut impl Read, hash: StateHash) -> Result<Arc<SstableSet>, Error> {
        let (mut writer, mut found) = (SstableWriter::create(&self.rows.directory)?, StateHash::default());
        for position in yielding(0..hash.cells) {
            if position % CELLS_PER_CHECK == 0 {
                self.check_usable()?;
            }
            let (key, cell) = (body::read_frame(body)?, body::read_frame(body)?);
            cell::verify(&key, &cell)?;
            found.add(&key, &cell);
            writer.add(&key, &cell)?;
        }
        if found != hash {
            return Err(Error::Snapshot("rows do not match the state hash".to_owned()));
        }
        Ok(SstableSet::new(Vec::from_iter(writer.finish()?), hash))
    }

    fn replace_state(&self, control: Control, sstables: Arc<SstableSet>) {
        let (mut worker, mut current) = (self.worker.lock(), self.control.lock());
        // The order matters: see `ShardStore::read`.
        *self.slots.write() = Arc::default();
        self.replaced.fetch_add(1, Ordering::SeqCst);
        if self.seen_index.fetch_max(control.applied_index, Ordering::SeqCst) == 0 {
            self.removed_before.store(control.deleted_groups.removed_cells, Ordering::SeqCst);
        }
        *worker = Worker::default();
        self.rows.verify_tree_again();
        self.rows.memory.write().clear();
        self.rows.set_sstables(sstables);
        self.rows.cache.clear();
        self.update_copies(&control);
        self.digests.lock().clear();
        let mut state = self.checkpointer.lock();
        state.written_index = control.applied_index;
        *current = control;
        self.notify(&mut state);
        self.capacity.notify_waiters();
    }
}
