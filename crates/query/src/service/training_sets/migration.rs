//! Gives the sets that version 0.1.0 has saved their rows. These sets have only labels, and perhaps pins of table versions.

use std::time::Duration;

use futures::TryStreamExt;
use granary_proto::v1::SavedTrainingSet;
use granary_proto::v1::joined_feature_group::AsOf;
use granary_runtime::Backoff;
use granary_types::{ApiError, ErrorKind, FeatureGroupId};
use object_store::path::Path;

use crate::Error;
use crate::service::Inner;
use crate::spool::SpooledRows;

impl Inner {
    /// Returns when all sets have their rows, or are lost.
    pub(in crate::service) async fn migrate_sets(&self) {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(10));
        while let Err(error) = self.migrate_sets_with(&|_| true).await {
            tracing::debug!(%error, "cannot store the rows of all saved training sets, trying again");
            self.runtime.sleep(backoff.next_pause(&self.runtime)).await;
        }
    }

    /// Tries all chosen sets, and returns the last error.
    pub(super) async fn migrate_sets_with(
        &self,
        is_chosen: &(dyn Fn(&SavedTrainingSet) -> bool + Sync),
    ) -> Result<(), Error> {
        self.check_cluster()?;
        let mut result = Ok(());
        for set in self.all_sets().await?.into_iter().filter(|set| is_chosen(set)) {
            result = self.migrated(set).await.map(drop).and(result);
        }
        result
    }

    /// The set with its rows, or with the reason why it can have none.
    pub(super) async fn migrated(&self, set: SavedTrainingSet) -> Result<SavedTrainingSet, Error> {
        if set.rows_object != 0 || !set.lost_because.is_empty() {
            return Ok(set);
        }
        self.catalog_sync.run(self.settings.node_call_timeout).await?;
        let stored = Box::pin(self.store_rows(set.clone())).await.map_err(ApiError::from);
        // Another process may have been faster, and a purge may have changed its rows since.
        let present = self.read_set(&set.name).await?;
        let is_unchanged = present.id == set.id && present.rows_object == 0 && present.lost_because.is_empty();
        match stored {
            Ok(stored) if is_unchanged => {
                self.replace_set(&present, SavedTrainingSet { labels: present.labels.clone(), ..stored }).await
            }
            Ok(stored) => self.delete_object(&self.rows_path(&stored, stored.rows_object)?).await.map(|()| present),
            Err(_) if !is_unchanged => Ok(present),
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Invalid) => {
                self.lose_set(&present, error.message).await
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn store_rows(&self, set: SavedTrainingSet) -> Result<SavedTrainingSet, Error> {
        if let Some(reason) = self.why_outdated(&set).await? {
            return Err(ApiError::new(ErrorKind::NotFound, reason).into());
        }
        self.check_version_times(&set).await?;
        let (store, file) = (self.warehouse.object_store(), self.engine.temporary_file()?);
        let labels = SpooledRows::download(file, &*store, &self.labels_path(&set)?, set.labels_crc32).await?;
        let ((schema, mut rows), mut writer) = (self.join_again(&set, &labels).await?, self.write_rows(&set)?);
        while let Some(batch) = rows.try_next().await? {
            writer.write(&batch).await?;
        }
        let label_columns = labels.read()?.schema().fields().len() as u32;
        writer.finish(SavedTrainingSet { label_columns, ..set }, schema).await
    }

    /// Refuses a table that was restored from before the versions that a set reads. Their numbers are then used again.
    async fn check_version_times(&self, set: &SavedTrainingSet) -> Result<(), Error> {
        for group in self.groups_of(set).into_iter().flatten() {
            let version = versions_of(set, group.id).max();
            if let Some(((table, version), saved_us)) =
                self.warehouse.existing_table(&group).await?.zip(version).zip(set.version_times_us.get(&group.id.0))
                && table.read_version(version).await?.is_some_and(|commit| commit.committed_at_micros != *saved_us)
            {
                let message = format!("the table of {:?} has lost the version that the set has read", group.name);
                return Err(ApiError::new(ErrorKind::NotFound, message).into());
            }
        }
        Ok(())
    }

    /// Deletes the labels and the pins of a set without rows.
    pub(super) async fn delete_labels_and_pins(&self, set: &SavedTrainingSet) -> Result<(), Error> {
        for group in self.groups_of(set).into_iter().flatten() {
            if let Some(table) = self.warehouse.existing_table(&group).await? {
                table.unpin(&set.name).await?;
            }
        }
        self.delete_object(&self.labels_path(set)?).await
    }

    pub(super) fn labels_path(&self, set: &SavedTrainingSet) -> Result<Path, Error> {
        Ok(self.sets_directory()?.join("labels").join(format!("{}.arrows", set.id)))
    }
}

/// The versions of a group's table that the joins of a set have read.
pub(super) fn versions_of(set: &SavedTrainingSet, group: FeatureGroupId) -> impl Iterator<Item = u64> {
    let joins = set.joins.iter().zip(&set.feature_group_ids).filter(move |(_, id)| **id == group.0);
    joins.filter_map(|(join, _)| if let Some(AsOf::Version(version)) = join.as_of { Some(version) } else { None })
}
