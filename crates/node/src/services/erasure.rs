//! The service that erases records from a shard, and then from all files of a node (`docs/adr/0030-erasure.md`).

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use granary_catalog::{CatalogView, ERASURE_VERSION};
use granary_consensus::LogBackend;
use granary_proto::convert::status_of;
use granary_proto::internal::erasure_server::Erasure;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::{
    EraseRecords, EraseRequest, EraseResponse, ErasurePoint, RemoveTracesRequest, RemoveTracesResponse, ShardCommand,
    ShardReply, erase_response,
};
use granary_runtime::Runtime;
use granary_store::Engine;
use granary_types::{Error, ErrorKind, ShardId};
use prost::Message;
use tokio::sync::{Mutex, watch};
use tonic::{Request, Response, Status};

use super::meta::MetaService;
use super::{no_replica, not_leader};
use crate::raft_log::{DAMAGED_DIR, remove_dir};
use crate::replica::Replica;
use crate::replica::error::{ReplicaError, propose_error};
use crate::replica::registry::Replicas;
use crate::served_sample::ServedRecords;

/// The longest time for the replicas of this node to catch up and to take their snapshots.
const COMPACTION_TIMEOUT: Duration = Duration::from_mins(30);

/// The service.
#[derive(Debug)]
pub(crate) struct ErasureService {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    replicas: Arc<Replicas>,
    engine: Arc<dyn Engine>,
    logs: LogBackend,
    data_dir: PathBuf,
    served: Arc<ServedRecords>,
    /// Held while files are rewritten, also if the caller has gone.
    rewriting: Arc<Mutex<()>>,
}

#[tonic::async_trait]
impl Erasure for ErasureService {
    async fn erase(&self, request: Request<EraseRequest>) -> Result<Response<EraseResponse>, Status> {
        let EraseRequest { shard, keys } = request.into_inner();
        if self.catalog.borrow().membership().cluster_version < ERASURE_VERSION {
            return Err(status_of(&unavailable("erase records", "not all nodes run a build that can")));
        }
        let replica = self.replicas.get(ShardId(shard)).ok_or_else(|| no_replica(&self.replicas, ShardId(shard)))?;
        let command =
            ShardCommand { command: Some(Command::Erase(EraseRecords { stamp: self.runtime.now_nanos(), keys })) };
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
        let compacted = tokio::select! {
            compacted = self.compact_replicas(&request.get_ref().erasures) => compacted,
            _ = self.runtime.sleep_or_shutdown(COMPACTION_TIMEOUT) => {
                Err(unavailable("take snapshots", "the node stops, or its replicas do not catch up"))
            }
        };
        compacted.map_err(|error| status_of(&error))?;
        self.served.clear();
        self.rewrite_files().await.map_err(|error| status_of(&unavailable("rewrite files", error)))?;
        Ok(Response::new(RemoveTracesResponse {}))
    }
}

impl ErasureService {
    pub(crate) fn new(
        meta: &MetaService,
        engine: &Arc<dyn Engine>,
        logs: &LogBackend,
        served: &Arc<ServedRecords>,
    ) -> Self {
        Self {
            runtime: meta.runtime.clone(),
            catalog: meta.catalog.watch(),
            replicas: Arc::clone(&meta.replicas),
            engine: Arc::clone(engine),
            logs: logs.clone(),
            data_dir: meta.settings.data_dir.clone(),
            served: Arc::clone(served),
            rewriting: Arc::default(),
        }
    }

    async fn compact_replicas(&self, erasures: &[ErasurePoint]) -> Result<(), Error> {
        for erasure in erasures {
            let shard = ShardId(erasure.shard);
            let replica = self.replicas.get(shard);
            let dirs = self.directories_of(shard).map_err(|error| unavailable("list replicas", error))?;
            if dirs.iter().any(|dir| replica.as_ref().is_none_or(|replica| replica.dir() != dir)) {
                let why = "the node has files of a replica that does not run; wait until it is started or deleted";
                return Err(unavailable(&format!("compact shard {shard}"), why));
            }
            if let Some(replica) = replica {
                self.compact(&replica, erasure).await?;
            }
        }
        Ok(())
    }

    fn directories_of(&self, shard: ShardId) -> io::Result<Vec<PathBuf>> {
        let (prefix, mut dirs) = (format!("{shard}-"), Vec::new());
        let entries = match fs::read_dir(self.data_dir.join("shards")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(dirs),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            dirs.extend(entry.file_name().to_string_lossy().starts_with(&prefix).then(|| entry.path()));
        }
        Ok(dirs)
    }

    /// Removes the records from the replica's snapshots, log and tree, once its change log no longer has them.
    async fn compact(&self, replica: &Replica, erasure: &ErasurePoint) -> Result<(), Error> {
        let (doing, store) = (format!("compact shard {}", replica.shard()), Arc::clone(replica.store()));
        let mut applied = replica.group().applied();
        while *applied.borrow_and_update() < erasure.index || store.change_log().trimmed_sequence < erasure.sequence {
            applied.changed().await.map_err(|_| unavailable(&doing, "its replica has stopped"))?;
        }
        replica.group().compact_log().await.map_err(|error| unavailable(&doing, error))?;
        let written = self.runtime.blocking(move || store.checkpoint().and_then(|()| store.remove_spilled_cells()));
        written.await.map_err(|error| unavailable(&doing, error))?.map_err(|error| unavailable(&doing, error))
    }

    /// Rewrites the files that all replicas share. They may also have records of replicas that have moved away.
    async fn rewrite_files(&self) -> io::Result<()> {
        let rewriting = Arc::clone(&self.rewriting).lock_owned().await;
        let (logs, engine, damaged) = (self.logs.clone(), Arc::clone(&self.engine), self.data_dir.join(DAMAGED_DIR));
        let background = self.runtime.background();
        let rewritten = background.blocking(move || {
            let _rewriting = rewriting;
            if let LogBackend::Shared(log) = logs {
                log.rewrite()?;
            }
            remove_dir(&damaged)?;
            engine.rewrite().map_err(io::Error::other)
        });
        rewritten.await?
    }
}

fn unavailable(doing: &str, why: impl Display) -> Error {
    Error::new(ErrorKind::Unavailable, format!("{doing}: {why}"))
}
