//! Forwards the puts to the sources of views, from the shards that this node leads to the shards of their entities
//! (`docs/internals/adr/0044-window-views.md`).
//!
//! One task serves all shards of the node, so their events share requests and Raft entries. Only leaders evaluate keys
//! and arguments, so replicas cannot diverge by their builds. A new leader begins where the outbox is trimmed, and the
//! targets' cursors drop what it repeats.

pub(crate) mod lag;
mod queues;

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use granary_catalog::CatalogView;
use granary_expressions::Engine;
use granary_online_store::{OpenView, OutboxPage};
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::view_command::Change;
use granary_proto::internal::view_request::Call;
use granary_proto::internal::{AddEvents, ForwardedEvent, ForwardedEvents, SourceEvent, ViewCommand};
use granary_runtime::Runtime;
use granary_shard_client::ReplicaClient;
use granary_types::{Error, ErrorKind, FeatureGroupId, ShardId};
use granary_views::{EventColumns, ViewClient, ViewProgram};
use granary_windows::{Event, EventOrder};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::lag::ComputeTimes;
use self::queues::{ByTarget, Queues};
use crate::metrics::Metrics;
use crate::metrics::views::ViewMetrics;
use crate::replica::Replica;
use crate::replica::registry::Replicas;
use crate::settings::Settings;

/// The most events that are taken from one outbox at a time.
const PAGE_EVENTS: usize = 256;

/// The events of a request, and the cells that they may rewrite. Applying them delays the target's puts by a few
/// milliseconds.
const REQUEST_EVENTS: usize = 1_024;
const REQUEST_CELL_BYTES: usize = 16 << 20;

/// How long it takes at most until a new leader forwards, and the pause after a failure.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often the outboxes are trimmed, and the metrics are updated.
const TRIM_INTERVAL: Duration = Duration::from_millis(500);

/// For how long one request is retried, before the next request takes more events along.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// What does not change while the forwarder runs.
struct Forwarder {
    runtime: Runtime,
    replicas: Arc<Replicas>,
    catalog: watch::Receiver<Arc<CatalogView>>,
    targets: ReplicaClient,
    engine: Arc<dyn Engine>,
    metrics: ViewMetrics,
    times: Arc<Mutex<ComputeTimes>>,
    /// Notified when an outbox has new events.
    wake: Arc<Notify>,
}

/// The programs of the views, by id, each with the size of the view's full cell.
type Programs = BTreeMap<u32, (Result<ViewProgram, Error>, usize)>;

/// The number of events in a request, which is lower if they could rewrite large cells.
fn request_events(programs: &Programs) -> usize {
    programs.values().map(|(_, cell_bytes)| (REQUEST_CELL_BYTES / cell_bytes).max(32)).fold(REQUEST_EVENTS, usize::min)
}

fn has_same_shards(one: &CatalogView, other: &CatalogView) -> bool {
    one.version == other.version
        || one.shards().iter().map(|it| it.stream).eq(other.shards().iter().map(|it| it.stream))
}

/// Starts the task of a node. It sleeps while the cluster has never had a view.
pub(crate) fn start(
    runtime: &Runtime,
    replicas: Arc<Replicas>,
    mut catalog: watch::Receiver<Arc<CatalogView>>,
    settings: &Settings,
    metrics: &Metrics,
) -> Arc<Mutex<ComputeTimes>> {
    let shared_times = Arc::new(Mutex::new(ComputeTimes::new(runtime.instant())));
    let times = Arc::clone(&shared_times);
    let (runtime, engine, metrics) = (runtime.background(), Arc::clone(&settings.expressions), metrics.views.clone());
    runtime.clone().spawn_until_shutdown("view-forwarder", async move {
        if catalog.wait_for(|catalog| catalog.views().next().is_some()).await.is_ok() {
            let targets = ReplicaClient::new(&runtime, catalog.clone(), Default::default(), Default::default());
            let forwarder =
                Forwarder { runtime, replicas, catalog, targets, engine, metrics, times, wake: Arc::default() };
            tokio::join!(forwarder.forward(), forwarder.trim_and_measure(), forwarder.end_lost_shards());
        }
    });
    shared_times
}

