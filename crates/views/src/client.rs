//! Calls the leaders of the shards about views. Every call can be repeated.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use granary_catalog::CatalogView;
use granary_placement::slot_of;
use granary_proto::internal::view_request::Call;
use granary_proto::internal::{AddEvents, ForwardedEvents, ViewRequest, ViewResponse};
use granary_proto::v1::FeatureViewStatus;
use granary_runtime::{Backoff, Runtime};
use granary_shard_client::{Deadline, ReplicaClient, ReplicaPolicy, not_leader};
use granary_transport::{Channel, methods};
use granary_types::computed::WindowView;
use granary_types::{Error, ErrorKind, FeatureGroupId, ShardId};
use granary_windows::Layout;

use crate::source::Offsets;

/// The most shards that are called at a time.
const CALLS_IN_FLIGHT: usize = 64;

/// A client for the service `Views` of the nodes.
#[derive(Debug, Clone)]
pub struct ViewClient<'a> {
    /// The clock.
    pub runtime: &'a Runtime,
    /// Finds the leaders.
    pub replicas: &'a ReplicaClient,
    /// Has the shards and their slots.
    pub catalog: Arc<CatalogView>,
    /// For how long a call to one shard is retried.
    pub timeout: Duration,
}

impl ViewClient<'_> {
    /// Calls the leader of a shard.
    ///
    /// # Errors
    /// `Unavailable` if no leader has answered in time. The call may have been applied.
    pub async fn call(&self, shard: ShardId, view: FeatureGroupId, call: Call) -> Result<ViewResponse, Error> {
        self.call_until(
            Deadline(self.runtime.instant() + self.timeout),
            &ViewRequest { shard: shard.0, view: view.0, call: Some(call) },
        )
        .await
    }

    async fn call_until(&self, deadline: Deadline, request: &ViewRequest) -> Result<ViewResponse, Error> {
        let attempt = |channel: Channel| async move {
            let response = channel.call_method(&methods::CALL_VIEWS, request).await?;
            response.not_leader.map(not_leader).map_or(Ok(response), Err)
        };
        let (shard, mut backoff) =
            (ShardId(request.shard), Backoff::new(Duration::from_millis(10), Duration::from_millis(250)));
        loop {
            match Box::pin(self.replicas.call(shard, ReplicaPolicy::Leader, deadline, attempt)).await {
                Ok(answer) => return Ok(answer.response),
                Err(failed) if failed.error.is_final() || self.runtime.instant() >= deadline.0 => {
                    return Err(Error::new(
                        ErrorKind::Unavailable,
                        format!("shard {shard}: {}", failed.error.into_error()),
                    ));
                }
                Err(_) => self.runtime.sleep(backoff.next_pause(self.runtime)).await,
            }
        }
    }

    /// All shards, in order.
    pub fn shards(&self) -> Vec<ShardId> {
        self.catalog.shards().iter().map(|shard| shard.id).collect()
    }

    /// The last batch of each shard that a restore has replaced; `None` if there is no such shard. Their ids are the
    /// unused ones.
    ///
    /// A lost shard may have delivered fewer or more events than were restored. So the batch is a gap in all views, and
    /// makes its target drop delayed events. It takes effect once in each shard.
    pub fn ends_of_lost_shards(&self) -> Option<AddEvents> {
        let last = self.catalog.shards().iter().map(|shard| shard.id.0).max()?;
        let end = |source_shard| ForwardedEvents {
            source_shard,
            last_sequence: u64::MAX,
            events: Vec::new(),
            gaps: self.catalog.views().map(|view| view.id.0).collect(),
        };
        let batches: Vec<_> = (1..last).filter(|id| self.catalog.shard(ShardId(*id)).is_none()).map(end).collect();
        (!batches.is_empty()).then_some(AddEvents { batches })
    }

    /// The slot and the shard of an entity.
    ///
    /// # Errors
    /// `Unavailable` if the catalog has no shards yet.
    pub fn locate(&self, entity: &[u8]) -> Result<(u32, ShardId), Error> {
        let slot = slot_of(entity);
        let owner = self.catalog.shard_of(slot).map(|(shard, _)| (slot.0.into(), shard));
        owner.ok_or_else(|| Error::new(ErrorKind::Unavailable, "the cluster has no shards yet"))
    }

    /// Waits until the puts that these shards have acknowledged are in the cells of their views. Returns up to where
    /// that holds.
    ///
    /// # Errors
    /// `Unavailable` if that takes too long.
    pub async fn wait_for_delivery(&self, shards: Vec<ShardId>) -> Result<Offsets, Error> {
        let deadline = Deadline(self.runtime.instant() + self.timeout);
        let wait = |ShardId(shard)| async move {
            // The first response fixes the goal, so that later puts do not prolong the wait.
            let mut sequence = u64::MAX;
            while self.runtime.instant() < deadline.0 {
                let request = ViewRequest { shard, view: 0, call: Some(Call::WaitForDelivery(sequence)) };
                let response = self.call_until(deadline, &request).await?;
                sequence = response.awaited_sequence;
                if response.is_delivered {
                    return Ok((shard, sequence));
                }
            }
            Err(Error::new(
                ErrorKind::Unavailable,
                format!("shard {shard} has not delivered its events to the views yet"),
            ))
        };
        concurrently(shards.into_iter().map(wait).collect()).await.into_iter().collect()
    }

    /// The status of a view in each shard, in order.
    pub(crate) async fn shard_statuses(&self, view: FeatureGroupId) -> Vec<Result<ViewResponse, Error>> {
        concurrently(self.shards().into_iter().map(|shard| self.call(shard, view, Call::Status(true))).collect()).await
    }

    /// The status of a view. A shard that does not respond is not ready.
    pub async fn status(&self, id: FeatureGroupId, view: &WindowView) -> FeatureViewStatus {
        let statuses = self.shard_statuses(id).await;
        let tail = Layout::of(view).longest_window().tail(self.runtime.now_nanos().cast_signed());
        let responses = || statuses.iter().flatten();
        let states = || responses().filter_map(|response| response.state.as_ref());
        let (shards, ready_shards) = (statuses.len() as u32, states().filter(|state| state.is_ready).count() as u32);
        let is_new = responses().count() == statuses.len() && states().all(|state| state.progress.is_none());
        let state = match (ready_shards == shards, is_new) {
            (true, _) if states().any(|state| state.complete_from > tail) => "incomplete",
            (true, _) => "ready",
            (false, true) => "backfilling",
            (false, false) => "degraded",
        };
        let lag_ms = responses().map(|response| response.lag / 1_000_000).max().unwrap_or(0);
        let repair = responses().find_map(|response| response.lease.clone()?.report).unwrap_or_default();
        FeatureViewStatus { state: state.to_owned(), shards, ready_shards, lag_ms, ..repair }
    }

    /// Whether all shards can serve the longest window now. They cannot while it reaches history that a retention has removed.
    pub async fn has_whole_windows(&self, id: FeatureGroupId, view: &WindowView) -> bool {
        self.status(id, view).await.state == "ready"
    }
}

/// The results of calls to different shards, in order.
pub(crate) async fn concurrently<F: Future>(calls: Vec<F>) -> Vec<F::Output> {
    stream::iter(calls).buffered(CALLS_IN_FLIGHT).collect().await
}
