//! Decides what takes back the selected events of one record. Pure computation.
//!
//! Each event gets a *marker* in the history, which names it by its stamp. Joins then ignore the event. For SQL, a marker
//! has the values that stand at its event time without the reverted events, and is written again when these change. A
//! patch whose copies are no longer right gets such a marker after it. The online store gets the newest version that stays.
//! A plan that is carried out leaves nothing to do for the next.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use granary_offline_store::{NO_ROW_STOOD, Named, Operation, RemovedHistory};
use granary_router::OnlineState;
use granary_types::record::RawValue;
use granary_types::setters::Setters;
use granary_types::ttl::expires_at;
use granary_types::{EventTime, FeatureOrdinal, Version, WriteStamp};

/// An event of a record's history, other than the marker of an expiry.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Event {
    pub(super) version: Version,
    pub(super) operation: Operation,
    /// Whether it is from a change log, and not from a load or an imported file.
    pub(super) is_logged: bool,
    /// Whether it was meant for the online store too.
    pub(super) is_online: bool,
    /// When it has had its effect on what is served, if not at its write stamp. For a loaded row this is an upper bound.
    pub(super) effective_stamp: Option<WriteStamp>,
    /// Whether the request selects it.
    pub(super) is_selected: bool,
    pub(super) ttl_seconds: Option<u64>,
    /// For a whole row with copied values, the stamp of the newest event from which it has these, or [`NO_ROW_STOOD`].
    pub(super) merged_stamp: Option<WriteStamp>,
    /// Set for a patch and an update.
    pub(super) named: Option<Named>,
    /// Whether it is an update that has kept the event time of its record.
    pub(super) counts_from_write: bool,
    /// In the order of the features, without the identifier and the event time.
    pub(super) values: Vec<Option<RawValue>>,
}

/// A marker to be written.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Marker {
    /// The index of the event that it takes back, and that of an event with its event time.
    pub(super) reverted: usize,
    pub(super) at: usize,
    /// The values of the record; `None` if it does not exist at that time.
    pub(super) values: Option<Vec<Option<RawValue>>>,
    /// What is left of their time to live, rounded up.
    pub(super) ttl_seconds: Option<u64>,
}

/// What a revert does to the history of one record.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    pub(super) markers: Vec<Marker>,
    /// Whether an event has no marker yet. The other markers only bring the values of earlier markers up to date.
    pub(super) takes_back_more: bool,
    pub(super) selected_events: u64,
    pub(super) corrected_events: u64,
    pub(super) reverted_events: u64,
}

/// The events of a record, sorted by version, and which of them do not stay.
pub(super) struct History {
    pub(super) events: Vec<Event>,
    /// The markers of restores, which are not among the events.
    restores: Vec<Event>,
    /// Of the group's features, in their order.
    pub(super) ordinals: Arc<[FeatureOrdinal]>,
    /// The indexes of the updates that are taken back only because they have copied values of another such event.
    pub(super) dependent_updates: BTreeSet<usize>,
    /// The stamps of the events that are selected or were reverted before, and of these updates.
    taken_back: HashSet<WriteStamp>,
    /// The versions of the events that have a marker.
    marked: HashSet<Version>,
}

impl Event {
    /// The features that it sets, if it is a patch.
    pub(super) fn patch(&self) -> Option<&[FeatureOrdinal]> {
        self.named.as_ref().filter(|named| !named.is_update).map(|named| &named.features[..])
    }

    pub(super) fn is_marker(&self) -> bool {
        self.operation.reverted_stamp().is_some()
    }

    pub(super) fn is_live(&self, now_us: i64) -> bool {
        let end = self.ttl_seconds.map(|seconds| expires_at(self.version.event_time, seconds).micros());
        self.operation == Operation::Put && end.is_none_or(|end| end >= now_us)
    }

    fn arrival(&self) -> WriteStamp {
        self.effective_stamp.unwrap_or(self.version.stamp)
    }

    /// The order of a history. Only imported rows can have the version of another event, and Granary's own event comes last then.
    pub(super) fn rank(&self) -> (Version, bool) {
        (self.version, self.is_logged)
    }

    /// Whether a read would return something else for an imported row with this event's version. A copy of Granary's own event has
    /// no time to live of its own.
    fn differs_from(&self, imported: &Self) -> bool {
        let is_put = self.operation == Operation::Put;
        is_put != (imported.operation == Operation::Put)
            || is_put && (self.values != imported.values || !self.is_logged && self.ttl_seconds != imported.ttl_seconds)
    }
}

