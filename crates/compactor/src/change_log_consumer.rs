//! A consumer of one shard's change log: its position in the stream, and the segments that wait for the next flush.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use granary_proto::convert::{stream_from_wire, stream_to_wire};
use granary_proto::internal::{AcknowledgeRequest, ReadSegmentsResponse, Segment};
use granary_runtime::{Backoff, Runtime};
use granary_types::invariants::{Invariant, check};
use granary_types::{FeatureGroupId, ShardId, StreamId};
use tokio::time::Instant;

use crate::Error;
use crate::decode::BlockedEvent;

/// Events are flushed when they take this part of their change log's budget. Nodes may slow an ingest from a quarter on.
const BUDGET_DIVISOR: u64 = 5;
/// The time after which the events of held groups are read and written again.
pub(crate) const HOLD_FOR: Duration = Duration::from_secs(10);

/// What a flush has committed of one stream.
#[derive(Debug)]
pub(crate) struct StreamProgress {
    /// Every event up to this one is in a commit whose offsets were read back (CL-3), or is of a held group.
    pub(crate) until: u64,
    /// For these groups the same holds up to a later event, because others were out of scope.
    pub(crate) ahead: Option<(Vec<FeatureGroupId>, u64)>,
    pub(crate) blocked: Option<BlockedEvent>,
    pub(crate) held: Vec<FeatureGroupId>,
}

/// The consumer of one stream. All of its state may be dropped at any time.
#[derive(Debug)]
pub(crate) struct ChangeLogConsumer {
    pub(crate) shard: ShardId,
    pub(crate) stream: StreamId,
    /// Events up to this one are known to be in committed table versions: a replica has trimmed them, or this process
    /// has read the offsets back. `None` before the first response.
    committed: Option<u64>,
    /// The exceptions from `committed`: feature groups whose tables have refused events. Their later events are skipped
    /// until the consumer starts again, so that no offset passes a missing event.
    pub(crate) held: BTreeSet<FeatureGroupId>,
    held_since: Option<Instant>,
    /// The end of the sparse segments, as a replica has reported it.
    sparse_until: u64,
    /// Each with the time of the read before its own. Its events may have waited since then.
    segments: VecDeque<(Segment, Instant)>,
    /// The Raft entries up to this index have all events of `segments`.
    pub(crate) buffered_index: u64,
    /// An index for which a flush has waited in vain. No flush waits for the stream again until the backup has that index.
    pub(crate) missed_index: u64,
    buffered_bytes: usize,
    last_read_at: Option<Instant>,
    /// The feature groups that are committed up to a later event than the others.
    ahead: BTreeMap<FeatureGroupId, u64>,
    /// Those of the last flush, until the leader knows them.
    pub(crate) flushed_groups: Option<(Vec<FeatureGroupId>, u64)>,
    /// The budget of the change log, as a replica has reported it; 0 for no bound.
    budget_bytes: u64,
    /// The size of the new events in a recent response. It decays with each response that has fewer.
    pub(crate) last_read_bytes: usize,
    /// The last sequence number that was acknowledged to the leader.
    pub(crate) acknowledged: u64,
    /// Pauses after reads to which no replica responded.
    read_backoff: Backoff,
    /// The time of the next read after such a one. Buffered events may be flushed earlier.
    read_after: Option<Instant>,
    /// The newest event that a replica has reported.
    last_sequence: u64,
    /// A part of the current flush has failed. The other parts go on, so that one table does not stop the rest.
    pub(crate) has_failed: bool,
    /// Pauses after rounds that failed.
    round_backoff: Backoff,
    paused_until: Option<Instant>,
    /// The catalog version that does not have the feature group or schema of the next event yet.
    blocked_at: Option<u64>,
}

impl ChangeLogConsumer {
    pub(crate) fn new(shard: ShardId, stream: StreamId, backoff: Backoff) -> Self {
        Self {
            shard,
            stream,
            committed: None,
            held: BTreeSet::new(),
            held_since: None,
            sparse_until: 0,
            segments: VecDeque::new(),
            buffered_index: 0,
            missed_index: 0,
            buffered_bytes: 0,
            last_read_at: None,
            ahead: BTreeMap::new(),
            flushed_groups: None,
            budget_bytes: 0,
            last_read_bytes: 0,
            acknowledged: 0,
            read_backoff: backoff.clone(),
            read_after: None,
            last_sequence: 0,
            has_failed: false,
            round_backoff: backoff,
            paused_until: None,
            blocked_at: None,
        }
    }

