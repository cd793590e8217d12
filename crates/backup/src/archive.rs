//! The objects of one cluster's backup (`docs/reference/formats/backup.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use granary_proto::internal::{BackupManifest, BackupVerification, BasePart, Catalog, LogChunk};
use granary_runtime::Runtime;
use granary_types::{ApiError, ClusterId, ErrorKind, StreamId};
use object_store::buffered::BufWriter;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use prost::Message;
use tokio::io::AsyncWriteExt;

use crate::data_keys::DataKeys;
use crate::error::if_intact;
use crate::frames::{self, FrameReader};
use crate::{Base, Error, Manifest};

pub(crate) const LOG: &str = "log";
pub(crate) const BASES: &str = "bases";
pub(crate) const CATALOGS: &str = "catalogs";
const LOG_END: &str = "log-end";
const VERIFICATION: &str = "verification";
/// S3 takes 10,000 parts, so a compressed base may have 156 GiB.
const UPLOAD_PART_BYTES: usize = 16 << 20;

/// The backup of one cluster. Cheap to clone. Every method fails with [`Error::Store`] if the object store does.
#[derive(Debug, Clone)]
pub struct Archive {
    /// The generation in which the cluster has owned the warehouse.
    pub generation: u64,
    /// The cluster.
    pub cluster: ClusterId,
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) root: Path,
    pub(crate) keys: Arc<DataKeys>,
}

type Listing = BoxStream<'static, object_store::Result<ObjectMeta>>;

/// An object of the log, with the number and the compressed commands of each shard's entries.
pub(crate) type LogObject = (Manifest, BTreeMap<StreamId, (u64, Bytes)>);

impl Archive {
    /// Stores `manifest` with its pending entries as the next object of the log. Returns the size of the object.
    ///
    /// # Errors
    /// [`Error::Overtaken`] if that object exists. `manifest` is unchanged after any error.
    pub async fn append(&self, runtime: &Runtime, manifest: &mut Manifest) -> Result<u64, Error> {
        let mut next = Manifest { number: manifest.number + 1, ..manifest.clone() };
        let writer = self.keys.writer(self.path(LOG, next.number)).await?;
        let encode = move || {
            let mut frames = vec![Bytes::new()];
            for shard in next.shards.values_mut().filter(|shard| !shard.pending.is_empty()) {
                let frame = writer.frame(
                    frames.len() as u64,
                    &LogChunk { commands: shard.pending.clone(), ..LogChunk::default() }.encode_to_vec(),
                )?;
                shard.log_bytes += frame.len() as u64;
                frames.push(frame);
            }
            frames[0] = writer.frame(0, &next.to_wire().encode_to_vec())?;
            next.shards.values_mut().for_each(|shard| shard.pending.clear());
            Ok::<_, Error>((next, writer.object(frames)))
        };
        let (next, object) = runtime.blocking(encode).await??;
        let bytes = object.content_length() as u64;
        frames::create(&*self.store, &self.path(LOG, next.number), object).await?;
        *manifest = next;
        Ok(bytes)
    }

    /// Moves `manifest` to the last of the objects that follow it, and drops its pending entries if there is one.
    ///
    /// # Errors
    /// [`Error::Damaged`].
    pub async fn follow(&self, manifest: &mut Manifest) -> Result<(), Error> {
        loop {
            match self.read_manifest(manifest.number + 1).await {
                Err(error) if error.is_missing() => return Ok(()),
                next => *manifest = next?,
            }
        }
    }

    /// Ends the log after `manifest` or its successors. No compactor of the cluster can flush a later event (BK-1).
    ///
    /// # Errors
    /// [`Error::Damaged`].
    pub async fn close(&self, runtime: &Runtime, mut manifest: Manifest) -> Result<Manifest, Error> {
        while !manifest.is_closed {
            let mut closed = Manifest { is_closed: true, ..manifest.clone() };
            match self.append(runtime, &mut closed).await {
                Err(Error::Overtaken) => self.follow(&mut manifest).await?,
                appended => return appended.map(|_| closed),
            }
        }
        Ok(manifest)
    }

    pub(crate) async fn read_manifest(&self, number: u64) -> Result<Manifest, Error> {
        Ok(self.open_log(number).await?.1)
    }

