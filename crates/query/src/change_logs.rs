//! Reads the events of a feature group from the shards' change logs, for its subscribers.
//!
//! The subscribers that are at the end of a stream share their reads, so that ten subscribers cost the shard no more than one does.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use granary_catalog::{CatalogSync, CatalogView};
use granary_offline_store::{OfflineRow, SEQUENCE, record_batch};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::stream_to_wire;
use granary_proto::internal::change_log_client::ChangeLogClient;
use granary_proto::internal::read_events_response::Result as Read;
use granary_proto::internal::{GroupEvents, ReadEventsRequest};
use granary_runtime::Runtime;
use granary_shard_client::{Deadline, Metrics, ReplicaCallError, ReplicaClient, ReplicaPolicy, not_leader};
use granary_transport::Channel;
use granary_types::{ApiError, ErrorKind, FeatureGroup, FeatureGroupId, SchemaVersion, StreamId};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Mutex as AsyncMutex, watch};
use tokio::time::Instant;

use crate::Error;
use crate::trim_points::AFTER_ALL_EVENTS;

/// How long a shard waits for an event.
const WAIT: Duration = Duration::from_secs(1);
/// The end of a stream is read at most once in this time. All streams are read at the same moments, so that their events share a message.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A shard that has no leader for this long ends the subscription.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// About the most bytes and values in the chunks of all shards together, which is what one subscriber keeps in memory.
const BYTES_MAX: usize = 4 << 20;
const VALUES_MAX: usize = 512 << 10;
/// How many chunks are kept for subscribers that are a little slower than others.
const KEPT_CHUNKS: usize = 3;

/// The reader of all subscriptions of a process.
#[derive(Debug)]
pub(crate) struct ChangeLogs {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    catalog_sync: Arc<CatalogSync>,
    replicas: ReplicaClient,
    call_timeout: Duration,
    tails: Mutex<HashMap<(FeatureGroupId, StreamId), Weak<Tail>>>,
}

/// The newest events of a group in one stream. Only its subscribers keep it.
#[derive(Debug)]
pub(crate) struct Tail {
    group: FeatureGroupId,
    pub(crate) stream: StreamId,
    /// The newest last.
    chunks: Mutex<VecDeque<Arc<Chunk>>>,
    /// When the next shared read may begin. It is locked during such a read.
    next_read: AsyncMutex<Instant>,
}

/// The result of one read.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) stream: StreamId,
    /// The rows are all events of the group after the first sequence number, up to the second.
    after: u64,
    until: u64,
    rows: RecordBatch,
    pub(crate) version: GroupVersion,
    /// The group's last event that only the table has.
    pub(crate) trimmed_sequence: u64,
    /// The end of the stream at the time of the read.
    pub(crate) end: Progress,
    read_at: Instant,
}

/// Events that were read for another version of their group must be read again, because they may have dropped or purged
/// values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupVersion {
    pub(crate) schema: SchemaVersion,
    pub(crate) table_changed_at_us: i64,
}

impl GroupVersion {
    pub(crate) fn of(group: &FeatureGroup, catalog: &CatalogView) -> Self {
        let table_changed_at_us = catalog.warehouse.as_ref().map_or(0, |it| it.witness(group.id).changed_at_us);
        Self { schema: group.schema.version, table_changed_at_us }
    }
}

/// How far a subscriber is in one stream.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Progress {
    /// The last event of the group that the subscriber has; 0 for none.
    #[prost(uint64, tag = "1")]
    pub(crate) sequence: u64,
    /// All further events have later stamps.
    #[prost(uint64, tag = "2")]
    pub(crate) stamp: u64,
    /// The subscriber misses nothing if the table loses rows that were written up to this time, in microseconds since
    /// the Unix epoch.
    #[prost(int64, tag = "3")]
    pub(crate) complete_until_us: i64,
}

impl Progress {
    pub(crate) fn raise_to(&mut self, other: Self) {
        self.sequence = self.sequence.max(other.sequence);
        self.stamp = self.stamp.max(other.stamp);
        self.complete_until_us = self.complete_until_us.max(other.complete_until_us);
    }
}

