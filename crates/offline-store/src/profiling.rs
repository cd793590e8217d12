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
use parquet::arrow::arrow_reader::{RowSelection, RowSelector};
use serde_json::Value;

use crate::blocking::run_blocking;
use crate::parquet_reader::{open_committed, reader_of};
use crate::table::file_tags::{FileTags, import_stamp};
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

    /// The files that brought new rows after `version`, up to the loaded one. They may have been replaced since. `None`
    /// if that is not known: the commits are gone, or another program has added files.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn files_added_since(&self, version: u64) -> BoxFuture<'_, Result<Option<Vec<DataFile>>, Error>> {
        Box::pin(async move {
            if self.version().checked_sub(version).is_none_or(|behind| behind > VERSIONS_BEHIND_MAX) {
                return Ok(None);
            }
            let (log, mut added) = (self.delta.log_store(), Vec::new());
            for version in version + 1..=self.version() {
                let Some(commit) = log.read_commit_entry(version).await? else { return Ok(None) };
                let actions = get_actions(version, &commit)?;
                let replaces = actions.iter().any(|action| matches!(action, Action::Remove(_)));
                for action in actions {
                    let Action::Add(add) = action else { continue };
                    let tags = add.tags.as_ref().map(FileTags::from_map).unwrap_or_default();
                    if !add.data_change || (replaces && tags.latest_stamp.is_some() && tags.imported_at.is_none()) {
                        continue;
                    }
                    let Some(latest_stamp) = tags.latest_stamp.filter(|_| !replaces) else { return Ok(None) };
                    let stats: Value = add.stats.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
                    added.push(DataFile {
                        location: Path::parse(&add.path).unwrap_or_else(|_| Path::from(add.path.as_str())),
                        rows: stats["numRecords"].as_u64().unwrap_or(0),
                        bytes: add.size.cast_unsigned(),
                        latest_stamp: Some(latest_stamp),
                        imported_at: tags.imported_at,
                    });
                }
            }
            Ok(Some(added))
        })
    }

    /// Reads `granary_event_time`, `write_time`, `is_deleted` and these features of a file, as queries see them. Other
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
            let store = self.delta.object_store();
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
                reader = reader.with_row_selection(selection(rows));
            }
            let (group, imported_at) = (Arc::clone(&self.group), file.imported_at);
            let completed = reader.build()?.err_into().and_then(move |batch| {
                let (group, names) = (Arc::clone(&group), Arc::clone(&names));
                run_blocking(move || complete(&group, &batch, imported_at, |name| is_wanted(&names, name)))
            });
            Ok(completed.boxed())
        })
    }
}

fn selection(rows: &[usize]) -> RowSelection {
    let after = std::iter::once(0).chain(rows.iter().map(|row| row + 1));
    rows.iter().zip(after).flat_map(|(row, after)| [RowSelector::skip(row - after), RowSelector::select(1)]).collect()
}
