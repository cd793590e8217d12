//! Writes any number of rows into sorted files of a table, one time directory each, within a bound of memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::{StreamExt, stream};
use granary_types::EventTime;
use object_store::ObjectStoreExt;
use object_store::path::Path;

use crate::blocking::run_blocking;
use crate::parquet_file::{HOUR_MICROS, directory};
use crate::sorted_file::{RowKey, encode_sorted, row_keys};
use crate::table::layout::{file_name, file_path};
use crate::{Error, OfflineTable, WrittenFile};

/// The most bytes of columns in one file, which compression makes about 128 MiB or less.
const FILE_COLUMN_BYTES: usize = 512 << 20;

/// A writer of files that are in no version of the table until they are committed.
#[derive(Debug)]
pub(crate) struct FileWriter {
    table: OfflineTable,
    /// All have the same columns.
    buffered: Vec<RecordBatch>,
    buffered_bytes: usize,
    buffered_bytes_max: usize,
    pub(crate) files: Vec<WrittenFile>,
}

impl FileWriter {
    /// Needs about `memory_bytes`: half for the rows, and the rest for their keys and the encoded files.
    pub(crate) fn new(table: &OfflineTable, memory_bytes: usize) -> Self {
        let (buffered, files) = (Vec::new(), Vec::new());
        Self { table: table.clone(), buffered, buffered_bytes: 0, buffered_bytes_max: memory_bytes / 2, files }
    }

    /// Adds rows that have the group's columns, and perhaps others after them.
    pub(crate) async fn write(&mut self, rows: RecordBatch) -> Result<(), Error> {
        let has_other_columns = self.buffered.first().is_some_and(|first| first.schema() != rows.schema());
        if has_other_columns || self.buffered_bytes >= self.buffered_bytes_max {
            self.flush().await?;
        }
        self.buffered_bytes += used_bytes(&rows);
        self.buffered.push(rows);
        Ok(())
    }

    /// Writes the buffered rows.
    pub(crate) async fn flush(&mut self) -> Result<(), Error> {
        let (batches, group) = (Arc::new(std::mem::take(&mut self.buffered)), Arc::clone(self.table.group()));
        let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
        let rows_max = rows.div_ceil(std::mem::take(&mut self.buffered_bytes) / FILE_COLUMN_BYTES + 1).max(1);
        let own = Arc::clone(&batches);
        let by_directory = run_blocking(move || {
            let mut by_hour: BTreeMap<i64, Vec<RowKey>> = BTreeMap::new();
            for key in row_keys(&group, &own)? {
                by_hour.entry(key.micros.div_euclid(HOUR_MICROS)).or_default().push(key);
            }
            let mut by_directory: BTreeMap<String, Vec<RowKey>> = BTreeMap::new();
            for keys in by_hour.into_values() {
                let time = EventTime::from_micros(keys[0].micros);
                let time = time.map_err(|error| Error::TableMismatch { group: group.id, reason: error.message })?;
                by_directory.entry(directory(&group, time)).or_default().extend(keys);
            }
            Ok(by_directory)
        });
        let mut writes = Vec::new();
        for (directory, keys) in by_directory.await? {
            for keys in keys.chunks(rows_max) {
                writes.push(self.table.write_sorted(directory.clone(), Arc::clone(&batches), keys.to_vec()));
            }
        }
        let in_flight = self.table.warehouse.settings().files_in_flight.max(1);
        let written: Vec<_> = stream::iter(writes).buffer_unordered(in_flight).collect().await;
        let (files, failed): (Vec<_>, Vec<_>) = written.into_iter().partition(Result::is_ok);
        self.files.extend(files.into_iter().flatten());
        failed.into_iter().try_for_each(|failed| failed.map(drop))
    }
}

/// The bytes of a batch. Columns that were decoded from one message share its buffer, so only their parts count.
fn used_bytes(rows: &RecordBatch) -> usize {
    let columns = rows.columns().iter();
    columns.map(|column| column.to_data().get_slice_memory_size().unwrap_or(column.get_array_memory_size())).sum()
}

impl OfflineTable {
    /// Writes the rows with these keys, at least one, into a new file of a time directory.
    pub(crate) async fn write_sorted(
        &self,
        directory: String,
        batches: Arc<Vec<RecordBatch>>,
        keys: Vec<RowKey>,
    ) -> Result<WrittenFile, Error> {
        let (group, level) = (Arc::clone(&self.group), self.warehouse.settings().compression_level);
        let file = run_blocking(move || encode_sorted(&group, &batches, keys, level)).await?;
        let runtime = self.warehouse.runtime();
        let random = runtime.random_id();
        let written = WrittenFile {
            path: file_path(&self.group, &directory, &file_name(file.latest, random), random),
            size: file.bytes.len() as u64,
            rows: file.rows,
            earliest: file.earliest,
            latest: file.latest,
            latest_stamp: file.latest_stamp,
            stats: file.statistics.to_json(),
            written_at_ms: runtime.now_millis(),
        };
        self.delta.object_store().put(&Path::from(written.path.as_str()), file.bytes.into()).await?;
        Ok(written)
    }

    /// Deletes files that were certainly not committed. If that fails, they are orphans for a vacuum.
    pub(crate) async fn discard(&self, files: Vec<WrittenFile>) {
        if let Err(error) = self.delete_all(files.into_iter().map(|file| Path::from(file.path)).collect()).await {
            tracing::warn!(%error, table = %self.url(), "delete files that were not committed");
        }
    }

    /// Deletes objects below the table. Some may not exist.
    pub(crate) async fn delete_all(&self, paths: Vec<Path>) -> Result<(), Error> {
        let mut deletions = self.delta.object_store().delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(deleted) = deletions.next().await {
            match deleted {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