/// The stamps of the puts that may have been served before a write to the online store alone. That write may have been an
/// update, which has copied the values of the put. There are several while a load is on its way to the record.
fn served_before(events: &[Event], restores: &[Event], stamp: WriteStamp) -> Vec<WriteStamp> {
    let restore = restores.iter().filter(|restore| restore.arrival() < stamp).max_by_key(|restore| restore.arrival());
    let is_since = |event: &&Event| event.arrival() < stamp && Some(event.arrival()) > restore.map(Event::arrival);
    let written = events.iter().filter(|event| event.is_online && event.patch().is_none()).rfind(is_since);
    let restored = restore.filter(|restore| restore.operation != Operation::RestoreReset);
    let served = written.into_iter().chain(restored).max_by_key(|event| event.version);
    let may_have_arrived = |event: &&Event| {
        !event.is_logged
            && (event.version.stamp..=event.arrival()).contains(&stamp)
            && served.is_none_or(|served| event.version > served.version)
            && !was_reverted(events, event, stamp)
    };
    let candidates = events.iter().filter(may_have_arrived).chain(served);
    candidates.filter(|event| !event.operation.is_deleted()).map(|event| event.version.stamp).collect()
}

/// Whether an event had its marker before a stamp.
fn was_reverted(events: &[Event], event: &Event, before: WriteStamp) -> bool {
    let same_time = events[events.partition_point(|it| it.version < event.version)..].iter();
    let mut same_time = same_time.take_while(|it| it.version.event_time == event.version.event_time);
    same_time.any(|it| it.version.stamp < before && it.operation.reverted_stamp() == Some(event.version.stamp))
}

/// The stamp of the delete, or the expired put, because of which the merged row or put with this index has found no record.
/// `None` if it would have found no record without the events that are taken back either.
fn ended_before(events: &[Event], index: usize, taken_back: &HashSet<WriteStamp>) -> Option<WriteStamp> {
    let Version { event_time, stamp: merge } = events[index].version;
    let was_seen =
        |event: &&Event| !event.is_marker() && event.version.stamp < merge && !was_reverted(events, event, merge);
    let mut seen = events[..index].iter().rev().filter(was_seen);
    let last = seen.next()?;
    let staying = seen.find(|event| !taken_back.contains(&event.version.stamp))?;
    let is_live = staying.ttl_seconds.is_none_or(|ttl| expires_at(staying.version.event_time, ttl) > event_time);
    (staying.operation == Operation::Put && is_live).then_some(last.version.stamp)
}

/// The stamp of an event that is taken back, among the put and the patches from which the update with this index has values.
fn patched_before(events: &[Event], index: usize, taken_back: &HashSet<WriteStamp>) -> Option<WriteStamp> {
    let update = events[index].version.stamp;
    let was_seen = |it: &&Event| !it.is_marker() && it.version.stamp < update && !was_reverted(events, it, update);
    let seen = events[..index].iter().rev().filter(was_seen);
    let patches = seen.clone().take_while(|event| event.patch().is_some()).count();
    seen.take(if patches > 0 { patches + 1 } else { 0 }).map(|it| it.version.stamp).find(|it| taken_back.contains(it))
}

impl History {
    /// `events` are all events of a record, sorted by version.
    pub(super) fn of(events: Vec<Event>, restores: Vec<Event>, ordinals: Arc<[FeatureOrdinal]>) -> Self {
        let marked = |event: &Event| Some(Version { stamp: event.operation.reverted_stamp()?, ..event.version });
        let marked: HashSet<Version> = events.iter().filter_map(marked).collect();
        let selected =
            events.iter().filter(|event| event.is_selected && !event.is_marker()).map(|event| &event.version);
        let mut taken_back: HashSet<WriteStamp> = selected.chain(&marked).map(|version| version.stamp).collect();
        let mut dependent_updates = BTreeSet::new();
        let stamps: HashSet<WriteStamp> = events.iter().map(|event| event.version.stamp).collect();
        // An update has a higher version than the event into which it was merged, so one pass finds whole chains.
        for (index, event) in events.iter().enumerate() {
            let source = match event.merged_stamp {
                Some(stamp) if stamp.0.cast_signed() == NO_ROW_STOOD => ended_before(&events, index, &taken_back),
                Some(stamp) if !stamps.contains(&stamp) => {
                    served_before(&events, &restores, stamp).into_iter().find(|it| taken_back.contains(it))
                }
                Some(stamp) if !taken_back.contains(&stamp) => patched_before(&events, index, &taken_back),
                stamp => stamp,
            };
            if source.is_some_and(|stamp| taken_back.contains(&stamp)) && taken_back.insert(event.version.stamp) {
                dependent_updates.insert(index);
            }
        }
        Self { events, restores, ordinals, dependent_updates, taken_back, marked }
    }

