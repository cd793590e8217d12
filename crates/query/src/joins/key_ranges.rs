//! A range partitioner: splits the keys of a spine into ranges with about equally many rows, by the quantiles of a sample.
//!
//! The ranges only decide how fast a join is. Any function of the key would give the same result.

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::take;
use arrow::row::{OwnedRow, RowConverter, SortField};
use futures::TryStreamExt;
use xxhash_rust::xxh3::xxh3_64;

use super::history::History;
use super::key_index::KeyIndex;
use super::spill::SequentialFile;
use super::spine::column_index;
use crate::Error;

/// The size of the sample for each range.
const SAMPLED_KEYS_PER_RANGE: u64 = 32;
/// Longer keys are left out of the sample, which bounds its memory.
const SAMPLED_KEY_BYTES_MAX: usize = 1_024;

/// Ranges of record identifiers, numbered in their order.
pub(super) struct KeyRanges {
    column: String,
    /// Converts keys to identifiers. It stays empty.
    keys: KeyIndex,
    converter: RowConverter,
    /// The first identifier of each range but the first.
    bounds: Vec<OwnedRow>,
}

impl KeyRanges {
    /// Finds at most `count` ranges for the keys by which a spine is joined with a history.
    ///
    /// # Errors
    /// `Invalid` for the type of the keys; those of reading the file.
    pub(super) async fn sample(spine: &SequentialFile, history: &History, count: usize) -> Result<Self, Error> {
        let keys = KeyIndex::new(&history.identifier)?;
        let converter = RowConverter::new(vec![SortField::new(keys.kind().clone())])?;
        let mut ranges = Self { column: history.spec.key_column.clone(), keys, converter, bounds: Vec::new() };
        // Rows are chosen by a hash of their number, because the keys of a spine may repeat at fixed distances.
        let hash_max = (u64::MAX / spine.rows.max(1) as u64).saturating_mul(SAMPLED_KEYS_PER_RANGE * count as u64);
        let (mut sample, mut batches, mut numbers) = (Vec::new(), spine.read()?, 0_u64..);
        while let Some(batch) = batches.try_next().await? {
            let rows = (0..).take(batch.num_rows()).zip(&mut numbers);
            let chosen = rows.filter(|(_, number)| xxh3_64(&number.to_le_bytes()) <= hash_max).map(|(row, _)| row);
            let identifiers = take(&ranges.identifiers(&batch)?, &UInt32Array::from_iter_values(chosen), None)?;
            let keys = ranges.converter.convert_columns(&[identifiers])?;
            sample.extend(keys.iter().filter(|key| key.data().len() <= SAMPLED_KEY_BYTES_MAX).map(|key| key.owned()));
        }
        sample.sort_unstable();
        ranges.bounds = (1..count).filter_map(|range| sample.get(range * sample.len() / count).cloned()).collect();
        ranges.bounds.dedup();
        Ok(ranges)
    }

    pub(super) fn count(&self) -> usize {
        self.bounds.len() + 1
    }

    /// The range of each row of the spine.
    pub(super) fn of_rows(&self, batch: &RecordBatch) -> Result<Vec<usize>, Error> {
        let keys = self.converter.convert_columns(&[self.identifiers(batch)?])?;
        Ok(keys.iter().map(|key| self.bounds.partition_point(|bound| bound.row() <= key)).collect())
    }

    fn identifiers(&self, batch: &RecordBatch) -> Result<ArrayRef, Error> {
        let schema = batch.schema_ref();
        let index = column_index("the spine", schema, &self.column)?;
        Ok(self.keys.identifiers(schema.field(index).name(), batch.column(index))?)
    }
}
