//! The control state: the replicated state except for the rows. It is kept in memory and is part of every snapshot.

use std::sync::Arc;

use granary_proto::internal as wire;
use granary_types::WriteStamp;
use granary_types::mutants::{Mutant, is_planted};

use crate::Error;
use crate::change_log::ChangeLog;
use crate::state_hash::StateHash;
use crate::state_machine::dedup::{DedupSnapshot, RecentWrites};
use crate::state_machine::deleted_groups::DeletedGroups;
use crate::state_machine::slots::Slots;
use crate::state_machine::views::Views;
use crate::state_machine::write_timestamps::WriteTimestamps;
use crate::storage::marker::Marker;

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
    pub(crate) write_timestamps: WriteTimestamps,
    pub(crate) deleted_groups: DeletedGroups,
    pub(crate) views: Views,
    /// The marker of the rows, which may be ahead of `applied_index` during a replay.
    pub(crate) rows: Marker,
}

impl Control {
    /// The marker for a checkpoint of the current rows.
    pub(crate) fn marker(&self) -> Marker {
        Marker { index: self.rows.index.max(self.applied_index), ..self.rows }
    }

    /// The last entry that any of the rows may contain.
    pub(crate) fn rows_ahead_to(&self) -> u64 {
        self.rows.index.max(self.rows.comparable_from)
    }

    /// Whether the rows may contain an erasure that has not been applied yet, so that they must be rebuilt.
    pub(crate) fn has_later_erasure(&self) -> bool {
        self.rows.erased_at > self.applied_index
    }

    /// Whether the rows and their state hash belong to the applied index, and can be compared with other replicas.
    pub(crate) fn is_comparable(&self) -> bool {
        self.applied_index >= self.rows_ahead_to()
    }

    /// A snapshot of the control state, which shares the large parts. It matches the rows only if the state is
    /// comparable.
    pub(crate) fn snapshot(&mut self) -> ControlSnapshot {
        ControlSnapshot {
            applied_index: self.applied_index,
            slots: Arc::clone(&self.slots),
            last_stamp: self.last_stamp,
            change_log: self.change_log.snapshot(),
            recent: self.recent.snapshot(),
            write_timestamps: self.write_timestamps.clone(),
            deleted_groups: self.deleted_groups.clone(),
            views: self.views.clone(),
            rows: self.rows,
        }
    }

    /// Restores the control state from a snapshot.
    ///
    /// # Errors
    /// `Snapshot` or `Segment`.
    pub(crate) fn from_wire(mut state: wire::ShardControlState, comparable_from: u64) -> Result<Self, Error> {
        let wrong = |what: &str| Error::Snapshot(format!("control state has wrong {what}"));
        let hash: [u8; 16] = state.state_hash.as_ref().try_into().map_err(|_| wrong("state hash"))?;
        let hash = StateHash::from_parts(u128::from_be_bytes(hash), state.cell_count);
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
            write_timestamps: WriteTimestamps::from_wire(state.write_timestamps)
                .ok_or_else(|| wrong("write timestamps"))?,
            deleted_groups: DeletedGroups::from_wire(state.deleted_groups.unwrap_or_default()),
            views: Views::from_wire(state.views.unwrap_or_default(), state.outbox).ok_or_else(|| wrong("views"))?,
            rows: Marker { index: state.applied_index, comparable_from, hash, erased_at: state.erased_at },
        })
    }
}

/// The control state at the moment of a snapshot.
#[derive(Debug, Clone)]
pub(crate) struct ControlSnapshot {
    pub(crate) applied_index: u64,
    slots: Arc<Slots>,
    last_stamp: WriteStamp,
    change_log: ChangeLog,
    recent: DedupSnapshot,
    write_timestamps: WriteTimestamps,
    deleted_groups: DeletedGroups,
    views: Views,
    pub(crate) rows: Marker,
}

impl ControlSnapshot {
    /// The number of [`Self::parts`].
    pub(crate) fn parts_count(&self) -> usize {
        self.change_log.segments().count() + self.views.outbox.chunks().len() + 4
    }

    /// The control state as messages that merge into one. None of them is much larger than a segment.
    pub(crate) fn parts(&self) -> impl Iterator<Item = wire::ShardControlState> {
        let mut scalars = wire::ShardControlState {
            applied_index: self.applied_index,
            slots: self.slots.to_wire(),
            last_stamp: self.last_stamp.0,
            state_hash: self.rows.hash.value().to_be_bytes().to_vec().into(),
            cell_count: self.rows.hash.cells(),
            erased_at: self.rows.erased_at,
            deleted_groups: self.deleted_groups.to_wire(),
            views: self.views.to_wire(),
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
        let write_timestamps = std::iter::once_with(|| wire::ShardControlState {
            write_timestamps: self.write_timestamps.to_wire(),
            ..Default::default()
        });
        let outbox = self.views.outbox.chunks().map(|outbox| wire::ShardControlState { outbox, ..Default::default() });
        std::iter::once(scalars).chain(segments).chain(open).chain(recent).chain(write_timestamps).chain(outbox)
    }
}
