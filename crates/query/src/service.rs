//! The query service, with the limits, deadlines and metrics of all queries.
//!
//! Each call needs one of a limited number of [`Permits`], and is refused as overloaded if it gets none. Queries run on
//! their own threads. They are cancelled when their deadline passes, when the client disconnects or stops reading, when
//! their permit is preempted, when their caller's key is revoked, or when the process shuts down, even while they compute
//! without waiting for anything.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_catalog::watch::own_cluster;
use granary_catalog::{CatalogSync, CatalogView};
use granary_offline_store::Warehouse;
use granary_proto::convert::status_of;
use granary_proto::v1::SavedTrainingSet;
use granary_proto::v1::SqlRequest;
use granary_runtime::trace::{self, Operation, Origin};
use granary_runtime::{MemoryPressure, Runtime, TaskKind};
use granary_sql::cancellation::Cancellation;
use granary_sql::limits::values::long_calls;
use granary_statistics::Profiler;
use granary_types::{ErrorKind, FeatureGroup, FeatureGroupId};
use prometheus::IntGauge;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_stream::StreamExt;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

use crate::change_logs::ChangeLogs;
use crate::joins::{JoinEnvironment, JoinFunction};
use crate::metrics::Metrics;
use crate::permits::{Holder, Permit, Permits};
use crate::sql::{Engine, Session};
use crate::trim_points::TrimPoints;
use crate::trino::{self, TrinoQuery, TrinoRows};
use crate::{Error, GroupAccess, Settings};
use offline_wait::OfflineWaiter;
use response_sender::{Disconnected, ResponseSender};

mod flight;
mod guard;
mod handle;
mod missing_file;
pub(crate) mod offline_status;
mod offline_wait;
pub(crate) mod profile;
pub(crate) mod response_queue;
pub(crate) mod response_sender;
mod table_history;
mod training_sets;
mod worker;

pub use guard::GuardedQueryService;
pub use handle::QueryHandle;
pub use offline_status::describe_deleted;
pub use profile::{ANOTHER_SET, StoredProfile};
pub use response_queue::ResponseStream;
pub use table_history::{SELECTED, TableHistory};

/// Runs queries over the offline store. It has the permissions of one caller, and only
/// [`GuardedQueryService::for_caller`] makes it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct QueryService {
    pub(crate) caller: Caller,
    pub(crate) inner: Arc<Inner>,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) runtime: Runtime,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) warehouse: Arc<Warehouse>,
    engine: Engine,
    pub(crate) offline_waiter: OfflineWaiter,
    pub(crate) trim_points: Arc<TrimPoints>,
    pub(crate) catalog_sync: Arc<CatalogSync>,
    pub(crate) joins: Arc<JoinEnvironment>,
    profiler: Profiler,
    pub(crate) query_permits: Permits,
    metadata_permits: Permits,
    response_permits: Permits,
    pub(crate) subscription_permits: Permits,
    pub(crate) change_logs: Arc<ChangeLogs>,
    pub(crate) metrics: Metrics,
    pub(crate) settings: Settings,
}

/// A call in progress. Dropping it releases the permit and decreases the gauge.
#[derive(Debug)]
pub(crate) struct ActiveCall {
    gauge: IntGauge,
    _permit: Option<Permit>,
}

impl ActiveCall {
    pub(crate) fn new(gauge: &IntGauge, permit: impl Into<Option<Permit>>) -> Self {
        gauge.inc();
        Self { gauge: gauge.clone(), _permit: permit.into() }
    }
}

