//! Disk faults under a working node: slow, hanging, failing and full disks.

use std::fs;
use std::ops::Range;

use granary_history::model::{FaultPhase, Installed};
use granary_test_disk::{Fault as DiskFault, Op, errno};
use rand::RngExt;

use super::{Fault, FaultInjector};
use crate::network::Host;
use crate::{TIMEOUT, eventually};

/// The duration of a slow sync, in microseconds.
const SLOW_MICROS: Range<u64> = 300_000..3_000_000;
/// The space left on a disk that is about to be full.
const LAST_BYTES: Range<u64> = 0..16 << 10;
/// Which operation fails, counted from the beginning of the fault.
const OPERATIONS_BEFORE: Range<u64> = 1..40;
/// All operations that change files.
const CHANGES: [Op; 7] = [Op::Open, Op::Write, Op::Truncate, Op::Sync, Op::Rename, Op::Remove, Op::MakeDir];

impl FaultInjector<'_> {
    pub(super) async fn inject_disk_fault(&mut self, fault: Fault, any: usize) -> anyhow::Result<()> {
        let node = match fault {
            Fault::SlowAnyDisk | Fault::HangingAnyDisk | Fault::FullSnapshots | Fault::FullEngine => any,
            _ => self.cluster.leader_of_most_shards().await?,
        };
        let (slow, left) = (self.rng.random_range(SLOW_MICROS), self.rng.random_range(LAST_BYTES));
        let nth = self.rng.random_range(OPERATIONS_BEFORE);
        let (log, engine) = ("/raft/log/", "/sled/");
        let once = |op: Op| vec![DiskFault::fail(op, errno::EIO, log).nth(nth).times(1)];
        let hang = |part: &str| CHANGES.map(|op| DiskFault::hang(op, part)).to_vec();
        match fault {
            Fault::SlowLeaderDisk | Fault::SlowAnyDisk => {
                self.inject_and_survive(fault, node, vec![DiskFault::delay(Op::Sync, slow, "")]).await
            }
            Fault::HangingLeaderDisk | Fault::HangingAnyDisk => self.inject_and_survive(fault, node, hang("")).await,
            Fault::HangingLeaderEngine => self.inject_and_survive(fault, node, hang(engine)).await,
            Fault::DamagedSstables => self.damage_sstables(node).await,
            Fault::FullSnapshots => self.fill_disk_for_snapshots(node).await,
            Fault::FailingSync => self.inject_and_crash(fault, node, once(Op::Sync), "the raft log failed").await,
            Fault::FailingWrite => self.inject_and_crash(fault, node, once(Op::Write), "the raft log failed").await,
            Fault::FullLog => {
                self.inject_and_crash(fault, node, vec![DiskFault::space(left, log)], "the raft log failed").await
            }
            Fault::FullEngine => {
                self.inject_and_crash(fault, node, vec![DiskFault::space(left, engine)], "the engine failed").await
            }
            _ => self.inject_and_crash(fault, node, vec![DiskFault::space(left, "")], "failed under").await,
        }
    }

    /// Injects a fault that the process must survive. Every shard must serve during it, and the node must catch up
    /// after it.
    async fn inject_and_survive(
        &mut self,
        fault: Fault,
        node: usize,
        disk_faults: Vec<DiskFault>,
    ) -> anyhow::Result<()> {
        let name = Host::Node(node).to_string();
        let log_length = self.cluster.log_length(&name);
        self.begin_disk_fault(fault, node, &disk_faults).await?;
        self.wait_for_writes_on_every_shard(fault).await?;
        self.wait_for_duration().await;
        self.wait_for_writes_on_every_shard(fault).await?;
        let line = self.cluster.find_log_line(&name, log_length, &["disk stall detected"]);
        let evidence = line.unwrap_or_else(|| "it did not hand over leadership".to_owned());
        self.record_fault(fault, FaultPhase::Once, &[name], Installed::Yes, evidence);
        self.end_disk_fault(fault, node)?;
        self.cluster.wait_until_caught_up(node).await
    }

    /// Flips a bit in the first block of each SSTable of shard 1, which a restore does not read.
    async fn damage_sstables(&mut self, node: usize) -> anyhow::Result<()> {
        let (fault, name) = (Fault::DamagedSstables, Host::Node(node).to_string());
        let each_has_one = async || self.cluster.lowest_snapshot_index(node).await > 0;
        eventually(TIMEOUT, "every shard of the node has a snapshot", each_has_one).await?;
        let replicas = self.cluster.wait_for_status(node).await?.replicas;
        self.cluster.kill(node)?;
        for replica in replicas.iter().filter(|replica| replica.shard == 1) {
            for file in
                fs::read_dir(self.cluster.data_dir(node).join(format!("shards/1-{}/sstables", replica.replica)))?
            {
                let path = file?.path();
                let mut bytes = fs::read(&path)?;
                if let Some(first) = bytes.first_mut() {
                    *first ^= 1;
                }
                fs::write(path, bytes)?;
            }
        }
        let log_length = self.cluster.log_length(&name);
        self.cluster.restart(node)?;
        let line = self.cluster.wait_for_log_line(&name, log_length, &["sstable fails a checksum"]).await?;
        self.record_fault(fault, FaultPhase::Once, &[name], Installed::Yes, line);
        let has_healed = async || {
            let replicas = self.cluster.status(node).await.map(|status| status.replicas).unwrap_or_default();
            replicas.iter().any(|replica| replica.shard == 1 && replica.engine_verified)
        };
        eventually(TIMEOUT, "the replica has read all its sstables", has_healed).await?;
        self.cluster.ready().await
    }

    /// Leaves no space for snapshots. The process must postpone them, keep running, and take one once there is space.
    async fn fill_disk_for_snapshots(&mut self, node: usize) -> anyhow::Result<()> {
        let (fault, name) = (Fault::FullSnapshots, Host::Node(node).to_string());
        // A replica whose first snapshot fails has no earlier one to keep, and its process ends.
        let each_has_one = async || self.cluster.lowest_snapshot_index(node).await > 0;
        eventually(TIMEOUT, "every shard of the node has a snapshot", each_has_one).await?;
        let log_length = self.cluster.log_length(&name);
        self.begin_disk_fault(fault, node, &[DiskFault::space(0, "/snapshots/")]).await?;
        let line = self
            .cluster
            .wait_for_log_line(&name, log_length, &["snapshot could not be written", "No space left"])
            .await?;
        self.wait_for_writes_on_every_shard(fault).await?;
        self.wait_for_duration().await;
        let before = self.cluster.lowest_snapshot_index(node).await;
        self.end_disk_fault(fault, node)?;
        let next = async || self.cluster.lowest_snapshot_index(node).await > before;
        eventually(TIMEOUT, &format!("a snapshot is taken after {line:?}"), next).await
    }

    /// Injects a fault that must end the process with a clear message in its log, while the other nodes continue to
    /// serve. The node is restarted either before or after its disk has recovered. In the first case it may end again,
    /// or wait.
    async fn inject_and_crash(
        &mut self,
        fault: Fault,
        node: usize,
        disk_faults: Vec<DiskFault>,
        words: &str,
    ) -> anyhow::Result<()> {
        let name = Host::Node(node).to_string();
        let log_length = self.cluster.log_length(&name);
        self.begin_disk_fault(fault, node, &disk_faults).await?;
        let ended = self.cluster.wait_for_crash(node).await?;
        let line = self.cluster.wait_for_log_line(&name, log_length, &["the process cannot continue", words]).await?;
        self.record_fault(fault, FaultPhase::Once, &[name], Installed::Yes, format!("{ended}: {line}"));
        self.wait_for_writes_on_every_shard(fault).await?;
        let too_early = self.rng.random_bool(0.5);
        if too_early {
            self.cluster.restart(node)?;
        }
        self.wait_for_duration().await;
        self.end_disk_fault(fault, node)?;
        if !too_early {
            self.cluster.restart(node)?;
        }
        self.cluster.wait_until_back(node).await?;
        self.cluster.wait_until_caught_up(node).await
    }

    /// Starts the fault and waits until it has affected an operation, which proves that it is in force.
    async fn begin_disk_fault(&self, fault: Fault, node: usize, disk_faults: &[DiskFault]) -> anyhow::Result<()> {
        let before = self.cluster.triggered_disk_faults(node)?.len();
        self.workload.take_longest_gap();
        self.cluster.set_disk_faults(node, disk_faults)?;
        let triggered =
            async || self.cluster.triggered_disk_faults(node).is_ok_and(|triggered| triggered.len() > before);
        let seen = eventually(TIMEOUT, "the disk fault affects an operation", triggered).await;
        let installed = if seen.is_ok() { Installed::Yes } else { Installed::Unclear };
        let first = self.cluster.triggered_disk_faults(node)?.get(before).cloned().unwrap_or_default();
        self.record_fault(
            fault,
            FaultPhase::Begin,
            &[Host::Node(node).to_string()],
            installed,
            format!("first affected: {first}"),
        );
        Ok(())
    }

    fn end_disk_fault(&self, fault: Fault, node: usize) -> anyhow::Result<()> {
        self.cluster.set_disk_faults(node, &[])?;
        let triggered = self.cluster.triggered_disk_faults(node)?.len();
        let longest_gap = self.workload.take_longest_gap();
        let evidence =
            format!("{triggered} operations affected; longest time without a write on a shard: {longest_gap:.1?}");
        self.record_fault(fault, FaultPhase::End, &[Host::Node(node).to_string()], Installed::Yes, evidence);
        Ok(())
    }
}
