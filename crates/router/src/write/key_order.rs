//! Orders the writes of one stream by key: decides which of them may be in flight together, so that each record ends as
//! if all had been applied one after the other, in the order in which they were sent.
//!
//! If their event times differ, the versions of a record do not depend on the order of arrival
//! (`granary_types::version`): of two puts the one with the newer event time remains, whichever is applied first. So a
//! write is sent at once if it is newer than all writes in flight for its record, as it is in a stream of events. Any
//! other write waits for those before it: between equal event times the order of application decides, whether an older
//! put after a delete is visible depends on the delete, and a hard delete resets all that came before it.

use std::collections::{HashMap, VecDeque};

use granary_types::{EventTime, FeatureGroupId, RecordIdentifier, Write, WriteKind};

/// Identifies a record of any feature group.
type Key = (FeatureGroupId, RecordIdentifier);

/// A write with its number in the stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SequencedWrite {
    pub(crate) number: u64,
    pub(crate) write: Write,
    /// It has no time to live of its own, so that no older version can outlive a newer one that has expired.
    pub(crate) uses_group_ttl: bool,
}

impl SequencedWrite {
    fn key(&self) -> Key {
        (self.write.group, self.write.record.clone())
    }

    /// Whether the write may be applied before those in flight for its record, of which `newest` is the newest event
    /// time.
    fn may_overtake(&self, newest: EventTime) -> bool {
        self.commutes() && self.write.event_time > newest
    }

    /// Whether the effect is the same before and after writes with other event times. A patch copies values of its record
    /// into the history.
    fn commutes(&self) -> bool {
        self.uses_group_ttl && self.write.kind != WriteKind::HardDelete && self.write.named.is_none()
    }
}

/// The records with writes in flight.
#[derive(Debug, Default)]
pub(crate) struct KeyOrder {
    keys: HashMap<Key, InFlightKey>,
}

/// A record with writes in flight.
#[derive(Debug)]
struct InFlightKey {
    /// How many.
    writes: usize,
    /// The newest event time in flight; `None` if no write may overtake those in flight.
    newest: Option<EventTime>,
    waiting: VecDeque<SequencedWrite>,
}

impl KeyOrder {
    /// Adds the next write of the stream, and returns it if it may be sent at once.
    pub(crate) fn add(&mut self, sequenced: SequencedWrite) -> Option<SequencedWrite> {
        let in_flight = self.keys.entry(sequenced.key()).or_insert_with(InFlightKey::idle);
        in_flight.waiting.push_back(sequenced);
        in_flight.next()
    }

    /// The newest event time in flight for the record of a write.
    pub(crate) fn newest(&self, write: &Write) -> Option<EventTime> {
        self.keys.get(&(write.group, write.record.clone()))?.newest
    }

    /// Records that a write of the record has its outcome, and returns the writes that may be sent now.
    pub(crate) fn done(&mut self, group: FeatureGroupId, record: RecordIdentifier) -> Vec<SequencedWrite> {
        let key = (group, record);
        let Some(in_flight) = self.keys.get_mut(&key) else { return Vec::new() };
        in_flight.writes = in_flight.writes.saturating_sub(1);
        let next: Vec<SequencedWrite> = std::iter::from_fn(|| in_flight.next()).collect();
        if in_flight.writes == 0 {
            self.keys.remove(&key);
        }
        next
    }
}

impl InFlightKey {
    fn idle() -> Self {
        Self { writes: 0, newest: None, waiting: VecDeque::new() }
    }

