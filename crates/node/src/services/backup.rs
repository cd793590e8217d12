//! The service through which a compactor backs up the shards, and a restore fills them
//! (`docs/internals/adr/0051-backup.md`). Nodes never access the bucket themselves.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use granary_consensus::SharedLog;
use granary_proto::convert::{status_of, stream_from_wire, stream_to_wire, u128_to_wire};
use granary_proto::internal::backup_leader_request::Call;
use granary_proto::internal::backup_server::Backup;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::{
    BackupLeaderRequest, BackupLeaderResponse, BackupPollRequest, BackupPollResponse, BasePart, ReadBaseRequest,
    ReadLogRequest, ReadLogResponse, ReplicaProgress, StreamId,
};
use granary_types::Error;
use tonic::{Request, Response, Status};

use super::meta::MetaService;
use super::{ask_store, no_replica, not_leader};
use crate::base_export::export_base;
use crate::replica::Replica;
use crate::replica::error::{ReplicaError, propose_error, read_error};
use crate::state_digest::digest_to_wire;

/// How long one call waits for the backup.
const WAIT: Duration = Duration::from_secs(2);

/// The service.
#[derive(Debug)]
pub(crate) struct BackupService {
    pub(crate) meta: MetaService,
    pub(crate) logs: SharedLog,
}

#[tonic::async_trait]
impl Backup for BackupService {
    type ReadBaseStream = BoxStream<'static, Result<BasePart, Status>>;

    async fn poll(&self, request: Request<BackupPollRequest>) -> Result<Response<BackupPollResponse>, Status> {
        let BackupPollRequest { positions, report } = request.into_inner();
        let MetaService { runtime, replicas, warehouses, catalog, .. } = &self.meta;
        warehouses.record_backup(report.unwrap_or_default(), runtime.instant());
        for position in positions {
            if let Ok(replica) = self.replica(position.stream.as_ref()) {
                replica.group().set_archived_index(position.archived_index);
                replica.restorable_index.send_modify(|index| *index = position.restorable_index.max(*index));
            }
        }
        let all = replicas.all();
        let is_awaited = all.iter().any(|it| it.group().awaits_backup() || it.restorable_index.receiver_count() > 0);
        let replicas = ask_store(runtime, move || all.iter().filter_map(|it| progress(it)).collect()).await?;
        Ok(Response::new(BackupPollResponse { replicas, catalog_version: catalog.view().version, is_awaited }))
    }

    async fn read_log(&self, request: Request<ReadLogRequest>) -> Result<Response<ReadLogResponse>, Status> {
        let (logs, request) = (self.logs.clone(), request.into_inner());
        let read = self.meta.runtime.blocking(move || logs.read_commands(&request)).await.flatten();
        read.map(Response::new).map_err(|error| Status::unavailable(format!("read the raft log: {error}")))
    }

    async fn read_base(&self, request: Request<ReadBaseRequest>) -> Result<Response<Self::ReadBaseStream>, Status> {
        let replica = self.replica(request.get_ref().stream.as_ref())?;
        let (runtime, applied) = (replica.runtime(), replica.group().applied_index());
        let parts = export_base(&runtime.background(), Arc::clone(replica.store()), applied);
        let parts = parts.map_err(|error| status_of(&error)).take_until(runtime.shutdown_token().cancelled_owned());
        Ok(Response::new(parts.boxed()))
    }

    async fn call_leader(
        &self,
        request: Request<BackupLeaderRequest>,
    ) -> Result<Response<BackupLeaderResponse>, Status> {
        let BackupLeaderRequest { stream, call } = request.into_inner();
        match call_leader(&*self.replica(stream.as_ref())?, call).await {
            Ok(response) => Ok(Response::new(response)),
            Err(ReplicaError::NotLeader(leader)) => {
                let not_leader = Some(not_leader(leader).leader_node);
                Ok(Response::new(BackupLeaderResponse { not_leader, ..BackupLeaderResponse::default() }))
            }
            Err(ReplicaError::Failed(error)) => Err(status_of(&error)),
        }
    }
}

impl BackupService {
    fn replica(&self, stream: Option<&StreamId>) -> Result<Arc<Replica>, Status> {
        let (stream, replicas) = (stream_from_wire(stream).map_err(|error| status_of(&error))?, &self.meta.replicas);
        replicas.get(stream.shard).filter(|it| it.stream() == stream).ok_or_else(|| no_replica(replicas, stream.shard))
    }
}

/// `None` for a replica without slots. Blocks.
fn progress(replica: &Replica) -> Option<ReplicaProgress> {
    let (group, store) = (replica.group(), replica.store());
    // The state is read last, so that it is at least as new as the rest.
    let (status, applied) = (group.status(), group.applied_log_id().filter(|_| store.has_slots())?);
    let (id, is_read_only) = (group.spec().replica.0, store.is_read_only());
    Some(ReplicaProgress {
        stream: Some(stream_to_wire(replica.stream())),
        replica: id,
        term: status.term,
        leads: replica.leads() && status.leader.is_some() && (applied.term, applied.leader) == (status.term, id),
        purged_index: status.purged,
        applied: Some(applied),
        digest: store.digests().last().map(digest_to_wire),
        is_read_only,
    })
}

async fn call_leader(replica: &Replica, call: Option<Call>) -> Result<BackupLeaderResponse, ReplicaError> {
    let mut response = BackupLeaderResponse::default();
    match call.ok_or_else(|| ReplicaError::Failed(Error::invalid("this node does not know the call")))? {
        Call::SetReadOnly(value) => replica.propose(Command::SetReadOnly(value)).await.map_err(propose_error)?,
        Call::Restore(piece) => {
            granary_online_store::check_restore_piece(&piece).map_err(ReplicaError::Failed)?;
            replica.propose(Command::Restore(piece)).await.map_err(propose_error)?;
            // Nothing else is applied to this shard meanwhile, so this call does not block.
            let status = replica.store().status();
            (response.cells, response.state_hash) = (status.cells, u128_to_wire(status.state_hash));
        }
        Call::WaitForBackup(index) => {
            let index = if index > 0 { index } else { replica.group().read_index().await.map_err(read_error)? };
            let mut restorable = replica.restorable_index.subscribe();
            if tokio::time::timeout(WAIT, restorable.wait_for(|reached| *reached >= index)).await.is_err() {
                response.awaited_index = index;
            }
        }
    }
    Ok(response)
}
