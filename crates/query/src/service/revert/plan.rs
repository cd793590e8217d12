//! Decides which events take back the selected events of one record. Pure computation.
//!
//! A *restore* is an event that a revert has written. It has the event time of the events that it takes back, and its
//! write id names them. Its values are derived: they are those of the newest event that is not taken back. So a restore
//! whose source is reverted later is written again, and a plan that is carried out leaves nothing to do for the next.

use std::collections::BTreeSet;

use granary_offline_store::Operation;
use granary_types::record::RawValue;
use granary_types::{EventTime, Version, WriteId, WriteStamp};
use xxhash_rust::xxh3::xxh3_64;

/// The first 16 bits of a restore's write id. Two hashes of 24 bits follow, and then 64 random bits.
const MARKER: u128 = 0x7276;

/// An event of a record's history.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Event {
    pub(super) version: Version,
    pub(super) operation: Operation,
    /// `None` if it is from no change log.
    pub(super) write_id: Option<WriteId>,
    /// Whether the request selects it.
    pub(super) is_selected: bool,
    /// By ordinal, without the identifier and the event time.
    pub(super) values: Vec<Option<RawValue>>,
}

/// A restore to be written.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Restore {
    /// The index of the event that it replaces, and whose event time it gets.
    pub(super) replaced: usize,
    /// The index of the put whose values it gets; `None` for a soft delete.
    pub(super) source: Option<usize>,
    /// The stamps of the first and the last event that it takes back.
    pub(super) reverts: Option<(WriteStamp, WriteStamp)>,
    pub(super) replaces_hard_delete: bool,
    /// What is left of the source's time to live.
    pub(super) ttl_seconds: Option<u64>,
}

/// What a revert does to one record.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// In the order in which they must be written.
    pub(super) restores: Vec<Restore>,
    pub(super) selected_events: u64,
    pub(super) corrected_events: u64,
    pub(super) reverted_events: u64,
    /// Whether a selected event stays, because a restore would hide a later write or bring a deleted record back.
    pub(super) is_incomplete: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Good,
    /// It is selected, and not taken back yet.
    Bad,
    Reverted,
    Restore,
}

impl Restore {
    pub(super) fn write_id(&self, random: u64) -> WriteId {
        let (first, last) = self.reverts.map_or((0, 0), |(first, last)| (mark(first), mark(last)));
        WriteId(MARKER << 112 | first << 88 | last << 64 | u128::from(random))
    }
}

fn mark(stamp: WriteStamp) -> u128 {
    u128::from(xxh3_64(&stamp.0.to_le_bytes()) >> 40)
}

/// The history of a record, sorted by version, with the role of each event.
struct History<'a> {
    events: &'a [Event],
    roles: Vec<Role>,
    /// The versions of the hard deletes that stay, and of those that are taken back.
    resets: Vec<Version>,
    reverted_resets: Vec<Version>,
    /// The group's time to live.
    ttl_seconds: Option<u64>,
}

/// Plans the revert of the selected ones among all events of a record, which are sorted by version.
pub(super) fn plan(events: &[Event], ttl_seconds: Option<u64>) -> Plan {
    let (history, mut plan) = (History::of(events, ttl_seconds), Plan::default());
    let (mut source, mut first, mut guards) = (None, 0, BTreeSet::new());
    for same_time in events.chunk_by(|one, other| one.version.event_time == other.version.event_time) {
        let indexes = first..first + same_time.len();
        first = indexes.end;
        source = history.source(source, indexes.clone());
        let restore = history.restore(indexes.clone(), source);
        for index in indexes.filter(|index| events[*index].is_selected && history.roles[*index] != Role::Restore) {
            let is_reverted_now = restore
                .as_ref()
                .and_then(|it| it.reverts)
                .is_some_and(|(first, _)| first <= events[index].version.stamp);
            plan.selected_events += 1;
            plan.reverted_events += u64::from(history.roles[index] == Role::Reverted);
            plan.corrected_events += u64::from(history.roles[index] == Role::Bad && !is_reverted_now);
        }
        let Some(restore) = restore else { continue };
        match source.and_then(|source| history.later_reset(restore.replaced, source)) {
            None => plan.restores.push(restore),
            Some(reset) if history.has_writes_after(reset) => plan.is_incomplete = true,
            Some(reset) => {
                // The hard delete does not hide the restore, which is written after it. A soft delete at its time does.
                let time = events[reset].version.event_time;
                guards.extend(events.get(reset + 1).is_none_or(|next| next.version.event_time > time).then_some(reset));
                plan.restores.push(restore);
            }
        }
    }
    let guard =
        |replaced| Restore { replaced, source: None, reverts: None, replaces_hard_delete: true, ttl_seconds: None };
    plan.restores.splice(..0, guards.into_iter().map(guard));
    plan
}