    /// Events up to this one are committed, and their offsets were read back.
    pub(crate) fn committed(&self) -> u64 {
        self.committed.unwrap_or(0)
    }

    /// The same for the events of one group.
    pub(crate) fn committed_of(&self, group: FeatureGroupId) -> u64 {
        self.ahead.get(&group).copied().unwrap_or_else(|| self.committed())
    }

    /// The last event that was read. The next read begins after it.
    pub(crate) fn position(&self) -> u64 {
        self.segments.back().map_or(self.committed(), |(segment, _)| segment.last_sequence)
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// Whether the buffered events take so much of the nodes' memory that they must not wait for more.
    pub(crate) fn is_urgent(&self) -> bool {
        (1..=self.buffered_bytes as u64 * BUDGET_DIVISOR).contains(&self.budget_bytes)
    }

    /// The last read before that of the oldest buffered event, which may have waited since then.
    pub(crate) fn buffered_since(&self) -> Option<Instant> {
        self.segments.front().map(|(_, since)| *since)
    }

    /// The number of events that are not committed yet, as far as known.
    pub(crate) fn lag(&self) -> u64 {
        self.last_sequence.saturating_sub(self.committed())
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    /// Whether a replica may be read now.
    pub(crate) fn may_read(&self, now: Instant) -> bool {
        !self.is_paused(now) && self.read_after.is_none_or(|until| now >= until)
    }

    /// Whether it has events that can be written with this version of the catalog.
    pub(crate) fn has_work(&self, now: Instant, catalog: u64) -> bool {
        !self.is_paused(now) && !self.segments.is_empty() && self.blocked_at.is_none_or(|version| catalog > version)
    }

    /// Whether the next event waits for a newer catalog.
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked_at.is_some()
    }

    /// A copy of the buffered segments, which shares their bytes.
    pub(crate) fn segments(&self) -> Vec<Segment> {
        self.segments.iter().map(|(segment, _)| segment.clone()).collect()
    }

    /// Buffers the new events in the response of a replica. Returns their size in bytes.
    ///
    /// # Errors
    /// [`Error::OtherStream`], and [`Error::Gap`] if an event is missing (CL-2).
    pub(crate) fn receive(&mut self, response: ReadSegmentsResponse, now: Instant) -> Result<usize, Error> {
        self.read_backoff.reset();
        self.read_after = None;
        self.budget_bytes = response.budget_bytes;
        self.sparse_until = response.held.as_ref().map_or(0, |held| held.until);
        let new_bytes = self.buffer(response, now)?;
        self.last_read_bytes = new_bytes.max(self.last_read_bytes / 8 * 7);
        Ok(new_bytes)
    }

    /// Refuses a response from a replica of another stream.
    ///
    /// # Errors
    /// [`Error::OtherStream`].
    pub(crate) fn check_stream(&self, response: &ReadSegmentsResponse) -> Result<(), Error> {
        match stream_from_wire(response.stream.as_ref()) {
            Ok(stream) if stream == self.stream => Ok(()),
            Ok(stream) => Err(Error::OtherStream { stream: self.stream, answered: stream.to_string() }),
            Err(error) => Err(Error::OtherStream { stream: self.stream, answered: error.message }),
        }
    }

    fn buffer(&mut self, response: ReadSegmentsResponse, now: Instant) -> Result<usize, Error> {
        self.check_stream(&response)?;
        // Trimmed events are committed (CL-3), by this compactor or by another.
        self.advance(response.trimmed_sequence);
        self.acknowledged = self.acknowledged.max(response.trimmed_sequence);
        self.last_sequence = self.last_sequence.max(response.last_sequence);
        let mut new_bytes = 0;
        for segment in response.segments {
            let expected = self.position() + 1;
            if segment.last_sequence < expected {
                continue;
            }
            let got = segment.first_sequence;
            let detail = || format!("stream {} goes on at {got}, not at {expected}", self.stream);
            if !check(Invariant::DenseSequence, got <= expected, detail) {
                return Err(Error::Gap { stream: self.stream, expected, got });
            }
            new_bytes += segment.events.len();
            self.buffered_index = response.applied_index;
            self.segments.push_back((segment, self.last_read_at.unwrap_or(now)));
        }
        self.buffered_bytes += new_bytes;
        self.last_read_at = Some(now);
        Ok(new_bytes)
    }

    /// Drops buffered segments whose events are all committed. Events up to `sequence` are.
    fn advance(&mut self, sequence: u64) {
        if sequence > self.committed() {
            // The event that waits for a newer catalog may be among them.
            self.blocked_at = None;
        }
        let committed = *self.committed.insert(self.committed().max(sequence));
        while let Some((segment, _)) = self.segments.pop_front_if(|(segment, _)| segment.last_sequence <= committed) {
            self.buffered_bytes -= segment.events.len();
        }
        self.ahead.retain(|_, until| *until > committed);
    }

    /// Records a successful flush with this version of the catalog.
    pub(crate) fn flushed(&mut self, progress: StreamProgress, catalog: u64, now: Instant) {
        if let Some((groups, until)) = &progress.ahead {
            self.ahead.extend(groups.iter().map(|group| (*group, *until)));
        }
        self.flushed_groups = progress.ahead;
        self.advance(progress.until);
        if !self.has_failed {
            self.round_backoff.reset();
        }
        self.blocked_at = progress.blocked.map(|_| catalog);
        self.held.extend(progress.held);
        // The time counts once the other groups have caught up.
        if !self.held.is_empty() && self.committed() >= self.sparse_until {
            self.held_since.get_or_insert(now);
        }
    }

    /// What the leader does not know yet, if anything.
    pub(crate) fn acknowledgement(&self) -> Option<AcknowledgeRequest> {
        let (groups, flushed_sequence) = self.flushed_groups.clone().unwrap_or_default();
        (self.acknowledged < self.committed() || !groups.is_empty()).then(|| AcknowledgeRequest {
            stream: Some(stream_to_wire(self.stream)),
            sequence: self.committed(),
            flushed_groups: groups.into_iter().map(|group| group.0).collect(),
            flushed_sequence,
            held_groups: self.held.iter().map(|group| group.0).collect(),
        })
    }

    /// Starts again at the first held event, if that is due and drops no buffered events.
    pub(crate) fn retry_held(&mut self, now: Instant) {
        if self.segments.is_empty() && self.held_since.is_some_and(|since| now >= since + HOLD_FOR) {
            *self = Self {
                last_sequence: self.last_sequence,
                ..Self::new(self.shard, self.stream, self.read_backoff.clone())
            };
        }
    }

    /// Records that no replica responded. The next read waits, and buffered events stay. Returns how many reads in a
    /// row had failed before.
    pub(crate) fn read_failed(&mut self, now: Instant, runtime: &Runtime) -> u32 {
        let failures = self.read_backoff.failures();
        self.read_after = Some(now + self.read_backoff.next_pause(runtime));
        failures
    }

    /// Drops the buffered events and the position after a failed round, and pauses.
    pub(crate) fn restart(&mut self, now: Instant, runtime: &Runtime) {
        let pause = self.round_backoff.next_pause(runtime);
        self.read_backoff.reset();
        *self = Self {
            // Held events must be acknowledged again when they are committed.
            acknowledged: if self.held.is_empty() { self.acknowledged } else { 0 },
            last_sequence: self.last_sequence,
            round_backoff: self.round_backoff.clone(),
            paused_until: Some(now + pause),
            ..Self::new(self.shard, self.stream, self.read_backoff.clone())
        };
    }
}

#[cfg(test)]
mod tests {
    use granary_proto::convert::stream_to_wire;
    use granary_types::ClusterId;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn stream() -> StreamId {
        StreamId { cluster: ClusterId(1), shard: ShardId(2), incarnation: 1 }
    }

