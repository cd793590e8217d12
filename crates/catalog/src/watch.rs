//! Keeps a view of the catalog up to date from any node of the cluster.
//!
//! [`CatalogClient`] watches the catalog on one node at a time: a seed, or a node that the catalog itself lists. It
//! only accepts versions newer than its own, so the view never goes back, whatever a restarted or lagging node sends. A
//! node that has just started holds its first answer back until it has every change that was acknowledged before, as
//! long as the meta group can reach a majority. Apart from this, the view may be stale. This is safe, because shards
//! decide about ownership when an entry is applied.
//!
//! The first catalog decides which cluster the process belongs to. Nodes of another cluster refuse the watch. If that
//! happens and no node of the own cluster answers, the view says so ([`CatalogView::check_cluster`]) until one does.
//!
//! Resources are bounded: one connection, one message in memory, and pauses between [`Settings::backoff_min`] and
//! [`Settings::backoff_max`]. When a node has sent nothing new for [`Settings::idle_timeout`], the client moves on to
//! the next one, because a node that is cut off from the meta group looks the same as one whose catalog does not
//! change.

use std::sync::Arc;
use std::time::Duration;

use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::meta_client::MetaClient;
use granary_proto::internal::{Catalog, WatchCatalogRequest};
use granary_runtime::{Backoff, Runtime, TaskKind};
use granary_transport::{ChannelPool, OwnCluster, other_cluster_of};
use granary_types::{ClusterId, Error, ErrorKind};
use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};
use tonic::{Code, Status, Streaming};

use crate::CatalogView;

/// Timeouts of the catalog client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// For a connection and its first response, and for the first catalog.
    pub response_timeout: Duration,
    /// How long to wait for a newer catalog from one node before moving on to the next.
    pub idle_timeout: Duration,
    /// The pause after a failure before the next node is tried.
    pub backoff_min: Duration,
    /// The longest pause. The pause doubles from `backoff_min` with each node that fails.
    pub backoff_max: Duration,
    /// The interval between keep-alive probes of an idle connection. A probe without an answer for `response_timeout`
    /// closes it.
    pub keep_alive: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            response_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(30),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(2),
            keep_alive: Duration::from_secs(5),
        }
    }
}

/// Watches the catalog until the runtime shuts down or all receivers are dropped.
#[derive(Debug)]
pub struct CatalogClient {
    runtime: Runtime,
    settings: Settings,
    seeds: Vec<String>,
    view: watch::Sender<Arc<CatalogView>>,
}

/// Why the client stopped watching a node.
enum StreamEnd {
    /// The node sent nothing new.
    Idle,
    /// The connection failed, or the node closed it.
    Failed { why: String, progressed: bool },
    /// The node cannot be reached, or has refused the watch.
    NotOpened(Status),
}

/// The cluster of the catalogs in `view`, for the calls of the process.
pub fn own_cluster(view: &watch::Receiver<Arc<CatalogView>>) -> OwnCluster {
    let view = view.clone();
    OwnCluster::new(move || Some(view.borrow()).filter(|view| view.version > 0).map(|view| view.cluster))
}

/// Sets or clears [`CatalogView::replaced_by`] of a view that has a catalog, and logs a change.
fn set_replaced_by(view: &watch::Sender<Arc<CatalogView>>, other: Option<ClusterId>) {
    let has_changed = view.send_if_modified(|view| {
        let changes = view.version > 0 && view.replaced_by != other;
        if changes {
            Arc::make_mut(view).replaced_by = other;
        }
        changes
    });
    match view.borrow().check_cluster() {
        Err(error) if has_changed => tracing::error!(%error, "refusing requests"),
        Ok(()) if has_changed => tracing::info!("the nodes of this process's cluster answer again"),
        _ => {}
    }
}

/// Logs that no node admits the process, and sets [`CatalogView::refusal`] of a view without a catalog.
fn set_refusal(view: &watch::Sender<Arc<CatalogView>>, reason: String) {
    tracing::warn!(reason, "the nodes refuse to send the catalog");
    view.send_if_modified(|view| view.version == 0 && Arc::make_mut(view).refusal.replace(reason).is_none());
}

