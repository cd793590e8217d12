//! Compares the files in a table's directory with the files in the table's log.

use std::collections::BTreeMap;
use std::time::Duration;

use chrono::{DateTime, Utc};
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::FeatureGroup;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};

use super::RejectedFiles;
use super::fingerprint::CommittedFile;
use super::removed_files::RemovedFiles;
use crate::layout::{is_granary_file_name, name_of};
use crate::table::log::list_log;
use crate::{Error, OfflineTable, Warehouse};

/// The most candidates of one scan, which are committed together.
const FILES_MAX: usize = 1_000;

/// For this long after a table's log was restored or copied, a missing file may still arrive.
const COPY_TIME_MAX_MS: i64 = 24 * 3_600_000;

/// The number of files that are looked up in the object store at the same time.
const LOOKUPS_IN_FLIGHT: usize = 16;

/// Why a file is refused that cannot be told from a removed one.
const WRITTEN_AGAIN: &str = "a file of this name and size has left the table: if these rows are new, use another name";

pub(super) const TOO_OLD: &str = "the file is so old that it may have been removed from the table before: to import it, copy \
                                  it to a new name";

/// A file as it was listed: its path, size and modification time.
pub(super) type FileVersion = (String, u64, DateTime<Utc>);

pub(super) fn file_version(meta: &ObjectMeta) -> FileVersion {
    (meta.location.to_string(), meta.size, meta.last_modified)
}

/// The differences between directory and log.
#[derive(Debug, Default)]
pub(super) struct ScanResult {
    /// Files that may be imported.
    pub(super) candidates: Vec<ObjectMeta>,
    /// Imported files in the log that were deleted or may be overwritten. The latter are also candidates.
    pub(super) outdated: BTreeMap<String, CommittedFile>,
    /// Files that are not imported, with the reason if one was refused.
    pub(super) rejected: BTreeMap<FileVersion, Option<String>>,
    /// A file with an earlier modification time is new or was removed long ago. Which of the two is not known.
    pub(super) oldest_ms: i64,
    /// Such files, which need not be read.
    pub(super) too_old: Vec<ObjectMeta>,
    /// Files of loads and optimizations that are not in the table, each with the version at which that work began.
    pub(super) orphans: Vec<(Path, u64)>,
    /// The reason if no new file can be imported.
    pub(super) suspended: Option<String>,
    /// The number of files that wait for that to change.
    pub(super) waiting: u64,
    /// The number of objects that were listed.
    pub(super) listed: usize,
    /// Whether there may be more files.
    pub(super) is_partial: bool,
}

impl ScanResult {
    /// Leaves the newest candidates for later scans, so that a correction is never imported before the file that it corrects.
    fn keep_oldest_candidates(&mut self) {
        if self.candidates.len() <= FILES_MAX {
            return;
        }
        self.is_partial = true;
        self.candidates.sort_by(|a, b| (a.last_modified, &a.location).cmp(&(b.last_modified, &b.location)));
        for waiting in self.candidates.drain(FILES_MAX..) {
            self.outdated.remove(waiting.location.as_ref());
        }
    }
}