    pub(super) fn is_taken_back(&self, event: &Event) -> bool {
        !event.is_marker() && self.taken_back.contains(&event.version.stamp)
    }

    pub(super) fn stays(&self, event: &Event) -> bool {
        !event.is_marker() && !self.is_taken_back(event)
    }

    /// The event time of imported rows that differ and have no order, if a marker or the online record would get their values.
    pub(super) fn tied_source(&self) -> Option<EventTime> {
        let (mut sources, mut newest, mut first) = (BTreeSet::from_iter(self.online_version()), None, 0);
        for same_time in self.events.chunk_by(|one, other| one.version.event_time == other.version.event_time) {
            newest = same_time.iter().rposition(|event| self.stays(event)).map(|index| first + index).or(newest);
            sources.extend(newest.filter(|_| same_time.iter().any(|event| self.is_taken_back(event))));
            first += same_time.len();
        }
        let is_tied = |index: &usize| {
            let source = &self.events[*index];
            let mut equal = self.events[..*index].iter().rev().take_while(|event| event.version == source.version);
            equal.any(|event| source.differs_from(event))
        };
        sources.into_iter().find(is_tied).map(|index| self.events[index].version.event_time)
    }

    /// The markers that the history lacks.
    pub(super) fn plan(&self) -> Plan {
        let (mut plan, mut setters, mut last_reverted, mut first) = (Plan::default(), Setters::default(), None, 0);
        for same_time in self.events.chunk_by(|one, other| one.version.event_time == other.version.event_time) {
            let (indexes, mut last_put) = (first..first + same_time.len(), None);
            first = indexes.end;
            for (index, event) in indexes.clone().zip(same_time).filter(|(_, event)| self.stays(event)) {
                match event.patch() {
                    Some(features) => setters.patch(features, index),
                    None => {
                        setters.set_all((event.operation == Operation::Put).then_some(index));
                        last_put = Some(index);
                    }
                }
            }
            let written = plan.markers.len();
            for index in indexes.filter(|index| self.is_taken_back(&self.events[*index])) {
                let (event, is_marked) = (&self.events[index], self.marked.contains(&self.events[index].version));
                plan.selected_events += u64::from(event.is_selected);
                plan.reverted_events += u64::from(event.is_selected && is_marked);
                plan.corrected_events += u64::from(event.is_selected && !is_marked && last_put > Some(index));
                plan.takes_back_more |= !is_marked;
                plan.markers.extend((!is_marked).then(|| self.marker(index, index, &setters)));
                last_reverted = Some(index);
            }
            // The last row of an event time has no values of its own if it is a marker, and only some if it is a patch.
            let last = &self.events[first - 1];
            if let Some(reverted) = last_reverted.filter(|_| plan.markers.len() == written)
                && (last.is_marker() || last.patch().is_some())
            {
                let marker = self.marker(reverted, first - 1, &setters);
                let is_stale = marker.values.as_ref() != (!last.operation.is_deleted()).then_some(&last.values);
                plan.markers.extend(is_stale.then_some(marker));
            }
        }
        plan
    }

    /// A marker for the event `reverted` at the event time of the event `at`, when the record has these `setters`.
    fn marker(&self, reverted: usize, at: usize, setters: &Setters<usize>) -> Marker {
        let nanos_left = |index: usize| {
            let age = self.events[at].version.event_time.nanos() - self.events[index].version.event_time.nanos();
            Some((u128::from(self.events[index].ttl_seconds?) * 1_000_000_000).saturating_sub(age.unsigned_abs()))
        };
        let longest = setters.events().map(|index| nanos_left(index).unwrap_or(u128::MAX)).max().filter(|it| *it > 0);
        let value = |(column, feature): (usize, &FeatureOrdinal)| {
            self.events[setters.of(*feature).filter(|index| nanos_left(*index) != Some(0))?].values[column].clone()
        };
        let values = longest.map(|_| self.ordinals.iter().enumerate().map(value).collect());
        Marker {
            reverted,
            at,
            values,
            ttl_seconds: longest.and_then(|nanos| nanos.div_ceil(1_000_000_000).try_into().ok()),
        }
    }

    /// The index of the event whose version an online record gets if it is replaced; `None` for no version.
    pub(super) fn online_version(&self) -> Option<usize> {
        self.newest(|event| self.stays(event))
    }

