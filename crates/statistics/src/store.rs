//! The objects in which the warehouse keeps the statistics of one feature group
//! (`docs/reference/formats/statistics.md`).
//!
//! Objects never change. A numbered manifest names them, and is created by a conditional put, so that of two processes
//! which have summarized the same rows only one counts.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use granary_offline_store::Warehouse;
use granary_proto::internal::{DailyUsages, StatisticsManifest, Timeline};
use granary_proto::v1::{FeatureGroupProfile, SkewReport};
use granary_runtime::Runtime;
use granary_types::FeatureGroup;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use prost::Message;

use crate::{Error, compute};

const MANIFESTS: &str = "manifests";
const OBJECTS: &str = "objects";
const PROFILE: &str = "profile";
const SKEW: &str = "skew";
const USAGE: &str = "usage";
/// How often a read starts again because its manifest was replaced meanwhile.
pub(crate) const READ_ATTEMPTS: usize = 5;

/// The stored statistics of a feature group.
#[derive(Debug, Clone)]
pub struct StatisticsStore {
    pub(crate) runtime: Runtime,
    store: Arc<dyn ObjectStore>,
    directory: Path,
}

impl StatisticsStore {
    /// Reads nothing yet.
    ///
    /// # Errors
    /// [`Error::Table`] if the warehouse has no place for them.
    pub fn new(warehouse: &Warehouse, group: &FeatureGroup) -> Result<Self, Error> {
        let directory = warehouse.statistics_directory(group)?;
        Ok(Self { runtime: warehouse.runtime().clone(), store: warehouse.group_store(group)?, directory })
    }

    /// The place of the [`Self::usage`] of all groups.
    ///
    /// # Errors
    /// [`Error::Table`] if the warehouse has no place for it.
    pub fn of_cluster(warehouse: &Warehouse) -> Result<Self, Error> {
        let directory = warehouse.private_directory()?;
        Ok(Self { runtime: warehouse.runtime().clone(), store: warehouse.object_store(), directory })
    }

