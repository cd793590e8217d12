//! The router: validates requests, finds the shard of each record, and calls its replicas.
//!
//! A router is stateless. It knows the catalog, which it watches, a cache of each shard's leader, and a pool of
//! connections, and any of that may be stale. The shard's own log decides about ownership when an entry is applied
//! (RG-1), and a stale router is redirected. The router parses no wire format of a client (`granary-api` does) and
//! stores nothing.
//!
//! It guarantees that a write gets its id once and keeps it on every retry, so that retries are applied once (CL-1);
//! that a write whose outcome is not known ends as `Unknown` and never as failed; and that expiry is decided when a
//! record is returned, never when a write is applied. Every queue, retry and fan-out is bounded by [`Settings`].
//! Requests beyond these bounds are refused as `Overloaded` before anything has happened.

mod access;
mod admin;
mod admission;
mod attempts;
mod batching;
mod catalog;
mod consistency;
mod destination;
mod failures;
mod leader_check;
mod load_shedding;
mod metering;
mod metrics;
mod read;
mod request_timer;
mod serving_log;
mod session;
mod settings;
mod warm_up;
mod wire_columns;
mod write;

use std::collections::HashMap;
use std::fmt;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use granary_auth::Caller;
use granary_catalog::CatalogSync;
use granary_runtime::{Runtime, trace};
use granary_shard_client::{Deadline, ReplicaClient};
use granary_types::{Epoch, Error, ErrorKind, ShardId, Slot};
use parking_lot::Mutex;
use prometheus::Registry;
use tokio::sync::watch;

pub use access::GuardedRouter;
pub use consistency::Consistency;
pub use granary_catalog::CatalogView;
pub use granary_catalog::search::{Hit, SearchPage};
pub use granary_catalog::{FeatureService, ServiceSelection, ServiceVersion};
pub use granary_row::ValueRef;
pub use granary_row::columns::{Blobs, Column, ColumnBuilder, PutColumn, Texts, Validity, Values};
pub use granary_shard_client::{Hedging, Settings as ReplicaSettings};
pub use read::computed::{PlannedService, ServiceRead};
pub use read::features::{
    EntityStatus, FeatureColumns, Features, FeaturesCommand, PatchedRecord, ResolvedSelection, Selection,
};
pub use read::list::{ListCommand, ListCursor, ListResponse, ListedRecord};
pub use read::online_state::OnlineState;
pub use read::record::OnlineRecord;
pub use read::served_version::ServedVersion;
pub use read::tensor::{Tensor, TensorType};
pub use read::{BatchFailure, BatchGetCommand, BatchGetResponse, BatchKeys, BatchRecord, GetCommand};
pub use session::Session;
pub use settings::Settings;
pub use wire_columns::{column_from_wire, column_to_wire};
pub use write::outcome::{is_read_only, read_only_error};
pub use write::put_records::PutRecordsCommand;
pub use write::revert::{RevertTarget, RevertWrite};
pub use write::source::SourceWrite;
pub use write::stream::IngestOutcome;
pub use write::stream_items::{IngestItem, IngestWrite};
pub use write::update::UpdateCommand;
pub use write::{DeleteCommand, PutCommand, WriteAck};

use admission::Admission;
use batching::read_batcher::ReadBatcher;
use batching::response_times::ResponseTimes;
use batching::write_batcher::{WriteBatcher, WriteRounds};
use destination::Destination;
use leader_check::PiggybackedLeaderCheck;
use load_shedding::LoadShedder;
use metrics::Metrics;

/// The classes of writes to a shard. Each has a batcher of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum WriteClass {
    /// Single writes and small batches.
    Plain,
    /// Writes of streams and of large batches. Nodes hold them back to leave room for the other classes.
    Bulk,
    /// Rows of serving logs. Nodes refuse them first.
    ServingLog,
}

impl WriteClass {
    /// Whether these writes yield to other work.
    fn is_bulk(self) -> bool {
        matches!(self, Self::Bulk | Self::ServingLog)
    }
}

/// The reads that may share a request: those with one destination and consistency level.
type ReadQueue = (Destination, Discriminant<Consistency>);

