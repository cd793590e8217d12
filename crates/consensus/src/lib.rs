//! Raft groups: a deterministic state machine whose commands are durable on a majority before they are acknowledged
//! (WR-1), with linearizable reads (LIN-1).
//!
//! A [`Group`] is one replica of one Raft group. It has a part of the node's Raft log ([`log`]), its own snapshot files
//! ([`snapshot`]) and an implementation of the [`StateMachine`] port. All groups of a process share the connections of
//! a [`PeerPool`] and one [`ConsensusService`]. Commands and replies are opaque bytes here: this crate knows neither
//! shards nor catalogs, and no other crate depends on openraft.
//!
//! Only the Raft log and the snapshot files are durable. The log is purged only up to a snapshot file that is synced,
//! and the state machine is rebuilt from the newest valid snapshot and the log entries after it (ST-1).

mod capacity;
pub mod codec;
mod election;
mod error;
mod follower_reads;
mod fsync;
mod group;
pub mod log;
mod network;
mod peers;
mod propose;
pub mod reads;
mod rollback_protection;
mod service;
mod settings;
pub mod snapshot;
mod spec;
pub mod state_machine;
pub mod state_machine_adapter;
mod stats;
pub mod type_config;

pub use election::leadership::Leadership;
pub use error::{Error, ProposeError, ReadError, WaitError};
pub use fsync::create_synced;
pub use group::{Group, GroupMembership, GroupStatus, MembershipChange, Role};
pub use log::{MemoryDisk, SharedLog, SyncTimes};
pub use peers::PeerPool;
pub use propose::{AppliedProposal, PendingProposal};
pub use service::ConsensusService;
pub use settings::Settings;
pub use snapshot::fetch_snapshot;
pub use spec::{GroupSpec, Member};
pub use state_machine::{SnapshotSource, StateMachine};
pub use stats::StatsSnapshot;
