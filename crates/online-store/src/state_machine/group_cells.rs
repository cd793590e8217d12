//! A summary of the cells of each feature group (`docs/internals/adr/0050-dead-cells.md`).
//!
//! It tells the leader without a scan which groups have something to sweep. And it has the watermark that takes the place
//! of the dead cells which the shard has forgotten.

use std::collections::BTreeMap;
use std::time::Duration;

use granary_proto::internal::{GroupCells, HistoryCheck, LoadPiece, RecentMaximum};
use granary_types::{EventTime, FeatureGroupId, Version, Versioned, WriteStamp};

use crate::storage::cell::{self, StoredCell};
use crate::ttl::expiry_of;

const DAY_SECONDS: u64 = 86_400;

/// A part of the control state.
#[derive(Debug, Clone, Default)]
pub(crate) struct CellsByGroup(BTreeMap<u32, GroupCells>);

impl CellsByGroup {
    pub(crate) fn from_wire(groups: Vec<GroupCells>) -> Self {
        Self(groups.into_iter().map(|group| (group.feature_group, group)).collect())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &GroupCells> {
        self.0.values()
    }

    fn of(&mut self, FeatureGroupId(feature_group): FeatureGroupId) -> &mut GroupCells {
        self.0.entry(feature_group).or_insert_with(|| GroupCells { feature_group, ..GroupCells::default() })
    }

    /// Counts a cell. `is_first` says that its record had none.
    pub(crate) fn add(&mut self, key: &[u8], new: &StoredCell, is_first: bool) {
        let group = self.of(cell::group_id(key));
        let Some(Versioned { version, value: Some(row) }) = &new.cell.latest else {
            group.dead += 1;
            group.online_only_deletes += u64::from(new.is_online_only && !new.is_expired);
            return;
        };
        group.live += 1;
        let (now, expiry) = (seconds(version.stamp), expiry_of(version.event_time, row).map(EventTime::seconds));
        group.first_expiry = group.first_expiry.into_iter().chain(expiry).min();
        if (new.is_loaded || is_first && !new.is_reverted) && expiry.is_none_or(|expiry| expiry > now.cast_signed()) {
            raise(&mut group.lateness, now, now.saturating_add_signed(-version.event_time.seconds()));
        }
    }

    /// Records that a piece of the load with the stamp `load` has arrived at `now`.
    pub(crate) fn add_load(&mut self, group: FeatureGroupId, load: WriteStamp, now: WriteStamp) {
        raise(&mut self.of(group).load_duration, seconds(now), seconds(now).saturating_sub(seconds(load)));
    }

    pub(crate) fn remove(&mut self, key: &[u8], old: &[u8]) {
        let group = self.of(cell::group_id(key));
        *if cell::is_dead(old) { &mut group.dead } else { &mut group.live } -= 1;
        group.online_only_deletes -= u64::from(cell::is_online_only_delete(old));
        group.first_expiry = group.first_expiry.filter(|_| group.live > 0);
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(u32) -> bool) {
        self.0.retain(|group, _| is_kept(*group));
    }

    /// Takes the highest watermarks and maxima of the shards whose cells a restore has brought.
    pub(crate) fn inherit(&mut self, earlier: &[GroupCells]) {
        // A restored cell is no new record, and its age is no lateness.
        self.0.values_mut().for_each(|group| group.lateness = None);
        for old in earlier {
            let group = self.of(FeatureGroupId(old.feature_group));
            (group.watermark, group.watermark_nanos) =
                (group.watermark, group.watermark_nanos).max((old.watermark, old.watermark_nanos));
            raise_delete_watermark(group, delete_watermark_of(old));
            group.online_only_watermark = group.online_only_watermark.max(old.online_only_watermark);
            group.one_store_event_us = group.one_store_event_us.max(old.one_store_event_us);
            group.one_store_stamp = group.one_store_stamp.max(old.one_store_stamp);
            group.forgotten_stamp = group.forgotten_stamp.max(old.forgotten_stamp);
            group.forgotten_time = group.forgotten_time.max(old.forgotten_time);
            for (maximum, old) in [(&mut group.lateness, old.lateness), (&mut group.load_duration, old.load_duration)] {
                old.inspect(|old| raise(maximum, old.day * DAY_SECONDS, old.of_day.max(old.of_day_before)));
            }
        }
    }

    /// Raises the watermark past a dead cell.
    pub(crate) fn forget(&mut self, key: &[u8], dead: &StoredCell) {
        let (group, version) = (self.of(cell::group_id(key)), dead.cell.latest.as_ref().map(|latest| latest.version));
        if let Some(time) = watermark_of(group).max(version.map(|version| version.event_time)) {
            (group.watermark, group.watermark_nanos) = (Some(time.seconds()), time.subsec_nanos());
        }
        let changed_at = version.map(|version| version.stamp).max(dead.cell.reset).unwrap_or_default();
        let time = version.map(|version| version.event_time).max(dead.newest_delete_time());
        group.forgotten_stamp = group.forgotten_stamp.max(changed_at.0);
        group.forgotten_time = group.forgotten_time.max(time.map_or(0, EventTime::seconds));
        raise_delete_watermark(group, dead.newest_possible_delete_time());
        if dead.is_online_only {
            group.online_only_watermark = group.online_only_watermark.max(time.map(EventTime::seconds));
            let event_time = time.unwrap_or(EventTime::MIN);
            self.add_one_store_write(cell::group_id(key), Version { event_time, stamp: changed_at });
        }
    }

    /// What a write starts from if its record has no cell. The record may have had any of the forgotten hard deletes.
    pub(crate) fn empty_cell(&self, group: FeatureGroupId) -> StoredCell {
        StoredCell {
            forgotten_delete_time: self.0.get(&group.0).and_then(delete_watermark_of),
            ..StoredCell::default()
        }
    }

    /// Records a write that went to only one of the two stores, and that no cell shows.
    pub(crate) fn add_one_store_write(&mut self, group: FeatureGroupId, write: Version) {
        let group = self.of(group);
        group.one_store_event_us = group.one_store_event_us.max(Some(write.event_time.micros()));
        group.one_store_stamp = group.one_store_stamp.max(write.stamp.0);
    }

    /// Whether the newest event of a record in the history may be another event than that of the record's cell
    /// (`docs/internals/adr/0055-protected-features.md`). Looks at no values.
    pub(crate) fn history_may_differ(&self, group: FeatureGroupId, stored: &StoredCell, check: HistoryCheck) -> bool {
        let is_accepted = |stamp: WriteStamp| stamp.micros() <= check.accepted_until_us;
        let version = stored.cell.latest.as_ref().map(|latest| latest.version);
        let deleted_at = stored.newest_delete_time();
        let event_time = version.map(|version| version.event_time).or(deleted_at);
        let changed_at = version.map(|version| version.stamp).max(stored.cell.reset).unwrap_or_default();
        // After a hard delete, the online store takes an event that is older than those of the history.
        let may_be_hidden =
            deleted_at > event_time || stored.forgotten_delete_time.is_some() && stored.cell.live().is_some();
        if (stored.is_online_only || may_be_hidden) && !is_accepted(changed_at) {
            return true;
        }
        let group = self.0.get(&group.0).filter(|group| !is_accepted(WriteStamp(group.one_store_stamp)));
        let newest_us = group.and_then(|group| group.one_store_event_us).max(check.newest_offline_only_us);
        // An online-only event hides nothing in the history, however new the event is.
        newest_us.is_some() && (stored.is_online_only || newest_us >= event_time.map(EventTime::micros))
    }

    /// The event time from which all forgotten records of the group are deleted or have expired. A hard delete for a time
    /// after `now_nanos` does not count, because it prevents no write.
    pub(crate) fn forgotten_until(&self, group: FeatureGroupId, now_nanos: u64) -> Option<EventTime> {
        let group = self.0.get(&group.0).filter(|group| group.forgotten_stamp > 0)?;
        // A record has expired before the stamp at which its row was freed.
        let freed = EventTime::from_nanos(group.forgotten_stamp.into()).ok();
        let deleted = EventTime::from_parts(group.forgotten_time + 1, 0).ok();
        let deleted = deleted.into_iter().chain(delete_watermark_of(group));
        watermark_of(group).max(freed).max(deleted.filter(|time| time.nanos() <= i128::from(now_nanos)).max())
    }

    /// Makes the loads that a hard delete may outrank look for it in the history.
    pub(crate) fn forget_hard_delete(&mut self, group: FeatureGroupId, delete: Version) {
        let group = self.of(group);
        group.forgotten_stamp = group.forgotten_stamp.max(delete.stamp.0);
        group.forgotten_time = group.forgotten_time.max(delete.event_time.seconds());
    }

    /// The last change of a cell that the shard has forgotten; 0 if there is none.
    pub(crate) fn forgotten_stamp(&self, group: FeatureGroupId) -> u64 {
        self.0.get(&group.0).map_or(0, |group| group.forgotten_stamp)
    }

    /// The newest event time of the group's forgotten versions.
    pub(crate) fn watermark(&self, group: FeatureGroupId) -> Option<EventTime> {
        watermark_of(self.0.get(&group.0)?)
    }

    /// The second of the newest forgotten event that the history lacks.
    pub(crate) fn online_only_watermark(&self, group: FeatureGroupId) -> Option<i64> {
        self.0.get(&group.0)?.online_only_watermark
    }

    /// Whether a forgotten cell that the load has not checked may outrank a row of a piece.
    pub(crate) fn may_outrank(&self, piece: &LoadPiece, Version { event_time, stamp }: Version) -> bool {
        self.0.get(&piece.feature_group).filter(|group| group.forgotten_stamp > piece.checked_until).is_some_and(
            |group| {
                let counts_hard_deletes = piece.is_merge || group.forgotten_stamp >= stamp.0;
                watermark_of(group) > Some(event_time)
                    || counts_hard_deletes && group.forgotten_time >= event_time.seconds()
            },
        )
    }
}

fn watermark_of(group: &GroupCells) -> Option<EventTime> {
    EventTime::from_parts(group.watermark?, group.watermark_nanos).ok()
}

fn delete_watermark_of(group: &GroupCells) -> Option<EventTime> {
    EventTime::from_parts(group.delete_watermark?, group.delete_watermark_nanos).ok()
}

fn raise_delete_watermark(group: &mut GroupCells, time: Option<EventTime>) {
    if let Some(time) = delete_watermark_of(group).max(time) {
        (group.delete_watermark, group.delete_watermark_nanos) = (Some(time.seconds()), time.subsec_nanos());
    }
}

pub(crate) fn seconds(stamp: WriteStamp) -> u64 {
    Duration::from_nanos(stamp.0).as_secs()
}

fn raise(maximum: &mut Option<RecentMaximum>, now_seconds: u64, value: u64) {
    let current = as_of(*maximum, now_seconds);
    *maximum = Some(RecentMaximum { of_day: current.of_day.max(value), ..current });
}

/// The maximum of today and yesterday, so that it includes the last run of a nightly job.
pub(crate) fn recent(maximum: Option<RecentMaximum>, now_seconds: u64) -> u64 {
    let current = as_of(maximum, now_seconds);
    current.of_day.max(current.of_day_before)
}

fn as_of(maximum: Option<RecentMaximum>, now_seconds: u64) -> RecentMaximum {
    let (maximum, day) = (maximum.unwrap_or_default(), now_seconds / DAY_SECONDS);
    match day.saturating_sub(maximum.day) {
        0 => maximum,
        1 => RecentMaximum { day, of_day: 0, of_day_before: maximum.of_day },
        _ => RecentMaximum { day, ..RecentMaximum::default() },
    }
}
