//! The change log's service. For compactors, any replica returns sealed segments, and the leader takes acknowledgements. For
//! subscribers, the leader returns the events of one feature group. For readers that wait, it hurries the compactor.

use std::sync::Arc;
use std::time::Duration;

use granary_proto::convert::{status_of, stream_from_wire, stream_to_wire};
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::{self, acknowledge_response, change_log_server::ChangeLog, read_events_response};
use granary_runtime::Runtime;
use granary_types::{FeatureGroupId, ShardId};
use tonic::{Request, Response, Status};

use super::{ask_store, no_replica, not_leader};
use crate::flush_requests::FlushRequests;
use crate::replica::Replica;
use crate::replica::error::{ReplicaError, read_error};
use crate::replica::registry::Replicas;

/// The most bytes of segments in one response. There is always at least one segment.
const RESPONSE_BYTES_MAX: u32 = 16 << 20;
/// The longest wait for an event, and the least time between two checks for it, so that the writes of other groups cause little work.
const WAIT_MAX: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const SEAL_WAIT_MAX: Duration = Duration::from_millis(500);
const FLUSH_REQUEST_WAIT_MAX: Duration = Duration::from_secs(30);

/// The service.
#[derive(Debug, Clone)]
pub struct ChangeLogService {
    runtime: Runtime,
    replicas: Arc<Replicas>,
    flush_requests: FlushRequests,
}

impl ChangeLogService {
    pub(crate) fn new(runtime: Runtime, replicas: Arc<Replicas>) -> Self {
        Self { runtime, replicas, flush_requests: FlushRequests::default() }
    }