/// Whether one of the sorted hard deletes hides an event from a join as of `time`, by the rule of joins.
fn is_hidden(event: &Event, resets: &[Version], time: EventTime) -> bool {
    let hides = |reset: &Version| match event.write_id {
        Some(_) => event.version.stamp <= reset.stamp,
        None => event.version.event_time <= reset.event_time,
    };
    resets.iter().take_while(|reset| reset.event_time <= time).any(hides)
}

impl<'a> History<'a> {
    fn of(events: &'a [Event], ttl_seconds: Option<u64>) -> Self {
        let mut roles: Vec<Role> =
            events.iter().map(|event| if event.is_selected { Role::Bad } else { Role::Good }).collect();
        for (index, event) in events.iter().enumerate() {
            let Some(WriteId(id)) = event.write_id.filter(|id| id.0 >> 112 == MARKER) else { continue };
            let start = events[..index].partition_point(|other| other.version.event_time < event.version.event_time);
            let is_marked = |shift: u32| move |other: &Event| mark(other.version.stamp) == id >> shift & 0xFF_FFFF;
            let earlier = &events[start..index];
            if let Some((first, last)) =
                earlier.iter().position(is_marked(88)).zip(earlier.iter().rposition(is_marked(64)))
            {
                let reverted = roles.get_mut(start + first..=start + last).into_iter().flatten();
                reverted.filter(|role| **role != Role::Restore).for_each(|role| *role = Role::Reverted);
                roles[index] = Role::Restore;
            } else if id >> 64 == MARKER << 48 {
                // It repeats an event, and is no more selected than that.
                roles[index] = Role::Restore;
            }
        }
        let resets = |stays: bool| {
            let with_role = events.iter().zip(&roles).filter(|(_, role)| (**role == Role::Good) == stays);
            with_role.filter(|(event, _)| event.operation == Operation::Reset).map(|(event, _)| event.version).collect()
        };
        Self { events, resets: resets(true), reverted_resets: resets(false), roles, ttl_seconds }
    }

    /// The newest good event as of the event time of `indexes`, if `before` was that of the previous event time.
    fn source(&self, before: Option<usize>, indexes: std::ops::Range<usize>) -> Option<usize> {
        let time = self.events[indexes.start].version.event_time;
        let is_source =
            |index: &usize| self.roles[*index] == Role::Good && !is_hidden(&self.events[*index], &self.resets, time);
        // An older event may have been written after the hard delete that hides the newer one.
        let older = || (0..before?).rev().find(is_source);
        indexes.rev().find(is_source).or(before.filter(is_source)).or_else(older)
    }

    /// What must be written at the event time of `indexes`, so that a join finds `source` there.
    fn restore(&self, indexes: std::ops::Range<usize>, source: Option<usize>) -> Option<Restore> {
        let (replaced, newest) = (indexes.end - 1, &self.events[indexes.end - 1]);
        let exists = |index: &usize| {
            self.events[*index].operation == Operation::Put && self.ttl_left(*index, replaced) != Some(0)
        };
        let source = source.filter(exists);
        // A load corrects only the history. The online store still has the bad event below it.
        let is_good_load = |index: &usize| self.roles[*index] == Role::Good && self.events[*index].write_id.is_none();
        let on_top =
            || indexes.clone().rev().skip_while(is_good_load).take_while(|index| self.roles[*index] != Role::Good);
        let is_right = match source {
            Some(source) => newest.operation == Operation::Put && newest.values == self.events[source].values,
            None => newest.operation == Operation::Delete,
        };
        let mut reverted =
            on_top().filter(|index| self.roles[*index] != Role::Restore).map(|index| self.events[index].version.stamp);
        let last = reverted.next();
        let reverts = last.map(|last| (reverted.last().unwrap_or(last), last));
        let is_needed = match self.roles[replaced] {
            Role::Good => on_top()
                .next()
                .is_some_and(|index| self.roles[index] == Role::Bad && self.events[index].write_id.is_some()),
            Role::Bad => true,
            // A good event may have come between the reverted ones and their restore.
            Role::Restore | Role::Reverted => !is_right || on_top().any(|index| self.roles[index] == Role::Bad),
        };
        let replaces_hard_delete = on_top().any(|index| self.events[index].operation == Operation::Reset);
        // A hard delete that is taken back stays in the table, so what it hides is written again.
        let is_wrongly_hidden =
            newest.operation != Operation::Reset && is_hidden(newest, &self.reverted_resets, newest.version.event_time);
        let is_visible = !is_hidden(newest, &self.resets, newest.version.event_time);
        (is_needed || (is_wrongly_hidden && is_visible)).then_some(Restore {
            replaced,
            source,
            reverts,
            replaces_hard_delete,
            ttl_seconds: source.and_then(|source| self.ttl_left(source, replaced)),
        })
    }

