//! Brings a view of the catalog up to date, so that something that was just created is not reported as missing.
//!
//! A view follows the catalog with a delay of milliseconds, or of seconds if the node that it watches is cut off. What
//! is in a view can be used at once, because shards decide about ownership. But "does not exist" may only be said after
//! the view has every change that was acknowledged before the question: a client may have created a feature group
//! through another router.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use granary_proto::internal::ReadCatalogVersionRequest;
use granary_proto::internal::meta_client::MetaClient;
use granary_runtime::{Backoff, Runtime, trace};
use granary_transport::ChannelPool;
use granary_types::{Error, ErrorKind};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use crate::CatalogView;

/// The timeout of one node's response. It doubles after each round, because all nodes may be overloaded.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);
const RESPONSE_TIMEOUT_MAX: Duration = Duration::from_secs(2);
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Waits until a view is up to date. Callers share the requests to the meta group, of which one at a time is in flight.
#[derive(Debug)]
pub struct CatalogSync {
    runtime: Runtime,
    view: watch::Receiver<Arc<CatalogView>>,
    channels: ChannelPool,
    /// The node that responded last, as an index into the catalog's list. It is asked first.
    responsive: AtomicUsize,
    /// When the last successful sync began.
    last_began: Mutex<Option<Instant>>,
}

impl CatalogSync {
    /// A sync for `view`.
    pub fn new(runtime: &Runtime, view: watch::Receiver<Arc<CatalogView>>) -> Self {
        let channels =
            ChannelPool::new(runtime, granary_transport::Settings::default(), crate::watch::own_cluster(&view));
        Self { runtime: runtime.clone(), view, channels, responsive: AtomicUsize::new(0), last_began: Mutex::default() }
    }

    /// Returns once the view has every change that was acknowledged before this call.
    ///
    /// # Errors
    /// `Unavailable` if that takes longer than `limit`, for example because the meta group has no majority.
    pub async fn run(&self, limit: Duration) -> Result<(), Error> {
        self.view.borrow().check_cluster()?;
        if self.view.borrow().nodes().is_empty() {
            return Err(Error::new(ErrorKind::Unavailable, "the catalog has no node that could bring it up to date"));
        }
        let _span = trace::span("catalog.sync");
        let called_at = self.runtime.instant();
        let synced = timeout(limit, async {
            let mut last_began = self.last_began.lock().await;
            if last_began.is_some_and(|began| began > called_at) {
                return true;
            }
            let began = self.runtime.instant();
            let version = self.newest_version().await;
            let is_current = self.view.clone().wait_for(|view| view.version >= version).await.is_ok();
            if is_current {
                *last_began = Some(began);
            }
            is_current
        });
        match synced.await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => {
                let message = "the catalog cannot be brought up to date: the meta group did not respond in time";
                Err(Error::new(ErrorKind::Unavailable, message))
            }
        }
    }

    /// Asks one node after the other until one responds.
    async fn newest_version(&self) -> u64 {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        let mut response_timeout = RESPONSE_TIMEOUT;
        loop {
            let view = Arc::clone(&self.view.borrow());
            let (nodes, first) = (view.nodes(), self.responsive.load(Ordering::Relaxed));
            for index in (first..first + nodes.len()).map(|index| index % nodes.len()) {
                let node = &nodes[index];
                match timeout(response_timeout, self.version_from(&node.address)).await {
                    Ok(Ok(version)) => {
                        self.responsive.store(index, Ordering::Relaxed);
                        return version;
                    }
                    Ok(Err(why)) => tracing::debug!(node = node.address, why, "reading the catalog's version failed"),
                    Err(_) => tracing::debug!(node = node.address, "reading the catalog's version timed out"),
                }
            }
            response_timeout = RESPONSE_TIMEOUT_MAX.min(response_timeout * 2);
            self.runtime.sleep(backoff.next_pause(&self.runtime)).await;
        }
    }

    async fn version_from(&self, node: &str) -> Result<u64, String> {
        let channel = self.channels.get(node).map_err(|error| error.to_string())?;
        let response = MetaClient::new(channel).read_catalog_version(ReadCatalogVersionRequest {}).await;
        Ok(response.map_err(|status| status.to_string())?.into_inner().version)
    }
}
