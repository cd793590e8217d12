//! The reporter, which tells all nodes at intervals how this process is doing, for `granary status`.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use granary_catalog::CatalogView;
use granary_catalog::watch::own_cluster;
use granary_encryption::WrappingKeys;
use granary_jobs::JobService;
use granary_proto::internal::node_health_client::NodeHealthClient;
use granary_proto::internal::{ProcessProblem, ProcessReport, RequestCounts};
use granary_runtime::{MemoryPressure, MemoryUse, Runtime, TaskKind};
use granary_store::disk::disk_space;
use granary_transport::{Channel, ChannelPool};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use tonic::Code;

use crate::host::hostname;

const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
/// When no node has received so many reports in a row, a router sends its clients away, and then counts as cut off.
const DISCONNECT_AFTER_REPORTS: u32 = 2;
const CUT_OFF_AFTER_REPORTS: u32 = 5;
/// The interval after a report that no node has received.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A report has the requests of so many intervals.
const COUNTED_INTERVALS: usize = 3;
/// A router is overloaded if it has shed requests in half of so many seconds. One slow moment causes three seconds of shedding.
const SHEDDING_SECONDS: usize = 10;
/// A disk is almost full if less than this, and less than a tenth, is free. The alert warns earlier.
const DISK_FREE_BYTES_MIN: i64 = 1 << 30;
/// The threads of queries count as blocked if a new task has not begun after this time.
const BLOCKED_AFTER: Duration = Duration::from_secs(15);
const NAMED_VIEWS_MAX: usize = 3;

type Source = Box<dyn FnMut(&mut ProcessReport) + Send>;

/// The sources of the reports of a process. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Reporter {
    sources: Arc<Mutex<Vec<Source>>>,
    /// Ends the pause before the next report.
    report_now: Arc<Notify>,
    /// How many of the last reports no node has received.
    lost_reports: watch::Sender<u32>,
    /// Whether a report has said that the process is stopping.
    has_announced_stop: watch::Sender<bool>,
}

impl Reporter {
    /// Adds a function that fills its part of each report. The function must not block.
    pub(crate) fn add(&self, source: impl FnMut(&mut ProcessReport) + Send + 'static) {
        self.sources.lock().push(Box::new(source));
    }

    /// Reports the recent requests of a router.
    pub(super) fn add_router(&self, router: &granary_router::Router) {
        self.add_load_shedding(router.clone());
        let (router, mut history) =
            (router.clone(), VecDeque::<Vec<RequestCounts>>::from(vec![Vec::new(); COUNTED_INTERVALS]));
        self.add(move |report| {
            report.requests = router.request_counts();
            history.push_back(report.requests.clone());
            for earlier in history.pop_front().unwrap_or_default() {
                if let Some(counts) = report.requests.iter_mut().find(|it| it.operation == earlier.operation) {
                    counts.total -= earlier.total;
                    counts.failed -= earlier.failed;
                }
            }
            report.requests.retain(|counts| counts.total > 0);
        });
    }

    /// Reports a problem while the router keeps shedding requests.
    fn add_load_shedding(&self, router: granary_router::Router) {
        let (history, runtime) = (Arc::new(Mutex::new(SheddingHistory::default())), router.runtime().clone());
        let (sampled, report_now) = (Arc::clone(&history), Arc::clone(&self.report_now));
        runtime.spawn_until_shutdown("shedding-history", async move {
            while !router.runtime().sleep_or_shutdown(Duration::from_secs(1)).await {
                let mut history = sampled.lock();
                let was_overloaded = history.is_overloaded();
                history.end_second(router.shed_requests());
                if history.is_overloaded() && !was_overloaded {
                    report_now.notify_one();
                }
            }
        });
        self.add(move |report| {
            report.problems.extend(history.lock().is_overloaded().then(|| ProcessProblem {
                what: "overloaded, so bulk work and the heaviest callers are throttled".to_owned(),
                action:
                    "find the heaviest callers with `granary quota usage`, and set quotas or add capacity".to_owned(),
            }));
        });
    }

    /// Reports a problem while views lag on `node`.
    pub(super) fn add_views(&self, node: &Arc<granary_node::Node>) {
        let node = Arc::downgrade(node);
        self.add(move |report| report.problems.extend(node.upgrade().and_then(|node| node.diagnose_views())));
    }

