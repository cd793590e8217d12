//! One pass of a revert over the affected records: plans each of them, and makes or counts its writes.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use granary_offline_store::{Named, Operation, RemovedHistory};
use granary_proto::v1::{RevertChange, RevertRequest, RevertResponse, ValueChange};
use granary_router::{OnlineState, RevertTarget, RevertWrite, Router, is_read_only};
use granary_types::record::RawValue;
use granary_types::spelling::respell_for_put;
use granary_types::{ApiError, ErrorKind, FeatureGroup, FeatureOrdinal, Patch, WriteId, WriteKind};

use super::patches::Rewrite;
use super::plan::{Event, History, Marker};
use crate::job::RunningJob;
use crate::retry::with_retries;

/// The most records, and the most values of their histories, that are collected before they are planned and written.
const RECORDS_BUFFERED: usize = 1_000;
const VALUES_BUFFERED: usize = 1 << 20;
/// With a quota, batches are so small that about this many fit into a second, if a value has the assumed size.
const PACED_BATCHES: usize = 10;
const ASSUMED_VALUE_BYTES: usize = 8;
/// The number of records that are written at a time.
const RECORDS_IN_FLIGHT: usize = 256;
const EXAMPLES_MAX: usize = 20;
/// The longest value in an example, in bytes, and the most values.
const VALUE_LEN_MAX: usize = 200;
const EXAMPLE_VALUES_MAX: usize = 50;

/// A pass over the histories.
pub(super) struct Round<'a> {
    job: &'a RunningJob,
    group: &'a Arc<FeatureGroup>,
    router: &'a Router,
    writes: bool,
    /// Whether a record that still needs a write counts as unrestored.
    is_last: bool,
    ordinals: Arc<[FeatureOrdinal]>,
    /// What retention has removed from the table.
    removed: Option<RemovedHistory>,
    pending: Vec<Record>,
    pending_values: usize,
    response: RevertResponse,
}

