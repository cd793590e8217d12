//! Starts and stops separate processes as an orchestrator does, which trusts their probes and sends SIGTERM.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

mod membership;
mod object_store;
mod processes;
mod rolling_restart;
mod startup;
