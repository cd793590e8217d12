//! What the statistics of features need from a table: the files whose rows were added since a version, and some of their
//! columns.

use std::sync::Arc;

use arrow::array::RecordBatch;
use deltalake_core::kernel::Action;
use deltalake_core::logstore::get_actions;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use granary_types::{FeatureGroup, WriteStamp};
use object_store::path::Path;
use parquet::arrow::arrow_reader::{RowSelection, RowSelectionPolicy, RowSelector};
use serde_json::Value;

use crate::blocking::run_blocking;
use crate::file_tags::{FileTags, import_stamp};
use crate::parquet_reader::{open_committed, reader_of};
use crate::table_file::complete;
use crate::{EVENT_TIME, Error, IS_DELETED, OfflineTable, WRITE_TIME};

/// A reader that is further behind reads the files of the newest version instead.
const VERSIONS_BEHIND_MAX: u64 = 100_000;

/// A Parquet file of some version of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataFile {
    /// Below the table.
    pub location: Path,
    /// The number of its rows, or 0 if the log does not say it.
    pub rows: u64,
    /// Its size.
    pub bytes: u64,
    /// No row was written later; `None` if that is not known.
    pub latest_stamp: Option<WriteStamp>,
    /// When it was imported, if another program wrote it.
    pub imported_at: Option<WriteStamp>,
}

/// A version of a table, with what shows later whether the table has only grown since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableState {
    /// The number of the version.
    pub version: u64,
    /// The checksum of its commit. A log that was restored from a backup has other commits with the same numbers.
    pub commit_crc32: u32,
    /// The number of its files.
    pub files: u64,
}

impl OfflineTable {
    /// The same handle for reading with another version of its group. Features that a file lacks are null.
    #[must_use]
    pub fn with_group(mut self, group: &Arc<FeatureGroup>) -> Self {
        self.group = Arc::clone(group);
        self
    }

    /// The files of the loaded version.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn data_files(&self) -> Result<Vec<DataFile>, Error> {
        let files = self.delta.snapshot()?.log_data();
        let files = files.iter().map(|file| DataFile {
            location: file.object_store_path(),
            rows: file.num_records().unwrap_or(0) as u64,
            bytes: file.size().cast_unsigned(),
            latest_stamp: FileTags::of(&file).latest_stamp,
            imported_at: import_stamp(&file),
        });
        Ok(files.collect())
    }

    /// The state of the loaded version.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn state(&self) -> Result<TableState, Error> {
        let (version, files) = (self.version(), self.delta.snapshot()?.log_data().num_files() as u64);
        Ok(TableState { version, commit_crc32: self.commit_crc32(version).await?.unwrap_or(0), files })
    }

    async fn commit_crc32(&self, version: u64) -> Result<Option<u32>, Error> {
        Ok(self.delta.log_store().read_commit_entry(version).await?.map(|commit| crc32fast::hash(&commit)))
    }

    /// The files that brought new rows after `then`, up to the loaded version. They may have been replaced since. `None` if
    /// they are not the whole difference: the commits are gone, the log was replaced, another program has added files,
    /// an imported file was deleted or overwritten, or retention has removed rows.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn files_added_since(&self, then: TableState) -> BoxFuture<'_, Result<Option<Vec<DataFile>>, Error>> {
        Box::pin(async move {
            if self.version().checked_sub(then.version).is_none_or(|behind| behind > VERSIONS_BEHIND_MAX)
                || self.commit_crc32(then.version).await? != Some(then.commit_crc32)
            {
                return Ok(None);
            }
            let (log, mut added, mut files) = (self.delta.log_store(), Vec::new(), then.files.cast_signed());
            for version in then.version + 1..=self.version() {
                let Some(commit) = log.read_commit_entry(version).await? else { return Ok(None) };
                let Some((new, change)) = new_files(get_actions(version, &commit)?) else { return Ok(None) };
                added.extend(new);
                files += change;
            }
            // A file that was overwritten is added a second time, without a removal.
            Ok((usize::try_from(files) == Ok(self.delta.snapshot()?.log_data().num_files())).then_some(added))
        })
    }

    /// Reads `granary_event_time`, `write_time`, `is_deleted` and these columns of a file, as queries see them. Other
    /// columns may be missing. `rows` are the ascending indexes of the rows to read; `None` reads all.
    ///
    /// # Errors
    /// [`Error::FileMissing`], [`Error::ObjectStore`], [`Error::Parquet`].
    pub fn read_features<'a>(
        &'a self,
        file: &'a DataFile,
        features: &'a [&'a str],
        rows: Option<&'a [usize]>,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<RecordBatch, Error>>, Error>> {
        Box::pin(async move {
            let store = self.file_store()?;
            let opened = open_committed(&store, &file.location).await?;
            let (meta, footer) = opened.ok_or_else(|| Error::FileMissing { path: file.location.to_string() })?;
            let mut names: Vec<String> =
                features.iter().chain(&[EVENT_TIME, WRITE_TIME, IS_DELETED]).map(|name| (*name).into()).collect();
            names.extend(file.imported_at.map(|_| self.group.event_time_feature().name.clone()));
            names.sort_unstable();
            let names = Arc::new(names);
            let is_wanted = |names: &[String], name: &str| names.binary_search_by(|one| one.as_str().cmp(name)).is_ok();
            let mut reader = reader_of(&store, &meta, footer, |name| is_wanted(&names, name));
            if let Some(rows) = rows {
                // By default the reader decodes the rows between the selected rows too, all in one batch, if the gaps are short.
                reader =
                    reader.with_row_selection(selection(rows)).with_row_selection_policy(RowSelectionPolicy::Selectors);
            }
            let (group, imported_at) = (Arc::clone(&self.group), file.imported_at);
            let completed = reader.build()?.err_into().and_then(move |batch| {
                let (group, names) = (Arc::clone(&group), Arc::clone(&names));
                run_blocking(move || complete(&group, &batch, imported_at, None, |name| is_wanted(&names, name)))
            });
            Ok(completed.boxed())
        })
    }
}

