//! Writes buffered change-log events to the offline tables, and returns how far each stream may be acknowledged.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures::{StreamExt, stream};
use granary_catalog::CatalogView;
use granary_offline_store::Error::LogReplaced;
use granary_runtime::Runtime;
use granary_types::invariants::{Invariant, check};
use granary_types::mutants::{Mutant, is_planted};
use granary_types::{FeatureGroupId, StreamId, with_causes};

use crate::Error;
use crate::change_log_consumer::{ChangeLogConsumer, HOLD_FOR, StreamProgress};
use crate::commit::{CommittedBatch, TableBatch, TableWriter};
use crate::decode::{BlockedEvent, DecodedEvents, decode};
use crate::failpoint::Failpoint;
use crate::tables::Tables;
use crate::trim_points::TrimPoints;

/// Many tables are flushed in this many parts at most. The change logs are read between the parts, so an event waits for
/// its table's next turn, and not for the end of one flush and then for its turn in the next.
const PARTS_MAX: usize = 8;

/// The tables of a flush.
#[derive(Debug, Clone)]
pub(crate) enum FlushScope {
    /// Those that readers wait for. Empty for all.
    Requested(BTreeSet<u32>),
    /// The next part of all tables, in the order of their ids.
    From(FeatureGroupId),
}

impl FlushScope {
    /// Removes the groups that are out of scope. Returns the scope of the next part, if there is one.
    fn select(&self, groups: &mut BTreeSet<FeatureGroupId>, tables_in_flight: usize) -> Option<Self> {
        match self {
            Self::Requested(wanted) => {
                groups.retain(|group| wanted.is_empty() || wanted.contains(&group.0));
                None
            }
            Self::From(first) => {
                let size = groups.len().div_ceil(PARTS_MAX).max(2 * tables_in_flight);
                let next = groups.range(first..).nth(size).copied();
                groups.retain(|group| group >= first && next.is_none_or(|next| *group < next));
                next.map(Self::From)
            }
        }
    }
}

/// The result of a flush.
#[derive(Debug)]
pub(crate) struct FlushOutcome {
    /// `None` if the change log could not be decoded, or a table with events of the stream failed. This is logged already.
    pub(crate) streams: HashMap<StreamId, Option<StreamProgress>>,
    pub(crate) next_part: Option<FlushScope>,
}

/// Decodes the events of some streams, commits them to their tables, and reads the offsets back.
pub(crate) async fn flush(
    consumers: &[&ChangeLogConsumer],
    scope: &FlushScope,
    catalog: &Arc<CatalogView>,
    tables: &mut Tables,
    writer: &TableWriter,
) -> FlushOutcome {
    let (mut outcomes, mut decoded) = (HashMap::new(), Vec::new());
    for consumer in consumers {
        match decode_off_thread(consumer, catalog, &writer.runtime).await {
            Ok(mut events) => {
                events.groups.retain(|group, _| !consumer.held.contains(group));
                decoded.push((*consumer, events));
            }
            Err(error) => {
                tracing::error!(error = with_causes(&error), "decode the change log");
                outcomes.insert(consumer.stream, None);
            }
        }
    }
    let mut groups = decoded.iter().flat_map(|(_, events)| events.groups.keys().copied()).collect();
    let next_part = scope.select(&mut groups, writer.settings.tables_in_flight.max(1));
    let (streams, batches) = split_by_table(decoded, &groups, &tables.trim_points);
    let (committed, mut held) = commit_all(batches, tables, writer).await;
    // If the object store is away, no key is at fault, and all groups may use the whole change log.
    if !held.is_empty() && (!catalog.membership().is_formed() || writer.warehouse.read_owner().await.is_err()) {
        held.clear();
    }
    let next_failure = writer.runtime.instant() + 2 * (HOLD_FOR + writer.settings.flush_interval);
    held.iter().for_each(|group| tables.failing.keep_until(*group, next_failure));
    writer.settings.reached(Failpoint::ReadBack).await;
    for stream in streams {
        outcomes.insert(stream.stream, stream.progress(&committed, &held));
    }
    for CommittedBatch { table, .. } in committed.into_values() {
        writer.rewrites.note_flush(table.group().id);
        writer.flushes.add(table.group().id);
        tables.put(table);
    }
    FlushOutcome { streams: outcomes, next_part }
}

async fn decode_off_thread(
    consumer: &ChangeLogConsumer,
    catalog: &Arc<CatalogView>,
    runtime: &Runtime,
) -> Result<DecodedEvents, Error> {
    let (stream, segments, committed) = (consumer.stream, consumer.segments(), consumer.committed());
    let catalog = catalog.clone();
    let decoded = runtime.blocking(move || decode(stream, &segments, committed, &catalog)).await;
    decoded.map_err(|_| Error::TaskDied)?
}

