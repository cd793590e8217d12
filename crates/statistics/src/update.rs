//! Brings the stored statistics of a table up to its newest version.
//!
//! Usually only the files of new commits are read. All files are read if those are not known, and after an erasure, a
//! revert, or the addition of features.

use std::collections::BTreeMap;
use std::sync::Arc;

use granary_offline_store::{DataFile, OfflineTable, TableState};
use granary_proto::internal::{SampledRow, StatisticsManifest, Summaries, Summary, Timeline, TimelinePoint};

use crate::numbers::quantiles;
use crate::reverts::RevertedEvents;
use crate::scan::{EARLIER, Periods, Scan, Scanned, batches};
use crate::sketch::{merge_summaries, null_share};
use crate::store::{READ_ATTEMPTS, StatisticsStore};
use crate::{DAY_US, Error, HOUR_US, compute, floor};

/// The most days and hours in a timeline, and the most points of all features together.
const TIMELINE_DAYS_MAX: usize = 366;
const TIMELINE_HOURS_MAX: usize = 72;
const TIMELINE_POINTS_MAX: usize = 100_000;

/// The statistics of a table at one version.
#[derive(Debug, Default)]
pub(crate) struct Statistics {
    pub(crate) manifest: StatisticsManifest,
    /// By write time.
    pub(crate) recent: Periods,
    /// Of the recent puts since the oldest baseline.
    pub(crate) sample: Vec<SampledRow>,
}

fn table_state(manifest: &StatisticsManifest) -> TableState {
    TableState { version: manifest.table_version, commit_crc32: manifest.commit_crc32, files: manifest.files }
}

/// What makes stored statistics useless when it changes.
fn basis(manifest: &StatisticsManifest) -> (u64, u32) {
    (manifest.last_erasure, manifest.features)
}

/// Updates the statistics of one table.
pub(crate) struct Updater<'a> {
    pub(crate) store: &'a StatisticsStore,
    pub(crate) table: &'a mut OfflineTable,
    /// See [`StatisticsManifest::baseline_times_us`].
    pub(crate) baseline_times_us: Vec<i64>,
}

