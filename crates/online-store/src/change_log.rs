//! The change log, for change data capture: an outbox of accepted writes inside the replicated state, byte-identical on
//! every replica.
//!
//! Sequence numbers are dense and never restart within one stream id (CL-2). Events are appended to the open segment. A
//! `Seal` entry turns it into an immutable [`Segment`], which compactors read. A `Trim` entry drops segments that are
//! part of a committed table version. Its offset must come from such a commit (CL-3); the caller ensures that, and this
//! module only checks that the events are sealed.
//!
//! For each feature group, the last trimmed event stays known. By it a compactor distinguishes a table that has lost
//! history from one that never had any.
//!
//! A table that refuses its events must not stop the other tables. So a trim can *hold* feature groups: their events stay
//! in *sparse* segments at the front, and the trimmed sequence number stays before them.
//!
//! Format of a frame in a segment: length (u32 LE), CRC-32 (u32 LE), `ChangeEvent` in protobuf.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use granary_proto::internal::{
    ChangeEvent, HeldEvents, LoggedWrite, ReadEventsRequest, ReadSegmentsResponse, Segment, TrimmedGroup,
};
use granary_proto::{convert, internal as wire};
use granary_types::invariants::{Invariant, check};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{StreamId, WriteStamp};
use prost::Message;
use xxhash_rust::xxh3::Xxh3Default;

use crate::Error;

const FRAME_HEADER_LEN: usize = 8;
/// Held groups accept writes until their events take this part of the budget.
const HELD_BUDGET_DIVISOR: u64 = 8;
/// The most segments that one read of a group's events decodes.
const READ_SEGMENTS_MAX: usize = 16;

/// How full the change log is, and how that limits writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// Below half of the budget.
    Normal,
    /// From 50 %: an operator should check the compactor.
    Alert,
    /// From 75 %: writes are throttled.
    Slow,
    /// From 95 %: offline-enabled writes are refused.
    Refuse,
}

impl Pressure {
    /// The pressure for `bytes` of a budget of `budget` bytes. A budget of 0 means no bound.
    pub fn of(bytes: u64, budget: u64) -> Self {
        let percent = u128::from(bytes) * 100;
        let reaches = |threshold: u128| percent >= u128::from(budget) * threshold;
        match () {
            () if budget == 0 => Self::Normal,
            () if reaches(95) => Self::Refuse,
            () if reaches(75) => Self::Slow,
            () if reaches(50) => Self::Alert,
            () => Self::Normal,
        }
    }
}

/// The bytes and the budget of a change log without its held events. No flush frees these events, so the limits of the other
/// groups are shares of the room that is left.
pub(crate) fn without_held(bytes: u64, budget: u64, held_bytes: u64) -> (u64, u64) {
    if held_bytes < budget { (bytes.saturating_sub(held_bytes), budget - held_bytes) } else { (bytes, budget) }
}

/// The status of a replica's change log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeLogStatus {
    /// The id of the stream, once the shard owns slots.
    pub stream: Option<StreamId>,
    /// The last trimmed event; 0 for none.
    pub trimmed_sequence: u64,
    /// The last event in a sealed segment.
    pub sealed_sequence: u64,
    /// The last event; 0 for none.
    pub last_sequence: u64,
    /// When the oldest segment was sealed that has not only events of held groups.
    pub oldest_sealed_at: Option<WriteStamp>,
    /// The number of sealed segments.
    pub segments: usize,
    /// Bytes of all framed events, sealed and open.
    pub bytes: u64,
    /// The budget for them according to this replica's setting; 0 for no bound.
    pub budget_bytes: u64,
    /// The pressure that results from `bytes` and `budget_bytes`.
    pub pressure: Pressure,
    /// The digest of all segments ever sealed, equal on replicas at the same applied index (RG-2). `None` if the state
    /// was restored from a snapshot without it.
    pub digest: Option<u128>,
}

/// The status of the open segment, by which the leader decides when to seal it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenSegment {
    /// The number of events.
    pub events: u64,
    /// The bytes of the framed events.
    pub bytes: u64,
    /// The stamp of the first event.
    pub oldest_stamp: Option<WriteStamp>,
}

/// The last event of each feature group that has an offline table.
type LastEvents = BTreeMap<u32, u64>;

