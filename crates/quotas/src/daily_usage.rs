//! Counts by day of who has used which feature group (`docs/internals/adr/0058-usage-of-groups.md`).
//!
//! Each process has rows of its own, which only grow. Two versions of a row are merged by taking the larger, so rows can be sent
//! again, read from several nodes and stored by several query services without being counted twice.

use std::collections::BTreeMap;

use granary_proto::internal::{DailyUsage, DailyUsages};
use granary_types::FeatureGroupId;

/// The name for several principals together.
pub const OTHERS: &str = "(others)";
/// The length of a day.
pub const DAY_MS: u64 = 86_400_000;
/// The most days that are kept.
pub const DAYS_MAX: u32 = 90;
/// A process keeps the rows of so many days. Earlier rows can no longer change.
const OPEN_DAYS: u32 = 2;
/// A process that has so many rows counts further principals as [`OTHERS`].
const OWN_ROWS_MAX: usize = 10_000;
/// The most rows in a node, and in the warehouse.
const ROWS_MAX: usize = 200_000;

/// A read or write of a feature group.
#[derive(Debug, Clone, Copy)]
pub struct GroupUse<'a> {
    /// The group or the version of a view.
    pub group: FeatureGroupId,
    /// One of [`granary_proto::v1::PrincipalUsage::KINDS`].
    pub kind: &'static str,
    /// The name and the version of the feature service that has selected the features.
    pub service: Option<(&'a str, u32)>,
    /// Records, or 1 for a query or a join.
    pub count: u64,
    /// The ordinals of the named features; `None` for a read of all features.
    pub features: Option<&'a [u32]>,
}

impl GroupUse<'_> {
    /// A use that reads no feature.
    pub fn without_features(group: FeatureGroupId, kind: &'static str, count: u64) -> Self {
        Self { group, kind, service: None, count, features: Some(&[]) }
    }
}

/// The uses of one principal since its last report.
#[derive(Debug, Default)]
pub(crate) struct RecentUses(BTreeMap<FeatureGroupId, Vec<(u32, DailyUsage)>>);

impl RecentUses {
    pub(crate) fn add(&mut self, used: GroupUse<'_>) {
        let (rows, (service, version)) = (self.0.entry(used.group).or_default(), used.service.unwrap_or_default());
        let is_same =
            |(of, row): &(u32, DailyUsage)| *of == version && row.kind == used.kind && row.feature_service == service;
        let index = rows.iter().position(is_same).unwrap_or_else(|| {
            let (feature_group, kind, feature_service) = (used.group.0, used.kind.to_owned(), service.to_owned());
            rows.push((version, DailyUsage { feature_group, kind, feature_service, ..DailyUsage::default() }));
            rows.len() - 1
        });
        let row = &mut rows[index].1;
        row.count += used.count;
        row.has_read_all |= used.features.is_none();
        for ordinal in used.features.unwrap_or_default() {
            let word = *ordinal as usize / 64;
            if row.features.len() <= word {
                row.features.resize(word + 1, 0);
            }
            row.features[word] |= 1 << (ordinal % 64);
        }
    }

    pub(crate) fn into_rows(self, process: u64, principal: &str, now_ms: u64) -> impl Iterator<Item = DailyUsage> {
        self.0.into_values().flatten().map(move |(version, row)| DailyUsage {
            process,
            day: day_of(now_ms),
            principal: principal.to_owned(),
            feature_service: if version == 0 { String::new() } else { format!("{}@{version}", row.feature_service) },
            first_at_ms: now_ms,
            last_at_ms: now_ms,
            ..row
        })
    }
}

/// Day, process, group, principal, kind and service.
type Key = (u32, u64, u32, String, String, String);

/// Rows with different keys, the oldest day first.
#[derive(Debug, Default)]
pub(crate) struct UsageTable(BTreeMap<Key, DailyUsage>);

impl UsageTable {
    pub(crate) fn rows(&self) -> impl Iterator<Item = &DailyUsage> {
        self.0.values()
    }

    /// Adds new uses of this process, and returns their row with all uses of the day.
    pub(crate) fn add_own(&mut self, mut row: DailyUsage) -> DailyUsage {
        if self.0.len() >= OWN_ROWS_MAX && !self.0.contains_key(&key_of(&row)) {
            OTHERS.clone_into(&mut row.principal);
        }
        self.combine(row, u64::saturating_add).clone()
    }

    /// Takes the larger of two versions of each row. Removes the oldest rows beyond the limit.
    pub(crate) fn merge(&mut self, rows: impl IntoIterator<Item = DailyUsage>) {
        for row in rows {
            self.combine(row, u64::max);
            if self.0.len() > ROWS_MAX {
                self.0.pop_first();
            }
        }
    }

    pub(crate) fn remove_closed_days(&mut self, now_ms: u64) {
        while self.0.first_key_value().is_some_and(|(_, row)| row.day + OPEN_DAYS <= day_of(now_ms)) {
            self.0.pop_first();
        }
    }