impl OfflineTable {
    /// Whether the table's newest version contains a file, given by its path below the table.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn contains_file(&self, path: &str) -> Result<bool, Error> {
        Ok(self.delta.snapshot()?.log_data().into_iter().any(|file| file.path() == path))
    }

    /// Lists the directory. Finds new files that were not checked yet, and imported files that were deleted or
    /// overwritten.
    pub(super) async fn scan_directory(&self, rejected: &RejectedFiles) -> Result<ScanResult, Error> {
        let (age_max, suspended) = match self.importable_age()? {
            Ok(age_max) => (age_max, None),
            Err(reason) => (Duration::MAX, Some(reason)),
        };
        let oldest = i64::try_from(u128::from(self.now_ms()).saturating_sub(age_max.as_millis())).unwrap_or(i64::MAX);
        let (mut committed, mut removed) = (self.committed_files()?, None);
        let mut scan = ScanResult { suspended, oldest_ms: oldest, ..ScanResult::default() };
        let mut listing = self.list_outside_log().await?;
        while let Some(meta) = listing.try_next().await? {
            scan.listed += 1;
            let path = meta.location.as_ref();
            let known = committed.remove(path);
            if let Some(reason) = rejected.files.get(&file_version(&meta)).filter(|_| known.is_none()) {
                scan.rejected.insert(file_version(&meta), reason.clone());
                continue;
            }
            match known {
                Some(known) if known.may_differ_from(&meta) => {
                    scan.outdated.insert(path.to_owned(), known);
                }
                Some(_) => continue,
                // An empty object may stand for a directory.
                None if is_hidden(path) || (meta.size == 0 && !is_data_file(path)) => continue,
                // Checked before the candidates are counted, because removed files could otherwise fill every scan.
                None if self.is_removed(path, meta.size, rejected.scanned_version, &mut removed).await? => {
                    // A file that is moved away and back keeps its modification time.
                    let is_back =
                        || rejected.report.iter().flat_map(|report| &report.removed).any(|file| file.path == path);
                    let is_written_again = !is_granary_file_name(name_of(path))
                        && (is_back() || removed.as_ref().is_some_and(|removed| removed.is_written_again(&meta)));
                    scan.rejected.insert(file_version(&meta), is_written_again.then(|| WRITTEN_AGAIN.to_owned()));
                    continue;
                }
                None if scan.suspended.is_some() => {
                    scan.waiting += u64::from(!is_granary_file_name(name_of(path)));
                    continue;
                }
                // Only its footer tells a file of SageMaker from an orphan, so such a name is a candidate.
                None if meta.last_modified.timestamp_millis() < oldest && !is_granary_file_name(name_of(path)) => {
                    scan.too_old.push(meta);
                    continue;
                }
                None => {}
            }
            scan.candidates.push(meta);
            if scan.candidates.len() >= 2 * FILES_MAX {
                scan.keep_oldest_candidates();
            }
        }
        scan.keep_oldest_candidates();
        let unlisted = committed.into_iter().filter(|(_, file)| file.is_imported).take(FILES_MAX).collect();
        scan.outdated.append(&mut self.confirm_deleted(unlisted).await?);
        Ok(scan)
    }

    /// All imported files of the loaded version that no longer exist.
    ///
    /// # Errors
    /// [`Error::ImportOverwritten`] if another file has taken the place of an imported file.
    pub(super) async fn find_deleted_imports(&self) -> Result<BTreeMap<String, CommittedFile>, Error> {
        let mut unlisted = self.committed_files()?;
        unlisted.retain(|_, file| file.is_imported);
        let mut listing = self.list_outside_log().await?;
        while !unlisted.is_empty()
            && let Some(meta) = listing.try_next().await?
        {
            if let Some(file) = unlisted.remove(meta.location.as_ref())
                && file.is_lost(&self.delta.object_store(), &meta).await?
            {
                return Err(Error::ImportOverwritten { path: meta.location.into() });
            }
        }
        self.confirm_deleted(unlisted).await
    }

    /// Looks up files that a listing has left out, and returns those that were deleted. A listing may be incomplete, and so may a
    /// table that is being restored or copied.
    async fn confirm_deleted(
        &self,
        unlisted: BTreeMap<String, CommittedFile>,
    ) -> Result<BTreeMap<String, CommittedFile>, Error> {
        let (store, mut deleted) = (self.delta.object_store(), BTreeMap::new());
        for (path, file) in unlisted {
            if let Err(object_store::Error::NotFound { .. }) = store.head(&path.as_str().into()).await {
                deleted.insert(path, file);
            }
        }
        if !deleted.is_empty() {
            let log_ms = self.log_arrived_at_ms().await?;
            let is_recent = log_ms.saturating_add(COPY_TIME_MAX_MS) > i64::try_from(self.now_ms()).unwrap_or(i64::MAX);
            // A log that is younger than one of its imports is a copy.
            let imported_ms = |file: &CommittedFile| {
                file.tags.imported_at.map_or(0, |stamp| stamp.micros() / 1_000).max(file.modified_ms)
            };
            deleted.retain(|_, file| !is_recent || log_ms <= imported_ms(file));
        }
        Ok(deleted)
    }

    /// When the oldest file of the log came to this place, in milliseconds since the Unix epoch. On a local disk a copy may keep the
    /// modification times, but its directory is new.
    async fn log_arrived_at_ms(&self) -> Result<i64, Error> {
        let files = list_log(&*self.delta.object_store(), 0).map_ok(|file| file.meta.last_modified);
        let oldest = files.try_fold(DateTime::<Utc>::MAX_UTC, async |oldest, time| Ok(oldest.min(time))).await?;
        let directory = self.warehouse.local_directory(self.url()).map(|table| table.join("_delta_log"));
        let created = directory.and_then(|directory| directory.metadata().ok()?.created().ok());
        Ok(created.map_or(oldest, |created| oldest.max(created.into())).timestamp_millis())
    }

    /// The files of the loaded version, by path.
    pub(super) fn committed_files(&self) -> Result<BTreeMap<String, CommittedFile>, Error> {
        let views = self.delta.snapshot()?.log_data();
        Ok(views.iter().map(|view| (view.path().into_owned(), CommittedFile::of(&view))).collect())
    }

    /// A file of the loaded version that was deleted or overwritten. Files that `newer` still has are not looked up.
    pub(crate) async fn find_lost_file(&self, newer: &Self) -> Result<Option<String>, Error> {
        let (mut left, kept) = (self.committed_files()?, newer.committed_files()?);
        let is_same = |file: &CommittedFile, kept: &CommittedFile| match file.tags.content_crc32 {
            Some(_) => (file.size, file.tags.content_crc32) == (kept.size, kept.tags.content_crc32),
            None => (file.size, file.modified_ms) == (kept.size, kept.modified_ms),
        };
        left.retain(|path, file| !kept.get(path).is_some_and(|kept| is_same(file, kept)));
        self.find_lost(left).await
    }

    /// One of these files of the loaded version that was deleted or overwritten.
    pub(super) async fn find_lost(&self, left: BTreeMap<String, CommittedFile>) -> Result<Option<String>, Error> {
        let views = self.delta.snapshot()?.log_data();
        let files = views.iter().filter_map(|view| Some((view.object_store_path(), *left.get(&*view.path())?)));
        let (files, store) = (files.collect::<Vec<_>>(), self.delta.object_store());
        let looks = files.into_iter().map(|(path, file)| {
            let store = store.clone();
            async move { (store.head(&path).await, path, file) }
        });
        let mut looks = stream::iter(looks).buffer_unordered(LOOKUPS_IN_FLIGHT);
        while let Some((found, path, file)) = looks.next().await {
            let is_lost = match found {
                // A store with a prefix returns the whole path, but expects the path below the prefix.
                Ok(meta) => file.is_lost(&store, &ObjectMeta { location: path.clone(), ..meta }).await?,
                Err(object_store::Error::NotFound { .. }) => true,
                Err(error) => return Err(error.into()),
            };
            if is_lost {
                return Ok(Some(path.to_string()));
            }
        }
        Ok(None)
    }

    /// Whether a commit removed the file of this path and size. `removed` caches what the log says about removals.
    pub(super) async fn is_removed(
        &self,
        path: &str,
        size: u64,
        scanned_version: Option<u64>,
        removed: &mut Option<RemovedFiles>,
    ) -> Result<bool, Error> {
        let removed = match removed {
            Some(removed) => removed,
            None => removed.insert(self.removed_files(scanned_version).await?),
        };
        Ok(removed.contains(path, size))
    }
}

