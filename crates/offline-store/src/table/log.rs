//! The files of a table's Delta log: listing its end, writing checkpoints, and deleting expired files.
//!
//! A month of flushes leaves half a million files in the log. Nothing that runs regularly may list all of them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use deltalake_core::table::config::TablePropertiesExt;
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use granary_types::FeatureGroup;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use serde::Deserialize;

use crate::log_names::{LOG_DIRECTORY, LogFileKind, parse_name};
use crate::{Error, OfflineTable, Warehouse};

/// A commit, a checkpoint or another numbered file of the log, as it was listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogFile {
    pub(crate) version: u64,
    pub(crate) kind: LogFileKind,
    pub(crate) meta: ObjectMeta,
}

impl LogFile {
    pub(super) fn is_commit_of(&self, version: u64) -> bool {
        (self.version, self.kind) == (version, LogFileKind::Commit)
    }
}

/// The files that a reader needs to open a table: its last checkpoint, and all files after that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSegment(Vec<LogFile>);

impl LogSegment {
    /// Whether all files of `earlier` are still needed and unchanged, so that only the files after them are new.
    pub fn extends(&self, earlier: &Self) -> bool {
        let commits =
            |segment: &Self| segment.0.iter().filter(|file| file.kind != LogFileKind::Other).cloned().collect();
        let (now, before): (Vec<LogFile>, Vec<LogFile>) = (commits(self), commits(earlier));
        !before.is_empty() && now.starts_with(&before)
    }
}

impl Warehouse {
    /// Lists the files that a reader needs to open a group's table. Makes two requests.
    ///
    /// # Errors
    /// [`Error::NoOfflineStore`], [`Error::Location`], [`Error::ObjectStore`].
    pub async fn log_segment(&self, group: &FeatureGroup) -> Result<LogSegment, Error> {
        let store = self.log_store(group)?.object_store(None);
        let mut files: Vec<LogFile> = list_log(&store, last_checkpoint(&store).await?).try_collect().await?;
        files.sort_by_key(|file| (file.version, file.kind));
        Ok(LogSegment(files))
    }
}

impl OfflineTable {
    /// The file of the followed version's commit, if it exists, and the first files of later versions.
    pub(super) async fn find_commit(&self) -> Result<(Option<LogFile>, Vec<LogFile>), Error> {
        let (version, mut commit, mut later) = (self.followed_version(), None, Vec::new());
        let mut files = list_log(&self.delta.object_store(), version);
        while !(commit.is_some() && later.len() > 1)
            && let Some(file) = files.try_next().await?
        {
            if file.version > version {
                later.push(file);
            } else if file.is_commit_of(version) {
                commit = Some(file);
            }
        }
        Ok((commit, later))
    }

    /// Files of the versions after the followed one: at least two, if there are so many.
    ///
    /// # Errors
    /// [`Error::LogReplaced`] if the commit of the followed version has changed.
    pub(super) async fn later_log_files(&self) -> Result<Vec<LogFile>, Error> {
        let (commit, later) = self.find_commit().await?;
        if commit.is_none() || commit != self.last_commit { Err(self.log_replaced()) } else { Ok(later) }
    }

    /// The error which says that the handle is useless, and that the table must be opened again.
    pub(crate) fn log_replaced(&self) -> Error {
        Error::LogReplaced { location: self.url().to_string(), version: self.version() }
    }

    /// Replaces the error of a read of the log with [`Error::LogReplaced`] if there is a checkpoint at or after the
    /// loaded version: an erasure deletes all files before its checkpoint, in any order.
    pub(super) async fn explain_unreadable_log(&self, error: Error) -> Error {
        match last_checkpoint(&self.delta.object_store()).await {
            Ok(checkpoint) if checkpoint >= self.version().max(1) => self.log_replaced(),
            _ => error,
        }
    }

    /// Whether [`Self::checkpoint_if_due`] may have work to do. Makes no request.
    pub fn may_need_checkpoint(&self) -> bool {
        let known = self.known_checkpoint.load(Ordering::Relaxed);
        self.followed_version() >= known.saturating_add(self.warehouse.settings().checkpoint_interval)
    }

