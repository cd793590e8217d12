//! Routers that have fallen silent, and routers that share one machine.

use granary_proto::internal::ProcessReport;

use super::{ClusterState, Problem};

impl ClusterState {
    /// A router that hangs or is cut off cannot report its failures, but may still have clients. A router that has started since counts as
    /// its replacement.
    pub(super) fn silent_router_problem(&self) -> Option<Problem> {
        // Without any router, the whole role is missed.
        serving_routers(&self.processes).next()?;
        let all = self.processes.iter().chain(&self.silent_processes).filter(|it| it.role == "router");
        let since_last_start_ms = all.map(|it| it.uptime_ms + it.age_ms).min()?;
        let missed = serving_routers(&self.silent_processes).filter(|it| it.age_ms <= since_last_start_ms);
        let names: Vec<_> = missed.map(|it| it.name.as_str()).collect();
        (!names.is_empty()).then(|| {
            Problem::new(
                format!("router {} has stopped reporting: it is dead, hangs, or reaches no node", names.join(", ")),
                "restart the router, or check its network; if it is gone for good, run `granary cluster forget-role router`",
            )
        })
    }

    pub(super) fn router_machine_problem(&self) -> Option<Problem> {
        let machines: Vec<_> = serving_routers(&self.processes).map(|it| &it.machine).collect();
        let machine = *machines.get(1).filter(|it| !it.is_empty() && machines.iter().all(|other| other == *it))?;
        self.nodes.iter().any(|node| !node.machine.is_empty() && node.machine != *machine).then(|| {
            Problem::new(
                format!(
                    "all {} routers share the machine {machine}, whose failure would stop gets and puts",
                    machines.len()
                ),
                "move a router to another machine; on Kubernetes, delete the pod of one router",
            )
        })
    }
}

fn serving_routers(reports: &[ProcessReport]) -> impl Iterator<Item = &ProcessReport> {
    reports.iter().filter(|it| it.role == "router" && !it.is_stopping)
}