    /// Returns up to which event the awaited tables are complete, and has the rest flushed.
    async fn hurry(
        &self,
        replica: &Replica,
        awaited: internal::AwaitedEvents,
        log: &internal::ReadSegmentsResponse,
    ) -> u64 {
        let tables = awaited.tables.unwrap_or_default();
        let of_group = |group: &u32| {
            let flushed = log.trimmed_for(&[*group]).max(replica.flushed.lock().get(group).copied().unwrap_or(0));
            if replica.store().last_event_of(FeatureGroupId(*group)) <= flushed { log.last_sequence } else { flushed }
        };
        let flushed = tables.feature_groups.iter().map(of_group).min().unwrap_or(log.trimmed_sequence);
        let until = if awaited.until_sequence == 0 { log.last_sequence } else { awaited.until_sequence };
        if flushed < until {
            if log.sealed_sequence < until {
                // If it fails, the reader asks again.
                let seal = Command::Seal(internal::SealSegment { stamp: replica.runtime().now_nanos() });
                tokio::time::timeout(SEAL_WAIT_MAX, replica.propose(seal)).await.ok();
            }
            self.flush_requests.add(&tables);
        }
        flushed
    }
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl ChangeLog for ChangeLogService {
    async fn read_segments(
        &self,
        request: Request<internal::ReadSegmentsRequest>,
    ) -> Result<Response<internal::ReadSegmentsResponse>, Status> {
        let request = request.into_inner();
        let shard = ShardId(request.shard);
        let replica = self.replicas.get(shard).ok_or_else(|| no_replica(&self.replicas, shard))?;
        let max_bytes = request.max_bytes.min(RESPONSE_BYTES_MAX) as usize;
        let store = Arc::clone(replica.store());
        let read = move || {
            let mut response = store.segments_after(request.after_sequence, max_bytes);
            // Read after the segments: the trims of the groups may be newer than the trim in the response, never older.
            response.trimmed_groups = store.groups_trimmed_after(request.trimmed_groups_after);
            response
        };
        let mut response = ask_store(replica.runtime(), read).await?;
        (_, response.budget_bytes) = replica.store().change_log_without_held();
        request.failing_tables.into_iter().for_each(|tables| replica.set_failing_tables(tables.lines));
        response.stream.get_or_insert_with(|| stream_to_wire(replica.stream()));
        if let Some(awaited) = request.awaited {
            response.flushed_sequence = self.hurry(&replica, awaited, &response).await;
        }
        Ok(Response::new(response))
    }

    async fn take_flush_request(
        &self,
        request: Request<internal::TakeFlushRequestRequest>,
    ) -> Result<Response<internal::TakeFlushRequestResponse>, Status> {
        let limit = FLUSH_REQUEST_WAIT_MAX.min(Duration::from_millis(request.into_inner().wait_ms.into()));
        tokio::select! {
            request = self.flush_requests.take(limit) => Ok(Response::new(internal::TakeFlushRequestResponse { request })),
            () = self.runtime.shutdown_begun() => Err(Status::unavailable("the node is shutting down")),
        }
    }

    async fn acknowledge(
        &self,
        request: Request<internal::AcknowledgeRequest>,
    ) -> Result<Response<internal::AcknowledgeResponse>, Status> {
        let request = request.into_inner();
        let stream = stream_from_wire(request.stream.as_ref()).map_err(|error| status_of(&error))?;
        let replica = self.replicas.get(stream.shard).ok_or_else(|| no_replica(&self.replicas, stream.shard))?;
        if replica.stream() != stream {
            return Err(Status::failed_precondition(format!("the shard's stream is {}", replica.stream())));
        }
        for group in &request.flushed_groups {
            let mut flushed = replica.flushed.lock();
            let known = flushed.entry(*group).or_default();
            *known = request.flushed_sequence.max(*known);
        }
        // Readers ask the leader.
        let trimmed = match request.flushed_groups.is_empty() || replica.leads() {
            true => replica.trim(request.sequence, request.held_groups).await,
            false => Err(ReplicaError::NotLeader(replica.group().leadership().borrow().leader.map(|(_, node)| node))),
        };
        let result = match trimmed {
            Ok(trimmed) => acknowledge_response::Result::TrimmedSequence(trimmed),
            Err(ReplicaError::NotLeader(leader)) => acknowledge_response::Result::NotLeader(not_leader(leader)),
            Err(ReplicaError::Failed(error)) => return Err(status_of(&error)),
        };
        Ok(Response::new(internal::AcknowledgeResponse { result: Some(result) }))
    }

    async fn read_events(
        &self,
        request: Request<internal::ReadEventsRequest>,
    ) -> Result<Response<internal::ReadEventsResponse>, Status> {
        let mut request = request.into_inner();
        request.max_bytes = request.max_bytes.min(RESPONSE_BYTES_MAX);
        let shard = ShardId(request.shard);
        let replica = self.replicas.get(shard).ok_or_else(|| no_replica(&self.replicas, shard))?;
        let result = match wait_for_event(&replica, &request).await {
            Ok(()) => {
                let store = Arc::clone(replica.store());
                let read = ask_store(replica.runtime(), move || store.read_events(&request)).await?;
                let events = read.map_err(|error| Status::data_loss(error.to_string()))?;
                read_events_response::Result::Events(internal::GroupEvents {
                    stream: Some(stream_to_wire(replica.stream())),
                    ..events
                })
            }
            Err(ReplicaError::NotLeader(leader)) => read_events_response::Result::NotLeader(not_leader(leader)),
            Err(ReplicaError::Failed(error)) => return Err(status_of(&error)),
        };
        Ok(Response::new(internal::ReadEventsResponse { result: Some(result) }))
    }
}

/// Waits until the replica has all events that were acknowledged before, and then for a new event or the end of the requested wait.
async fn wait_for_event(replica: &Replica, request: &internal::ReadEventsRequest) -> Result<(), ReplicaError> {
    replica.wait_applied(replica.group().read_index().await.map_err(read_error)?).await?;
    let mut applied = replica.group().applied();
    let has_event = async {
        while replica.store().last_event_of(FeatureGroupId(request.feature_group)) <= request.after_sequence
            && applied.changed().await.is_ok()
        {
            replica.runtime().sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = has_event => {}
        () = replica.runtime().sleep(WAIT_MAX.min(Duration::from_millis(request.wait_ms.into()))) => {}
    }
    replica.check_running()
}
