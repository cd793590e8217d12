//! An object store that refuses puts, or makes them and returns an error, and that counts its requests.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tokio::sync::watch;

/// The faults of the next requests.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// The number of puts below a path with `sellers` that are refused.
    pub(crate) refused_sellers: AtomicUsize,
    /// The number of puts of Iceberg metadata that are refused.
    pub(crate) refused_metadata: AtomicUsize,
    /// Whether a listing of the directory of `goods` never ends.
    pub(crate) endless_listing: AtomicBool,
    /// The number of commits that are made but return an error.
    pub(crate) unanswered_commits: AtomicUsize,
}

/// Decrements a counter. Returns `false` if it was 0.
pub(crate) fn take(counter: &AtomicUsize) -> bool {
    counter.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok()
}

/// What was asked of the store.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Requests {
    /// Reads, puts and listings. A listing counts once.
    pub(crate) all: u64,
    /// The files of Delta logs that listings have returned.
    pub(crate) listed_log_files: u64,
    /// Reads of `_last_checkpoint`, of which an audit makes one.
    pub(crate) checkpoint_lookups: u64,
}

#[derive(Debug, Default)]
pub(crate) struct FaultyStore {
    pub(crate) requests: watch::Sender<Requests>,
    inner: InMemory,
    pub(crate) faults: Arc<Faults>,
    /// The number of puts.
    pub(crate) puts: watch::Sender<u64>,
    /// The number of listings of the directory of `goods`.
    pub(crate) listings: watch::Sender<u64>,
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("faulty store")
    }
}

impl FaultyStore {
    fn count(&self) {
        self.requests.send_modify(|requests| requests.all += 1);
    }

    fn counted(&self, listing: BoxStream<'static, Result<ObjectMeta>>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.count();
        let requests = self.requests.clone();
        let count = move |meta: &ObjectMeta| {
            let is_in_log = meta.location.as_ref().contains("_delta_log/");
            requests.send_modify(|requests| requests.listed_log_files += u64::from(is_in_log));
        };
        listing.inspect_ok(count).boxed()
    }
}

fn broken() -> Error {
    Error::Generic { store: "faulty", source: "the connection broke".into() }
}

#[tonic::async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        self.count();
        if location.as_ref().contains("sellers") && take(&self.faults.refused_sellers) {
            return Err(broken());
        }
        if location.as_ref().contains("/metadata/") && take(&self.faults.refused_metadata) {
            return Err(broken());
        }
        let result = self.inner.put_opts(location, payload, opts).await;
        self.puts.send_modify(|puts| *puts += 1);
        let commit = location.as_ref().contains("_delta_log/") && location.as_ref().ends_with(".json");
        if commit && take(&self.faults.unanswered_commits) {
            return Err(broken());
        }
        result
    }

    async fn put_multipart_opts(&self, location: &Path, opts: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(location, opts).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.count();
        let is_lookup = location.filename() == Some("_last_checkpoint");
        self.requests.send_modify(|requests| requests.checkpoint_lookups += u64::from(is_lookup));
        self.inner.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.count();
        self.inner.get_ranges(location, ranges).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let directory = prefix.is_some_and(|prefix| prefix.as_ref().ends_with("goods/data"));
        self.listings.send_modify(|listings| *listings += u64::from(directory));
        if directory && self.faults.endless_listing.load(Ordering::SeqCst) {
            return stream::pending().boxed();
        }
        self.counted(self.inner.list(prefix))
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.counted(self.inner.list_with_offset(prefix, offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}