/// The history of one record.
struct Record {
    identifier: String,
    history: History,
    /// The event time of each event, as its feature has it.
    times: Vec<RawValue>,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        job: &'a RunningJob,
        group: &'a Arc<FeatureGroup>,
        router: &'a Router,
        request: &RevertRequest,
        removed: Option<RemovedHistory>,
        writes: bool,
    ) -> Self {
        Self {
            job,
            group,
            router,
            writes,
            is_last: request.apply && !writes,
            ordinals: group.schema.features().iter().map(|feature| feature.ordinal).collect(),
            removed,
            pending: Vec::new(),
            pending_values: 0,
            response: RevertResponse::default(),
        }
    }

    /// Adds all events of a record, in any order, each with the value of its event time feature.
    pub(super) async fn add(&mut self, identifier: String, mut events: Vec<(Event, RawValue)>) -> Result<(), ApiError> {
        let restores = events.extract_if(.., |(event, _)| Operation::RESTORES.contains(&event.operation));
        let restores = restores.map(|(event, _)| event).collect();
        events.sort_by_key(|(event, _)| event.rank());
        self.pending_values += events.len() * self.group.schema.features().len();
        let (events, times) = events.into_iter().unzip();
        let history = History::of(events, restores, Arc::clone(&self.ordinals));
        if let Some(event_time) = history.tied_source() {
            return Err(crate::Error::from(granary_offline_store::Error::RowsTied { identifier, event_time }).into());
        }
        self.pending.push(Record { identifier, history, times });
        if self.pending.len() >= RECORDS_BUFFERED || self.pending_values >= self.batch_values() {
            self.flush().await?;
        }
        Ok(())
    }

    /// Returns what the round has written, or would have.
    pub(super) async fn finish(mut self) -> Result<RevertResponse, ApiError> {
        self.flush().await?;
        Ok(self.response)
    }

    /// The number of values that ends a batch. Each event may need a write.
    fn batch_values(&self) -> usize {
        if !self.writes {
            return VALUES_BUFFERED;
        }
        let events = self.job.lowest_limit(|quota| quota.writes_per_second);
        let bytes = self.job.lowest_limit(|quota| quota.bytes_per_second);
        let per_second = events.saturating_mul(self.group.schema.features().len()).min(bytes / ASSUMED_VALUE_BYTES);
        VALUES_BUFFERED.min(per_second / PACED_BATCHES)
    }

    /// Waits until the earlier writes, which the router has charged, are paid for.
    async fn wait_for_quotas(&self) {
        let runtime = self.router.runtime();
        while let Some(pause) = self.job.quota_pause(runtime.instant()) {
            runtime.sleep(pause).await;
        }
    }

    async fn flush(&mut self) -> Result<(), ApiError> {
        let records = std::mem::take(&mut self.pending);
        self.pending_values = 0;
        // Before the read, because a record that changes between the read and its write is left to the next round.
        if self.writes && !records.is_empty() {
            self.wait_for_quotas().await;
        }
        let states = self.online_states(&records).await?;
        let (online_writes, markers): (Vec<_>, Vec<_>) =
            records.iter().zip(&states).map(|(record, online)| self.plan(record, online)).unzip();
        if online_writes.iter().any(|writes| !writes.is_empty()) || markers.iter().any(|markers| !markers.is_empty()) {
            self.job.begin_writes(Default::default()).await?;
        }
        // Models get the bad values until the online writes are made, so these come first.
        let is_written = write_records(self.job, self.router, online_writes).await?;
        let restored =
            records.iter().zip(markers).zip(is_written).filter_map(|(record, is_written)| is_written.then_some(record));
        let marker_writes = |(record, markers): (&Record, Vec<Marker>)| {
            markers.iter().map(|marker| self.marker_write(record, marker)).collect()
        };
        write_records(self.job, self.router, restored.map(marker_writes).collect()).await?;
        self.job.advance(records.len());
        Ok(())
    }

    async fn online_states(&self, records: &[Record]) -> Result<Vec<OnlineState>, ApiError> {
        if self.group.online.is_none() || records.is_empty() {
            return Ok(vec![OnlineState::default(); records.len()]);
        }
        let identifiers: Vec<String> = records.iter().map(|record| record.identifier.clone()).collect();
        with_retries(self.router.runtime(), || self.router.online_states(self.group, &identifiers)).await
    }

    /// Counts what a record needs, and returns the online writes and the markers to write.
    fn plan(&mut self, record: &Record, online: &OnlineState) -> (Vec<RevertWrite>, Vec<Marker>) {
        let (plan, now_us) = (record.history.plan(), self.router.runtime().now_micros());
        let changes_version = record.history.must_replace(online) || record.history.must_bring_back(online, now_us);
        let changes_patches = record.history.must_change_patches(online, now_us);
        // A patch has replaced some values of its put, which only the history still has.
        let lacks_put = !changes_version && online.version.is_some_and(|it| record.history.index_of(it).is_none());
        let changes_values = changes_version || changes_patches && !lacks_put;
        let replaces_online = changes_values || record.history.must_drop_hard_delete(online);
        let response = &mut self.response;
        response.events += plan.selected_events;
        response.records += u64::from(plan.selected_events > 0);
        response.corrected_events += plan.corrected_events;
        response.reverted_events += plan.reverted_events;
        response.dependent_updates += record.history.dependent_updates.len() as u64;
        let is_online_only = record.history.may_serve_copy(online)
            || changes_patches && lacks_put
            || !changes_version && record.history.is_restore_blocked(online);
        response.online_only_records += u64::from(is_online_only);
        if is_online_only || self.is_last && (replaces_online || plan.takes_back_more) {
            response.unrestored_records += 1;
            let has_room = response.unrestored_examples.len() < EXAMPLES_MAX;
            response.unrestored_examples.extend(has_room.then(|| record.identifier.clone()));
        }
        response.online_records += u64::from(replaces_online);
        // Also after the online write, because the call that made it may have been killed before its report.
        let is_reverted = replaces_online || online.reverted_at.is_some();
        if is_reverted && self.removed.is_some_and(|removed| record.history.may_lack_online_version(removed, now_us)) {
            response.records_beyond_retention += 1;
            let has_room = response.examples_beyond_retention.len() < EXAMPLES_MAX;
            response.examples_beyond_retention.extend(has_room.then(|| record.identifier.clone()));
        }
        for marker in &plan.markers {
            *if marker.values.is_some() { &mut response.puts } else { &mut response.deletes } += 1;
            response
                .examples
                .extend((response.examples.len() < EXAMPLES_MAX).then(|| example(self.group, record, marker)));
        }
        if !self.writes {
            return (Vec::new(), Vec::new());
        }
        let rewrites = record.history.rewrites(online);
        if !rewrites.is_empty() {
            // They change the online record, so the rest is left to the next round.
            return (rewrites.into_iter().map(|rewrite| self.patch_write(record, rewrite)).collect(), Vec::new());
        }
        let write = || self.online_write(record, online, changes_version, changes_values);
        (Vec::from_iter(replaces_online.then(write)), plan.markers)
    }

    fn online_write(
        &self,
        record: &Record,
        online: &OnlineState,
        changes_version: bool,
        changes_values: bool,
    ) -> RevertWrite {
        let (history, changed_at) = (&record.history, online.changed_at);
        let hard_delete = history.online_hard_delete();
        if let Some(dropped) = online.newest_delete_stamp.filter(|_| !changes_values && !history.has_events_of(online))
        {
            // The shard ignores the event time of this write.
            return self.write(
                record,
                &record.times[0],
                None,
                None,
                RevertTarget::DropDelete { changed_at, dropped, hard_delete },
            );
        }
        let kept = online.version.filter(|_| !changes_version).and_then(|version| history.index_of(version));
        let is_deleted =
            |index: &usize| !changes_version && history.stays_deleted(online, history.events[*index].version);
        let version = kept.or_else(|| history.online_version().filter(|index| !is_deleted(index)));
        // Without a version, the marker is a deleted row. It must be at a time at which the record does not exist.
        let index = version.or_else(|| history.newest_that_stays()).unwrap_or(0);
        let event = &history.events[index];
        let with_values = |(index, patch): (usize, Patch)| {
            let values = self.only(&history.events[index], &patch.features);
            (patch, self.named_values(record, &record.times[index], values))
        };
        let target = RevertTarget::Online {
            changed_at,
            origin: event.version.stamp,
            hard_delete,
            dropped_patches: history.dropped_patches(online),
            patches: history
                .standing_patches(online, version.map(|_| event.version))
                .into_iter()
                .map(with_values)
                .collect(),
        };
        let put = version.map(|_| event).filter(|event| event.operation == Operation::Put);
        let (values, ttl_seconds) = (put.map(|put| put.values.clone()), put.and_then(|put| put.ttl_seconds));
        let write = self.write(record, &record.times[index], values, ttl_seconds, target);
        RevertWrite { kind: if version.is_some() { write.kind } else { WriteKind::HardDelete }, ..write }
    }

    fn marker_write(&self, record: &Record, marker: &Marker) -> RevertWrite {
        let target = RevertTarget::History { reverted: record.history.events[marker.reverted].version.stamp };
        self.write(record, &record.times[marker.at], marker.values.clone(), marker.ttl_seconds, target)
    }

    fn patch_write(
        &self,
        record: &Record,
        Rewrite { update, event_time, features, is_online }: Rewrite,
    ) -> RevertWrite {
        let (event, features) = (&record.history.events[update], Named::patch(self.group, features).features);
        let time = match event.counts_from_write {
            true => event_time.text(self.group.event_time_feature().kind).into(),
            false => record.times[update].clone(),
        };
        let values = self.only(event, &features);
        self.write(record, &time, Some(values), event.ttl_seconds, RevertTarget::Patch { features, is_online })
    }

    /// The values that an event has for some features and for the key.
    fn only(&self, event: &Event, features: &[FeatureOrdinal]) -> Vec<Option<RawValue>> {
        let is_wanted =
            |feature: &FeatureOrdinal| features.binary_search(feature).is_ok() || self.group.is_key(*feature);
        self.ordinals
            .iter()
            .zip(&event.values)
            .map(|(feature, value)| value.clone().filter(|_| is_wanted(feature)))
            .collect()
    }

    /// A put of some values, or else a soft delete.
    fn write(
        &self,
        record: &Record,
        time: &RawValue,
        values: Option<Vec<Option<RawValue>>>,
        ttl_seconds: Option<u64>,
        target: RevertTarget,
    ) -> RevertWrite {
        RevertWrite {
            group: Arc::clone(self.group),
            kind: if values.is_some() { WriteKind::Put } else { WriteKind::SoftDelete },
            values: self.named_values(record, time, values.unwrap_or_else(|| vec![None; self.ordinals.len()])),
            ttl_seconds,
            target,
            write_id: WriteId(self.router.runtime().random_id()),
        }
    }

    /// Adds the identifier and the event time, and gives each value the name of its feature.
    fn named_values(
        &self,
        record: &Record,
        time: &RawValue,
        mut values: Vec<Option<RawValue>>,
    ) -> Vec<(String, RawValue)> {
        let features = self.group.schema.features();
        respell_for_put(features, &mut values);
        values[self.group.schema.index_of(self.group.record_identifier)] = Some(record.identifier.clone().into());
        if self.group.event_time != self.group.record_identifier {
            values[self.group.schema.index_of(self.group.event_time)] = Some(time.clone());
        }
        features.iter().zip(values).filter_map(|(feature, value)| Some((feature.name.clone(), value?))).collect()
    }
}

