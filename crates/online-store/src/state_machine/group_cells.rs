//! A summary of the cells of each feature group (`docs/internals/adr/0050-dead-cells.md`).
//!
//! It tells the leader without a scan which groups have something to sweep. And it has the watermark that takes the place
//! of the dead cells which the shard has forgotten.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use granary_proto::internal::{GroupCells, LoadPiece, RecentMaximum};
use granary_types::{EventTime, FeatureGroupId, Version, WriteStamp};

use crate::storage::cell::{self, StoredCell};
use crate::v12;

const DAY_SECONDS: u64 = 86_400;

/// A part of the control state.
#[derive(Debug, Clone, Default)]
pub(crate) struct CellsByGroup {
    groups: BTreeMap<u32, GroupCells>,
    /// Derived from `groups`.
    pub(crate) forgotten_until: Arc<ForgottenUntil>,
}

/// For each group that has forgotten a cell: the time, in nanoseconds, after which no such record has changed.
pub(crate) type ForgottenUntil = BTreeMap<u32, u64>;

impl CellsByGroup {
    pub(crate) fn from_wire(groups: Vec<GroupCells>) -> Self {
        let mut forgotten_until = Arc::default();
        groups.iter().for_each(|group| note_forgotten(&mut forgotten_until, group));
        Self { groups: groups.into_iter().map(|group| (group.feature_group, group)).collect(), forgotten_until }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &GroupCells> {
        self.groups.values()
    }

    pub(crate) fn get(&self, group: FeatureGroupId) -> Option<&GroupCells> {
        self.groups.get(&group.0)
    }

    pub(crate) fn of(&mut self, FeatureGroupId(feature_group): FeatureGroupId) -> &mut GroupCells {
        self.groups.entry(feature_group).or_insert_with(|| GroupCells { feature_group, ..GroupCells::default() })
    }

    /// Counts a cell. `is_first` says that its record had none.
    pub(crate) fn add(&mut self, key: &[u8], new: &StoredCell, is_first: bool) {
        let group = self.of(cell::group_id(key));
        let Some(values) = new.values() else {
            group.dead += 1;
            group.online_only_deletes += u64::from(new.is_online_only && !new.is_expired);
            return;
        };
        group.live += 1;
        let (now, expiry) = (seconds(new.changed_at()), values.expires_at().map(EventTime::seconds));
        group.first_expiry = group.first_expiry.into_iter().chain(expiry).min();
        if (new.is_loaded || is_first && !new.is_reverted) && expiry.is_none_or(|expiry| expiry > now.cast_signed()) {
            raise(&mut group.lateness, now, now.saturating_add_signed(-values.event_time().seconds()));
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
        self.groups.retain(|group, _| is_kept(*group));
    }

    /// Takes the highest watermarks and maxima of the shards whose cells a restore has brought.
    pub(crate) fn inherit(&mut self, earlier: &[GroupCells]) {
        // A restored cell is no new record, and its age is no lateness.
        self.groups.values_mut().for_each(|group| group.lateness = None);
        for old in earlier {
            let group = self.of(FeatureGroupId(old.feature_group));
            (group.watermark, group.watermark_nanos) =
                (group.watermark, group.watermark_nanos).max((old.watermark, old.watermark_nanos));
            v12::inherit(group, old);
            group.online_only_watermark = group.online_only_watermark.max(old.online_only_watermark);
            group.forgotten_stamp = group.forgotten_stamp.max(old.forgotten_stamp);
            group.forgotten_time = group.forgotten_time.max(old.forgotten_time);
            for (maximum, old) in [(&mut group.lateness, old.lateness), (&mut group.load_duration, old.load_duration)] {
                old.inspect(|old| raise(maximum, old.day * DAY_SECONDS, old.of_day.max(old.of_day_before)));
            }
        }
        self.groups.values().for_each(|group| note_forgotten(&mut self.forgotten_until, group));
    }

    /// Raises the watermark past a dead cell.
    pub(crate) fn forget(&mut self, key: &[u8], dead: &StoredCell) {
        let group = self.of(cell::group_id(key));
        if let Some(time) = watermark_of(group).max(dead.newest_time()) {
            (group.watermark, group.watermark_nanos) = (Some(time.seconds()), time.subsec_nanos());
        }
        let time = dead.newest_time().max(dead.newest_delete_time());
        group.forgotten_stamp = group.forgotten_stamp.max(dead.changed_at().0);
        group.forgotten_time = group.forgotten_time.max(time.map_or(0, EventTime::seconds));
        if dead.is_online_only {
            group.online_only_watermark = group.online_only_watermark.max(time.map(EventTime::seconds));
        }
        v12::note_forgotten(group, dead);
        note_forgotten(&mut self.forgotten_until, &self.groups[&cell::group_id(key).0]);
    }

    /// Makes the loads that a hard delete may outrank look for it in the history.
    pub(crate) fn forget_hard_delete(&mut self, id: FeatureGroupId, delete: Version) {
        let group = self.of(id);
        group.forgotten_stamp = group.forgotten_stamp.max(delete.stamp.0);
        group.forgotten_time = group.forgotten_time.max(delete.event_time.seconds());
        note_forgotten(&mut self.forgotten_until, &self.groups[&id.0]);
    }

    /// The last change of a cell that the shard has forgotten; 0 if there is none.
    pub(crate) fn forgotten_stamp(&self, group: FeatureGroupId) -> u64 {
        self.groups.get(&group.0).map_or(0, |group| group.forgotten_stamp)
    }

    /// The newest event time of the group's forgotten versions.
    pub(crate) fn watermark(&self, group: FeatureGroupId) -> Option<EventTime> {
        watermark_of(self.groups.get(&group.0)?)
    }

    /// The second of the newest forgotten event that the history lacks.
    pub(crate) fn online_only_watermark(&self, group: FeatureGroupId) -> Option<i64> {
        self.groups.get(&group.0)?.online_only_watermark
    }

    /// Whether a forgotten cell that the load has not checked may outrank a row of a piece.
    pub(crate) fn may_outrank(&self, piece: &LoadPiece, Version { event_time, stamp }: Version) -> bool {
        self.groups.get(&piece.feature_group).filter(|group| group.forgotten_stamp > piece.checked_until).is_some_and(
            |group| {
                let counts_hard_deletes = piece.heeds_all_deletes || group.forgotten_stamp >= stamp.0;
                watermark_of(group) > Some(event_time)
                    || counts_hard_deletes && group.forgotten_time >= event_time.seconds()
            },
        )
    }
}

fn note_forgotten(until: &mut Arc<ForgottenUntil>, group: &GroupCells) {
    if group.forgotten_stamp > 0 {
        let end_of_second = u64::try_from(group.forgotten_time + 1).unwrap_or(0).saturating_mul(1_000_000_000);
        Arc::make_mut(until).insert(group.feature_group, group.forgotten_stamp.max(end_of_second));
    }
}

pub(crate) fn watermark_of(group: &GroupCells) -> Option<EventTime> {
    EventTime::from_parts(group.watermark?, group.watermark_nanos).ok()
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