    pub(crate) async fn read_log(&self, number: u64) -> Result<LogObject, Error> {
        let ((mut reader, manifest, entries), mut chunks) = (self.open_log(number).await?, BTreeMap::new());
        for (stream, entries) in manifest.shards.keys().zip(entries) {
            if entries > 0 {
                chunks.insert(*stream, (entries, reader.next().await?.ok_or_else(|| reader.damaged())?));
            }
        }
        reader.skip_to_end().await.map(|()| (manifest, chunks))
    }

    /// Also returns how many entries of each shard follow.
    async fn open_log(&self, number: u64) -> Result<(FrameReader, Manifest, Vec<u64>), Error> {
        let mut reader = self.keys.reader(self.path(LOG, number)).await?;
        let wire: BackupManifest = reader.next_message().await?;
        let entries = wire.shards.iter().map(|shard| shard.entries).collect();
        let is_here =
            |it: &Manifest| it.number == number && it.shards.keys().all(|stream| stream.cluster == self.cluster);
        let manifest = Manifest::from_wire(wire).filter(is_here).ok_or_else(|| reader.damaged())?;
        Ok((reader, manifest, entries))
    }

    /// The number of an object that the log has had, or 0. Without it, nothing would show that the newest objects are gone.
    pub(crate) async fn recorded_end(&self) -> Result<u64, Error> {
        Ok(if_intact(self.keys.read_message(self.directory(LOG_END)).await)?.unwrap_or(0))
    }

    pub(crate) async fn record_end(&self, number: u64) -> Result<(), Error> {
        self.keys.put_message(self.directory(LOG_END), &number).await
    }

    pub(crate) async fn has_log(&self, number: u64) -> Result<bool, Error> {
        Ok(if_intact(self.store.head(&self.path(LOG, number)).await.map_err(Error::from))?.is_some())
    }

    /// Stores the parts that a replica sends, and returns `base` with their index, time and size.
    ///
    /// # Errors
    /// [`Error::Cluster`] if the parts end early. No object is created then.
    pub async fn put_base(
        &self,
        runtime: &Runtime,
        base: Base,
        mut parts: BoxStream<'static, Result<BasePart, ApiError>>,
    ) -> Result<Base, Error> {
        let early = || {
            ApiError::new(ErrorKind::Unavailable, format!("the base of shard {} has ended early", base.stream.shard))
        };
        let BasePart { index, taken_at_ms, .. } = parts.try_next().await?.ok_or_else(early)?;
        let mut base = Base { index, taken_at_ms, ..base };
        let (writer, mut number) = (self.keys.writer(self.base_path(&base)).await?, 0);
        let upload = BufWriter::with_capacity(Arc::clone(&self.store), self.base_path(&base), UPLOAD_PART_BYTES);
        let mut upload = upload.with_max_concurrency(1);
        let copy = async {
            upload.put(writer.head()).await?;
            upload.put(writer.frame(0, base.name().as_bytes())?).await?;
            while let BasePart { is_last: false, body, .. } = parts.try_next().await?.ok_or_else(early)? {
                number += 1;
                let writer = writer.clone();
                let frame = runtime.blocking(move || writer.frame(number, &body)).await??;
                base.bytes += frame.len() as u64;
                upload.put(frame).await?;
            }
            Ok::<_, Error>(upload.put(frames::END).await?)
        };
        if let Err(error) = copy.await {
            // If this fails too, the parts stay until the bucket's lifecycle rule removes them.
            drop(upload.abort().await);
            return Err(error);
        }
        upload
            .shutdown()
            .await
            .map_err(|error| object_store::Error::Generic { store: "backup", source: error.into() })?;
        Ok(base)
    }

    /// The frames of a base's body.
    pub(crate) async fn open_base(&self, base: &Base) -> Result<FrameReader, Error> {
        let mut reader = self.keys.reader(self.base_path(base)).await?;
        let name = reader.next().await?.and_then(|name| frames::decompress(&name).ok());
        if name.is_some_and(|name| name == base.name()) { Ok(reader) } else { Err(reader.damaged()) }
    }

    pub(crate) async fn check_base(&self, base: Base) -> Result<(), Error> {
        self.open_base(&base).await?.skip_to_end().await
    }

