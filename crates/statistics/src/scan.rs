//! Reads files of a table into summaries, by hour of event time and by period of write time.
//!
//! Times, and the features that expectations count, are read in all rows. All other features are read in a sample,
//! whose size does not depend on that of the files. Expiries are no events, and neither are the rows that a revert has
//! taken back or written.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::TimestampMicrosecondType;
use futures::TryStreamExt;
use granary_offline_store::{
    DataFile, EVENT_TIME, FEATURES, IS_DELETED, OPERATION, OfflineTable, Operation, PRINCIPAL, WRITE_TIME,
};
use granary_proto::internal::{SampledRow, SampledValue, Summary};
use granary_runtime::Runtime;
use granary_types::expectation::{Condition, Rule};
use granary_types::schedule::PERIOD_END;
use granary_types::{Feature, FeatureGroup};
use xxhash_rust::xxh3::xxh3_64;

use crate::patches::Patches;
use crate::reverts::RevertedEvents;
use crate::sample::{UNSET, draw, observed, record_hashes, rows_max, sampled_at, sampled_event_time, sampled_key};
use crate::sketch::{add_sketch, sketch};
use crate::{Error, HOUR_US, compute, floor};

/// A batch of files ends at the next directory once it has this many rows.
const BATCH_ROWS_MIN: u64 = 10_000;
/// About this many rows of a batch are in the files that are sampled, which are at least so many.
const DECODED_ROWS: u64 = 1 << 20;
const SAMPLED_FILES_MIN: usize = 4;
/// The most compressed bytes of a sample.
const SAMPLE_BYTES_MAX: u64 = 16 << 20;
/// The start of the period that has all earlier writes.
pub(crate) const EARLIER: i64 = i64::MIN;

/// Summaries by the start of their period.
pub(crate) type Periods = BTreeMap<i64, Summary>;

/// How rows are summarized.
#[derive(Debug)]
pub(crate) struct Scan {
    pub(crate) group: Arc<FeatureGroup>,
    /// Writes before this time are in the period [`EARLIER`].
    pub(crate) horizon_us: i64,
    /// A period of write time begins at each hour, and at each of these times, which are sorted.
    pub(crate) boundaries: Vec<i64>,
    /// The sampled rows that were written from this time on are kept, for comparisons with baselines.
    pub(crate) keeps_rows_from_us: i64,
    pub(crate) reverted: RevertedEvents,
    pub(crate) now_us: i64,
}

/// The summaries of some files.
#[derive(Debug, Default)]
pub(crate) struct Scanned {
    pub(crate) by_event_time: Periods,
    pub(crate) by_write_time: Periods,
    pub(crate) reverted_rows: u64,
    pub(crate) kept_rows: Vec<SampledRow>,
}

/// The sampled rows, with all features.
#[derive(Debug, Default)]
struct Sample {
    batches: Vec<(RecordBatch, Patches)>,
    /// With their times, and without their values.
    rows: Vec<SampledRow>,
}

/// Divides files into batches, each of which gets one sample. Directories are periods of event time, but a file of
/// another program may be of any period.
pub(crate) fn batches(mut files: Vec<DataFile>) -> Vec<Vec<DataFile>> {
    files.sort_by(|one, other| one.location.cmp(&other.location));
    let directory =
        |file: &DataFile| file.location.as_ref().rsplit_once('/').map(|(directory, _)| directory.to_owned());
    let is_same = |one: &DataFile, other: &DataFile| {
        one.imported_at.or(other.imported_at).is_none() && directory(one) == directory(other)
    };
    let (mut batches, mut rows) = (Vec::<Vec<DataFile>>::new(), BATCH_ROWS_MIN);
    for together in files.chunk_by(is_same) {
        if rows >= BATCH_ROWS_MIN {
            (_, rows) = (batches.push(Vec::new()), 0);
        }
        rows += together.iter().map(rows_of).sum::<u64>();
        batches.last_mut().expect("one was added").extend_from_slice(together);
    }
    batches
}

