//! Tests of the public API and the router with fake nodes: the protocols, and what a router does when nodes redirect,
//! refuse, lose a response or do not respond. `tests/` has tests with real nodes.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

mod calls;
mod cluster;
mod control_plane;
mod feast;
mod grpc;
mod ingest;
mod routing;
mod sagemaker;
mod services;
mod slow_nodes;
mod tensor;