/// Watches the catalog with the default settings; see [`CatalogClient::spawn`].
pub fn follow(runtime: &Runtime, seeds: Vec<String>) -> watch::Receiver<Arc<CatalogView>> {
    CatalogClient::spawn(runtime, seeds)
}

/// Waits until the view satisfies `predicate` and returns it.
///
/// # Errors
/// `Unavailable` when `limit` passes first or the client has stopped; `Forbidden` if the nodes refuse the credentials.
pub async fn wait_for(
    view: &mut watch::Receiver<Arc<CatalogView>>,
    mut predicate: impl FnMut(&CatalogView) -> bool,
    limit: Duration,
) -> Result<Arc<CatalogView>, Error> {
    let ended = || Error::new(ErrorKind::Unavailable, "the catalog client has stopped");
    if let Ok(found) = timeout(limit, view.wait_for(|view| view.refusal.is_some() || predicate(view))).await {
        let found = found.map(|view| Arc::clone(&view)).map_err(|_| ended())?;
        return found.refusal.clone().map_or(Ok(found), |reason| Err(Error::new(ErrorKind::Forbidden, reason)));
    }
    let (version, waited_ms) = (view.borrow().version, limit.as_millis());
    let message =
        format!("timed out while waiting for a change of the catalog: version={version} waited_ms={waited_ms}");
    Err(Error::new(ErrorKind::Unavailable, message))
}

impl CatalogClient {
    /// Watches the catalog on `seeds` (`host:port`, optionally with a scheme) with the default settings. The receiver
    /// holds an empty view of version 0 until the first catalog arrives.
    pub fn spawn(runtime: &Runtime, seeds: Vec<String>) -> watch::Receiver<Arc<CatalogView>> {
        Self::spawn_with(runtime, seeds, Settings::default())
    }

    /// Like [`spawn`](Self::spawn), with other settings.
    pub fn spawn_with(runtime: &Runtime, seeds: Vec<String>, settings: Settings) -> watch::Receiver<Arc<CatalogView>> {
        let (sender, receiver) = watch::channel(Arc::new(CatalogView::empty()));
        let client = Self { runtime: runtime.clone(), settings, seeds, view: sender };
        runtime.spawn(TaskKind::Request, "catalog client", async move { client.run().await });
        receiver
    }

    async fn run(self) {
        tokio::select! {
            () = self.runtime.shutdown_begun() => {}
            () = self.view.closed() => {}
            () = self.watch_nodes() => {}
        }
    }