impl Updater<'_> {
    /// Returns statistics that cover at least the version that the table had at the call.
    pub(crate) async fn update(&mut self) -> Result<Statistics, Error> {
        let mut attempts = 1..READ_ATTEMPTS;
        loop {
            let number = self.store.newest_number().await?;
            let error = match self.update_from(number, false).await {
                Err(
                    error @ (Error::Missing(_)
                    | Error::Damaged(_)
                    | Error::Table(granary_offline_store::Error::FileMissing { .. })),
                ) => error,
                updated => return updated,
            };
            if self.store.newest_number().await? == number {
                tracing::info!(%error, group = self.table.group().name, "computing the statistics of all rows again");
                return self.update_from(number, true).await;
            }
            attempts.next().ok_or(error)?;
        }
    }

    /// Reads the rows that were written from `since_us` on again, as the recent rows. Stores nothing. The period [`EARLIER`] gets
    /// the periods that ended before.
    pub(crate) async fn read_again(&self, since_us: i64, stored: &mut Statistics) -> Result<(), Error> {
        let mut files = self.table.data_files()?;
        files.retain(|file| file.latest_stamp.is_none_or(|stamp| stamp.micros() >= since_us));
        // A marker is written after its event.
        let with_markers = if stored.manifest.reverted_rows > 0 { &files[..] } else { &[] };
        let scan = self.scan(since_us, RevertedEvents::read(self.table, with_markers).await?);
        let earlier: Vec<_> = stored.recent.values().filter(|period| period.last_write_us < since_us).collect();
        let mut periods = Periods::from([(EARLIER, merge_summaries(EARLIER, &earlier)?)]);
        stored.sample.clear();
        for files in batches(files) {
            let Scanned { by_write_time: mut new, kept_rows, .. } =
                scan.run(&self.store.runtime, self.table, &files).await?;
            self.add_to_sample(&scan, &mut stored.sample, kept_rows).await?;
            new.remove(&EARLIER);
            periods = compute(&self.store.runtime, move || merged(periods, new)).await?;
        }
        stored.recent = periods;
        Ok(())
    }

    async fn add_to_sample(
        &self,
        scan: &Arc<Scan>,
        sample: &mut Vec<SampledRow>,
        mut rows: Vec<SampledRow>,
    ) -> Result<(), Error> {
        rows.append(sample);
        let scan = Arc::clone(scan);
        let thin_out = move || {
            scan.thin_out(&mut rows);
            Ok(rows)
        };
        *sample = compute(&self.store.runtime, thin_out).await?;
        Ok(())
    }

    /// Whether the recent periods were made for the present expectations and baselines.
    fn has_periods(&self, manifest: &StatisticsManifest) -> bool {
        manifest.expectations == self.table.group().expectations.texts()
            && manifest.baseline_times_us == self.baseline_times_us
    }

    async fn update_from(&mut self, number: u64, rebuilds: bool) -> Result<Statistics, Error> {
        let stored = if rebuilds { None } else { self.store.manifest(number).await? };
        // After the manifest was read, so that the table is not older.
        self.table.refresh().await?;
        let (table_version, expectations) = (self.table.version(), self.table.group().expectations.texts());
        let empty = StatisticsManifest {
            last_erasure: self.table.last_erasure().await?.unwrap_or(0),
            features: self.table.group().schema.ordinal_count() as u32,
            expectations: expectations.clone(),
            baseline_times_us: self.baseline_times_us.clone(),
            ..StatisticsManifest::default()
        };
        let stored = stored.filter(|stored| basis(stored) == basis(&empty));
        let added = match &stored {
            Some(stored) => self.table.files_added_since(table_state(stored)).await?,
            None => None,
        };
        let reverted_before = stored.as_ref().filter(|_| added.is_some()).map(|stored| stored.reverted_rows);
        let (mut statistics, files) = match stored.zip(added) {
            Some((manifest, added)) => {
                let mut recent: Summaries = self.store.object(&manifest.recent).await?;
                let statistics =
                    Statistics { manifest, sample: std::mem::take(&mut recent.sample), recent: periods_of(recent) };
                if statistics.manifest.table_version == table_version && self.has_periods(&statistics.manifest) {
                    return Ok(statistics);
                }
                (statistics, added)
            }
            None => (Statistics { manifest: empty, ..Statistics::default() }, self.table.data_files()?),
        };
        let reverted = RevertedEvents::read(self.table, if reverted_before.is_none() { &files } else { &[] }).await?;
        let horizon_us = self.add_files(number + 1, &mut statistics, files, reverted).await?;
        if reverted_before.is_some_and(|before| statistics.manifest.reverted_rows > before) {
            // The new files have markers, whose events are in the sketches.
            return Box::pin(self.update_from(number, true)).await;
        }
        if !self.has_periods(&statistics.manifest) {
            self.read_again(horizon_us, &mut statistics).await?;
            statistics.manifest.baseline_times_us.clone_from(&self.baseline_times_us);
        }
        let recent = Summaries { sample: statistics.sample.clone(), ..summaries_of(statistics.recent.clone()) };
        let recent = self.store.put_object(number + 1, recent).await?;
        let TableState { commit_crc32, files, .. } = self.table.state().await?;
        statistics.manifest =
            StatisticsManifest { table_version, commit_crc32, files, expectations, recent, ..statistics.manifest };
        let committed = self.store.commit(number + 1, &statistics.manifest).await?;
        if basis(&committed) < basis(&statistics.manifest) {
            return Err(Error::Missing("a manifest that an outdated one has preceded".to_owned()));
        }
        Ok(statistics)
    }

    /// Adds the rows of files. Returns the time from which on writes count as recent: a day before the last one.
    async fn add_files(
        &self,
        number: u64,
        statistics: &mut Statistics,
        files: Vec<DataFile>,
        reverted: RevertedEvents,
    ) -> Result<i64, Error> {
        let Statistics { manifest, recent, sample } = statistics;
        let runtime = &self.store.runtime;
        let stamps = files.iter().filter_map(|file| Some(file.latest_stamp.or(file.imported_at)?.micros()));
        let last_write_us = stamps.chain(recent.values().map(|period| period.last_write_us)).max().unwrap_or(0);
        let horizon_us = floor(last_write_us.min(runtime.now_micros()) - DAY_US + HOUR_US, HOUR_US);
        if files.is_empty() {
            return Ok(horizon_us);
        }
        let mut timeline: Timeline = self.store.object(&manifest.timeline).await?;
        let scan = self.scan(horizon_us, reverted);
        for files in batches(files) {
            let scanned = scan.run(runtime, self.table, &files).await?;
            manifest.reverted_rows += scanned.reverted_rows;
            for period in scanned.by_write_time.values() {
                manifest.rows += period.puts + period.deletes;
                manifest.newest_event_us = manifest.newest_event_us.max(period.newest_event_us);
            }
            self.add_to_sample(&scan, sample, scanned.kept_rows).await?;
            let before = std::mem::take(recent);
            *recent = compute(runtime, move || expired(merged(before, scanned.by_write_time)?, horizon_us)).await?;
            self.add_hours(number, manifest, &mut timeline, scanned.by_event_time).await?;
        }
        manifest.timeline = self.store.put_object(number, timeline).await?;
        Ok(horizon_us)
    }

    /// Merges hours into the objects of their days.
    async fn add_hours(
        &self,
        number: u64,
        manifest: &mut StatisticsManifest,
        timeline: &mut Timeline,
        hours: Periods,
    ) -> Result<(), Error> {
        let mut by_day: BTreeMap<i64, Periods> = BTreeMap::new();
        for (start_us, hour) in hours {
            by_day.entry(start_us.div_euclid(DAY_US)).or_default().insert(start_us, hour);
        }
        let days_max = TIMELINE_DAYS_MAX.min(TIMELINE_POINTS_MAX / self.table.group().schema.ordinal_count());
        for (day, new) in by_day {
            let stored = periods_of(self.store.object(manifest.days.get(&day).map_or("", String::as_str)).await?);
            let mut points = std::mem::take(timeline);
            let merge = move || {
                let changed: Vec<i64> = new.keys().copied().collect();
                let hours = merged(stored, new)?;
                let whole = merge_summaries(day * DAY_US, &hours.values().collect::<Vec<_>>())?;
                add_point(&mut points.days, &whole, days_max)?;
                changed.iter().try_for_each(|hour| {
                    add_point(&mut points.hours, &hours[hour], TIMELINE_HOURS_MAX.min(days_max))
                })?;
                Ok((hours, points))
            };
            let (hours, points) = compute(&self.store.runtime, merge).await?;
            *timeline = points;
            manifest.days.insert(day, self.store.put_object(number, summaries_of(hours)).await?);
        }
        Ok(())
    }

    fn scan(&self, horizon_us: i64, reverted: RevertedEvents) -> Arc<Scan> {
        let group = Arc::clone(self.table.group());
        let rules_set_us = group.expectations.set_at_ms.cast_signed() * 1_000;
        let mut boundaries: Vec<i64> = self.baseline_times_us.iter().copied().chain([rules_set_us]).collect();
        boundaries.sort_unstable();
        let keeps_rows_from_us =
            self.baseline_times_us.first().map_or(i64::MAX, |oldest_us| horizon_us.max(*oldest_us));
        Arc::new(Scan {
            group,
            horizon_us,
            boundaries,
            keeps_rows_from_us,
            reverted,
            now_us: self.store.runtime.now_micros(),
        })
    }
}

