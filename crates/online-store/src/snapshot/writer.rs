//! Writes and restores snapshots: the whole state as one stream of bytes, written while apply continues.
//!
//! Format of the body, with numbers in little endian and lengths in bytes:
//!
//! | what | layout |
//! |---|---|
//! | head | magic `GRSHARD` and format version 1, comparable-from index (u64), number of parts (u32) |
//! | control state, in parts | for each part: length (u64), `ShardControlState` in protobuf; the parts merge into one message |
//! | cells in key order | for each cell: key length (u32), key, cell length (u32), cell |
//! | end | `u32::MAX`, number of cells (u64), state hash (u128) |
//!
//! The consensus crate protects the body on disk and during transfer, with one checksum over all of it. This module
//! verifies the checksum of each cell, the order, the number of cells and the state hash, both when it writes and when
//! it restores (RG-2).

use std::io::{BufReader, BufWriter, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use granary_proto::internal::ShardControlState;
use granary_types::invariants::{Invariant, check};
use prost::Message;

use crate::inner::Inner;
use crate::snapshot::overlay::{self, SnapshotOverlay};
use crate::state_hash::StateHash;
use crate::state_machine::control::{Control, ControlSnapshot};
use crate::state_machine::slots::Slots;
use crate::storage::cell;
use crate::storage::checkpointer::state::Stop;
use crate::storage::marker::Marker;
use crate::storage::yielding::yielding;
use crate::{Error, ShardStore};

const MAGIC: [u8; 8] = *b"GRSHARD\x01";
const END: u32 = u32::MAX;
/// Far above the limits of the routers (a key of 2 KB, a record of 350 KB).
const FRAME_LEN_MAX: u32 = 64 << 20;
/// Far above the change log's default budget.
const PART_LEN_MAX: u64 = 4 << 30;
/// How many cells are written between two checks whether the snapshot was abandoned.
const CELLS_PER_CHECK: u64 = 4_096;
/// How many cells are written between two updates of the scan's position in the overlay.
const CELLS_PER_POSITION: u64 = 64;

/// A consistent state as of one applied index, pinned until it is written or dropped.
///
/// Apply and checkpoints continue in the meantime. The old values of cells that they overwrite are saved (see
/// `overlay`).
#[derive(Debug)]
pub struct PinnedSnapshot {
    store: Arc<Inner>,
    control: ControlSnapshot,
    replaced: u64,
    /// The number of the pin, counted since the store was opened.
    pin: u64,
}

impl ShardStore {
    /// Pins the state as of the last applied entry. This is fast: it swaps a map and shares the large parts of the
    /// control state.
    ///
    /// Fails during a replay while the rows are ahead. A replica that is rebuilt from such a snapshot would start with
    /// rows ahead of its control state, and if they are too far ahead ([`Error::RowsAhead`]), it could never continue.
    ///
    /// # Errors
    /// `Replaying`: try again later. `SnapshotPinned`, `Closed`, or the store's failure.
    pub fn pin_snapshot(&self) -> Result<PinnedSnapshot, Error> {
        let store = Arc::clone(&self.inner);
        let mut control = store.control.lock();
        store.check_usable()?;
        if !control.is_comparable() {
            return Err(Error::Replaying { applied: control.applied_index, ahead_to: control.rows_ahead_to() });
        }
        let mut checkpointer = store.checkpointer.lock();
        if checkpointer.pinned {
            return Err(Error::SnapshotPinned);
        }
        checkpointer.pinned = true;
        store.rows.memory.write().freeze(control.marker());
        let (snapshot, replaced) = (control.snapshot(), store.replaced.load(Ordering::SeqCst));
        let pin = store.pins.fetch_add(1, Ordering::SeqCst);
        *store.overlay.lock() = Some(SnapshotOverlay::new(pin, control.last_stamp));
        store.notify(&mut checkpointer);
        drop(checkpointer);
        drop(control);
        Ok(PinnedSnapshot { store, control: snapshot, replaced, pin })
    }

    /// Verifies the checksum of every row, and that all rows together match the state hash. Returns the index of the
    /// verified state and the number of its cells. Takes as long as a snapshot, and writes continue as during one.
    ///
    /// # Errors
    /// Those of pinning and writing a snapshot; `Corrupt` and `Engine`, and then the store has failed.
    pub fn scrub(&self) -> Result<(u64, u64), Error> {
        let pinned = self.pin_snapshot()?;
        let (index, cells) = (pinned.index(), pinned.control.rows.hash.cells());
        pinned.write_to(&mut std::io::sink())?;
        Ok((index, cells))
    }

    /// Replaces the state by the body of a snapshot at `index`.
    ///
    /// With `local`, the snapshot is this replica's own. If the rows in the tree are at least as new and contain no
    /// later erasure, they are kept, and those of the body are not read. Reads return `WRONG_SHARD` until the restore is finished. Must not be called
    /// while an entry is applied.
    ///
    /// # Errors
    /// `Snapshot`, `Segment`, `SnapshotIo`, `Corrupt`, `Engine`. If rows were already changed, the store has failed.
    pub fn restore(&self, index: u64, local: bool, body: &mut dyn Read) -> Result<(), Error> {
        self.inner.check_usable()?;
        let mut body = BufReader::with_capacity(1 << 18, body);
        let mut control = read_control(&mut body)?;
        // The snapshot also covers blank and membership entries after the last command.
        control.applied_index = control.applied_index.max(index);
        let kept = self.inner.control.lock().rows;
        if local || self.inner.seen_index.load(Ordering::SeqCst) == 0 {
            self.inner.removed_before.store(control.deleted_groups.removed_cells, Ordering::SeqCst);
        }
        if local && kept.index > 0 && kept.index >= control.rows.index && kept.erased_at <= control.applied_index {
            control.rows = kept;
            self.inner.publish(control);
            return Ok(());
        }
        self.inner.replace_rows(control, &mut body)
    }
}

impl PinnedSnapshot {
    /// The index of the last entry in the snapshot.
    pub fn index(&self) -> u64 {
        self.control.applied_index
    }

    /// Writes the body. Takes as long as a scan of the tree, and must run on a thread that may block.
    ///
    /// # Errors
    /// `SnapshotIo`, `SnapshotReplaced`, `Closed`; `Corrupt` and `Engine`, and then the store has failed.
    pub fn write_to(self, out: &mut dyn Write) -> Result<(), Error> {
        self.wait_for_rows()?;
        let mut out = BufWriter::with_capacity(1 << 18, out);
        self.write_control(&mut out)?;
        let written = self.write_cells(&mut out)?;
        // Checked before the hash: if the rows were replaced in the meantime, the hash means nothing.
        self.check_not_abandoned()?;
        let expected = self.control.rows.hash;
        let equal = check(Invariant::EqualReplicas, written == expected, || {
            format!("rows at index {} have hash {written:?}, apply computed {expected:?}", self.index())
        });
        if !equal {
            let error = Error::corrupt("rows do not match the state hash", &[]);
            self.store.fail(error.clone());
            return Err(error);
        }
        out.write_all(&end_of_body(written)).and_then(|()| out.flush()).map_err(Error::writing)
    }

    /// Waits until the tree contains everything up to the pinned index. The overlay has the old values of later
    /// changes.
    fn wait_for_rows(&self) -> Result<(), Error> {
        let unwritten =
            || self.store.rows.memory.read().oldest_immutable().is_some_and(|it| it.marker.index <= self.index());
        drop(self.store.wait_while(|state| !state.stopped && unwritten()));
        self.check_not_abandoned()
    }

    fn check_not_abandoned(&self) -> Result<(), Error> {
        self.store.check_usable()?;
        if self.store.checkpointer.lock().stop != Stop::No {
            return Err(Error::Closed);
        }
        if self.store.replaced.load(Ordering::SeqCst) != self.replaced {
            return Err(Error::SnapshotReplaced);
        }
        Ok(())
    }

    fn write_control(&self, out: &mut impl Write) -> Result<(), Error> {
        let count = u32::try_from(self.control.parts_count()).expect("segments of a bounded change log");
        let head = [&MAGIC[..], &self.control.rows.comparable_from.to_le_bytes(), &count.to_le_bytes()].concat();
        out.write_all(&head).map_err(Error::writing)?;
        for part in self.control.parts() {
            let part = part.encode_to_vec();
            out.write_all(&(part.len() as u64).to_le_bytes()).map_err(Error::writing)?;
            out.write_all(&part).map_err(Error::writing)?;
        }
        Ok(())
    }

    fn write_cells(&self, out: &mut impl Write) -> Result<StateHash, Error> {
        let (mut hash, mut previous) = (StateHash::default(), Bytes::new());
        let failing = |error: &Error| self.store.fail(error.clone());
        for (position, pair) in (0_u64..).zip(yielding(self.store.rows.tree.scan(&[]))) {
            if position % CELLS_PER_CHECK == 0 {
                self.check_not_abandoned()?;
            }
            let (key, read) = pair.map_err(Error::from).inspect_err(failing)?;
            if overlay::is_spilled(&key) {
                break;
            }
            self.write_erased(previous, &key, out, &mut hash)?;
            if let Some(cell) = self.cell_at_pin(&key, read).inspect_err(failing)? {
                cell.write_to(out, &mut hash)?;
            }
            if position % CELLS_PER_POSITION == 0 {
                self.store.mark_visited(self.pin, key.clone());
            }
            previous = key;
        }
        self.write_erased(previous, &[u8::MAX], out, &mut hash)?;
        Ok(hash)
    }

    /// The cell that belongs into the snapshot for a pair that the scan has read, if there is one.
    fn cell_at_pin(&self, key: &Bytes, read: Bytes) -> Result<Option<PinnedCell>, Error> {
        self.store.cell_at_pin(self.pin, key, read)?.map(|cell| PinnedCell::verified(key.clone(), cell)).transpose()
    }

    /// Writes the cells of the pin between two neighbours in the scan, which were erased since.
    fn write_erased(
        &self,
        mut after: Bytes,
        before: &[u8],
        out: &mut impl Write,
        hash: &mut StateHash,
    ) -> Result<(), Error> {
        let failing = |error: &Error| self.store.fail(error.clone());
        while let Some((key, cell)) = self.store.next_erased(self.pin, &after, before).inspect_err(failing)? {
            PinnedCell::verified(key.clone(), cell).inspect_err(failing)?.write_to(out, hash)?;
            after = key;
        }
        Ok(())
    }
}

/// A verified cell as of the pin.
struct PinnedCell {
    key: Bytes,
    cell: Bytes,
    digest: u128,
}

impl PinnedCell {
    fn verified(key: Bytes, cell: Bytes) -> Result<Self, Error> {
        Ok(Self { digest: cell::verify(&key, &cell)?, key, cell })
    }

    fn write_to(&self, out: &mut impl Write, hash: &mut StateHash) -> Result<(), Error> {
        hash.add(self.digest);
        for bytes in [&self.key, &self.cell] {
            let len = u32::try_from(bytes.len()).expect("a cell is far below 4 GiB");
            out.write_all(&len.to_le_bytes()).map_err(Error::writing)?;
            out.write_all(bytes).map_err(Error::writing)?;
        }
        Ok(())
    }
}

impl Drop for PinnedSnapshot {
    fn drop(&mut self) {
        let mut checkpointer = self.store.checkpointer.lock();
        checkpointer.pinned = false;
        let mut overlay = self.store.overlay.lock();
        if overlay.as_ref().is_some_and(|overlay| overlay.belongs_to(self.pin)) {
            *overlay = None;
        }
        drop(overlay);
        self.store.notify(&mut checkpointer);
    }
}

impl Inner {
    /// Returns to the state of a shard that has never applied anything.
    pub(crate) fn clear_rows(&self) -> Result<(), Error> {
        self.replace_rows(Control::default(), &mut end_of_body(StateHash::default()).as_slice())
    }

    /// Replaces all rows by those of a body.
    fn replace_rows(&self, control: Control, body: &mut impl Read) -> Result<(), Error> {
        // Held until the end, so that the checkpointer does not run.
        let mut worker = self.worker.lock();
        // The order matters: see `ShardStore::read`.
        *self.slots.write() = Arc::new(Slots::default());
        self.replaced.fetch_add(1, Ordering::SeqCst);
        *self.overlay.lock() = None;
        self.rows.memory.write().clear();
        let marker = Marker { index: control.applied_index, ..control.rows };
        worker.reset(marker);
        let loaded = self.load_rows(&marker, body);
        // Readers may have cached old rows in the meantime.
        self.rows.cache.clear();
        match &loaded {
            Ok(()) => {
                self.publish(Control { rows: marker, ..control });
                self.checkpointer.lock().written_index = marker.index;
            }
            Err(error) => self.fail(error.clone()),
        }
        drop(worker);
        self.notify(&mut self.checkpointer.lock());
        self.capacity.notify_waiters();
        loaded
    }

    fn load_rows(&self, marker: &Marker, body: &mut impl Read) -> Result<(), Error> {
        self.rows.tree.clear()?;
        self.rows.keys.reset(marker.hash.cells());
        let mut cells = BodyCells { body, hash: StateHash::default(), last_key: Bytes::new(), end: None };
        let mut inserted = cells.by_ref().inspect(|(key, _)| self.rows.keys.insert(key));
        self.rows.tree.write(&mut inserted, &Marker::loading())?;
        let end = cells.end.unwrap_or_else(|| Err(Error::Snapshot("the end of the rows is missing".to_owned())))?;
        if cells.hash != end || end != marker.hash {
            return Err(Error::Snapshot(format!("rows do not match the state hash index={}", marker.index)));
        }
        Ok(self.rows.tree.write(&mut std::iter::empty(), &marker.encode())?)
    }

    /// Replaces the store's control state, and the copies of it for readers.
    fn publish(&self, control: Control) {
        self.seen_index.fetch_max(control.applied_index.max(control.rows_ahead_to()), Ordering::SeqCst);
        let mut current = self.control.lock();
        self.update_copies(&control);
        *current = control;
        self.digests.lock().clear();
    }
}

fn end_of_body(hash: StateHash) -> Vec<u8> {
    [&END.to_le_bytes()[..], &hash.cells().to_le_bytes(), &hash.value().to_le_bytes()].concat()
}

fn read_control(body: &mut impl Read) -> Result<Control, Error> {
    if read_array::<8>(body)? != MAGIC {
        return Err(Error::Snapshot("it is not of format 1".to_owned()));
    }
    let comparable_from = u64::from_le_bytes(read_array(body)?);
    let count = u32::from_le_bytes(read_array(body)?);
    let mut state = ShardControlState::default();
    for _ in 0..count {
        let len = u64::from_le_bytes(read_array(body)?);
        if len > PART_LEN_MAX {
            return Err(Error::Snapshot(format!("a part of the control state has {len} bytes")));
        }
        // Not prost's `merge`, because that would copy bytes which decoding from `Bytes` shares.
        let part = ShardControlState::decode(read_bytes(body, len)?);
        merge(&mut state, part.map_err(|error| Error::Snapshot(error.to_string()))?);
    }
    Control::from_wire(state, comparable_from)
}

/// Merges a part into the state. The first part has the scalars, each later part has one other field.
fn merge(state: &mut ShardControlState, mut part: ShardControlState) {
    if part.applied_index > 0 || part.next_sequence > 0 {
        *state = part;
        return;
    }
    state.segments.append(&mut part.segments);
    state.outbox.append(&mut part.outbox);
    if !part.open_events.is_empty() {
        state.open_events = part.open_events;
    }
    if !part.recent_writes.is_empty() {
        state.recent_writes = part.recent_writes;
    }
    if !part.write_timestamps.is_empty() {
        state.write_timestamps = part.write_timestamps;
    }
}

/// An iterator over the cells of a body. The first error ends it and is stored in `end`.
struct BodyCells<'a, R> {
    body: &'a mut R,
    hash: StateHash,
    last_key: Bytes,
    end: Option<Result<StateHash, Error>>,
}

