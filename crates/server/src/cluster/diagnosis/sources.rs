//! Sources that are stopped, wait, or fall behind.

use granary_catalog::source_status;
use granary_proto::v1::SourceStatus;

use super::Problem;
use crate::cluster::ClusterState;

const LAG_MS_MAX: u64 = 60_000;

impl ClusterState {
    /// The status of each source, by name.
    pub fn sources(&self) -> Vec<SourceStatus> {
        self.catalog.sources.iter().map(|source| source_status(source, &self.processes)).collect()
    }

    pub(super) fn source_problems(&self) -> Vec<Problem> {
        let problem = |(name, status): (&String, SourceStatus)| {
            let (what, runbook) = match (status.state.as_str(), status.lag_messages.zip(status.lag_ms)) {
                (SourceStatus::STOPPED, _) => (format!("is stopped: {}", status.problem), "GranarySourceStopped"),
                (SourceStatus::WAITING, _) => (format!("waits: {}", status.problem), "GranarySourceLagging"),
                (SourceStatus::RUNNING, Some((messages, lag_ms @ LAG_MS_MAX..))) => (
                    format!("falls behind: lag_messages={messages} lag_seconds={}", lag_ms / 1_000),
                    "GranarySourceLagging",
                ),
                _ => return None,
            };
            Some(Problem::new(
                format!("the source {name} {what}"),
                &format!("see docs/operations/runbooks/{runbook}.md"),
            ))
        };
        self.catalog.sources.iter().map(|source| &source.name).zip(self.sources()).filter_map(problem).collect()
    }
}
