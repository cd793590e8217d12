//! Writes any number of rows into sorted files of a table, one time directory each, within a bound of memory.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem::take;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::RemoteHandle;
use futures::{StreamExt, stream};
use granary_types::{EventTime, FeatureGroup};
use object_store::ObjectStoreExt;
use object_store::path::Path;

use crate::blocking::{run_blocking, spawn};
use crate::layout::{file_name, file_path};
use crate::parquet_file::{HOUR_MICROS, directory};
use crate::sorted_file::{Constants, RowKey, Rows, encode_sorted, presort, row_keys};
use crate::{Error, OfflineTable, WrittenFile};

/// The most bytes of columns in one file, which compression makes about 128 MiB or less.
const FILE_COLUMN_BYTES: usize = 512 << 20;

/// The files that a flush has written, also if others have failed.
type Flushed = Vec<Result<WrittenFile, Error>>;

/// A writer of files that are in no version of the table until they are committed.
#[derive(Debug)]
pub(crate) struct FileWriter {
    table: OfflineTable,
    /// All have the same columns.
    buffered: Vec<RecordBatch>,
    buffered_bytes: usize,
    buffered_bytes_max: usize,
    /// Those of a load, for which more rows are taken while the previous ones are written.
    constants: Option<Constants>,
    /// Whether nothing is done in parallel.
    pub(crate) is_serial: bool,
    flushing: Option<RemoteHandle<Flushed>>,
    pub(crate) files: Vec<WrittenFile>,
}

impl FileWriter {
    /// Needs about `memory_bytes`: half for the rows, and the rest for their keys and the encoded files.
    pub(crate) fn new(table: &OfflineTable, memory_bytes: usize) -> Self {
        Self {
            table: table.clone(),
            buffered: Vec::new(),
            buffered_bytes: 0,
            buffered_bytes_max: memory_bytes / 2,
            constants: None,
            is_serial: false,
            flushing: None,
            files: Vec::new(),
        }
    }

    /// A writer whose rows lack the columns of `constants`. It takes more rows while it writes, so each part gets a third.
    pub(crate) fn for_load(table: &OfflineTable, memory_bytes: usize, constants: Constants) -> Self {
        Self { buffered_bytes_max: memory_bytes / 3, constants: Some(constants), ..Self::new(table, memory_bytes) }
    }

    /// Adds rows that have the group's columns, and perhaps others after them.
    pub(crate) async fn write(&mut self, rows: RecordBatch) -> Result<(), Error> {
        let has_other_columns = self.buffered.first().is_some_and(|first| first.schema() != rows.schema());
        if has_other_columns || self.buffered_bytes >= self.buffered_bytes_max {
            if self.constants.is_some() && !self.is_serial { self.start_flush().await? } else { self.flush().await? }
        }
        let rows = if self.constants.is_some() { presort(self.table.group(), &rows)? } else { rows };
        self.buffered_bytes += used_bytes(&rows);
        self.buffered.push(rows);
        Ok(())
    }

    /// Writes the buffered rows, and waits for all files.
    pub(crate) async fn flush(&mut self) -> Result<(), Error> {
        self.start_flush().await?;
        self.finish_flush().await
    }

    async fn start_flush(&mut self) -> Result<(), Error> {
        self.finish_flush().await?;
        let (table, batches, bytes) = (self.table.clone(), take(&mut self.buffered), take(&mut self.buffered_bytes));
        let rows = Rows { batches, constants: self.constants.clone(), is_serial: self.is_serial };
        self.flushing = Some(spawn(write_files(table, Arc::new(rows), bytes)));
        Ok(())
    }

    /// Waits for the files that are being written, and adds them to `files`.
    pub(crate) async fn finish_flush(&mut self) -> Result<(), Error> {
        let Some(flushing) = self.flushing.take() else { return Ok(()) };
        let (files, failed): (Vec<_>, Vec<_>) = flushing.await.into_iter().partition(Result::is_ok);
        self.files.extend(files.into_iter().flatten());
        failed.into_iter().try_for_each(|failed| failed.map(drop))
    }
}

async fn write_files(table: OfflineTable, rows: Arc<Rows>, bytes: usize) -> Flushed {
    let count: usize = rows.batches.iter().map(RecordBatch::num_rows).sum();
    let rows_max = count.div_ceil(bytes / FILE_COLUMN_BYTES + 1).max(1);
    let (group, own) = (Arc::clone(table.group()), Arc::clone(&rows));
    let by_directory = match run_blocking(move || keys_by_directory(&group, &own.batches)).await {
        Ok(by_directory) => by_directory,
        Err(error) => return vec![Err(error)],
    };
    let mut writes = Vec::new();
    for (directory, keys) in by_directory {
        for keys in keys.chunks(rows_max) {
            writes.push(table.write_sorted(directory.clone(), Arc::clone(&rows), keys.to_vec()));
        }
    }
    let in_flight = if rows.is_serial { 1 } else { table.warehouse.settings().files_in_flight.max(1) };
    stream::iter(writes).buffer_unordered(in_flight).collect().await
}

fn keys_by_directory(group: &FeatureGroup, batches: &[RecordBatch]) -> Result<Vec<(String, Vec<RowKey>)>, Error> {
    // No directory is finer than an hour, and formatting its name takes long. The keys stay in the order of their rows.
    let (mut by_hour, mut by_directory) = (BTreeMap::new(), Vec::<(String, Vec<RowKey>)>::new());
    let mut by_name = BTreeMap::new();
    for key in row_keys(group, batches)? {
        let index = match by_hour.entry(key.micros.div_euclid(HOUR_MICROS)) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(hour) => {
                let time = EventTime::from_micros(key.micros);
                let time = time.map_err(|error| Error::TableMismatch { group: group.id, reason: error.message })?;
                *hour.insert(*by_name.entry(directory(group, time)).or_insert_with_key(|name| {
                    by_directory.push((name.clone(), Vec::new()));
                    by_directory.len() - 1
                }))
            }
        };
        by_directory[index].1.push(key);
    }
    Ok(by_directory)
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
        rows: Arc<Rows>,
        keys: Vec<RowKey>,
    ) -> Result<WrittenFile, Error> {
        let level = self.warehouse.settings().compression_level;
        let file = encode_sorted(&self.group, rows, keys, level, self.version()).await?;
        let runtime = self.warehouse.runtime();
        let random = runtime.random_id();
        let written = WrittenFile {
            path: file_path(&self.group, &directory, &file_name(file.latest, random), random),
            size: file.bytes.len() as u64,
            rows: file.rows,
            earliest: file.earliest,
            latest: file.latest,
            latest_stamp: file.latest_stamp,
            markers: file.markers,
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