fn record_last(last: &mut LastEvents, write: Option<&LoggedWrite>, sequence: u64) {
    if let Some(write) = write.filter(|write| write.offline) {
        last.insert(write.feature_group, sequence);
    }
}

fn last_events(events: &[ChangeEvent]) -> LastEvents {
    let mut last = LastEvents::new();
    events.iter().for_each(|event| record_last(&mut last, event.write.as_ref(), event.sequence));
    last
}

/// The largest initial capacity of an open segment.
const TAIL_CAPACITY_MAX: usize = 8 << 20;

#[derive(Debug, Clone, Default)]
struct OpenEvents {
    /// Chunks that snapshots share.
    chunks: Vec<Bytes>,
    tail: Vec<u8>,
    bytes: u64,
    events: u64,
    oldest_stamp: Option<WriteStamp>,
    last_events: LastEvents,
}

impl OpenEvents {
    /// All frames in one buffer, which is exactly as long: the one that grew has up to twice the memory, and a segment
    /// may stay for hours.
    fn concat(mut self) -> Bytes {
        if self.chunks.is_empty() {
            return Bytes::copy_from_slice(&self.tail);
        }
        self.chunks.push(self.tail.into());
        self.chunks.concat().into()
    }
}

/// The change log of one stream.
#[derive(Debug, Clone)]
pub(crate) struct ChangeLog {
    stream: Option<StreamId>,
    segments: VecDeque<Segment>,
    /// One for each of `segments`; snapshots share them.
    last_events: VecDeque<Arc<LastEvents>>,
    sealed_bytes: u64,
    open: OpenEvents,
    /// The sequence number of the next event.
    next_sequence: u64,
    trimmed_sequence: u64,
    trimmed_groups: LastEvents,
    /// Derived from the sparse segments.
    held: Option<HeldEvents>,
    /// The digest of all segments ever sealed, the same on every replica. `None` if the state was restored from a
    /// snapshot without it.
    digest: Option<u128>,
}

impl Default for ChangeLog {
    fn default() -> Self {
        Self {
            stream: None,
            segments: VecDeque::new(),
            last_events: VecDeque::new(),
            sealed_bytes: 0,
            open: OpenEvents::default(),
            next_sequence: 1,
            trimmed_sequence: 0,
            trimmed_groups: LastEvents::new(),
            held: None,
            digest: Some(0),
        }
    }
}

impl ChangeLog {
    /// Sets the id of the stream, unless it has one.
    pub(crate) fn set_stream(&mut self, stream: StreamId) {
        self.stream.get_or_insert(stream);
    }

    /// Appends the event of an accepted write.
    pub(crate) fn append(&mut self, stamp: WriteStamp, write: LoggedWrite) {
        let sequence = self.next_sequence;
        check(Invariant::DenseSequence, sequence == self.sealed_sequence() + self.open.events + 1, || {
            format!("event {sequence} after {} sealed and {} open ones", self.sealed_sequence(), self.open.events)
        });
        record_last(&mut self.open.last_events, Some(&write), sequence);
        let event = ChangeEvent { sequence, stamp: stamp.0, write: Some(write) };
        let at = self.open.tail.len();
        put_frame(&mut self.open.tail, &event);
        self.open.bytes += (self.open.tail.len() - at) as u64;
        self.open.events += 1;
        self.open.oldest_stamp.get_or_insert(stamp);
        self.next_sequence += 1;
    }

    /// Whether the open segment has events that can be sealed.
    pub(crate) fn has_open_events(&self) -> bool {
        self.open.events > 0
    }

    /// Seals the open segment, which must have events. No later event may have a stamp before `sealed_at`.
    pub(crate) fn seal(&mut self, sealed_at: WriteStamp) {
        let first_sequence = self.sealed_sequence() + 1;
        // The next segment is likely to be about as long, and a buffer that grows must be copied.
        let len = self.open.tail.len();
        let tail = Vec::with_capacity((len + len / 4).min(TAIL_CAPACITY_MAX));
        let mut open = std::mem::replace(&mut self.open, OpenEvents { tail, ..OpenEvents::default() });
        self.last_events.push_back(Arc::new(std::mem::take(&mut open.last_events)));
        let events = open.concat();
        self.sealed_bytes += events.len() as u64;
        let segment = Segment {
            first_sequence,
            last_sequence: self.next_sequence - 1,
            sealed_at: sealed_at.0,
            checksum: crc32fast::hash(&events),
            is_sparse: false,
            events,
        };
        self.digest = self.digest.map(|before| digest_after(before, &segment));
        self.segments.push_back(segment);
    }

