//! The service for writes and reads of the shards that have a replica on this node.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use granary_consensus::PeerPool;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::status_of;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::shard_server::{Shard, ShardServer};
use granary_proto::internal::{
    self, read_index_response, shard_list_response, shard_load_response, shard_read_response, shard_source_response,
    shard_write_response,
};
use granary_proto::v12;
use granary_runtime::{Runtime, with_deferred_wakes};
use granary_transport::{ClusterCheck, Services, methods};
use granary_types::{Error, ErrorKind, NodeId, ShardId};
use prost::Message;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{no_replica, not_leader, read_index_at};
use crate::Metrics;
use crate::replica::error::{ReplicaError, propose_error};
use crate::replica::registry::Replicas;
use crate::replica::write_queue::EntryTimes;
use crate::replica::{Replica, TREE_READS_INLINE_MAX};
use crate::served_sample::ServedRecords;

/// The most keys of one call.
const KEYS_MAX: usize = 10_000;
/// A read of more keys gets a task, so that the other calls of its router do not wait for it.
const KEYS_WITHOUT_TASK_MAX: usize = 256;
/// The most writes of one call.
const WRITES_MAX: usize = 10_000;
/// The most shards for which one response contains leader votes.
const VOTES_MAX: usize = 1_024;
/// How long the other shards of a read wait for a shard that is not ready. Longer than a busy node needs to apply what is committed.
const SLOW_PART_WAIT: Duration = Duration::from_millis(10);
/// The most records that one call lists.
const LISTED_MAX: u32 = 10_000;

/// The service.
#[derive(Debug, Clone)]
pub struct ShardService {
    pub(crate) runtime: Runtime,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) catalog: watch::Receiver<Arc<granary_catalog::CatalogView>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) served: Arc<ServedRecords>,
}

/// A replica that has applied what a read must see.
struct PreparedRead {
    replica: Arc<Replica>,
    /// The leader's vote, if the caller checks the leader.
    read_under: Option<internal::LeaderVote>,
}

impl ShardService {
    fn replica(&self, shard: u32) -> Result<Arc<Replica>, Status> {
        let shard = ShardId(shard);
        self.replicas.get(shard).ok_or_else(|| no_replica(&self.replicas, shard))
    }

