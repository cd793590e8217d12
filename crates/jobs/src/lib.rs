//! The operations that change the offline tables for a user: bulk loads, purges, drops, retention and reverts.
//!
//! `service` has the gRPC service ([`JobService`]), and each operation has a module. They write through the router that
//! they are given, and read through a handle of the query service.

mod context;
mod drop_group;
mod error;
mod load;
mod purge;
mod revert;
mod service;
mod tables;

pub use context::{Context, DocumentEraser, ErasedDocuments};
pub use service::JobService;

use error::Error;
