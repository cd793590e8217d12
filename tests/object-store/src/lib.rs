//! An object store in memory that injects faults and counts its requests, for tests and the simulation.
//!
//! `store.inject(Fault::LoseResponse, is_commit, 0..3)` makes the next three commits, and returns an error for each.

use std::fmt;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMode,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;
use tokio::sync::watch;

/// For [`FaultyStore::inject`]: all requests until [`FaultyStore::heal`].
pub const ALWAYS: Range<usize> = 0..usize::MAX;

/// The store. Clones refer to the same objects, faults and counts.
#[derive(Clone, Default)]
pub struct FaultyStore {
    objects: Arc<InMemory>,
    rules: Arc<Mutex<Vec<Rule>>>,
    stale_listing: Arc<Mutex<Vec<ObjectMeta>>>,
    /// What was asked so far. A test can wait for a change, or reset the counts.
    pub requests: watch::Sender<Requests>,
    /// The number of puts that have ended, for tests that look again after each.
    pub puts: watch::Sender<u64>,
    /// The number of requests that got a fault.
    pub faults: watch::Sender<u64>,
}

type Rule = Box<dyn FnMut(Request, &str) -> Option<Fault> + Send>;

/// The kind of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    /// A put, whole or in parts.
    Put,
    /// A read of an object, of ranges, or of its metadata.
    Get,
    /// A listing of all objects below a prefix, which is the request's path.
    List,
    /// A deletion.
    Delete,
}

/// What goes wrong with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The request fails, and changes nothing.
    LoseRequest,
    /// A put is made, and returns an error.
    LoseResponse,
    /// Another writer makes the same put a moment earlier.
    Twin,
    /// A put overwrites, as in a store without conditional puts.
    IgnoreCondition,
    /// A listing never ends.
    Hang,
}

/// What was asked of the store.
#[derive(Debug, Default, Clone, Copy)]
pub struct Requests {
    /// Reads, puts and listings. A listing counts once.
    pub all: u64,
    /// The files of Delta logs that listings have returned.
    pub listed_log_files: u64,
    /// Reads of `_last_checkpoint`, of which an audit makes one.
    pub checkpoint_lookups: u64,
}

/// Whether a request is the put of a commit to a Delta log.
pub fn is_commit(request: Request, path: &str) -> bool {
    request == Request::Put && path.contains("_delta_log/") && path.ends_with(".json")
}

/// Whether a request is a put of Iceberg metadata.
pub fn is_iceberg_put(request: Request, path: &str) -> bool {
    request == Request::Put && path.contains("/metadata/")
}

impl FaultyStore {
    /// Gives a fault to some of the next requests that `selects` matches, which count from 0.
    pub fn inject(&self, fault: Fault, selects: fn(Request, &str) -> bool, numbers: Range<usize>) {
        let mut matched = 0..;
        self.add_rule(move |request, path| {
            (selects(request, path) && numbers.contains(&matched.next()?)).then_some(fault)
        });
    }

    /// Asks `rule` for the fault of each request to which no earlier rule gives a fault.
    pub fn add_rule(&self, rule: impl FnMut(Request, &str) -> Option<Fault> + Send + 'static) {
        self.rules.lock().push(Box::new(rule));
    }

    /// Lets listings return these objects in addition to the existing objects, or in place of them.
    pub fn list_stale(&self, objects: Vec<ObjectMeta>) {
        *self.stale_listing.lock() = objects;
    }

    /// Ends all faults.
    pub fn heal(&self) {
        self.rules.lock().clear();
        self.stale_listing.lock().clear();
    }

    /// Counts a request, and returns its fault; an error for [`Fault::LoseRequest`].
    fn begin(&self, request: Request, path: &Path) -> Result<Option<Fault>> {
        self.requests.send_modify(|requests| {
            requests.all += u64::from(request != Request::Delete);
            requests.checkpoint_lookups +=
                u64::from(request == Request::Get && path.filename() == Some("_last_checkpoint"));
        });
        let fault = self.rules.lock().iter_mut().find_map(|rule| rule(request, path.as_ref()));
        if fault.is_some() {
            self.faults.send_modify(|faults| *faults += 1);
        }
        if fault == Some(Fault::LoseRequest) { Err(broken()) } else { Ok(fault) }
    }
}

fn broken() -> Error {
    Error::Generic { store: "faulty", source: "the connection broke".into() }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, mut options: PutOptions) -> Result<PutResult> {
        let fault = self.begin(Request::Put, location)?;
        match fault {
            Some(Fault::IgnoreCondition) => options.mode = PutMode::Overwrite,
            Some(Fault::Twin) => drop(self.objects.put_opts(location, payload.clone(), options.clone()).await?),
            _ => {}
        }
        let result = self.objects.put_opts(location, payload, options).await;
        self.puts.send_modify(|puts| *puts += 1);
        if fault == Some(Fault::LoseResponse) { Err(broken()) } else { result }
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.begin(Request::Put, location)?;
        self.objects.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.begin(Request::Get, location)?;
        self.objects.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.begin(Request::Get, location)?;
        self.objects.get_ranges(location, ranges).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let allowed = locations.and_then(move |path| ready(store.begin(Request::Delete, &path).map(|_| path)));
        self.objects.delete_stream(allowed.boxed())
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_with_offset(prefix, &Path::default())
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let directory = prefix.cloned().unwrap_or_default();
        match self.begin(Request::List, &directory) {
            Err(error) => return stream::once(ready(Err(error))).boxed(),
            Ok(Some(Fault::Hang)) => return stream::pending().boxed(),
            Ok(_) => {}
        }
        let mut stale = self.stale_listing.lock().clone();
        stale.retain(|meta| meta.location.prefix_matches(&directory) && meta.location > *offset);
        let (replaced, requests) = (stale.clone(), self.requests.clone());
        let existing = self.objects.list_with_offset(prefix, offset);
        let existing = existing.try_filter(move |meta| ready(replaced.iter().all(|it| it.location != meta.location)));
        let count = move |meta: &ObjectMeta| {
            let is_in_log = meta.location.as_ref().contains("_delta_log/");
            requests.send_modify(|requests| requests.listed_log_files += u64::from(is_in_log));
        };
        existing.chain(stream::iter(stale).map(Ok)).inspect_ok(count).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("faulty store")
    }
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyStore").field("requests", &*self.requests.borrow()).finish_non_exhaustive()
    }
}