    /// The running digest over all segments ever sealed, trimmed ones too.
    pub(crate) fn digest(&self) -> Option<u128> {
        self.digest
    }

    /// Drops the segments that end at or before `sequence`. An offset that is not sealed yet cannot come from a commit
    /// of this stream, so then nothing is dropped. The events of the `held` groups stay. Returns the feature groups of the
    /// dropped events.
    pub(crate) fn trim(&mut self, sequence: u64, held: &[u32]) -> BTreeSet<u32> {
        let mut groups = BTreeSet::new();
        if sequence > self.sealed_sequence() {
            let sealed = self.sealed_sequence();
            tracing::error!(sequence, sealed, "refused to trim events of the change log that are not sealed");
            return groups;
        }
        let reached = |segment: &Segment| {
            let too_far = is_planted(Mutant::TrimsTooFar) && segment.first_sequence <= sequence + 1;
            segment.last_sequence <= sequence || too_far
        };
        let mut kept: Vec<(Segment, Arc<LastEvents>)> = Vec::new();
        while self.segments.front().is_some_and(reached) {
            let segment = self.segments.pop_front().expect("checked above");
            self.sealed_bytes -= segment.events.len() as u64;
            let last_events = self.last_events.pop_front().expect("one for each segment");
            let (staying, dropped): (LastEvents, LastEvents) =
                last_events.iter().partition(|(group, _)| held.contains(group));
            self.trimmed_groups.extend(&dropped);
            groups.extend(dropped.keys());
            if !staying.is_empty() {
                let segment = if dropped.is_empty() { segment } else { with_events_of(held, &segment) };
                kept.push((Segment { is_sparse: true, ..segment }, Arc::new(staying)));
            } else if let Some((before, _)) = kept.last_mut() {
                before.last_sequence = segment.last_sequence;
            } else {
                self.trimmed_sequence = segment.last_sequence;
            }
        }
        for (segment, last_events) in kept.into_iter().rev() {
            self.sealed_bytes += segment.events.len() as u64;
            self.segments.push_front(segment);
            self.last_events.push_front(last_events);
        }
        self.held = held_events(&self.segments, &self.last_events);
        groups
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        self.held.as_ref().map_or(0, |held| held.bytes)
    }

    /// Whether no group may add events.
    pub(crate) fn is_full(&self, budget: u64) -> bool {
        let (bytes, budget) = without_held(self.bytes(), budget, self.held_bytes());
        Pressure::of(bytes, budget) == Pressure::Refuse
    }

    /// Whether a feature group is held, and the held events have used up their part of the budget.
    pub(crate) fn refuses(&self, group: u32, budget: u64) -> bool {
        let is_full = |held: &HeldEvents| budget > 0 && held.bytes >= budget / HELD_BUDGET_DIVISOR;
        self.held.as_ref().is_some_and(|held| is_full(held) && held.groups.contains(&group))
    }

    /// The last trimmed event of a feature group.
    pub(crate) fn last_trimmed(&self, group: u32) -> Option<u64> {
        self.trimmed_groups.get(&group).copied()
    }

    /// Whether an event of a feature group is not trimmed yet.
    pub(crate) fn has_events_of(&self, group: u32) -> bool {
        self.open.last_events.contains_key(&group) || self.last_events.iter().any(|last| last.contains_key(&group))
    }

    /// The last event of a feature group, trimmed or not; 0 for none.
    pub(crate) fn last_event_of(&self, group: u32) -> u64 {
        let mut newest_first =
            [&self.open.last_events].into_iter().chain(self.last_events.iter().rev().map(|it| &**it));
        newest_first.find_map(|last| last.get(&group).copied()).or_else(|| self.last_trimmed(group)).unwrap_or(0)
    }

    /// The frames of the first segments that have events of a feature group after `sequence`, the open segment included. None if such an
    /// event is trimmed.
    pub(crate) fn frames_of(&self, group: u32, sequence: u64) -> Vec<Bytes> {
        if self.last_trimmed(group) > Some(sequence) {
            return Vec::new();
        }
        let has_events = |last: &LastEvents| last.get(&group).is_some_and(|last| *last > sequence);
        let sealed = self.segments.iter().zip(&self.last_events).filter(|(_, last)| has_events(last));
        let open = [&self.open].into_iter().filter(|open| has_events(&open.last_events)).map(|_| self.open_events());
        sealed.map(|(segment, _)| segment.events.clone()).chain(open).take(READ_SEGMENTS_MAX).collect()
    }

