//! An object store that returns no byte of a table's file without having verified it.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use granary_types::damage;
use object_store::path::Path;
use object_store::{
    Attributes, CopyOptions, Error, GetOptions, GetRange, GetResult, GetResultPayload, ListResult, MultipartUpload,
    OBJECT_STORE_COALESCE_DEFAULT, ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions,
    PutPayload, PutResult, RenameOptions, Result, coalesce_ranges,
};
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::layout::is_granary_file_name;
use crate::log_names::{LogFileKind, log_file_kind};
use crate::seal::{BLOCK, Content, Damaged, END_LEN, Layout, Seal, SealBuilder, verify_commit};

/// A longer read is made in parts of this size, a multiple of the block.
const PART: u64 = 16 << 20;
/// What is read from the end of a file to find its seal. That of a file of 128 MiB fits, with a usual footer.
const TAIL_GUESS: u64 = 128 << 10;
/// The seals of 256 GiB of large files, or of 100,000 small ones.
const CACHE_BYTES: u64 = 64 << 20;
const ENTRY_BYTES: usize = 600;

/// What is known of a Parquet file.
#[derive(Debug)]
struct KnownFile {
    meta: ObjectMeta,
    seal: Option<Seal>,
}

/// A path, and the content that it must have if another program wrote the file.
type FileKey = (Path, Option<Content>);

#[derive(Debug, Clone)]
struct ByMemory;

impl Weighter<FileKey, Arc<KnownFile>> for ByMemory {
    fn weight(&self, _: &FileKey, file: &Arc<KnownFile>) -> u64 {
        (ENTRY_BYTES + file.seal.as_ref().map_or(0, Seal::memory_bytes)) as u64
    }
}

/// The seals of the files that were read last. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Seals(Arc<Cache<FileKey, Arc<KnownFile>, ByMemory>>);

impl Default for Seals {
    fn default() -> Self {
        Self(Arc::new(Cache::with_weighter(1_000, CACHE_BYTES, ByMemory)))
    }
}

/// The store.
#[derive(Debug, Clone)]
pub(crate) struct VerifyingStore {
    store: Arc<dyn ObjectStore>,
    seals: Seals,
    /// `None` if it verifies the files that have seals. Otherwise it verifies these files, and no others.
    external: Option<Arc<HashMap<Path, Content>>>,
}

/// Bytes of a file that are not verified yet.
struct Fetched {
    meta: ObjectMeta,
    attributes: Attributes,
    range: Range<u64>,
    bytes: Bytes,
}

/// The error for a file whose bytes are not those that were written.
fn damaged(path: &Path) -> Error {
    Error::Generic { store: "table", source: damage::sentence(path.as_ref()).into() }
}

fn may_have_seal(path: &Path) -> bool {
    path.filename().is_some_and(is_granary_file_name)
        || (path.extension() == Some("parquet") && log_file_kind(path) == Some(LogFileKind::Checkpoint))
}

/// The bytes of `range` among those of `within`.
fn cut(bytes: &Bytes, within: &Range<u64>, range: &Range<u64>) -> Option<Bytes> {
    let (start, end) = (range.start.checked_sub(within.start)?, range.end.checked_sub(within.start)?);
    (start <= end && end <= bytes.len() as u64).then(|| bytes.slice(start as usize..end as usize))
}

impl VerifyingStore {
    /// Verifies the files that Granary wrote.
    pub(super) fn new(store: Arc<dyn ObjectStore>, seals: Seals) -> Self {
        Self { store, seals, external: None }
    }

    /// Verifies files of other programs. The first read of such a file reads all of it.
    pub(crate) fn of_external(store: Arc<dyn ObjectStore>, seals: Seals, files: HashMap<Path, Content>) -> Self {
        Self { store, seals, external: Some(Arc::new(files)) }
    }

    fn verifies_blocks(&self, path: &Path) -> bool {
        self.external.as_ref().map_or_else(|| may_have_seal(path), |files| files.contains_key(path))
    }

    fn key(&self, path: &Path) -> FileKey {
        (path.clone(), self.external.as_ref().and_then(|files| files.get(path).copied()))
    }

    async fn derive_seal(&self, path: &Path, content: Content) -> Result<Arc<KnownFile>> {
        let found = self.store.get(path).await?;
        let (meta, mut parts, mut builder) = (found.meta.clone(), found.into_stream(), SealBuilder::default());
        while let Some(part) = parts.try_next().await? {
            builder.update(&part);
        }
        Ok(Arc::new(KnownFile { meta, seal: Some(builder.finish(content).map_err(|Damaged| damaged(path))?) }))
    }

    async fn fetch(&self, path: &Path, options: GetOptions) -> Result<Fetched> {
        let found = self.store.get_opts(path, options).await?;
        let (meta, attributes, range) = (found.meta.clone(), found.attributes.clone(), found.range.clone());
        Ok(Fetched { meta, attributes, range, bytes: found.bytes().await? })
    }

    /// Makes a request unless `fetched` has the bytes.
    async fn bytes_of(&self, path: &Path, fetched: &Fetched, range: Range<u64>) -> Result<Bytes> {
        match cut(&fetched.bytes, &fetched.range, &range) {
            Some(bytes) => Ok(bytes),
            None => self.store.get_range(path, range).await,
        }
    }

