//! A client for the few calls of the Kubernetes API that the controller makes, as the service account of its pod.

use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, bail, ensure};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Certificate, Client, RequestBuilder, StatusCode, redirect};
use serde_json::{Value, json};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for a list of a thousand pods.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The API server, for the namespace of this pod.
#[derive(Debug)]
pub(super) struct Kubernetes {
    client: Client,
    server: String,
    namespace: String,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    StatefulSet,
    DisruptionBudget,
    Pod,
    Service,
    VolumeClaim,
    /// What Kubernetes calls a node.
    Machine,
}

/// The selector for an object of labels.
pub(super) fn selector(labels: &Value) -> Option<String> {
    let pairs = labels.as_object()?.iter().map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
    Some(pairs.collect::<Vec<_>>().join(","))
}

impl Kubernetes {
    pub(super) fn of_pod() -> anyhow::Result<Self> {
        let variable = |name: &str| env::var(name).with_context(|| format!("this is no Kubernetes pod: {name}"));
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let read = |name: &str| {
            let path = format!("{SERVICE_ACCOUNT}/{name}");
            fs::read_to_string(&path).with_context(|| format!("read {path}"))
        };
        // Kubernetes shows the user agent as the manager of the fields that are changed.
        let mut client = Client::builder().user_agent("granary-controller").timeout(TIMEOUT).no_proxy();
        for root in Certificate::from_pem_bundle(read("ca.crt")?.as_bytes())? {
            client = client.add_root_certificate(root);
        }
        let client = client.tls_built_in_root_certs(false).redirect(redirect::Policy::none()).build()?;
        Ok(Self { client, server: format!("https://{host}:{port}"), namespace: read("namespace")?.trim().to_owned() })
    }

    pub(super) async fn get(&self, kind: Kind, name: &str) -> anyhow::Result<Value> {
        read(self.client.get(format!("{}/{name}", self.url(kind)))).await
    }

    pub(super) async fn list(&self, kind: Kind, selector: &str) -> anyhow::Result<Vec<Value>> {
        let mut list = read(self.client.get(self.url(kind)).query(&[("labelSelector", selector)])).await?;
        list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).context("a list has no items")
    }

    /// Applies a JSON merge patch. Returns false if the object no longer has the `resourceVersion` in it.
    pub(super) async fn patch(&self, kind: Kind, name: &str, patch: Value) -> anyhow::Result<bool> {
        change(self.client.patch(format!("{}/{name}", self.url(kind))), "application/merge-patch+json", patch).await
    }

    /// Returns false if the pod no longer has this `resourceVersion`, or if its disruption budget is used up.
    pub(super) async fn evict_pod(&self, name: &str, version: &str) -> anyhow::Result<bool> {
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": name },
            "deleteOptions": { "preconditions": { "resourceVersion": version } },
        });
        change(self.client.post(format!("{}/{name}/eviction", self.url(Kind::Pod))), "application/json", eviction).await
    }

    /// Returns false if the pod no longer has this `resourceVersion`.
    pub(super) async fn delete_pod(&self, name: &str, version: &str) -> anyhow::Result<bool> {
        let options = json!({ "preconditions": { "resourceVersion": version } });
        change(self.client.delete(format!("{}/{name}", self.url(Kind::Pod))), "application/json", options).await
    }

    fn url(&self, kind: Kind) -> String {
        let (group, resource) = match kind {
            Kind::StatefulSet => ("apis/apps/v1", "statefulsets"),
            Kind::DisruptionBudget => ("apis/policy/v1", "poddisruptionbudgets"),
            Kind::Pod => ("api/v1", "pods"),
            Kind::Service => ("api/v1", "services"),
            Kind::VolumeClaim => ("api/v1", "persistentvolumeclaims"),
            Kind::Machine => return format!("{}/api/v1/nodes", self.server),
        };
        format!("{}/{group}/namespaces/{}/{resource}", self.server, self.namespace)
    }
}

async fn read(request: RequestBuilder) -> anyhow::Result<Value> {
    let body = send(request).await?.context("the API server of Kubernetes is overloaded")?;
    serde_json::from_slice(&body).context("parse a response of Kubernetes")
}

async fn change(request: RequestBuilder, content_type: &'static str, body: Value) -> anyhow::Result<bool> {
    Ok(send(request.header(CONTENT_TYPE, content_type).body(body.to_string())).await?.is_some())
}

/// Returns the body, or `None` if the caller should look again and retry.
async fn send(request: RequestBuilder) -> anyhow::Result<Option<Vec<u8>>> {
    // The kubelet renews the token.
    let token = tokio::fs::read_to_string(format!("{SERVICE_ACCOUNT}/token")).await.context("read the pod's token")?;
    let mut response = request.bearer_auth(token.trim()).send().await?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        ensure!(body.len() <= RESPONSE_BYTES_MAX, "a response is too long: path={}", response.url().path());
    }
    match response.status() {
        status if status.is_success() => Ok(Some(body)),
        StatusCode::CONFLICT | StatusCode::TOO_MANY_REQUESTS => Ok(None),
        status => {
            let (error, path) = (serde_json::from_slice::<Value>(&body).unwrap_or_default(), response.url().path());
            bail!("a call of Kubernetes failed: path={path} status={} message={}", status.as_u16(), error["message"])
        }
    }
}
