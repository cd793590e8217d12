//! The reporter, which tells all nodes at intervals how this process is doing, for `granary status`.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use granary_catalog::CatalogView;
use granary_catalog::watch::own_cluster;
use granary_proto::internal::node_health_client::NodeHealthClient;
use granary_proto::internal::{ProcessProblem, ProcessReport, RequestCounts};
use granary_runtime::{MemoryPressure, MemoryUse, Runtime};
use granary_store::disk::disk_space;
use granary_transport::{Channel, ChannelPool};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tonic::Code;

use crate::host::hostname;

/// The role in the reports about sources, which a consumer sends beside the reports of its process, and more often.
pub const SOURCE_REPORTS: &str = "sources";

const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
/// When no node has received so many reports in a row, a router sends its clients away, and then counts as cut off.
const DISCONNECT_AFTER_REPORTS: u32 = 2;
/// The same for the checks that have found no majority.
const DISCONNECT_AFTER_CHECKS: u32 = 3;
const CUT_OFF_AFTER_REPORTS: u32 = 5;
/// The interval after a report that no node has received.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A report has the requests of so many intervals.
const COUNTED_INTERVALS: usize = 3;
/// A router is overloaded if it has shed requests in half of so many seconds. One slow moment causes three seconds of shedding.
const SHEDDING_SECONDS: usize = 10;
/// A disk is almost full if less than this, and less than a tenth, is free. The alert warns earlier.
const DISK_FREE_BYTES_MIN: i64 = 1 << 30;

type Source = Box<dyn FnMut(&mut ProcessReport) + Send>;

/// The sources of the reports of a process. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Reporter {
    sources: Arc<Mutex<Vec<Source>>>,
    /// Ends the pause before the next report.
    report_now: Arc<Notify>,
    /// How many of the last reports no node has received.
    lost_reports: watch::Sender<u32>,
    /// For the public port of a router: whether it is cut off from the majority. It is set again twice a second while that holds.
    lacks_majority: Option<watch::Receiver<bool>>,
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

    /// Reports a problem while the process refuses work for lack of memory.
    pub(super) fn add_memory(&self, memory: MemoryUse) {
        self.add(move |report| {
            report.problems.extend((memory.pressure() == MemoryPressure::Critical).then(|| ProcessProblem {
                what: format!("short of memory, so requests are refused: limit_mib={}", memory.limit_bytes() >> 20),
                action: "raise the memory limit, or add processes of this role".to_owned(),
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

    pub(super) fn send_clients_away_while(&mut self, lacks_majority: watch::Receiver<bool>) {
        self.lacks_majority = Some(lacks_majority);
    }

    /// Waits until a further report has reached no node, or the majority is found missing again, so that clients should try
    /// another router.
    pub(super) async fn clients_should_leave(&self) {
        let (mut lost, lacks_majority) = (self.lost_reports.subscribe(), self.lacks_majority.clone());
        let reaches_none = async { while lost.changed().await.is_ok() && *lost.borrow() < DISCONNECT_AFTER_REPORTS {} };
        let reaches_few = async {
            let mut lacks = lacks_majority?;
            lacks.mark_unchanged();
            // Several times, so that a new connection has sent its request.
            let mut times = 0;
            while times < DISCONNECT_AFTER_CHECKS {
                lacks.changed().await.ok()?;
                times = if *lacks.borrow() { times + 1 } else { 0 };
            }
            Some(())
        };
        tokio::select! {
            () = reaches_none => {}
            Some(()) = reaches_few => {}
        }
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
