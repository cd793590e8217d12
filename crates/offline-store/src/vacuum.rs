//! Deletes files that are not part of their table, nor of a pinned version: replaced files, and orphans.
//!
//! External files are only deleted if an optimization has replaced them. An orphan is kept much longer than its writer may take to commit it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::ErrorKind;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};

use crate::layout::is_granary_file_path;
use crate::optimize::replacement::UNCOMMITTED_AGE_MAX;
use crate::parquet_file::is_written_for;
use crate::parquet_reader::{ReadError, read_footer};
use crate::replaced_files::ReplacedImports;
use crate::{AsOf, Error, OfflineTable};

/// The least age of an orphan that is deleted, whatever the table's properties say.
pub(crate) const ORPHAN_AGE_MIN: Duration = UNCOMMITTED_AGE_MAX.saturating_mul(24);
/// The most files that one vacuum deletes.
const FILES_MAX: usize = 1_000_000;
/// The number of footers that are read at the same time.
const FOOTERS_IN_FLIGHT: usize = 16;

/// The files that [`OfflineTable::vacuum`] would delete.
#[derive(Debug)]
pub struct VacuumPlan {
    files: Vec<ObjectMeta>,
    /// Lists of replaced external files, none of which exists any more, and hashes of loaded rows that no load needs.
    obsolete_notes: Vec<Path>,
    /// The number of files that are not part of the table either, but too recent to be deleted.
    pub recent_files: usize,
    /// The number of files that only a pin keeps.
    pub pinned_files: usize,
}

impl VacuumPlan {
    /// The number of files to delete.
    pub fn file_count(&self) -> usize {
        self.files.len()
    }

    /// Their size in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.size).sum()
    }
}