impl Drop for ActiveCall {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

/// The kind of a call, with its name in metrics and traces.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Method {
    /// A call that plans a statement or reads rows. It needs the permission `RunQuery`.
    Query(&'static str),
    /// Any other call. Every authenticated caller can make such calls, so they take no permits from queries.
    Metadata(&'static str),
}

impl Method {
    fn name(self) -> &'static str {
        let (Self::Query(name) | Self::Metadata(name)) = self;
        name
    }
}

/// The context of a query that has a permit.
pub(crate) struct QueryContext<M> {
    pub(crate) method: &'static str,
    pub(crate) caller: Caller,
    /// `None` for a subscription, whose stream has the permit.
    pub(crate) permit: Option<Permit>,
    pub(crate) timeout: Duration,
    pub(crate) cancellation: Cancellation,
    pub(crate) sender: mpsc::Sender<M>,
}

/// The limit of open response streams, as a multiple of the limit of queries.
const RESPONSES_PER_QUERY: usize = 4;

/// How long a failed query waits for a newer catalog.
const CATALOG_SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// How a query ended that did not fail.
#[derive(Debug)]
pub(crate) enum Outcome {
    Completed,
    Disconnected,
}

impl GuardedQueryService {
    /// Creates a service for the feature groups of `catalog` and their tables in `warehouse`.
    /// The handle checks no permissions, so only jobs and the workers of joins may get it.
    ///
    /// # Errors
    /// [`Error::Metrics`] when `registry` already has the metrics of a query service.
    pub fn new(
        runtime: Runtime,
        catalog: watch::Receiver<Arc<CatalogView>>,
        warehouse: Arc<Warehouse>,
        settings: Settings,
        registry: &prometheus::Registry,
    ) -> Result<(Self, QueryHandle), Error> {
        let catalog_sync = Arc::new(CatalogSync::new(&runtime, catalog.clone()));
        let metrics = Metrics::register(registry, settings.memory_bytes_max)?;
        let joins = Arc::new(JoinEnvironment::new(runtime.clone(), own_cluster(&catalog), &settings, metrics.clone()));
        let join_function = Arc::new(JoinFunction(Arc::clone(&joins)));
        let trim_points = Arc::new(TrimPoints::new(runtime.clone(), catalog.clone(), settings.node_call_timeout));
        let (memory, replicas) = (metrics.memory.clone(), trim_points.replicas.clone());
        let inner = Inner {
            engine: Engine::new(
                runtime.clone(),
                catalog.clone(),
                warehouse.clone(),
                trim_points.clone(),
                &settings,
                memory,
                join_function,
            )?,
            profiler: Profiler::new(runtime.clone(), catalog.clone(), Arc::clone(&warehouse)),
            warehouse: Arc::clone(&warehouse),
            change_logs: Arc::new(ChangeLogs::new(
                runtime.clone(),
                catalog.clone(),
                catalog_sync.clone(),
                settings.node_call_timeout,
            )),
            subscription_permits: Permits::new("too many subscriptions", settings.subscriptions_max),
            offline_waiter: OfflineWaiter::new(
                runtime.clone(),
                catalog.clone(),
                catalog_sync.clone(),
                replicas,
                warehouse,
                &settings,
            ),
            trim_points,
            catalog_sync,
            joins,
            query_permits: Permits::new("too many concurrent queries", settings.queries_max),
            metadata_permits: Permits::new("too many concurrent calls to the query service", settings.queries_max),
            response_permits: Permits::new(
                "too many results are neither read nor closed",
                settings.queries_max.saturating_mul(RESPONSES_PER_QUERY),
            ),
            metrics,
            runtime,
            catalog,
            settings,
        };
        let inner = Arc::new(inner);
        Ok((Self::guarding(Arc::clone(&inner)), QueryHandle(inner)))
    }
}

impl QueryService {
    /// Waits for a permit to run a query. The calling code must check the permission, and limit the number of waiters.
    ///
    /// # Errors
    /// `Unavailable` when the process is shutting down.
    pub async fn acquire_permit(&self) -> Result<Permit, granary_types::Error> {
        let caller = &self.caller;
        tokio::select! {
            permit = self.inner.query_permits.acquire(Holder::of(caller)) => Ok(permit),
            () = self.inner.runtime.shutdown_begun() => Err(Error::ShuttingDown.into()),
        }
    }