    /// The newest hard delete that stays and was meant for the online store.
    pub(super) fn online_hard_delete(&self) -> Option<Version> {
        let counts = |event: &&Event| event.operation == Operation::Reset && event.is_online && self.stays(event);
        self.events.iter().rfind(counts).map(|event| event.version)
    }

    pub(super) fn index_of(&self, version: Version) -> Option<usize> {
        self.events.iter().rposition(|event| event.version == version)
    }

    /// The index of the newest put or delete that stays, which may be a hard delete.
    pub(super) fn newest_that_stays(&self) -> Option<usize> {
        self.events.iter().rposition(|event| self.stays(event) && event.patch().is_none())
    }

    /// The index of the newest of some puts and deletes. An older put than a hard delete counts only if the online store has got both, and the
    /// put after the delete.
    fn newest(&self, counts: impl Fn(&Event) -> bool) -> Option<usize> {
        let mut last_reset = None;
        for (index, event) in
            self.events.iter().enumerate().rev().filter(|(_, event)| event.patch().is_none() && counts(event))
        {
            if event.operation == Operation::Reset {
                last_reset = last_reset.max(Some(event.is_online.then_some(event.version.stamp)?));
            } else if last_reset.is_none_or(|reset| event.is_online && event.is_logged && event.version.stamp > reset) {
                return Some(index);
            }
        }
        None
    }

    /// Whether an event that retention has removed could be newer than [`Self::online_version`], and change what is served at
    /// `now_us`. A delete or an expired put does so only by hiding an older put.
    pub(super) fn may_lack_online_version(&self, removed: RemovedHistory, now_us: i64) -> bool {
        let restored = self.online_version().map(|index| &self.events[index]);
        restored.is_none_or(|event| event.version.event_time.micros() <= removed.last_event_us)
            && (removed.last_expiry_us >= now_us || restored.is_some_and(|event| event.is_live(now_us)))
    }

    /// Whether the online record is from a write to the online store alone, which may have values that are taken back.
    pub(super) fn may_serve_copy(&self, online: &OnlineState) -> bool {
        let unknown = online.version.filter(|version| self.events.iter().all(|event| event.version != *version));
        let mut copied =
            unknown.into_iter().flat_map(|version| served_before(&self.events, &self.restores, version.stamp));
        copied.any(|stamp| self.taken_back.contains(&stamp))
    }

    /// Whether the online record must get [`Self::online_version`]. A record whose last change is not in the history is
    /// left alone: that change went to the online store alone, or came after the history was read.
    pub(super) fn must_replace(&self, online: &OnlineState) -> bool {
        let source = self.events.iter().find(|event| Some(event.version) == online.version.or(online.hard_delete));
        let is_known =
            source.is_some() || online.version.or(online.hard_delete).is_none() && online.reverted_at.is_some();
        let is_affected = source.is_some_and(|event| self.is_taken_back(event)) || self.lacks_newer_write(online);
        is_known && is_affected && online.version != self.online_version().map(|index| self.events[index].version)
    }

    /// Whether the newest event of the online record is a hard delete that is taken back. That delete would still outrank the
    /// rows of loads, even if the record's version is right.
    pub(super) fn must_drop_hard_delete(&self, online: &OnlineState) -> bool {
        let delete = self.events.iter().find(|event| Some(event.version.stamp) == online.newest_delete_stamp);
        delete.is_some_and(|delete| self.is_taken_back(delete) && Some(delete.version) > online.version)
    }

    /// Whether the history has the version and all hard deletes of the online record.
    pub(super) fn has_events_of(&self, online: &OnlineState) -> bool {
        online.version.into_iter().chain(online.hard_deletes()).all(|version| self.index_of(version).is_some())
    }

    /// Whether a write to the online store alone keeps a newer write from being restored.
    pub(super) fn is_restore_blocked(&self, online: &OnlineState) -> bool {
        let last = online.version.or(online.hard_delete);
        last.is_some_and(|version| self.index_of(version).is_none()) && self.lacks_newer_write(online)
    }

    /// Whether a record must get [`Self::online_version`] because an event that is taken back has ended it, and the online store
    /// has forgotten that (`docs/internals/adr/0050-dead-cells.md`). It then has no cell, or that of an older event.
    pub(super) fn must_bring_back(&self, online: &OnlineState, now_us: i64) -> bool {
        let has_ended = |event: &Event| event.is_online && !event.is_live(now_us) || !self.restores.is_empty();
        online.reverted_at.is_none()
            && self.online_version().is_some_and(|index| {
                let mut newer = self.events[index + 1..].iter();
                self.events[index].is_live(now_us)
                    && online.version.max(online.hard_delete) < Some(self.events[index].version)
                    && !self.stays_deleted(online, self.events[index].version)
                    && newer.any(|event| self.is_taken_back(event) && has_ended(event))
            })
    }

