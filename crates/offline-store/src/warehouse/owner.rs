//! The owner of a warehouse: the one cluster that may read and write it (ID-1).
//!
//! Only the catalog says which group a file belongs to and who may read it. Another cluster, such as the one that nodes
//! create after they have all lost their disks, would serve the files without their policies.
//!
//! `_granary/owner/<generation>` names a cluster, and is only created if it does not exist. The highest generation
//! counts, so a later one fences the cluster before it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use granary_types::{ClusterId, FeatureGroupId, TableWitness};
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutMode};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use crate::{Error, Warehouse};

const DIRECTORY: &str = "owner";
/// The directory of the objects by which a catalog recognises its warehouse.
const TOKENS: &str = "tokens";
/// More than the highest token stay, because a listing may miss both an object that is being written and one that is being deleted.
const TOKENS_KEPT: usize = 8;

/// The owner of a warehouse, and of each of its tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// 1 for the first owner.
    pub generation: u64,
    /// The cluster.
    pub cluster: ClusterId,
}

/// The content of an owner's object.
#[derive(Serialize, Deserialize)]
struct OwnerDocument {
    cluster: String,
}

/// Whether a cluster becomes the owner of a warehouse that was never used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// For the processes of the cluster.
    IfUnused,
    /// For commands, which are easily given a wrong location.
    Never,
}

/// The witnesses that the cluster's catalog has.
pub trait RecordedWitnesses: std::fmt::Debug + Send + Sync {
    /// The witness of a group's table; the default if none was recorded.
    fn witness(&self, group: FeatureGroupId) -> TableWitness;

    /// The version and the bytes of the process's catalog, if that is newer than `version` and must be stored.
    fn catalog_after(&self, version: u64) -> Option<(u64, Vec<u8>)>;
}

/// What a process of a cluster knows about the owner of its warehouse. All clones of the warehouse share it.
#[derive(Debug)]
pub(super) struct Ownership {
    cluster: ClusterId,
    claim: Claim,
    /// The generation in which the cluster owns the warehouse, or why the warehouse must not be used.
    generation: RwLock<Result<u64, String>>,
    witnesses: OnceLock<Box<dyn RecordedWitnesses>>,
    /// The last version of the catalog that this process has stored.
    stored_catalog: AtomicU64,
}

impl Ownership {
    pub(super) fn check(&self) -> Result<Owner, Error> {
        match &*self.generation.read() {
            Ok(generation) => Ok(Owner { generation: *generation, cluster: self.cluster }),
            Err(reason) => Err(Error::NotOwner { reason: reason.clone() }),
        }
    }
}

impl Warehouse {
    /// The warehouse for a process of `cluster`. Unless that cluster is the owner, every use of the returned warehouse
    /// fails with [`Error::NotOwner`], and no request reaches its objects. Its tables must name the owner too.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Location`]. Another owner is no error here: see [`Self::owner`].
    pub async fn for_cluster(&self, cluster: ClusterId, claim: Claim) -> Result<Self, Error> {
        let generation = RwLock::new(Err("its owner has not been checked yet".to_owned()));
        let ownership =
            Ownership { cluster, claim, generation, witnesses: OnceLock::new(), stored_catalog: AtomicU64::new(0) };
        let warehouse = Self { ownership: Some(Arc::new(ownership)), ..self.clone() };
        warehouse.verify_owner().await?;
        Ok(warehouse)
    }

    /// The owner, as [`Self::verify_owner`] has last found it. Makes no request. `None` for a warehouse that is not
    /// [for a cluster](Self::for_cluster).
    ///
    /// # Errors
    /// [`Error::NotOwner`].
    pub fn owner(&self) -> Result<Option<Owner>, Error> {
        self.ownership.as_ref().map(|ownership| ownership.check()).transpose()
    }