/// The files with the new rows of a commit, and by how many files the table grows. `None` if the commit does more than
/// Granary's appends and optimizations.
fn new_files(actions: Vec<Action>) -> Option<(Vec<DataFile>, i64)> {
    let (mut adds, mut removes) = (Vec::new(), Vec::new());
    for action in actions {
        match action {
            Action::Add(add) => adds.push(add),
            Action::Remove(remove) => removes.push(remove),
            // It names earlier files again, with Granary's tags.
            Action::CommitInfo(info) if info.operation.as_deref() == Some("RESTORE") => return None,
            _ => {}
        }
    }
    if adds.is_empty() && !removes.is_empty() {
        return None;
    }
    let replaces = !removes.is_empty();
    // An imported file is named again when its modification time changes.
    adds.retain(|add| add.data_change || replaces);
    let (change, mut added) = (i64::try_from(adds.len()).ok()? - i64::try_from(removes.len()).ok()?, Vec::new());
    for add in adds {
        let tags = add.tags.as_ref().map(FileTags::from_map).unwrap_or_default();
        if !add.data_change || (replaces && tags.latest_stamp.is_some() && tags.imported_at.is_none()) {
            continue;
        }
        let stats: Value = add.stats.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
        added.push(DataFile {
            location: Path::parse(&add.path).unwrap_or_else(|_| Path::from(add.path.as_str())),
            rows: stats["numRecords"].as_u64().unwrap_or(0),
            bytes: add.size.cast_unsigned(),
            latest_stamp: Some(tags.latest_stamp.filter(|_| !replaces)?),
            imported_at: tags.imported_at,
        });
    }
    Some((added, change))
}

fn selection(rows: &[usize]) -> RowSelection {
    let after = std::iter::once(0).chain(rows.iter().map(|row| row + 1));
    rows.iter().zip(after).flat_map(|(row, after)| [RowSelector::skip(row - after), RowSelector::select(1)]).collect()
}
