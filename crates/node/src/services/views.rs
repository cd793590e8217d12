//! The service of window views, which forwarders, repairs and routers call at the leader of a shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use granary_online_store::ShardStore;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::status_of;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::view_request::Call;
use granary_proto::internal::views_server::{Views, ViewsServer};
use granary_proto::internal::{RepairLease, ShardCommand, ShardReply, ViewCommand, ViewRequest, ViewResponse};
use granary_runtime::with_deferred_wakes;
use granary_transport::{ClusterCheck, Services, methods};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{Error, ErrorKind, ShardId};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{no_replica, not_leader};
use crate::replica::Replica;
use crate::replica::error::{ReplicaError, propose_error, read_error, store_error};
use crate::replica::registry::Replicas;

/// How long one call waits for the forwarder. The caller then asks again, perhaps another leader.
const DELIVERY_WAIT: Duration = Duration::from_millis(500);

/// How long a lease lasts that is not renewed.
const LEASE: Duration = Duration::from_secs(10);

/// How long the report of a repair is kept. Each view gets a new report every minute.
const REPORT_KEPT: Duration = Duration::from_hours(1);

/// The service.
#[derive(Debug)]
pub(crate) struct ViewService {
    replicas: Arc<Replicas>,
    /// By shard and view, each with the time of its last renewal.
    leases: Mutex<BTreeMap<(ShardId, u32), (RepairLease, Instant)>>,
}

#[tonic::async_trait]
impl Views for ViewService {
    async fn call(&self, request: Request<ViewRequest>) -> Result<Response<ViewResponse>, Status> {
        self.respond(request.into_inner()).await.map(Response::new)
    }
}

impl ViewService {
    pub(crate) fn new(replicas: Arc<Replicas>) -> Arc<Self> {
        Arc::new(Self { replicas, leases: Mutex::default() })
    }

    pub(crate) fn add_to(self: Arc<Self>, services: Services, check: &ClusterCheck) -> Services {
        let server = ViewsServer::from_arc(Arc::clone(&self)).max_decoding_message_size(MESSAGE_LEN_MAX);
        let call = move |request| {
            let service = Arc::clone(&self);
            with_deferred_wakes(async move { service.respond(request).await })
        };
        services.with(check.guard(server)).with_method(&methods::CALL_VIEWS, Some(check.clone()), call)
    }

    async fn respond(&self, ViewRequest { shard, view, call }: ViewRequest) -> Result<ViewResponse, Status> {
        let replica = self.replicas.get(ShardId(shard)).ok_or_else(|| no_replica(&self.replicas, ShardId(shard)))?;
        let call = call.ok_or_else(|| Status::invalid_argument("this version does not know the call"))?;
        self.run(&replica, view, call).await.or_else(|error| match error {
            ReplicaError::NotLeader(leader) => {
                Ok(ViewResponse { not_leader: Some(not_leader(leader).leader_node), ..ViewResponse::default() })
            }
            ReplicaError::Failed(error) => Err(status_of(&error)),
        })
    }

    async fn run(&self, replica: &Replica, view: u32, call: Call) -> Result<ViewResponse, ReplicaError> {
        if !matches!(call, Call::Propose(_)) {
            confirm_leader(replica).await?;
        }
        match call {
            Call::Propose(command) => propose(replica, command).await,
            Call::WaitForDelivery(sequence) => Ok(wait_for_delivery(replica, sequence).await),
            Call::Lease(lease) => {
                Ok(ViewResponse { lease: self.lease(replica, view, Some(lease)), ..ViewResponse::default() })
            }
            Call::List(list) => read_rows(replica, move |store| store.list_view_cells(view, list)).await,
            Call::Read(read) => read_rows(replica, move |store| store.read_view_cells(view, read.cells)).await,
            Call::Status(_) => {
                let open = replica.store().views().get(&view).cloned();
                let lag = open.as_ref().map_or(0, |open| replica.view_lag_nanos(open.definition.source));
                Ok(ViewResponse {
                    state: open.map(|it| it.state),
                    lag,
                    lease: self.lease(replica, view, None),
                    ..ViewResponse::default()
                })
            }
        }
    }

    /// Grants the `wanted` lease if the present lease has ended or has the same holder. Returns the lease after that.
    fn lease(&self, replica: &Replica, view: u32, wanted: Option<RepairLease>) -> Option<RepairLease> {
        let (now, key, mut leases) = (replica.runtime().instant(), (replica.shard(), view), self.leases.lock());
        leases.retain(|_, (_, renewed)| now < *renewed + REPORT_KEPT);
        if wanted.is_some() {
            leases.entry(key).or_insert((RepairLease::default(), now));
        }
        let (present, renewed) = leases.get_mut(&key)?;
        let old = present.report.get_or_insert_default();
        if now >= *renewed + LEASE {
            old.repair_step.clear();
        }
        if let Some(mut wanted) = wanted.filter(|it| it.holder == present.holder || old.repair_step.is_empty()) {
            let new = wanted.report.get_or_insert_default();
            new.repaired_at_ms = new.repaired_at_ms.max(old.repaired_at_ms);
            if !new.repair_step.is_empty() {
                new.repair_error.clone_from(&old.repair_error);
            }
            (*present, *renewed) = (wanted, now);
        }
        Some(present.clone())
    }
}

/// Waits until the replica has applied all that was acknowledged before.
async fn confirm_leader(replica: &Replica) -> Result<(), ReplicaError> {
    replica.wait_applied(replica.group().read_index().await.map_err(read_error)?).await
}

async fn propose(replica: &Replica, command: ViewCommand) -> Result<ViewResponse, ReplicaError> {
    replica.store().check_view_command(&command).map_err(ReplicaError::Failed)?;
    let command =
        ShardCommand { command: Some(Command::View(ViewCommand { stamp: replica.runtime().now_nanos(), ..command })) };
    let applied = replica.group().propose(command.encode_to_vec().into()).await.map_err(propose_error)?;
    Ok(ViewResponse { reply: ShardReply::decode(applied.reply).unwrap_or_default().view, ..ViewResponse::default() })
}

async fn wait_for_delivery(replica: &Replica, sequence: u64) -> ViewResponse {
    let (outbox, mut delivered) = (replica.store().outbox(), replica.delivered.subscribe());
    let is_early = is_planted(Mutant::CutsBeforeDelivery) && outbox.delivered < outbox.end;
    let awaited_sequence = if is_early { outbox.delivered } else { sequence.min(outbox.last_sequence) };
    let delivery = delivered.wait_for(|it| outbox.delivered.max(*it) >= awaited_sequence.min(outbox.end));
    let is_delivered = tokio::time::timeout(DELIVERY_WAIT, delivery).await.is_ok_and(|result| result.is_ok());
    ViewResponse { awaited_sequence, is_delivered, ..ViewResponse::default() }
}

async fn read_rows(
    replica: &Replica,
    read: impl FnOnce(&ShardStore) -> Result<ViewResponse, granary_online_store::Error> + Send + 'static,
) -> Result<ViewResponse, ReplicaError> {
    let store = Arc::clone(replica.store());
    let failed = |error| ReplicaError::Failed(Error::new(ErrorKind::Internal, format!("read cells: {error}")));
    let response = replica.runtime().blocking(move || read(&store)).await.map_err(failed)?.map_err(store_error)?;
    // A replica that has stopped leading may have been removed, or have got a snapshot, while its rows were read.
    confirm_leader(replica).await?;
    replica.check_running().map(|()| response)
}
