//! The continuous backup of the shards: bases and their Raft logs in object storage
//! (`docs/internals/adr/0051-backup.md`, `docs/reference/formats/backup.md`).
//!
//! A *base* is an exported snapshot of one shard. The *log* has the committed Raft entries of all shards. Apply is a pure
//! function, so a base and the entries after it give exactly the state that the shard had.
//!
//! | part | purpose |
//! |---|---|
//! | [`Repository`], [`Archive`] | the objects of all clusters that have owned a warehouse, and of one of these clusters |
//! | [`Archiver`] | the task that writes bases and log, deletes old objects, and verifies the rest |
//! | [`Inventory`] | which objects exist, and to which moments they can be restored |
//! | [`ReplayPlan`] | rebuilds the state of each shard in a temporary directory |
//! | [`ClusterClient`] | the calls to the nodes |
//!
//! Invariant kept here, with [`Coverage`]: BK-1, no table is ahead of the backup.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests run in real time"))]

mod archive;
mod archiver;
mod base;
mod data_keys;
mod erasures;
mod error;
mod frames;
mod inventory;
mod manifest;
mod metrics;
mod replay;
mod repository;
mod retention;
mod settings;
#[cfg(test)]
mod tests;
mod verify;

pub use archive::Archive;
pub use archiver::Archiver;
pub use archiver::coverage::Coverage;
pub use base::Base;
pub use data_keys::check_has_key;
pub use erasures::Erasures;
pub use error::{Error, time_text};
pub use granary_shard_client::ClusterClient;
pub use inventory::Inventory;
pub use manifest::{Manifest, ShardLog};
pub use metrics::Metrics;
pub use replay::{ReplayPlan, ReplayedShard};
pub use repository::Repository;
pub use settings::Settings;
pub use verify::verify;