fn merged(mut periods: Periods, new: Periods) -> Result<Periods, Error> {
    for (start_us, summary) in new {
        let all: Vec<&Summary> = periods.get(&start_us).into_iter().chain([&summary]).collect();
        periods.insert(start_us, merge_summaries(start_us, &all)?);
    }
    Ok(periods)
}

/// Merges the periods before the horizon into the period [`EARLIER`].
fn expired(mut periods: Periods, horizon_us: i64) -> Result<Periods, Error> {
    let mut recent = periods.split_off(&horizon_us);
    if !periods.is_empty() {
        recent.insert(EARLIER, merge_summaries(EARLIER, &periods.values().collect::<Vec<_>>())?);
    }
    Ok(recent)
}

/// Adds or replaces the point of a period, if it is among the latest `points_max`.
fn add_point(points: &mut Vec<TimelinePoint>, summary: &Summary, points_max: usize) -> Result<(), Error> {
    let place = points.binary_search_by_key(&summary.start_us, |point| point.start_us);
    if place == Err(0) && points.len() >= points_max {
        return Ok(());
    }
    let mut values = Vec::with_capacity(4 * summary.features.len());
    for sketch in &summary.features {
        let quantiles = quantiles(sketch, &[0.05, 0.5, 0.95])?;
        values.extend([null_share(sketch)].into_iter().chain(quantiles).chain([f64::NAN; 3]).take(4));
    }
    let point = TimelinePoint { start_us: summary.start_us, puts: summary.puts, values };
    match place {
        Ok(index) => points[index] = point,
        Err(index) => points.insert(index, point),
    }
    points.drain(..points.len().saturating_sub(points_max));
    Ok(())
}

fn periods_of(summaries: Summaries) -> Periods {
    summaries.periods.into_iter().map(|summary| (summary.start_us, summary)).collect()
}

fn summaries_of(periods: Periods) -> Summaries {
    Summaries { periods: periods.into_values().collect(), sample: Vec::new() }
}