/// An estimate, if the log does not say it.
fn rows_of(file: &DataFile) -> u64 {
    if file.rows > 0 { file.rows } else { file.bytes / 16 }
}

impl Scan {
    /// Summarizes one of the [`batches`].
    pub(crate) async fn run(
        self: &Arc<Self>,
        runtime: &Runtime,
        table: &OfflineTable,
        files: &[DataFile],
    ) -> Result<Scanned, Error> {
        let (file_stride, row_stride) = self.strides(files);
        let names: Vec<&str> = self
            .group
            .schema
            .features()
            .iter()
            .map(|feature| feature.name.as_str())
            .chain([PRINCIPAL, FEATURES])
            .collect();
        let (mut scanned, mut sample) = (Scanned::default(), Sample::default());
        for (index, file) in files.iter().enumerate() {
            let stride = index.is_multiple_of(file_stride).then_some(row_stride);
            let rows = self.count(table, file, stride, &mut scanned, &mut sample.rows).await?;
            if !rows.is_empty() {
                for batch in table.read_features(file, &names, Some(&rows)).await?.try_collect::<Vec<_>>().await? {
                    let patches = self.patches(&batch)?;
                    sample.batches.push((batch, patches));
                }
            }
        }
        if sample.rows.is_empty() {
            return Ok(scanned);
        }
        let scan = Arc::clone(self);
        compute(runtime, move || scan.add_sketches(sample, file_stride as u64 * row_stride, scanned)).await
    }

    fn patches(&self, batch: &RecordBatch) -> Result<Patches, Error> {
        Patches::read(&self.group, batch.column_by_name(FEATURES).map(AsRef::as_ref))
    }

    /// One in how many files is sampled, and one in how many of their rows. Both are powers of two.
    fn strides(&self, files: &[DataFile]) -> (usize, u64) {
        let rows: u64 = files.iter().map(rows_of).sum();
        let is_uniform =
            files.iter().all(|file| file.imported_at.is_none() && rows_of(file) <= rows / SAMPLED_FILES_MIN as u64);
        let most = if is_uniform { ((rows / DECODED_ROWS) as usize).min(files.len() / SAMPLED_FILES_MIN) } else { 1 };
        let file_stride = 1 << most.max(1).ilog2();
        let chosen = || files.iter().step_by(file_stride);
        let by_rows = chosen().map(rows_of).sum::<u64>().div_ceil(rows_max(self.group.schema.features().len()) as u64);
        let by_bytes = chosen().map(|file| file.bytes).sum::<u64>() / SAMPLE_BYTES_MAX;
        (file_stride, by_rows.max(by_bytes).next_power_of_two())
    }

    /// The feature and the condition that each expectation counts the violations of.
    fn conditions(&self) -> Vec<Option<(&Feature, &Condition)>> {
        let conditions = self.group.expectations.list.iter().map(|expectation| match &expectation.rule {
            Rule::Value { feature, condition, .. } => Some((self.group.schema.by_ordinal(*feature)?, condition)),
            Rule::NullShare(feature, _) => Some((self.group.schema.by_ordinal(*feature)?, &Condition::NotNull)),
            Rule::NewCategoryShare(..) | Rule::Freshness(_) | Rule::RecordAge(..) => None,
        });
        conditions.collect()
    }