    /// Writes a checkpoint of the log if enough versions have passed since the last checkpoint, whoever wrote that.
    /// Then deletes the log files that are older than the table's log retention. Returns whether it wrote a checkpoint.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`], [`Error::LogReplaced`]. No data is lost then.
    pub fn checkpoint_if_due(&mut self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            self.known_checkpoint.store(last_checkpoint(&self.delta.object_store()).await?, Ordering::Relaxed);
            if !self.may_need_checkpoint() {
                return Ok(false);
            }
            self.refresh().await?;
            let version = self.version();
            deltalake_core::checkpoints::create_checkpoint(&self.delta, None).await?;
            self.known_checkpoint.store(version, Ordering::Relaxed);
            if self.find_commit().await?.0.is_none() {
                // An erasure has deleted this version meanwhile, and its statistics must not stay.
                self.delete_all(vec![Path::from(format!("{LOG_DIRECTORY}/{version:020}.checkpoint.parquet"))]).await?;
                return Ok(false);
            }
            self.delete_expired_log().await?;
            Ok(true)
        })
    }

    /// Deletes the files that no version within the log retention needs, and no pinned version.
    async fn delete_expired_log(&self) -> Result<(), Error> {
        let mut files = self.expired_log_files().await?;
        let checkpoints = files.iter().filter(|file| file.kind == LogFileKind::Checkpoint);
        let checkpoints: BTreeSet<u64> = checkpoints.map(|file| file.version).collect();
        let Some(first_kept) = checkpoints.last() else { return Ok(()) };
        files.retain(|file| file.version < *first_kept);
        if files.is_empty() {
            return Ok(());
        }
        for pinned in self.pinned_versions().await? {
            let needed = checkpoints.range(..=pinned).next_back().copied().unwrap_or(0)..=pinned;
            files.retain(|file| !needed.contains(&file.version));
        }
        self.delete_all(files.into_iter().map(|file| file.meta.location).collect()).await
    }

    /// The files before the first commit that is within the log retention.
    async fn expired_log_files(&self) -> Result<Vec<LogFile>, Error> {
        let retention = self.delta.snapshot()?.table_config().log_retention_duration();
        let oldest_ms = u128::from(self.warehouse.runtime().now_millis()).saturating_sub(retention.as_millis());
        let is_retained = |file: &LogFile| {
            let modified_ms = u128::try_from(file.meta.last_modified.timestamp_millis()).unwrap_or(0);
            file.kind == LogFileKind::Commit && modified_ms >= oldest_ms
        };
        let is_ordered = self.warehouse.lists_in_order();
        let listing = list_log(&self.delta.object_store(), 0);
        let listing = listing.try_take_while(|file| ready(Ok(!(is_ordered && is_retained(file)))));
        let mut files: Vec<LogFile> = listing.try_collect().await?;
        files.sort_by_key(|file| (file.version, file.kind));
        files.truncate(files.iter().position(is_retained).unwrap_or(files.len()));
        Ok(files)
    }

    /// Lists the objects below the table, without those of the log.
    pub(crate) async fn list_outside_log(&self) -> Result<BoxStream<'static, object_store::Result<ObjectMeta>>, Error> {
        let store = self.delta.object_store();
        if self.warehouse.lists_in_order() {
            // `0` is the character after the slash.
            let (log, after_log) = (format!("{LOG_DIRECTORY}/"), Path::from(format!("{LOG_DIRECTORY}0")));
            let before = store.list(None).try_take_while(move |meta| ready(Ok(meta.location.as_ref() < log.as_str())));
            return Ok(before.chain(store.list_with_offset(None, &after_log)).boxed());
        }
        let top = store.list_with_delimiter(None).await?;
        let directories = top.common_prefixes.into_iter().filter(|directory| directory.as_ref() != LOG_DIRECTORY);
        let below = futures::stream::iter(directories).flat_map(move |directory| store.list(Some(&directory)));
        Ok(futures::stream::iter(top.objects).map(Ok).chain(below).boxed())
    }
}

/// Lists the files of the versions from `first` on, in the store's order. `store` is rooted at the table.
pub(crate) fn list_log(store: &dyn ObjectStore, first: u64) -> BoxStream<'static, Result<LogFile, Error>> {
    let directory = Path::from(LOG_DIRECTORY);
    let listing = store.list_with_offset(Some(&directory), &directory.clone().join(format!("{first:020}")));
    listing.try_filter_map(|meta| ready(Ok(log_file(meta)))).err_into().boxed()
}

/// The first version after the last checkpoint that has no commit, although a later version has.
pub(super) async fn first_gap(store: &dyn ObjectStore) -> Result<Option<u64>, Error> {
    let files: Vec<LogFile> = list_log(store, last_checkpoint(store).await?).try_collect().await?;
    let versions = |kind| BTreeSet::from_iter(files.iter().filter(|file| file.kind == kind).map(|file| file.version));
    let first = versions(LogFileKind::Checkpoint).last().map_or(0, |checkpoint| checkpoint + 1);
    let commits = versions(LogFileKind::Commit);
    Ok((first..commits.last().copied().unwrap_or(0)).find(|version| !commits.contains(version)))
}

fn log_file(meta: ObjectMeta) -> Option<LogFile> {
    let (version, kind) = parse_name(meta.location.as_ref().strip_prefix(LOG_DIRECTORY)?.strip_prefix('/')?)?;
    Some(LogFile { version, kind, meta })
}

/// The version in `_last_checkpoint`; 0 if that file is missing or damaged, which readers ignore too.
pub(crate) async fn last_checkpoint(store: &dyn ObjectStore) -> Result<u64, Error> {
    #[derive(Deserialize)]
    struct Hint {
        version: u64,
    }
    match store.get(&Path::from(LOG_DIRECTORY).join("_last_checkpoint")).await {
        Ok(found) => Ok(serde_json::from_slice(&found.bytes().await?).map_or(0, |hint: Hint| hint.version)),
        Err(object_store::Error::NotFound { .. }) => Ok(0),
        Err(error) => Err(error.into()),
    }
}
