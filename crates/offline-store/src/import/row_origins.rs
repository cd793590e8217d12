//! Finds for each row of a rewritten file the imported file that it came from.
//!
//! A row belongs to a row of an origin with the same features. If there is none, because an `UPDATE` has changed the row,
//! it belongs to the last origin with a row of the same record and event time, or else to the origin of a row that differs only in its
//! event time. The search needs memory for the rows of the rewritten file only.
//!
//! If an `UPDATE` may have changed rows of which one corrects another, nothing tells which row is the correction: even equal features
//! may have been swapped. Such rows, and changed rows without any origin, get the operation [`UNORDERED`], which joins refuse.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, StringArray};
use arrow::compute::filter_record_batch;
use arrow::row::{RowConverter, SortField};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::FeatureGroup;

use super::rewritten_files::Origin;
use crate::file_tags::import_ttl;
use crate::table_file::{TableFile, complete};
use crate::{EVENT_TIME, Error, IS_DELETED, OPERATION, OfflineTable, UNORDERED, WRITE_TIME};

/// Stands for the origin of a row whose order among the rows of its record and event time is lost.
const NO_ORDER: u32 = u32::MAX;

/// The hashes of an imported row.
#[derive(Clone, Copy, Default)]
struct Hashes {
    /// Of the record identifier and the event time.
    event: u64,
    /// Of all features but the event time, and of `is_deleted` and `write_time`.
    values: u64,
}

/// The first and the last of some origins.
type OriginRange = Option<(u32, u32)>;

fn extend(range: &mut OriginRange, origin: u32) {
    *range = Some((range.map_or(origin, |(first, _)| first), origin));
}

/// What is known about a row of the rewritten file.
#[derive(Clone, Copy)]
struct Row {
    hashes: Hashes,
    /// An index of the origins.
    origin: Option<u32>,
}

/// The imported rows of a rewritten file that have the same record and event time.
#[derive(Default)]
struct EventRows {
    /// The indexes of the rows without an exact match in an origin, and with such a match.
    open: Vec<usize>,
    matched: Vec<usize>,
    /// Whether a row has no write time of its own.
    needs_origin: bool,
    /// Whether a row is new in a `MERGE` or a write, and so later than the others.
    has_new_row: bool,
    /// The origins with a row of this record and event time.
    origins: OriginRange,
}

/// The rows of a rewritten file.
#[derive(Default)]
struct Rows {
    hasher: ahash::RandomState,
    rows: Vec<Row>,
    /// By the hash of record and event time.
    by_event: HashMap<u64, EventRows, ahash::RandomState>,
    /// By [`Hashes::values`]: the origins with such a row at an event time that the rewritten file lacks.
    moved_from: HashMap<u64, OriginRange, ahash::RandomState>,
}

impl OfflineTable {
    /// As [`Self::read_rows`], where each imported row gets the import stamp and the time to live of its origin.
    pub(crate) async fn read_mixed_rows(
        &self,
        file: &TableFile,
        origins: Arc<[Origin]>,
    ) -> Result<BoxStream<'static, Result<RecordBatch, Error>>, Error> {
        let (of_rows, group, mut first) = (self.origins_of_rows(file, &origins).await?, Arc::clone(&self.group), 0);
        let parts = self.read_rows(file, &Arc::default()).await?.map_ok(move |batch| {
            let of_batch = &of_rows[first..][..batch.num_rows()];
            first += batch.num_rows();
            let mut present = of_batch.to_vec();
            present.sort_unstable();
            present.dedup();
            let part = |index: u32| {
                let Origin { file, imported_at, .. } =
                    origins.get(index as usize).unwrap_or(&origins[origins.len() - 1]);
                let is_of_origin: BooleanArray = of_batch.iter().map(|origin| Some(*origin == index)).collect();
                let rows = filter_record_batch(&batch, &is_of_origin)?;
                let rows = complete(&group, &rows, Some(*imported_at), import_ttl(file.ttl_tag, &group), |_| true)?;
                if index == NO_ORDER { as_unordered(&rows) } else { Ok(rows) }
            };
            stream::iter(present.into_iter().map(part).collect::<Vec<_>>())
        });
        Ok(parts.try_flatten().boxed())
    }

    /// The index of each row's origin. Rows that no origin has belong to the last origin that no longer exists, or else
    /// to the last origin.
    async fn origins_of_rows(&self, file: &TableFile, origins: &[Origin]) -> Result<Vec<u32>, Error> {
        let (mut rows, mut fallback) = (Rows::default(), None);
        let mut batches = self.read_rows(file, &Arc::default()).await?;
        while let Some(batch) = batches.try_next().await? {
            rows.add(&self.group, &batch)?;
        }
        for (index, origin) in (0..).zip(origins) {
            // The rows of a deleted origin would count as new.
            if origin.is_rewrite && fallback.is_some() {
                continue;
            }
            let mut batches = match self.read_rows(&origin.file, &Arc::default()).await {
                Err(Error::FileMissing { .. } | Error::TableMismatch { .. }) => {
                    tracing::warn!(table = %self.url(), "an imported file was deleted right after its rewrite");
                    fallback = Some(index);
                    continue;
                }
                batches => batches?,
            };
            while let Some(batch) = batches.try_next().await? {
                rows.assign(&self.group, &batch, index, origin.is_rewrite)?;
            }
        }
        let is_updated = origins.iter().any(|origin| origin.is_updated);
        if is_updated && origins.len() > 1 && fallback.is_none() {
            rows.assign_moved();
        }
        rows.mark_unordered(is_updated);
        let fallback = fallback.unwrap_or(origins.len() as u32 - 1);
        Ok(rows.rows.iter().map(|row| row.origin.unwrap_or(fallback)).collect())
    }
}

