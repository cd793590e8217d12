//! The forwarder's queues: the events of each source shard that the shards of their entities have not acknowledged.
//!
//! A target shard has one request in flight, with the next batches of all sources, and a failed request is sent again.
//! So a target gets the events of a source in order, and its cursor never passes an event that it lacks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use granary_proto::internal::{ForwardedEvent, ForwardedEvents};
use granary_types::ShardId;
use granary_types::invariants::{Invariant, check};

/// Events by the shards of their entities.
pub(super) type ByTarget = BTreeMap<ShardId, Vec<ForwardedEvent>>;

/// The queues of one node.
#[derive(Debug, Default)]
pub(super) struct Queues {
    sources: BTreeMap<ShardId, SourceQueue>,
    /// The targets that have batches, and those that have a request in flight.
    waiting: BTreeSet<ShardId>,
    busy: BTreeSet<ShardId>,
}

#[derive(Debug, Default)]
struct SourceQueue {
    /// The last event that was taken from the outbox.
    read: u64,
    /// For each target its batches, each with the value that `read` had before it. No queue is empty.
    targets: BTreeMap<ShardId, VecDeque<(u64, ForwardedEvents)>>,
}

impl Queues {
    /// The last event that was taken from the outbox of a source; `None` if the source is not followed.
    pub(super) fn read(&self, source: ShardId) -> Option<u64> {
        self.sources.get(&source).map(|queue| queue.read)
    }

    /// Begins to follow a source, whose events are delivered up to a sequence number.
    pub(super) fn follow(&mut self, source: ShardId, delivered: u64) {
        self.sources.insert(source, SourceQueue { read: delivered, targets: BTreeMap::new() });
    }

    /// Forgets the other sources. Their next leaders send their events again.
    pub(super) fn retain(&mut self, is_led: impl Fn(ShardId) -> bool) {
        self.sources.retain(|source, _| is_led(*source));
    }

    /// Queues all events of a source up to `last_sequence`, except for the events of the views in `gaps`.
    pub(super) fn push(&mut self, source: ShardId, last_sequence: u64, events: ByTarget, gaps: &[u32]) {
        let queue = self.sources.entry(source).or_default();
        let after = std::mem::replace(&mut queue.read, last_sequence);
        for (target, events) in events {
            let is_in_order = events.iter().all(|event| (after + 1..=last_sequence).contains(&event.sequence));
            check(Invariant::CountedOnce, is_in_order, || {
                format!("shard {source} forwards out of order after {after}")
            });
            let batch = ForwardedEvents { source_shard: source.0, last_sequence, events, gaps: gaps.to_vec() };
            queue.targets.entry(target).or_default().push_back((after, batch));
            self.waiting.insert(target);
        }
    }

    /// Drops what the source's outbox has dropped, which bounds the queues, and tells the targets that may have missed
    /// events.
    pub(super) fn drop_until(
        &mut self,
        source: ShardId,
        by_group: &BTreeMap<u32, u64>,
        shards: impl Iterator<Item = ShardId>,
    ) {
        let Some(&dropped) = by_group.values().max() else { return };
        if self.read(source) < Some(dropped) {
            self.push(source, dropped, shards.map(|target| (target, Vec::new())).collect(), &[]);
        }
        for batches in self.sources.entry(source).or_default().targets.values_mut() {
            let count = batches.partition_point(|(_, batch)| batch.last_sequence <= dropped);
            if let Some(last) = count.checked_sub(1) {
                let gaps = by_group
                    .iter()
                    .filter(|(_, sequence)| **sequence > batches[0].0)
                    .map(|(group, _)| *group)
                    .collect();
                let gap = ForwardedEvents { events: Vec::new(), gaps, ..batches[last].1 };
                batches[last] = (batches[0].0, gap);
                batches.drain(..last);
            }
        }
    }

    /// The next request for each target that has none in flight. A request takes no more batches once it has
    /// `events_max` events. [`Self::complete`] must follow.
    pub(super) fn take_requests(&mut self, events_max: usize) -> Vec<(ShardId, Vec<ForwardedEvents>)> {
        let idle: Vec<_> = self.waiting.extract_if(.., |target| !self.busy.contains(target)).collect();
        let requests: Vec<_> = idle
            .into_iter()
            .map(|target| (target, self.next_batches(target, events_max)))
            .filter(|(_, it)| !it.is_empty())
            .collect();
        self.busy.extend(requests.iter().map(|(target, _)| *target));
        requests
    }

