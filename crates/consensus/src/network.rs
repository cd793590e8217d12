//! Sends Raft's messages to other replicas. [`crate::service`] receives them.

pub(crate) mod client;
mod commit_updates;
