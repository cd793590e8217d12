//! The control state: the replicated state except for the rows. It is kept in memory and is part of every snapshot.

use std::sync::Arc;

use bytes::Bytes;
use granary_proto::internal as wire;
use granary_types::WriteStamp;
use granary_types::mutants::{Mutant, is_planted};

use crate::Error;
use crate::change_log::ChangeLog;
use crate::state_machine::dedup::{DedupSnapshot, RecentWrites};
use crate::state_machine::deleted_groups::DeletedGroups;
use crate::state_machine::group_cells::CellsByGroup;
use crate::state_machine::slots::Slots;
use crate::state_machine::sources::Sources;
use crate::state_machine::views::Views;
use crate::storage::cell::{self, StoredCell};
use crate::storage::rows::Rows;
use crate::storage::state_hash::StateHash;

/// The control state of a replica.
#[derive(Debug, Default)]
pub(crate) struct Control {
    /// The last applied entry.
    pub(crate) applied_index: u64,
    pub(crate) slots: Arc<Slots>,
    /// The last stamp that was assigned. The next one is later.
    pub(crate) last_stamp: WriteStamp,
    pub(crate) change_log: ChangeLog,
    pub(crate) recent: RecentWrites,
    /// The stamp at which a cell was last removed. A key without a cell has not changed since.
    pub(crate) last_removal: WriteStamp,
    /// The stamp of the last erasure of records.
    pub(crate) last_erasure: WriteStamp,
    /// Whether writes and loads are refused.
    pub(crate) is_read_only: bool,
    pub(crate) deleted_groups: DeletedGroups,
    pub(crate) views: Views,
    pub(crate) sources: Sources,
    pub(crate) groups: CellsByGroup,
    /// The hash of the rows.
    pub(crate) hash: StateHash,
}

impl Control {
    /// Replaces the cell of a key, which is `old`. The new cell must have the last stamp as its last change.
    pub(crate) fn put_cell(&mut self, rows: &Rows, key: Bytes, old: Option<&Bytes>, new: &StoredCell) {
        old.inspect(|old| self.groups.remove(&key, old));
        self.groups.add(&key, new, old.is_none());
        let new = new.encode(&key);
        old.inspect(|old| self.hash.remove(&key, old));
        self.hash.add(&key, &new);
        rows.put(key, new);
    }

    /// Removes the cell of a key, which is `old`. The last stamp must be later than the cell's last change.
    pub(crate) fn remove_cell(&mut self, rows: &Rows, key: &[u8], old: &[u8]) -> Result<(), Error> {
        cell::verify(key, old)?;
        self.hash.remove(key, old);
        self.groups.remove(key, old);
        self.last_removal = self.last_stamp;
        rows.put(Bytes::copy_from_slice(key), cell::tombstone(self.last_stamp));
        Ok(())
    }

    /// About how long the control state is in a snapshot.
    pub(crate) fn large_parts_bytes(&self) -> u64 {
        self.change_log.bytes() + self.views.outbox.bytes() + (self.recent.len() * super::dedup::WIRE_LEN) as u64
    }

    /// A snapshot of the control state, which shares the large parts.
    pub(crate) fn snapshot(&mut self) -> ControlSnapshot {
        ControlSnapshot {
            applied_index: self.applied_index,
            slots: Arc::clone(&self.slots),
            last_stamp: self.last_stamp,
            change_log: self.change_log.snapshot(),
            recent: self.recent.snapshot(),
            last_removal: self.last_removal,
            last_erasure: self.last_erasure,
            is_read_only: self.is_read_only,
            deleted_groups: self.deleted_groups.clone(),
            views: self.views.clone(),
            sources: self.sources.clone(),
            groups: self.groups.clone(),
        }
    }

    /// Restores the control state from a snapshot.
    ///
    /// # Errors
    /// `Snapshot` or `Segment`.
    pub(crate) fn from_wire(mut state: wire::ShardControlState, hash: StateHash) -> Result<Self, Error> {
        let wrong = |what: &str| Error::Snapshot(format!("control state has wrong {what}"));
        Ok(Self {
            applied_index: state.applied_index,
            slots: Arc::new(Slots::from_wire(&state.slots).ok_or_else(|| wrong("slots"))?),
            last_stamp: WriteStamp(state.last_stamp),
            change_log: ChangeLog::from_wire(&mut state)?,
            recent: if is_planted(Mutant::LosesRecentWrites) {
                RecentWrites::default()
            } else {
                RecentWrites::from_wire(state.recent_writes).ok_or_else(|| wrong("recent writes"))?
            },
            last_removal: WriteStamp(state.last_removal),
            last_erasure: WriteStamp(state.last_erasure),
            is_read_only: state.is_read_only,
            deleted_groups: DeletedGroups::from_wire(state.deleted_groups.unwrap_or_default()),
            views: Views::from_wire(state.views.unwrap_or_default(), state.outbox).ok_or_else(|| wrong("views"))?,
            sources: Sources::from_wire(state.partitions, state.replay_watches),
            groups: CellsByGroup::from_wire(state.group_cells),
            hash,
        })
    }
}

/// The control state at the moment of a snapshot.
#[derive(Debug, Clone)]
pub(crate) struct ControlSnapshot {
    applied_index: u64,
    slots: Arc<Slots>,
    last_stamp: WriteStamp,
    change_log: ChangeLog,
    recent: DedupSnapshot,
    last_removal: WriteStamp,
    last_erasure: WriteStamp,
    is_read_only: bool,
    deleted_groups: DeletedGroups,
    views: Views,
    sources: Sources,
    groups: CellsByGroup,
}

impl ControlSnapshot {
    /// The number of [`Self::parts`].
    pub(crate) fn parts_count(&self) -> usize {
        self.change_log.segments().count() + self.views.outbox.chunks().len() + 3
    }

    /// The control state as messages that merge into one. None of them is much larger than a segment.
    pub(crate) fn parts(&self) -> impl Iterator<Item = wire::ShardControlState> {
        let mut scalars = wire::ShardControlState {
            applied_index: self.applied_index,
            slots: self.slots.to_wire(),
            last_stamp: self.last_stamp.0,
            last_removal: self.last_removal.0,
            last_erasure: self.last_erasure.0,
            is_read_only: self.is_read_only,
            deleted_groups: self.deleted_groups.to_wire(),
            views: self.views.to_wire(),
            partitions: self.sources.to_wire(),
            replay_watches: self.sources.watches.to_wire(),
            group_cells: self.groups.iter().copied().collect(),
            ..Default::default()
        };
        self.change_log.scalars_to_wire(&mut scalars);
        let segments = self
            .change_log
            .segments()
            .map(|segment| wire::ShardControlState { segments: vec![segment.clone()], ..Default::default() });
        let open = std::iter::once_with(|| wire::ShardControlState {
            open_events: self.change_log.open_events(),
            ..Default::default()
        });
        let recent = std::iter::once_with(|| wire::ShardControlState {
            recent_writes: self.recent.to_wire(),
            ..Default::default()
        });
        let outbox = self.views.outbox.chunks().map(|outbox| wire::ShardControlState { outbox, ..Default::default() });
        std::iter::once(scalars).chain(segments).chain(open).chain(recent).chain(outbox)
    }
}