    /// Readers begin with the footer, so `fetched` mostly has the seal.
    async fn know(&self, path: &Path, fetched: &Fetched) -> Result<Arc<KnownFile>> {
        let key = self.key(path);
        if let Some(content) = key.1 {
            if fetched.meta.size != content.size {
                return Err(damaged(path));
            }
            return self.seals.0.get_or_insert_async(&key, self.derive_seal(path, content)).await;
        }
        if let Some(known) = self.seals.0.get(&key).filter(|known| known.meta == fetched.meta) {
            return Ok(known);
        }
        let size = fetched.meta.size;
        let end = match fetched.range.end == size && fetched.bytes.len() >= END_LEN {
            true => None,
            false => {
                let range = Some((size.saturating_sub(TAIL_GUESS)..size).into());
                Some(self.fetch(path, GetOptions { range, ..GetOptions::default() }).await?)
            }
        };
        let end = end.as_ref().unwrap_or(fetched);
        let layout = Layout::of(size, &end.bytes[end.bytes.len().saturating_sub(END_LEN)..]);
        let layout = layout.map_err(|Damaged| damaged(path))?;
        let seal = Seal::parse(layout, &self.bytes_of(path, end, layout.tail()).await?);
        let known = Arc::new(KnownFile { meta: fetched.meta.clone(), seal: seal.map_err(|Damaged| damaged(path))? });
        self.seals.0.insert(key, Arc::clone(&known));
        Ok(known)
    }

    /// Reads and verifies the bytes of `wanted` that the file has, up to the end of the first part.
    async fn read_part(&self, path: &Path, wanted: Range<u64>, options: GetOptions) -> Result<Fetched> {
        let start = wanted.start / BLOCK * BLOCK;
        let end = wanted.end.min(start.saturating_add(PART));
        // A read that begins in the footer needs the seal before it too.
        let blocks = start.saturating_sub(BLOCK)..end.saturating_add(BLOCK) / BLOCK * BLOCK;
        let fetched = self.fetch(path, GetOptions { range: Some(blocks.into()), ..options }).await?;
        let known = self.know(path, &fetched).await?;
        let range = GetRange::Bounded(wanted.start..end).as_range(fetched.meta.size);
        let range = range.map_err(|error| Error::Generic { store: "table", source: error.into() })?;
        let cover = known.seal.as_ref().map_or_else(|| range.clone(), |seal| seal.cover(&range));
        let bytes = self.bytes_of(path, &fetched, cover.clone()).await?;
        known.seal.iter().try_for_each(|seal| seal.verify(&cover, &bytes)).map_err(|Damaged| damaged(path))?;
        Ok(Fetched { bytes: cut(&bytes, &cover, &range).ok_or_else(|| damaged(path))?, range, ..fetched })
    }

    async fn get_parquet(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let wanted = match options.range.clone() {
            None => 0..u64::MAX,
            Some(GetRange::Bounded(range)) => range,
            Some(GetRange::Offset(start)) => start..u64::MAX,
            Some(GetRange::Suffix(len)) => self.store.head(path).await?.size.saturating_sub(len)..u64::MAX,
        };
        let Fetched { meta, attributes, range, bytes } = self.read_part(path, wanted.clone(), options).await?;
        let end = wanted.end.min(meta.size);
        let rest =
            stream::try_unfold((self.clone(), path.clone(), range.end), move |(store, path, start)| async move {
                if start >= end {
                    return Ok(None);
                }
                let part = store.read_part(&path, start..end, GetOptions::default()).await?;
                Ok(Some((part.bytes, (store, path, part.range.end))))
            });
        let payload = GetResultPayload::Stream(stream::iter([Ok(bytes)]).chain(rest).boxed());
        Ok(GetResult { payload, meta, range: range.start..end, attributes })
    }

    async fn get_commit(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let Fetched { meta, attributes, range, bytes } = self.fetch(path, options).await?;
        verify_commit(&bytes).map_err(|Damaged| damaged(path))?;
        Ok(GetResult { payload: GetResultPayload::Stream(stream::iter([Ok(bytes)]).boxed()), meta, range, attributes })
    }

    /// Reads ranges of a known file as the store likes to. `None` if they do not match what is known.
    async fn get_known(&self, path: &Path, known: &KnownFile, ranges: &[Range<u64>]) -> Result<Option<Vec<Bytes>>> {
        let Some(seal) = &known.seal else { return self.store.get_ranges(path, ranges).await.map(Some) };
        let covers: Vec<_> = ranges.iter().map(|range| seal.cover(range)).collect();
        let parts = self.store.get_ranges(path, &covers).await?;
        let verified = parts.iter().zip(&covers).zip(ranges).map(|((bytes, cover), range)| {
            seal.verify(cover, bytes).ok()?;
            cut(bytes, cover, range)
        });
        Ok(verified.collect())
    }
}

impl fmt::Display for VerifyingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.store, f)
    }
}

#[async_trait]
impl ObjectStore for VerifyingStore {
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        if !options.head && self.verifies_blocks(location) {
            self.get_parquet(location, options).await
        } else if !options.head && options.range.is_none() && log_file_kind(location) == Some(LogFileKind::Commit) {
            self.get_commit(location, options).await
        } else {
            self.store.get_opts(location, options).await
        }
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        if !self.verifies_blocks(location) {
            return self.store.get_ranges(location, ranges).await;
        }
        if let Some(known) = self.seals.0.get(&self.key(location))
            && let Some(parts) = self.get_known(location, &known, ranges).await?
        {
            return Ok(parts);
        }
        coalesce_ranges(ranges, |range| self.get_range(location, range), OBJECT_STORE_COALESCE_DEFAULT).await
    }

    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        self.store.put_opts(location, payload, opts).await
    }

    async fn put_multipart_opts(&self, location: &Path, opts: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.store.put_multipart_opts(location, opts).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.store.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list(prefix)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.store.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.store.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.store.rename_opts(from, to, options).await
    }
}
