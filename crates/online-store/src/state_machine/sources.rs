//! Which messages of sources a shard has taken, and which consumer may write (`docs/internals/adr/0060-sources.md`).
//!
//! A shard takes one write for each offset of a partition (SR-1), and only from the consumer that has claimed the partition
//! last. That consumer has learned from all shards which offsets are taken, so it never writes a message to a second shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use granary_proto::internal::source_command::Kind;
use granary_proto::internal::source_reply::Status;
use granary_proto::internal::{
    ForgottenOffsets, PartitionProgress, PartitionState, ReplayWatch, SourceCommand, SourceOffset, SourceReply,
};
use granary_types::Slot;

use super::replay_watches::ReplayWatches;

/// A shard remembers the taken offsets this far back from the progress. The backups of the shards end at different moments, so
/// after a restore a consumer may begin before the progress of this shard.
const KEPT_OFFSETS: u64 = 1 << 15;

/// A part of the control state. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sources {
    /// By source and partition.
    partitions: Arc<BTreeMap<(u32, u32), Arc<PartitionState>>>,
    pub(crate) watches: ReplayWatches,
}

/// What a shard does with the write of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    New,
    Taken,
    Fenced,
}

impl Sources {
    pub(crate) fn admit(&self, message: &SourceOffset, slot: Slot) -> Admission {
        let Some(state) =
            self.partitions.get(&(message.source, message.partition)).filter(|it| it.owner == message.owner)
        else {
            return Admission::Fenced;
        };
        let has_slot = |it: &ForgottenOffsets| {
            it.slots.get(usize::from(slot.0 / 8)).is_some_and(|byte| byte >> (slot.0 % 8) & 1 == 1)
        };
        let is_forgotten = message.offset < state.forgotten_below
            || state.inherited.iter().any(|it| message.offset < it.below && has_slot(it));
        if is_forgotten || state.has_taken(message.offset) { Admission::Taken } else { Admission::New }
    }

    /// Records that the write of an [admitted](Self::admit) message was accepted. Returns whether the offset was free.
    pub(crate) fn take(&mut self, message: &SourceOffset) -> bool {
        self.partition(message.source, message.partition).take(message.offset)
    }

    pub(crate) fn apply(&mut self, command: &SourceCommand) -> SourceReply {
        let known = || command.partitions.iter().map(|it| self.partitions.get(&(command.source, it.partition)));
        let owner = known().flatten().map(|state| state.owner).max().unwrap_or(0);
        let is_permitted = match command.kind() {
            Kind::Claim => known().flatten().all(|it| (it.run, it.owner) <= (command.run, command.owner)),
            Kind::Advance | Kind::Release | Kind::Watch => {
                known().all(|state| state.is_some_and(|it| it.owner == command.owner))
            }
        };
        if !is_permitted {
            return SourceReply { status: Status::Fenced.into(), owner, ..SourceReply::default() };
        }
        let mut partitions = Vec::new();
        for progress in &command.partitions {
            let state = self.partition(command.source, progress.partition);
            let old_owner = state.owner;
            match command.kind() {
                Kind::Claim => {
                    if state.run < command.run {
                        *state = empty(command.source, progress.partition);
                    }
                    (state.run, state.owner) = (command.run, command.owner);
                    partitions.push(PartitionState { inherited: Vec::new(), ..state.clone() });
                }
                Kind::Advance => advance(state, *progress),
                // No consumer has the next token, so a write that is still on its way is refused.
                Kind::Release => (state.taken, state.owner) = (BTreeMap::new(), state.owner.saturating_add(1)),
                Kind::Watch => {}
            }
            // A command may arrive again, and must not erase what the watch has noted since.
            if state.owner != old_owner {
                self.watches.end(command.source, progress.partition);
            }
            if let Some(watch) = &command.watch {
                self.watches.begin(command.source, progress.partition, watch);
            }
        }
        SourceReply { status: Status::Applied.into(), owner: command.owner, partitions, forgotten_stamp: 0 }
    }

    /// Refuses the writes of the present claims of a source. A consumer learns of a purge when it claims its partitions again.
    pub(crate) fn fence(&mut self, source: u32) {
        for (_, state) in Arc::make_mut(&mut self.partitions).range_mut((source, 0)..=(source, u32::MAX)) {
            // The token of a consumer is even.
            Arc::make_mut(state).owner |= 1;
        }
    }

