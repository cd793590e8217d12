//! The problems that callers notice: writes that nodes refuse, and requests that fail at routers.

use std::collections::BTreeMap;

use granary_proto::internal::refused_writes::Cause;
use granary_proto::internal::{RefusedWrites, RequestCounts};
use granary_runtime::MemoryPressure;

use super::{ClusterState, Problem};

/// Up to this share of the requests of an operation may fail without a problem, as for the alert.
const FAILED_PERCENT_MAX: u64 = 1;

impl ClusterState {
    /// The nodes that are short of memory, or for whose memory leaders have just refused writes.
    pub(super) fn memory_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for node in &self.nodes {
            let refused = refused_text(self.refused(Cause::Memory).filter(|refused| refused.node == node.id));
            let (used, limit) = node.memory_bytes;
            let pressure = MemoryPressure::of(used.saturating_mul(100).checked_div(limit).unwrap_or(0));
            if refused.is_some() || pressure == MemoryPressure::Critical {
                let effect = refused.unwrap_or_else(|| "its shards refuse writes".to_owned());
                let (id, used, limit) = (node.id, used >> 20, limit >> 20);
                // A node that does not respond has no figures.
                let figures = if limit > 0 { format!(": used_mib={used} limit_mib={limit}") } else { String::new() };
                problems.push(Problem::new(
                    format!("node {id} is short of memory, so {effect}{figures}"),
                    "raise the memory limit of the nodes, or add nodes: see \"Memory\" in docs/operations/running.md",
                ));
            }
        }
        problems
    }

    /// The writes that nodes refuse for other causes than memory.
    pub(super) fn refusal_problems(&self) -> Vec<Problem> {
        let action = if self.has_compactor() {
            "repair the offline store, or write more slowly: see docs/operations/runbooks/GranaryChangeLogFull.md"
        } else {
            "start a compactor: none reports to the nodes"
        };
        let full_logs = refused_text(self.refused(Cause::ChangeLogFull));
        let mut problems =
            Vec::from_iter(full_logs.map(|it| Problem::new(format!("change logs are full, so {it}"), action)));
        for node in &self.nodes {
            if let Some(effect) = refused_text(node.refused_writes.iter().filter(|it| it.cause() == Cause::QueueFull)) {
                let what = format!("the write queues of node {} are full, so {effect}", node.id);
                problems.push(Problem::new(what, "check the disks and processors of the nodes, or add nodes"));
            }
        }
        problems
    }

    /// The operations of which many requests fail, each with the cause at the router that has the most failures.
    pub(super) fn request_problems(&self) -> Vec<Problem> {
        let mut by_operation = BTreeMap::<&str, Vec<(&str, &RequestCounts)>>::new();
        for process in &self.processes {
            for counts in &process.requests {
                by_operation.entry(&counts.operation).or_default().push((&process.name, counts));
            }
        }
        let problems = by_operation.into_iter().filter_map(|(operation, routers)| {
            let total: u64 = routers.iter().map(|(_, counts)| counts.total).sum();
            let failed: u64 = routers.iter().map(|(_, counts)| counts.failed).sum();
            let (name, worst) = routers.into_iter().max_by_key(|(_, counts)| counts.failed)?;
            let what =
                format!("{failed} of {total} recent {operation} requests failed, most on {name}: {}", worst.cause);
            let action = "solve any other problems first; see docs/operations/runbooks/GranaryRequestsFailing.md";
            (failed * 100 > total * FAILED_PERCENT_MAX).then(|| Problem::new(what, action))
        });
        problems.collect()
    }

    pub(super) fn has_compactor(&self) -> bool {
        self.processes.iter().any(|process| matches!(process.role.as_str(), "compactor" | "dev"))
    }

    fn refused(&self, cause: Cause) -> impl Iterator<Item = &RefusedWrites> {
        self.nodes.iter().flat_map(|node| &node.refused_writes).filter(move |refused| refused.cause() == cause)
    }
}

fn refused_text<'a>(refused: impl Iterator<Item = &'a RefusedWrites>) -> Option<String> {
    let (writes, seconds) = refused.fold((0, 1), |(writes, seconds), it| (writes + it.writes, it.seconds.max(seconds)));
    (writes > 0).then(|| format!("{writes} writes were refused in the last {seconds} s"))
}