    /// Whether the online record would have a newer write without the events that are taken back: a write that a hard delete
    /// has removed, or a put that a bad event has superseded during an earlier round.
    fn lacks_newer_write(&self, online: &OnlineState) -> bool {
        let is_reverted_delete =
            |event: &Event| event.operation == Operation::Reset && event.is_online && self.is_taken_back(event);
        if online.reverted_at.is_none() && !self.events.iter().any(is_reverted_delete) {
            return false;
        }
        let newest =
            self.newest(|event| event.is_online && self.stays(event) && !self.stays_deleted(online, event.version));
        newest.map(|index| self.events[index].version) > online.version
    }

    /// Whether a hard delete that stays removes a version from the online record. The history may lack that delete.
    pub(super) fn stays_deleted(&self, online: &OnlineState, version: Version) -> bool {
        let mut staying = online.hard_deletes().filter(|delete| !self.taken_back.contains(&delete.stamp));
        staying.any(|delete| version < delete && version.stamp < delete.stamp)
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
        Event {
            version,
            operation,
            is_logged: true,
            is_online: operation.reverted_stamp().is_none(),
            effective_stamp: None,
            is_selected: false,
            ttl_seconds: None,
            merged_stamp: None,
            named: None,
            counts_from_write: false,
            values,
        }
    }

    /// Events in the order of their stamps, which count from 1.
    fn written(events: &[(i64, Operation)]) -> Vec<Event> {
        (1..).zip(events).map(|(stamp, (time, operation))| event(*time, stamp, *operation)).collect()
    }

    fn select(events: &[Event], stamps: &[usize]) -> History {
        let mut events = events.to_vec();
        events.iter_mut().for_each(|event| event.is_selected = stamps.contains(&(event.version.stamp.0 as usize)));
        events.sort_by_key(|event| event.version);
        let restores = events.extract_if(.., |event| Operation::RESTORES.contains(&event.operation)).collect();
        History::of(events, restores, [FeatureOrdinal(0)].into())
    }

    /// Writes the markers for the events with these stamps.
    fn revert(events: &mut Vec<Event>, stamps: &[usize]) -> Plan {
        let history = select(events, stamps);
        let plan = history.plan();
        for Marker { reverted, at, values, .. } in plan.markers.clone() {
            let (stamp, event_time) = (history.events[reverted].version.stamp, history.events[at].version.event_time);
            let (operation, values) =
                (Operation::Revert { stamp, is_deleted: values.is_none() }, values.unwrap_or(vec![None]));
            events.push(Event { values, ..event(event_time.seconds(), events.len() + 1, operation) });
        }
        plan
    }

    /// What SageMaker's query for the latest row finds.
    fn latest_row(events: &[Event], cut_off: i64) -> Option<&Vec<Option<RawValue>>> {
        let visible = events.iter().filter(|event| event.version.event_time.seconds() <= cut_off);
        visible
            .max_by_key(|event| event.version)
            .filter(|event| !event.operation.is_deleted())
            .map(|event| &event.values)
    }

    fn online(version: &Event) -> OnlineState {
        OnlineState { version: Some(version.version), changed_at: version.version.stamp, ..OnlineState::default() }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn after_two_reverts_sql_finds_the_rows_that_it_would_without_the_events(
            rows in proptest::collection::vec((0..8_i64, 0..8_usize, 0..4_u8), 1..12),
        ) {
            let operation = |kind| [Operation::Delete, Operation::Reset].get(kind).copied().unwrap_or(Operation::Put);
            let mut kept = written(&rows.iter().map(|(time, kind, _)| (*time, operation(*kind))).collect::<Vec<_>>());
            let mut events = kept.clone();
            for batch in 0..2 {
                let stamps: Vec<usize> = (1..).zip(&rows).filter(|(_, row)| row.2 == batch).map(|(stamp, _)| stamp).collect();
                revert(&mut events, &stamps);
                kept.retain(|event| !stamps.contains(&(event.version.stamp.0 as usize)));
                for cut_off in 0..8 {
                    prop_assert_eq!(latest_row(&events, cut_off), latest_row(&kept, cut_off), "as of {}", cut_off);
                }
                let again = revert(&mut events, &stamps);
                prop_assert_eq!((again.markers, again.reverted_events), (Vec::new(), stamps.len() as u64));
            }
        }
    }

