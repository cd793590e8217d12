//! What all joins of a query service share: their limits, their workers and their metrics.

use granary_runtime::Runtime;
use granary_types::{ApiError, EventTime};

use super::distributed::Workers;
use crate::Settings;
use crate::expressions::Planner;
use crate::metrics::Metrics;

/// The environment in which joins run.
#[derive(Debug)]
pub(crate) struct JoinEnvironment {
    runtime: Runtime,
    pub(super) workers: Workers,
    /// The most memory of the joins of one query. The rest is for the query of the spine, and for other queries.
    pub(super) budget_bytes: usize,
    /// The most that they write to temporary files at a time.
    pub(super) spill_budget_bytes: usize,
    /// The most feature groups of the joins of one query.
    pub(super) groups_max: usize,
    pub(super) metrics: Metrics,
    pub(super) planner: Planner,
}

impl JoinEnvironment {
    pub(crate) fn new(
        runtime: Runtime,
        cluster: granary_transport::OwnCluster,
        settings: &Settings,
        metrics: Metrics,
    ) -> Self {
        Self {
            workers: Workers::new(&runtime, cluster, settings.workers.clone(), metrics.distributed_scans.clone()),
            budget_bytes: settings.memory_bytes_max / 2,
            spill_budget_bytes: usize::try_from(settings.spill_bytes_max / 2).unwrap_or(usize::MAX),
            groups_max: settings.joins_max,
            planner: Planner::default(),
            runtime,
            metrics,
        }
    }

    pub(super) fn now(&self) -> Result<EventTime, ApiError> {
        EventTime::from_nanos(self.runtime.now_nanos().into())
    }
}