/// Returns [`write_record`] of each record.
async fn write_records(
    job: &RunningJob,
    router: &Router,
    writes: Vec<Vec<RevertWrite>>,
) -> Result<Vec<bool>, ApiError> {
    let writes: Vec<_> = writes.into_iter().map(|writes| write_record(job, router, writes)).collect();
    stream::iter(writes).buffered(RECORDS_IN_FLIGHT).try_collect().await
}

/// Makes the writes of a record one after the other. False if the online record has changed: the record is then left to the next
/// round.
async fn write_record(job: &RunningJob, router: &Router, writes: Vec<RevertWrite>) -> Result<bool, ApiError> {
    for write in writes {
        while let Err(error) = with_retries(router.runtime(), || router.write_revert(write.clone())).await {
            if !is_read_only(&error) {
                return if error.kind == ErrorKind::Conflict { Ok(false) } else { Err(error) };
            }
            job.pause_while_read_only(router.runtime()).await;
        }
    }
    Ok(true)
}

fn example(group: &FeatureGroup, record: &Record, marker: &Marker) -> RevertChange {
    let text = |value: &Option<RawValue>| {
        let text = value.clone()?.into_texts().join(", ");
        Some(text[..text.floor_char_boundary(VALUE_LEN_MAX)].to_owned())
    };
    let reverted = &record.history.events[marker.at];
    let restored = marker.values.iter().flatten();
    let changed =
        group.schema.features().iter().zip(reverted.values.iter().zip(restored)).filter(|(_, (old, new))| old != new);
    let values = changed.map(|(feature, (old, new))| ValueChange {
        feature: feature.name.clone(),
        present: text(old),
        restored: text(new),
    });
    RevertChange {
        record: record.identifier.clone(),
        event_time: reverted.version.event_time.to_string(),
        values: values.take(EXAMPLE_VALUES_MAX).collect(),
        deletes: marker.values.is_none(),
    }
}
