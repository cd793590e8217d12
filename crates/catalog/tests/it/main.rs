//! Tests of the catalog through its public interface.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

mod batches;
mod commands;
mod moves;
mod offline;
mod properties;
mod restore;
mod search;
mod services;
mod source_keys;
mod state;
mod updates;
mod view;
mod view_versions;
mod watch;