    /// Runs a query in Trino's SQL. It is cancelled when the returned rows are dropped, and after
    /// [`Settings::query_time_max`].
    ///
    /// # Errors
    /// When the query is wrong, or fails before it has its first row.
    pub async fn trino(&self, permit: Permit, query: TrinoQuery) -> Result<TrinoRows, Error> {
        let (sender, mut batches) = mpsc::channel(self.inner.settings.messages_waiting_max.max(1));
        let (schema_sender, schema) = oneshot::channel();
        let cancellation = Cancellation::default();
        let query = Arc::clone(&self.inner).trino(
            self.caller.clone(),
            query,
            cancellation.clone(),
            schema_sender,
            sender.clone(),
        );
        let timeout = self.inner.settings.query_time_max;
        let context = QueryContext {
            method: "trino",
            caller: self.caller.clone(),
            permit: Some(permit),
            timeout,
            cancellation,
            sender,
        };
        self.inner.spawn_query(context, query, Err);
        match schema.await {
            Ok(schema) => Ok(TrinoRows { batches, schema }),
            // The query failed before it had a schema, and sends the error as its only item.
            Err(_) => Err(batches.recv().await.and_then(Result::err).unwrap_or(Error::Panicked)),
        }
    }

    /// The saved training sets that the caller sees. Unlike `ListTrainingSets` it opens no table, so it does not say which
    /// of them are lost.
    ///
    /// # Errors
    /// Those of the object store.
    pub async fn saved_training_sets(&self) -> Result<Vec<SavedTrainingSet>, granary_types::Error> {
        Ok(self.inner.visible_sets(&self.caller).await?)
    }
}

impl Inner {
    /// Finds a group with all features that it has now, on which the caller may take `action`.
    pub(crate) async fn current_group(
        &self,
        caller: &Caller,
        action: Action,
        name: &str,
    ) -> Result<Arc<FeatureGroup>, Error> {
        self.catalog_sync.run(self.settings.node_call_timeout).await?;
        let catalog = Arc::clone(&self.catalog.borrow());
        let Some(group) = catalog.group(name) else {
            caller.authorize(action, Resource::group_named(name))?;
            return Err(caller.conceal_groups(action, catalog.unknown_group(name)).into());
        };
        caller.authorize(action, Resource::Group(group))?;
        Ok(Arc::clone(group))
    }

    pub(crate) async fn wait_until_flushed(&self, group: FeatureGroupId) -> Result<(), granary_types::Error> {
        offline_wait::check_caught_up(&self.offline_waiter.wait_for(group).await?)
    }

    pub(crate) fn check_cluster(&self) -> Result<(), granary_types::Error> {
        self.catalog.borrow().check_cluster()?;
        self.catalog.borrow().check_restored()?;
        self.warehouse.owner().map(drop).map_err(|error| granary_types::Error::new(error.kind(), error.to_string()))
    }

    /// Checks that the caller may make a call now, and takes a permit for the call.
    pub(crate) fn admit(&self, method: Method, caller: &Caller) -> Result<Permit, Status> {
        self.check_cluster().map_err(|error| status_of(&error))?;
        let permits = match method {
            Method::Query(_) => {
                caller.authorize(Action::RunQuery, Resource::Cluster).map_err(|error| status_of(&error))?;
                &self.query_permits
            }
            Method::Metadata(_) => &self.metadata_permits,
        };
        let running =
            matches!(method, Method::Query(_)).then(|| caller.start_query()).transpose().map_err(|error| {
                self.metrics.calls.with_label_values(&[method.name(), "throttled"]).inc();
                status_of(&error)
            })?;
        let mut permit =
            self.take_permit(method.name(), permits, Holder::of(caller)).map_err(|error| status_of(&error))?;
        permit.attach(running);
        Ok(permit)
    }

    /// Takes a permit unless the process is short of memory, and counts a refusal.
    pub(crate) fn take_permit(
        &self,
        method: &str,
        permits: &Permits,
        holder: Holder,
    ) -> Result<Permit, granary_types::Error> {
        let permit = if self.settings.memory.pressure() == MemoryPressure::Critical {
            Err(granary_types::Error::new(ErrorKind::Overloaded, "the query service is short of memory"))
        } else {
            permits.try_acquire_for(holder)
        };
        permit.inspect_err(|_| self.metrics.calls.with_label_values(&[method, "overloaded"]).inc())
    }