    /// Reports a problem while the runs of scheduled views fail. The reason may quote values, so the report does not have it.
    pub(super) fn add_scheduled_views(&self, jobs: JobService) {
        self.add(move |report| {
            let views = jobs.failing_views();
            let Some(first) = views.first() else { return };
            let named = views[..views.len().min(NAMED_VIEWS_MAX)].join(",");
            report.problems.push(ProcessProblem {
                what: format!("the runs of scheduled views fail, so models get old values: views={} first={named}", views.len()),
                action: format!(
                    "read the reason with `granary feature-view runs {first}`: see docs/operations/runbooks/GranaryScheduledViewLate.md"
                ),
            });
        });
    }

    /// Reports a problem while the process refuses work for lack of memory.
    pub(super) fn add_memory(&self, memory: MemoryUse) {
        self.add(move |report| {
            report.problems.extend((memory.pressure() == MemoryPressure::Critical).then(|| ProcessProblem {
                what: format!("short of memory, so requests are refused: limit_mib={}", memory.limit_bytes() >> 20),
                action: "raise the memory limit, or add processes of this role".to_owned(),
            }));
        });
    }

    /// Reports a problem while no task can begin on the threads of `queries`.
    pub(super) fn add_query_threads(&self, queries: Runtime) {
        let probe = ThreadProbe::default();
        self.add(move |report| {
            let waited = probe.waited(&queries, queries.instant());
            report.problems.extend((waited >= BLOCKED_AFTER).then(|| ProcessProblem {
                what: format!("all threads for queries are busy, so no query begins: seconds={}", waited.as_secs()),
                action: "find the principal with running queries in `granary quota usage`, and restart the process if they do not end"
                    .to_owned(),
            }));
        });
    }

    /// Reports a problem while a query service lacks a wrapping key that the cluster uses.
    pub(super) fn add_missing_key(&self, keys: WrappingKeys, catalog: watch::Receiver<Arc<CatalogView>>) {
        self.add(move |report| {
            let catalog = Arc::clone(&catalog.borrow());
            let what = if keys.is_configured() {
                let mut of_backup = catalog.backup().into_iter().flat_map(|backup| &backup.wrapping_keys);
                of_backup.find(|name| keys.lacks_file_key(name)).map(|name| format!("lacks the wrapping key {name}"))
            } else {
                catalog.has_wrapping_key().then(|| "has no wrapping key".to_owned())
            };
            report.problems.extend(what.map(|what| ProcessProblem {
                what: format!("{what}, so its purges and drops fail"),
                action: "set encryption.key_file or encryption.kms_key_id as for the nodes".to_owned(),
            }));
        });
    }

    /// Reports a problem while the disk with `directory` is almost full.
    pub(super) fn add_disk(&self, directory: PathBuf) {
        self.add(move |report| {
            let space = disk_space(&directory).filter(|(size, free)| *free < DISK_FREE_BYTES_MIN.min(size / 10));
            report.problems.extend(space.map(|(size, free)| {
                ProcessProblem {
                    what: format!("the disk is almost full: free_mib={} size_mib={}", free >> 20, size >> 20),
                    action: "grow the volume before the node exits: see docs/operations/runbooks/GranaryDiskFilling.md"
                        .to_owned(),
                }
            }));
        });
    }

    /// Whether the last reports have reached no node. A router then serves nothing, and must leave its load balancer.
    pub(super) fn is_cut_off(&self) -> bool {
        *self.lost_reports.borrow() >= CUT_OFF_AFTER_REPORTS
    }

    /// Waits until a further report has reached no node, so that clients should try another router.
    pub(super) async fn clients_should_leave(&self) {
        let mut lost = self.lost_reports.subscribe();
        while lost.changed().await.is_ok() && *lost.borrow() < DISCONNECT_AFTER_REPORTS {}
    }

    /// Tells the nodes that the process stops on purpose, so that `granary status` does not miss the process.
    pub(super) async fn announce_stop(&self) {
        self.add(|report| report.is_stopping = true);
        self.report_now.notify_one();
        timeout(TIMEOUT, self.has_announced_stop.subscribe().wait_for(|it| *it)).await.ok();
    }

    /// Reports to the nodes of `catalog` until the process stops.
    pub(super) fn start(&self, role: &str, runtime: &Runtime, catalog: watch::Receiver<Arc<CatalogView>>) {
        self.start_with_interval(role, INTERVAL, runtime, catalog);
    }

