//! The directory of a backup: an archive for each cluster that has owned the warehouse, and the erasures of them all.

use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_encryption::WrappingKeys;
use granary_proto::v1::{BackupPeriod, BackupStatus};
use granary_types::ClusterId;
use object_store::ObjectStore;
use object_store::path::Path;

use crate::archive::LOG;
use crate::data_keys::DataKeys;
use crate::error::CANNOT_RESTORE;
use crate::{Archive, Error, Inventory};

/// The directory of a backup. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Repository {
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) root: Path,
    pub(crate) keys: Arc<DataKeys>,
}

impl Repository {
    /// The backup in the directory `root` of a store. Makes no request.
    pub fn new(store: Arc<dyn ObjectStore>, root: Path, wrapping_keys: WrappingKeys) -> Self {
        Self { keys: Arc::new(DataKeys::new(Arc::clone(&store), root.clone(), wrapping_keys)), store, root }
    }

    /// Makes the current wrapping key the only key that the backup needs, and returns its name. `None` without encryption.
    ///
    /// # Errors
    /// [`Error::Key`], [`Error::Store`].
    pub async fn use_current_key(&self) -> Result<Option<String>, Error> {
        let Some(name) = self.keys.rewrap().await? else { return Ok(None) };
        self.encrypt_erasures().await?;
        Ok(Some(name))
    }

    /// The archive of a cluster, which may have no objects yet.
    pub fn archive(&self, generation: u64, cluster: ClusterId) -> Archive {
        let root = self.root.clone().join(format!("{generation}-{cluster}"));
        Archive { generation, cluster, store: Arc::clone(&self.store), root, keys: Arc::clone(&self.keys) }
    }

    /// All archives, oldest first.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn archives(&self) -> Result<Vec<Archive>, Error> {
        let parse = |path: &Path| {
            let (generation, cluster) = path.filename()?.split_once('-')?;
            Some(self.archive(generation.parse().ok()?, cluster.parse().ok()?))
        };
        let directories = self.store.list_with_delimiter(Some(&self.root)).await?.common_prefixes;
        let mut archives: Vec<_> = directories.iter().filter_map(parse).collect();
        archives.sort_by_key(|archive| archive.generation);
        Ok(archives)
    }

    /// The newest archive with a base, if it is of the catalog's cluster or of an ancestor.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn own_archive(&self, catalog: &CatalogView) -> Result<Option<Archive>, Error> {
        for archive in self.archives().await?.into_iter().rev() {
            if !archive.bases().await?.is_empty() {
                return Ok(
                    (archive.cluster == catalog.cluster || catalog.continues(archive.cluster)).then_some(archive)
                );
            }
        }
        Ok(None)
    }

    /// What can be restored, according to a listing of all objects and to the last verification. The caller fills in
    /// `location` and `is_enabled`.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn describe(&self) -> Result<BackupStatus, Error> {
        let mut status = BackupStatus::default();
        let (archives, mut count) = (self.archives().await?, 0);
        if let Some(newest) = archives.last() {
            count = newest.newest_catalog().await?.1.and_then(|it| it.recovery?.erasures).unwrap_or_default().count;
        }
        let (missing, mut is_needed) = (self.last_missing_erasure(count).await?, false);
        let mut has_plain_states = false;
        for archive in archives {
            let (mut inventory, verification) = (Inventory::read(&archive).await?, archive.verification().await?);
            status.base_bytes += inventory.bases.iter().map(|base| base.bytes).sum::<u64>();
            status.log_bytes += inventory.log.values().sum::<u64>();
            has_plain_states |= self.keys.wrapping.is_configured() && self.begins_unencrypted(&inventory).await?;
            inventory.exclude_damaged(&verification);
            status.problems = inventory.problems();
            if !verification.is_proven
                && !verification.problems.is_empty()
                && verification.damaged_log.is_empty()
                && status.problems.is_empty()
            {
                // The listing does not show what has failed, so only later bases count.
                inventory.bases.retain(|base| base.taken_at_ms > verification.began_at_ms);
            }
            status.verified_at_ms = verification.succeeded_at_ms;
            is_needed |= inventory.bases.iter().any(|base| base.erasures < missing);
            inventory.bases.retain(|base| base.erasures >= missing);
            let periods = inventory.periods().await?;
            // New bases have made the newest state restorable again since the verification.
            let has_healed = periods.last().is_some_and(|last| last.until_ms > verification.began_at_ms);
            let is_news =
                |it: &String| !(status.problems.contains(it) || (has_healed && it.starts_with(CANNOT_RESTORE)));
            let found: Vec<_> = verification.problems.into_iter().filter(is_news).collect();
            status.problems.extend(found);
            status.restorable.extend(periods);
        }
        let path = self.erasure_path(missing);
        status.problems.extend(is_needed.then(|| format!("a list of purged records is missing: path={path}")));
        let plain = "the oldest states are not encrypted, until the retention or a purge with `backups` removes them";
        status.problems.extend(has_plain_states.then(|| plain.to_owned()));
        let between = |pair: &[BackupPeriod]| BackupPeriod { from_ms: pair[0].until_ms, until_ms: pair[1].from_ms };
        status.gaps = status.restorable.windows(2).map(between).filter(|gap| gap.from_ms < gap.until_ms).collect();
        Ok(status)
    }

    async fn begins_unencrypted(&self, Inventory { archive, bases, log, .. }: &Inventory) -> Result<bool, Error> {
        let base = bases.iter().min_by_key(|base| base.taken_at_ms).map(|base| archive.base_path(base));
        for path in base.into_iter().chain(log.keys().next().map(|number| archive.path(LOG, *number))) {
            if self.keys.is_plain(path).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a base or its log may still have the records of the erasure with this number.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn has_states_before(&self, erasure: u64) -> Result<bool, Error> {
        Ok(self.erasures_in_all_states().await?.is_some_and(|count| count < erasure))
    }

    /// `None` if there is no base.
    pub(crate) async fn erasures_in_all_states(&self) -> Result<Option<u64>, Error> {
        let mut counts = Vec::new();
        for archive in self.archives().await? {
            counts.extend(archive.bases().await?.iter().map(|base| base.erasures));
        }
        Ok(counts.into_iter().min())
    }

    /// Deletes all archives of a backup that is no longer written.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn delete_all_states(&self) -> Result<(), Error> {
        for archive in self.archives().await? {
            archive.delete_all().await?;
        }
        Ok(())
    }
}