    /// Counts the rows of a file. Returns the indexes of one in `stride` puts, and adds these puts to `sample`.
    async fn count<'a>(
        &'a self,
        table: &OfflineTable,
        file: &DataFile,
        stride: Option<u64>,
        scanned: &mut Scanned,
        sample: &mut Vec<SampledRow>,
    ) -> Result<Vec<usize>, Error> {
        let (conditions, seed) = (self.conditions(), xxh3_64(file.location.as_ref().as_bytes()));
        let names = conditions.iter().flatten().map(|(feature, _)| feature.name.as_str());
        let period_end = self.group.schedule.is_some().then_some(PERIOD_END);
        let names: Vec<&str> =
            names.chain([OPERATION, FEATURES]).chain(period_end).chain(self.reverted.columns(&self.group)).collect();
        let (mut batches, mut first, mut chosen) = (table.read_features(file, &names, None).await?, 0, Vec::new());
        while let Some(batch) = batches.try_next().await? {
            let column = |name: &str| batch.column_by_name(name).expect("it was requested");
            let [events, writes] =
                [EVENT_TIME, WRITE_TIME].map(|name| column(name).as_primitive::<TimestampMicrosecondType>());
            let with_column =
                |(feature, condition): (&Feature, &'a Condition)| (feature.ordinal, column(&feature.name), condition);
            let (checks, patches) =
                (Vec::from_iter(conditions.iter().map(|it| it.map(with_column))), self.patches(&batch)?);
            let (operations, reverted) =
                (column(OPERATION).as_string::<i32>(), self.reverted.select(&self.group, &batch)?);
            let rows = events.iter().zip(writes).zip(column(IS_DELETED).as_boolean()).enumerate();
            for (row, ((event_us, write_us), is_deleted)) in rows {
                let operation = operations.value(row);
                let is_no_event = operation == Operation::Expire.as_str() || Operation::names_restore(operation);
                // Without an event time, a row of another program is in no period. Joins report it.
                let Some(event_us) = event_us.filter(|_| !is_no_event) else { continue };
                if reverted[row] {
                    scanned.reverted_rows += 1;
                    continue;
                }
                let write_us = file.imported_at.map(|stamp| stamp.micros()).or(write_us).unwrap_or(0).min(self.now_us);
                let (hour, period) = (floor(event_us, HOUR_US), self.period_of(write_us));
                // A key that leaves a scheduled view counts as a delete.
                let has_left = period_end.is_some_and(|name| column(name).is_null(row));
                let put_us = (is_deleted != Some(true) && !has_left).then_some(event_us);
                count_event(scanned.by_event_time.entry(hour).or_default(), put_us, write_us);
                let summary = scanned.by_write_time.entry(period).or_default();
                count_event(summary, put_us, write_us);
                if put_us.is_none() {
                    continue;
                }
                summary.violations.resize(checks.len(), 0);
                summary.unjudged.resize(checks.len(), 0);
                for (rule, check) in checks.iter().enumerate() {
                    match check {
                        Some((feature, ..)) if !patches.sets(row, *feature) => summary.unjudged[rule] += 1,
                        Some((_, column, condition)) if !condition.holds(observed(column, row)) => {
                            summary.violations[rule] += 1;
                        }
                        _ => {}
                    }
                }
                if stride.is_some_and(|stride| draw(seed, (first + row) as u64) & (stride - 1) == 0) {
                    chosen.push(first + row);
                    let level_max = draw(!seed, (first + row) as u64).trailing_zeros();
                    sample.push(SampledRow {
                        time_us: put_us,
                        written_us: write_us,
                        level_max,
                        ..SampledRow::default()
                    });
                }
            }
            first += batch.num_rows();
        }
        Ok(chosen)
    }

    fn period_of(&self, write_us: i64) -> i64 {
        if write_us < self.horizon_us {
            return EARLIER;
        }
        let boundary = self.boundaries.iter().rfind(|boundary| **boundary <= write_us);
        floor(write_us, HOUR_US).max(self.horizon_us).max(boundary.copied().unwrap_or(EARLIER))
    }

    /// Adds the sketches of the sample, each of whose rows stands for `weight`, to the summaries of their periods.
    fn add_sketches(&self, mut sample: Sample, weight: u64, mut scanned: Scanned) -> Result<Scanned, Error> {
        let (mut by_hour, mut by_period) = (BTreeMap::<i64, Vec<usize>>::new(), BTreeMap::<i64, Vec<usize>>::new());
        for (index, row) in sample.rows.iter().enumerate() {
            by_hour.entry(floor(row.time_us(), HOUR_US)).or_default().push(index);
            by_period.entry(self.period_of(row.written_us)).or_default().push(index);
        }
        sample.identify_rows(&self.group, weight.ilog2())?;
        let is_kept = |row: &SampledRow| row.written_us >= self.keeps_rows_from_us;
        for feature in self.group.schema.features() {
            let values = sample.values(&self.group, feature);
            for (summaries, rows) in [(&mut scanned.by_event_time, &by_hour), (&mut scanned.by_write_time, &by_period)]
            {
                for (start, rows) in rows {
                    let sketch = sketch(rows.iter().filter_map(|row| values.get(*row)), weight)?;
                    add_sketch(summaries.entry(*start).or_default(), feature.ordinal, sketch);
                }
            }
            for (row, value) in sample.rows.iter_mut().zip(values).filter(|(row, _)| is_kept(row)) {
                row.values.resize_with(self.group.schema.ordinal_count(), SampledValue::default);
                row.values[usize::from(feature.ordinal.0)] = value;
            }
        }
        sample.rows.retain(is_kept);
        Ok(Scanned { kept_rows: sample.rows, ..scanned })
    }

    /// Bounds the kept rows. The period and principal with the most rows is thinned out first, so that a large load does not displace
    /// the small batch after it.
    pub(crate) fn thin_out(&self, rows: &mut Vec<SampledRow>) {
        rows.retain(|row| row.written_us >= self.keeps_rows_from_us);
        let (mut strata, mut count) = (BTreeMap::<_, Vec<_>>::new(), rows.len());
        for row in rows.drain(..) {
            // So many strata of principals at most, because there may be thousands of principals.
            strata
                .entry((self.period_of(row.written_us), xxh3_64(row.principal.as_bytes()) % 8))
                .or_default()
                .push(row);
        }
        while count > rows_max(self.group.schema.ordinal_count()) {
            let largest = strata.values_mut().max_by_key(|rows| rows.len()).expect("there are rows");
            let (before, level) = (largest.len(), 1 + largest.iter().map(|row| row.level).min().unwrap_or(0));
            largest.retain(|row| row.level_max >= level);
            largest.iter_mut().for_each(|row| row.level = row.level.max(level));
            count -= before - largest.len();
        }
        rows.extend(strata.into_values().flatten());
    }
}