    #[test]
    fn a_corrected_event_is_taken_back_so_that_it_cannot_return() {
        let mut events = written(&[(1, Operation::Put), (2, Operation::Put), (2, Operation::Put)]);
        let plan = revert(&mut events, &[2]);
        assert_eq!((plan.selected_events, plan.corrected_events, plan.markers.len()), (1, 1, 1));
        assert!(!select(&events, &[2]).must_replace(&online(&events[2])));
        assert_eq!(select(&events, &[3]).online_version(), Some(0));
    }

    #[test]
    fn a_good_put_that_is_older_than_a_reverted_event_leaves_nothing_to_take_back() {
        let mut events = written(&[(1, Operation::Put), (9, Operation::Put)]);
        assert!(revert(&mut events, &[2]).takes_back_more);
        events.push(event(5, 4, Operation::Put));
        let plan = revert(&mut events, &[2]);
        assert_eq!((plan.takes_back_more, plan.markers.len()), (false, 1));
    }

    #[test]
    fn updates_that_have_copied_values_of_a_selected_event_do_not_stay() {
        let mut events = written(&[1, 2, 2, 3, 4, 5].map(|time| (time, Operation::Put)));
        for update in [2, 3, 5] {
            events[update].merged_stamp = Some(events[update - 1].version.stamp);
        }
        let history = select(&events, &[2]);
        let markers: Vec<_> = history.plan().markers.iter().map(|it| (it.reverted, it.values.clone())).collect();
        assert_eq!(history.dependent_updates.len(), 2);
        assert_eq!(markers, [1, 2, 3].map(|reverted| (reverted, Some(events[0].values.clone()))));
        revert(&mut events, &[2]);
        assert_eq!(select(&events, &[2]).dependent_updates.len(), 0);
    }

    #[test]
    fn a_put_that_has_found_no_record_stays_as_long_as_one_of_the_deletes_stays() {
        let mut events =
            written(&[(1, Operation::Put), (2, Operation::Delete), (3, Operation::Reset), (4, Operation::Put)]);
        events[3].merged_stamp = Some(WriteStamp(NO_ROW_STOOD.cast_unsigned()));
        assert_eq!([2, 3].map(|bad| select(&events, &[bad]).dependent_updates.len()), [0, 0]);
        assert_eq!(select(&events, &[2, 3]).dependent_updates.len(), 1);
        assert_eq!(select(&events, &[1, 2, 3]).dependent_updates.len(), 0);
        revert(&mut events, &[3]);
        assert_eq!(select(&events, &[2]).dependent_updates.len(), 1);
    }

    #[test]
    fn a_write_to_the_online_store_alone_may_pass_on_the_values_of_a_selected_event() {
        let mut events = written(&[(1, Operation::Put), (2, Operation::Put)]);
        let online_only = event(3, 10, Operation::Put);
        assert!(select(&events, &[2]).may_serve_copy(&online(&online_only)));
        assert!(!select(&events, &[1]).may_serve_copy(&online(&online_only)));
        let offline_only = Event { is_online: false, ..event(3, 3, Operation::Put) };
        assert!(select(&[&events[..], &[offline_only]].concat(), &[2]).may_serve_copy(&online(&online_only)));
        let backdated = Event { effective_stamp: Some(WriteStamp(11)), ..events[1].clone() };
        assert!(!select(&[events[0].clone(), backdated], &[2]).may_serve_copy(&online(&online_only)));
        let update = Event { merged_stamp: Some(online_only.version.stamp), ..event(4, 11, Operation::Put) };
        assert_eq!(select(&[&events[..], std::slice::from_ref(&update)].concat(), &[2]).dependent_updates.len(), 1);

        events.push(Event { effective_stamp: Some(WriteStamp(3)), ..event(1, 1, Operation::RestorePut) });
        assert!(!select(&events, &[2]).may_serve_copy(&online(&online_only)), "it came after the revert");
        assert!(select(&events, &[1]).may_serve_copy(&online(&online_only)));
        assert_eq!(select(&[events, vec![update]].concat(), &[2]).dependent_updates.len(), 0);
    }

    #[test]
    fn during_a_load_its_row_or_the_put_before_may_be_copied() {
        let mut events = written(&[(1, Operation::Put), (2, Operation::Put)]);
        (events[1].is_logged, events[1].effective_stamp) = (false, Some(WriteStamp(20)));
        let copied = |events: &[Event], stamp| {
            [1, 2].map(|bad| select(events, &[bad]).may_serve_copy(&online(&event(3, stamp, Operation::Put))))
        };
        assert_eq!([10, 30].map(|stamp| copied(&events, stamp)), [[true, true], [false, true]]);
        revert(&mut events, &[2]);
        assert_eq!(copied(&events, 10), [true, false]);
    }

