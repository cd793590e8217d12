//! Distributed joins: several query services each scan a share of a history, through `datafusion-distributed`
//! (`docs/internals/adr/0031-distributed-joins.md`).
//!
//! The plan is a [`PartialJoinExec`] below a network boundary. If a worker fails, the plan runs again on those that still
//! respond, and at last the coordinator scans the history itself.

mod operator;

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use datafusion::error::{DataFusionError, Result as PlanResult};
use datafusion::execution::object_store::DefaultObjectStoreRegistry;
use datafusion::execution::object_store::{ObjectStoreRegistry, ObjectStoreUrl};
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion_distributed::grpc::{BoxCloneSyncChannel, create_worker_client};
use datafusion_distributed::{
    ChannelResolver, DistributedExt, GetWorkerInfoRequest, SessionStateBuilderExt, Worker, WorkerChannel,
    WorkerQueryContext, WorkerResolver,
};
use futures::StreamExt;
use futures::future::join_all;
use granary_offline_store::OptimizeScope;
use granary_runtime::Runtime;
use granary_transport::{ChannelPool, OwnCluster};
use prometheus::IntCounterVec;
use tonic::Status;
use tower::ServiceExt;
use url::Url;

pub(crate) use self::operator::PartialJoinRunner;
use self::operator::{PartialJoinCodec, PartialJoinExec, PartialJoinTable};
use super::history::History;
use super::partial;
use super::spine::Spine;
use crate::Error;

/// How often a scan is tried on workers.
const ATTEMPTS: usize = 2;
/// Each worker gets the whole block and may return an event for each row, so a shorter history is scanned locally.
const EVENTS_PER_ROW_MIN: u64 = 4;
/// The most workers of one scan.
const WORKERS_MAX: usize = 64;
/// How long a worker may take to say that it is there.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The query services that share joins.
#[derive(Debug)]
pub(crate) struct Workers {
    addresses: Vec<String>,
    channels: Channels,
    /// Scans on workers, by outcome.
    scans: IntCounterVec,
}

impl Workers {
    pub(crate) fn new(runtime: &Runtime, cluster: OwnCluster, addresses: Vec<String>, scans: IntCounterVec) -> Self {
        let channels = Channels(Arc::new(ChannelPool::new(runtime, granary_transport::Settings::default(), cluster)));
        // Shown from the beginning on, so that the first failure is seen as an increase.
        for outcome in ["ok", "failed"] {
            scans.with_label_values(&[outcome]).inc_by(0);
        }
        Self { addresses, channels, scans }
    }

    /// Gives `push` at least all events of a history that are the newest for a row of the spine. Returns `false` if it
    /// has not, and the caller must scan the history.
    ///
    /// # Errors
    /// Those of `push`.
    pub(super) async fn scan(
        &self,
        history: &History,
        spine: &Spine,
        push: &mut (dyn FnMut(&RecordBatch) -> Result<(), Error> + Send),
    ) -> Result<bool, Error> {
        let Some(table) = history.version.as_ref().filter(|_| !self.addresses.is_empty()) else { return Ok(false) };
        // A worker returns one event for each row of the spine, and the features of a patched record have several.
        if history.spec.patched.is_some() {
            return Ok(false);
        }
        let size = table.plan_optimize(OptimizeScope::SmallFiles)?;
        if size.table_rows < EVENTS_PER_ROW_MIN * spine.row_count() as u64 {
            return Ok(false);
        }
        let operator = Arc::new(PartialJoinExec::new(partial::describe(history, table, spine)?)?);
        for _ in 0..ATTEMPTS {
            let mut urls = self.responding().await;
            urls.truncate(size.table_files);
            if urls.len() < 2 {
                break;
            }
            let mut unfinished = urls.len();
            let failure = match self.start(Arc::clone(&operator), urls).await {
                Ok(mut batches) => loop {
                    match batches.next().await {
                        Some(Ok(batch)) => {
                            unfinished -= partial::ended_shares(&batch);
                            push(&batch)?;
                        }
                        Some(Err(error)) => break Some(error),
                        None => {
                            break (unfinished > 0)
                                .then(|| DataFusionError::Execution("a share is incomplete".to_owned()));
                        }
                    }
                },
                Err(error) => Some(error),
            };
            self.scans.with_label_values(&[if failure.is_none() { "ok" } else { "failed" }]).inc();
            let Some(error) = failure else { return Ok(true) };
            tracing::warn!(%error, group = table.group().name, "scan on workers failed and is repeated");
        }
        Ok(false)
    }

