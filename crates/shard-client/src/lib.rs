//! A client for the replicas of the shards: it calls one after the other until one responds.
//!
//! [`ReplicaClient`] knows which node leads each shard and which nodes did not respond lately, follows redirects, keeps
//! all callers of a process within one [retry budget](RetryBudget), and hedges reads that any replica may answer. The
//! router, the compactor and the query service call nodes through it. Pauses between rounds of calls, and the choice of
//! the shard, are up to them.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests run in real time"))]

mod cluster_client;
mod deadline;
mod error;
mod hedging;
mod leader_cache;
mod metrics;
mod node_health;
mod replica_client;
mod replica_selector;
mod retry_budget;
mod settings;

pub use cluster_client::ClusterClient;
pub use deadline::Deadline;
pub use error::{ReplicaCallError, TIMED_OUT, not_leader};
pub use leader_cache::LeaderCache;
pub use metrics::Metrics;
pub use replica_client::{ReplicaClient, ShardCallError, ShardResponse};
pub use replica_selector::ReplicaPolicy;
pub use retry_budget::RetryBudget;
pub use settings::{Hedging, Settings};
