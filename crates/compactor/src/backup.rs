//! Records the configured backup in the catalog, and runs its archiver (`docs/internals/adr/0051-backup.md`).

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use granary_backup::{Archiver, ClusterClient, Coverage, Metrics, Repository, Settings};
use granary_catalog::{BACKUP_VERSION, CatalogView, bypasses_kms_key};
use granary_offline_store::Warehouse;
use granary_proto::internal::BackupSettings;
use granary_proto::internal::meta_command::Command;
use granary_types::{Error, with_causes};

/// How often the conditions of the backup are checked. It takes no request.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The task that keeps the archiver running.
pub(crate) struct BackupTask {
    pub(crate) client: ClusterClient,
    pub(crate) warehouse: Arc<Warehouse>,
    pub(crate) settings: Settings,
    pub(crate) metrics: Metrics,
    pub(crate) coverage: Coverage,
}

impl BackupTask {
    /// Never ends.
    pub(crate) async fn run(self) {
        let (runtime, mut logged) = (self.client.runtime(), None);
        loop {
            let Some(generation) = self.generation() else {
                // The tables go on during the upgrade from a build without backups.
                let is_upgrading = (1..BACKUP_VERSION).contains(&self.client.catalog().membership().cluster_version);
                self.coverage.reset(self.settings.is_enabled && !is_upgrading);
                runtime.sleep(CHECK_INTERVAL).await;
                continue;
            };
            if let Err(error) = Box::pin(self.archive(generation)).await {
                if logged.replace(error.kind) != Some(error.kind) {
                    tracing::warn!(%error, "the backup cannot begin, retrying");
                }
                Archiver::report(&self.client, error.message).await;
                runtime.sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// The generation in which the cluster owns the warehouse, if the cluster can be backed up now.
    fn generation(&self) -> Option<u64> {
        let catalog = self.client.catalog();
        let is_ready = catalog.membership().cluster_version >= BACKUP_VERSION && !catalog.is_restoring_all();
        self.warehouse.owner().ok().flatten().filter(|_| is_ready).map(|owner| owner.generation)
    }

    /// Returns when the conditions have changed.
    async fn archive(&self, generation: u64) -> Result<(), Error> {
        let wanted = backup_settings(&self.settings, &self.warehouse);
        let allowed = check_kms_keys(&wanted, &self.client.catalog());
        if !wanted.is_enabled || allowed.is_err() {
            // The location stays, because purges must still be recorded there.
            self.record(self.client.catalog().backup().map(|it| BackupSettings { is_enabled: false, ..it.clone() }))
                .await?;
            self.coverage.reset(false);
            allowed?;
            self.wait_for_change().await;
            return Ok(());
        }
        self.coverage.reset(true);
        let repository = backup_repository(&self.warehouse, &wanted.url, &wanted.kms_key_id)?;
        let Self { client, settings, metrics, coverage, .. } = self;
        let archiver =
            Archiver::new(client.clone(), repository, generation, settings.clone(), metrics.clone(), coverage.clone());
        archiver.check_repository().await?;
        self.record(Some(wanted.clone())).await?;
        self.remove_abandoned_files().await;
        // From now on the meta group refuses such groups.
        check_kms_keys(&wanted, &client.catalog())?;
        tokio::select! {
            never = archiver.run() => match never {},
            () = self.wait_for_change() => Ok(()),
        }
    }

    /// A compactor that was killed during a put to a local disk has left a hidden file. A second compactor repeats its put.
    async fn remove_abandoned_files(&self) {
        let before = UNIX_EPOCH + Duration::from_millis(self.client.runtime().now_millis());
        let Ok((_, directory)) = self.warehouse.backup_store(&self.settings.url, "") else { return };
        if let Err(error) = self.warehouse.remove_unfinished_puts(&directory, move |_, written| written < before).await
        {
            tracing::warn!(%error, "remove unfinished files of the backup");
        }
    }

    async fn record(&self, settings: Option<BackupSettings>) -> Result<(), Error> {
        match settings.filter(|settings| self.client.catalog().backup() != Some(settings)) {
            Some(settings) => self.client.propose(Command::SetBackup(settings)).await,
            None => Ok(()),
        }
    }

    /// Waits until the warehouse is refused, a restore begins, or another compactor has recorded other settings.
    async fn wait_for_change(&self) {
        let recorded = self.client.catalog().backup().cloned();
        while self.generation().is_some() && self.client.catalog().backup() == recorded.as_ref() {
            self.client.runtime().sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The settings of a backup as the catalog has them.
pub fn backup_settings(settings: &Settings, warehouse: &Warehouse) -> BackupSettings {
    BackupSettings {
        is_enabled: settings.is_enabled,
        url: settings.url.clone(),
        kms_key_id: settings.kms_key_id.clone(),
        kept_seconds_max: settings.kept_max().as_secs(),
        lacks_kms_key: warehouse.has_kms() && settings.kms_key_id.is_empty(),
        kms_exempt_groups: warehouse.settings().kms_exempt_groups.clone(),
    }
}

/// The backup below `url`, or in the warehouse if that is empty. Makes no request.
///
/// # Errors
/// `Invalid` for a URL or a key that cannot be used.
pub fn backup_repository(warehouse: &Warehouse, url: &str, kms_key_id: &str) -> Result<Repository, Error> {
    let opened = warehouse.backup_store(url, kms_key_id);
    opened
        .map(|(store, root)| Repository::new(store, root))
        .map_err(|error| Error::new(error.kind(), with_causes(&error)))
}

/// Checks that the backup would not bypass the KMS key of a feature group.
///
/// # Errors
/// `Invalid`, naming the group.
pub fn check_kms_keys(settings: &BackupSettings, catalog: &CatalogView) -> Result<(), Error> {
    match catalog.groups_with_versions().find(|group| settings.is_enabled && bypasses_kms_key(settings, group)) {
        Some(group) => Err(Error::invalid(format!(
            "a feature group has a KmsKeyId, so the backup needs backup.kms_key_id: feature_group={}",
            group.name
        ))),
        None => Ok(()),
    }
}