impl ChangeLogs {
    /// `call_timeout` is that of a call to one replica, without the wait for an event.
    pub(crate) fn new(
        runtime: Runtime,
        catalog: watch::Receiver<Arc<CatalogView>>,
        catalog_sync: Arc<CatalogSync>,
        call_timeout: Duration,
    ) -> Self {
        let calls = granary_shard_client::Settings {
            attempt_timeout: call_timeout + WAIT,
            connect_timeout: call_timeout,
            hedging: None,
            ..granary_shard_client::Settings::default()
        };
        let replicas = ReplicaClient::new(&runtime, catalog.clone(), calls, Metrics::default());
        Self { runtime, catalog, catalog_sync, replicas, call_timeout, tails: Mutex::default() }
    }

    pub(crate) fn tail(&self, group: FeatureGroupId, stream: StreamId) -> Arc<Tail> {
        let mut tails = self.tails.lock();
        tails.get(&(group, stream)).and_then(Weak::upgrade).unwrap_or_else(|| {
            let tail = Arc::new(Tail {
                group,
                stream,
                chunks: Mutex::default(),
                next_read: AsyncMutex::new(self.runtime.instant()),
            });
            tails.retain(|_, other| other.strong_count() > 0);
            tails.insert((group, stream), Arc::downgrade(&tail));
            tail
        })
    }

    /// The position after all events that were acknowledged before.
    pub(crate) async fn end_of(&self, group: FeatureGroupId, stream: StreamId) -> Result<Progress, ApiError> {
        let request =
            ReadEventsRequest { feature_group: group.0, after_sequence: AFTER_ALL_EVENTS, ..Default::default() };
        Ok(self.call(stream, request).await?.1)
    }

    /// Reads the events after a sequence number without waiting. The chunk's end is after all events that were acknowledged before.
    pub(crate) async fn read_now(&self, tail: &Tail, after: u64) -> Result<Arc<Chunk>, Error> {
        self.read(tail, after, Duration::ZERO).await
    }

    /// Returns a chunk with the next events after a sequence number, or without such events after [`WAIT`] at the latest.
    pub(crate) async fn read_next(&self, tail: &Tail, after: u64) -> Result<Arc<Chunk>, Error> {
        let (asked_at, version) = (self.runtime.instant(), self.version(tail.group)?);
        let kept =
            || tail.chunks.lock().iter().rfind(|it| it.version == version && it.answers(after, asked_at)).cloned();
        let is_behind = || tail.chunks.lock().back().is_some_and(|newest| after < newest.until);
        if let Some(chunk) = kept() {
            return Ok(chunk);
        } else if is_behind() {
            return self.read_now(tail, after).await;
        }
        let mut next_read = tail.next_read.lock().await;
        if let Some(chunk) = kept() {
            return Ok(chunk);
        }
        self.runtime.sleep(next_read.saturating_duration_since(self.runtime.instant())).await;
        let next_poll = self.next_poll();
        let chunk = self.read(tail, after, WAIT).await?;
        if chunk.until == chunk.end.sequence {
            *next_read = next_poll;
        }
        let mut chunks = tail.chunks.lock();
        let outdated = (chunks.len() + 1).saturating_sub(KEPT_CHUNKS);
        chunks.drain(..outdated);
        chunks.push_back(Arc::clone(&chunk));
        Ok(chunk)
    }

    /// The next multiple of [`POLL_INTERVAL`].
    fn next_poll(&self) -> Instant {
        let since_last = self.runtime.now_micros().cast_unsigned() % POLL_INTERVAL.as_micros() as u64;
        self.runtime.instant() + POLL_INTERVAL - Duration::from_micros(since_last)
    }

    fn group(&self, id: FeatureGroupId) -> Result<Arc<FeatureGroup>, ApiError> {
        let group = self.catalog.borrow().group_by_id(id).cloned();
        group.ok_or_else(|| ApiError::new(ErrorKind::NotFound, "the feature group was deleted"))
    }

    fn version(&self, id: FeatureGroupId) -> Result<GroupVersion, ApiError> {
        let group = self.group(id)?;
        Ok(GroupVersion::of(&group, &self.catalog.borrow()))
    }