impl Sample {
    /// Gives the rows their records, their principals and their level.
    fn identify_rows(&mut self, group: &FeatureGroup, level: u32) -> Result<(), Error> {
        let (identifier, mut rows) = (group.record_identifier_feature(), self.rows.iter_mut());
        for (batch, _) in &self.batches {
            let column = |name: &str| batch.column_by_name(name).expect("it was requested");
            let records = record_hashes(identifier.kind, column(&identifier.name))?;
            for ((record, principal), row) in
                records.into_iter().zip(column(PRINCIPAL).as_string::<i32>()).zip(&mut rows)
            {
                (row.record, row.principal) = (record, principal.unwrap_or_default().to_owned());
                (row.level, row.level_max) = (level, level + row.level_max);
            }
        }
        Ok(())
    }

    fn values(&self, group: &FeatureGroup, feature: &Feature) -> Vec<SampledValue> {
        let columns = self.batches.iter().filter_map(|(batch, it)| Some((batch.column_by_name(&feature.name)?, it)));
        let cells = columns.flat_map(|(column, it)| (0..column.len()).map(move |index| (column, it, index)));
        let values = cells.zip(&self.rows).map(|((column, patches, index), row)| match feature.ordinal {
            ordinal if !patches.sets(index, ordinal) => UNSET,
            ordinal if ordinal == group.record_identifier => sampled_key(row.record, observed(column, index)),
            ordinal if ordinal == group.event_time => sampled_event_time(row.time_us()),
            _ => sampled_at(column, index),
        });
        values.collect()
    }
}

/// Counts a put with this event time, or a delete.
fn count_event(summary: &mut Summary, put_us: Option<i64>, write_us: i64) {
    summary.puts += u64::from(put_us.is_some());
    summary.deletes += u64::from(put_us.is_none());
    summary.last_write_us = summary.last_write_us.max(write_us);
    summary.newest_event_us =
        summary.newest_event_us.max(put_us.map(|event_us| floor(event_us.min(write_us), 1_000_000)));
}