    /// The feature groups whose last trimmed event is later than `sequence`.
    pub(crate) fn groups_trimmed_after(&self, sequence: u64) -> Vec<TrimmedGroup> {
        let after = self.trimmed_groups.iter().filter(|(_, last)| **last > sequence);
        after.map(|(group, last)| TrimmedGroup { feature_group: *group, sequence: *last }).collect()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.sealed_bytes + self.open.bytes
    }

    pub(crate) fn last_sequence(&self) -> u64 {
        self.next_sequence - 1
    }

    pub(crate) fn sealed_sequence(&self) -> u64 {
        self.segments.back().map_or(self.trimmed_sequence, |segment| segment.last_sequence)
    }

    pub(crate) fn status(&self, budget_bytes: u64) -> ChangeLogStatus {
        ChangeLogStatus {
            stream: self.stream,
            trimmed_sequence: self.trimmed_sequence,
            sealed_sequence: self.sealed_sequence(),
            last_sequence: self.last_sequence(),
            oldest_sealed_at: self.segments.iter().find(|it| !it.is_sparse).map(|it| WriteStamp(it.sealed_at)),
            segments: self.segments.len(),
            bytes: self.bytes(),
            budget_bytes,
            pressure: Pressure::of(self.bytes(), budget_bytes),
            digest: self.digest,
        }
    }

    pub(crate) fn open_segment(&self) -> OpenSegment {
        OpenSegment { events: self.open.events, bytes: self.open.bytes, oldest_stamp: self.open.oldest_stamp }
    }

    /// Sealed segments with events after `sequence`, oldest first: as many as fit into `max_bytes`, but at least one.
    pub(crate) fn segments_after(&self, sequence: u64, max_bytes: usize) -> ReadSegmentsResponse {
        let mut bytes = 0;
        let from = self.segments.partition_point(|segment| segment.last_sequence <= sequence);
        let segments = self.segments.range(from..).take_while(|segment| {
            let first = bytes == 0;
            bytes += segment.events.len();
            first || bytes <= max_bytes
        });
        ReadSegmentsResponse {
            segments: segments.cloned().collect(),
            held: self.held.clone(),
            stream: self.stream.map(convert::stream_to_wire),
            trimmed_sequence: self.trimmed_sequence,
            sealed_sequence: self.sealed_sequence(),
            last_sequence: self.last_sequence(),
            ..ReadSegmentsResponse::default()
        }
    }

    /// A copy of the change log that shares its bytes.
    pub(crate) fn snapshot(&mut self) -> Self {
        if !self.open.tail.is_empty() {
            let tail = std::mem::take(&mut self.open.tail);
            self.open.chunks.push(tail.into());
        }
        self.clone()
    }

    /// Writes the scalar fields into a snapshot's control state.
    pub(crate) fn scalars_to_wire(&self, state: &mut wire::ShardControlState) {
        state.stream = self.stream.map(convert::stream_to_wire);
        state.next_sequence = self.next_sequence;
        state.trimmed_sequence = self.trimmed_sequence;
        state.open_first_sequence = self.sealed_sequence() + 1;
        state.trimmed_groups = self.groups_trimmed_after(0);
        state.change_log_digest = self.digest.map_or_else(Bytes::new, |digest| digest.to_be_bytes().to_vec().into());
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.segments.iter()
    }

    /// The framed events of the open segment.
    pub(crate) fn open_events(&self) -> Bytes {
        self.open.clone().concat()
    }

