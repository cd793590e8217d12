//! A short chaos run on five nodes, which join, are wiped, lost and drained.
//!
//! For a long run use `cargo run -p granary-chaos -- --membership --seconds 3600`.

use granary_chaos::faults::Fault;
use granary_chaos::network::Kind;
use granary_chaos::{ClusterSettings, run_each_fault_once};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promises_hold_while_replicas_move() {
    let cluster = ClusterSettings::changing(env!("CARGO_BIN_EXE_granary"), Kind::best());
    let faults = [Fault::Wipe, Fault::DrainUnderFault, Fault::Lose];
    run_each_fault_once("membership", cluster, &faults).await.unwrap_or_else(|error| panic!("{error:#}"));
}
