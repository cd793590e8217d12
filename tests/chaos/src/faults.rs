//! Injects faults into the cluster, one at a time, each with evidence that it was in force.
//!
//! To add a fault, add a variant to [`Fault`] and to [`Fault::ALL`], and inject it in [`FaultInjector::run`]. The code
//! must begin the fault, let it last, end it, and record both in the history.

mod directories;
mod disk;
mod membership;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use granary_history::Recorder;
use granary_history::model::{self, EventKind, FaultPhase, Installed};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::cluster::Service;
use crate::network::{Cut, Host};
use crate::workload::Workload;
use crate::{Cluster, TIMEOUT, eventually};

/// How soon a cut must have blocked a message: nodes exchange several per second.
const CUT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of acknowledged writes that show that the cluster serves again.
const WRITES_AFTER: u64 = 60;
/// The number of acknowledged writes that show that a shard serves during a fault.
const WRITES_PER_SHARD: u64 = 10;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Kills the node that leads the most shards with SIGKILL, then restarts it.
    KillLeader,
    /// Kills any node with SIGKILL, then restarts it.
    KillAny,
    /// Kills all nodes at once with SIGKILL, then restarts them.
    KillAll,
    /// Kills the router with SIGKILL, then restarts it. Clients lose all calls in flight.
    KillRouter,
    /// Kills the compactor with SIGKILL and restarts it, twice.
    KillCompactor,
    /// Pauses the node that leads the most shards, for longer than lease and election.
    PauseLeader,
    /// Pauses any node.
    PauseAny,
    /// Cuts the node that leads the most shards off from the other nodes, but not from clients.
    IsolateLeader,
    /// Cuts a node off from the other nodes and from clients.
    IsolateAny,
    /// Drops what the leader sends to the other nodes, but not what they send to it.
    LeaderIsNotHeard,
    /// Drops what the other nodes send to the leader, but not what it sends to them.
    LeaderDoesNotHear,
    /// Cuts two nodes off from each other; the third can reach both.
    Partial,
    /// Cuts a node off from the others and reconnects it several times.
    Flapping,
    /// Cuts a leader off, then kills and restarts it before it is reconnected.
    KillBehindCut,
    /// Slows syncs on the disk of the node that leads the most shards, by up to three seconds.
    SlowLeaderDisk,
    /// Slows syncs on the disk of any node, by up to three seconds.
    SlowAnyDisk,
    /// Hangs the disk of the node that leads the most shards: no operation that changes files returns.
    HangingLeaderDisk,
    /// Hangs the disk of any node.
    HangingAnyDisk,
    /// Hangs only the engine's directory of the node that leads the most shards; its Raft logs work.
    HangingLeaderEngine,
    /// Fails one sync of a Raft log on the node that leads the most shards. Its process must end.
    FailingSync,
    /// Fails one write to a Raft log on the node that leads the most shards. Its process must end.
    FailingWrite,
    /// Fills the disk for one Raft log of the node that leads the most shards.
    FullLog,
    /// Fills the disk for the snapshots of any node, which must keep running.
    FullSnapshots,
    /// Fills the disk for the engine of any node.
    FullEngine,
    /// Fills the whole disk of the node that leads the most shards.
    FullDisk,
    /// Kills a node, damages the SSTables of one replica, and restarts the node. The replica must heal itself.
    DamagedSstables,
    /// Starts a node on an older copy of its data directory, then on the original.
    OlderCopy,
    /// Starts a node without its Raft logs, then with them.
    EmptiedLogs,
    /// Starts a node on an empty directory under its old address, then on the original.
    EmptiedDirectory,
    /// Runs two processes as the same node, on two copies of its directory. Its refused replicas must be replaced.
    Twins,
    /// Kills a node and starts it on an empty directory. Its replicas must be replaced.
    Wipe,
    /// Kills a node until it is replaced and forgotten, then starts it with its old data. It must join again.
    Lose,
    /// Drains the node that leads the most shards, and takes the drain back when the node has deleted its replicas.
    Drain,
    /// Drains a node, and kills, pauses or cuts off any node, or kills all, while replicas move.
    DrainUnderFault,
}