    /// What is left of a put's time to live at a later event. A loaded row was not online, so its time has not begun.
    fn ttl_left(&self, put: usize, at: usize) -> Option<u64> {
        let age = self.events[at].version.event_time.seconds() - self.events[put].version.event_time.seconds();
        let age = if self.events[put].write_id.is_some() { age.cast_unsigned() } else { 0 };
        Some(self.ttl_seconds?.saturating_sub(age))
    }

    /// The first hard delete after `replaced` that stays and hides `source`.
    fn later_reset(&self, replaced: usize, source: usize) -> Option<usize> {
        (replaced + 1..self.events.len()).find(|index| {
            let Event { operation, version, .. } = &self.events[*index];
            *operation == Operation::Reset
                && self.roles[*index] == Role::Good
                && is_hidden(&self.events[source], &[*version], version.event_time)
        })
    }

    /// Whether a soft delete at the time of a hard delete would hide a put that was written after it.
    fn has_writes_after(&self, reset: usize) -> bool {
        let Version { event_time, stamp } = self.events[reset].version;
        self.events.iter().zip(&self.roles).any(|(event, role)| {
            *role == Role::Good
                && event.operation == Operation::Put
                && event.version.event_time <= event_time
                && event.version.stamp > stamp
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn event(time: i64, stamp: usize, operation: Operation) -> Event {
        let version =
            Version { event_time: EventTime::from_parts(time, 0).expect("valid"), stamp: WriteStamp(stamp as u64) };
        let values = vec![(operation == Operation::Put).then_some(RawValue::Integral(stamp as i64))];
        Event { version, operation, write_id: Some(WriteId(stamp as u128)), is_selected: false, values }
    }

    /// The event that counts among these, by ADR 4.
    fn newest<'a>(events: impl Iterator<Item = &'a Event> + Clone) -> Option<&'a Event> {
        let resets = events.clone().filter(|event| event.operation == Operation::Reset);
        let reset = resets.map(|event| event.version.stamp).max();
        events.filter(|event| Some(event.version.stamp) > reset).max_by_key(|event| event.version)
    }

    fn values(event: Option<&Event>) -> Option<Vec<Option<RawValue>>> {
        event.filter(|event| event.operation == Operation::Put).map(|event| event.values.clone())
    }

    fn joined(events: &[Event], cut_off: i64) -> Option<Vec<Option<RawValue>>> {
        values(newest(events.iter().filter(|event| event.version.event_time.seconds() <= cut_off)))
    }

    /// The online version. The last bit of a restore's write id says whether it has changed the online store.
    fn online(events: &[Event]) -> Option<&Event> {
        newest(events.iter().filter(|event| event.write_id.is_some_and(|id| id.0 >> 112 != MARKER || id.0 & 1 == 1)))
    }

    /// Whether no hard delete is older than the record, for which the online store would refuse it.
    fn is_accepted_online(history: &[Event]) -> bool {
        history.iter().enumerate().filter(|(_, event)| event.operation == Operation::Reset).all(|(index, reset)| {
            online(&history[..index]).is_none_or(|record| record.version.event_time <= reset.version.event_time)
        })
    }

    /// Reverts the events with these stamps, and returns the plan.
    fn revert(events: &mut Vec<Event>, stamps: &[usize]) -> Plan {
        events.iter_mut().for_each(|event| event.is_selected = stamps.contains(&(event.version.stamp.0 as usize)));
        events.sort_by_key(|event| event.version);
        let plan = plan(events, None);
        for restore in &plan.restores {
            let (time, stamp) = (events[restore.replaced].version.event_time.seconds(), events.len() + 1);
            let mut written =
                event(time, stamp, if restore.source.is_some() { Operation::Put } else { Operation::Delete });
            restore.source.into_iter().for_each(|source| written.values = events[source].values.clone());
            let is_online = restore.replaces_hard_delete
                || online(events).is_some_and(|record| record.version.event_time == written.version.event_time);
            events.push(Event { write_id: Some(restore.write_id(is_online.into())), ..written });
        }
        plan
    }

    fn history(events: &[(i64, Operation)]) -> Vec<Event> {
        (1..).zip(events).map(|(stamp, (time, operation))| event(*time, stamp, *operation)).collect()
    }

    fn assert_as_if_never_written(reverted: &[Event], original: &[Event], stamps: &[usize]) {
        let kept: Vec<_> =
            original.iter().filter(|event| !stamps.contains(&(event.version.stamp.0 as usize))).cloned().collect();
        (0..30).for_each(|cut_off| assert_eq!(joined(reverted, cut_off), joined(&kept, cut_off), "as of {cut_off}"));
        if is_accepted_online(original) && is_accepted_online(&kept) {
            assert_eq!(values(online(reverted)), values(online(&kept)), "online");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        /// The event times are distinct, because an event that a later one has replaced is not taken back.
        #[test]
        fn after_two_reverts_both_stores_are_as_without_the_events(
            times in Just((0..12_i64).collect::<Vec<_>>()).prop_shuffle(),
            kinds in proptest::collection::vec((0..8_u8, 0..4_u8), 1..12),
            is_in_order in any::<bool>(),
        ) {
            let operation = |kind| match kind {
                0 => Operation::Delete,
                1 | 2 => Operation::Reset,
                _ => Operation::Put,
            };
            let written = (0..).zip(times).zip(&kinds).map(|((index, time), (kind, _))| (if is_in_order { index } else { time }, operation(*kind)));
            let original = history(&written.collect::<Vec<_>>());
            let (mut events, mut all) = (original.clone(), Vec::new());
            for batch in 0..2 {
                let stamps: Vec<usize> = (1..).zip(&kinds).filter(|(_, kind)| kind.1 == batch).map(|(stamp, _)| stamp).collect();
                if revert(&mut events, &stamps).is_incomplete {
                    prop_assert!(!is_in_order && original.iter().any(|event| event.operation == Operation::Reset));
                    break;
                }
                all.extend(&stamps);
                assert_as_if_never_written(&events, &original, &all);
                let again = revert(&mut events, &stamps);
                prop_assert_eq!((again.restores, again.reverted_events), (Vec::new(), stamps.len() as u64));
            }
        }
    }

    #[test]
    fn an_event_that_was_corrected_at_its_time_is_left_alone() {
        let plan = revert(&mut history(&[(1, Operation::Put), (2, Operation::Put), (2, Operation::Put)]), &[2]);
        assert_eq!(plan, Plan { selected_events: 1, corrected_events: 1, ..Plan::default() });
    }

    #[test]
    fn one_restore_takes_back_all_bad_events_of_its_time() {
        let original = history(&[(5, Operation::Put), (5, Operation::Put), (5, Operation::Put), (7, Operation::Put)]);
        let mut events = original.clone();
        assert_eq!(revert(&mut events, &[2, 3]).restores.len(), 1);
        assert_as_if_never_written(&events, &original, &[2, 3]);
        revert(&mut events, &[4]);
        revert(&mut events, &[1]);
        assert_as_if_never_written(&events, &original, &[1, 2, 3, 4]);
    }

    #[test]
    fn a_correction_that_a_restore_has_overtaken_is_written_again() {
        let mut events = history(&[(1, Operation::Put), (2, Operation::Put)]);
        revert(&mut events, &[2]);
        events[2].version.stamp = WriteStamp(4);
        events.push(event(2, 3, Operation::Put));
        revert(&mut events, &[2]);
        assert_eq!(joined(&events, 2), Some(vec![Some(RawValue::Integral(3))]));
        assert_eq!(revert(&mut events, &[2]).restores, []);
    }

    #[test]
    fn a_correction_by_a_load_is_written_again_for_the_online_store() {
        let mut events = history(&[(1, Operation::Put), (2, Operation::Put), (2, Operation::Put)]);
        events[2].write_id = None;
        revert(&mut events, &[2]);
        assert_eq!(online(&events).map(|event| &event.values), Some(&events[2].values));
        assert_eq!(revert(&mut events, &[2]).restores, []);
    }

    #[test]
    fn a_restore_expires_when_its_source_would_have() {
        let mut events = history(&[(1, Operation::Put), (4, Operation::Put), (11, Operation::Put)]);
        events[1..].iter_mut().for_each(|event| event.is_selected = true);
        let restores: Vec<_> = plan(&events, Some(10)).restores.iter().map(|it| (it.source, it.ttl_seconds)).collect();
        assert_eq!(restores, [(Some(0), Some(7)), (None, None)]);
    }

    #[test]
    fn a_restore_never_hides_what_was_written_after_a_hard_delete() {
        let mut events =
            history(&[(4, Operation::Put), (5, Operation::Put), (9, Operation::Reset), (3, Operation::Put)]);
        let plan = revert(&mut events, &[2]);
        assert!(plan.is_incomplete && plan.restores.is_empty());
    }

    #[test]
    fn a_restore_does_not_bring_back_what_a_hard_delete_has_removed() {
        let original = history(&[(1, Operation::Put), (9, Operation::Reset), (5, Operation::Put)]);
        let mut events = original.clone();
        revert(&mut events, &[3]);
        assert_as_if_never_written(&events, &original, &[3]);
    }
}