    /// Reads who owns the warehouse now, and allows or refuses its use accordingly. Makes two requests.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Location`]. The last result stays in force then.
    pub async fn verify_owner(&self) -> Result<(), Error> {
        let Some(ownership) = &self.ownership else { return Ok(()) };
        let owner = match self.read_owner().await? {
            None if ownership.claim == Claim::IfUnused => self.claim(ownership.cluster).await?,
            owner => owner,
        };
        let (location, cluster) = (&self.root, ownership.cluster);
        *ownership.generation.write() = match owner {
            Some(owner) if owner.cluster == cluster => Ok(owner.generation),
            Some(Owner { generation, cluster: owner }) => Err(format!(
                "it belongs to another cluster, see docs/operations/lost-cluster.md location={location} \
                 cluster={cluster} owner={owner} generation={generation}"
            )),
            None if ownership.claim == Claim::Never => Err(format!("no cluster uses this location={location}")),
            None => Err(format!(
                "it has objects below _granary/ but no owner: an earlier build wrote it, or its owner was deleted; use \
                 another warehouse location={location}"
            )),
        };
        Ok(())
    }

    /// Makes [`Self::check_witness`] refuse the tables that are older than the catalog says. Only the first call counts.
    pub fn require_witnesses(&self, witnesses: Box<dyn RecordedWitnesses>) {
        if let Some(ownership) = &self.ownership {
            ownership.witnesses.get_or_init(|| witnesses);
        }
    }

