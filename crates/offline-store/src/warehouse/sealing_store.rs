//! The object store through which delta-rs reads and writes a table's log. It seals commits and checkpoints.
//!
//! An update of a table lists the log, and then reads each new commit three times: for the metadata, the files and the
//! transactions. So the store remembers the commits that it has read, until its next listing or change.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::ready;
use futures::stream::{self, BoxStream};
use object_store::path::Path;
use object_store::{
    Attributes, CopyOptions, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
    UploadPart,
};
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::log_names::{LogFileKind, log_file_kind};
use crate::seal::{seal_commit, seal_parquet};

/// The store.
#[derive(Debug, Clone)]
pub(super) struct SealingStore {
    store: Arc<dyn ObjectStore>,
    commits: ReadCommits,
    /// Marks this store's entries in `commits` that still count.
    epoch: Arc<AtomicU64>,
}

const READ_COMMITS_BYTES: u64 = 16 << 20;

type CommitCache = Cache<(u64, Path), (ObjectMeta, Bytes), BySize>;

/// The commits that the tables of a warehouse have read last. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct ReadCommits {
    by_epoch: Arc<CommitCache>,
    epochs: Arc<AtomicU64>,
}

#[derive(Debug, Clone)]
struct BySize;

impl Weighter<(u64, Path), (ObjectMeta, Bytes)> for BySize {
    fn weight(&self, (_, path): &(u64, Path), (meta, _): &(ObjectMeta, Bytes)) -> u64 {
        meta.size + 4 * path.as_ref().len() as u64
    }
}

impl Default for ReadCommits {
    fn default() -> Self {
        Self { by_epoch: Arc::new(Cache::with_weighter(1_000, READ_COMMITS_BYTES, BySize)), epochs: Arc::default() }
    }
}

impl ReadCommits {
    fn next_epoch(&self) -> u64 {
        self.epochs.fetch_add(1, Ordering::Relaxed)
    }
}

impl SealingStore {
    pub(super) fn new(store: Arc<dyn ObjectStore>, commits: ReadCommits) -> Self {
        Self { store, epoch: Arc::new(commits.next_epoch().into()), commits }
    }

    /// The store, for a request after which commits must be read again.
    fn afresh(&self) -> &dyn ObjectStore {
        self.epoch.store(self.commits.next_epoch(), Ordering::Relaxed);
        &self.store
    }

    async fn get_commit(&self, path: &Path) -> Result<GetResult> {
        let read = async {
            let found = self.store.get(path).await?;
            Ok::<_, object_store::Error>((found.meta.clone(), found.bytes().await?))
        };
        let key = (self.epoch.load(Ordering::Relaxed), path.clone());
        let (meta, bytes) = self.commits.by_epoch.get_or_insert_async(&key, read).await?;
        let payload = GetResultPayload::Stream(Box::pin(stream::once(ready(Ok(bytes)))));
        Ok(GetResult { payload, range: 0..meta.size, meta, attributes: Attributes::new() })
    }
}

/// A checkpoint that is written in parts. They are collected, because the seal comes before the footer.
#[derive(Debug)]
struct CheckpointUpload {
    store: SealingStore,
    path: Path,
    bytes: Vec<u8>,
}

#[async_trait]
impl MultipartUpload for CheckpointUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        data.iter().for_each(|part| self.bytes.extend_from_slice(part));
        Box::pin(ready(Ok(())))
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.store.put(&self.path, std::mem::take(&mut self.bytes).into()).await
    }

    async fn abort(&mut self) -> Result<()> {
        Ok(())
    }
}

impl fmt::Display for SealingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.store, f)
    }
}

#[async_trait]
impl ObjectStore for SealingStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        let payload = match log_file_kind(location) {
            Some(LogFileKind::Commit) => seal_commit(payload.into()).into(),
            Some(LogFileKind::Checkpoint) => seal_parquet(Bytes::from(payload).into()).into(),
            _ => payload,
        };
        self.afresh().put_opts(location, payload, opts).await
    }

    async fn put_multipart_opts(&self, location: &Path, opts: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        if log_file_kind(location) != Some(LogFileKind::Checkpoint) {
            return self.afresh().put_multipart_opts(location, opts).await;
        }
        Ok(Box::new(CheckpointUpload { store: self.clone(), path: location.clone(), bytes: Vec::new() }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        if !options.head && options.range.is_none() && log_file_kind(location) == Some(LogFileKind::Commit) {
            return self.get_commit(location).await;
        }
        self.store.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.store.get_ranges(location, ranges).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.afresh().delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.afresh().list(prefix)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.afresh().list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.afresh().list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.afresh().copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.afresh().rename_opts(from, to, options).await
    }
}