    /// Watches one node after the other. Starts with a random one, so that many routers spread over the nodes. Only
    /// returns if there is no node to connect to, and never will be.
    async fn watch_nodes(&self) {
        let mut next = self.random_below(self.seeds.len());
        let mut backoff = Backoff::new(self.settings.backoff_min, self.settings.backoff_max);
        // The nodes in a row that have not opened a watch, and the other cluster that one of them belongs to.
        let (mut not_opened, mut other) = (0_usize, None);
        loop {
            let nodes = self.candidates();
            if nodes.is_empty() {
                tracing::error!("cannot watch the catalog: no seed is configured");
                return;
            }
            let node = &nodes[next % nodes.len()];
            next = next.wrapping_add(1);
            match self.watch_node(node).await {
                StreamEnd::Idle => {
                    (not_opened, other) = (0, None);
                    backoff.reset();
                    continue;
                }
                StreamEnd::Failed { why, progressed } => {
                    tracing::debug!(%node, why, "catalog stream ended");
                    (not_opened, other) = (0, None);
                    if progressed {
                        backoff.reset();
                    }
                }
                StreamEnd::NotOpened(status) => {
                    tracing::debug!(%node, %status, "catalog stream was not opened");
                    if other.is_none() && other_cluster_of(&status).is_some() {
                        (not_opened, other) = (0, other_cluster_of(&status));
                    }
                    not_opened = not_opened.saturating_add(1);
                    if not_opened >= nodes.len()
                        && matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated)
                    {
                        set_refusal(&self.view, status.message().to_owned());
                    }
                    match other {
                        // One such node may only have got the address of a node that has left. Ask the others at once.
                        Some(_) if not_opened < nodes.len() => continue,
                        Some(_) => set_replaced_by(&self.view, other_cluster_of(&status).or(other)),
                        None => {}
                    }
                }
            }
            self.runtime.sleep(backoff.next_pause(&self.runtime)).await;
        }
    }

    /// The URIs of the seeds and of the nodes in the catalog, without duplicates.
    fn candidates(&self) -> Vec<String> {
        let view = Arc::clone(&self.view.borrow());
        let known = view.nodes().iter().map(|node| &node.address);
        let mut uris = Vec::with_capacity(self.seeds.len() + view.nodes().len());
        for address in self.seeds.iter().chain(known) {
            let uri = if address.contains("://") { address.clone() } else { format!("http://{address}") };
            if !uris.contains(&uri) {
                uris.push(uri);
            }
        }
        uris
    }

    async fn watch_node(&self, node: &str) -> StreamEnd {
        let opened = timeout(self.settings.response_timeout, Box::pin(self.open(node))).await;
        let catalogs = match opened.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
            Ok(catalogs) => catalogs,
            Err(status) => return StreamEnd::NotOpened(status),
        };
        set_replaced_by(&self.view, None);
        let mut progressed = false;
        match self.receive(catalogs, &mut progressed).await {
            Ok(()) => StreamEnd::Idle,
            Err(why) => StreamEnd::Failed { why, progressed },
        }
    }

    /// Receives catalogs from a node until it has sent nothing new for too long. Sets `progressed` if it sent anything
    /// new.
    async fn receive(&self, mut catalogs: Streaming<Catalog>, progressed: &mut bool) -> Result<(), String> {
        loop {
            // Without any catalog there is no point in waiting long: another node may have one.
            let known = self.view.borrow().version > 0;
            let wait = if known { self.settings.idle_timeout } else { self.settings.response_timeout };
            let deadline = self.runtime.instant() + wait;
            loop {
                let Ok(message) = timeout_at(deadline, catalogs.message()).await else { return Ok(()) };
                let catalog = message.map_err(|status| status.to_string())?.ok_or("the node ended the stream")?;
                if self.publish_if_newer(&catalog)? {
                    *progressed = true;
                    break;
                }
            }
        }
    }

    async fn open(&self, node: &str) -> Result<Streaming<Catalog>, Status> {
        // A new channel, so that a broken one is not kept for the next attempt at this node.
        let settings = granary_transport::Settings {
            connect_timeout: self.settings.response_timeout,
            keep_alive: self.settings.keep_alive,
            keep_alive_timeout: self.settings.response_timeout,
        };
        let channel = ChannelPool::new(&self.runtime, settings, own_cluster(&self.view.subscribe())).get(node);
        let channel = channel.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut meta = MetaClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX);
        let after_version = self.view.borrow().version;
        Ok(meta.watch_catalog(WatchCatalogRequest { after_version, at_once: false }).await?.into_inner())
    }

    /// Publishes a catalog if it is newer than the current one, and returns whether it was.
    fn publish_if_newer(&self, catalog: &Catalog) -> Result<bool, String> {
        let present = Arc::clone(&self.view.borrow());
        if catalog.version <= present.version {
            return Ok(false);
        }
        let next = CatalogView::from_wire(catalog).map_err(|error| {
            tracing::error!(%error, version = catalog.version, "received an invalid catalog");
            error.to_string()
        })?;
        if present.version > 0 && next.cluster != present.cluster {
            return Err(format!("the node belongs to another cluster: cluster={}", next.cluster));
        }
        self.view.send_replace(Arc::new(next));
        Ok(true)
    }

    /// A random number in `0..limit`; 0 for a limit of 0.
    fn random_below(&self, limit: usize) -> usize {
        let limit = limit.max(1) as u128;
        usize::try_from(self.runtime.random_id() % limit).expect("below a usize")
    }
}
