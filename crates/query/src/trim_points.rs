//! The trim points of the shards: for each feature group, the last event that was committed to its table and then
//! trimmed from the change log. A table that does not reach them has lost history, and a query of it would silently
//! miss rows.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use granary_catalog::{CatalogView, ShardEntry};
use granary_offline_store::{OfflineTable, lost_events};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::change_log_client::ChangeLogClient;
use granary_proto::internal::{ReadSegmentsRequest, ReadSegmentsResponse};
use granary_runtime::Runtime;
use granary_shard_client::{Deadline, Hedging, Metrics, ReplicaCallError, ReplicaClient, ReplicaPolicy};
use granary_transport::Channel;
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureGroupId, ShardId, StreamId};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, watch};
use tokio::time::Instant;

/// No event comes after this number, so a read from here on returns the sequence numbers without events.
pub(crate) const AFTER_ALL_EVENTS: u64 = i64::MAX.cast_unsigned();
/// For how long queries use the trim points without asking the shards again.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// The same after a shard has not responded, so that few queries wait for it.
const KEPT_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// The last trimmed event of one group, in each stream that has one.
pub(crate) type Trimmed = Vec<(StreamId, u64)>;

/// Reads the trim points from the shards, and remembers them.
#[derive(Debug)]
pub(crate) struct TrimPoints {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) replicas: Arc<ReplicaClient>,
    call_timeout: Duration,
    known: Mutex<HashMap<StreamId, StreamTrimPoints>>,
    /// When a query asks the shards again. It is locked meanwhile, so that concurrent queries share that work.
    next_read: AsyncMutex<Instant>,
}

impl TrimPoints {
    /// `call_timeout` is that of a call to one replica.
    pub(crate) fn new(runtime: Runtime, catalog: watch::Receiver<Arc<CatalogView>>, call_timeout: Duration) -> Self {
        let hedge_after = call_timeout / 5;
        let calls = granary_shard_client::Settings {
            attempt_timeout: call_timeout,
            connect_timeout: call_timeout,
            hedging: Some(Hedging { after_min: hedge_after, after_max: hedge_after }),
            ..granary_shard_client::Settings::default()
        };
        let replicas = Arc::new(ReplicaClient::new(&runtime, catalog.clone(), calls, Metrics::default()));
        Self {
            next_read: AsyncMutex::new(runtime.instant()),
            known: Mutex::default(),
            runtime,
            catalog,
            replicas,
            call_timeout,
        }
    }

    /// Asks every shard for a group's trim points.
    ///
    /// # Errors
    /// `Unavailable` if a shard does not respond.
    pub(crate) async fn current(&self, group: FeatureGroupId) -> Result<Trimmed, Error> {
        self.read_all(3 * self.call_timeout).await?;
        Ok(self.of_group(group))
    }

    /// A group's trim points of the last second. Queries must work without the nodes, so a shard that does not
    /// respond has the trim points that it reported last.
    pub(crate) async fn recent(&self, group: FeatureGroupId) -> Trimmed {
        let mut next_read = self.next_read.lock().await;
        if self.runtime.instant() >= *next_read {
            let kept = if self.read_all(self.call_timeout).await.is_ok() { KEPT_FOR } else { KEPT_AFTER_FAILURE };
            *next_read = self.runtime.instant() + kept;
        }
        self.of_group(group)
    }

    fn of_group(&self, group: FeatureGroupId) -> Trimmed {
        let (catalog, known) = (Arc::clone(&self.catalog.borrow()), self.known.lock());
        let of_shard = |shard: &ShardEntry| Some((shard.stream, *known.get(&shard.stream)?.groups.get(&group)?));
        catalog.shards().iter().filter_map(of_shard).collect()
    }

    async fn read_all(&self, timeout: Duration) -> Result<(), Error> {
        let (catalog, deadline) = (Arc::clone(&self.catalog.borrow()), Deadline(self.runtime.instant() + timeout));
        let reads: Vec<_> = catalog.shards().iter().map(|shard| self.read(shard.id, shard.stream, deadline)).collect();
        join_all(reads).await.into_iter().collect()
    }

    /// Reads the trim points of one shard that may have changed.
    async fn read(&self, shard: ShardId, stream: StreamId, deadline: Deadline) -> Result<(), Error> {
        let after = self.known.lock().get(&stream).map_or(0, |known| known.complete_until);
        let read =
            self.replicas.call(shard, ReplicaPolicy::Any, deadline, |channel| read_change_log(channel, shard, after));
        let unavailable = |_| Error::new(ErrorKind::Unavailable, format!("shard {shard} does not respond"));
        let response = read.await.map_err(unavailable)?.response;
        self.known.lock().entry(stream).or_default().record(&response);
        Ok(())
    }
}

#[derive(Debug, Default)]
struct StreamTrimPoints {
    groups: HashMap<FeatureGroupId, u64>,
    /// No new trim point is at or below this event. Known trim points can be higher, because held
    /// events are trimmed late.
    complete_until: u64,
}

impl StreamTrimPoints {
    fn record(&mut self, response: &ReadSegmentsResponse) {
        for group in &response.trimmed_groups {
            let last = self.groups.entry(FeatureGroupId(group.feature_group)).or_default();
            *last = group.sequence.max(*last);
        }
        self.complete_until = self.complete_until.max(response.trimmed_sequence);
    }
}

/// Checks that a group's table, which was read after `trimmed`, has not lost events.
///
/// # Errors
/// `EventsLost`, and the errors of reading the table's log.
pub(crate) async fn check_events(
    group: &FeatureGroup,
    table: Option<&OfflineTable>,
    trimmed: &Trimmed,
) -> Result<(), granary_offline_store::Error> {
    if lost_events(table, trimmed).await?.is_empty() {
        return Ok(());
    }
    Err(granary_offline_store::Error::EventsLost { group: group.name.clone() })
}

/// Reads the sequence numbers of a shard's change log, and the trim points above `trimmed_groups_after`.
pub(crate) async fn read_change_log(
    channel: Channel,
    shard: ShardId,
    trimmed_groups_after: u64,
) -> Result<ReadSegmentsResponse, ReplicaCallError> {
    let request = ReadSegmentsRequest {
        shard: shard.0,
        after_sequence: AFTER_ALL_EVENTS,
        trimmed_groups_after,
        ..Default::default()
    };
    let mut client = ChangeLogClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX);
    Ok(client.read_segments(request).await?.into_inner())
}

#[cfg(test)]
mod tests {
    use granary_proto::internal::TrimmedGroup;

    use super::*;

    #[test]
    fn the_trim_point_of_a_held_group_is_learned_after_higher_trim_points() {
        let mut known = StreamTrimPoints::default();
        let other = TrimmedGroup { feature_group: 1, sequence: 10 };
        let held = TrimmedGroup { feature_group: 2, sequence: 3 };
        for (trimmed_sequence, mut trimmed_groups) in [(2, vec![other]), (10, vec![other, held])] {
            trimmed_groups.retain(|group| group.sequence > known.complete_until);
            known.record(&ReadSegmentsResponse { trimmed_sequence, trimmed_groups, ..Default::default() });
        }
        assert_eq!(known.groups.get(&FeatureGroupId(2)), Some(&3));
    }
}
