//! The consumer service, which keeps a runner for each source of the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_proto::internal::SourceReport;
use granary_proto::v1::Source;
use granary_runtime::TaskKind;
use parking_lot::Mutex;
use prometheus::Registry;
use tokio::task::JoinHandle;

use crate::context::Context;
use crate::kafka::connection::Connections;
use crate::metrics::Metrics;
use crate::runner::Runner;

const INTERVAL: Duration = Duration::from_secs(1);
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// A consumer that has not reached the meta group or a shard's leader for so long gives up its partitions. An election takes much less time.
const CUT_OFF_AFTER: Duration = Duration::from_secs(20);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Reads its share of the partitions of all sources.
#[derive(Debug)]
pub struct Consumer {
    context: Context,
    metrics: Metrics,
    connections: Connections,
    /// Why the connections could not be read again.
    reload_failure: Option<String>,
    runners: Arc<Mutex<Runners>>,
}

/// By the id of a source: its runner, or why it has none.
type Runners = BTreeMap<u32, Result<Running, String>>;

#[derive(Debug)]
struct Running {
    runner: Arc<Runner>,
    task: JoinHandle<()>,
}

impl Consumer {
    /// Reads the connections for the first time, and registers the metrics.
    ///
    /// # Errors
    /// What is wrong with the connections.
    pub fn new(context: Context, registry: &Registry) -> Result<Self, String> {
        let (connections, metrics) =
            ((context.connections)()?, Metrics::register(registry).map_err(|error| error.to_string())?);
        Ok(Self { context, metrics, connections, reload_failure: None, runners: Arc::default() })
    }

    /// Returns a function that says how the consumer is doing with each source.
    pub fn reports(&self) -> impl Fn() -> Vec<SourceReport> + Send + use<> {
        let runners = Arc::clone(&self.runners);
        move || runners.lock().iter().map(|(source, runner)| report(*source, runner)).collect()
    }

    /// Runs until the runtime shuts down, and then leaves the consumer groups.
    pub async fn run(mut self) {
        let (context, runners) = (self.context.clone(), Arc::clone(&self.runners));
        tokio::select! {
            () = self.follow_catalog() => {}
            () = watch_cluster(&context, &runners) => {}
        }
        let runners = std::mem::take(&mut *self.runners.lock());
        futures::future::join_all(runners.into_values().flatten().map(Running::stop).collect::<Vec<_>>()).await;
    }

    async fn follow_catalog(&mut self) {
        let (runtime, mut catalog) = (self.context.runtime.clone(), self.context.catalog.clone());
        let mut next_reload = runtime.instant() + RELOAD_INTERVAL;
        while !runtime.is_shutting_down() {
            if runtime.instant() >= next_reload {
                next_reload = runtime.instant() + RELOAD_INTERVAL;
                self.reload_connections();
            }
            let view = Arc::clone(&catalog.borrow_and_update());
            self.follow(&view);
            tokio::select! {
                Ok(()) = catalog.changed() => {}
                _ = runtime.sleep_or_shutdown(INTERVAL) => {}
            }
        }
    }

    fn reload_connections(&mut self) {
        let loaded = (self.context.connections)();
        self.metrics.reload_failed.set(loaded.is_err().into());
        self.reload_failure = loaded.as_ref().err().cloned();
        match loaded {
            Ok(connections) => self.connections = connections,
            Err(reason) => tracing::warn!(reason, "the connections cannot be read, so the earlier connections stay"),
        }
    }

    /// Starts and stops runners, and measures them.
    fn follow(&self, catalog: &CatalogView) {
        let (mut runners, mut measured) = (self.runners.lock(), Vec::new());
        let mut earlier = std::mem::take(&mut *runners);
        for source in catalog.sources() {
            let runner = self.runner_for(source, earlier.remove(&source.id).and_then(Result::ok));
            measured.push((
                &**source,
                report(source.id, &runner),
                runner.as_ref().map_or(0, |it| it.runner.buffered_bytes()),
            ));
            runners.insert(source.id, runner);
        }
        self.metrics.set(measured);
    }

    /// Keeps the runner of a source, unless the source's connection has changed.
    fn runner_for(&self, source: &Source, running: Option<Running>) -> Result<Running, String> {
        let name = &source.definition().connection;
        let connection = self.connections.get(name).ok_or_else(|| match &self.reload_failure {
            Some(reason) => {
                format!("the connection {name:?} is not known, and kafka.connections cannot be read: {reason}")
            }
            None => format!("kafka.connections has no connection {name:?}"),
        })?;
        if let Some(running) = running.filter(|it| it.runner.connection == *connection && !it.task.is_finished()) {
            return Ok(running);
        }
        let runner =
            Arc::new(Runner::join(&self.context, &self.metrics, source, connection).map_err(|error| error.message)?);
        let of_task = Arc::clone(&runner);
        Ok(Running {
            runner,
            task: self.context.runtime.spawn(TaskKind::Request, "source", async move { of_task.run().await }),
        })
    }
}

/// Keeps the consumer out of its consumer groups while it is cut off from the cluster or from a part of it. Kafka would leave the
/// partitions with a consumer that only reaches the brokers. Never returns.
async fn watch_cluster(context: &Context, runners: &Mutex<Runners>) {
    let (mut reached_at, mut was_cut_off) = (context.runtime.instant(), false);
    loop {
        let is_idle = runners.lock().is_empty();
        let failure = if is_idle { None } else { context.router.check_connectivity().await.err() };
        if failure.is_none() {
            reached_at = context.runtime.instant();
        }
        let reason = failure.filter(|_| reached_at.elapsed() > CUT_OFF_AFTER);
        if let Some(reason) = reason.as_ref().filter(|_| !was_cut_off) {
            tracing::warn!(%reason, "this consumer is cut off, and leaves its partitions to other consumers");
        }
        runners.lock().values().flatten().for_each(|it| it.runner.member.stay_out(reason.clone()));
        was_cut_off = reason.is_some();
        context.runtime.sleep(PROBE_INTERVAL).await;
    }
}

fn report(source: u32, runner: &Result<Running, String>) -> SourceReport {
    match runner {
        Ok(running) => running.runner.report(),
        Err(problem) => SourceReport { source, problem: problem.clone(), ..SourceReport::default() },
    }
}

impl Running {
    async fn stop(self) {
        self.task.abort();
        self.runner.member.leave().await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}
