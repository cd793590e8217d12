//! A cluster of three nodes with three shards, connected by loopback, with rows in memory.

use std::sync::Arc;
use std::time::Duration;

use granary_client::{BatchKeys, Client, v1};
use granary_node::{Node, Settings};
use granary_runtime::Runtime;
use prometheus::Registry;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tower::make::Shared;

/// Long, because the machine may be busy with other tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    addresses: Vec<String>,
    _dirs: Vec<TempDir>,
}

impl Cluster {
    /// Starts the nodes, and returns them with a client that has created the feature group `users`.
    pub(crate) async fn start() -> (Self, Client) {
        Self::start_at(&["127.0.0.1:0"; 3].map(String::from)).await
    }

    /// Stops the nodes, and starts a new cluster at their addresses, as nodes do that have all lost their disks.
    pub(crate) async fn replace(self) -> (Self, Client) {
        let addresses = self.addresses.clone();
        self.stop().await;
        Self::start_at(&addresses).await
    }

    async fn start_at(addresses: &[String]) -> (Self, Client) {
        let runtime = Runtime::system();
        let mut listeners = Vec::new();
        for address in addresses {
            listeners.push(TcpListener::bind(address).await.expect("a free port"));
        }
        let address = |listener: &TcpListener| listener.local_addr().expect("is bound").to_string();
        let addresses: Vec<String> = listeners.iter().map(address).collect();
        let dirs: Vec<TempDir> = (0..3).map(|_| TempDir::new().expect("a directory")).collect();
        let starts = listeners.into_iter().zip(&addresses).zip(&dirs).map(|((listener, address), dir)| {
            let mut settings = Settings::new(dir.path().to_owned(), address.clone(), addresses.clone());
            settings.is_engine_in_memory = true;
            settings.shard.change_log_budget_bytes = 3 << 20;
            let runtime = runtime.clone();
            async move { Node::start(settings, &runtime, listener, &Registry::new()).await.expect("starts") }
        });
        let nodes = futures::future::join_all(starts).await;
        let settings = granary_client::Settings { connect_timeout: TIMEOUT, ..Default::default() };
        let client = Client::connect_with(addresses[1..2].iter(), settings).await.expect("connected by one node");
        client.create_feature_group(users()).await.expect("created");
        tokio::time::timeout(TIMEOUT, every_shard_answers(&client)).await.expect("every shard has a leader");
        (Self { nodes, addresses, _dirs: dirs }, client)
    }

    /// Serves the public API with the router inside `client`, and returns the address.
    pub(crate) async fn serve(client: &Client) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("is bound").to_string();
        let (settings, ready) = (granary_api::Settings::default(), Arc::new(|| Ok(())));
        let api = granary_api::Api::new(client.engine().clone(), settings, Registry::new(), ready);
        let api = api.into_service().await.expect("the descriptors are read");
        let api = granary_api::Authenticated::new(granary_auth::AccessControl::open(client.engine().runtime()), api);
        tokio::spawn(async move { axum::serve(listener, Shared::new(api)).await });
        address
    }

    pub(crate) async fn stop(self) {
        futures::future::join_all(self.nodes.iter().map(Node::stop)).await;
    }
}

/// Waits until every shard answers reads. Each read retries until its own deadline.
async fn every_shard_answers(client: &Client) {
    let identifiers: Vec<_> = (0..100).map(|user| user.to_string()).collect();
    let keys = vec![BatchKeys { group: "users".into(), identifiers, features: Vec::new() }];
    while !client.batch_get(keys.clone()).await.is_ok_and(|answer| answer.failures.is_empty()) {}
}

pub(crate) fn users() -> v1::CreateFeatureGroupRequest {
    let feature = |name: &str, kind: v1::FeatureType| v1::Feature {
        name: name.into(),
        r#type: kind.into(),
        ..v1::Feature::default()
    };
    v1::CreateFeatureGroupRequest {
        name: "users".into(),
        features: vec![
            feature("id", v1::FeatureType::String),
            feature("at", v1::FeatureType::String),
            feature("trips", v1::FeatureType::Integral),
            feature("rating", v1::FeatureType::Fractional),
        ],
        record_identifier_feature: "id".into(),
        event_time_feature: "at".into(),
        online: Some(v1::OnlineConfig::default()),
        ..v1::CreateFeatureGroupRequest::default()
    }
}
