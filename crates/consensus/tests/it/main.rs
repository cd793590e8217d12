//! Tests of the consensus crate through its public interface: openraft's own storage suite, damaged files, ReadIndex
//! rounds, and clusters of three replicas that use gRPC over loopback.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]
#![allow(clippy::unwrap_used, reason = "tests")]

mod cluster;
mod compaction;
mod failure_detector;
mod file_machine;
mod list_machine;
mod log_crash;
mod log_files;
mod log_shared;
mod log_workload;
mod many_groups;
mod openraft_suite;
mod quiescence;
mod read_index;
mod replication;
mod rollback_protection;
mod snapshot_crash;
mod snapshot_files;
mod snapshot_transfer;
mod verify_leader;
