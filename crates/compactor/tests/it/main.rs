//! Compactors against a change log served over gRPC and real Delta tables.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

mod cluster;
mod concurrent_compactors;
mod crashes;
mod data_loss;
mod events;
mod external_files;
mod iceberg;
mod node_failures;
mod requests;