    async fn read(
        &self,
        &Tail { group: id, stream, .. }: &Tail,
        after: u64,
        wait: Duration,
    ) -> Result<Arc<Chunk>, Error> {
        let (shards, features) = (self.catalog.borrow().shards().len().max(1), self.group(id)?.schema.features().len());
        let request = ReadEventsRequest {
            feature_group: id.0,
            after_sequence: after,
            max_events: (VALUES_MAX / shards / features) as u32,
            max_bytes: (BYTES_MAX / shards) as u32,
            wait_ms: wait.as_millis() as u32,
            ..Default::default()
        };
        let before = self.version(id)?;
        let (GroupEvents { events, trimmed_sequence, .. }, end) = self.call(stream, request).await?;
        if end.sequence < after {
            let message = format!("the position is after the last event of a shard: stream={stream}");
            return Err(ApiError::new(ErrorKind::Conflict, message).into());
        }
        let until = events.last().map_or(after, |event| event.sequence);
        let rows =
            events.into_iter().map(|event| OfflineRow::of_event(stream, event)).collect::<Result<Vec<_>, _>>()?;
        let (rows, schema) = self.convert(id, &rows).await?;
        Ok(Arc::new(Chunk {
            stream,
            after,
            until,
            rows,
            version: GroupVersion { schema, ..before },
            trimmed_sequence,
            end,
            read_at: self.runtime.instant(),
        }))
    }

    /// Converts events to columns, with a newer catalog if an event needs that.
    async fn convert(&self, id: FeatureGroupId, rows: &[OfflineRow]) -> Result<(RecordBatch, SchemaVersion), Error> {
        let (rows, mut group) = (Vec::from_iter(rows), self.group(id)?);
        let mut batch = record_batch(&group, &rows);
        if matches!(batch, Err(granary_offline_store::Error::NewerSchema { .. })) {
            self.catalog_sync.run(self.call_timeout).await?;
            group = self.group(id)?;
            batch = record_batch(&group, &rows);
        }
        Ok((batch?, group.schema.version))
    }

    /// Asks the leader of a stream's shard, and waits for an election. Also returns the end of the stream.
    async fn call(&self, stream: StreamId, request: ReadEventsRequest) -> Result<(GroupEvents, Progress), ApiError> {
        let (shard, deadline) = (stream.shard, Deadline(self.runtime.instant() + RETRY_TIME));
        let read = async |channel: Channel| {
            let mut client = ChangeLogClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX);
            match client.read_events(ReadEventsRequest { shard: shard.0, ..request }).await?.into_inner().result {
                Some(Read::Events(events)) if events.stream == Some(stream_to_wire(stream)) => Ok(events),
                Some(Read::NotLeader(response)) => Err(not_leader(response.leader_node)),
                _ => Err(ReplicaCallError::Refused(ApiError::new(
                    ErrorKind::Unavailable,
                    "a restore has replaced the shard",
                ))),
            }
        };
        loop {
            let complete_until_us = self.runtime.now_micros();
            match self.replicas.call(shard, ReplicaPolicy::Leader, deadline, &read).await {
                Ok(read) => {
                    let end = Progress {
                        sequence: read.response.last_sequence,
                        stamp: read.response.last_stamp,
                        complete_until_us,
                    };
                    return Ok((read.response, end));
                }
                Err(_) if self.runtime.instant() + POLL_INTERVAL < deadline.0 => {
                    self.runtime.sleep(POLL_INTERVAL).await
                }
                Err(failed) => {
                    let message =
                        format!("cannot read the change log of shard {shard}: {}", failed.error.into_error().message);
                    return Err(ApiError::new(ErrorKind::Unavailable, message));
                }
            }
        }
    }
}

impl Chunk {
    /// Whether the chunk has the event after a sequence number, or says that there was none after `asked_at`.
    fn answers(&self, after: u64, asked_at: Instant) -> bool {
        (self.after..self.until).contains(&after) || (after == self.end.sequence && self.read_at >= asked_at)
    }

    /// The events after a sequence number, which is not before the chunk.
    pub(crate) fn rows_after(&self, sequence: u64) -> RecordBatch {
        let sequences =
            self.rows.column_by_name(SEQUENCE).expect("a table has it").as_primitive::<Int64Type>().values();
        let first = sequences.partition_point(|it| it.cast_unsigned() <= sequence);
        self.rows.slice(first, sequences.len() - first)
    }
}
