//! Copies of the cluster's catalog in the warehouse. If all nodes lose their disks, they still say which feature groups
//! the tables belong to, and which policies protected them.
//!
//! A copy is `_granary/catalog/<generation>-<cluster>/<version>`: the encoded catalog, followed by its CRC-32 in big
//! endian. It is only created if it does not exist.

use bytes::Bytes;
use futures::TryStreamExt;
use granary_types::ClusterId;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt, PutMode};

use crate::{Error, Owner, Warehouse};

const DIRECTORY: &str = "catalog";
/// The most versions that are kept, which one request lists together with a new one.
const VERSIONS_MAX: usize = 900;
/// The most bytes of all versions together. The newest is always kept.
const BYTES_MAX: u64 = 256 << 20;

impl Warehouse {
    /// Stores a version of the owner's catalog, and deletes the oldest versions beyond the limits. Does nothing if the
    /// warehouse is not [for a cluster](Self::for_cluster).
    ///
    /// # Errors
    /// [`Error::NotOwner`], [`Error::ObjectStore`]. The call can be repeated.
    pub async fn store_catalog(&self, version: u64, mut encoded: Vec<u8>) -> Result<(), Error> {
        let (Some(owner), store) = (self.owner()?, self.object_store()) else { return Ok(()) };
        encoded.extend(crc32fast::hash(&encoded).to_be_bytes());
        match store.put_opts(&self.catalog_path(owner, version)?, encoded.into(), PutMode::Create.into()).await {
            Ok(_) | Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        let mut bytes = 0;
        for (newer, (_, object)) in self.list_catalogs(owner).await?.into_iter().rev().enumerate() {
            bytes += object.size;
            if newer >= VERSIONS_MAX || (newer > 0 && bytes > BYTES_MAX) {
                match store.delete(&object.location).await {
                    Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// The stored versions of an owner's catalog, the oldest first, each with the time at which it was stored, in
    /// milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub async fn stored_catalogs(&self, owner: Owner) -> Result<Vec<(u64, i64)>, Error> {
        let catalogs = self.list_catalogs(owner).await?.into_iter();
        Ok(catalogs.map(|(version, object)| (version, object.last_modified.timestamp_millis())).collect())
    }

    /// Reads a version that [`Self::store_catalog`] has stored.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::CatalogDamaged`].
    pub async fn read_catalog(&self, owner: Owner, version: u64) -> Result<Bytes, Error> {
        let path = self.catalog_path(owner, version)?;
        let stored = self.object_store().get(&path).await?.bytes().await?;
        match stored.split_last_chunk() {
            Some((encoded, sum)) if crc32fast::hash(encoded) == u32::from_be_bytes(*sum) => {
                Ok(stored.slice_ref(encoded))
            }
            _ => Err(Error::CatalogDamaged { path: path.into() }),
        }
    }

    /// The last owner that has stored a catalog.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub async fn owner_of_stored_catalogs(&self) -> Result<Option<Owner>, Error> {
        let objects: Vec<_> = self.store.list(Some(&self.private_directory()?.join(DIRECTORY))).try_collect().await?;
        let owner = |object: &ObjectMeta| {
            let (generation, cluster) = object.location.as_ref().rsplit('/').nth(1)?.split_once('-')?;
            Some(Owner { generation: generation.parse().ok()?, cluster: cluster.parse().ok()? })
        };
        Ok(objects.iter().filter_map(owner).max())
    }

    /// Whether another cluster than `cluster` has stored the newest catalogs, and so may accept writes.
    /// A restored cluster stores its first catalog shortly before it accepts writes.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub async fn has_open_successor(&self, cluster: ClusterId) -> Result<bool, Error> {
        let successor = self.owner_of_stored_catalogs().await?.filter(|owner| owner.cluster != cluster);
        let Some(successor) = successor else { return Ok(false) };
        Ok(!self.unchecked().stored_catalogs(successor).await?.is_empty())
    }

    /// The oldest comes first.
    async fn list_catalogs(&self, owner: Owner) -> Result<Vec<(u64, ObjectMeta)>, Error> {
        let objects: Vec<_> = self.object_store().list(Some(&self.catalog_directory(owner)?)).try_collect().await?;
        let numbered = |object: ObjectMeta| Some((object.location.filename()?.parse().ok()?, object));
        let mut catalogs: Vec<(u64, ObjectMeta)> = objects.into_iter().filter_map(numbered).collect();
        catalogs.sort_by_key(|(version, _)| *version);
        Ok(catalogs)
    }

    fn catalog_directory(&self, owner: Owner) -> Result<Path, Error> {
        Ok(self.private_directory()?.join(DIRECTORY).join(format!("{}-{}", owner.generation, owner.cluster)))
    }

    fn catalog_path(&self, owner: Owner, version: u64) -> Result<Path, Error> {
        Ok(self.catalog_directory(owner)?.join(format!("{version:020}")))
    }
}
