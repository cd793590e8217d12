//! Records the configured backup in the catalog, and runs its archiver (`docs/internals/adr/0051-backup.md`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use granary_backup::{Archiver, ClusterClient, Coverage, Metrics, Repository, Settings, check_has_key};
use granary_catalog::{CatalogView, bypasses_kms_key};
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
                self.coverage.reset(self.settings.is_enabled);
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
        let is_ready = catalog.membership().is_formed() && !catalog.is_restoring_all();
        self.warehouse.owner().ok().flatten().filter(|_| is_ready).map(|owner| owner.generation)
    }

    /// Returns when the conditions have changed.
    async fn archive(&self, generation: u64) -> Result<(), Error> {
        let mut wanted = backup_settings(&self.settings, &self.warehouse);
        let allowed = check_kms_keys(&wanted, &self.client.catalog());
        if !wanted.is_enabled || allowed.is_err() {
            // The location stays, because purges must still be recorded there.
            let mut disabled =
                self.client.catalog().backup().map(|it| BackupSettings { is_enabled: false, ..it.clone() });
            if let Some(disabled) = disabled.as_mut().filter(|_| self.settings.wrapping_keys.is_configured()) {
                disabled.wrapping_keys = self.rewrap_unused(None).await.into_iter().collect();
            }
            self.record(disabled).await?;
            self.coverage.reset(false);
            allowed?;
            self.wait_for_change().await;
            return Ok(());
        }
        self.coverage.reset(true);
        check_has_key(&self.settings.wrapping_keys, &self.client.catalog())?;
        let repository = backup_repository(&self.warehouse, &wanted.url, &wanted.kms_key_id, &self.settings)?;
        if !wanted.url.is_empty() {
            self.probe(&wanted).await.map_err(|error| Error::new(error.kind(), with_causes(&error)))?;
        }
        let Self { client, settings, metrics, coverage, .. } = self;
        let archiver = Archiver::new(
            client.clone(),
            repository.clone(),
            generation,
            settings.clone(),
            metrics.clone(),
            coverage.clone(),
        );
        archiver.check_repository().await?;
        if let Some(current) = repository.use_current_key().await? {
            let mut needed = self.rewrap_unused(Some(&wanted.url)).await;
            needed.insert(current);
            wanted.wrapping_keys = needed.into_iter().collect();
        }
        self.record(Some(wanted.clone())).await?;
        self.remove_abandoned_files().await;
        // From now on the meta group refuses such groups.
        check_kms_keys(&wanted, &client.catalog())?;
        tokio::select! {
            never = archiver.run() => match never {},
            () = self.wait_for_change() => Ok(()),
            error = self.wait_until_key_is_needed() => Err(error),
        }
    }

    /// Two compactors are only kept apart by conditional puts.
    async fn probe(&self, backup: &BackupSettings) -> Result<(), granary_offline_store::Error> {
        let (store, directory) = self.warehouse.backup_store(&backup.url, &backup.kms_key_id)?;
        self.warehouse.probe_store(&*store, directory, &backup.url).await
    }

    /// Gives the current wrapping key to the locations that are no longer written, because purges still reach them. Returns
    /// the keys that these locations need.
    async fn rewrap_unused(&self, used_url: Option<&String>) -> BTreeSet<String> {
        let (catalog, mut needed) = (self.client.catalog(), BTreeSet::new());
        let mut unused = catalog.recovery().former_backups.clone();
        unused.extend(catalog.backup().cloned());
        unused.retain(|backup| Some(&backup.url) != used_url);
        for backup in unused {
            match self.rewrap(&backup, &catalog).await {
                Ok(key) => needed.extend(key),
                Err(error) => {
                    tracing::warn!(%error, url = backup.url, "wrap the data key of a former backup");
                    needed.insert(format!("unknown (former backup.url={})", backup.url));
                }
            }
        }
        needed
    }

    async fn rewrap(&self, backup: &BackupSettings, catalog: &CatalogView) -> Result<Option<String>, Error> {
        let repository = backup_repository(&self.warehouse, &backup.url, &backup.kms_key_id, &self.settings)?;
        let is_own = repository.own_archive(catalog).await?.is_some();
        Ok(if is_own { repository.use_current_key().await? } else { None })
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

    /// Waits until the cluster has a key, if this process has none. Running bases and verifications must then end too.
    async fn wait_until_key_is_needed(&self) -> Error {
        loop {
            if let Err(error) = check_has_key(&self.settings.wrapping_keys, &self.client.catalog()) {
                return error;
            }
            self.client.runtime().sleep(CHECK_INTERVAL).await;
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
        wrapping_keys: Vec::new(),
    }
}

/// The backup below `url`, or in the warehouse if that is empty, with the wrapping keys of `settings`. Makes no request.
///
/// # Errors
/// `Invalid` for a URL or a key that cannot be used.
pub fn backup_repository(
    warehouse: &Warehouse,
    url: &str,
    kms_key_id: &str,
    settings: &Settings,
) -> Result<Repository, Error> {
    let opened = warehouse.backup_store(url, kms_key_id);
    opened
        .map(|(store, root)| Repository::new(store, root, settings.wrapping_keys.clone()))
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