impl<R: Read> BodyCells<'_, R> {
    fn read_cell(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        let key_len = u32::from_le_bytes(read_array(self.body)?);
        if key_len == END {
            let cells = u64::from_le_bytes(read_array(self.body)?);
            let sum = u128::from_le_bytes(read_array(self.body)?);
            self.end = Some(Ok(StateHash::from_parts(sum, cells)));
            return Ok(None);
        }
        let key = self.read_frame(key_len)?;
        let cell_len = u32::from_le_bytes(read_array(self.body)?);
        let cell = self.read_frame(cell_len)?;
        if key <= self.last_key {
            return Err(Error::Snapshot("rows are not in order".to_owned()));
        }
        self.hash.add(cell::verify(&key, &cell)?);
        self.last_key = key.clone();
        Ok(Some((key, cell)))
    }

    fn read_frame(&mut self, len: u32) -> Result<Bytes, Error> {
        if len > FRAME_LEN_MAX {
            return Err(Error::Snapshot(format!("a frame has {len} bytes")));
        }
        read_bytes(self.body, u64::from(len))
    }
}

impl<R: Read> Iterator for BodyCells<'_, R> {
    type Item = (Bytes, Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.end.is_some() {
            return None;
        }
        match self.read_cell() {
            Ok(pair) => pair.map(|(key, cell)| (key, Some(cell))),
            Err(error) => {
                self.end = Some(Err(error));
                None
            }
        }
    }
}

fn read_array<const N: usize>(body: &mut impl Read) -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    body.read_exact(&mut bytes).map_err(Error::reading)?;
    Ok(bytes)
}

/// Allocates memory only as bytes arrive, so that a wrong length cannot exhaust it.
fn read_bytes(body: &mut impl Read, len: u64) -> Result<Bytes, Error> {
    let mut bytes = Vec::with_capacity(usize::try_from(len.min(1 << 20)).expect("at most 1 MiB"));
    let read = body.take(len).read_to_end(&mut bytes).map_err(Error::reading)?;
    if read as u64 == len { Ok(bytes.into()) } else { Err(Error::Snapshot("it is truncated".to_owned())) }
}
