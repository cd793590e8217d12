//! The Kubernetes controller of the nodes' StatefulSet: it adds, drains and restarts nodes (ADR 28).
//!
//! Each round observes Kubernetes and the cluster (`observe`), decides (`plan`), and applies the decision. It
//! remembers nothing. Whatever stops a pod is conditional on what was observed, so two controllers may overlap.
//!
//! Errors are only logged before the next round, so they have no type of their own.

mod fail_open;
mod kubernetes;
mod observe;
mod plan;
mod state;

use std::fmt::Debug;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use futures::future::BoxFuture;
use granary_runtime::Runtime;
use prometheus::{IntCounter, IntGauge, Registry};
use serde_json::json;

use kubernetes::{Kind, Kubernetes};
pub use observe::ordinal_of;
use observe::{COMPLETED_REVISION, DRAINED_NODES, Objects, REVISION, ROUTER_SERVICE, STATUS, VOLUME_SIZE};
use plan::{Plan, Restart};
use state::State;
pub use state::{Cluster, Node};

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(2);
/// Ends a round that waits for the rest of a response from a machine that has died.
const ROUND_TIMEOUT: Duration = Duration::from_secs(60);

/// The calls to the nodes that the controller needs.
pub trait Nodes: Debug + Send + Sync {
    /// Asks all nodes, and the leader of the meta group if there is one. Fails if no node responds.
    fn observe<'a>(&'a self, stateful_set: &'a str) -> BoxFuture<'a, anyhow::Result<Cluster>>;

    /// Begins or ends the drain of a node, through the node at `address`.
    fn set_draining<'a>(&'a self, address: &'a str, node: u64, draining: bool) -> BoxFuture<'a, anyhow::Result<()>>;
}

/// Controls one StatefulSet, and the disruption budget of the same name.
#[derive(Debug)]
pub struct Controller {
    runtime: Runtime,
    kubernetes: Kubernetes,
    name: String,
    nodes: Box<dyn Nodes>,
    has_read_kubernetes: AtomicBool,
    is_settled: IntGauge,
    failures: IntCounter,
}

impl Controller {
    /// Creates the controller of the StatefulSet `name` in the namespace of this pod.
    ///
    /// # Errors
    /// Outside of a pod with a service account.
    pub fn new(runtime: Runtime, name: String, nodes: Box<dyn Nodes>, registry: &Registry) -> anyhow::Result<Self> {
        let is_settled = IntGauge::new("granary_controller_is_settled", "Whether the nodes are as requested.")?;
        let failures = IntCounter::new("granary_controller_failures_total", "Rounds in which a call failed.")?;
        registry.register(Box::new(is_settled.clone()))?;
        registry.register(Box::new(failures.clone()))?;
        let kubernetes = Kubernetes::of_pod()?;
        Ok(Self { runtime, kubernetes, name, nodes, has_read_kubernetes: false.into(), is_settled, failures })
    }

    /// A new controller replaces the old one only if it can read its objects.
    ///
    /// # Errors
    /// Says why the controller is not ready.
    pub fn readiness(&self) -> Result<(), String> {
        let has_read = self.has_read_kubernetes.load(Ordering::Relaxed);
        if has_read { Ok(()) } else { Err("the StatefulSet has not been read yet".to_owned()) }
    }

    /// Runs until shutdown. It may be cancelled at any point.
    pub async fn run(&self) {
        loop {
            let result = tokio::time::timeout(ROUND_TIMEOUT, Box::pin(self.round())).await;
            let result = result.context("the round did not end in time").and_then(|result| result);
            self.is_settled.set(i64::from(matches!(result, Ok(true))));
            if let Err(error) = result {
                self.failures.inc();
                tracing::warn!(error = format!("{error:#}"), "the controller will try again");
            }
            if self.runtime.sleep_or_shutdown(INTERVAL).await {
                return;
            }
        }
    }

    /// Returns whether nothing is left to do.
    async fn round(&self) -> anyhow::Result<bool> {
        let objects = Objects::read(&self.kubernetes, &self.name).await?;
        self.has_read_kubernetes.store(true, Ordering::Relaxed);
        if let Err(error) = fail_open::update(&self.kubernetes, objects.annotation(ROUTER_SERVICE)).await {
            tracing::warn!(error = format!("{error:#}"), "cannot update the Service of the routers");
        }
        let cluster = self.nodes.observe(&self.name).await;
        let state = objects.state(cluster.map_err(|error| format!("{error:#}")), self.runtime.now_millis())?;
        let plan = Plan::new(&state);
        self.update_budget(&objects, &plan).await?;
        if !self.update_stateful_set(&objects, &state, &plan).await? {
            return Ok(false);
        }
        // A step that is refused must not hold up the others.
        let restarted = self.restart(&plan).await;
        let drained = self.set_draining(&state, &plan).await;
        let grown = self.grow_volumes(&objects, &plan).await;
        restarted.and(drained).and(grown).map(|()| plan.pending.is_empty())
    }