impl Fault {
    /// All kinds of faults.
    pub const ALL: [Self; 34] = [
        Self::KillLeader,
        Self::KillAny,
        Self::KillAll,
        Self::KillRouter,
        Self::KillCompactor,
        Self::PauseLeader,
        Self::PauseAny,
        Self::IsolateLeader,
        Self::IsolateAny,
        Self::LeaderIsNotHeard,
        Self::LeaderDoesNotHear,
        Self::Partial,
        Self::Flapping,
        Self::KillBehindCut,
        Self::SlowLeaderDisk,
        Self::SlowAnyDisk,
        Self::HangingLeaderDisk,
        Self::HangingAnyDisk,
        Self::HangingLeaderEngine,
        Self::FailingSync,
        Self::FailingWrite,
        Self::FullLog,
        Self::FullSnapshots,
        Self::FullEngine,
        Self::FullDisk,
        Self::DamagedSstables,
        Self::OlderCopy,
        Self::EmptiedLogs,
        Self::EmptiedDirectory,
        Self::Twins,
        Self::Wipe,
        Self::Lose,
        Self::Drain,
        Self::DrainUnderFault,
    ];

    /// The name in the history and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::KillLeader => "kill-leader",
            Self::KillAny => "kill-any",
            Self::KillAll => "kill-all",
            Self::KillRouter => "kill-router",
            Self::KillCompactor => "kill-compactor",
            Self::PauseLeader => "pause-leader",
            Self::PauseAny => "pause-any",
            Self::IsolateLeader => "isolate-leader",
            Self::IsolateAny => "isolate-any",
            Self::LeaderIsNotHeard => "leader-is-not-heard",
            Self::LeaderDoesNotHear => "leader-does-not-hear",
            Self::Partial => "partial-partition",
            Self::Flapping => "flapping",
            Self::KillBehindCut => "kill-behind-cut",
            Self::SlowLeaderDisk => "slow-leader-disk",
            Self::SlowAnyDisk => "slow-disk",
            Self::HangingLeaderDisk => "hanging-leader-disk",
            Self::HangingAnyDisk => "hanging-disk",
            Self::HangingLeaderEngine => "hanging-leader-engine",
            Self::FailingSync => "failing-sync",
            Self::FailingWrite => "failing-write",
            Self::FullLog => "full-log",
            Self::FullSnapshots => "full-snapshots",
            Self::FullEngine => "full-engine",
            Self::FullDisk => "full-disk",
            Self::DamagedSstables => "damaged-sstables",
            Self::OlderCopy => "older-copy",
            Self::EmptiedLogs => "emptied-logs",
            Self::EmptiedDirectory => "emptied-directory",
            Self::Twins => "twins",
            Self::Wipe => "wipe",
            Self::Lose => "lose",
            Self::Drain => "drain",
            Self::DrainUnderFault => "drain-under-fault",
        }
    }

    /// Whether it needs the disks and the low limits of [`crate::ClusterSettings::on_faulty_disks`].
    pub fn is_disk_fault(self) -> bool {
        matches!(
            self,
            Self::SlowLeaderDisk
                | Self::SlowAnyDisk
                | Self::HangingLeaderDisk
                | Self::HangingAnyDisk
                | Self::HangingLeaderEngine
                | Self::FailingSync
                | Self::FailingWrite
                | Self::FullLog
                | Self::FullSnapshots
                | Self::FullEngine
                | Self::FullDisk
                | Self::DamagedSstables
        )
    }

    /// Whether it needs the spare nodes of [`crate::ClusterSettings::changing`].
    pub fn is_membership_fault(self) -> bool {
        matches!(self, Self::Wipe | Self::Lose | Self::Drain | Self::DrainUnderFault)
    }

    /// Whether it needs replicas that stay on their nodes.
    pub fn needs_fixed_replicas(self) -> bool {
        self.is_disk_fault()
            || matches!(self, Self::OlderCopy | Self::EmptiedLogs | Self::EmptiedDirectory | Self::Twins)
    }

    /// Returns the fault with this name.
    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|fault| fault.name() == name)
    }
}

/// Injects faults into a cluster.
#[derive(Debug)]
pub struct FaultInjector<'a> {
    /// The cluster.
    pub cluster: &'a mut Cluster,
    /// Records the faults.
    pub recorder: &'a Recorder,
    /// The load, which shows whether the cluster serves.
    pub workload: &'a Workload,
    /// Chooses the affected nodes and the durations.
    pub rng: &'a mut StdRng,
    /// The maximum duration of a fault; each lasts at least half as long.
    pub longest: Duration,
}

