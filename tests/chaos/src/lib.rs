//! Chaos tests: real processes and real faults, checked by means of a recorded history.
//!
//! [`Cluster`] starts the processes as an operator would, on a [`network`](mod@network) that can be cut. [`run()`] lets
//! clients work ([`mod@workload`]) while faults are injected ([`mod@faults`]). It then waits for the cluster to
//! recover, reads everything ([`mod@final_checks`]) and passes the history to the checkers of `granary-history`.
//! [`external`] does the same, without faults, against a cluster that is already running.
//! `README.md` explains how to add a fault.

pub mod cluster;
pub mod external;
pub mod faults;
pub mod final_checks;
pub mod network;
pub mod run;
mod views;
pub mod workload;

use std::time::Duration;

pub use cluster::{Cluster, ClusterSettings};
pub use run::{Verdict, run, run_each_fault_once};

/// The timeout for most conditions, on two busy cores: an election takes 3 to 6 seconds, and a start with replay a few
/// more.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// Polls a condition until it holds.
///
/// # Errors
/// When it does not hold in time.
pub async fn eventually(timeout: Duration, what: &str, mut condition: impl AsyncFnMut() -> bool) -> anyhow::Result<()> {
    let mut poll = tokio::time::interval(Duration::from_millis(50));
    let held = tokio::time::timeout(timeout, async {
        while !condition().await {
            poll.tick().await;
        }
    });
    held.await.map_err(|_| anyhow::anyhow!("timed out after {timeout:?}: {what}"))
}