    /// Who has used which group on which day. If the object is damaged, the counts begin again.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn usage(&self) -> Result<DailyUsages, Error> {
        match self.read(self.directory.clone().join(USAGE)).await {
            Err(Error::Missing(_) | Error::Damaged(_)) => Ok(DailyUsages::default()),
            read => read,
        }
    }

    /// Replaces [`Self::usage`].
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn put_usage(&self, usage: DailyUsages) -> Result<(), Error> {
        self.write(&self.directory.clone().join(USAGE), usage, PutMode::Overwrite).await
    }

    /// The profile as it was last computed.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::Damaged`].
    pub async fn profile(&self) -> Result<Option<FeatureGroupProfile>, Error> {
        match self.read(self.directory.clone().join(PROFILE)).await {
            Err(Error::Missing(_)) => Ok(None),
            read => read.map(Some),
        }
    }

    /// For a serving log, its skew as it was last measured.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn skew(&self) -> Result<Option<SkewReport>, Error> {
        match self.read(self.directory.clone().join(SKEW)).await {
            Err(Error::Missing(_) | Error::Damaged(_)) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Replaces [`Self::skew`].
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn put_skew(&self, report: SkewReport) -> Result<(), Error> {
        self.write(&self.directory.clone().join(SKEW), report, PutMode::Overwrite).await
    }

    /// The numbers for charts over time.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::Damaged`].
    pub async fn timeline(&self) -> Result<Timeline, Error> {
        self.read_named(|manifest| Some(&manifest.timeline)).await
    }

    /// Whether the warehouse has no statistics of the group.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.store.list(Some(&self.directory)).try_next().await?.is_none())
    }

    /// Deletes all statistics of a group that was deleted, with the baselines.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn delete_all(&self) -> Result<(), Error> {
        self.delete(self.list_below(&self.directory).await?.into_iter().map(|object| object.location).collect()).await
    }

    /// Deletes the stored profile, so that the next reader computes it again.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn delete_profile(&self) -> Result<(), Error> {
        self.delete(vec![self.directory.clone().join(PROFILE)]).await
    }

    pub(crate) async fn has_profile(&self) -> Result<bool, Error> {
        match self.store.head(&self.directory.clone().join(PROFILE)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            found => Ok(found.map(|_| true)?),
        }
    }

    pub(crate) async fn put_profile(&self, profile: FeatureGroupProfile) -> Result<(), Error> {
        self.write(&self.directory.clone().join(PROFILE), profile, PutMode::Overwrite).await
    }

    /// The number of the newest manifest; 0 if there is none.
    pub(crate) async fn newest_number(&self) -> Result<u64, Error> {
        Ok(self.list(MANIFESTS).await?.iter().map(number_of).max().unwrap_or(0))
    }

    pub(crate) async fn manifest(&self, number: u64) -> Result<Option<StatisticsManifest>, Error> {
        if number == 0 { Ok(None) } else { self.read(self.path(MANIFESTS, &format!("{number:020}"))).await.map(Some) }
    }

    /// The newest manifest. It is empty if there is none.
    pub(crate) async fn read_manifest(&self) -> Result<StatisticsManifest, Error> {
        let mut attempts = 1..READ_ATTEMPTS;
        loop {
            match self.manifest(self.newest_number().await?).await {
                Err(Error::Missing(_)) if attempts.next().is_some() => {}
                read => return read.map(Option::unwrap_or_default),
            }
        }
    }

    /// Reads the object that `name` finds in the newest manifest. It is empty if there is none.
    pub(crate) async fn read_named<M: Message + Default + 'static>(
        &self,
        name: impl Fn(&StatisticsManifest) -> Option<&String>,
    ) -> Result<M, Error> {
        let mut attempts = 1..READ_ATTEMPTS;
        loop {
            let manifest = self.read_manifest().await?;
            match self.object(name(&manifest).map_or("", String::as_str)).await {
                Err(Error::Missing(_)) if attempts.next().is_some() => {}
                read => return read,
            }
        }
    }

    /// Reads an object that a manifest names. That without a name is empty.
    pub(crate) async fn object<M: Message + Default + 'static>(&self, name: &str) -> Result<M, Error> {
        if name.is_empty() { Ok(M::default()) } else { self.read(self.path(OBJECTS, name)).await }
    }

    /// Writes an object for the manifest with this number, and returns its name.
    pub(crate) async fn put_object(&self, number: u64, message: impl Message + 'static) -> Result<String, Error> {
        let name = format!("{number:020}-{:032x}", self.runtime.random_id());
        self.write(&self.path(OBJECTS, &name), message, PutMode::Overwrite).await?;
        Ok(name)
    }

    /// Creates a manifest, unless another process was first. Returns the manifest that counts now, and deletes what
    /// only earlier or failed ones name: it may have the values of an erased record.
    pub(crate) async fn commit(&self, number: u64, manifest: &StatisticsManifest) -> Result<StatisticsManifest, Error> {
        let is_created = self.create(&self.path(MANIFESTS, &format!("{number:020}")), manifest.clone()).await?;
        // The number may have been free because its first manifest was deleted long ago.
        let manifests = self.list(MANIFESTS).await?;
        let newest = manifests.iter().map(number_of).max().unwrap_or(0);
        let manifest = if is_created && newest == number {
            manifest.clone()
        } else {
            self.manifest(newest).await?.unwrap_or_default()
        };
        let named: HashSet<&str> =
            manifest.days.values().chain([&manifest.recent, &manifest.timeline]).map(String::as_str).collect();
        let is_unused = |object: &ObjectMeta| {
            number_of(object) <= newest && object.location.filename().is_some_and(|name| !named.contains(name))
        };
        let unused = self.list(OBJECTS).await?.into_iter().filter(is_unused);
        let old = manifests.into_iter().filter(|other| number_of(other) < newest);
        self.delete(old.chain(unused).map(|object| object.location).collect()).await?;
        Ok(manifest)
    }

    /// Writes an object unless it exists, and returns whether it was written.
    pub(crate) async fn create(&self, path: &Path, message: impl Message + 'static) -> Result<bool, Error> {
        match self.write(path, message, PutMode::Create).await {
            Err(Error::Table(granary_offline_store::Error::ObjectStore(
                object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. },
            ))) => Ok(false),
            written => written.map(|()| true),
        }
    }

    pub(crate) async fn read<M: Message + Default + 'static>(&self, path: Path) -> Result<M, Error> {
        let compressed = self.store.get(&path).await?.bytes().await?;
        compute(&self.runtime, move || {
            let damaged = |error: &dyn std::error::Error| Error::Damaged(format!("{error} object={path}"));
            let bytes = zstd::decode_all(&compressed[..]).map_err(|error| damaged(&error))?;
            M::decode(Bytes::from(bytes)).map_err(|error| damaged(&error))
        })
        .await
    }

    pub(crate) async fn write(&self, path: &Path, message: impl Message + 'static, mode: PutMode) -> Result<(), Error> {
        let compress = move || {
            let mut encoder = zstd::bulk::Compressor::new(1)?;
            encoder.include_checksum(true)?;
            encoder.compress(&message.encode_to_vec())
        };
        let bytes = compute(&self.runtime, move || compress().map_err(|error| Error::Table(error.into()))).await?;
        self.store.put_opts(path, bytes.into(), mode.into()).await?;
        Ok(())
    }

    pub(crate) async fn list(&self, directory: &str) -> Result<Vec<ObjectMeta>, Error> {
        self.list_below(&self.directory.clone().join(directory)).await
    }

    pub(crate) async fn list_below(&self, directory: &Path) -> Result<Vec<ObjectMeta>, Error> {
        Ok(self.store.list(Some(directory)).try_collect().await?)
    }

    pub(crate) async fn delete(&self, paths: Vec<Path>) -> Result<(), Error> {
        let mut deletions = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(deleted) = deletions.next().await {
            match deleted {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    pub(crate) fn path(&self, directory: &str, name: &str) -> Path {
        self.directory.clone().join(directory).join(name)
    }
}

/// The number of a manifest or a sample, or of the manifest that an object was written for.
pub(crate) fn number_of(object: &ObjectMeta) -> u64 {
    object.location.filename().and_then(|name| name.get(..20)?.parse().ok()).unwrap_or(0)
}