impl FaultInjector<'_> {
    /// Injects a fault, ends it, and waits until writes are acknowledged again.
    ///
    /// # Errors
    /// When the fault cannot be injected or the cluster does not serve after it.
    pub async fn run(&mut self, fault: Fault) -> anyhow::Result<()> {
        let any = self.rng.random_range(0..self.cluster.node_count());
        match fault {
            Fault::KillLeader => self.kill(fault, vec![self.cluster.leader_of_most_shards().await?]).await,
            Fault::KillAny => self.kill(fault, vec![any]).await,
            Fault::KillAll => self.kill(fault, (0..self.cluster.node_count()).collect()).await,
            Fault::KillRouter => self.kill_service(fault, Service::Router),
            Fault::KillCompactor => {
                self.kill_service(fault, Service::Compactor)?;
                // The compactor may or may not have started working again: both cases are worth testing.
                self.wait_for_duration().await;
                self.kill_service(fault, Service::Compactor)
            }
            Fault::PauseLeader => self.pause(fault, self.cluster.leader_of_most_shards().await?).await,
            Fault::PauseAny => self.pause(fault, any).await,
            Fault::IsolateLeader => {
                let cuts = self.isolated(self.cluster.leader_of_most_shards().await?, true, true);
                self.cut(fault, cuts).await
            }
            Fault::IsolateAny => {
                let mut cuts = self.isolated(any, true, true);
                cuts.extend([(Host::Node(any), Host::Clients), (Host::Clients, Host::Node(any))]);
                self.cut(fault, cuts).await
            }
            Fault::LeaderIsNotHeard => {
                let cuts = self.isolated(self.cluster.leader_of_most_shards().await?, true, false);
                self.cut(fault, cuts).await
            }
            Fault::LeaderDoesNotHear => {
                let cuts = self.isolated(self.cluster.leader_of_most_shards().await?, false, true);
                self.cut(fault, cuts).await
            }
            Fault::Partial => {
                let other = (any + 1) % self.cluster.node_count();
                let (any, other) = (Host::Node(any), Host::Node(other));
                self.cut(fault, BTreeSet::from([(any, other), (other, any)])).await
            }
            Fault::Flapping => self.cut_repeatedly(any).await,
            Fault::KillBehindCut => self.kill_behind_cut().await,
            _ if fault.is_membership_fault() => Box::pin(self.inject_membership_fault(fault, any)).await,
            _ if fault.is_disk_fault() => Box::pin(self.inject_disk_fault(fault, any)).await,
            _ => Box::pin(self.inject_directory_fault(fault, any)).await,
        }
        .with_context(|| format!("fault {}", fault.name()))?;
        self.wait_for_writes(fault).await
    }

    /// The cuts that isolate a node from all other nodes, for outgoing and incoming messages.
    fn isolated(&self, node: usize, outgoing: bool, incoming: bool) -> BTreeSet<Cut> {
        let others = (0..self.cluster.node_count()).filter(|other| *other != node);
        let both = others.flat_map(|other| {
            let (node, other) = (Host::Node(node), Host::Node(other));
            [outgoing.then_some((node, other)), incoming.then_some((other, node))]
        });
        both.flatten().collect()
    }

    fn record_fault(
        &self,
        fault: Fault,
        phase: FaultPhase,
        targets: &[String],
        installed: Installed,
        evidence: String,
    ) {
        let (name, targets) = (fault.name().to_owned(), targets.to_vec());
        self.recorder.record(EventKind::Fault(model::Fault { name, targets, phase, installed, evidence }));
    }

    /// Waits for the random duration of a fault. No condition could end this wait early.
    async fn wait_for_duration(&mut self) {
        let longest = u64::try_from(self.longest.as_millis()).unwrap_or(u64::MAX);
        let millis = self.rng.random_range(longest / 2..=longest);
        tokio::time::sleep(Duration::from_millis(millis)).await;
    }

    async fn wait_for_writes(&self, fault: Fault) -> anyhow::Result<()> {
        let before = self.workload.acknowledged();
        let what = format!("writes are acknowledged after {}", fault.name());
        eventually(TIMEOUT, &what, async || self.workload.acknowledged() >= before + WRITES_AFTER).await
    }

    /// Waits until every shard has acknowledged more writes while a fault affects one node.
    async fn wait_for_writes_on_every_shard(&self, fault: Fault) -> anyhow::Result<()> {
        let before = self.workload.acknowledged_by_shard();
        eventually(TIMEOUT, &format!("every shard serves during {}", fault.name()), async || {
            let now = self.workload.acknowledged_by_shard();
            now.len() >= before.len()
                && now.iter().all(|(shard, writes)| *writes >= before.get(shard).unwrap_or(&0) + WRITES_PER_SHARD)
        })
        .await
    }

    async fn kill(&mut self, fault: Fault, nodes: Vec<usize>) -> anyhow::Result<()> {
        let targets: Vec<String> = nodes.iter().map(|node| Host::Node(*node).to_string()).collect();
        for node in &nodes {
            let evidence = self.cluster.kill(*node)?;
            self.record_fault(fault, FaultPhase::Begin, &[Host::Node(*node).to_string()], Installed::Yes, evidence);
        }
        self.wait_for_duration().await;
        for node in &nodes {
            self.cluster.restart(*node)?;
        }
        self.record_fault(fault, FaultPhase::End, &targets, Installed::Yes, "started again".to_owned());
        self.cluster.ready().await
    }

    fn kill_service(&mut self, fault: Fault, service: Service) -> anyhow::Result<()> {
        let evidence = self.cluster.kill_service(service)?;
        self.record_fault(fault, FaultPhase::Once, &[service.name().to_owned()], Installed::Yes, evidence);
        self.cluster.restart_service(service)
    }

    async fn pause(&mut self, fault: Fault, node: usize) -> anyhow::Result<()> {
        let targets = [Host::Node(node).to_string()];
        let evidence = self.cluster.pause(node).await?;
        self.record_fault(fault, FaultPhase::Begin, &targets, Installed::Yes, evidence);
        self.wait_for_duration().await;
        let evidence = self.cluster.resume(node).await?;
        self.record_fault(fault, FaultPhase::End, &targets, Installed::Yes, evidence);
        Ok(())
    }

    async fn cut(&mut self, fault: Fault, cuts: BTreeSet<Cut>) -> anyhow::Result<()> {
        self.begin_cut(fault, &cuts).await?;
        self.wait_for_duration().await;
        self.end_cut(fault, &cuts).await
    }

    /// Cuts connections and waits until the network has blocked something, which proves that the cut is in force.
    async fn begin_cut(&self, fault: Fault, cuts: &BTreeSet<Cut>) -> anyhow::Result<()> {
        self.cluster.network().set_cuts(cuts).await?;
        let blocked = async || self.cluster.network().blocked_count().is_ok_and(|count| count > 0);
        let seen = eventually(CUT_TIMEOUT, "the cut blocks a message", blocked).await;
        let installed = if seen.is_ok() { Installed::Yes } else { Installed::Unclear };
        self.record_fault(fault, FaultPhase::Begin, &describe_cuts(cuts), installed, self.evidence()?);
        Ok(())
    }

    async fn end_cut(&self, fault: Fault, cuts: &BTreeSet<Cut>) -> anyhow::Result<()> {
        let evidence = self.evidence()?;
        self.cluster.network().set_cuts(&BTreeSet::new()).await?;
        self.record_fault(fault, FaultPhase::End, &describe_cuts(cuts), Installed::Yes, evidence);
        Ok(())
    }

    fn evidence(&self) -> anyhow::Result<String> {
        let network = self.cluster.network();
        Ok(format!("{}: {} {}", network.name(), network.blocked_count()?, network.blocked_unit()))
    }

    async fn cut_repeatedly(&mut self, node: usize) -> anyhow::Result<()> {
        let cuts = self.isolated(node, true, true);
        for _ in 0..6 {
            self.begin_cut(Fault::Flapping, &cuts).await?;
            // Long enough for an election to start, but too short for most to finish.
            let millis = self.rng.random_range(200..2_500);
            tokio::time::sleep(Duration::from_millis(millis)).await;
            self.end_cut(Fault::Flapping, &cuts).await?;
            let millis = self.rng.random_range(100..1_000);
            tokio::time::sleep(Duration::from_millis(millis)).await;
        }
        Ok(())
    }

    async fn kill_behind_cut(&mut self) -> anyhow::Result<()> {
        let (fault, node) = (Fault::KillBehindCut, self.cluster.leader_of_most_shards().await?);
        let cuts = self.isolated(node, true, true);
        self.begin_cut(fault, &cuts).await?;
        self.wait_for_duration().await;
        let evidence = self.cluster.kill(node)?;
        self.record_fault(fault, FaultPhase::Once, &[Host::Node(node).to_string()], Installed::Yes, evidence);
        self.cluster.restart(node)?;
        self.wait_for_duration().await;
        self.end_cut(fault, &cuts).await
    }
}

fn describe_cuts(cuts: &BTreeSet<Cut>) -> Vec<String> {
    cuts.iter().map(|(from, to)| format!("{from} to {to}")).collect()
}