    #[test]
    fn imported_rows_that_differ_without_an_order_are_not_restored() {
        let imported = |value| Event { is_logged: false, values: vec![value], ..event(1, 1, Operation::Put) };
        let tied_time = |values: [i64; 3], stamps| {
            let mut events = values.map(|value| imported(Some(RawValue::Integral(value)))).to_vec();
            events.extend([event(2, 2, Operation::Put), event(3, 3, Operation::Put)]);
            select(&events, stamps).tied_source().map(EventTime::micros)
        };
        assert_eq!(tied_time([9, 21, 21], &[2]), Some(1_000_000));
        assert_eq!(tied_time([21, 21, 21], &[2]), None);
        assert_eq!(tied_time([9, 21, 21], &[3]), None);
        assert_eq!(tied_time([9, 21, 21], &[1, 2, 3]), None);
    }

    #[test]
    fn a_delete_that_retention_has_removed_may_hide_the_restored_put() {
        let deletes = RemovedHistory { last_event_us: 5_000_000, last_expiry_us: i64::MIN, last_write_us: 0 };
        let mut events = written(&[(1, Operation::Put), (9, Operation::Put)]);
        let may_lack = |events: &[Event], stamps| select(events, stamps).may_lack_online_version(deletes, 10_000_000);
        assert!(may_lack(&events, &[2]) && !may_lack(&events, &[1]) && !may_lack(&events, &[1, 2]));
        events[0].ttl_seconds = Some(1);
        assert!(!may_lack(&events, &[2]));
    }

    #[test]
    fn a_marker_expires_when_its_source_does() {
        let mut events = written(&[(1, Operation::Put), (4, Operation::Put), (11, Operation::Put)]);
        events[0].ttl_seconds = Some(10);
        let markers = select(&events, &[2, 3]).plan().markers;
        assert_eq!(
            markers.iter().map(|it| (it.values.as_ref(), it.ttl_seconds)).collect::<Vec<_>>(),
            [(Some(&events[0].values), Some(7)), (None, None)]
        );
    }

    #[test]
    fn the_online_store_does_not_get_back_what_a_hard_delete_has_removed() {
        let events = written(&[(1, Operation::Put), (9, Operation::Reset), (5, Operation::Put), (3, Operation::Put)]);
        assert_eq!(select(&events, &[3, 4]).online_version(), None);
        let history = select(&events, &[3]);
        assert_eq!(history.online_version().map(|index| history.events[index].version), Some(events[3].version));
        for offline_only in [1, 3] {
            let mut events = events.clone();
            events[offline_only].is_online = false;
            assert_eq!(select(&events, &[3]).online_version(), None);
        }
    }

    #[test]
    fn a_record_comes_back_if_a_reverted_event_explains_why_it_has_no_cell() {
        let comes_back = |events: &[Event]| select(events, &[2]).must_bring_back(&OnlineState::default(), 10_000_000);
        for delete in [Operation::Delete, Operation::Reset] {
            let mut events = written(&[(1, Operation::Put), (2, delete)]);
            assert!(comes_back(&events));
            let after_late_delete =
                |time| select(&events, &[2]).must_bring_back(&online(&event(time, 3, Operation::Delete)), 10_000_000);
            assert_eq!([0, 1].map(after_late_delete), [true, false]);
            events[1].is_online = false;
            assert!(!comes_back(&events));
            assert!(!comes_back(&written(&[(1, Operation::Put), (2, delete), (3, delete)])));
        }
        let mut events = written(&[(1, Operation::Put), (2, Operation::Put)]);
        assert!(!comes_back(&events), "a delete went to the online store alone");
        events[1].ttl_seconds = Some(1);
        assert!(comes_back(&events));
    }

    #[test]
    fn a_write_to_the_online_store_alone_is_not_overwritten() {
        let events = written(&[(1, Operation::Put), (2, Operation::Put), (3, Operation::Reset)]);
        let history = select(&events, &[2, 3]);
        let deleted = |stamp| OnlineState {
            hard_delete: Some(event(3, stamp, Operation::Reset).version),
            ..OnlineState::default()
        };
        assert!(history.must_replace(&deleted(3)));
        assert!(!history.must_replace(&deleted(4)) && !history.must_replace(&online(&event(2, 4, Operation::Put))));
        assert!(!history.must_replace(&OnlineState::default()), "the online store has never had the record");
    }