    /// Stores the process's catalog, unless this process has stored that version. Every change of a table begins with this,
    /// so that a restore finds the definitions that the table has (BK-1).
    ///
    /// # Errors
    /// Those of [`Self::store_catalog`].
    pub fn store_current_catalog(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if let Some(Ownership { witnesses, stored_catalog, .. }) = self.ownership.as_deref()
                && let Some((version, encoded)) =
                    witnesses.get().and_then(|it| it.catalog_after(stored_catalog.load(Ordering::SeqCst)))
            {
                self.store_catalog(version, encoded).await?;
                stored_catalog.fetch_max(version, Ordering::SeqCst);
            }
            Ok(())
        })
    }

    pub(crate) fn recorded_witness(&self, group: FeatureGroupId) -> TableWitness {
        let witnesses = self.ownership.as_ref().and_then(|ownership| ownership.witnesses.get());
        witnesses.map(|witnesses| witnesses.witness(group)).unwrap_or_default()
    }

    /// Refuses every use of the warehouse until the next [`Self::verify_owner`].
    pub fn suspend(&self, reason: String) {
        if let Some(ownership) = &self.ownership {
            *ownership.generation.write() = Err(reason);
        }
    }

    /// Reads the owner from the object store, whichever cluster it is.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], also for a damaged object; [`Error::Location`].
    pub async fn read_owner(&self) -> Result<Option<Owner>, Error> {
        let objects: Vec<_> = self.store.list(Some(&self.private_directory()?.join(DIRECTORY))).try_collect().await?;
        let generations = objects.iter().filter_map(|object| object.location.filename()?.parse::<u64>().ok());
        let Some(generation) = generations.max() else { return Ok(None) };
        self.read_generation(generation).await.map(Some)
    }

    async fn read_generation(&self, generation: u64) -> Result<Owner, Error> {
        let path = self.owner_path(generation)?;
        let document = serde_json::from_slice::<OwnerDocument>(&self.store.get(&path).await?.bytes().await?);
        let damaged = || Error::Location { location: path.to_string(), reason: "does not name a cluster".to_owned() };
        let cluster = document.ok().and_then(|document| document.cluster.parse().ok()).ok_or_else(damaged)?;
        Ok(Owner { generation, cluster })
    }

    /// Makes `owner` the owner, which fences the clusters of all earlier generations. Can be repeated.
    ///
    /// # Errors
    /// [`Error::NotOwner`] if another cluster has this generation, or there is a later one; [`Error::ObjectStore`].
    pub async fn take_over(&self, owner: Owner) -> Result<(), Error> {
        let reason = match self.create_owner(owner).await? {
            Some(found) if found == owner => return Ok(()),
            Some(Owner { generation, cluster }) => {
                format!("another restore has won: location={} owner={cluster} generation={generation}", self.root)
            }
            None => format!("it was emptied: location={}", self.root),
        };
        Err(Error::NotOwner { reason })
    }

    /// Whether `owner` is or was an owner of this warehouse. If its object is gone, its stored catalogs tell.
    pub(crate) async fn has_had_owner(&self, owner: Owner) -> Result<bool, Error> {
        match self.read_generation(owner.generation).await {
            Err(Error::ObjectStore(object_store::Error::NotFound { .. })) => {}
            found => return Ok(found? == owner),
        }
        Ok(!self.stored_catalogs(owner).await?.is_empty())
    }

    /// As [`Self::owner`], for what only a cluster may do.
    pub(crate) fn required_owner(&self) -> Result<Owner, Error> {
        self.owner()?.ok_or_else(|| Error::NotOwner { reason: "it was not opened for a cluster".to_owned() })
    }

    /// The same warehouse for no cluster.
    pub(crate) fn unchecked(&self) -> Self {
        Self { ownership: None, ..self.clone() }
    }

    /// Tells a missing table from a warehouse that was emptied since [`Self::verify_owner`].
    pub(crate) async fn check_not_emptied(&self) -> Result<(), Error> {
        if self.owner()?.is_some() && self.read_owner().await?.is_none() {
            return Err(Error::NotOwner { reason: format!("it was emptied: location={}", self.root) });
        }
        Ok(())
    }

    /// Makes `cluster` the owner if the warehouse was never used, and returns the owner. If only the owner's object is
    /// gone, the stored catalogs still say whose warehouse this is.
    async fn claim(&self, cluster: ClusterId) -> Result<Option<Owner>, Error> {
        let owner = match self.owner_of_stored_catalogs().await? {
            Some(owner) if owner.cluster != cluster => return Ok(Some(owner)),
            Some(owner) => owner,
            // Another process may just have claimed it.
            None if self.store.list(Some(&self.private_directory()?)).next().await.transpose()?.is_some() => {
                return self.read_owner().await;
            }
            None => Owner { generation: 1, cluster },
        };
        self.create_owner(owner).await
    }

    /// Creates the object of a generation unless it exists, and returns who owns the warehouse then.
    async fn create_owner(&self, owner: Owner) -> Result<Option<Owner>, Error> {
        let document = serde_json::to_vec(&OwnerDocument { cluster: owner.cluster.to_string() }).expect("it is JSON");
        match self.store.put_opts(&self.owner_path(owner.generation)?, document.into(), PutMode::Create.into()).await {
            Ok(_) | Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
                self.read_owner().await
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Writes the object that [`Self::token`] looks for, and deletes the lowest tokens.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::NotOwner`].
    pub async fn put_token(&self, token: u64) -> Result<(), Error> {
        self.owner()?;
        self.store.put(&self.token_path(token)?, "{}".into()).await?;
        for old in self.tokens().await?.into_iter().rev().skip(TOKENS_KEPT) {
            match self.store.delete(&self.token_path(old)?).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// The highest token of the warehouse, or 0. A copy that was made before a token was written has a lower token.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Location`].
    pub async fn token(&self) -> Result<u64, Error> {
        Ok(self.tokens().await?.pop_last().unwrap_or(0))
    }

    async fn tokens(&self) -> Result<BTreeSet<u64>, Error> {
        let objects: Vec<_> = self.store.list(Some(&self.private_directory()?.join(TOKENS))).try_collect().await?;
        Ok(objects.iter().filter_map(|object| u64::from_str_radix(object.location.filename()?, 16).ok()).collect())
    }

    fn token_path(&self, token: u64) -> Result<Path, Error> {
        Ok(self.private_directory()?.join(TOKENS).join(format!("{token:016x}")))
    }

    fn owner_path(&self, generation: u64) -> Result<Path, Error> {
        Ok(self.private_directory()?.join(DIRECTORY).join(generation.to_string()))
    }
}