/// Routes commands to shards and to the meta group. Cheap to clone; clones share connections and queues.
///
/// Each operation fails with `Forbidden` if [`Router::caller`] lacks the permission for it.
#[derive(Clone)]
pub struct Router {
    context: Arc<Context>,
    caller: Caller,
    /// The write queues of each shard, created when they are first used.
    write_batchers: Arc<Mutex<HashMap<(ShardId, WriteClass), WriteBatcher>>>,
    /// The read queues, created when they are first used.
    read_batchers: Arc<Mutex<HashMap<ReadQueue, ReadBatcher>>>,
}

impl Router {
    /// Creates a router that follows `catalog` and registers its metrics in `registry`. It may do everything, so a server
    /// puts it into a [`GuardedRouter`].
    pub fn new(
        runtime: Runtime,
        catalog: watch::Receiver<Arc<CatalogView>>,
        settings: Settings,
        registry: &Registry,
    ) -> Self {
        let metrics = Metrics::register(registry);
        let context = Context {
            replicas: ReplicaClient::new(
                &runtime,
                catalog.clone(),
                settings.replicas.clone(),
                metrics.replicas.clone(),
            ),
            leader_check: PiggybackedLeaderCheck::default(),
            metrics,
            admission: Admission::new(settings.requests_in_flight_max),
            shedder: LoadShedder::new(settings.requests_in_flight_max, settings.overload_latency, runtime.instant()),
            write_rounds: WriteRounds::default(),
            response_times: ResponseTimes::default(),
            planned_services: read::computed::PlanCache::default(),
            log_queue: serving_log::LogQueue::default(),
            catalog_sync: CatalogSync::new(&runtime, catalog.clone()),
            runtime,
            catalog,
            settings,
        };
        Self {
            context: Arc::new(context),
            caller: Caller::trusted(),
            write_batchers: Arc::default(),
            read_batchers: Arc::default(),
        }
    }

    /// The catalog as this router knows it now.
    pub fn catalog(&self) -> Arc<CatalogView> {
        self.context.view()
    }

    /// Checks that this router knows a cluster with shards, and that the nodes belong to that cluster, so that it can
    /// serve requests.
    ///
    /// # Errors
    /// `Unavailable`, with a message that says what is missing.
    pub fn ready(&self) -> Result<(), Error> {
        catalog::check_serving(&self.context.view())?;
        if let Some(reason) = &self.context.view().refusal {
            return Err(Error::new(ErrorKind::Unavailable, format!("the nodes refuse this router: {reason}")));
        }
        if self.context.view().shards().is_empty() {
            return Err(Error::new(ErrorKind::Unavailable, "the catalog has not been received or has no shards yet"));
        }
        Ok(())
    }

    /// Probes the nodes at intervals until the process stops, and says whether they are out of reach. Then this router
    /// fails writes and linearizable reads at once, and should leave its load balancer.
    pub fn watch_reach(&self) -> watch::Receiver<bool> {
        const CHECK_INTERVAL: Duration = Duration::from_millis(500);
        const CHECKS_PER_PROBE: u64 = 3;
        let ((sender, is_cut_off), context) = (watch::channel(false), Arc::clone(&self.context));
        self.context.runtime.spawn_until_shutdown("reach", async move {
            for check in 0..u64::MAX {
                if check % CHECKS_PER_PROBE == 0 {
                    context.replicas.probe_nodes();
                }
                let now = context.replicas.is_cut_off();
                let before = *sender.borrow();
                sender.send_if_modified(|value| std::mem::replace(value, now) || now);
                match (before, now) {
                    (false, true) => {
                        tracing::error!("no majority of the nodes can be reached, so the router is not ready")
                    }
                    (true, false) => tracing::info!("a majority of the nodes can be reached again"),
                    _ => {}
                }
                context.runtime.sleep(CHECK_INTERVAL).await;
            }
        });
        is_cut_off
    }

    /// The requests of each operation since the start, with the prevailing cause of the failures since the last call.
    pub fn request_counts(&self) -> Vec<granary_proto::internal::RequestCounts> {
        let mut all = self.context.metrics.request_counts();
        // Only this router may be unable to reach them, so that nothing else in the status names them.
        let nodes: Vec<_> = self.context.replicas.unhealthy_nodes().iter().map(|node| node.to_string()).collect();
        for counts in all.iter_mut().filter(|counts| !counts.cause.is_empty() && !nodes.is_empty()) {
            counts.cause += &format!(" silent_nodes={}", nodes.join(","));
        }
        all
    }

