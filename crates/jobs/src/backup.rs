//! What jobs do with the continuous backup (`docs/internals/adr/0051-backup.md`): wait for it, erase from it, and
//! describe it.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use granary_auth::{Action, Caller, Resource};
use granary_backup::{ClusterClient, Repository, check_has_key};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{BackupErasures, BackupSettings, Catalog};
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
    pub(crate) not_reached: Vec<String>,
}

/// The locations that the backup had before, and that may still have states of this cluster. A job lists them once,
/// so that its receipt names exactly the locations that it has left out.
#[derive(Debug, Default)]
pub(crate) struct FormerBackups {
    found: Vec<(BackupSettings, Repository)>,
    /// The locations that cannot be listed. A deleted bucket must not make all purges fail.
    unreachable: Vec<String>,
    /// The location of the backup when the others were listed.
    present: Option<String>,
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
        let mut status = self.repository(&settings)?.describe().await?;
        for (former, _) in self.former_backups().await.found {
            let location = self.backup_location(&former);
            status.problems.push(format!("no retention applies to the former backup in {location}"));
        }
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
        former: &FormerBackups,
        group: FeatureGroupId,
        records: &[(String, WriteStamp)],
    ) -> Result<(), Error> {
        self.query.sync_catalog().await?;
        let Some(settings) = self.backup_settings() else { return Ok(()) };
        check_has_key(&self.wrapping_keys, &self.catalog.borrow())?;
        let known = self.catalog.borrow().erasures().count;
        for (_, former) in &former.found {
            former.add_erasures(known, group, records).await?;
        }
        let count = self.repository(&settings)?.add_erasures(known, group, records).await?;
        self.record_erasures(count, 0).await
    }

    /// Makes every restore leave out the dropped groups, also a restore that has only the bucket of a backup.
    pub(crate) async fn record_drops_in_backup(&self, former: &FormerBackups) -> Result<(), Error> {
        self.query.sync_catalog().await?;
        let Some(settings) = self.backup_settings() else { return Ok(()) };
        let (catalog, present) = (Arc::clone(&self.catalog.borrow()), self.repository(&settings)?);
        check_has_key(&self.wrapping_keys, &catalog)?;
        let mut repositories = vec![&present];
        repositories.extend(former.found.iter().map(|(_, former)| former));
        for repository in repositories {
            if let Some(archive) = repository.own_archive(&catalog).await? {
                // The catalog of an ancestor has versions of its own.
                let version = match archive.cluster == catalog.cluster {
                    true => catalog.version,
                    false => archive.newest_catalog().await?.0 + 1,
                };
                archive.put_catalog(&Catalog { version, ..catalog.to_wire() }).await?;
            }
        }
        Ok(())
    }

    /// Deletes all states from before this call. The compactor first takes new bases, unless the backup is disabled.
    pub(crate) async fn discard_backups(&self, job: &RunningJob, former: &FormerBackups) -> Result<(), Error> {
        self.query.sync_catalog().await?;
        let Some(settings) = self.backup_settings() else { return Ok(()) };
        job.step("replace the backup");
        let began = UNIX_EPOCH + Duration::from_millis(self.runtime.now_millis());
        let known = self.catalog.borrow().erasures().count;
        let repository = self.repository(&settings)?;
        let count = repository.add_erasures(known, FeatureGroupId(0), &[]).await?;
        self.record_erasures(count, count).await?;
        self.wait_until_discarded(&repository, count).await?;
        let mut urls = vec![settings.url];
        for (settings, former) in &former.found {
            // Another URL of the present location has no such states by now.
            if former.has_states_before(count).await? {
                former.delete_all_states().await?;
            }
            urls.push(settings.url.clone());
        }
        for url in urls {
            let (_, directory) = self.warehouse.backup_store(&url, "")?;
            self.warehouse.remove_unfinished_puts(&directory, move |_, written| written < began).await?;
        }
        Ok(())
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

    pub(crate) fn kept_in_backup(&self, former: &FormerBackups, is_discarded: bool) -> Kept {
        let FormerBackups { found, unreachable, present } = former;
        let unreachable = unreachable.iter().map(|it| format!("the former backup in {it}, which cannot be listed"));
        let mut kept = Kept { until_ms: 0, not_reached: unreachable.collect() };
        let location = self.backup_settings().map(|settings| self.backup_location(&settings));
        let left = present.iter().filter(|_| *present != location);
        kept.not_reached.extend(left.map(|it| format!("the backup in {it}, because backup.url has changed meanwhile")));
        let Some(settings) = self.backup_settings().filter(|_| !is_discarded) else { return kept };
        let line = |kind: &str, settings: &BackupSettings| {
            let location = self.backup_location(settings);
            format!("the {kind} backup in {location}, which keeps its objects until a purge with `backups`")
        };
        kept.not_reached.extend(found.iter().map(|(former, _)| line("former", former)));
        if settings.is_enabled {
            kept.until_ms = self.runtime.now_millis().saturating_add(settings.kept_seconds_max.saturating_mul(1_000));
        } else {
            kept.not_reached.push(line("disabled", &settings));
        }
        kept
    }

    pub(crate) async fn former_backups(&self) -> FormerBackups {
        let (catalog, mut backups) = (Arc::clone(&self.catalog.borrow()), FormerBackups::default());
        let present = catalog.backup().map(|settings| self.backup_location(settings));
        for settings in &catalog.recovery().former_backups {
            let location = self.backup_location(settings);
            if present.as_ref().is_some_and(|it| it.trim_end_matches('/') == location.trim_end_matches('/')) {
                continue;
            }
            let find = async {
                let repository = self.repository(settings)?;
                Ok::<_, Error>(repository.own_archive(&catalog).await?.map(|_| (settings.clone(), repository)))
            };
            match find.await {
                Ok(found) => backups.found.extend(found),
                Err(_) => backups.unreachable.push(location),
            }
        }
        FormerBackups { present, ..backups }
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
        Ok(Repository::new(store, path, self.wrapping_keys.clone()))
    }
}