    fn combine(&mut self, row: DailyUsage, count: fn(u64, u64) -> u64) -> &DailyUsage {
        let known = self.0.entry(key_of(&row)).or_insert_with(|| DailyUsage { count: 0, ..row.clone() });
        known.count = count(known.count, row.count);
        known.first_at_ms = known.first_at_ms.min(row.first_at_ms);
        known.last_at_ms = known.last_at_ms.max(row.last_at_ms);
        known.has_read_all |= row.has_read_all;
        known.features.resize(known.features.len().max(row.features.len()), 0);
        known.features.iter_mut().zip(row.features).for_each(|(known, named)| *known |= named);
        known
    }
}

/// The rows that the warehouse has `stored`, brought up to date with the rows that processes have `reported`.
pub fn updated_usage(stored: DailyUsages, reported: Vec<DailyUsage>, now_ms: u64) -> DailyUsages {
    let (mut open, mut all) = (UsageTable::default(), UsageTable::default());
    // These days are summed already. A clock that is far ahead must not end the present day for good.
    let summed = stored.summed_before_day.min(day_of(now_ms).saturating_sub(OPEN_DAYS));
    for row in stored.rows.into_iter().chain(reported.into_iter().filter(|row| row.day >= summed)) {
        open.combine(row, u64::max);
    }
    let summed_before_day = day_of(now_ms).saturating_sub(OPEN_DAYS);
    for row in open.0.into_values() {
        let process = if row.day < summed_before_day { 0 } else { row.process };
        all.combine(DailyUsage { process, ..row }, u64::saturating_add);
    }
    let mut complete_since_ms = stored.complete_since_ms.or_else(|| all.rows().map(|row| row.first_at_ms).min());
    let first_day = day_of(now_ms).saturating_sub(DAYS_MAX - 1);
    while all.0.len() > ROWS_MAX || all.rows().next().is_some_and(|row| row.day < first_day) {
        let removed = all.0.pop_first().map(|(_, row)| u64::from(row.day + 1) * DAY_MS);
        complete_since_ms = complete_since_ms.max(removed);
    }
    DailyUsages { rows: all.0.into_values().collect(), summed_before_day, complete_since_ms }
}

/// Whether a row has named the feature with this ordinal.
pub fn names_feature(row: &DailyUsage, ordinal: u16) -> bool {
    row.features.get(usize::from(ordinal / 64)).is_some_and(|word| word >> (ordinal % 64) & 1 == 1)
}

fn day_of(time_ms: u64) -> u32 {
    (time_ms / DAY_MS) as u32
}

fn key_of(row: &DailyUsage) -> Key {
    (row.day, row.process, row.feature_group, row.principal.clone(), row.kind.clone(), row.feature_service.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST_DAY: u32 = 20_000;

    fn noon(day: u32) -> u64 {
        u64::from(FIRST_DAY + day) * DAY_MS + DAY_MS / 2
    }

    fn read(table: &mut UsageTable, process: u64, principal: &str, day: u32, features: &[u32]) -> Vec<DailyUsage> {
        let mut recent = RecentUses::default();
        recent.add(GroupUse { features: Some(features), ..GroupUse::without_features(FeatureGroupId(1), "read", 5) });
        recent.into_rows(process, principal, noon(day)).map(|row| table.add_own(row)).collect()
    }

    #[test]
    fn rows_that_are_reported_again_or_late_count_once_over_a_hundred_days() {
        let (mut tables, mut reported) = ([UsageTable::default(), UsageTable::default()], Vec::new());
        let mut stored = DailyUsages::default();
        for day in 0..100 {
            for features in [[1], [70]] {
                for (process, table) in (1..).zip(&mut tables) {
                    reported.extend(read(table, process, "ann", day, &features));
                }
                stored = updated_usage(stored, reported.iter().rev().cloned().collect(), noon(day));
            }
            let days = u64::from(DAYS_MAX.min(day + 1));
            assert_eq!(stored.rows.iter().map(|row| row.count).sum::<u64>(), days * 20, "day {day}");
            assert_eq!(stored.complete_since_ms, Some(noon(0).max(noon(day) - (days - 1) * DAY_MS - DAY_MS / 2)));
        }
        assert_eq!(stored.rows.len(), 87 + 3 * 2);
        assert!(stored.rows.iter().all(|row| (0..200).filter(|it| names_feature(row, *it)).eq([1, 70])));
    }

    #[test]
    fn a_process_keeps_two_days_and_a_limited_number_of_principals() {
        let mut table = UsageTable::default();
        for principal in 0..OWN_ROWS_MAX + 3 {
            read(&mut table, 1, &principal.to_string(), 0, &[]);
        }
        assert_eq!(table.rows().find(|row| row.principal == OTHERS).map(|row| row.count), Some(15));
        table.remove_closed_days(noon(1));
        assert_eq!(table.rows().count(), OWN_ROWS_MAX + 1);
        table.remove_closed_days(noon(2));
        assert_eq!(table.rows().count(), 0);
    }
}
