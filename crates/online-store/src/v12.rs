//! Frozen: gives the writes of cluster version 12 the effect that they had. They are in stored Raft logs and in backups, and
//! routers send them until an upgrade has ended.

pub(crate) mod conditions;
mod merge;