impl OfflineTable {
    /// Finds the files that were removed from the table more than `grace` ago, and orphans that are older than the
    /// table's `delta.deletedFileRetentionDuration` and a day. That property is also the default of `grace`.
    ///
    /// The caller must make sure that the table has not lost commits, whose files would look like orphans.
    ///
    /// # Errors
    /// [`Error::GraceTooLong`], [`Error::FileMissing`], [`Error::ObjectStore`], [`Error::Table`], [`Error::LogReplaced`].
    pub fn plan_vacuum(&mut self, grace: Option<Duration>) -> BoxFuture<'_, Result<VacuumPlan, Error>> {
        Box::pin(async move {
            let now_ms = i64::try_from(self.warehouse.runtime().now_millis()).unwrap_or(i64::MAX);
            self.refresh().await?;
            let retention = self.removal_retention()?;
            let grace = match (grace, retention) {
                (Some(grace), Some(retention)) if grace <= retention => grace,
                (None, Some(retention)) => retention,
                _ => return Err(Error::GraceTooLong { seconds: retention.unwrap_or_default().as_secs() }),
            };
            let orphan_age = ORPHAN_AGE_MIN.max(retention.unwrap_or_default());
            let removed_at = self.removal_times().await?;
            let is_older =
                |time_ms: i64, age: Duration| u128::try_from(now_ms - time_ms).is_ok_and(|ms| ms >= age.as_millis());
            let replaced = self.replaced_imports().await?;
            let (unnamed, listed_imports) = self.unnamed_files(&replaced).await?;
            let (mut old, recent): (Vec<_>, Vec<_>) = unnamed.into_iter().partition(|file| {
                let written_ms = replaced.noted_at_ms(file).unwrap_or(file.last_modified.timestamp_millis());
                match removed_at.get(file.location.as_ref()) {
                    Some(removed_ms) => is_older(*removed_ms, grace),
                    None => is_older(written_ms, orphan_age),
                }
            });
            let pinned = if old.is_empty() { HashSet::new() } else { self.pinned_files().await? };
            let pinned_files = old.extract_if(.., |file| pinned.contains(&file.location)).count();
            let mut files: Vec<_> = old.extract_if(.., |file| replaced.noted_at_ms(file).is_some()).collect();
            files.extend(self.written_by_granary(old).await?);
            let notes = replaced.notes.into_iter();
            let obsolete = notes.filter(|(_, files)| !files.iter().any(|file| listed_imports.contains(&file.path)));
            let mut obsolete_notes: Vec<_> = obsolete.map(|(note, _)| note.location).collect();
            let orphan_age_ms = i64::try_from(orphan_age.as_millis()).unwrap_or(i64::MAX);
            obsolete_notes.extend(self.unused_row_hashes(now_ms - orphan_age_ms).await?);
            Ok(VacuumPlan { files, obsolete_notes, recent_files: recent.len(), pinned_files })
        })
    }

    /// Deletes the files of a plan. Versions of the table that have one of them can no longer be read.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], and the errors of [`Self::publish_iceberg`].
    pub fn vacuum(&mut self, plan: VacuumPlan) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // The newest Iceberg document must not name the files.
            self.publish_iceberg().await?;
            self.delete_all(plan.files.into_iter().map(|file| file.location).chain(plan.obsolete_notes).collect()).await
        })
    }

    /// The files of all pinned versions that can still be read.
    async fn pinned_files(&self) -> Result<HashSet<Path>, Error> {
        let mut files = HashSet::new();
        for version in self.pinned_versions().await? {
            match self.as_of(AsOf::Version(version)).await {
                Ok(table) => files.extend(table.files()?.into_iter().map(|file| file.location)),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(files)
    }

    /// When each file that the log remembers was last removed, in milliseconds since the Unix epoch.
    async fn removal_times(&self) -> Result<HashMap<String, i64>, Error> {
        let (log_store, mut times) = (self.delta.log_store(), HashMap::new());
        let mut tombstones = self.delta.snapshot()?.all_tombstones(log_store.as_ref());
        while let Some(file) = tombstones.try_next().await? {
            // Without a time, the file waits until the log has forgotten it.
            let time_ms = file.deletion_timestamp().unwrap_or(i64::MAX).max(0);
            let latest = times.entry(file.path().into_owned()).or_insert(time_ms);
            *latest = time_ms.max(*latest);
        }
        Ok(times)
    }

    /// The files that the loaded version does not have, if they have paths like Granary's or are among `replaced`. Also
    /// returns the paths of all files among `replaced` that exist.
    ///
    /// Fails if such a file of the version is missing. An optimization's commit moves no offset, so this is the only sign
    /// that one was lost after a vacuum. Its file, which looks like an orphan, is then the only copy of its rows.
    async fn unnamed_files(&self, replaced: &ReplacedImports) -> Result<(Vec<ObjectMeta>, HashSet<String>), Error> {
        let is_own = |path: &Path| is_granary_file_path(&self.group, path.as_ref());
        let named: HashSet<Path> = self.files()?.into_iter().map(|file| file.location).collect();
        let mut unlisted: HashSet<Path> = named.iter().filter(|path| is_own(path)).cloned().collect();
        let (store, mut unnamed, mut imports) = (self.delta.object_store(), Vec::new(), HashSet::new());
        let mut listing = self.list_outside_log().await?;
        while let Some(file) = listing.try_next().await? {
            unlisted.remove(&file.location);
            let is_replaced = replaced.noted_at_ms(&file).is_some();
            imports.extend(is_replaced.then(|| file.location.to_string()));
            if (is_replaced || is_own(&file.location)) && !named.contains(&file.location) && unnamed.len() < FILES_MAX {
                unnamed.push(file);
            }
        }
        for path in unlisted {
            // A listing may be incomplete.
            match store.head(&path).await {
                Err(object_store::Error::NotFound { .. }) => return Err(Error::FileMissing { path: path.into() }),
                found => drop(found?),
            }
        }
        Ok((unnamed, imports))
    }

    /// Leaves out the external files and other tables. SageMaker gives its files names of the same form.
    async fn written_by_granary(&self, files: Vec<ObjectMeta>) -> Result<Vec<ObjectMeta>, Error> {
        let store = self.delta.object_store();
        let checks = files.into_iter().map(|file| {
            let store = Arc::clone(&store);
            async move {
                match read_footer(&store, &file).await {
                    Ok(footer) => Ok(is_written_for(&self.group, &footer).then_some(file)),
                    Err(ReadError::Invalid(_) | ReadError::Changed) => Ok(None),
                    Err(ReadError::Store(error)) => Err(error),
                }
            }
        });
        let checked: Vec<_> = stream::iter(checks).buffered(FOOTERS_IN_FLIGHT).try_collect().await?;
        Ok(checked.into_iter().flatten().collect())
    }
}
