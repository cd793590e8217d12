//! Joins a spilled spine in the order of the record identifier, and returns the features in the order of the spine.
//!
//! 1. The keys and cut-offs are distributed to [`KeyRanges`] in a temporary file (an external distribution sort).
//! 2. They are joined block by block, one range after the other. A block then has neighbouring keys, and reads only
//!    their part of each sorted file. The features go to a second file, in the same order.
//! 3. The spine is read again. Each range has kept the order of the spine, so a row's features are the next ones of its
//!    range.

use std::mem::take;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::{cast, concat_batches, interleave_record_batch, take_record_batch};
use arrow::datatypes::{Field, Schema, SchemaRef};
use futures::TryStreamExt;

use super::blocks::BlockJoin;
use super::history::History;
use super::key_ranges::KeyRanges;
use super::spill::{IndexedFile, IndexedWriter, SequentialFile};
use super::spine::{batch_bytes, column_indexes, plain_type};
use super::spine_reader::SpineReader;
use crate::Error;

/// Each block reads the two ranges at its ends in whole. With many ranges, that adds little.
const RANGES_MIN: usize = 16;
const RANGES_MAX: usize = 256;
/// There are as many ranges as batches of this size fit into memory while the features are read back.
const FEATURE_BATCH_BYTES: usize = 128 << 10;
/// The most keys and cut-offs that are collected before they are written.
const DISTRIBUTED_BYTES_MAX: usize = 32 << 20;
/// The approximate memory of a slice of a batch, without its values.
const SLICE_BYTES: usize = 320;

/// The limits of a [`SortedJoin`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// The memory for the features while they are read back.
    pub(super) memory_bytes: usize,
    /// The size of its temporary files together.
    pub(super) spill_bytes: usize,
}

/// The features of some histories with the same key column, for all rows of a spine.
pub(super) struct SortedJoin {
    ranges: KeyRanges,
    features: IndexedFile,
    /// The next features of each range.
    cursors: Vec<Cursor>,
    /// The size of the largest batch of features.
    batch_bytes_max: usize,
}

/// A position in the file of features.
struct Cursor {
    batch: Option<RecordBatch>,
    row: usize,
    /// The indexes of the range's further batches.
    next_batches: std::vec::IntoIter<usize>,
}

impl SortedJoin {
    /// Joins `histories`, which have the same lookups, to a spine with the columns `schema`.
    ///
    /// # Errors
    /// `Overloaded` if memory or temporary files do not suffice; those of joining a block.
    pub(super) async fn run(
        blocks: &mut BlockJoin<'_>,
        (spine, schema): (&SequentialFile, &Schema),
        histories: &[History],
        limits: Limits,
    ) -> Result<Self, Error> {
        let count = (limits.memory_bytes / FEATURE_BATCH_BYTES).clamp(RANGES_MIN, RANGES_MAX);
        let ranges = KeyRanges::sample(spine, &histories[0], count).await?;
        let columns = LookupColumns::of(schema, [&histories[0].spec.key_column, &blocks.plan.cut_off_column])?;
        let (lookups, runs) = distribute(blocks, spine, &columns, &ranges, limits.spill_bytes).await?;

        let schema = feature_schema(histories)?;
        let spill_bytes = limits.spill_bytes.saturating_sub(lookups.bytes());
        let mut features = FeatureWriter {
            file: IndexedWriter::create(&blocks.plan.session, &schema, spill_bytes)?,
            missing_rows: runs.iter().map(|range| range.rows).collect(),
            batches: vec![Vec::new(); runs.len()],
            range: 0,
            batch_bytes_target: limits.memory_bytes / count,
            batch_bytes_max: 0,
        };
        let indexes = runs.into_iter().flat_map(|range| range.batches).collect();
        let mut sorted = SpineReader::new(Arc::clone(&columns.schema), lookups.into_batches(indexes));
        while let Some(block) = blocks.next(&mut sorted, histories).await? {
            for joined in block.columns()? {
                features
                    .write(&RecordBatch::try_new(Arc::clone(&schema), joined?.split_off(columns.indexes.len()))?)?;
                tokio::task::yield_now().await;
            }
        }
        let cursor = |batches: Vec<usize>| Cursor { batch: None, row: 0, next_batches: batches.into_iter() };
        let (cursors, batch_bytes_max) = (features.batches.into_iter().map(cursor).collect(), features.batch_bytes_max);
        Ok(Self { ranges, features: features.file.finish()?, cursors, batch_bytes_max })
    }

    /// The size of the file of features.
    pub(super) fn spilled_bytes(&self) -> usize {
        self.features.bytes()
    }

    /// The memory that [`Self::next_features`] holds.
    pub(super) fn memory_bytes(&self) -> usize {
        (self.cursors.len() * self.batch_bytes_max).min(self.features.bytes())
    }

    /// The features of the next rows of the spine, which are at least one.
    pub(super) fn next_features(&mut self, rows: &RecordBatch) -> Result<RecordBatch, Error> {
        let (mut sources, mut indexes) = (Vec::new(), Vec::with_capacity(rows.num_rows()));
        // For each range, where its present batch is among the sources.
        let mut source_of = vec![None; self.cursors.len()];
        for range in self.ranges.of_rows(rows)? {
            let cursor = &mut self.cursors[range];
            if cursor.batch.as_ref().is_none_or(|batch| cursor.row == batch.num_rows()) {
                let next = cursor.next_batches.next().expect("a range has features for each of its rows");
                (cursor.batch, cursor.row, source_of[range]) = (Some(self.features.read(next)?), 0, None);
            }
            let source = *source_of[range].get_or_insert_with(|| {
                sources.extend(cursor.batch.clone());
                sources.len() - 1
            });
            indexes.push((source, cursor.row));
            cursor.row += 1;
        }
        Ok(interleave_record_batch(&sources.iter().collect::<Vec<_>>(), &indexes)?)
    }
}