    /// Starts a query and returns the stream of its response.
    ///
    /// `query` receives the sending side of the stream. A query that is cancelled ends when it next waits for something
    /// or produces a batch ([`Cancellation`]), and keeps its permit until then.
    pub(crate) fn start(
        self: &Arc<Self>,
        method: Method,
        metadata: &MetadataMap,
        caller: Caller,
        query: impl FnOnce(Arc<Self>, Caller, Cancellation, ResponseSender) -> QueryFuture,
    ) -> Result<ResponseStream, Status> {
        let (permit, method) = (self.admit(method, &caller)?, method.name());
        let timeout = self.settings.query_time_max.min(call_timeout(metadata).unwrap_or(Duration::MAX));
        let of_response =
            self.take_permit(method, &self.response_permits, Holder::of(&caller)).map_err(|error| status_of(&error))?;
        let (sender, detector, stream) = response_queue::open(self.settings.messages_waiting_max.max(1), of_response);
        let cancellation = Cancellation::default();
        let response = ResponseSender::new(sender.clone(), self.settings.message_bytes_max, timeout);
        let query = query(Arc::clone(self), caller.clone(), cancellation.clone(), response);
        let query = Box::pin(detector.watch(self.runtime.clone(), self.settings.stall_timeout, query));
        let to_item = |error| Err(status_of(&granary_types::Error::from(error)));
        self.spawn_query(
            QueryContext { method, caller, permit: Some(permit), timeout, cancellation, sender },
            query,
            to_item,
        );
        Ok(stream)
    }

    /// Runs a call with one response under the limits of a query.
    pub(crate) async fn call<T: Send + 'static>(
        self: &Arc<Self>,
        method: Method,
        metadata: &MetadataMap,
        caller: Caller,
        call: impl FnOnce(Arc<Self>, Caller) -> BoxFuture<'static, Result<T, Error>>,
    ) -> Result<Response<T>, Status> {
        let (permit, method) = (self.admit(method, &caller)?, method.name());
        let timeout = self.settings.query_time_max.min(call_timeout(metadata).unwrap_or(Duration::MAX));
        let (sender, mut receiver) = mpsc::channel(1);
        let (call, cancellation) = (call(Arc::clone(self), caller.clone()), Cancellation::default());
        let context =
            QueryContext { method, caller, permit: Some(permit), timeout, cancellation, sender: sender.clone() };
        let call = Box::pin(async move {
            // It fails if the client has disconnected.
            let _ = sender.send(Ok(call.await?)).await;
            Ok(Outcome::Completed)
        });
        self.spawn_query(context, call, Err);
        let result = receiver.recv().await.unwrap_or(Err(Error::Panicked));
        // The channel closes when the call has ended, so that the permit is free for the client's next call.
        receiver.recv().await;
        result.map(Response::new).map_err(|error| status_of(&error.into()))
    }

    /// The runtime for queries, or the service's own if the settings have none.
    pub(crate) fn query_runtime(&self) -> Runtime {
        self.settings
            .tokio_runtime
            .clone()
            .map_or_else(|| self.runtime.clone(), |tokio_runtime| self.runtime.on_runtime(tokio_runtime))
    }