    /// Restores the change log from a snapshot's control state. Verifies every checksum and that the sequence numbers
    /// are dense.
    ///
    /// # Errors
    /// `Segment` or `Snapshot`.
    pub(crate) fn from_wire(state: &mut wire::ShardControlState) -> Result<Self, Error> {
        let stream = match &state.stream {
            Some(stream) => {
                let stream = convert::stream_from_wire(Some(stream));
                Some(stream.map_err(|error| Error::Snapshot(error.to_string()))?)
            }
            None => None,
        };
        let mut last = state.trimmed_sequence;
        let mut sealed_events = VecDeque::with_capacity(state.segments.len());
        for segment in &state.segments {
            if segment.first_sequence != last + 1 {
                return Err(Error::Segment(format!("segment {} follows {last}", segment.first_sequence)));
            }
            sealed_events.push_back(Arc::new(last_events(&decode_segment(segment)?)));
            last = segment.last_sequence;
        }
        let open_events = decode_frames(&state.open_events, state.open_first_sequence, false)?;
        if state.open_first_sequence != last + 1 || state.next_sequence != last + 1 + open_events.len() as u64 {
            return Err(Error::Segment(format!("open segment does not follow {last}")));
        }
        let open = OpenEvents {
            bytes: state.open_events.len() as u64,
            events: open_events.len() as u64,
            oldest_stamp: open_events.first().map(|event| WriteStamp(event.stamp)),
            last_events: last_events(&open_events),
            chunks: Vec::from_iter((!open_events.is_empty()).then(|| std::mem::take(&mut state.open_events))),
            tail: Vec::new(),
        };
        let segments = VecDeque::from(std::mem::take(&mut state.segments));
        let sealed_bytes = segments.iter().map(|segment| segment.events.len() as u64).sum();
        let (next_sequence, trimmed_sequence) = (state.next_sequence, state.trimmed_sequence);
        let trimmed_groups = state.trimmed_groups.iter().map(|group| (group.feature_group, group.sequence)).collect();
        let digest = match state.change_log_digest.as_ref() {
            [] => None,
            digest => {
                let digest = digest
                    .try_into()
                    .map_err(|_| Error::Snapshot("change-log digest has a wrong length".to_owned()))?;
                Some(u128::from_be_bytes(digest))
            }
        };
        Ok(Self {
            held: held_events(&segments, &sealed_events),
            stream,
            segments,
            last_events: sealed_events,
            sealed_bytes,
            open,
            next_sequence,
            trimmed_sequence,
            trimmed_groups,
            digest,
        })
    }
}

fn put_frame(frames: &mut Vec<u8>, event: &ChangeEvent) {
    let at = frames.len();
    frames.put_bytes(0, FRAME_HEADER_LEN);
    event.encode(frames).expect("a vector grows");
    let (header, content) = frames[at..].split_at_mut(FRAME_HEADER_LEN);
    let len = u32::try_from(content.len()).expect("a Raft entry is far below 4 GiB");
    header[..4].copy_from_slice(&len.to_le_bytes());
    header[4..].copy_from_slice(&crc32fast::hash(content).to_le_bytes());
}

fn with_events_of(groups: &[u32], segment: &Segment) -> Segment {
    let mut frames = Vec::new();
    for event in decode_segment(segment).expect("this replica has sealed or verified the segment") {
        if event.write.as_ref().is_some_and(|write| groups.contains(&write.feature_group)) {
            put_frame(&mut frames, &event);
        }
    }
    Segment { checksum: crc32fast::hash(&frames), events: Bytes::copy_from_slice(&frames), ..*segment }
}

fn held_events(segments: &VecDeque<Segment>, last_events: &VecDeque<Arc<LastEvents>>) -> Option<HeldEvents> {
    let (mut groups, mut until, mut bytes) = (BTreeSet::<u32>::new(), None, 0);
    for (segment, last_events) in segments.iter().zip(last_events).take_while(|(segment, _)| segment.is_sparse) {
        groups.extend(last_events.keys());
        (until, bytes) = (Some(segment.last_sequence), bytes + segment.events.len() as u64);
    }
    Some(HeldEvents { groups: groups.into_iter().collect(), until: until?, bytes })
}

/// The digest of all segments up to this one. It depends on every byte of the segment and on its position.
fn digest_after(before: u128, segment: &Segment) -> u128 {
    let Segment { first_sequence, last_sequence, sealed_at, events, checksum: _, is_sparse: _ } = segment;
    let mut hasher = Xxh3Default::new();
    hasher.update(&before.to_le_bytes());
    for number in [first_sequence, last_sequence, sealed_at] {
        hasher.update(&number.to_le_bytes());
    }
    hasher.update(events);
    hasher.digest128()
}