    fn consumer() -> ChangeLogConsumer {
        ChangeLogConsumer::new(ShardId(2), stream(), Backoff::new(SECOND, SECOND))
    }

    fn response(trimmed: u64, segments: &[(u64, u64)]) -> ReadSegmentsResponse {
        let segments = segments.iter().map(|(first, last)| Segment {
            first_sequence: *first,
            last_sequence: *last,
            events: vec![0; 10].into(),
            ..Segment::default()
        });
        ReadSegmentsResponse {
            applied_index: 0,
            stream: Some(stream_to_wire(stream())),
            segments: segments.collect(),
            trimmed_sequence: trimmed,
            sealed_sequence: 0,
            last_sequence: 100,
            trimmed_groups: Vec::new(),
            budget_bytes: 100,
            flushed_sequence: 0,
            held: None,
        }
    }

    #[tokio::test]
    async fn replicas_may_be_ahead_or_behind() {
        let (now, mut consumer) = (Instant::now(), consumer());
        assert_eq!(consumer.receive(response(10, &[(11, 20), (21, 30)]), now).expect("dense"), 20);
        assert_eq!((consumer.committed(), consumer.position(), consumer.lag()), (10, 30, 90));
        // A replica that is behind has nothing new, and no event is buffered twice.
        assert_eq!(consumer.receive(response(0, &[(1, 10), (11, 20)]), now).expect("old"), 0);
        // A replica that another compactor's acknowledgement has trimmed, beyond the buffered events.
        assert_eq!(consumer.receive(response(40, &[(41, 50)]), now).expect("trimmed is committed"), 10);
        assert_eq!((consumer.committed(), consumer.position(), consumer.buffered_bytes()), (40, 50, 10));
        let blocked = Some(BlockedEvent { sequence: 46, group: FeatureGroupId(1) });
        consumer.flushed(StreamProgress { until: 45, ahead: None, blocked, held: Vec::new() }, 7, now);
        assert_eq!((consumer.committed(), consumer.buffered_bytes()), (45, 10), "half of the segment is not committed");
        assert!(!consumer.has_work(now, 7));
        assert!(consumer.has_work(now, 8));
    }

