//! Calls the admin API of a cluster.

use std::time::Duration;

use anyhow::Context;
use granary_proto::internal::change_cluster_request::Change;
use granary_proto::internal::{
    ChangeClusterRequest, ClusterDescription, DescribeClusterRequest, admin_client::AdminClient,
};
use tonic::transport::{Channel, Endpoint};

use super::{Cluster, SEEDS};
use crate::{TIMEOUT, eventually};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Requests a change until a node accepts it.
    ///
    /// # Errors
    /// When none does in time.
    pub async fn change(&self, change: Change) -> anyhow::Result<()> {
        let (request, mut attempt) = (ChangeClusterRequest { dry_run: false, change: Some(change) }, 0);
        let accepted = async || self.admin(&mut attempt).change_cluster(request).await.is_ok();
        eventually(TIMEOUT, &format!("{change:?} is accepted"), accepted).await
    }

    /// Waits until the description of the cluster meets a condition.
    ///
    /// # Errors
    /// When it does not in time.
    pub async fn wait_until(&self, what: &str, condition: impl Fn(&ClusterDescription) -> bool) -> anyhow::Result<()> {
        let (mut attempt, mut last) = (0, None);
        let held = eventually(TIMEOUT, what, async || {
            let Ok(response) = self.admin(&mut attempt).describe_cluster(DescribeClusterRequest {}).await else {
                return false;
            };
            condition(last.insert(response.into_inner()))
        });
        held.await.with_context(|| format!("{last:?}"))
    }

    /// Waits until the cluster has exactly the nodes that run, every group has three healthy replicas, and none moves.
    ///
    /// # Errors
    /// When that takes too long.
    pub async fn wait_until_settled(&self) -> anyhow::Result<()> {
        let mut running = Vec::new();
        for node in (0..self.nodes.len()).filter(|node| self.nodes[*node].is_some()) {
            running.push(self.wait_for_status(node).await?.id);
        }
        running.sort_unstable();
        self.wait_until("the cluster has settled", |cluster| {
            let healthy = cluster.shards.iter().flat_map(|shard| &shard.replicas).filter(|it| it.state == "healthy");
            cluster.moves.is_empty()
                && healthy.count() == SEEDS * cluster.shards.len()
                && cluster.nodes.iter().all(|node| node.state == "up")
                && cluster.nodes.iter().map(|node| &node.id).eq(&running)
        })
        .await
    }

    /// A client of another node for each attempt.
    fn admin(&self, attempt: &mut usize) -> AdminClient<Channel> {
        *attempt += 1;
        let url = format!("http://{}", self.network.listen(*attempt % self.nodes.len()));
        let endpoint = Endpoint::from_shared(url).expect("an address");
        AdminClient::new(endpoint.connect_timeout(CALL_TIMEOUT).timeout(CALL_TIMEOUT).connect_lazy())
    }
}
