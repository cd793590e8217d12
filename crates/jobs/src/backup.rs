//! What jobs do with the continuous backup (`docs/internals/adr/0051-backup.md`): wait for it, erase from it, and
//! describe it.

use std::time::{Duration, UNIX_EPOCH};

use granary_auth::{Action, Caller, Resource};
use granary_backup::{ClusterClient, Repository};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{BackupErasures, BackupSettings};
use granary_proto::v1::BackupStatus;
use granary_runtime::Backoff;
use granary_types::{ApiError, ErrorKind, FeatureGroupId, WriteStamp};

use crate::job::RunningJob;
use crate::retry::with_retries;
use crate::{Context, Error};

/// How long the backup may take to get what the shards have acknowledged.
pub(crate) const BACKUP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the compactor may take for new bases of all shards.
const DISCARD_TIMEOUT: Duration = Duration::from_hours(6);

/// What the backup keeps of erased data.
#[derive(Debug, Default)]
pub(crate) struct Kept {
    pub(crate) until_ms: u64,
    pub(crate) not_reached: Option<String>,
}

/// The option `backups` takes the earlier states of all feature groups away, so a permission for one group is not enough.
pub(crate) fn authorize_discard(caller: &Caller, backups: bool) -> Result<(), ApiError> {
    if backups { caller.authorize(Action::ChangeCluster, Resource::Cluster) } else { Ok(()) }
}

impl Context {
    pub(crate) async fn describe_backup(&self, caller: &Caller) -> Result<BackupStatus, Error> {
        caller.authorize(Action::DescribeCluster, Resource::Cluster)?;
        // Without a sync of the catalog, because the answer matters most when the nodes are gone.
        let Some(settings) = self.backup_settings() else { return Ok(BackupStatus::default()) };
        let status = self.repository(&settings)?.describe().await?;
        Ok(BackupStatus { location: self.backup_location(&settings), is_enabled: settings.is_enabled, ..status })
    }

    /// Waits until the backup has all that the shards have acknowledged (BK-1).
    pub(crate) async fn wait_for_backup(&self, timeout: Duration) -> Result<(), ApiError> {
        let client = self.cluster_client();
        Box::pin(client.wait_for_backup(timeout)).await
    }

    /// Makes every restore leave out these records, also a restore of an earlier time.
    pub(crate) async fn erase_in_backup(
        &self,
        group: FeatureGroupId,
        records: &[(String, WriteStamp)],
    ) -> Result<(), Error> {
        self.query.sync_catalog().await?;
        let Some(settings) = self.backup_settings() else { return Ok(()) };
        let known = self.catalog.borrow().erasures().count;
        let count = self.repository(&settings)?.add_erasures(known, group, records).await?;
        self.record_erasures(count, 0).await
    }

    /// Deletes all states from before this call. The compactor first takes new bases, unless the backup is disabled.
    pub(crate) async fn discard_backups(&self, job: &RunningJob) -> Result<(), Error> {
        self.query.sync_catalog().await?;
        let Some(settings) = self.backup_settings() else { return Ok(()) };
        job.step("replace the backup");
        let began = UNIX_EPOCH + Duration::from_millis(self.runtime.now_millis());
        let known = self.catalog.borrow().erasures().count;
        let repository = self.repository(&settings)?;
        let count = repository.add_erasures(known, FeatureGroupId(0), &[]).await?;
        self.record_erasures(count, count).await?;
        self.wait_until_discarded(&repository, count).await?;
        let (_, directory) = self.warehouse.backup_store(&settings.url, "")?;
        Ok(self.warehouse.remove_unfinished_puts(&directory, move |_, written| written < began).await?)
    }

    async fn wait_until_discarded(&self, repository: &Repository, erasure: u64) -> Result<(), Error> {
        let deadline = self.runtime.instant() + DISCARD_TIMEOUT;
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        let has_states = || async move { repository.has_states_before(erasure).await.map_err(Into::<ApiError>::into) };
        while self.runtime.instant() < deadline {
            if !self.catalog.borrow().has_backup() {
                return Ok(repository.delete_all_states().await?);
            }
            if !with_retries(&self.runtime, has_states).await? {
                return Ok(());
            }
            self.runtime.sleep(backoff.next_pause(&self.runtime)).await;
        }
        let message = "the compactor has not replaced the backup in time, see `granary backup status`";
        Err(ApiError::new(ErrorKind::Unavailable, message).into())
    }

    pub(crate) fn kept_in_backup(&self, is_discarded: bool) -> Kept {
        let Some(settings) = self.backup_settings().filter(|_| !is_discarded) else { return Kept::default() };
        if settings.is_enabled {
            let until_ms = self.runtime.now_millis().saturating_add(settings.kept_seconds_max.saturating_mul(1_000));
            return Kept { until_ms, not_reached: None };
        }
        let location = self.backup_location(&settings);
        let line = format!("the disabled backup in {location}, which keeps its objects until a purge with `backups`");
        Kept { until_ms: 0, not_reached: Some(line) }
    }

    async fn record_erasures(&self, count: u64, discard_before: u64) -> Result<(), Error> {
        let client = self.cluster_client();
        Ok(Box::pin(client.propose(Command::RecordErasures(BackupErasures { count, discard_before }))).await?)
    }

    fn cluster_client(&self) -> ClusterClient {
        ClusterClient::new(&self.runtime, self.catalog.clone())
    }

    fn backup_settings(&self) -> Option<BackupSettings> {
        self.catalog.borrow().backup().cloned()
    }

    fn backup_location(&self, settings: &BackupSettings) -> String {
        if settings.url.is_empty() { self.warehouse.location().to_owned() } else { settings.url.clone() }
    }

    fn repository(&self, settings: &BackupSettings) -> Result<Repository, Error> {
        let (store, path) = self.warehouse.backup_store(&settings.url, &settings.kms_key_id)?;
        Ok(Repository::new(store, path))
    }
}