    fn reading_replica(&self, shard: u32) -> Result<Arc<Replica>, ReplicaError> {
        self.replica(shard).map_err(|status| ReplicaError::Failed(Error::new(ErrorKind::Unavailable, status.message())))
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
            Err(ReplicaError::Failed(Error::new(ErrorKind::Internal, format!("list records: {error}"))))
        })
    }

    /// Adds this service. Writes only wait for their Raft groups, and small reads are answered from memory, so both need no
    /// task each.
    pub(crate) fn add_to(self, services: Services, check: &ClusterCheck) -> Services {
        let service = Arc::new(self);
        let (server, reading) = (ShardServer::from_arc(Arc::clone(&service)), Arc::clone(&service));
        let server = server.max_decoding_message_size(MESSAGE_LEN_MAX).max_encoding_message_size(MESSAGE_LEN_MAX);
        let write = move |request| {
            let service = Arc::clone(&service);
            with_deferred_wakes(async move { service.write_to_replica(request).await })
        };
        let read = move |request: internal::ReadShardsRequest| {
            let service = Arc::clone(&reading);
            async move {
                if request.parts.iter().map(|part| part.keys.len()).sum::<usize>() <= KEYS_WITHOUT_TASK_MAX {
                    return service.read_parts(request).await;
                }
                let runtime = service.runtime.clone();
                Box::pin(runtime.run(async move { service.read_parts(request).await })).await
            }
        };
        services.with(check.guard(server)).with_method(&methods::WRITE, Some(check.clone()), write).with_method(
            &methods::READ_SHARDS,
            Some(check.clone()),
            read,
        )
    }

    async fn read_parts(&self, request: internal::ReadShardsRequest) -> Result<internal::ReadShardsResponse, Status> {
        let internal::ReadShardsRequest { parts, leader_check_shards } = request;
        check_keys(parts.iter().map(|part| part.keys.len().max(1)).sum())?;
        let began = self.runtime.instant();
        let prepared = self.prepare_parts(&parts).await;
        let wait = began.elapsed();
        let tree_reads_max = TREE_READS_INLINE_MAX.div_ceil(parts.len().max(1));
        let read = async |(part, prepared): (_, Option<_>)| internal::ShardReadResponse {
            result: match prepared {
                Some(prepared) => self.read_rows(part, prepared, tree_reads_max).await.ok(),
                None => None,
            },
        };
        let parts = join_all(parts.into_iter().zip(prepared).map(read)).await;
        let times = Some(read_times(began, wait));
        Ok(internal::ReadShardsResponse { parts, votes: self.votes(&leader_check_shards), times })
    }

    async fn write_to_replica(
        &self,
        request: internal::ShardWriteRequest,
    ) -> Result<internal::ShardWriteResponse, Status> {
        if !(1..=WRITES_MAX).contains(&(request.writes.len() + request.writes_v12.len())) {
            return Err(Status::invalid_argument(format!("a call takes 1 to {WRITES_MAX} writes")));
        }
        let old = request.writes_v12.iter().try_for_each(|old| check_from_router(&v12::upgrade(old)?));
        old.and_then(|()| request.writes.iter().try_for_each(check_from_router)).map_err(|error| status_of(&error))?;
        let replica = self.replica(request.shard)?;
        if request.is_best_effort {
            replica.check_room_for_best_effort().map_err(|error| status_of(&error))?;
        }
        let began = self.runtime.instant();
        let written = if request.writes.is_empty() {
            let runtime = replica.runtime().clone();
            Box::pin(runtime.run(async move { replica.write_v12(request.writes_v12, request.is_bulk).await })).await
        } else if request.is_bulk {
            Box::pin(replica.write_bulk(request.writes)).await
        } else {
            replica.write(request.writes).await
        };
        let result = match written {
            Ok(applied) => shard_write_response::Result::Written(internal::ShardWritten {
                raft_index: applied.index,
                outcomes: applied.outcomes,
                times: Some(write_times(began, applied.times)),
            }),
            Err(ReplicaError::NotLeader(leader)) => shard_write_response::Result::NotLeader(not_leader(leader)),
            Err(ReplicaError::Failed(error)) => return Err(status_of(&error)),
        };
        Ok(internal::ShardWriteResponse { result: Some(result) })
    }

    /// Waits until the replica has applied what the read must see.
    async fn prepare_read(&self, request: &internal::ShardReadRequest) -> Result<PreparedRead, ReplicaError> {
        let replica = self.reading_replica(request.shard)?;
        let wants_leader_check = request.wants_leader_check && request.level() == internal::ReadLevel::Linearizable;
        let (index, read_under) = match wants_leader_check.then(|| replica.group().unconfirmed_read_index()).flatten() {
            Some((index, vote)) => (index, Some(vote)),
            None => {
                let ask_leader = async |node| self.leader_read_index(replica.shard(), node).await;
                // Boxed, because the future is large.
                (Box::pin(replica.index_for_read(request, ask_leader)).await?, None)
            }
        };
        replica.wait_applied(index).await?;
        Ok(PreparedRead { replica, read_under })
    }

    /// Prepares the parts of a read at the same time, so that leaders that ask their followers share one round of messages.
    /// Gives up the parts that take [`SLOW_PART_WAIT`] longer than the first successful part.
    async fn prepare_parts(
        &self,
        parts: &[internal::ShardReadRequest],
    ) -> Vec<Option<Result<PreparedRead, ReplicaError>>> {
        let mut results: Vec<_> = parts.iter().map(|_| None).collect();
        let prepare = |(index, part)| self.prepare_read(part).map(move |result| (index, result));
        let mut waiting: FuturesUnordered<_> = parts.iter().enumerate().map(prepare).collect();
        while let Some((index, result)) = waiting.next().await {
            if Option::insert(&mut results[index], result).is_ok() {
                break;
            }
        }
        let rest = waiting.for_each(|(index, result)| {
            results[index] = Some(result);
            ready(())
        });
        _ = tokio::time::timeout(SLOW_PART_WAIT, rest).await;
        results
    }

    async fn read_rows(
        &self,
        request: internal::ShardReadRequest,
        prepared: Result<PreparedRead, ReplicaError>,
        tree_reads_max: usize,
    ) -> Result<shard_read_response::Result, Error> {
        let read = async {
            let PreparedRead { replica, read_under } = prepared?;
            let labels = || [replica.shard().to_string(), level_label(request.level()).to_owned()];
            let counter = &replica.keys_read[request.level() as usize];
            counter.get_or_init(|| self.metrics.reads.with_label_values(&labels())).inc_by(request.keys.len() as u64);
            let sampled = self.served.choose(&request.keys);
            let rows = replica.read(request, tree_reads_max).await?;
            if !sampled.is_empty() {
                self.sample(&replica, &sampled);
            }
            Ok(internal::ShardRows { read_under, ..rows })
        };
        match read.await {
            Ok(rows) => Ok(shard_read_response::Result::Rows(rows)),
            Err(ReplicaError::NotLeader(leader)) => Ok(shard_read_response::Result::NotLeader(not_leader(leader))),
            Err(ReplicaError::Failed(error)) => Err(error),
        }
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

fn write_times(began: Instant, EntryTimes { commit, apply }: EntryTimes) -> internal::WriteTimes {
    let queue = began.elapsed().saturating_sub(commit + apply);
    internal::WriteTimes { queue_us: micros(queue), commit_us: micros(commit), apply_us: micros(apply) }
}

fn read_times(began: Instant, wait: Duration) -> internal::ReadTimes {
    internal::ReadTimes { wait_us: micros(wait), read_us: micros(began.elapsed().saturating_sub(wait)) }
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

fn check_keys(count: usize) -> Result<(), Status> {
    if count > KEYS_MAX {
        Err(Status::invalid_argument(format!("a call takes at most {KEYS_MAX} keys")))
    } else {
        Ok(())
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

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Shard for ShardService {
    async fn write(
        &self,
        request: Request<internal::ShardWriteRequest>,
    ) -> Result<Response<internal::ShardWriteResponse>, Status> {
        self.write_to_replica(request.into_inner()).await.map(Response::new)
    }

    async fn load(
        &self,
        request: Request<internal::ShardLoadRequest>,
    ) -> Result<Response<internal::ShardLoadResponse>, Status> {
        let internal::ShardLoadRequest { shard, piece } = request.into_inner();
        let replica = self.replica(shard)?;
        let runtime = replica.runtime().clone();
        let result = match runtime.run(async move { replica.queue().load(piece.unwrap_or_default()).await }).await {
            Ok(reply) => shard_load_response::Result::Reply(reply),
            Err(ReplicaError::NotLeader(leader)) => shard_load_response::Result::NotLeader(not_leader(leader)),
            Err(ReplicaError::Failed(error)) => return Err(status_of(&error)),
        };
        Ok(Response::new(internal::ShardLoadResponse { result: Some(result) }))
    }

    async fn change_source(
        &self,
        request: Request<internal::ShardSourceRequest>,
    ) -> Result<Response<internal::ShardSourceResponse>, Status> {
        let internal::ShardSourceRequest { shard, command } = request.into_inner();
        let command = internal::ShardCommand { command: Some(Command::Source(command.unwrap_or_default())) };
        let result =
            match self.replica(shard)?.group().propose(command.encode_to_vec().into()).await.map_err(propose_error) {
                Ok(applied) => {
                    let reply = internal::ShardReply::decode(applied.reply).unwrap_or_default().source;
                    shard_source_response::Result::Reply(
                        reply.ok_or_else(|| Status::internal("the command has no reply"))?,
                    )
                }
                Err(ReplicaError::NotLeader(leader)) => shard_source_response::Result::NotLeader(not_leader(leader)),
                Err(ReplicaError::Failed(error)) => return Err(status_of(&error)),
            };
        Ok(Response::new(internal::ShardSourceResponse { result: Some(result) }))
    }

    async fn read(
        &self,
        request: Request<internal::ShardReadRequest>,
    ) -> Result<Response<internal::ShardReadResponse>, Status> {
        let request = request.into_inner();
        check_keys(request.keys.len())?;
        let began = self.runtime.instant();
        let prepared = self.prepare_read(&request).await;
        let wait = began.elapsed();
        let mut result =
            self.read_rows(request, prepared, TREE_READS_INLINE_MAX).await.map_err(|error| status_of(&error))?;
        if let shard_read_response::Result::Rows(rows) = &mut result {
            rows.times = Some(read_times(began, wait));
        }
        Ok(Response::new(internal::ShardReadResponse { result: Some(result) }))
    }

    async fn read_shards(
        &self,
        request: Request<internal::ReadShardsRequest>,
    ) -> Result<Response<internal::ReadShardsResponse>, Status> {
        self.read_parts(request.into_inner()).await.map(Response::new)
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

/// A write that cannot be decoded must never enter the Raft log.
fn check_from_router(write: &internal::Write) -> Result<(), Error> {
    match granary_proto::convert::write_from_wire(write)?.kind {
        granary_types::WriteKind::Expiry { .. } => Err(Error::invalid("only a shard's leader removes expired records")),
        _ => Ok(()),
    }
}
