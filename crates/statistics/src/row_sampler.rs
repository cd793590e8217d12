//! Samples a stream of rows uniformly, in bounded memory.

use std::sync::Arc;

use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use granary_proto::internal::{RowSample, SampledRow};
use granary_types::{FeatureGroup, FeatureOrdinal};

use crate::Error;
use crate::patches::Patches;
use crate::sample::{UNSET, draw, observed, record_hashes, rows_max, sampled_at, sampled_key};

/// Samples some features of a group.
#[derive(Debug)]
pub struct RowSampler {
    group: Arc<FeatureGroup>,
    features: Vec<FeatureOrdinal>,
    /// Its level rises whenever it is full.
    sample: RowSample,
}

impl RowSampler {
    /// An empty sample.
    pub fn new(group: &Arc<FeatureGroup>, features: Vec<FeatureOrdinal>) -> Self {
        let sample = RowSample { ordinals: features.iter().map(|it| it.0.into()).collect(), ..RowSample::default() };
        Self { group: Arc::clone(group), features, sample }
    }

    /// Adds rows: their record identifiers, their times in microseconds since the Unix epoch, and a column for each feature.
    /// Rows of a table also have `named`, their column [`granary_offline_store::FEATURES`].
    ///
    /// # Errors
    /// [`Error::Table`] for identifiers that have no text.
    pub fn push(
        &mut self,
        keys: &ArrayRef,
        times_us: impl Iterator<Item = Option<i64>>,
        columns: &[ArrayRef],
        named: Option<&ArrayRef>,
    ) -> Result<(), Error> {
        let patches = Patches::read(&self.group, named.map(AsRef::as_ref))?;
        let RowSample { rows, level, sampled, .. } = &mut self.sample;
        let first = std::mem::replace(rows, *rows + keys.len() as u64);
        let drawn =
            (0_u32..).zip(times_us).map(|(row, time)| (row, time, draw(0, first + u64::from(row)).trailing_zeros()));
        let drawn: Vec<_> = drawn.filter(|(.., level_max)| level_max >= level).collect();
        let drawn_keys = take(keys, &drawn.iter().map(|(row, ..)| *row).collect::<UInt32Array>(), None)?;
        let records = record_hashes(self.group.record_identifier_feature().kind, &drawn_keys)?;
        for ((row, time_us, level_max), record) in drawn.into_iter().zip(records) {
            if level_max < *level {
                continue;
            }
            let value = |(feature, column): (&FeatureOrdinal, &ArrayRef)| match self.group.is_key(*feature) {
                true => sampled_key(record, observed(column, row as usize)),
                false if patches.sets(row as usize, *feature) => sampled_at(column, row as usize),
                false => UNSET,
            };
            let (time_us, values) = (
                time_us.filter(|_| keys.is_valid(row as usize)),
                self.features.iter().zip(columns).map(value).collect(),
            );
            sampled.push(SampledRow { time_us, record, level_max, values, ..SampledRow::default() });
            if sampled.len() > rows_max(columns.len()) {
                *level += 1;
                sampled.retain(|row| row.level_max >= *level);
            }
        }
        Ok(())
    }

    /// The sample, in the order of the times.
    pub fn finish(mut self) -> RowSample {
        self.sample.sampled.sort_by_key(|row| row.time_us);
        self.sample
    }
}
