//! The server: the start of each role ([`roles`]), the configuration ([`config`]), and the logs and metrics of the process.
//! The roles themselves are implemented in other crates.
//!
//! | Cargo feature | what it adds |
//! |---|---|
//! | `offline` | compactor, query service, SQL expressions, jobs, backup, console and AWS KMS |
//! | `kafka` | the consumer; needs `offline` |
//! | `policies` | access policies in Cedar |
//!
//! `granary` has all three. A build without one refuses a role, a configuration key or a policy that needs it.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests run in real time"))]

pub mod allocator;
pub mod args;
pub mod channels;
pub mod cluster;
pub mod config;
pub mod errors;
mod features;
#[cfg(all(test, feature = "kafka"))]
mod generated_files;
mod host;
pub mod key_file;
pub mod launch;
mod memory;
mod metrics;
mod private_files;
pub mod roles;
mod telemetry;
