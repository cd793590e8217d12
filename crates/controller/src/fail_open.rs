//! Keeps the routers' Service open while no router is ready.
//!
//! A router that is cut off from the majority is not ready, so that clients go to the others. If there are no others, it
//! still serves eventual reads, and an empty Service would take these away.

use anyhow::Context;
use serde_json::{Value, json};

use crate::kubernetes::{Kind, Kubernetes, selector};

/// Makes the Service `name` publish the routers that are not ready, as long as none is.
pub(super) async fn update(kubernetes: &Kubernetes, name: &str) -> anyhow::Result<()> {
    let service = kubernetes.get(Kind::Service, name).await?;
    let routers = selector(&service["spec"]["selector"]).context("the Service has no selector")?;
    let is_open = !kubernetes.list(Kind::Pod, &routers).await?.iter().any(is_ready);
    if service["spec"]["publishNotReadyAddresses"].as_bool().unwrap_or(false) != is_open {
        tracing::info!(is_open, "changing whether the Service has the routers that are not ready");
        kubernetes.patch(Kind::Service, name, json!({ "spec": { "publishNotReadyAddresses": is_open } })).await?;
    }
    Ok(())
}

fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