/// Verifies and decodes a sealed segment. Its events are in order, dense unless it is sparse, and share its bytes.
///
/// # Errors
/// `Segment` for a wrong checksum, a truncated frame, or a gap in the sequence numbers.
pub fn decode_segment(segment: &Segment) -> Result<Vec<ChangeEvent>, Error> {
    let first = segment.first_sequence;
    if crc32fast::hash(&segment.events) != segment.checksum {
        return Err(Error::Segment(format!("segment {first} fails its checksum")));
    }
    let events = decode_frames(&segment.events, first, segment.is_sparse)?;
    let ends = if segment.is_sparse { first } else { segment.last_sequence }..=segment.last_sequence;
    if events.last().is_none_or(|event| !ends.contains(&event.sequence)) {
        return Err(Error::Segment(format!("segment {first} does not end at {}", segment.last_sequence)));
    }
    Ok(events)
}

/// The events that a request asks for, among the result of [`ChangeLog::frames_of`].
pub(crate) fn select_events(frames: Vec<Bytes>, request: &ReadEventsRequest) -> Result<Vec<ChangeEvent>, Error> {
    let (mut selected, mut bytes) = (Vec::new(), 0);
    for frames in frames {
        for event in decode_frames(&skip_until(frames, request.after_sequence), request.after_sequence + 1, true)? {
            if event.write.as_ref().is_some_and(|write| write.offline && write.feature_group == request.feature_group) {
                bytes += event.encoded_len();
                if !selected.is_empty()
                    && (selected.len() >= request.max_events as usize || bytes > request.max_bytes as usize)
                {
                    return Ok(selected);
                }
                selected.push(event);
            }
        }
    }
    Ok(selected)
}

/// Skips the frames up to an event without decoding them. The sequence number is the first field of an event, after a tag of one byte.
fn skip_until(mut frames: Bytes, sequence: u64) -> Bytes {
    let skipped_len = |mut frame: &[u8]| {
        let len = FRAME_HEADER_LEN + frame.try_get_u32_le().ok()? as usize;
        let own = prost::encoding::decode_varint(&mut frame.get(size_of::<u32>() + 1..)?).ok()?;
        (own <= sequence).then_some(len)
    };
    while let Some(len) = skipped_len(&frames).filter(|len| *len <= frames.len()) {
        frames.advance(len);
    }
    frames
}

