//! The service for writes and reads of the shards that have a replica on this node.

use std::sync::Arc;

use granary_consensus::PeerPool;
use granary_proto::convert::status_of;
use granary_proto::internal::{
    self, read_index_response, shard_list_response, shard_read_response, shard_server::Shard, shard_write_response,
};
use granary_types::{Error, NodeId, ShardId};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::{no_replica, not_leader, read_index_at};
use crate::Metrics;
use crate::replica::Replica;
use crate::replica::error::ReplicaError;
use crate::replica::merge_updates::check_from_router;
use crate::replica::registry::Replicas;
use crate::served_sample::ServedRecords;

/// The most keys of one call.
const KEYS_MAX: usize = 10_000;
/// The most writes of one call.
const WRITES_MAX: usize = 10_000;
/// The most shards for which one response contains leader votes.
const VOTES_MAX: usize = 64;
/// The most records that one call lists.
const LISTED_MAX: u32 = 10_000;

/// The service.
#[derive(Debug, Clone)]
pub struct ShardService {
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) catalog: watch::Receiver<Arc<granary_catalog::CatalogView>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) served: Arc<ServedRecords>,
}

impl ShardService {
    fn replica(&self, shard: u32) -> Result<Arc<Replica>, Status> {
        let shard = ShardId(shard);
        self.replicas.get(shard).ok_or_else(|| no_replica(&self.replicas, shard))
    }

    fn reading_replica(&self, shard: u32) -> Result<Arc<Replica>, ReplicaError> {
        self.replica(shard)
            .map_err(|status| ReplicaError::Failed(Error::new(granary_types::ErrorKind::Unavailable, status.message())))
    }

    /// The read index of the shard's leader, which is on `node`.
    pub(crate) async fn leader_read_index(&self, shard: ShardId, node: NodeId) -> Result<u64, ReplicaError> {
        let address = self.catalog.borrow().node_address(node).map(str::to_owned);
        match address {
            Some(address) => read_index_at(&self.peers, &address, shard).await,
            None => Err(ReplicaError::NotLeader(None)),
        }
    }

    /// Lists records at the leader, from a state that is not older than the call.
    async fn list_records(
        &self,
        request: internal::ShardListRequest,
    ) -> Result<shard_list_response::Result, ReplicaError> {
        let replica = self.reading_replica(request.shard)?;
        let linearizable = internal::ShardReadRequest::default();
        let index = replica.index_for_read(&linearizable, async |_| Err(ReplicaError::NotLeader(None))).await?;
        replica.wait_applied(index).await?;
        let runtime = replica.runtime().clone();
        runtime.blocking(move || replica.list(&request)).await.unwrap_or_else(|error| {
            Err(ReplicaError::Failed(Error::new(granary_types::ErrorKind::Internal, format!("list records: {error}"))))
        })
    }

    async fn read_rows(&self, request: internal::ShardReadRequest) -> Result<internal::ShardRows, ReplicaError> {
        let replica = self.reading_replica(request.shard)?;
        let (shard, level) = (replica.shard(), request.level());
        let wants_leader_check = request.wants_leader_check && level == internal::ReadLevel::Linearizable;
        let (index, read_under) = match wants_leader_check.then(|| replica.group().unconfirmed_read_index()).flatten() {
            Some((index, vote)) => (index, Some(vote)),
            None => {
                let ask_leader = async |node| self.leader_read_index(shard, node).await;
                (replica.index_for_read(&request, ask_leader).await?, None)
            }
        };
        replica.wait_applied(index).await?;
        let counted = self.metrics.reads.with_label_values(&[&shard.to_string(), level_label(level)]);
        counted.inc_by(request.keys.len() as u64);
        let votes = self.votes(&request.leader_check_shards);
        let sampled = self.served.choose(&request.keys);
        let rows = replica.read(request).await?;
        if !sampled.is_empty() {
            self.sample(&replica, &sampled);
        }
        Ok(internal::ShardRows { read_under, votes, ..rows })
    }

    /// Adds whole records to the sample. They were just read, so they are in a cache.
    fn sample(&self, replica: &Replica, keys: &[internal::RecordKey]) {
        let now_us = replica.runtime().now_micros();
        keys.iter().for_each(|key| self.served.add(key, &replica.store().read(key, &[]), now_us));
    }