/// The part of a flush that belongs to one stream.
#[derive(Debug)]
struct FlushedStream {
    stream: StreamId,
    until: u64,
    /// The first event that is out of scope, and that no earlier flush has committed.
    first_left: Option<u64>,
    blocked: Option<BlockedEvent>,
    /// The groups whose tables get events of the stream, with the last event for each.
    last_events: BTreeMap<FeatureGroupId, u64>,
}

/// Regroups the events of `groups` from streams to tables.
fn split_by_table(
    decoded: Vec<(&ChangeLogConsumer, DecodedEvents)>,
    groups: &BTreeSet<FeatureGroupId>,
    trim_points: &TrimPoints,
) -> (Vec<FlushedStream>, BTreeMap<FeatureGroupId, TableBatch>) {
    let mut batches: BTreeMap<FeatureGroupId, TableBatch> = BTreeMap::new();
    let mut streams = Vec::with_capacity(decoded.len());
    for (consumer, mut events) in decoded {
        let left = events.groups.extract_if(.., |id, _| !groups.contains(id)).filter_map(|(id, group)| {
            let committed = consumer.committed_of(id);
            group.rows.iter().map(|row| row.sequence).find(|sequence| *sequence > committed)
        });
        let (first_left, mut last_events) = (left.min(), BTreeMap::new());
        for (id, group) in events.groups {
            last_events.extend(group.rows.last().map(|row| (id, row.sequence)));
            let batch = batches.entry(id).or_insert_with(|| TableBatch {
                group: group.group.clone(),
                rows: Vec::new(),
                trim_points: trim_points.of_group(id),
            });
            batch.rows.extend(group.rows);
        }
        streams.push(FlushedStream {
            stream: events.stream,
            until: events.until,
            first_left,
            blocked: events.blocked,
            last_events,
        });
    }
    (streams, batches)
}

/// Commits the batches, a few tables at a time. A table that fails is recorded as failing and is not in the result.
/// Also returns the groups whose KMS keys may be the cause.
async fn commit_all(
    batches: BTreeMap<FeatureGroupId, TableBatch>,
    tables: &mut Tables,
    writer: &TableWriter,
) -> (HashMap<FeatureGroupId, CommittedBatch>, Vec<FeatureGroupId>) {
    let batches: Vec<_> = batches.into_iter().map(|(id, batch)| (tables.take(id), batch)).collect();
    let commits = batches.into_iter().map(|(table, batch)| {
        let group = batch.group.clone();
        async move { (group, writer.write_and_commit(table, batch).await) }
    });
    let in_flight = writer.settings.tables_in_flight.max(1);
    let results: Vec<_> = stream::iter(commits).buffer_unordered(in_flight).collect().await;
    let (mut committed, mut refused) = (HashMap::new(), Vec::new());
    for (group, result) in results {
        match result {
            Ok(batch) => {
                tables.failing.clear(group.id);
                committed.insert(group.id, batch);
            }
            // An erasure has replaced the log. If the table has lost events, the next flush finds that out.
            Err(error @ (Error::OffsetConflict { .. } | Error::Table { source: LogReplaced { .. }, .. })) => {
                tracing::info!(error = with_causes(&error), "retrying from the committed offsets");
            }
            Err(error) => {
                tables.failing.record(&group, &error);
                let has_key = group.offline.as_ref().is_some_and(|offline| offline.kms_key_id.is_some());
                refused.extend(has_key.then_some(group.id));
            }
        }
    }
    (committed, refused)
}

impl FlushedStream {
    /// The stream is committed if every table with events of it has an offset that covers them, or is held.
    fn progress(
        mut self,
        committed: &HashMap<FeatureGroupId, CommittedBatch>,
        held: &[FeatureGroupId],
    ) -> Option<StreamProgress> {
        let held = held.iter().copied().filter(|group| self.last_events.remove(group).is_some()).collect();
        let success = Some(StreamProgress {
            until: self.first_left.map_or(self.until, |first| first - 1),
            ahead: self.first_left.map(|_| (self.last_events.keys().copied().collect(), self.until)),
            blocked: self.blocked.filter(|_| self.first_left.is_none()),
            held,
        });
        if is_planted(Mutant::AcknowledgesUncommitted) {
            return success;
        }
        if !self.last_events.keys().all(|group| committed.contains_key(group)) {
            return None;
        }
        for (group, events) in &self.last_events {
            let offset = committed[group].offsets.get(&self.stream).copied().unwrap_or(0);
            let detail =
                || format!("stream {} would be trimmed beyond table {group}: {offset} < {events}", self.stream);
            if !check(Invariant::TrimAfterCommit, offset >= *events, detail) {
                return None;
            }
        }
        success
    }
}
