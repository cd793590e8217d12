//! Faults that make replicas move: lost disks, lost nodes and drains.

use std::time::Duration;

use granary_history::model::{FaultPhase, Installed};
use granary_proto::internal::SetDraining;
use granary_proto::internal::change_cluster_request::Change;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{Fault, FaultInjector};
use crate::network::Host;
use crate::{TIMEOUT, eventually};

const DURING_DRAIN: [Fault; 5] =
    [Fault::KillAny, Fault::KillLeader, Fault::KillAll, Fault::PauseAny, Fault::IsolateAny];

impl FaultInjector<'_> {
    pub(super) async fn inject_membership_fault(&mut self, fault: Fault, any: usize) -> anyhow::Result<()> {
        let node = if fault == Fault::Drain { self.cluster.leader_of_most_shards().await? } else { any };
        let (id, targets) = (self.cluster.wait_for_status(node).await?.id, [Host::Node(node).to_string()]);
        self.record_fault(fault, FaultPhase::Begin, &targets, Installed::Yes, format!("node {id}"));
        if matches!(fault, Fault::Wipe | Fault::Lose) {
            self.cluster.kill(node)?;
            match fault {
                Fault::Wipe => std::fs::remove_dir_all(self.cluster.data_dir(node))?,
                _ => self.cluster.wait_until_settled().await?,
            }
            self.cluster.restart(node)?;
        } else {
            self.drain(fault, node, id).await?;
        }
        self.cluster.wait_until_settled().await?;
        self.record_fault(fault, FaultPhase::End, &targets, Installed::Yes, "all replicas are healthy".to_owned());
        self.cluster.ready().await
    }

    async fn drain(&mut self, fault: Fault, node: usize, id: u64) -> anyhow::Result<()> {
        let drain = |draining| Change::SetDraining(SetDraining { node: id, draining });
        self.cluster.change(drain(true)).await?;
        if fault == Fault::DrainUnderFault {
            // The fault hits a random step of the moves.
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..1_500))).await;
            let other = *DURING_DRAIN.choose(self.rng).expect("not empty");
            Box::pin(self.run(other)).await?;
            // A node that was down for long is forgotten together with its drain.
            self.cluster.wait_until_settled().await?;
            self.cluster.change(drain(true)).await?;
        }
        self.cluster.wait_until_settled().await?;
        let data = self.cluster.data_dir(node);
        let is_empty =
            async || data.join("shards").read_dir().into_iter().flatten().count() == 0 && !data.join("meta").exists();
        eventually(TIMEOUT, "the drained node has deleted its replicas", is_empty).await?;
        // The workload's identifiers.
        let search = || std::process::Command::new("grep").args(["-rqaE", "key-[0-9]"]).arg(&data).status();
        let has_no_record = async || search().is_ok_and(|status| status.code() == Some(1));
        eventually(TIMEOUT, "no file of the drained node has a record", has_no_record).await?;
        self.cluster.change(drain(false)).await
    }
}