    /// Runs a query on the runtime for queries, and a second task on the service's own that cancels it if necessary. If
    /// the query fails, `to_item` converts the error to the last item of the stream.
    pub(crate) fn spawn_query<M: Send + 'static>(
        self: &Arc<Self>,
        context: QueryContext<M>,
        query: QueryFuture,
        to_item: fn(Error) -> M,
    ) {
        let QueryContext { method, caller, permit, timeout, cancellation, sender } = context;
        let (result_sender, result) = oneshot::channel();
        let of_query = permit.as_ref().filter(|permit| permit.is_of(&self.query_permits));
        let (preemption, is_subscription) =
            (of_query.map(|it| Arc::clone(&it.preemption)).unwrap_or_default(), permit.is_none());
        let gauge = if is_subscription { &self.metrics.subscriptions } else { &self.metrics.running };
        let call = ActiveCall::new(gauge, permit);
        let query = cancellation.scope(query);
        let query = async move {
            let result = query.await;
            drop(call);
            // The receiver is gone if the query was cancelled.
            let _ = result_sender.send(result);
        };
        let trace = self.runtime.trace(Origin::current()).named(Operation::QUERY, method);
        let query = self.query_runtime().spawn(TaskKind::Request, "query", trace.context().scope(query));
        let inner = Arc::clone(self);
        let watch = async move {
            let began = inner.runtime.instant();
            let result = tokio::select! {
                biased;
                result = result => result.unwrap_or(Err(Error::Panicked)),
                () = sender.closed() => Ok(Outcome::Disconnected),
                () = inner.runtime.sleep(timeout) => Err(Error::DeadlinePassed),
                () = preemption.notified() => Err(Error::Preempted),
                error = caller.revoked() => Err(error.into()),
                () = inner.runtime.shutdown_begun() => Err(Error::ShuttingDown),
            };
            cancellation.cancel();
            query.abort();
            if !is_subscription {
                inner.metrics.seconds.with_label_values(&[method]).observe(began.elapsed().as_secs_f64());
            }
            inner.metrics.calls.with_label_values(&[method, outcome_label(&result)]).inc();
            trace.end(outcome_label(&result));
            if let Err(error) = result {
                tracing::debug!(method, %error, "query failed");
                let error = match error {
                    Error::Query(_) => Box::pin(inner.explain_missing_file(error.into(), "query")).await.into(),
                    other => other,
                };
                // Fails if the client has disconnected.
                let _ = sender.send(to_item(error)).await;
            }
        };
        self.runtime.spawn(TaskKind::Request, "query watch", watch);
    }

    /// Plans a query in Trino's SQL, and sends first its schema and then its rows.
    fn trino(
        self: Arc<Self>,
        caller: Caller,
        query: TrinoQuery,
        cancellation: Cancellation,
        schema_sender: oneshot::Sender<SchemaRef>,
        rows: mpsc::Sender<Result<RecordBatch, Error>>,
    ) -> QueryFuture {
        Box::pin(async move {
            trace::current().step("plan");
            let forbidden = query.tables.forbidden().await?;
            let run = async |cancellation, forbidden| {
                let catalog = Arc::clone(&self.catalog.borrow());
                let access = GroupAccess::new(&caller, catalog)?;
                let (context, tables) = self.engine.trino_session(access, cancellation, &query, forbidden);
                let rows = long_calls::plan(Box::pin(trino::run(&context, &query.sql, &tables.uses, &|plan| {
                    tables.check_plan(plan)
                })))
                .await;
                rows.inspect(|_| tables.count_uses()).map_err(|error| tables.explain_error(error))
            };
            let version = self.catalog.borrow().version;
            let (mut batches, schema) = match run(cancellation.clone(), forbidden.clone()).await {
                Err(_) if self.update_catalog(version).await => run(cancellation, forbidden).await?,
                result => result?,
            };
            trace::current().step("execute");
            let count = self.metrics.rows.with_label_values(&["trino"]);
            // If the caller is gone, sending the first batch fails.
            let _ = schema_sender.send(schema);
            while let Some(batch) = batches.next().await {
                let batch = batch?;
                count.inc_by(batch.num_rows() as u64);
                trace::count("rows", batch.num_rows() as u64);
                if trace::count_micros("reader_wait_us", rows.send(Ok(batch))).await.is_err() {
                    return Ok(Outcome::Disconnected);
                }
            }
            Ok(Outcome::Completed)
        })
    }

    /// Brings the catalog up to date after a query has failed with this version of it: a table or a column may have
    /// been created a moment ago. Returns whether there is a newer version.
    pub(crate) async fn update_catalog(&self, version: u64) -> bool {
        let synced = self.catalog_sync.run(self.settings.node_call_timeout.min(CATALOG_SYNC_TIMEOUT)).await;
        synced.is_ok() && self.catalog.borrow().version > version
    }

    pub(crate) fn session(&self, caller: &Caller, cancellation: Cancellation) -> Result<Session, Error> {
        let catalog = Arc::clone(&self.catalog.borrow());
        Ok(self.engine.session(GroupAccess::new(caller, catalog)?, cancellation))
    }

    pub(crate) fn sql(
        self: Arc<Self>,
        caller: Caller,
        SqlRequest { sql, no_wait }: SqlRequest,
        cancellation: Cancellation,
        mut response: ResponseSender,
    ) -> QueryFuture {
        Box::pin(async move {
            if !no_wait {
                self.offline_waiter.wait_before_query(&caller, sql.clone(), response.timeout).await?;
            }
            trace::current().step("plan");
            let session = self.session(&caller, cancellation.clone())?;
            let version = session.access().visible().version;
            let mut rows = match session.run(&sql).await {
                Err(_) if self.update_catalog(version).await => self.session(&caller, cancellation)?.run(&sql).await?,
                rows => rows?,
            };
            trace::current().step("execute");
            while let Some(batch) = rows.next().await {
                let batch = batch?;
                // An idle partition of a join returns an empty batch, which would race with the error of another partition.
                if batch.num_rows() > 0 && response.send(&batch).await?.is_err() {
                    return Ok(Outcome::Disconnected);
                }
            }
            let finished = response.finish(rows.schema()).await?;
            Ok(self.count_response("sql", &response, finished))
        })
    }

    fn count_response(
        &self,
        method: &'static str,
        response: &ResponseSender,
        finished: Result<(), Disconnected>,
    ) -> Outcome {
        self.metrics.rows.with_label_values(&[method]).inc_by(response.rows);
        self.metrics.bytes.with_label_values(&[method]).inc_by(response.bytes);
        if finished.is_ok() { Outcome::Completed } else { Outcome::Disconnected }
    }
}

