//! The command line of `granary`: the client commands, the demo, which uses only the public API, and the commands that start
//! the roles of `granary-server`.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests run in real time"))]

mod client;
mod commands;
mod demo;
mod errors;
#[cfg(test)]
#[path = "../../server/src/generated_files.rs"]
mod generated_files;
mod output;
mod progress;
#[cfg(test)]
mod training_equals_serving;

pub use commands::main;