    /// Forgets a source that was deleted.
    pub(crate) fn remove(&mut self, source: u32) {
        Arc::make_mut(&mut self.partitions).retain(|(id, _), _| *id != source);
        self.watches.remove(source);
    }

    /// Adds the states of a restore.
    pub(crate) fn extend(&mut self, states: Vec<PartitionState>) {
        Arc::make_mut(&mut self.partitions)
            .extend(states.into_iter().map(|it| ((it.source, it.partition()), Arc::new(it))));
    }

    pub(crate) fn from_wire(states: Vec<PartitionState>, watches: Vec<ReplayWatch>) -> Self {
        let mut sources = Self { watches: ReplayWatches::from_wire(watches), ..Self::default() };
        sources.extend(states);
        sources
    }

    pub(crate) fn to_wire(&self) -> Vec<PartitionState> {
        self.partitions.values().map(|state| PartitionState::clone(state)).collect()
    }

    fn partition(&mut self, source: u32, partition: u32) -> &mut PartitionState {
        let state = Arc::make_mut(&mut self.partitions).entry((source, partition));
        Arc::make_mut(state.or_insert_with(|| Arc::new(empty(source, partition))))
    }
}

fn empty(source: u32, partition: u32) -> PartitionState {
    PartitionState {
        source,
        progress: Some(PartitionProgress { partition, ..Default::default() }),
        ..Default::default()
    }
}

fn advance(state: &mut PartitionState, progress: PartitionProgress) {
    if Some(progress.rank()) <= state.progress.map(|it| it.rank()) {
        return;
    }
    state.progress = Some(progress);
    let below = state.forgotten_below.max(progress.next_offset.saturating_sub(KEPT_OFFSETS));
    state.forgotten_below = below;
    state.taken = state.taken.split_off(&(below / 64));
    state.inherited.retain(|it| it.below > below);
}

/// The states for a restored shard, from the slots and the states of each old shard with which it shares a slot. A consumer then
/// begins at the least progress, and each old shard's messages still count as taken.
pub fn merge_partition_states(shards: &[(&BTreeSet<u32>, &[PartitionState])]) -> Vec<PartitionState> {
    let mut by_partition = BTreeMap::<_, Vec<_>>::new();
    for (slots, states) in shards {
        states.iter().for_each(|it| by_partition.entry((it.source, it.partition())).or_default().push((*slots, it)));
    }
    let merge = |((source, partition), mut parts): (_, Vec<(&BTreeSet<u32>, &PartitionState)>)| {
        let run = parts.iter().map(|(_, it)| it.run).max().unwrap_or(0);
        parts.retain(|(_, it)| it.run == run);
        let mut merged = PartitionState { run, ..empty(source, partition) };
        // A shard that does not know the run has none of its messages.
        if parts.len() == shards.len() {
            merged.progress = parts.iter().min_by_key(|(_, it)| it.next_offset()).and_then(|(_, it)| it.progress);
            merged.forgotten_below = parts.iter().map(|(_, it)| it.forgotten_below).min().unwrap_or(0);
        }
        for (slots, part) in parts {
            merged.add_taken(part);
            merged.inherited.extend(part.inherited.iter().cloned());
            if part.forgotten_below > merged.forgotten_below {
                merged.inherited.push(ForgottenOffsets { slots: bitmap(slots).into(), below: part.forgotten_below });
            }
        }
        merged
    };
    by_partition.into_iter().map(merge).collect()
}