    pub(super) fn start_with_interval(
        &self,
        role: &str,
        interval: Duration,
        runtime: &Runtime,
        catalog: watch::Receiver<Arc<CatalogView>>,
    ) {
        let empty = ProcessReport {
            id: runtime.random_id() as u64,
            role: role.to_owned(),
            name: hostname(),
            ..Default::default()
        };
        runtime.spawn_until_shutdown("reporter", self.clone().run(empty, interval, runtime.clone(), catalog));
    }

    async fn run(
        self,
        empty: ProcessReport,
        interval: Duration,
        runtime: Runtime,
        mut catalog: watch::Receiver<Arc<CatalogView>>,
    ) {
        let channels = ChannelPool::new(&runtime, granary_transport::Settings::default(), own_cluster(&catalog));
        let began = runtime.instant();
        while catalog.wait_for(|view| !view.nodes().is_empty()).await.is_ok() {
            let (view, mut report) = (Arc::clone(&catalog.borrow()), empty.clone());
            report.uptime_ms = (runtime.instant() - began).as_millis() as u64;
            self.sources.lock().iter_mut().for_each(|source| source(&mut report));
            let mut calls = Vec::new();
            for node in view.nodes() {
                calls.extend(channels.get(&node.address).ok().map(|channel| send(channel, report.clone())));
            }
            let (sent_at, is_received) = (runtime.instant(), join_all(calls).await.contains(&true));
            self.lost_reports.send_if_modified(|lost| {
                *lost = if is_received { 0 } else { lost.saturating_add(1) };
                !is_received
            });
            self.has_announced_stop.send_replace(report.is_stopping);
            let next_at = sent_at + if is_received { interval } else { RETRY_INTERVAL };
            tokio::time::timeout_at(next_at, self.report_now.notified()).await.ok();
        }
    }
}

/// Since when a task has been waiting for a thread.
#[derive(Default)]
struct ThreadProbe(Arc<Mutex<Option<Instant>>>);

impl ThreadProbe {
    /// How long the last task has waited. Starts another task if the last task has run.
    fn waited(&self, threads: &Runtime, now: Instant) -> Duration {
        let (since, of_task) = (*self.0.lock(), Arc::clone(&self.0));
        if since.is_none() {
            *self.0.lock() = Some(now);
            threads.spawn(TaskKind::Request, "thread probe", async move { *of_task.lock() = None });
        }
        now - since.unwrap_or(now)
    }
}

/// In which of the last seconds a router has shed requests.
#[derive(Default)]
struct SheddingHistory {
    total: u64,
    has_shed: [bool; SHEDDING_SECONDS],
}

impl SheddingHistory {
    fn end_second(&mut self, total: u64) {
        self.has_shed.rotate_right(1);
        self.has_shed[0] = total > std::mem::replace(&mut self.total, total);
    }

    fn is_overloaded(&self) -> bool {
        self.has_shed.iter().filter(|has_shed| **has_shed).count() >= SHEDDING_SECONDS / 2
    }
}

/// Returns whether the node has responded. The next report replaces a report that is lost.
async fn send(node: Channel, report: ProcessReport) -> bool {
    match timeout(TIMEOUT, NodeHealthClient::new(node).report_process(report)).await {
        Ok(Ok(_)) => true,
        // A node may have no room for the report.
        Ok(Err(status)) => status.code() == Code::ResourceExhausted,
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_probe_waits_until_a_thread_is_free() {
        // The test has the only thread, until it yields.
        let (threads, probe) = (Runtime::system(), ThreadProbe::default());
        let waited = |seconds| probe.waited(&threads, threads.instant() + Duration::from_secs(seconds)).as_secs();
        assert_eq!([0, 5, 20].map(waited), [0, 5, 20]);
        tokio::task::yield_now().await;
        assert_eq!(waited(25), 0);
    }

    #[test]
    fn five_seconds_of_shedding_are_an_overload_and_a_busy_moment_is_not() {
        let mut history = SheddingHistory::default();
        let mut after = |totals: &[u64]| {
            for total in totals {
                history.end_second(*total);
            }
            history.is_overloaded()
        };
        assert!(!after(&[1_000, 2_000, 3_000, 4_000, 4_000]));
        assert!(after(&[4_001]));
        assert!(!after(&[4_001; 5]));
    }
}