    #[test]
    fn a_write_to_the_offline_store_alone_is_not_served_because_another_event_is_reverted() {
        let mut events =
            written(&[(1, Operation::Reset), (2, Operation::Reset), (3, Operation::Put), (9, Operation::Put)]);
        events[3].is_online = false;
        let served = OnlineState { hard_delete: Some(events[1].version), ..online(&events[2]) };
        for is_online in [true, false] {
            events[0].is_online = is_online;
            assert!(!select(&events, &[1]).must_replace(&served) && !select(&events, &[2]).must_replace(&served));
        }
        assert!(
            !select(&events, &[1])
                .must_replace(&OnlineState { reverted_at: Some(WriteStamp(20)), ..online(&events[2]) })
        );
        assert!(select(&events, &[3]).must_replace(&served));
    }

    #[test]
    fn the_revert_of_a_hard_delete_restores_what_no_later_hard_delete_has_removed() {
        let mut events = written(&[(5, Operation::Put), (6, Operation::Reset)]);
        events.push(event(1, 4, Operation::Put));
        let after =
            |stamp| OnlineState { hard_delete: Some(event(6, stamp, Operation::Reset).version), ..online(&events[2]) };
        assert!(select(&events, &[2]).must_replace(&after(2)));
        assert!(!select(&events, &[2]).must_replace(&after(3)), "that delete went to the online store alone");
        let older = OnlineState { hard_delete: Some(event(0, 3, Operation::Reset).version), ..after(3) };
        assert!(select(&events, &[2]).must_replace(&older));
    }

    #[test]
    fn an_online_only_hard_delete_counts_although_an_older_one_has_followed() {
        let mut events = written(&[(5, Operation::Put), (9, Operation::Reset)]);
        events.push(event(2, 4, Operation::Reset));
        let history = select(&events, &[2]);
        for (time, is_restored) in [(3, true), (7, false)] {
            let state = OnlineState {
                earlier_deletes: vec![events[1].version, event(time, 3, Operation::Reset).version],
                hard_delete: Some(events[2].version),
                ..OnlineState::default()
            };
            assert_eq!([history.must_replace(&state), history.must_bring_back(&state, 0)], [is_restored; 2]);
            assert!(!history.has_events_of(&state));
        }
    }

    #[test]
    fn the_online_record_keeps_only_a_hard_delete_that_stays() {
        let events = written(&[(5, Operation::Reset), (2, Operation::Reset), (1, Operation::Put), (6, Operation::Put)]);
        let history = select(&events, &[1]);
        assert_eq!(history.online_hard_delete(), Some(events[1].version));
        let state = |put: &Event| OnlineState { newest_delete_stamp: Some(WriteStamp(1)), ..online(put) };
        assert!(history.must_drop_hard_delete(&state(&events[2])));
        assert!(!history.must_drop_hard_delete(&state(&events[3])), "the put is newer");
        assert!(!select(&events, &[2]).must_drop_hard_delete(&state(&events[2])));
        assert!(history.has_events_of(&state(&events[2])));
        let hard_delete = Some(event(2, 9, Operation::Reset).version);
        for online_only in [state(&event(1, 9, Operation::Put)), OnlineState { hard_delete, ..state(&events[2]) }] {
            assert!(history.must_drop_hard_delete(&online_only) && !history.has_events_of(&online_only));
        }
    }

    #[test]
    fn an_online_only_write_after_a_dropped_hard_delete_stays_and_is_reported_if_it_hides_a_newer_put() {
        let history = select(&written(&[(3, Operation::Put), (9, Operation::Reset)]), &[2]);
        let reverted = OnlineState { reverted_at: Some(WriteStamp(20)), ..OnlineState::default() };
        for time in [2, 4] {
            let version = Some(event(time, 5, Operation::Put).version);
            for state in
                [OnlineState { version, ..reverted.clone() }, OnlineState { hard_delete: version, ..reverted.clone() }]
            {
                assert!(!history.must_replace(&state) && !history.must_bring_back(&state, 0));
                assert_eq!(history.is_restore_blocked(&state), time < 3);
            }
        }
    }

    #[test]
    fn a_put_that_a_bad_event_has_superseded_during_the_revert_becomes_the_online_value() {
        let mut events = written(&[(1, Operation::Put), (9, Operation::Put)]);
        let restored = OnlineState { reverted_at: Some(WriteStamp(20)), ..online(&events[0]) };
        assert!(!select(&events, &[2]).must_replace(&restored));
        events.push(event(5, 3, Operation::Put));
        assert!(select(&events, &[2]).must_replace(&restored));
    }
}