fn feature_schema(histories: &[History]) -> Result<SchemaRef, Error> {
    let mut fields = Vec::new();
    for history in histories {
        fields.extend_from_slice(history.output_schema()?.fields());
    }
    Ok(Arc::new(Schema::new(fields)))
}

/// The columns of a spine that a join needs: the key and the cut-off, which may be the same.
struct LookupColumns {
    indexes: Vec<usize>,
    schema: SchemaRef,
}

impl LookupColumns {
    fn of(spine: &Schema, names: [&str; 2]) -> Result<Self, Error> {
        let mut indexes = column_indexes("the spine", spine, names.into_iter())?;
        indexes.dedup();
        let plain = |index: &usize| {
            let field = spine.field(*index);
            Field::new(field.name(), plain_type(field.data_type()).unwrap_or(field.data_type().clone()), true)
        };
        Ok(Self { schema: Arc::new(Schema::new(indexes.iter().map(plain).collect::<Vec<_>>())), indexes })
    }

    fn project(&self, rows: &RecordBatch) -> Result<RecordBatch, Error> {
        let columns = self.indexes.iter().zip(self.schema.fields());
        let columns = columns.map(|(index, field)| cast(rows.column(*index), field.data_type()));
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns.collect::<Result<_, _>>()?)?)
    }
}

/// The keys and cut-offs of one range, in the order of the spine.
#[derive(Default, Clone)]
struct Run {
    rows: usize,
    /// The indexes of its batches in the file.
    batches: Vec<usize>,
    /// The rows after these.
    unwritten: Vec<RecordBatch>,
}

/// Writes the keys and cut-offs of a spine to a file, in batches of one range each.
async fn distribute(
    blocks: &mut BlockJoin<'_>,
    spine: &SequentialFile,
    columns: &LookupColumns,
    ranges: &KeyRanges,
    spill_bytes: usize,
) -> Result<(IndexedFile, Vec<Run>), Error> {
    let bytes_max = (blocks.plan.budget_bytes() / 8).min(DISTRIBUTED_BYTES_MAX);
    // The rows of a range are copied when they are written.
    blocks.reserve(2 * bytes_max)?;
    let mut file = IndexedWriter::create(&blocks.plan.session, &columns.schema, spill_bytes)?;
    let (mut runs, mut bytes, mut batches) = (vec![Run::default(); ranges.count()], 0, spine.read()?);
    while let Some(batch) = batches.try_next().await? {
        let range_of = ranges.of_rows(&batch)?;
        let mut order: Vec<u32> = (0..).take(batch.num_rows()).collect();
        // It must be a stable sort.
        order.sort_by_key(|row| range_of[*row as usize]);
        let sorted = take_record_batch(&columns.project(&batch)?, &UInt32Array::from(order.clone()))?;
        let mut offset = 0;
        for rows in order.chunk_by(|one, other| range_of[*one as usize] == range_of[*other as usize]) {
            runs[range_of[rows[0] as usize]].unwritten.push(sorted.slice(offset, rows.len()));
            (offset, bytes) = (offset + rows.len(), bytes + SLICE_BYTES);
        }
        bytes += batch_bytes(&sorted);
        if bytes >= bytes_max {
            write_runs(&mut file, &mut runs)?;
            bytes = 0;
        }
    }
    write_runs(&mut file, &mut runs)?;
    Ok((file.finish()?, runs))
}

fn write_runs(file: &mut IndexedWriter, runs: &mut [Run]) -> Result<(), Error> {
    for run in runs {
        let slices = take(&mut run.unwritten);
        let Some(first) = slices.first() else { continue };
        let batch = concat_batches(first.schema_ref(), &slices)?;
        run.batches.push(file.write(&batch)?);
        run.rows += batch.num_rows();
    }
    Ok(())
}

/// Writes the features of one range after the other, in small batches of one range each.
struct FeatureWriter {
    file: IndexedWriter,
    /// For each range, the number of rows that are still to come, and the indexes of its batches.
    missing_rows: Vec<usize>,
    batches: Vec<Vec<usize>>,
    range: usize,
    batch_bytes_target: usize,
    batch_bytes_max: usize,
}

impl FeatureWriter {
    fn write(&mut self, features: &RecordBatch) -> Result<(), Error> {
        let step = features.num_rows().div_ceil(batch_bytes(features) / self.batch_bytes_target.max(1) + 1);
        let mut offset = 0;
        while offset < features.num_rows() {
            while self.missing_rows[self.range] == 0 {
                self.range += 1;
            }
            let batch =
                features.slice(offset, step.min(features.num_rows() - offset).min(self.missing_rows[self.range]));
            self.batches[self.range].push(self.file.write(&batch)?);
            self.batch_bytes_max = self.batch_bytes_max.max(batch_bytes(&batch));
            self.missing_rows[self.range] -= batch.num_rows();
            offset += batch.num_rows();
        }
        Ok(())
    }
}
