//! An operator changes a cluster with `granary cluster`, and restarts nodes under other addresses.

use std::path::Path;
use std::process::{Command, Output};

use granary_chaos::{TIMEOUT, eventually};
use serde_json::Value;
use tempfile::TempDir;

use crate::processes::{Process, free_address, get, run_command, wait_until_ready};

/// Nodes with two shards, and a router.
struct Cluster {
    nodes: Vec<Process>,
    _router: Process,
    seeds: String,
    endpoint: String,
    probes: Vec<String>,
}

impl Cluster {
    /// Starts the seeds at new addresses.
    async fn start(dir: &TempDir, count: usize) -> Self {
        let (addresses, endpoint): (Vec<_>, _) = ((0..count).map(|_| free_address()).collect(), free_address());
        let seeds = addresses.join(",");
        let _router = Process::start(&["router", "--listen", &endpoint, "--seeds", &seeds]);
        let mut cluster = Self { nodes: Vec::new(), _router, seeds, endpoint, probes: Vec::new() };
        addresses.iter().for_each(|address| cluster.add_node(dir, address));
        for address in cluster.probes.iter().chain([&cluster.endpoint]) {
            wait_until_ready(address).await;
        }
        cluster
    }

    fn add_node(&mut self, dir: &TempDir, listen: &str) {
        let (data, probes) = (dir.path().join(self.nodes.len().to_string()), free_address());
        let addresses = ["--listen", listen, "--seeds", &self.seeds, "--metrics", &probes];
        let node =
            ["node", "--shards", "2", "--set", "cluster.replicas=5", "--data-dir", data.to_str().expect("UTF-8")];
        self.nodes.push(Process::start(&[&node[..], &addresses].concat()));
        self.probes.push(probes);
    }

    fn try_run(&self, command: &str) -> Output {
        let mut granary = Command::new(env!("CARGO_BIN_EXE_granary"));
        granary.args(command.split(' ')).args(["--seeds", &self.seeds, "--output", "json"]).output().expect("runs")
    }

    fn run(&self, command: &str) -> Value {
        let output = self.try_run(command);
        let has_problems = command == "status" && output.status.code() == Some(11);
        assert!(output.status.success() || has_problems, "{command}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    fn assert_refused(&self, command: &str, code: i32, words: &str) {
        let output = self.try_run(command);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && message.contains(words), "{command}: {message}");
    }

    async fn wait_for(&self, command: &str, condition: impl Fn(&Value) -> bool) {
        let waited = eventually(TIMEOUT, command, async || condition(&self.run(command))).await;
        assert!(waited.is_ok(), "{command} still returns {}", self.run(command));
    }

    fn write(&self, group: &str) {
        run_command(&self.endpoint, &["feature-group", "create", group, "--record-identifier=id", "--event-time=at"]);
        (0..6).for_each(|id| {
            run_command(&self.endpoint, &["put", group, &format!("id=record-{id}"), "at=2026-01-01T00:00:00Z"])
        });
    }

    fn read(&self, group: &str) {
        (0..6).for_each(|id| run_command(&self.endpoint, &["get", group, &format!("record-{id}")]));
    }
}

fn length(list: &Value) -> usize {
    list.as_array().expect("a list").len()
}

/// The paths of the files that contain the identifier of a record, one on each line.
fn files_with_records(dir: &Path) -> String {
    let found = Command::new("grep").args(["-rla", "record-[0-9]"]).arg(dir).output().expect("runs");
    String::from_utf8_lossy(&found.stdout).into_owned()
}

/// With one replica for each group, every move removes a leader, and no seed is left in the end.
#[tokio::test]
async fn a_cluster_moves_from_its_only_seed_to_another_node() {
    let dir = TempDir::new().expect("a directory");
    let mut cluster = Cluster::start(&dir, 1).await;
    cluster.write("before");
    let data = dir.path().join("0");
    assert_ne!(files_with_records(&data), "");
    cluster.assert_refused("cluster drain 1", 2, "add a node first");
    cluster.assert_refused("cluster drain 7", 3, "no node 7");
    cluster.assert_refused("cluster cancel-move 7", 3, "no move 7");

    cluster.run("cluster pause");
    cluster.add_node(&dir, &free_address());
    cluster.wait_for("cluster moves", |it| it["moves"][0]["state"] == "planned").await;
    assert!(cluster.run("status")["problems"].to_string().contains("paused"));
    let metric = async || {
        get(&cluster.probes[1], "/metrics").await.is_some_and(|it| it.1.contains("\ngranary_node_moves_paused 1"))
    };
    eventually(TIMEOUT, "the metric shows the pause", metric).await.expect("it does");
    cluster.wait_for("cluster drain 1 --dry-run", |it| length(&it["moves"]) == 3).await;
    let nodes = cluster.run("cluster nodes")["nodes"].clone();
    assert!(nodes[0]["draining"] == false && nodes[1]["replicas"] == 0, "{nodes}");

    cluster.wait_for("cluster move 2 --from 1 --to 100", |it| it["nodes"][0]["replicas"] == 2).await;
    cluster.run("cluster resume");
    let drained = cluster.run("cluster drain 1");
    assert_eq!(files_with_records(&data), "");
    assert_eq!(data.join("shards").read_dir().expect("lists").count(), 0);
    assert!(drained["nodes"][0]["replicas"] == 0 && drained["nodes"][0]["disk"] == "clean", "{drained}");
    cluster.run("status --can-stop 1");
    cluster.nodes[0].terminate();
    assert!(cluster.nodes[0].wait_for_exit().await.success());
    cluster.read("before");
    cluster.write("after");
}

#[tokio::test]
async fn nodes_that_all_come_back_under_other_addresses_are_the_same_nodes() {
    let dir = TempDir::new().expect("a directory");
    Cluster::start(&dir, 5).await.write("before");
    let cluster = Cluster::start(&dir, 5).await;
    // The cluster has events for the offline store, and no compactor.
    let lacks_only_a_compactor =
        |problems: &Value| length(problems) == 1 && problems.to_string().contains("no compactor");
    cluster.wait_for("status", |it| lacks_only_a_compactor(&it["problems"])).await;
    cluster.read("before");
    cluster.write("after");
    let described = cluster.run("cluster shards");
    assert_eq!((length(&described["nodes"]), length(&described["shards"][1]["replicas"])), (5, 5));
}