    /// Takes from all sources in turn, and first from the source with the most batches.
    fn next_batches(&self, target: ShardId, events_max: usize) -> Vec<ForwardedEvents> {
        let mut queues: Vec<_> = self.sources.values().filter_map(|queue| queue.targets.get(&target)).collect();
        queues.sort_by_key(|queue| std::cmp::Reverse(queue.len()));
        let (mut batches, mut events) = (Vec::new(), 0);
        for turn in 0..queues.first().map_or(0, |queue| queue.len()) {
            for (_, batch) in queues.iter().filter_map(|queue| queue.get(turn)) {
                events += batch.events.len();
                batches.push(batch.clone());
                if events >= events_max {
                    return batches;
                }
            }
        }
        batches
    }

    /// Ends a target's request. `acknowledged` has the source and the last sequence number of each batch that was
    /// applied.
    pub(super) fn complete(&mut self, target: ShardId, acknowledged: &[(ShardId, u64)]) {
        self.busy.remove(&target);
        self.waiting.insert(target);
        for (source, sequence) in acknowledged {
            if let Some(queue) = self.sources.get_mut(source)
                && let Some(batches) = queue.targets.get_mut(&target)
            {
                batches.drain(..batches.partition_point(|(_, batch)| batch.last_sequence <= *sequence));
                if batches.is_empty() {
                    queue.targets.remove(&target);
                }
            }
        }
    }

    /// Up to where all targets have acknowledged the events of a source.
    pub(super) fn delivered(&self, source: ShardId) -> u64 {
        self.sources
            .get(&source)
            .map_or(0, |queue| queue.targets.values().map(|batches| batches[0].0).fold(queue.read, u64::min))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: ShardId = ShardId(1);
    const UP: ShardId = ShardId(2);
    const DOWN: ShardId = ShardId(3);

    fn push(queues: &mut Queues, sequence: u64, target: ShardId) {
        queues.push(SOURCE, sequence, [(target, vec![ForwardedEvent { sequence, ..Default::default() }])].into(), &[]);
    }

    /// The target, the last sequence number and the gaps of each batch.
    fn take(queues: &mut Queues) -> Vec<(ShardId, u64, Vec<u32>)> {
        let requests = queues.take_requests(10).into_iter();
        requests.flat_map(|(target, all)| all.into_iter().map(move |it| (target, it.last_sequence, it.gaps))).collect()
    }

    #[test]
    fn a_target_that_is_down_holds_back_the_trim_and_no_other_target() {
        let queues = &mut Queues::default();
        [(1, UP), (2, DOWN)].into_iter().for_each(|(sequence, target)| push(queues, sequence, target));
        assert_eq!(take(queues), [(UP, 1, vec![]), (DOWN, 2, vec![])]);
        queues.complete(UP, &[(SOURCE, 1)]);
        [(3, UP), (4, DOWN)].into_iter().for_each(|(sequence, target)| push(queues, sequence, target));
        assert_eq!(take(queues), [(UP, 3, vec![])]);
        queues.complete(UP, &[(SOURCE, 3)]);
        queues.complete(DOWN, &[]);
        assert_eq!((queues.delivered(SOURCE), take(queues)), (1, vec![(DOWN, 2, vec![]), (DOWN, 4, vec![])]));
        queues.complete(DOWN, &[(SOURCE, 4)]);
        assert_eq!((queues.delivered(SOURCE), take(queues)), (4, vec![]));
    }

    #[test]
    fn dropped_events_are_a_gap_for_their_targets_or_if_they_were_never_read_for_all_shards() {
        let queues = &mut Queues::default();
        (1..=3).for_each(|sequence| push(queues, sequence, DOWN));
        queues.drop_until(SOURCE, &[(70, 2)].into(), [UP, DOWN].into_iter());
        assert_eq!(take(queues), [(DOWN, 2, vec![70]), (DOWN, 3, vec![])]);
        queues.complete(DOWN, &[]);
        queues.drop_until(SOURCE, &[(70, 3), (80, 9)].into(), [UP, DOWN].into_iter());
        assert_eq!((queues.delivered(SOURCE), take(queues)), (0, vec![(UP, 9, vec![80]), (DOWN, 9, vec![70, 80])]));
    }
}
