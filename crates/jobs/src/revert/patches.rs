//! The patches that a revert gives to a record: those that stay, and those that take the place of updates. Pure computation.

use granary_offline_store::Operation;
use granary_router::OnlineState;
use granary_types::setters::Setters;
use granary_types::{EventTime, FeatureOrdinal, Patch, Version, WriteStamp};

use super::plan::{Event, History};

/// The own values of an update whose copies are taken back, as a patch.
#[derive(Debug, PartialEq)]
pub(super) struct Rewrite {
    /// The index of the update.
    pub(super) update: usize,
    pub(super) event_time: EventTime,
    pub(super) features: Vec<FeatureOrdinal>,
    pub(super) is_online: bool,
}

impl History {
    /// The stamps of the online record's patches that are taken back.
    pub(super) fn dropped_patches(&self, online: &OnlineState) -> Vec<WriteStamp> {
        let is_dropped = |it: &&Patch| self.index_of(it.version).is_some_and(|index| !self.stays(&self.events[index]));
        online.patches.iter().filter(is_dropped).map(|patch| patch.version.stamp).collect()
    }

    /// The patches that the online record has without the events that are taken back, if its put has the version `put`. Each
    /// comes with the index of its event.
    pub(super) fn standing_patches(&self, online: &OnlineState, put: Option<Version>) -> Vec<(usize, Patch)> {
        let (mut last_reset, mut staying, mut setters) = (None, Vec::new(), Setters::default());
        let newer = self.events.iter().enumerate().rev().take_while(|(_, event)| Some(event.version) > put);
        for (index, event) in newer.filter(|(_, event)| event.is_online && self.stays(event)) {
            let stamp = Some(event.version.stamp);
            if event.operation == Operation::Reset {
                last_reset = last_reset.max(stamp);
            } else if last_reset.is_none_or(|_| event.is_logged && stamp > last_reset)
                && !self.stays_deleted(online, event.version)
            {
                staying.push(index);
            }
        }
        for index in staying.into_iter().rev() {
            match self.events[index].patch() {
                Some(features) => setters.patch(features, index),
                None => setters.set_all(None),
            }
        }
        let mut patched: Vec<_> = setters.patched().map(|(feature, index)| (index, feature)).collect();
        patched.sort_unstable();
        let patch = |of_event: &[(usize, FeatureOrdinal)]| {
            let (index, features) = (of_event[0].0, of_event.iter().map(|(_, feature)| *feature).collect());
            (
                index,
                Patch { version: self.events[index].version, ttl_seconds: self.events[index].ttl_seconds, features },
            )
        };
        patched.chunk_by(|one, next| one.0 == next.0).map(patch).collect()
    }

    /// Whether the online record has a patch that is taken back, or lacks a patch because of an event that is.
    pub(super) fn must_change_patches(&self, online: &OnlineState, now_us: i64) -> bool {
        let is_lacking = |(index, patch): &(usize, Patch)| {
            let newer = || online.patches.iter().filter(|it| it.version >= patch.version);
            self.events[*index].is_live(now_us)
                && patch.features.iter().any(|feature| newer().all(|it| !it.features.contains(feature)))
                && self.events[index + 1..].iter().any(|event| event.is_online && self.is_taken_back(event))
        };
        !self.dropped_patches(online).is_empty() || self.standing_patches(online, online.version).iter().any(is_lacking)
    }

    /// The patches that are still to be written for [`Self::dependent_updates`].
    pub(super) fn rewrites(&self, online: &OnlineState) -> Vec<Rewrite> {
        let rewrite = |update: &usize| {
            let Event { version, counts_from_write, is_online, .. } = self.events[*update];
            let written = EventTime::from_nanos(version.stamp.0.into()).ok().filter(|_| counts_from_write);
            let (event_time, mut features) =
                (written.map_or(version.event_time, |it| it.max(version.event_time)), self.own_features(*update));
            // The patch gets a new stamp, and must not outrank what has outranked the update. It may be among these events.
            let later = self.events.iter().enumerate().skip(update + 1);
            for (index, event) in later.clone().take_while(|(_, event)| event.version.event_time <= event_time) {
                if self.dependent_updates.contains(&index) {
                    let own = self.own_features(index);
                    features.retain(|feature| !own.contains(feature));
                } else if self.stays(event) {
                    features.retain(|feature| event.patch().is_some_and(|patch| !patch.contains(feature)));
                }
            }
            let is_reset = later.into_iter().any(|(_, event)| event.operation == Operation::Reset && self.stays(event))
                || self.stays_deleted(online, version);
            let is_online = is_online && !is_reset && online.changed_at > WriteStamp::default();
            (!features.is_empty()).then_some(Rewrite { update: *update, event_time, features, is_online })
        };
        self.dependent_updates.iter().filter_map(rewrite).collect()
    }

    /// The features that an update names. The first release has not stored them, so they are those that it has changed.
    fn own_features(&self, update: usize) -> Vec<FeatureOrdinal> {
        let (event, before) = (&self.events[update], self.events[..update].iter().rfind(|it| !it.is_marker()));
        let source = self.events[..update].iter().rfind(|it| Some(it.version.stamp) == event.merged_stamp).or(before);
        let is_own = |(index, feature): &(usize, &FeatureOrdinal)| match &event.named {
            Some(named) => named.features.contains(feature),
            None => event.values[*index].as_ref() != source.and_then(|source| source.values[*index].as_ref()),
        };
        self.ordinals.iter().enumerate().filter(is_own).map(|(_, feature)| *feature).collect()
    }
}
