//! Tests with three real nodes in one process. Each node has its own runtime, so that it can be killed and paused like
//! a process.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

mod balancer;
mod catalog;
mod change_log;
mod cluster;
mod consistency_checker;
mod memory;
mod readiness;
mod reads;
mod retries;
mod stall_detector;
mod storage;
mod updates;
mod versions;
mod views;