    /// The URLs of the workers that respond now.
    async fn responding(&self) -> Vec<Url> {
        let mut urls = Vec::new();
        for address in &self.addresses {
            match tokio::net::lookup_host(address).await {
                Ok(found) => urls.extend(found.filter_map(|address| Url::parse(&format!("http://{address}")).ok())),
                Err(error) => tracing::debug!(%error, address, "look up workers"),
            }
        }
        urls.sort();
        urls.dedup();
        urls.truncate(WORKERS_MAX);
        let probe = async |url: Url| {
            let mut client = self.channels.get_worker_client_for_url(&url).await.ok()?;
            tokio::time::timeout(PROBE_TIMEOUT, client.get_worker_info(GetWorkerInfoRequest {})).await.ok()?.ok()?;
            Some(url)
        };
        join_all(urls.into_iter().map(probe)).await.into_iter().flatten().collect()
    }

    async fn start(&self, operator: Arc<PartialJoinExec>, urls: Vec<Url>) -> PlanResult<SendableRecordBatchStream> {
        let tasks = urls.len();
        let state = SessionStateBuilder::new()
            .with_config(SessionConfig::new().with_target_partitions(1))
            // The plan is final as the table gives it.
            .with_physical_optimizer_rules(Vec::new())
            .with_distributed_worker_resolver(Urls(urls))
            .with_distributed_channel_resolver(self.channels.clone())
            .with_distributed_planner()
            .with_distributed_user_codec(PartialJoinCodec)
            .with_distributed_metrics_collection(false)?
            .build();
        let table = Arc::new(PartialJoinTable { operator, tasks });
        SessionContext::new_with_state(state).read_table(table)?.execute_stream().await
    }
}

/// A worker that runs partial joins with `runner`. Its plans can read no files by themselves.
pub(crate) fn worker(runner: Arc<dyn PartialJoinRunner>) -> PlanResult<Worker> {
    let stores = DefaultObjectStoreRegistry::new();
    stores.deregister_store(ObjectStoreUrl::local_filesystem().as_ref())?;
    let environment = RuntimeEnvBuilder::new().with_object_store_registry(Arc::new(stores)).build_arc()?;
    let session = move |context: WorkerQueryContext| {
        let mut state = context.builder.with_distributed_user_codec(PartialJoinCodec).build();
        state.config_mut().set_extension(Arc::new(Arc::clone(&runner)));
        std::future::ready(Ok(state))
    };
    Ok(Worker::from_session_builder(session).with_runtime_env(environment))
}

struct Urls(Vec<Url>);

impl WorkerResolver for Urls {
    fn get_urls(&self) -> PlanResult<Vec<Url>> {
        Ok(self.0.clone())
    }
}

/// Connects to workers with the credentials of Granary's processes.
#[derive(Debug, Clone)]
struct Channels(Arc<ChannelPool>);

#[tonic::async_trait]
impl ChannelResolver for Channels {
    async fn get_worker_client_for_url(&self, url: &Url) -> PlanResult<Box<dyn WorkerChannel>> {
        // Not from the pool, because the addresses of pods change all the time.
        let channel = self.0.new_channel(url.authority()).map_err(|error| DataFusionError::External(error.into()))?;
        // The library only takes tonic's own errors, which nobody else can create.
        let call = tower::service_fn(move |request| {
            let response = channel.clone().oneshot(request);
            async { Ok(response.await.unwrap_or_else(|error| Status::unavailable(error.to_string()).into_http())) }
        });
        Ok(create_worker_client(BoxCloneSyncChannel::new(call)))
    }
}
