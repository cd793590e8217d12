//! Cluster membership: the node's identity on disk, and how it creates or joins a cluster.

pub mod bootstrap;
pub mod identity;
pub(crate) mod registration;