    /// The runtime that this router uses for time, random numbers and tasks.
    pub fn runtime(&self) -> &Runtime {
        &self.context.runtime
    }

    fn write_batcher(&self, shard: ShardId, queue: WriteClass) -> WriteBatcher {
        let create = || WriteBatcher::new(&self.context, shard, queue);
        self.write_batchers.lock().entry((shard, queue)).or_insert_with(create).clone()
    }

    fn read_batcher(&self, destination: Destination, consistency: &Consistency) -> ReadBatcher {
        let create = || ReadBatcher::new(&self.context, destination, consistency.clone());
        self.read_batchers.lock().entry((destination, discriminant(consistency))).or_insert_with(create).clone()
    }
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router").field("settings", &self.context.settings).finish_non_exhaustive()
    }
}

/// What all requests of a router share.
pub(crate) struct Context {
    pub(crate) runtime: Runtime,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) catalog_sync: CatalogSync,
    pub(crate) settings: Settings,
    pub(crate) replicas: ReplicaClient,
    pub(crate) leader_check: PiggybackedLeaderCheck,
    pub(crate) metrics: Metrics,
    admission: Admission,
    shedder: LoadShedder,
    write_rounds: WriteRounds,
    response_times: ResponseTimes,
    pub(crate) planned_services: read::computed::PlanCache,
    log_queue: serving_log::LogQueue,
}

impl Context {
    pub(crate) fn view(&self) -> Arc<CatalogView> {
        Arc::clone(&self.catalog.borrow())
    }

    /// The deadline of a request that begins now and whose caller has this timeout.
    pub(crate) fn deadline(&self, timeout: Option<Duration>) -> Deadline {
        Deadline::after(&self.runtime, self.settings.request_timeout, timeout)
    }

    /// Waits between two attempts for `pause`, or until the catalog shows a newer owner of the slot in `stale`, which
    /// the shard did not own at that epoch.
    pub(crate) async fn backoff_or_reroute(&self, pause: Duration, stale: Option<(Slot, Epoch)>) {
        let Some((slot, epoch)) = stale else { return self.runtime.sleep(pause).await };
        let mut catalog = self.catalog.clone();
        let has_moved = |view: &CatalogView| view.shard_of(slot).is_some_and(|(_, newer)| newer > epoch);
        let waited = granary_catalog::watch::wait_for(&mut catalog, has_moved, pause).await;
        // The next attempt looks up the owner in either case. If the catalog is no longer followed, it never changes.
        if waited.is_err() && catalog.has_changed().is_err() {
            self.runtime.sleep(pause).await;
        }
    }

    /// Waits until a request may try again: first as [`Self::backoff_or_reroute`], then until the retry budget has a
    /// retry for it. Unless the retry `must_pay`, it is also enough that a leader was found in the meantime. Returns as
    /// well when the deadline has passed, and the next attempt then ends the request.
    pub(crate) async fn wait_before_retry(
        &self,
        pause: Duration,
        stale: Option<(Slot, Epoch)>,
        must_pay: bool,
        deadline: Deadline,
    ) {
        let _span = trace::span("router.backoff");
        let began = self.runtime.instant();
        // The attempt that failed may have begun before the leader was found.
        let attempt_time = self.settings.replicas.connect_timeout;
        self.backoff_or_reroute(pause, stale).await;
        let (leaders, retry_budget) = (self.replicas.leaders(), self.replicas.retry_budget());
        let mut is_throttled = false;
        loop {
            let leader_found = leaders.found();
            if !must_pay && leaders.found_since(began, attempt_time) {
                return;
            }
            if retry_budget.withdraw(self.runtime.instant()) {
                return;
            }
            if !is_throttled {
                is_throttled = true;
                self.metrics.throttled_retries.inc();
            }
            let Some(left) = deadline.remaining(&self.runtime, self.settings.backoff_max) else { return };
            // Both conditions are checked again, whatever ended the wait.
            tokio::time::timeout(left, leader_found).await.ok();
        }
    }
}
