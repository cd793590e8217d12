//! The `granary` binary: all roles, the client commands and the demo.
//!
//! This crate has the configuration ([`config`]), the command line ([`cli`]), logs and metrics of the process
//! ([`telemetry`]), the start of each role ([`roles`]), and the demo ([`demo`]), which uses only the public API. The
//! roles themselves are implemented in other crates.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests run in real time"))]

mod allocator;
mod cli;
mod client;
mod cluster;
mod config;
mod demo;
mod errors;
#[cfg(test)]
mod generated_files;
mod host;
mod key_file;
mod memory;
mod metrics;
mod output;
mod progress;
mod roles;
mod telemetry;
#[cfg(test)]
mod training_equals_serving;

fn main() -> std::process::ExitCode {
    allocator::use_small_pages();
    cli::main()
}