fn bitmap(slots: &BTreeSet<u32>) -> Vec<u8> {
    let mut bytes = vec![0; slots.last().map_or(0, |last| *last as usize / 8 + 1)];
    slots.iter().for_each(|slot| bytes[*slot as usize / 8] |= 1 << (slot % 8));
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(kind: Kind, run: u32, owner: u64, next_offset: u64) -> SourceCommand {
        let partitions = vec![PartitionProgress { partition: 0, next_offset, last: None }];
        SourceCommand { kind: kind.into(), source: 7, run, owner, partitions, watch: None }
    }

    fn message(owner: u64, offset: u64) -> SourceOffset {
        SourceOffset { source: 7, partition: 0, offset, owner }
    }

    /// A shard that has taken these offsets, and knows this progress.
    fn shard(offsets: &[u64], next_offset: u64) -> Sources {
        let mut sources = Sources::default();
        sources.apply(&command(Kind::Claim, 1, 10, 0));
        offsets.iter().for_each(|offset| assert!(sources.take(&message(10, *offset))));
        sources.apply(&command(Kind::Advance, 1, 10, next_offset));
        sources
    }

    #[test]
    fn only_the_last_claim_writes_and_it_learns_what_is_taken() {
        let mut sources = shard(&[3, 64], 2);
        assert_eq!(sources.apply(&command(Kind::Claim, 1, 9, 0)).status(), Status::Fenced);
        let state = &sources.apply(&command(Kind::Claim, 1, 11, 0)).partitions[0];
        assert_eq!((state.next_offset(), Vec::from_iter((0..99).filter(|it| state.has_taken(*it)))), (2, vec![3, 64]));
        let admissions =
            [(10, 4), (11, 3), (11, 4)].map(|(owner, offset)| sources.admit(&message(owner, offset), Slot(0)));
        assert_eq!(admissions, [Admission::Fenced, Admission::Taken, Admission::New]);
        assert_eq!(sources.apply(&command(Kind::Advance, 1, 10, 50)).status(), Status::Fenced);
    }

    #[test]
    fn a_fenced_claim_is_refused_even_if_it_is_repeated() {
        let mut sources = shard(&[3], 2);
        sources.fence(6);
        assert_eq!(sources.admit(&message(10, 4), Slot(0)), Admission::New);
        sources.fence(7);
        assert_eq!(sources.apply(&command(Kind::Claim, 1, 10, 0)).status(), Status::Fenced);
        assert_eq!(sources.admit(&message(10, 4), Slot(0)), Admission::Fenced);
        assert!(sources.apply(&command(Kind::Claim, 1, 12, 0)).partitions[0].has_taken(3));
    }

    #[test]
    fn a_watch_ends_with_its_claim_and_not_with_a_repeated_command() {
        let watch = Some(ReplayWatch { feature_group: 3, ..ReplayWatch::default() });
        let (mut sources, begin) = (shard(&[], 0), SourceCommand { watch, ..command(Kind::Watch, 1, 10, 0) });
        sources.apply(&begin);
        sources.watches.note_load(granary_types::FeatureGroupId(3));
        sources.apply(&command(Kind::Claim, 1, 10, 0));
        sources.apply(&begin);
        let mut restarted = Sources::from_wire(sources.to_wire(), sources.watches.to_wire());
        assert!(restarted.watches.to_wire()[0].has_load);
        restarted.apply(&command(Kind::Release, 1, 10, 0));
        assert_eq!(restarted.apply(&begin).status(), Status::Fenced);
        assert_eq!(restarted.watches.to_wire(), []);
    }

    #[test]
    fn a_later_run_begins_empty_and_fences_the_earlier_run() {
        let mut sources = shard(&[3], 1 << 20);
        sources.apply(&command(Kind::Claim, 2, 5, 0));
        assert_eq!(sources.admit(&message(5, 3), Slot(0)), Admission::New);
        assert_eq!(sources.apply(&command(Kind::Claim, 1, 99, 0)).status(), Status::Fenced);
    }

    #[test]
    fn old_offsets_take_no_memory_and_still_count_as_taken() {
        let sources = shard(&Vec::from_iter(0..200_000), 200_000);
        assert!(sources.to_wire()[0].taken.len() as u64 <= KEPT_OFFSETS / 64 + 1);
        assert!((0..200_000).all(|offset| sources.admit(&message(10, offset), Slot(0)) == Admission::Taken));
    }

    #[test]
    fn a_merged_shard_takes_exactly_what_its_old_shards_lack() {
        let (behind, ahead) = (shard(&[8, 12], 10).to_wire(), shard(&[9, 11, 99_999], 100_000).to_wire());
        let (first, second) = (BTreeSet::from([1]), BTreeSet::from([9]));
        let mut merged =
            Sources::from_wire(merge_partition_states(&[(&first, &behind), (&second, &ahead)]), Vec::new());
        assert_eq!(merged.admit(&message(10, 13), Slot(1)), Admission::Fenced);
        assert_eq!(merged.apply(&command(Kind::Claim, 1, 1, 0)).partitions[0].next_offset(), 10);
        let is_new = |(offset, slot)| merged.admit(&message(1, offset), Slot(slot)) == Admission::New;
        assert_eq!(
            [(11, 9), (12, 1), (99_999, 9), (13, 1), (99_998, 1)].map(is_new),
            [false, false, false, true, true]
        );

        let with_unaware = merge_partition_states(&[(&first, &[]), (&second, &ahead)]);
        assert_eq!((with_unaware[0].next_offset(), with_unaware[0].forgotten_below), (0, 0));
    }
}