    /// The votes of this node's replicas for the leaders of these shards.
    fn votes(&self, shards: &[u32]) -> Vec<internal::LeaderVote> {
        let replicas = shards.iter().take(VOTES_MAX).filter_map(|shard| self.replicas.get(ShardId(*shard)));
        replicas.filter_map(|replica| replica.group().leader_vote()).collect()
    }
}

/// The consistency level as the metric's label.
fn level_label(level: internal::ReadLevel) -> &'static str {
    match level {
        internal::ReadLevel::Linearizable => "linearizable",
        internal::ReadLevel::Session => "session",
        internal::ReadLevel::BoundedStaleness => "bounded_staleness",
        internal::ReadLevel::Eventual => "eventual",
    }
}

#[tonic::async_trait]
impl Shard for ShardService {
    async fn write(
        &self,
        request: Request<internal::ShardWriteRequest>,
    ) -> Result<Response<internal::ShardWriteResponse>, Status> {
        let request = request.into_inner();
        if request.writes.is_empty() || request.writes.len() > WRITES_MAX {
            return Err(Status::invalid_argument(format!("a call takes 1 to {WRITES_MAX} writes")));
        }
        for write in &request.writes {
            // A write that cannot be decoded must never enter the Raft log.
            granary_proto::convert::write_from_wire(write.clone()).map_err(|error| status_of(&error))?;
            check_from_router(write).map_err(|error| status_of(&error))?;
        }
        let replica = self.replica(request.shard)?;
        let result = match replica.write(request.writes).await {
            Ok(applied) => shard_write_response::Result::Written(internal::ShardWritten {
                raft_index: applied.index,
                outcomes: applied.outcomes,
            }),
            Err(ReplicaError::NotLeader(leader)) => shard_write_response::Result::NotLeader(not_leader(leader)),
            Err(ReplicaError::Failed(error)) => return Err(status_of(&error)),
        };
        Ok(Response::new(internal::ShardWriteResponse { result: Some(result) }))
    }

    async fn read(
        &self,
        request: Request<internal::ShardReadRequest>,
    ) -> Result<Response<internal::ShardReadResponse>, Status> {
        let request = request.into_inner();
        if request.keys.len() > KEYS_MAX {
            return Err(Status::invalid_argument(format!("a call takes at most {KEYS_MAX} keys")));
        }
        let result = match self.read_rows(request).await {
            Ok(rows) => shard_read_response::Result::Rows(rows),
            Err(ReplicaError::NotLeader(leader)) => shard_read_response::Result::NotLeader(not_leader(leader)),
            Err(ReplicaError::Failed(error)) => return Err(status_of(&error)),
        };
        Ok(Response::new(internal::ShardReadResponse { result: Some(result) }))
    }

    async fn list(
        &self,
        request: Request<internal::ShardListRequest>,
    ) -> Result<Response<internal::ShardListResponse>, Status> {
        let request = request.into_inner();
        if request.records_max == 0 || request.records_max > LISTED_MAX {
            return Err(Status::invalid_argument(format!("a call lists 1 to {LISTED_MAX} records")));
        }
        let result = match self.list_records(request).await {
            Ok(result) => result,
            Err(ReplicaError::NotLeader(leader)) => shard_list_response::Result::NotLeader(not_leader(leader)),
            Err(ReplicaError::Failed(error)) => return Err(status_of(&error)),
        };
        Ok(Response::new(internal::ShardListResponse { result: Some(result) }))
    }

    async fn read_index(
        &self,
        request: Request<internal::ReadIndexRequest>,
    ) -> Result<Response<internal::ReadIndexResponse>, Status> {
        let replica = self.replica(request.into_inner().shard)?;
        let linearizable = internal::ShardReadRequest::default();
        let index = replica.index_for_read(&linearizable, async |_| Err(ReplicaError::NotLeader(None))).await;
        let result = match index {
            Ok(index) => read_index_response::Result::ReadIndex(index),
            Err(ReplicaError::NotLeader(leader)) => read_index_response::Result::NotLeader(not_leader(leader)),
            Err(ReplicaError::Failed(error)) => return Err(status_of(&error)),
        };
        Ok(Response::new(internal::ReadIndexResponse { result: Some(result) }))
    }
}
