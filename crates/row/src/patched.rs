//! A row whose values are from several events, each with its own time and time to live.

use bytes::Bytes;
use granary_types::ttl::{expires_at, is_fresh};
use granary_types::{EventTime, FeatureOrdinal, Patch};

use crate::{Error, Part, RowView, combine};

/// The values of a record: those of its patches, and for all other features those of its put.
#[derive(Debug, Clone, Copy)]
pub struct PatchedRow<'a> {
    /// The event time of the put, if the row has its values.
    pub put_time: Option<EventTime>,
    /// In ascending order. No two have the same feature.
    pub patches: &'a [Patch],
    /// Has the time to live of the put.
    pub row: &'a Bytes,
}

impl PatchedRow<'_> {
    fn put(&self) -> Option<(EventTime, Option<u64>)> {
        Some((self.put_time?, RowView::ttl_seconds_of(self.row)))
    }

    /// The event time and the time to live of each event, the newest last.
    fn events(&self) -> impl Iterator<Item = (EventTime, Option<u64>)> {
        self.put().into_iter().chain(self.patches.iter().map(|patch| (patch.version.event_time, patch.ttl_seconds)))
    }

    /// The event time of the newest event.
    pub fn event_time(&self) -> EventTime {
        self.patches.last().map(|patch| patch.version.event_time).or(self.put_time).unwrap_or(EventTime::MIN)
    }

    /// The longest time to live of the events, if they all have one.
    pub fn ttl_seconds(&self) -> Option<u64> {
        self.events().try_fold(0, |longest, (_, ttl)| Some(longest.max(ttl?)))
    }

    /// When the last of the values expires, if they all do.
    pub fn expires_at(&self) -> Option<EventTime> {
        self.events().try_fold(EventTime::MIN, |last, (time, ttl)| Some(last.max(expires_at(time, ttl?))))
    }

    /// The row with the values that a read at `read_nanos` returns; `None` if no event is fresh. A feature for which
    /// `is_kept` holds keeps its value as long as any event is fresh.
    ///
    /// # Errors
    /// When the row is not valid.
    pub fn served(
        &self,
        look_back_seconds: Option<u64>,
        read_nanos: i128,
        is_kept: impl Fn(FeatureOrdinal) -> bool,
    ) -> Result<Option<Bytes>, Error> {
        self.of_events(|time, ttl| is_served(time, ttl, look_back_seconds, read_nanos), is_kept)
    }

    /// The event time of the event that sets a feature, and whether a read at `read_nanos` returns its value.
    pub fn setter(
        &self,
        feature: FeatureOrdinal,
        look_back_seconds: Option<u64>,
        read_nanos: i128,
    ) -> Option<(EventTime, bool)> {
        let patch = self.patches.iter().find(|patch| patch.features.binary_search(&feature).is_ok());
        let (time, ttl) = patch.map(|patch| (patch.version.event_time, patch.ttl_seconds)).or_else(|| self.put())?;
        Some((time, is_served(time, ttl, look_back_seconds, read_nanos)))
    }

    /// The row with the values that a read at an event time would have returned, as far as no later event has replaced them.
    ///
    /// # Errors
    /// When the row is not valid.
    pub fn as_of(&self, cut_off: EventTime) -> Result<Option<Bytes>, Error> {
        self.of_events(|time, ttl| time <= cut_off && ttl.is_none_or(|it| cut_off < expires_at(time, it)), |_| false)
    }

    fn of_events(
        &self,
        counts: impl Fn(EventTime, Option<u64>) -> bool,
        is_kept: impl Fn(FeatureOrdinal) -> bool,
    ) -> Result<Option<Bytes>, Error> {
        if self.events().all(|(time, ttl)| counts(time, ttl)) {
            return Ok(Some(self.row.clone()));
        }
        if !self.events().any(|(time, ttl)| counts(time, ttl)) {
            return Ok(None);
        }
        let put_counts = self.put().is_some_and(|(time, ttl)| counts(time, ttl));
        let others = self.patches.iter().filter(|it| counts(it.version.event_time, it.ttl_seconds) != put_counts);
        let mut others: Vec<_> = others.flat_map(|patch| &patch.features).collect();
        others.sort_unstable();
        let stays = |feature| is_kept(feature) || others.binary_search(&&feature).is_ok() != put_counts;
        let part: Part<'_> = (self.row, &stays);
        combine(RowView::ttl_seconds_of(self.row), [part]).map(Some)
    }
}

fn is_served(time: EventTime, ttl_seconds: Option<u64>, look_back_seconds: Option<u64>, read_nanos: i128) -> bool {
    is_fresh(time, ttl_seconds.map(|seconds| expires_at(time, seconds)), look_back_seconds, read_nanos)
}