/// A running query. It is boxed by the function that creates it, because the compiler would otherwise prove for each
/// caller again that DataFusion's plans are `Send`, which takes long.
pub(crate) type QueryFuture = BoxFuture<'static, Result<Outcome, Error>>;

/// The outcome as a metric label.
fn outcome_label(result: &Result<Outcome, Error>) -> &'static str {
    match result {
        Ok(Outcome::Completed) => "ok",
        Ok(Outcome::Disconnected) => "cancelled",
        Err(Error::DeadlinePassed) => "timed_out",
        Err(Error::ReaderStalled { .. }) => "stalled",
        Err(Error::Preempted) => "preempted",
        Err(_) => "error",
    }
}

/// Parses the caller's timeout from the `grpc-timeout` header: up to eight digits and a unit.
pub(crate) fn call_timeout(metadata: &MetadataMap) -> Option<Duration> {
    let text = metadata.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let value = u64::from(digits.parse::<u32>().ok()?);
    match unit {
        "H" => Some(Duration::from_secs(value * 3_600)),
        "M" => Some(Duration::from_secs(value * 60)),
        "S" => Some(Duration::from_secs(value)),
        "m" => Some(Duration::from_millis(value)),
        "u" => Some(Duration::from_micros(value)),
        "n" => Some(Duration::from_nanos(value)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_header_must_be_parsed() {
        let of = |text: &'static str| {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", tonic::metadata::MetadataValue::from_static(text));
            call_timeout(&metadata)
        };
        assert_eq!(of("250m"), Some(Duration::from_millis(250)));
        assert_eq!(of("2H"), Some(Duration::from_secs(7_200)));
        for wrong in ["", "m", "5x", "-1S", "99999999999S"] {
            assert_eq!(of(wrong), None, "{wrong:?}");
        }
        assert_eq!(call_timeout(&MetadataMap::new()), None);
    }
}