impl Forwarder {
    fn client(&self) -> ViewClient<'_> {
        ViewClient {
            runtime: &self.runtime,
            replicas: &self.targets,
            catalog: Arc::clone(&self.catalog.borrow()),
            timeout: CALL_TIMEOUT,
        }
    }

    fn leaders(&self) -> Vec<Arc<Replica>> {
        self.replicas.all().into_iter().filter(|replica| replica.leads()).collect()
    }

    async fn forward(&self) {
        let (mut queues, mut programs, mut in_flight) = (Queues::default(), Programs::new(), FuturesUnordered::new());
        let mut routed_by = self.client().catalog;
        loop {
            let (leaders, client) = (self.leaders(), self.client());
            // The events for a shard that was replaced are read again, and go to its successor.
            let is_routed = has_same_shards(&routed_by, &client.catalog);
            routed_by = Arc::clone(&client.catalog);
            queues.retain(|shard| is_routed && leaders.iter().any(|replica| replica.shard() == shard));
            for replica in &leaders {
                self.read_outbox(&client, replica, &mut queues, &mut programs).await;
                let delivered = queues.delivered(replica.shard());
                replica.delivered.send_if_modified(|known| std::mem::replace(known, delivered.max(*known)) < delivered);
            }
            in_flight.extend(
                queues
                    .take_requests(request_events(&programs))
                    .into_iter()
                    .map(|(target, batches)| self.send(target, batches)),
            );
            tokio::select! {
                biased;
                Some((target, acknowledged)) = in_flight.next() => queues.complete(target, &acknowledged),
                () = self.wake.notified() => {}
                () = self.runtime.sleep(self.runtime.aligned(POLL_INTERVAL)) => {}
            }
            // Other shards may be about to apply, and their events then share the next requests.
            tokio::task::yield_now().await;
            while let Some(Some((target, acknowledged))) = in_flight.next().now_or_never() {
                queues.complete(target, &acknowledged);
            }
        }
    }

    /// Queues the next events of a shard. A view whose events cannot be computed gets a gap, and so refuses reads.
    async fn read_outbox(
        &self,
        client: &ViewClient<'_>,
        replica: &Replica,
        queues: &mut Queues,
        programs: &mut Programs,
    ) {
        let (shard, store) = (replica.shard(), replica.store());
        if queues.read(shard).is_none() {
            queues.follow(shard, store.outbox().delivered);
        }
        let end = store.watch_outbox(&self.wake);
        let Some(read) = queues.read(shard).filter(|read| *read < end) else { return };
        let page_events = (request_events(programs) / programs.len().clamp(1, 32)).min(PAGE_EVENTS);
        let OutboxPage { events, dropped, views } = store.outbox_after(read, page_events);
        let shards = || client.catalog.shards().iter().map(|shard| shard.id);
        queues.drop_until(shard, &dropped, shards());
        programs.retain(|id, _| views.contains_key(id) || client.catalog.views().any(|view| view.id.0 == *id));
        self.times.lock().retain(|id| programs.contains_key(&id));
        let (mut by_target, mut gaps) = (ByTarget::new(), Vec::new());
        for (&id, view) in views.iter() {
            let of_source: Vec<_> = events.iter().filter(|it| it.feature_group == view.definition.source.0).collect();
            if of_source.is_empty() {
                continue;
            }
            let program = self.program(programs, id, view).await;
            if let Err(error) = program.and_then(|it| self.compute(client, (id, view, it), &of_source, &mut by_target))
            {
                if view.state.is_ready {
                    tracing::warn!(%shard, view = id, %error, "cannot compute the events of a view");
                }
                gaps.push(id);
                shards().for_each(|target| _ = by_target.entry(target).or_default());
            }
        }
        let last_sequence = events.last().map_or_else(|| dropped.into_values().fold(end, u64::max), |it| it.sequence);
        queues.push(shard, last_sequence, by_target, &gaps);
        if events.len() == page_events {
            self.wake.notify_one();
        }
    }

    async fn program<'a>(
        &self,
        programs: &'a mut Programs,
        id: u32,
        view: &OpenView,
    ) -> Result<&'a ViewProgram, Error> {
        if let Entry::Vacant(entry) = programs.entry(id) {
            let (engine, definition) = (Arc::clone(&self.engine), Arc::clone(&view.definition));
            let compiled = self.runtime.blocking(move || ViewProgram::compile(&*engine, &definition)).await;
            let compiled =
                compiled.map_err(|error| Error::new(ErrorKind::Internal, format!("plan expressions: {error}")))?;
            entry.insert((compiled, view.layout.full_cell_bytes()));
        }
        programs[&id].0.as_ref().map_err(Clone::clone)
    }

    fn compute(
        &self,
        client: &ViewClient<'_>,
        (id, view, program): (u32, &OpenView, &ViewProgram),
        events: &[&SourceEvent],
        by_target: &mut ByTarget,
    ) -> Result<(), Error> {
        self.times.lock().switch_to(Some(id), self.runtime.instant());
        let evaluated = program.evaluate(events.iter().map(|event| &event.row[..]));
        self.times.lock().switch_to(None, self.runtime.instant());
        let evaluated = evaluated?;
        let columns = EventColumns::new(&view.definition, &view.layout, &evaluated);
        let (mut entity, mut values, mut bytes) = (String::new(), Vec::new(), Vec::new());
        for (row, &&SourceEvent { sequence, time, stamp, record_hash, .. }) in events.iter().enumerate() {
            entity.clear();
            values.clear();
            if !columns.append_entity(row, &mut entity) {
                continue;
            }
            columns.append_values(row, &mut values);
            let (slot, target) = client.locate(entity.as_bytes())?;
            entity.as_bytes().clone_into(&mut bytes);
            Event { order: EventOrder { time, stamp, record: record_hash }, values: &values }.encode(&mut bytes);
            let mut event = Bytes::copy_from_slice(&bytes);
            let entity = event.split_to(entity.len());
            by_target.entry(target).or_default().push(ForwardedEvent { sequence, view: id, slot, entity, event });
        }
        self.metrics.events.inc_by(events.len() as u64);
        self.metrics.expression_errors.inc_by(evaluated.errors);
        Ok(())
    }

    /// Returns the arguments of [`Queues::complete`].
    async fn send(&self, target: ShardId, batches: Vec<ForwardedEvents>) -> (ShardId, Vec<(ShardId, u64)>) {
        let sent = batches.iter().map(|batch| (ShardId(batch.source_shard), batch.last_sequence)).collect();
        let command = ViewCommand { change: Some(Change::AddEvents(AddEvents { batches })), ..ViewCommand::default() };
        let Err(error) = self.client().call(target, FeatureGroupId(0), Call::Propose(command)).await else {
            return (target, sent);
        };
        tracing::warn!(%error, "cannot deliver the events of views, trying again");
        self.runtime.sleep(POLL_INTERVAL).await;
        (target, Vec::new())
    }

    /// Makes the views in the surviving shards refuse reads, from the replacement of a lost shard until their rebuild.
    async fn end_lost_shards(&self) {
        // For each shard, the number of lost shards that it knows of.
        let mut known = BTreeMap::<ShardId, usize>::new();
        loop {
            self.runtime.sleep(TRIM_INTERVAL).await;
            let Some(ends) = self.client().ends_of_lost_shards() else { continue };
            for replica in self.leaders() {
                if replica.store().views().is_empty() || known.get(&replica.shard()) == Some(&ends.batches.len()) {
                    continue;
                }
                let (stamp, change) = (self.runtime.now_nanos(), Some(Change::AddEvents(ends.clone())));
                let proposal = replica.propose(Command::View(ViewCommand { stamp, change, ..ViewCommand::default() }));
                if matches!(tokio::time::timeout(CALL_TIMEOUT, proposal).await, Ok(Ok(_))) {
                    known.insert(replica.shard(), ends.batches.len());
                }
            }
        }
    }

    async fn trim_and_measure(&self) {
        let mut measured = Vec::new();
        loop {
            let leaders = self.leaders();
            measured = self.measure(&leaders, measured);
            // The next round repeats a trim that has failed.
            let trims = leaders.iter().map(|replica| tokio::time::timeout(TRIM_INTERVAL, self.trim(replica)));
            tokio::join!(futures::future::join_all(trims), self.runtime.sleep(TRIM_INTERVAL));
        }
    }

    async fn trim(&self, replica: &Replica) {
        let delivered = *replica.delivered.borrow();
        if delivered > replica.store().outbox().delivered {
            let (stamp, change) = (self.runtime.now_nanos(), Some(Change::TrimOutbox(delivered)));
            let _ = replica.propose(Command::View(ViewCommand { stamp, change, ..ViewCommand::default() })).await;
        }
    }

    /// Returns the names of the views that have metrics now.
    fn measure(&self, leaders: &[Arc<Replica>], measured: Vec<String>) -> Vec<String> {
        let (catalog, ViewMetrics { lag, unready_shards, outbox_bytes, .. }) =
            (Arc::clone(&self.catalog.borrow()), &self.metrics);
        let names: Vec<_> = catalog.views().map(|group| group.short_reference()).collect();
        for deleted in measured.iter().filter(|name| !names.contains(name)) {
            let _ = (lag.remove_label_values(&[deleted]), unready_shards.remove_label_values(&[deleted]));
        }
        for (group, name) in catalog.views().zip(&names) {
            let Some(view) = &group.view else { continue };
            let nanos = leaders.iter().map(|replica| replica.view_lag_nanos(view.source)).max().unwrap_or(0);
            let unready =
                leaders.iter().filter(|it| !it.store().views().get(&group.id.0).is_some_and(|it| it.state.is_ready));
            lag.with_label_values(&[name]).set(Duration::from_nanos(nanos).as_secs_f64());
            unready_shards.with_label_values(&[name]).set(unready.count() as f64);
        }
        outbox_bytes.set(leaders.iter().map(|replica| replica.store().outbox().bytes.cast_signed()).sum());
        names
    }
}