impl Warehouse {
    /// Whether the directory of a group's table has Parquet files.
    ///
    /// # Errors
    /// [`Error::NoOfflineStore`], [`Error::Location`], [`Error::ObjectStore`].
    pub async fn has_files(&self, group: &FeatureGroup) -> Result<bool, Error> {
        self.has_file(group, is_data_file).await
    }

    pub(super) async fn has_file(&self, group: &FeatureGroup, is_wanted: fn(&str) -> bool) -> Result<bool, Error> {
        let store = self.log_store(group)?.object_store(None);
        let mut listing = store.list(None);
        while let Some(meta) = listing.try_next().await? {
            if is_wanted(meta.location.as_ref()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether a path is that of a Parquet file, and not hidden as in Hive and Spark: no part of it begins with `_` or `.`.
pub fn is_data_file(path: &str) -> bool {
    path.ends_with(".parquet") && !is_hidden(path)
}

fn is_hidden(path: &str) -> bool {
    path.split('/').any(|part| part.starts_with(['_', '.']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_files_are_not_data_files() {
        for path in ["part-0.parquet", "year=2024/month=01/x.snappy.parquet"] {
            assert!(is_data_file(path), "{path}");
        }
        for path in ["_delta_log/1.checkpoint.parquet", "_temporary/0/x.parquet", "a/.x.parquet", "x.csv", "_x.parquet"]
        {
            assert!(!is_data_file(path), "{path}");
        }
    }
}