    async fn update_budget(&self, objects: &Objects, plan: &Plan) -> anyhow::Result<()> {
        let max_unavailable = u32::from(plan.is_budget_open);
        if objects.budget["spec"]["maxUnavailable"] != max_unavailable {
            tracing::info!(max_unavailable, "changing the disruption budget");
            let mut patch = json!({ "spec": { "maxUnavailable": max_unavailable } });
            if plan.is_budget_open {
                patch["metadata"] = json!({ "resourceVersion": objects.budget["metadata"]["resourceVersion"] });
            }
            self.kubernetes.patch(Kind::DisruptionBudget, &self.name, patch).await?;
        }
        Ok(())
    }

    /// Returns false if it has changed since it was read.
    async fn update_stateful_set(&self, objects: &Objects, state: &State, plan: &Plan) -> anyhow::Result<bool> {
        let (status, completed) = match plan.pending.is_empty() {
            true => ("settled".to_owned(), objects.annotation(REVISION)),
            false => (plan.pending.join("; "), objects.annotation(COMPLETED_REVISION)),
        };
        let is_reported = status == objects.annotation(STATUS) && completed == objects.annotation(COMPLETED_REVISION);
        if is_reported && plan.pod_count == state.pod_count && plan.drained_nodes == state.drained_nodes {
            return Ok(true);
        }
        tracing::info!(pods = plan.pod_count, status, "updating the StatefulSet");
        let drained = json!(plan.drained_nodes).to_string();
        let patch = json!({
            "metadata": {
                "resourceVersion": objects.stateful_set["metadata"]["resourceVersion"],
                "annotations": { STATUS: status, COMPLETED_REVISION: completed, DRAINED_NODES: drained },
            },
            "spec": { "replicas": plan.pod_count },
        });
        self.kubernetes.patch(Kind::StatefulSet, &self.name, patch).await
    }

    async fn restart(&self, plan: &Plan) -> anyhow::Result<()> {
        let (pod, is_done) = match &plan.restart {
            None => return Ok(()),
            Some(Restart::Evict(pod)) => (pod, self.kubernetes.evict_pod(&pod.name, &pod.version).await?),
            Some(Restart::Delete(pod)) => (pod, self.kubernetes.delete_pod(&pod.name, &pod.version).await?),
        };
        if is_done {
            tracing::info!(pod = pod.name, "replacing an outdated pod");
        }
        Ok(())
    }

    async fn set_draining(&self, state: &State, plan: &Plan) -> anyhow::Result<()> {
        let (Some((node, draining)), Ok(cluster)) = (plan.set_draining, &state.cluster) else { return Ok(()) };
        self.nodes.set_draining(&cluster.admin_address, node, draining).await?;
        tracing::info!(node, draining, "changed whether a node is drained");
        Ok(())
    }

    async fn grow_volumes(&self, objects: &Objects, plan: &Plan) -> anyhow::Result<()> {
        let size = objects.annotation(VOLUME_SIZE);
        for claim in &plan.claims_to_grow {
            let patch = json!({ "spec": { "resources": { "requests": { "storage": size } } } });
            self.kubernetes.patch(Kind::VolumeClaim, claim, patch).await?;
            tracing::info!(claim, size, "requested a larger volume");
        }
        Ok(())
    }
}

/// Writes a configuration file that sets `node.zone` to a label of a Kubernetes node, which pods are not told.
///
/// # Errors
/// When the machine cannot be read or lacks the label.
pub async fn write_zone(machine: &str, label: &str, file: &Path) -> anyhow::Result<()> {
    let object = Kubernetes::of_pod()?.get(Kind::Machine, machine).await?;
    let zone = object["metadata"]["labels"][label].as_str();
    let zone = zone.with_context(|| format!("the machine has no zone: machine={machine} label={label}"))?;
    // The values of labels have no characters that TOML escapes.
    tokio::fs::write(file, format!("[node]\nzone = \"{zone}\"\n")).await.context("write the zone")
}
