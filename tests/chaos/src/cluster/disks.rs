//! Injects faults into the nodes' disks and observes how the processes react.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use granary_test_disk::{Disk, Fault, Shim};

use super::Cluster;
use crate::{TIMEOUT, eventually};

/// Whether disk faults are supported here, which needs a C compiler.
pub fn can_inject_faults() -> bool {
    tempfile::tempdir().is_ok_and(|dir| Shim::build(dir.path()).is_ok())
}

impl Cluster {
    pub(super) fn make_disks(&mut self) -> anyhow::Result<()> {
        let shim = Shim::build(&self.dir.path().join("shim")).context("build the library that injects disk faults")?;
        for node in 0..self.settings.nodes {
            let run = self.dir.path().join(format!("{}.disk", super::node_name(node)));
            self.disks.push(Disk::unrecorded(&shim, &self.data_dir(node), &run)?);
        }
        Ok(())
    }

    /// Replaces the faults on the node's disk. This also affects a running process.
    ///
    /// # Errors
    /// When the cluster was started without disk faults.
    pub fn set_disk_faults(&self, node: usize, faults: &[Fault]) -> anyhow::Result<()> {
        Ok(self.disk(node)?.set_faults(faults)?)
    }

    /// Returns one line for each operation that a fault has affected since the cluster started.
    ///
    /// # Errors
    /// When the cluster was started without disk faults.
    pub fn triggered_disk_faults(&self, node: usize) -> anyhow::Result<Vec<String>> {
        Ok(self.disk(node)?.triggered_faults()?)
    }

    fn disk(&self, node: usize) -> anyhow::Result<&Disk> {
        self.disks.get(node).context("the cluster was started without disk faults")
    }

    /// Waits until the node's process ends on its own, with exit code 1, and describes how it ended.
    ///
    /// # Errors
    /// When it keeps running or ends differently.
    pub async fn wait_for_crash(&mut self, node: usize) -> anyhow::Result<String> {
        let child = self.nodes[node].as_mut().context("the node runs")?;
        let ended = async || child.try_wait().is_ok_and(|ended| ended.is_some());
        eventually(TIMEOUT, &format!("node {node} ends"), ended).await?;
        let mut child = self.nodes[node].take().context("the node ran")?;
        self.network.set_node_process(node, None);
        let status = child.wait()?;
        ensure!(status.code() == Some(1), "node {node} ended with {status} instead of exit code 1");
        Ok(format!("process {} ended with exit code 1", child.id()))
    }

    /// Waits until the cluster is ready after a node was started on a faulty disk that has since recovered. If the
    /// process ends because of an earlier error, it is started again.
    ///
    /// # Errors
    /// When the cluster is not ready in time, or the process keeps ending.
    pub async fn wait_until_back(&mut self, node: usize) -> anyhow::Result<()> {
        for _ in 0..3 {
            let probe = self.network.metrics(node);
            let child = self.nodes[node].as_mut().context("the node was started")?;
            let mut ended = false;
            eventually(TIMEOUT, &format!("node {node} is ready, or ends"), async || {
                ended = child.try_wait().is_ok_and(|status| status.is_some());
                ended || super::http_ok(&probe, "/readyz").await
            })
            .await?;
            if !ended {
                return self.ready().await;
            }
            self.wait_for_crash(node).await?;
            self.restart(node)?;
        }
        anyhow::bail!("node {node} keeps ending although its disk has recovered")
    }

    /// Waits until the node has applied everything that is committed now, in every shard.
    ///
    /// # Errors
    /// When it has not caught up in time.
    pub async fn wait_until_caught_up(&self, node: usize) -> anyhow::Result<()> {
        let mut reached: BTreeMap<u32, u64> = BTreeMap::new();
        for other in 0..self.nodes.len() {
            for replica in self.status(other).await.into_iter().flat_map(|status| status.replicas) {
                let committed = reached.entry(replica.shard).or_default();
                *committed = replica.applied_index.max(*committed);
            }
        }
        eventually(TIMEOUT, &format!("node {node} catches up with {reached:?}"), async || {
            let Some(status) = self.status(node).await else { return false };
            let has = |shard: u32, index: u64| {
                status.replicas.iter().any(|replica| replica.shard == shard && replica.applied_index >= index)
            };
            reached.iter().filter(|(shard, _)| **shard != 0).all(|(shard, index)| has(*shard, *index))
        })
        .await
    }

    /// The lowest index covered by a snapshot, over all shards of the node; 0 until each shard has a snapshot.
    pub async fn lowest_snapshot_index(&self, node: usize) -> u64 {
        let replicas = self.status(node).await.map(|status| status.replicas).unwrap_or_default();
        let shards = replicas.iter().filter(|replica| replica.shard != 0);
        shards.map(|replica| replica.snapshot_index).min().unwrap_or_default()
    }

    /// The current length of a process's log file, from which [`Self::wait_for_log_line`] can continue.
    pub fn log_length(&self, name: &str) -> u64 {
        std::fs::metadata(self.log_path(name)).map_or(0, |found| found.len())
    }

    /// The first line of a process's log after position `from` that contains all of `words`.
    pub fn find_log_line(&self, name: &str, from: u64, words: &[&str]) -> Option<String> {
        let text = std::fs::read(self.log_path(name)).ok()?;
        let text = String::from_utf8_lossy(text.get(usize::try_from(from).ok()?..)?);
        let line = text.lines().find(|line| words.iter().all(|word| line.contains(word)))?;
        Some(line.chars().take(300).collect())
    }

    /// Waits until the log contains such a line.
    ///
    /// # Errors
    /// When it does not appear in time.
    pub async fn wait_for_log_line(&self, name: &str, from: u64, words: &[&str]) -> anyhow::Result<String> {
        let mut line = None;
        eventually(TIMEOUT, &format!("{name} logs {words:?}"), async || {
            line = self.find_log_line(name, from, words);
            line.is_some()
        })
        .await?;
        line.context("it was found")
    }

    fn log_path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(format!("{name}.log"))
    }
}
