//! A node: a process with a data directory and an identity that hosts replicas of shards and of the meta group.
//!
//! | module | contents |
//! |---|---|
//! | [`membership`] | the node's identity on disk, and how it creates or joins a cluster |
//! | [`meta`] | the replica of the meta group, whose state machine is the catalog |
//! | [`replica`] | the replica of one shard: store, Raft group, write queue, merged updates, reads |
//! | `leader_tasks` | background tasks of a shard's leader: sealing, expiry, consistency checks, leadership transfers |
//! | [`supervisor`] | starts the replicas that the catalog assigns to this node, and rebuilds failed ones |
//! | `orchestrator` | on the leader of the meta group: watches the nodes and moves replicas between them |
//! | `local_catalog` | the node's copy of the catalog, and the addresses of the other nodes |
//! | [`services`] | the gRPC services of the peer port |
//! | `readiness` | whether the node's replicas run, have caught up and have leaders |
//! | `raft_log` | opens the Raft log that the replicas share |
//! | `engine` | opens and resets the storage engine in the background, and gives the replicas their trees |
//! | `scrubber` | looks for damage in the SSTables, once a day |
//!
//! A put goes through [`services::shard`], [`replica::write_queue`] (group commit), consensus and the shard's `apply`.
//! A get goes through [`services::shard`], [`replica::staleness`] and the shard's `read`. Invariants kept here: WR-1
//! (a write is answered after its committed entry was applied), LIN-1 (reads wait for a read index), ST-1 (state that
//! cannot be trusted is rebuilt).

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests run in real time"))]

mod base_export;
mod engine;
mod flush_requests;
mod leader_tasks;
mod local_catalog;
pub mod membership;
mod memory;
pub mod meta;
mod metrics;
mod node;
mod orchestrator;
mod raft_log;
mod reclaim;
mod refusals;
pub mod replica;
mod scrubber;
mod served_sample;
pub mod services;
mod settings;
mod state_digest;
mod stopped_node;
pub mod supervisor;

pub use metrics::Metrics;
pub use node::{Error, Node, Port};
pub use services::authorization::Authorized;
pub use settings::{Settings, Simulated};
pub use stopped_node::StoppedNode;