fn decode_frames(frames: &Bytes, first_sequence: u64, is_sparse: bool) -> Result<Vec<ChangeEvent>, Error> {
    let mut rest = frames.clone();
    let mut events = Vec::new();
    while rest.has_remaining() {
        let sequence = events.last().map_or(first_sequence, |last: &ChangeEvent| last.sequence + 1);
        let wrong = |what: &str| Error::Segment(format!("event {sequence} {what}"));
        let len = rest.try_get_u32_le().map_err(|_| wrong("is truncated"))? as usize;
        let checksum = rest.try_get_u32_le().map_err(|_| wrong("is truncated"))?;
        if len > rest.len() {
            return Err(wrong("is truncated"));
        }
        let frame = rest.split_to(len);
        if crc32fast::hash(&frame) != checksum {
            return Err(wrong("fails its checksum"));
        }
        let event = ChangeEvent::decode(frame).map_err(|_| wrong("is not a change event"))?;
        if event.sequence < sequence || event.sequence > sequence && !is_sparse {
            return Err(wrong("is missing"));
        }
        events.push(event);
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_of(events: u64) -> ChangeLog {
        let mut log = ChangeLog::default();
        for stamp in 1..=events {
            log.append(WriteStamp(stamp), LoggedWrite { row: Bytes::from(vec![7; 100]), ..LoggedWrite::default() });
        }
        log
    }

    #[test]
    fn segments_are_sealed_read_and_trimmed() {
        let mut log = log_of(3);
        log.seal(WriteStamp(9));
        log.append(WriteStamp(10), LoggedWrite::default());
        log.append(WriteStamp(11), LoggedWrite::default());
        log.seal(WriteStamp(11));
        log.append(WriteStamp(12), LoggedWrite::default());
        let read = log.segments_after(0, 1);
        assert_eq!(read.segments.len(), 1, "at least one");
        assert_eq!(log.segments_after(3, usize::MAX).segments.len(), 1);
        assert_eq!(log.segments_after(2, usize::MAX).segments.len(), 2);
        assert_eq!(log.segments_after(5, usize::MAX).segments.len(), 0);
        let events = decode_segment(&read.segments[0]).expect("an intact segment");
        assert_eq!(events.iter().map(|event| event.sequence).collect::<Vec<_>>(), [1, 2, 3]);

        log.trim(4, &[]);
        assert_eq!((log.trimmed_sequence, log.segments.len()), (3, 1));
        log.trim(1, &[]);
        log.trim(6, &[]);
        assert_eq!(
            (log.trimmed_sequence, log.segments.len()),
            (3, 1),
            "neither backwards nor beyond the sealed events"
        );
        log.trim(5, &[]);
        assert_eq!((log.trimmed_sequence, log.sealed_sequence(), log.last_sequence()), (5, 5, 6));
    }

    #[test]
    fn only_the_events_of_held_groups_survive_a_trim_and_a_snapshot() {
        let mut log = ChangeLog::default();
        for groups in [[1, 1], [2, 1], [1, 1], [2, 2], [1, 1]] {
            for feature_group in groups {
                log.append(WriteStamp(1), LoggedWrite { feature_group, offline: true, ..LoggedWrite::default() });
            }
            log.seal(WriteStamp(1));
        }
        log.trim(10, &[2]);
        let mut state = wire::ShardControlState { segments: log.segments().cloned().collect(), ..Default::default() };
        log.scalars_to_wire(&mut state);
        for mut log in [ChangeLog::from_wire(&mut state).expect("intact"), log] {
            let read = log.segments_after(0, usize::MAX);
            let events = read.segments.iter().flat_map(|segment| decode_segment(segment).expect("intact"));
            assert_eq!(events.map(|event| event.sequence).collect::<Vec<_>>(), [3, 7, 8]);
            assert_eq!([1, 2].map(|group| read.trimmed_for(&[group])), [10, 2]);
            assert_eq!([1, 2].map(|group| log.last_trimmed(group)), [Some(10), None]);
            assert_eq!([log.refuses(1, 8), log.refuses(2, 8), log.refuses(2, 1 << 20)], [false, true, false]);
            assert_eq!([log.is_full(log.bytes()), log.is_full(log.bytes() + 1)], [true, false]);
            log.trim(10, &[]);
            assert_eq!((log.bytes(), log.trimmed_sequence, log.refuses(2, 8)), (0, 10, false));
        }
    }

    #[test]
    fn damaged_bytes_of_a_segment_are_found() {
        let mut log = log_of(2);
        log.seal(WriteStamp(9));
        let segment = log.segments().next().expect("sealed").clone();
        for byte in 0..segment.events.len() {
            let mut damaged = segment.events.to_vec();
            damaged[byte] ^= 16;
            let mut damaged = Segment { events: damaged.into(), ..segment.clone() };
            assert!(decode_segment(&damaged).is_err());
            // As if damaged before the segment's own checksum was computed.
            damaged.checksum = crc32fast::hash(&damaged.events);
            assert!(decode_segment(&damaged).is_err(), "byte {byte}");
        }
    }

    #[test]
    fn snapshot_does_not_change_and_does_not_affect_sealed_bytes() {
        let (mut pinned, mut plain) = (log_of(5), log_of(5));
        let snapshot = pinned.snapshot();
        let before = snapshot.open_events();
        for log in [&mut pinned, &mut plain] {
            log.append(WriteStamp(6), LoggedWrite::default());
            log.seal(WriteStamp(7));
        }
        assert_eq!(snapshot.open_events(), before);
        assert_eq!(pinned.segments, plain.segments);
    }

    #[test]
    fn the_events_of_a_group_are_read_from_any_sequence_number_until_they_are_trimmed() {
        let mut log = ChangeLog::default();
        // Sequence numbers of one and of two bytes, in three segments and the open segment.
        for sequence in 1..=200 {
            log.append(
                WriteStamp(sequence),
                LoggedWrite { feature_group: (sequence % 3) as u32, offline: true, ..LoggedWrite::default() },
            );
            if sequence % 60 == 0 {
                log.seal(WriteStamp(sequence));
            }
        }
        let read = |log: &ChangeLog, feature_group, after_sequence, max_events, max_bytes| {
            let request =
                ReadEventsRequest { feature_group, after_sequence, max_events, max_bytes, ..Default::default() };
            let events =
                select_events(log.frames_of(feature_group, after_sequence), &request).expect("they are intact");
            events.iter().map(|event| event.sequence).collect::<Vec<_>>()
        };
        for after in 0..=200 {
            assert_eq!(
                read(&log, 1, after, 30, u32::MAX),
                Vec::from_iter((after + 1..=200).filter(|it| it % 3 == 1).take(30))
            );
        }
        assert_eq!(read(&log, 1, 0, 30, 1), [1]);
        log.trim(120, &[2]);
        assert_eq!([117, 118].map(|after| read(&log, 1, after, 1, u32::MAX)), [vec![], vec![121]]);
        assert_eq!(read(&log, 2, 5, 100, u32::MAX), Vec::from_iter((8..=200).step_by(3)), "a held group");
        assert_eq!([0, 1, 2, 3].map(|group| log.last_event_of(group)), [198, 199, 200, 0]);
    }

    #[test]
    fn last_trimmed_events_are_known_by_feature_group_and_survive_a_snapshot() {
        let write = |group, offline| LoggedWrite { feature_group: group, offline, ..LoggedWrite::default() };
        let mut log = ChangeLog::default();
        let mut stamp = 0;
        for writes in [[(1, true), (2, true)], [(1, true), (3, false)], [(2, true), (2, true)]] {
            for (group, offline) in writes {
                stamp += 1;
                log.append(WriteStamp(stamp), write(group, offline));
            }
            log.seal(WriteStamp(stamp));
        }
        log.append(WriteStamp(7), write(4, true));
        let trimmed = |log: &ChangeLog, after| {
            log.groups_trimmed_after(after).iter().map(|g| (g.feature_group, g.sequence)).collect::<Vec<_>>()
        };
        log.trim(1, &[]);
        assert_eq!(trimmed(&log, 0), [], "a segment is trimmed only as a whole");
        log.trim(5, &[]);
        assert_eq!(trimmed(&log, 0), [(1, 3), (2, 2)]);

        let mut state = wire::ShardControlState { open_events: log.open_events(), ..Default::default() };
        state.segments = log.segments().cloned().collect();
        log.scalars_to_wire(&mut state);
        let mut restored = ChangeLog::from_wire(&mut state).expect("an intact segment");
        for log in [&mut log, &mut restored] {
            log.seal(WriteStamp(8));
            log.trim(7, &[]);
            assert_eq!(trimmed(log, 0), [(1, 3), (2, 6), (4, 7)]);
            assert_eq!(trimmed(log, 3), [(2, 6), (4, 7)]);
        }
    }

    #[test]
    fn digest_covers_every_byte_and_the_position_of_every_segment() {
        let sealed = |cuts: &[u64], at: u64| {
            let mut log = ChangeLog::default();
            for stamp in 1..=6 {
                log.append(WriteStamp(stamp), LoggedWrite { row: Bytes::from(vec![7; 100]), ..LoggedWrite::default() });
                if cuts.contains(&stamp) {
                    log.seal(WriteStamp(stamp + at));
                }
            }
            log
        };
        let mut log = sealed(&[3, 6], 0);
        assert_eq!(log.digest(), sealed(&[3, 6], 0).digest());
        for other in [sealed(&[2, 6], 0), sealed(&[6], 0), sealed(&[3, 6], 1), sealed(&[3], 0)] {
            assert_ne!(log.digest(), other.digest());
        }
        let before = log.digest();
        log.trim(3, &[]);
        assert_eq!(log.digest(), before, "trimmed segments still count");
        let mut state = wire::ShardControlState { segments: log.segments().cloned().collect(), ..Default::default() };
        log.scalars_to_wire(&mut state);
        assert_eq!(ChangeLog::from_wire(&mut state.clone()).expect("own state").digest(), before);
        state.change_log_digest = Bytes::new();
        let mut unknown = ChangeLog::from_wire(&mut state).expect("own state");
        unknown.append(WriteStamp(9), LoggedWrite::default());
        unknown.seal(WriteStamp(9));
        assert_eq!(unknown.digest(), None, "unknown, and so not comparable");
    }

    #[test]
    fn pressure_increases_at_its_thresholds() {
        let at = [0, 499, 500, 749, 750, 949, 950, 2_000].map(|bytes| Pressure::of(bytes, 1_000));
        use Pressure::{Alert, Normal, Refuse, Slow};
        assert_eq!(at, [Normal, Normal, Alert, Alert, Slow, Slow, Refuse, Refuse]);
        assert_eq!(Pressure::of(u64::MAX, 0), Normal);
    }
}
