//! The offline store against real Delta tables, in memory and on disk, with object stores that fail on purpose.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

mod commits;
mod data_skipping;
mod erasure;
mod external_files;
mod foreign_commits;
mod iceberg;
mod import_stamps;
mod log;
mod optimize;
mod owner;
mod removed_files;
mod restore;
mod support;
mod tables;
mod values;