fn as_unordered(rows: &RecordBatch) -> Result<RecordBatch, Error> {
    let mut columns = rows.columns().to_vec();
    columns[rows.schema_ref().index_of(OPERATION)?] = Arc::new(StringArray::from(vec![UNORDERED; rows.num_rows()]));
    Ok(RecordBatch::try_new(rows.schema(), columns)?)
}

impl Rows {
    fn add(&mut self, group: &FeatureGroup, batch: &RecordBatch) -> Result<(), Error> {
        let write_times = batch.column_by_name(WRITE_TIME).expect("the rows have all columns");
        for (row, hashes) in self.hashes(group, batch)?.into_iter().enumerate() {
            if let Some(hashes) = hashes {
                let event = self.by_event.entry(hashes.event).or_default();
                event.open.push(self.rows.len());
                event.needs_origin |= write_times.is_null(row);
                self.moved_from.insert(hashes.values, None);
            }
            self.rows.push(Row { hashes: hashes.unwrap_or_default(), origin: None });
        }
        Ok(())
    }

    /// Gives the rows that match a batch of an origin the index of that origin.
    fn assign(
        &mut self,
        group: &FeatureGroup,
        batch: &RecordBatch,
        origin: u32,
        is_rewrite: bool,
    ) -> Result<(), Error> {
        for hashes in self.hashes(group, batch)?.into_iter().flatten() {
            let Some(event) = self.by_event.get_mut(&hashes.event) else {
                self.moved_from.entry(hashes.values).and_modify(|origins| extend(origins, origin));
                continue;
            };
            if is_rewrite && event.open.is_empty() {
                continue;
            }
            extend(&mut event.origins, origin);
            event.open.iter().for_each(|row| self.rows[*row].origin = Some(origin));
            let exact = event.open.iter().position(|row| self.rows[*row].hashes.values == hashes.values);
            event.has_new_row |= is_rewrite && exact.is_some();
            event.matched.extend(exact.map(|exact| event.open.swap_remove(exact)));
        }
        Ok(())
    }

    /// Finds the origins of rows whose record and event time no origin has, because an `UPDATE` has changed them.
    fn assign_moved(&mut self) {
        for event in self.by_event.values().filter(|event| event.origins.is_none()) {
            for row in &event.open {
                let only = self.moved_from[&self.rows[*row].hashes.values].filter(|(first, last)| first == last);
                self.rows[*row].origin = only.map(|(origin, _)| origin).or(event.needs_origin.then_some(NO_ORDER));
            }
        }
    }

    /// Gives up the origins of rows that compete with other rows and may have been changed. Their matches may be coincidences.
    fn mark_unordered(&mut self, is_updated: bool) {
        let may_be_changed = |event: &EventRows| !event.open.is_empty() || is_updated && !event.has_new_row;
        for event in self.by_event.values().filter(|event| event.needs_origin && may_be_changed(event)) {
            let rows = || event.open.iter().chain(&event.matched).copied();
            let values = || rows().map(|row| self.rows[row].hashes.values);
            let differ = values().min() != values().max();
            let is_unordered = match event.origins {
                // The rewrite may have put the other rows into another file.
                Some((first, last)) => first != last && (differ || rows().count() == 1),
                None => differ,
            };
            if is_unordered {
                rows().for_each(|row| self.rows[row].origin = Some(NO_ORDER));
            }
        }
    }

    /// The hashes of each row; `None` for a row that Granary has written.
    fn hashes(&self, group: &FeatureGroup, batch: &RecordBatch) -> Result<Vec<Option<Hashes>>, Error> {
        let hash_rows = |columns: &[ArrayRef]| {
            let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
            let rows = RowConverter::new(fields)?.convert_columns(columns)?;
            Ok::<Vec<u64>, Error>(rows.iter().map(|row| self.hasher.hash_one(row)).collect())
        };
        let mut features = batch.columns()[..group.schema.features().len()].to_vec();
        let event =
            [group.record_identifier, group.event_time].map(|it| Arc::clone(&features[group.schema.index_of(it)]));
        let column = |name| Arc::clone(batch.column_by_name(name).expect("the rows have all columns"));
        features.remove(group.schema.index_of(group.event_time));
        features.extend([IS_DELETED, WRITE_TIME].map(column));
        let own = column(EVENT_TIME);
        let hashes = hash_rows(&event)?.into_iter().zip(hash_rows(&features)?).enumerate();
        Ok(hashes.map(|(row, (event, values))| own.is_null(row).then_some(Hashes { event, values })).collect())
    }
}
