//! Raft logs, the write-ahead logs of groups: entries, votes and positions, in files or on a simulated disk.

mod archive;
mod files;
mod index;
mod medium;
mod memory;
mod recovery;
mod recovery_point;
mod shared;
mod store;
mod sync;
mod sync_turns;
mod wal;

pub use crate::log::memory::{MemoryDisk, SyncTimes};
pub use crate::log::shared::SharedLog;
pub use crate::log::store::LogStore;
