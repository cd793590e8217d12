//! Reads the controller's [`State`] from Kubernetes.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use serde_json::Value;

use super::kubernetes::{Kind, Kubernetes, selector};
use super::state::{Cluster, Phase, Pod, State};

// Annotations of the StatefulSet that the chart sets.
const NODE_COUNT: &str = "granary/node-count";
pub(super) const VOLUME_SIZE: &str = "granary/volume-size";
pub(super) const REVISION: &str = "granary/revision";
pub(super) const ROUTER_SERVICE: &str = "granary/router-service";
// Those that the controller sets.
pub(super) const STATUS: &str = "granary/status";
pub(super) const COMPLETED_REVISION: &str = "granary/completed-revision";
pub(super) const DRAINED_NODES: &str = "granary/drained-nodes";

/// The objects of Kubernetes that belong to the nodes.
pub(super) struct Objects {
    pub(super) stateful_set: Value,
    pub(super) budget: Value,
    pods: Vec<Value>,
    claims: Vec<Value>,
}

impl Objects {
    pub(super) async fn read(kubernetes: &Kubernetes, name: &str) -> anyhow::Result<Self> {
        let stateful_set = kubernetes.get(Kind::StatefulSet, name).await?;
        let selector = selector(&stateful_set["spec"]["selector"]["matchLabels"]);
        let selector = selector.context("the StatefulSet has no matchLabels")?;
        let budget = kubernetes.get(Kind::DisruptionBudget, name).await?;
        let claims = kubernetes.list(Kind::VolumeClaim, &selector).await?;
        Ok(Self { stateful_set, budget, claims, pods: kubernetes.list(Kind::Pod, &selector).await? })
    }

    /// An annotation of the StatefulSet; empty if it is missing.
    pub(super) fn annotation(&self, name: &str) -> &str {
        text(&self.stateful_set["metadata"]["annotations"][name])
    }

    pub(super) fn state(&self, cluster: Result<Cluster, String>, now_ms: u64) -> anyhow::Result<State> {
        let set = &self.stateful_set;
        let invalid = |name: &str| format!("an annotation is invalid: {name}={:?}", self.annotation(name));
        let requested_count = self.annotation(NODE_COUNT).parse::<u32>().ok().filter(|count| *count > 0);
        let pod_count = u32::try_from(set["spec"]["replicas"].as_u64().context("the StatefulSet has no replicas")?)?;
        Ok(State {
            requested_count: requested_count.with_context(|| invalid(NODE_COUNT))?,
            requested_volume_bytes: bytes_of(self.annotation(VOLUME_SIZE)).with_context(|| invalid(VOLUME_SIZE))?,
            pod_count,
            is_revision_known: set["metadata"]["generation"] == set["status"]["observedGeneration"],
            drained_nodes: serde_json::from_str(self.annotation(DRAINED_NODES)).unwrap_or_default(),
            pods: self.pods.iter().filter_map(|pod| self.pod(pod, now_ms)).collect(),
            claims: self.claims.iter().filter_map(|claim| self.claim(claim, pod_count)).collect(),
            cluster,
        })
    }

    fn pod(&self, pod: &Value, now_ms: u64) -> Option<(u32, Pod)> {
        let (set, metadata) = (&self.stateful_set, &pod["metadata"]);
        let min_ready = Duration::from_secs(set["spec"]["minReadySeconds"].as_u64().unwrap_or(0));
        let observed = Pod {
            name: name_of(pod).to_owned(),
            version: text(&metadata["resourceVersion"]).to_owned(),
            phase: phase_of(pod, min_ready, now_ms),
            is_outdated: metadata["labels"]["controller-revision-hash"] != set["status"]["updateRevision"],
        };
        Some((ordinal_of(name_of(set), name_of(pod))?, observed))
    }

    /// Only bound claims can grow, and those of removed pods need not.
    fn claim(&self, claim: &Value, pod_count: u32) -> Option<(String, u64)> {
        let ordinal = ordinal_of(name_of(&self.stateful_set), name_of(claim).strip_prefix("data-")?)?;
        let bytes = bytes_of(text(&claim["spec"]["resources"]["requests"]["storage"]))?;
        (ordinal < pod_count && claim["status"]["phase"] == "Bound").then(|| (name_of(claim).to_owned(), bytes))
    }
}

fn phase_of(pod: &Value, min_ready: Duration, now_ms: u64) -> Phase {
    if !pod["metadata"]["deletionTimestamp"].is_null() {
        return Phase::Terminating;
    }
    let status = &pod["status"];
    let Some(ready) = items(&status["conditions"]).find(|it| it["type"] == "Ready" && it["status"] == "True") else {
        let container = items(&status["containerStatuses"]).find(|it| it["name"] == "granary");
        let is_running = container.is_some_and(|it| it["state"]["running"].is_object());
        return if is_running { Phase::NotReady } else { Phase::NotRunning };
    };
    let since = humantime::parse_rfc3339(text(&ready["lastTransitionTime"])).unwrap_or(UNIX_EPOCH);
    if since + min_ready <= UNIX_EPOCH + Duration::from_millis(now_ms) { Phase::Available } else { Phase::Ready }
}

/// The number of a pod of a StatefulSet: 12 for `granary-node-12`. `None` for the name of another pod.
pub fn ordinal_of(stateful_set: &str, pod: &str) -> Option<u32> {
    pod.strip_prefix(stateful_set)?.strip_prefix('-')?.parse().ok()
}

/// Parses a quantity in its canonical form, such as `20Gi`.
fn bytes_of(quantity: &str) -> Option<u64> {
    let (number, suffix) = quantity.split_at(quantity.bytes().take_while(u8::is_ascii_digit).count());
    let (prefix, base) = suffix.strip_suffix('i').map_or((suffix, 1_000_u64), |prefix| (prefix, 1_024));
    let power = (0..).zip(["", "k", "M", "G", "T"]).find(|(_, known)| known.eq_ignore_ascii_case(prefix))?.0;
    number.parse::<u64>().ok()?.checked_mul(base.pow(power))
}

fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_ready_pod_is_available_after_the_minimum_time_until_it_is_deleted() {
        let ready = json!({ "type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:01:00Z" });
        let mut pod = json!({ "status": { "conditions": [ready] } });
        let phase = |pod: &Value, now_ms: u64| phase_of(pod, Duration::from_secs(10), now_ms);
        assert_eq!([phase(&pod, 69_999), phase(&pod, 70_000)], [Phase::Ready, Phase::Available]);
        pod["metadata"] = json!({ "deletionTimestamp": "1970-01-01T00:02:00Z" });
        assert_eq!(phase(&pod, 70_000), Phase::Terminating);
        assert_eq!(phase(&json!({}), 70_000), Phase::NotRunning);
    }

    #[test]
    fn ordinals_and_quantities_are_parsed() {
        assert_eq!(["a-node-12", "a-node-b-node-1"].map(|pod| ordinal_of("a-node", pod)), [Some(12), None]);
        assert_eq!(["2Gi", "3M", "512", ""].map(bytes_of), [Some(2 << 30), Some(3_000_000), Some(512), None]);
    }
}
