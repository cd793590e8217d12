//! Refuses files whose rows would count as reverted.
//!
//! The marker of a revert names a row by its record and its write stamp, which for an imported row is its `write_time`. A
//! corrected file that kept the `write_time` of the reverted file would be imported, and no join would see its rows.

use std::collections::HashSet;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use chrono::{DateTime, SecondsFormat};
use futures::TryStreamExt;
use granary_types::WriteStamp;

use super::check_file::ExternalFile;
use super::check_rows::covering;
use crate::{DataFile, Error, OfflineTable, REVERTED_STAMP, WRITE_STAMP};

impl OfflineTable {
    /// The stamps that markers of reverts name, as far as rows of `files` may have them.
    pub(super) async fn reverted_stamps(&self, files: &[ExternalFile]) -> Result<HashSet<WriteStamp>, Error> {
        let periods = files.iter().filter_map(|file| file.write_times.clone());
        let Some(period) = periods.reduce(covering) else { return Ok(HashSet::new()) };
        let (committed, mut reverted) = (self.committed_files()?, HashSet::new());
        for file in self.data_files()? {
            // A marker is written after the row that it names.
            let is_older = file.latest_stamp.is_some_and(|latest| latest < *period.start());
            if is_older || committed.get(file.location.as_ref()).is_some_and(|file| file.is_imported) {
                continue;
            }
            let mut batches = self.read_features(&file, &[REVERTED_STAMP], None).await?;
            while let Some(batch) = batches.try_next().await? {
                reverted.extend(stamps(&batch, REVERTED_STAMP).filter(|stamp| period.contains(stamp)));
            }
        }
        Ok(reverted)
    }

    /// The reason to refuse a file, if the `write_time` of one of its rows is among the `reverted` stamps.
    pub(super) async fn find_reverted_row(
        &self,
        file: &ExternalFile,
        reverted: &HashSet<WriteStamp>,
    ) -> Result<Option<String>, Error> {
        if reverted.is_empty() || file.write_times.is_none() {
            return Ok(None);
        }
        let (location, rows, bytes) = (file.meta.location.clone(), file.rows, file.meta.size);
        // Rows without a `write_time` will get a new stamp.
        let file = DataFile { location, rows, bytes, latest_stamp: None, imported_at: Some(WriteStamp(1_000)) };
        let mut batches = self.read_features(&file, &[], None).await?;
        while let Some(batch) = batches.try_next().await? {
            if let Some(stamp) = stamps(&batch, WRITE_STAMP).find(|stamp| reverted.contains(stamp)) {
                let time = DateTime::from_timestamp_nanos(stamp.0.cast_signed());
                return Ok(Some(format!(
                    "a revert has taken back the rows with the write_time {}, so that rows of this file would count as \
                     reverted too: give them a new write_time, or none",
                    time.to_rfc3339_opts(SecondsFormat::AutoSi, true)
                )));
            }
        }
        Ok(None)
    }
}

fn stamps<'a>(batch: &'a RecordBatch, column: &str) -> impl Iterator<Item = WriteStamp> + use<'a> {
    let stamps = batch.column_by_name(column).expect("provenance is always read").as_primitive::<Int64Type>();
    stamps.iter().flatten().map(|stamp| WriteStamp(stamp.cast_unsigned()))
}
