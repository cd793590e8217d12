//! Finds the backup of a warehouse and its newest catalog, without a cluster.

use std::sync::Arc;

use granary_backup::{Inventory, Repository, Settings};
use granary_catalog::CatalogView;
use granary_offline_store::{Owner, Warehouse};
use granary_proto::internal::{BackupSettings, Catalog};
use granary_types::{Error, ErrorKind, WriteStamp, with_causes};
use prost::Message;

/// The backup of the last cluster that has served from a warehouse.
#[derive(Debug)]
pub struct Source {
    /// The URL below which the backup is.
    pub location: String,
    /// Whether the cluster has kept the backup up to date.
    pub is_enabled: bool,
    /// The archives of that cluster and of its ancestors.
    pub repository: Repository,
    /// The objects of that cluster.
    pub inventory: Inventory,
    /// The newest intact catalog, and the highest version that is known to exist.
    catalog: Option<Catalog>,
    catalog_version: u64,
}

impl Source {
    /// Looks where the warehouse's stored catalog says. `configured` only counts if there is no backup at that place.
    ///
    /// # Errors
    /// `NotFound` if there is no backup; `Unavailable` if the object store fails.
    pub async fn find(warehouse: &Warehouse, configured: &Settings) -> Result<Self, Error> {
        let owner = warehouse.owner_of_stored_catalogs().await.map_err(typed)?;
        let mut stored = stored_catalog(warehouse, owner).await?;
        let recorded = |catalog: &Option<Catalog>| catalog.as_ref()?.recovery.as_ref()?.backup.clone();
        let BackupSettings { mut url, kms_key_id, .. } =
            recorded(&stored.1).unwrap_or_else(|| granary_compactor::backup_settings(configured, warehouse));
        let mut repository = granary_compactor::backup_repository(warehouse, &url, &kms_key_id, configured)?;
        let mut inventory = newest_inventory(&repository, owner).await?;
        if inventory.is_none() && url != configured.url {
            url.clone_from(&configured.url);
            repository = granary_compactor::backup_repository(warehouse, &url, &kms_key_id, configured)?;
            inventory = newest_inventory(&repository, owner).await?;
        }
        let location = if url.is_empty() { warehouse.location().to_owned() } else { url };
        let Some(inventory) = inventory else {
            let message = format!("there is no complete backup of the warehouse's last cluster: location={location}");
            return Err(Error::new(ErrorKind::NotFound, message));
        };
        if owner.is_some_and(|owner| owner.generation != inventory.archive.generation) {
            stored = (0, None);
        }
        let archived = inventory.archive.newest_catalog().await?;
        let catalog_version = inventory.head.catalog_version.max(stored.0).max(archived.0);
        let catalog = stored.1.into_iter().chain(archived.1).max_by_key(|catalog| catalog.version);
        let is_enabled = recorded(&catalog).is_none_or(|backup| backup.is_enabled);
        Ok(Self { location, is_enabled, repository, inventory, catalog, catalog_version })
    }

    /// An older catalog is never used, because its policies may allow more.
    pub(crate) fn catalog(&self) -> Result<Arc<CatalogView>, Error> {
        let Some(catalog) = self.catalog.as_ref().filter(|catalog| catalog.version >= self.catalog_version) else {
            let message =
                format!("both copies of the newest catalog are missing or damaged: version={}", self.catalog_version);
            return Err(Error::new(ErrorKind::Corrupt, message));
        };
        CatalogView::from_wire(catalog).map(Arc::new)
    }

    /// The objects of the last cluster whose backup has begun before a moment, or else of the first cluster.
    pub(crate) async fn inventory_at(&self, at: WriteStamp) -> Result<Inventory, Error> {
        let mut found = self.inventory.clone();
        for archive in self.repository.archives().await?.iter().rev() {
            let inventory = Inventory::read(archive).await?;
            let Some(first) = inventory.periods().await?.first().copied() else { continue };
            found = inventory;
            if first.from_ms <= at.0 / 1_000_000 {
                break;
            }
        }
        Ok(found)
    }
}

/// A cluster stores a catalog in the warehouse before it accepts a write, so the archive of an earlier cluster is outdated.
async fn newest_inventory(repository: &Repository, owner: Option<Owner>) -> Result<Option<Inventory>, Error> {
    for archive in repository.archives().await?.iter().rev() {
        if owner.is_none_or(|owner| archive.generation > owner.generation || archive.cluster == owner.cluster) {
            let inventory = Inventory::read(archive).await?;
            if inventory.head.points().next().is_some() {
                return Ok(Some(inventory));
            }
        }
    }
    Ok(None)
}

/// The highest version that the warehouse has, and the newest intact catalog.
async fn stored_catalog(warehouse: &Warehouse, owner: Option<Owner>) -> Result<(u64, Option<Catalog>), Error> {
    let Some(owner) = owner else { return Ok((0, None)) };
    let versions = warehouse.stored_catalogs(owner).await.map_err(typed)?;
    let highest = versions.last().map_or(0, |(version, _)| *version);
    for (version, _) in versions.into_iter().rev() {
        match warehouse.read_catalog(owner, version).await {
            Err(granary_offline_store::Error::CatalogDamaged { .. }) => {}
            read => return Ok((highest, Catalog::decode(read.map_err(typed)?).ok())),
        }
    }
    Ok((highest, None))
}

pub(crate) fn typed(error: granary_offline_store::Error) -> Error {
    use granary_offline_store::Error::{NotOwner, TableOfOtherOwner};
    // Another restore has won. A repetition would fence its cluster, so the error must not ask for a retry.
    let kind =
        if matches!(error, NotOwner { .. } | TableOfOtherOwner { .. }) { ErrorKind::InUse } else { error.kind() };
    Error::new(kind, with_causes(&error))
}
