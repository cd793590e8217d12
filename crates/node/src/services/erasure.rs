//! The service that erases records from a shard, and then from all files of a node
//! (`docs/internals/adr/0030-erasure.md`).

use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use granary_proto::convert::status_of;
use granary_proto::internal::erasure_server::Erasure;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::{
    EraseRecords, EraseRequest, EraseResponse, ErasurePoint, RemoveTracesRequest, RemoveTracesResponse, ShardCommand,
    ShardReply, erase_response,
};
use granary_runtime::Runtime;
use granary_types::{Error, FeatureGroupId, ShardId};
use prost::Message;
use tonic::{Request, Response, Status};

use super::meta::MetaService;
use super::{no_replica, not_leader};
use crate::reclaim::{COMPACTION_TIMEOUT, Reclaimer, unavailable};
use crate::replica::Replica;
use crate::replica::error::{ReplicaError, propose_error};
use crate::replica::registry::Replicas;

/// The service.
#[derive(Debug)]
pub(crate) struct ErasureService {
    runtime: Runtime,
    replicas: Arc<Replicas>,
    reclaimer: Arc<Reclaimer>,
}

#[tonic::async_trait]
impl Erasure for ErasureService {
    async fn erase(&self, request: Request<EraseRequest>) -> Result<Response<EraseResponse>, Status> {
        let EraseRequest { shard, keys, fenced_sources } = request.into_inner();
        let replica = self.replicas.get(ShardId(shard)).ok_or_else(|| no_replica(&self.replicas, ShardId(shard)))?;
        if !replica.store().has_slots() {
            return Err(Status::unavailable("the shard is not open yet, and a restore may still bring the records"));
        }
        let erase = EraseRecords { stamp: self.runtime.now_nanos(), keys, fenced_sources };
        let command = ShardCommand { command: Some(Command::Erase(erase)) };
        let result = match replica.group().propose(command.encode_to_vec().into()).await.map_err(propose_error) {
            Ok(applied) => {
                let reply = ShardReply::decode(applied.reply).unwrap_or_default();
                let stamp = reply.outcomes.first().ok_or_else(|| Status::internal("an erasure has no outcome"))?.stamp;
                let sequence = replica.store().change_log().last_sequence;
                erase_response::Result::Erased(ErasurePoint { shard, index: applied.index, stamp, sequence })
            }
            Err(ReplicaError::NotLeader(leader)) => erase_response::Result::NotLeader(not_leader(leader)),
            Err(ReplicaError::Failed(error)) => return Err(status_of(&error)),
        };
        Ok(Response::new(EraseResponse { result: Some(result) }))
    }

    async fn remove_traces(
        &self,
        request: Request<RemoveTracesRequest>,
    ) -> Result<Response<RemoveTracesResponse>, Status> {
        self.compact_replicas(request.get_ref()).await.map_err(|error| status_of(&error))?;
        let RemoveTracesRequest { purged_groups, deleted_groups, .. } = request.get_ref();
        purged_groups.iter().chain(deleted_groups).for_each(|group| self.reclaimer.served.forget(*group));
        self.reclaimer.rewrite_files().await.map_err(|error| status_of(&error))?;
        Ok(Response::new(RemoveTracesResponse {}))
    }
}

impl ErasureService {
    pub(crate) fn new(meta: &MetaService, reclaimer: Arc<Reclaimer>) -> Self {
        Self { runtime: meta.runtime.clone(), replicas: Arc::clone(&meta.replicas), reclaimer }
    }

    async fn compact_replicas(&self, request: &RemoveTracesRequest) -> Result<(), Error> {
        for erasure in &request.erasures {
            let shard = ShardId(erasure.shard);
            let replica = self.replicas.get(shard);
            let dirs = self.directories_of(shard).map_err(|error| unavailable("list replicas", error))?;
            if dirs.iter().any(|dir| replica.as_ref().is_none_or(|replica| replica.dir() != dir)) {
                let why = "the node has files of a replica that does not run; wait until it is started or deleted";
                return Err(unavailable(&format!("compact shard {shard}"), why));
            }
            if let Some(replica) = replica {
                let compact = async {
                    wait_until_erased(&replica, erasure, request).await?;
                    self.reclaimer.compact(&replica).await
                };
                tokio::select! {
                    compacted = compact => compacted?,
                    _ = self.runtime.sleep_or_shutdown(COMPACTION_TIMEOUT) => {
                        return Err(unavailable("take snapshots", "the node stops, or its replicas do not catch up"));
                    }
                }
            }
        }
        Ok(())
    }

    fn directories_of(&self, shard: ShardId) -> io::Result<Vec<PathBuf>> {
        let (prefix, mut dirs) = (format!("{shard}-"), Vec::new());
        let entries = match fs::read_dir(self.reclaimer.data_dir.join("shards")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(dirs),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            dirs.extend(entry.file_name().to_string_lossy().starts_with(&prefix).then(|| entry.path()));
        }
        Ok(dirs)
    }
}

/// Waits until neither the rows nor the change log of a replica have the erased records, or anything of the deleted
/// groups.
async fn wait_until_erased(
    replica: &Replica,
    erasure: &ErasurePoint,
    request: &RemoveTracesRequest,
) -> Result<(), Error> {
    let groups = [&request.purged_groups[..], &request.deleted_groups[..]].concat();
    let (store, mut applied) = (replica.store(), replica.group().applied());
    while *applied.borrow_and_update() < erasure.index
        || store.segments_after(u64::MAX, 0).trimmed_for(&groups) < erasure.sequence
        || store.outbox().first.is_some_and(|first| first <= erasure.sequence)
        || !request.deleted_groups.iter().all(|group| store.has_freed(FeatureGroupId(*group)))
    {
        let stopped = |_| unavailable(&format!("compact shard {}", replica.shard()), "its replica has stopped");
        applied.changed().await.map_err(stopped)?;
    }
    Ok(())
}