    pub(crate) async fn bases(&self) -> Result<BTreeSet<Base>, Error> {
        let objects = names_and_sizes(self.store.list(Some(&self.directory(BASES)))).await?;
        Ok(objects.iter().filter_map(|(name, bytes)| Base::parse(self.cluster, name, *bytes)).collect())
    }

    /// Stores a version of the catalog.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn put_catalog(&self, catalog: &Catalog) -> Result<(), Error> {
        self.keys.put_message(self.path(CATALOGS, catalog.version), catalog).await
    }

    /// The highest stored version of the catalog, or 0, and that catalog unless it is damaged.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn newest_catalog(&self) -> Result<(u64, Option<Catalog>), Error> {
        let version = self.numbered(CATALOGS).await?.into_keys().last().unwrap_or(0);
        Ok((version, self.catalog(version).await?))
    }

    /// A version of the catalog, unless it is missing or damaged.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn catalog(&self, version: u64) -> Result<Option<Catalog>, Error> {
        let catalog = if_intact(self.keys.read_message::<Catalog>(self.path(CATALOGS, version)).await)?;
        Ok(catalog.filter(|catalog| catalog.version == version))
    }

    /// The default if the backup was never verified.
    pub(crate) async fn verification(&self) -> Result<BackupVerification, Error> {
        Ok(if_intact(self.keys.read_message(self.directory(VERIFICATION)).await)?.unwrap_or_default())
    }

    pub(crate) async fn put_verification(&self, verification: &BackupVerification) -> Result<(), Error> {
        self.keys.put_message(self.directory(VERIFICATION), verification).await
    }

    pub(crate) async fn numbered(&self, directory: &str) -> Result<BTreeMap<u64, u64>, Error> {
        list_numbered(&*self.store, self.directory(directory)).await
    }

    pub(crate) async fn log_from(&self, first: u64) -> Result<BTreeMap<u64, u64>, Error> {
        by_number(self.store.list_with_offset(Some(&self.directory(LOG)), &self.path(LOG, first.saturating_sub(1))))
            .await
    }

    pub(crate) async fn delete_before(&self, directory: &str, first_kept: u64) -> Result<(), Error> {
        let numbers = self.numbered(directory).await?;
        delete(&*self.store, numbers.range(..first_kept).map(|(number, _)| self.path(directory, *number)).collect())
            .await
    }

    /// The bases go last, because they show that something is left.
    pub(crate) async fn delete_all(&self) -> Result<(), Error> {
        for directory in [self.directory(LOG), self.root.clone()] {
            let paths = self.store.list(Some(&directory)).map_ok(|object| object.location).try_collect().await?;
            delete(&*self.store, paths).await?;
        }
        Ok(())
    }

    pub(crate) fn base_path(&self, base: &Base) -> Path {
        self.directory(BASES).join(base.name())
    }

    pub(crate) fn path(&self, directory: &str, number: u64) -> Path {
        numbered_path(self.directory(directory), number)
    }

    fn directory(&self, name: &str) -> Path {
        self.root.clone().join(name)
    }
}

pub(crate) fn numbered_path(directory: Path, number: u64) -> Path {
    directory.join(format!("{number:020}"))
}

/// The sizes of the objects in a directory, by their numbers.
pub(crate) async fn list_numbered(store: &dyn ObjectStore, directory: Path) -> Result<BTreeMap<u64, u64>, Error> {
    by_number(store.list(Some(&directory))).await
}

async fn by_number(listing: Listing) -> Result<BTreeMap<u64, u64>, Error> {
    Ok(names_and_sizes(listing).await?.iter().filter_map(|(name, bytes)| Some((name.parse().ok()?, *bytes))).collect())
}

async fn names_and_sizes(listing: Listing) -> Result<Vec<(String, u64)>, Error> {
    let objects = listing.map_ok(|it| (it.location.filename().unwrap_or_default().to_owned(), it.size));
    Ok(objects.try_collect().await?)
}

pub(crate) async fn delete(store: &dyn ObjectStore, paths: Vec<Path>) -> Result<(), Error> {
    let mut deleted = store.delete_stream(stream::iter(paths).map(Ok).boxed());
    while let Some(result) = deleted.next().await {
        if_intact(result.map_err(Error::from))?;
    }
    Ok(())
}
