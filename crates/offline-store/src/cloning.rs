//! Copies tables and permissions into the warehouse of a clone. The source is only read, and may be in use.
//!
//! A copy has the files of one version and the end of the log, so it keeps offsets, tags and properties exactly. It names
//! the source's cluster until all files have arrived, so the clone refuses a part of a copy. Iceberg metadata has absolute
//! paths, and is written anew.

mod objects;
mod places;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_types::{FeatureGroup, FeatureGroupStatus};
use object_store::path::Path;
use object_store::prefix::PrefixStore;

use self::objects::{Copier, clear};
use crate::layout::store_path;
use crate::log_names::LogFileKind;
use crate::table::log::{last_checkpoint, list_log};
use crate::warehouse::PURGED_RECORDS;
use crate::{Error, OfflineTable, Warehouse};

/// A copy begins again if a load, a purge or a vacuum in the source deletes one of its files.
const ATTEMPTS_MAX: usize = 4;
/// The directory of Lake Formation's documents among the private objects.
const PERMISSIONS: &str = "lake-formation";

impl Warehouse {
    /// Replaces the table of `group`, which is from [`Self::relocate_for_clone`], by a copy of the newest version of the
    /// source's table, if there is one. Earlier versions, pins and files that are not imported yet are not copied.
    /// With `accepts_loss`, a table that has lost commits or files is copied too, and the copy records the loss.
    ///
    /// # Errors
    /// Those of [`Self::check_witness`] for the source, and of [`Self::relocate_for_clone`]; [`Error::FileMissing`];
    /// [`Error::ImportOverwritten`] until the source's next scan. The call can be repeated.
    pub fn copy_table<'a>(
        &'a self,
        source: &'a Self,
        source_group: &'a FeatureGroup,
        group: &'a FeatureGroup,
        accepts_loss: bool,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.required_owner()?;
            if group.offline.is_none() || group.status == FeatureGroupStatus::Dropping {
                return Ok(());
            }
            self.check_apart(source)?;
            self.check_tables_apart(source, source_group, group)?;
            let source = source.read_only();
            for _ in 1..ATTEMPTS_MAX {
                match self.try_copy_table(&source, source_group, group, accepts_loss).await {
                    Err(error @ (Error::FileMissing { .. } | Error::LogReplaced { .. })) => {
                        tracing::info!(%error, group = group.name, "copying the table again");
                    }
                    copied => return copied,
                }
            }
            self.try_copy_table(&source, source_group, group, accepts_loss).await
        })
    }

    /// Replaces Lake Formation's documents and the lists of purged records by those of the source. Without the documents,
    /// every table is open to everybody, so the clone must not serve before this has succeeded.
    ///
    /// # Errors
    /// [`Error::ObjectStore`]; [`Error::Location`] for equal or nested warehouses. The call can be repeated.
    pub fn copy_restrictions<'a>(&'a self, source: &'a Self) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.check_apart(source)?;
            for name in [PERMISSIONS, PURGED_RECORDS] {
                let (from, to) = (source.private_directory()?.join(name), self.private_directory()?.join(name));
                clear(self.object_store(), &to).await?;
                self.copier_from(source).copy_directory(&from, &to).await?;
            }
            Ok(())
        })
    }

    fn copier_from(&self, source: &Self) -> Copier {
        Copier { from: source.object_store(), to: self.object_store() }
    }

    fn try_copy_table<'a>(
        &'a self,
        source: &'a Self,
        source_group: &'a FeatureGroup,
        group: &'a FeatureGroup,
        accepts_loss: bool,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.delete_witness(group).await?;
            self.forget_imports(group).await?;
            clear(self.object_store(), &self.group_directory(group)?).await?;
            let copier = Copier {
                from: source.log_store(source_group)?.object_store(None),
                // The log's own store would seal the copies once more.
                to: Arc::new(PrefixStore::new(self.group_store(group)?, store_path(&self.table_url(group)?)?)),
            };
            // Read before the table, which is then at least as new.
            let checkpoint = last_checkpoint(&copier.from).await?;
            let known = self.recorded_witness(group.id).max(source.recorded_witness(source_group.id));
            let intact = source.read_intact_table(source_group, known).await;
            let has_lost_commits = accepts_loss && intact.as_ref().is_err_and(Error::is_loss_of_commits);
            let original = if has_lost_commits { source.table_of_any_owner(source_group).await? } else { intact? };
            let Some(mut original) = original else {
                return if has_lost_commits { self.accept_lost_changes(group).await } else { Ok(()) };
            };
            let damaged = if accepts_loss { original.damaged_files().await? } else { BTreeSet::new() };
            original.copy_load_history(&copier).await?;
            Box::pin(original.check_can_be_copied()).await?;
            copier.copy_all(original.log_paths(checkpoint).await?).await?;
            let mut copy = self.table_of_any_owner(group).await?.ok_or_else(|| original.log_replaced())?;
            if copy.state().await? != original.state().await? {
                return Err(original.log_replaced());
            }
            let (from, to) = (source.past_imports_directory(source_group)?, self.past_imports_directory(group)?);
            self.copier_from(source).copy_directory(&from, &to).await?;
            let mut files: Vec<Path> = copy.files()?.into_iter().map(|file| file.location).collect();
            files.retain(|path| !damaged.contains(path));
            copier.copy_all(files).await?;
            copy.check_imports().await?;
            copy.try_set_owner(self).await?;
            if has_lost_commits {
                self.accept_lost_changes(group).await?;
            }
            let mut table = self.table(group).await?;
            table.accept_lost_files(&damaged).await?;
            table.begin_history().await
        })
    }
}