    /// The next waiting write, if it may be sent while others are in flight.
    fn next(&mut self) -> Option<SequencedWrite> {
        let first = self.waiting.front()?;
        if self.writes > 0 && !self.newest.is_some_and(|newest| first.may_overtake(newest)) {
            return None;
        }
        self.writes += 1;
        self.newest = first.commutes().then_some(first.write.event_time);
        self.waiting.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use granary_types::{Cell, Epoch, Slot, Targets, Version, WriteId, WriteStamp};
    use proptest::prelude::*;

    use super::*;

    fn sequenced(number: u64, record: u8, seconds: i64, kind: WriteKind) -> SequencedWrite {
        let write = Write {
            id: WriteId(number.into()),
            idempotency: granary_types::Idempotency::of_unique(WriteId(number.into())),
            stamped_feature: None,
            named: None,
            slot: Slot(0),
            epoch: Epoch(1),
            group: FeatureGroupId(1),
            record: RecordIdentifier::new(vec![record]).expect("one byte"),
            event_time: EventTime::from_parts(seconds, 0).expect("in range"),
            kind,
            targets: Targets { online: true, offline: false },
            invoked_at_us: 0,
            row: Bytes::new(),
            principal: None,
        };
        SequencedWrite { number, write, uses_group_ttl: true }
    }

    /// The result of applying writes in this order: for each record the number of the put that remains.
    fn applied(writes: &[SequencedWrite]) -> HashMap<Key, Option<u64>> {
        let mut cells: HashMap<Key, Cell<u64>> = HashMap::new();
        for (stamp, sequenced) in (1..).map(WriteStamp).zip(writes) {
            let version = Version { event_time: sequenced.write.event_time, stamp };
            let cell = match sequenced.write.kind {
                WriteKind::HardDelete => Cell::reset_at(stamp),
                WriteKind::SoftDelete => Cell::of(version, None),
                _ => Cell::of(version, Some(sequenced.number)),
            };
            let before = cells.remove(&sequenced.key()).unwrap_or_default();
            cells.insert(sequenced.key(), before.merge(cell));
        }
        cells.into_iter().map(|(key, cell)| (key, cell.live().copied())).collect()
    }

    fn kinds() -> impl Strategy<Value = WriteKind> {
        prop_oneof![4 => Just(WriteKind::Put), 1 => Just(WriteKind::SoftDelete), 1 => Just(WriteKind::HardDelete)]
    }

    proptest! {
        /// Whichever of the writes in flight is applied next, records end as if the writes had been applied in order.
        #[test]
        fn writes_in_flight_may_be_applied_in_any_order(
            drawn in proptest::collection::vec((0_u8..3, 0_i64..6, kinds()), 0..40),
            choices in proptest::collection::vec(any::<prop::sample::Index>(), 80),
        ) {
            let stream: Vec<SequencedWrite> = (0..)
                .zip(drawn)
                .map(|(number, (record, seconds, kind))| sequenced(number, record, seconds, kind))
                .collect();
            let (mut order, mut in_flight, mut done) = (KeyOrder::default(), Vec::new(), Vec::new());
            let mut items = stream.iter().cloned();
            for choice in choices {
                // Two are sent for each that is applied, so that there is something to choose from.
                in_flight.extend(items.by_ref().take(2).filter_map(|sequenced| order.add(sequenced)));
                if !in_flight.is_empty() {
                    let sequenced: SequencedWrite = in_flight.swap_remove(choice.index(in_flight.len()));
                    in_flight.extend(order.done(sequenced.write.group, sequenced.write.record.clone()));
                    done.push(sequenced);
                }
            }
            prop_assert_eq!(done.len(), stream.len(), "each once");
            prop_assert_eq!(applied(&done), applied(&stream));
            prop_assert!(order.keys.is_empty());
        }
    }

    #[test]
    fn writes_with_rising_event_times_do_not_wait() {
        let mut order = KeyOrder::default();
        assert!((0..5).all(|n| order.add(sequenced(n, 7, i64::try_from(n).expect("small"), WriteKind::Put)).is_some()));
        assert_eq!(order.add(sequenced(5, 7, 4, WriteKind::Put)), None, "an equal event time waits");
        assert_eq!(order.add(sequenced(6, 7, 9, WriteKind::Put)), None, "and so do the writes behind it");
        assert!(order.add(sequenced(7, 8, 0, WriteKind::Put)).is_some(), "another record");
    }
}
