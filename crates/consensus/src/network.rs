//! Sends Raft's messages to other replicas. [`crate::service`] receives them.

pub(crate) mod client;
pub(crate) mod commit_updates;
