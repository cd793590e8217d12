//! Raft's messages between nodes: the client, the server, and the connections that all groups of a process share.

pub(crate) mod client;
pub(crate) mod commit_updates;
mod heartbeats;
pub(crate) mod peers;
pub(crate) mod server;