impl OfflineTable {
    /// Makes a witnessed commit, which becomes the oldest version of a clone's table, for Iceberg's readers too.
    pub(crate) fn begin_history(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.witness_restore().await?;
            self.truncate_log(self.version()).await?;
            *self = Self::load_newest(&self.group, self.delta.log_store(), &self.warehouse).await?;
            clear(self.warehouse.object_store(), &self.warehouse.group_directory(&self.group)?.join("metadata"))
                .await?;
            self.publish_iceberg().await.map(drop)
        })
    }

    /// Refuses a table that is not its warehouse's, or whose loaded version needs more than its own files.
    async fn check_can_be_copied(&self) -> Result<(), Error> {
        let mismatch = |reason: String| Error::TableMismatch { group: self.group.id, reason };
        self.check_knows_drops()?;
        if let Some(owner) = self.named_owner()?
            && !self.warehouse.has_had_owner(owner).await?
        {
            return Err(mismatch(format!("it belongs to cluster {}, which never owned the source", owner.cluster)));
        }
        for file in self.delta.snapshot()?.log_data().iter() {
            let path = file.path().into_owned();
            let is_outside = path.starts_with('/') || path.contains(":/") || path.split('/').any(|part| part == "..");
            if is_outside || file.deletion_vector_descriptor().is_some() {
                return Err(mismatch(format!("file {path} is outside of the table or has a deletion vector")));
            }
        }
        Ok(())
    }

    /// Comes first, because the next load deletes the document. If the source has lost it, the copy lacks it too.
    async fn copy_load_history(&self, copier: &Copier) -> Result<(), Error> {
        let Some(path) = self.load_history_path().await? else { return Ok(()) };
        if copier.copy(&path, &path).await? {
            let hashes = Path::from(crate::load::row_hashes::DIRECTORY);
            return copier.copy_directory(&hashes, &hashes).await;
        }
        let mut newest = self.clone();
        newest.refresh().await?;
        let is_lost = newest.load_history_path().await?.as_ref() == Some(&path);
        if is_lost { Ok(()) } else { Err(Error::FileMissing { path: path.into() }) }
    }

    /// The log from a checkpoint up to the loaded version.
    async fn log_paths(&self, checkpoint: u64) -> Result<Vec<Path>, Error> {
        let (mut files, mut paths) = (list_log(&self.delta.object_store(), checkpoint), Vec::new());
        while let Some(file) = files.try_next().await? {
            if file.version <= self.version() && file.kind != LogFileKind::Other {
                paths.push(file.meta.location);
            }
        }
        Ok(paths)
    }
}