    #[tokio::test]
    async fn a_failed_round_drops_the_events_and_pauses() {
        let (now, mut consumer) = (Instant::now(), consumer());
        consumer.receive(response(10, &[(11, 20)]), now).expect("dense");
        consumer.restart(now, &Runtime::system());
        assert_eq!((consumer.committed(), consumer.buffered_bytes()), (0, 0));
        assert!(consumer.is_paused(now) && !consumer.is_paused(now + SECOND));
    }

    #[tokio::test]
    async fn a_fifth_of_the_budget_is_flushed_at_once() {
        let (now, mut consumer) = (Instant::now(), consumer());
        consumer.receive(response(10, &[(11, 20)]), now).expect("dense");
        assert!(!consumer.is_urgent());
        consumer.receive(response(10, &[(21, 30)]), now).expect("dense");
        assert!(consumer.is_urgent());
    }

    #[tokio::test]
    async fn buffered_events_stay_while_no_replica_responds() {
        let (now, runtime, mut consumer) = (Instant::now(), Runtime::system(), consumer());
        consumer.receive(response(10, &[(11, 20)]), now).expect("dense");
        assert_eq!(consumer.read_failed(now, &runtime), 0);
        assert_eq!((consumer.committed(), consumer.position(), consumer.buffered_since()), (10, 20, Some(now)));
        assert!(!consumer.may_read(now) && consumer.may_read(now + SECOND));
        assert!(consumer.has_work(now, 7), "it may be flushed in the meantime");
        assert_eq!(consumer.read_failed(now, &runtime), 1);
        consumer.receive(response(10, &[]), now).expect("nothing new");
        assert_eq!(consumer.buffered_bytes(), 10);
        assert!(consumer.may_read(now));
        assert_eq!(consumer.read_failed(now, &runtime), 0);
    }

    #[tokio::test]
    #[cfg_attr(debug_assertions, should_panic(expected = "CL-2"))]
    async fn a_gap_is_refused() {
        let refused = consumer().receive(response(10, &[(12, 20)]), Instant::now());
        assert!(matches!(refused, Err(Error::Gap { expected: 11, got: 12, .. })));
    }

    #[tokio::test]
    async fn a_response_of_another_stream_is_refused() {
        let mut consumer = ChangeLogConsumer { stream: StreamId { incarnation: 2, ..stream() }, ..consumer() };
        let refused = consumer.receive(response(10, &[]), Instant::now());
        assert!(matches!(refused, Err(Error::OtherStream { .. })));
    }
}
