//! `Revert`: takes back the events of a period of write time by writing markers (`docs/internals/adr/0033-revert.md`).
//!
//! It keeps no state. Each round reads the histories and the online versions of the affected records, and writes what they
//! lack. The job ends with a round that finds nothing to write.

mod patches;
mod plan;
mod round;

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int32Type, Int64Type, TimestampMicrosecondType};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use granary_auth::{Action, Caller, Resource};
use granary_ingest::LocalZone;
use granary_ingest::columns::values_of;
use granary_offline_store::{
    EFFECTIVE_STAMP, EVENT_NANOS, EVENT_TIME, EXPIRES_AT, FEATURES, IS_DELETED, IS_ONLINE, LoadState, MERGED_STAMP,
    Named, OPERATION, OfflineTable, Operation, REVERTED_STAMP, SEQUENCE, WRITE_STAMP, ttl_of,
};
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{JobKind, RevertRequest, RevertResponse};
use granary_query::{SELECTED, authorize_files};
use granary_types::record::RawValue;
use granary_types::{ApiError, ErrorKind, EventTime, FeatureGroup, RecordIdentifier, Version, WriteStamp};
use serde_json::json;

use self::plan::Event;
use self::round::Round;
use crate::Context;
use crate::Error;
use crate::error::unfinished;
use crate::job::RunningJob;
use crate::operation::{self, work};
use crate::retry::with_retries;

type Batches = BoxStream<'static, Result<RecordBatch, granary_query::Error>>;

/// The most rounds that write. Records that are written to all the time may be left after them.
const ROUNDS_MAX: usize = 3;
/// The most values in the history of one record, which is in memory as a whole.
const RECORD_VALUES_MAX: usize = 16 << 20;

impl Context {
    pub(crate) async fn revert(
        self: Arc<Self>,
        caller: &Caller,
        request: RevertRequest,
    ) -> Result<operation::Operation, Error> {
        let action = Action::WriteHistory;
        let group = self.query.current_group(caller, action, &request.feature_group).await?;
        group.check_not_view("reverted")?;
        authorize_files(caller, &group)?;
        caller.authorize_operation(granary_auth::Operation::REVERT, Resource::Group(&group))?;
        if request.written_from_us >= request.written_until_us {
            return Err(ApiError::invalid("the period of a revert must begin before it ends").into());
        }
        // What is written from now on is no part of it, however long it takes.
        let request =
            RevertRequest { written_until_us: request.written_until_us.min(self.runtime.now_micros()), ..request };
        let RevertRequest { written_from_us, written_until_us, principal, apply, .. } = request.clone();
        let details = json!({
            "revert": [written_from_us, written_until_us], "by": principal, "dry_run": !apply,
        });
        let (groups, stored) = (vec![Arc::clone(&group)], Request::Revert(request.clone()));
        let work = work(move |job| async move {
            job.watch_purges().await?;
            let reverted = job.unless_stopped(Box::pin(self.revert_rounds(&job, &group, &request))).await;
            match reverted {
                Ok(reverted) => Ok(Outcome::Revert(RevertResponse {
                    applied: apply,
                    written_from_us,
                    written_until_us,
                    principal,
                    ..reverted
                })),
                Err(error) if job.has_begun_change() => {
                    Err(unfinished("revert", self.query.explain_missing_file(error.into()).await))
                }
                Err(error) => Err(self.explain_failure(&job, error).await),
            }
        });
        Ok(operation::Operation { request: stored, groups, action, details, work })
    }

    /// Returns what the first round has written, and the records that the last one has found unrestored.
    async fn revert_rounds(
        &self,
        job: &RunningJob,
        group: &Arc<FeatureGroup>,
        request: &RevertRequest,
    ) -> Result<RevertResponse, Error> {
        if group.online.is_some() {
            let router = self.router.for_caller(job.caller.clone());
            with_retries(router.runtime(), || router.wait_until_formed("reverts")).await?;
        }
        if !job.has_begun_change() {
            check_no_load(job).await?;
        }
        let first = self.revert_round(job, group, request, request.apply).await?;
        if !request.apply {
            return Ok(first);
        }
        let mut last = first.clone();
        for round in 1..=ROUNDS_MAX {
            if last.puts + last.deletes + last.online_records == 0 {
                break;
            }
            last = self.revert_round(job, group, request, round < ROUNDS_MAX).await?;
        }
        if first.events > 0 {
            job.step("compute the statistics");
            self.query.forget_served(group).await;
            self.query.update_statistics(group).await?;
        }
        Ok(RevertResponse {
            dependent_updates: first.dependent_updates.max(last.dependent_updates),
            unrestored_records: last.unrestored_records,
            online_only_records: last.online_only_records,
            unrestored_examples: last.unrestored_examples,
            ..first
        })
    }

    async fn revert_round(
        &self,
        job: &RunningJob,
        group: &Arc<FeatureGroup>,
        request: &RevertRequest,
        writes: bool,
    ) -> Result<RevertResponse, Error> {
        job.step("wait for the offline store");
        self.query.wait_until_flushed(group.id).await?;
        job.counted_step(if writes { "revert records" } else { "check records" }, 0, "records");
        let router = self.router.for_caller(job.caller.clone());
        let history = self.query.history(group).await?;
        let table = history.table.clone();
        let removed = table.as_ref().map(OfflineTable::removed_history).transpose()?.flatten();
        let imports = table.as_ref().map(OfflineTable::stamps_of_imports).transpose()?.unwrap_or_default();
        let mut selected_imports = HashSet::new();
        if let Some(table) = &table {
            if writes {
                mark_interrupted_loads(job, table.clone(), request).await?;
                self.fence_pieces(group).await?;
            }
            table.check_imports().await?;
            if let Some(updates) = table.unaccepted_updates().await? {
                updates.check_nothing_undone(&group.name)?;
                updates.check_none_between(&group.name, request.written_from_us, request.written_until_us)?;
            }
        }
        let mut batches = history.of_selected_records(request).await?;
        if writes {
            batches = Box::pin(self.spooled(batches)).await?;
        }
        let mut round = Round::new(job, group, &router, request, removed, writes);
        let mut record: Option<(String, Vec<(Event, RawValue)>)> = None;
        while let Some(batch) = batches.try_next().await? {
            for (identifier, event, time) in events_of(group, &batch)? {
                if let Some((identifier, events)) = record.take_if(|(present, _)| *present != identifier) {
                    round.add(identifier, events).await?;
                }
                let (identifier, events) = record.get_or_insert_with(|| (identifier, Vec::new()));
                if events.len() * event.values.len() > RECORD_VALUES_MAX {
                    let message = format!("the history of record {identifier:?} is too long for a revert");
                    return Err(ApiError::new(ErrorKind::LimitExceeded, message).into());
                }
                let stamp = imports.get(&event.version.stamp).filter(|_| event.is_selected && !event.is_logged);
                selected_imports.extend(stamp.copied());
                events.push((event, time));
            }
        }
        if let Some((identifier, events)) = record {
            round.add(identifier, events).await?;
        }
        let response = round.finish().await?;
        if writes && !selected_imports.is_empty() {
            self.store_import_stamps(group, &selected_imports).await?;
        }
        let ever_removed = table.as_ref().map(OfflineTable::ever_removed_history).transpose()?.flatten();
        let may_miss_removed_events = ever_removed.is_some_and(|it| it.last_write_us >= request.written_from_us);
        Ok(RevertResponse { may_miss_removed_events, ..response })
    }

    /// Moves the result of a query into a temporary file, so that the query holds no memory while a quota paces the writes.
    async fn spooled(&self, mut batches: Batches) -> Result<Batches, Error> {
        let Some(first) = batches.try_next().await? else { return Ok(stream::empty().boxed()) };
        let mut file = self.query.spool(first.schema())?;
        file.write(&first)?;
        while let Some(batch) = batches.try_next().await? {
            file.write(&batch)?;
        }
        let rows = file.finish()?;
        let batches = stream::iter(rows.read()?).map(move |batch| {
            // The file counts against the limit for as long as the file is read.
            let _file = &rows;
            batch.map_err(granary_query::Error::from)
        });
        Ok(batches.boxed())
    }

    /// Makes the shards refuse the delayed pieces of loads that have ended, by an erasure of no records.
    async fn fence_pieces(&self, group: &FeatureGroup) -> Result<(), ApiError> {
        let catalog = Arc::clone(&self.catalog.borrow());
        for shard in catalog.shards() {
            self.erase_in_shard(shard.id, group, &[]).await?;
        }
        Ok(())
    }

    /// Markers name imported rows by the stamp of their file, which changes if the file is written again or another
    /// program compacts it. An optimization stores the stamp in the rows.
    async fn store_import_stamps(&self, group: &FeatureGroup, stamps: &HashSet<WriteStamp>) -> Result<(), Error> {
        let mut table = self.intact_table(group).await?;
        let plan = table.plan_optimize_of_imports(stamps)?;
        table.optimize(&plan, &|_| true).await?;
        Ok(())
    }
}

/// Keeps the loads of this table version from bringing rows online that `request` takes back.
async fn mark_interrupted_loads(
    job: &RunningJob,
    mut table: OfflineTable,
    request: &RevertRequest,
) -> Result<(), Error> {
    for load in table.load_history().await?.loads {
        let is_selected = request.written_from_us < load.write_times_us.end
            && load.write_times_us.start < request.written_until_us
            && (request.principal.is_empty() || load.principal.as_ref() == Some(&request.principal));
        if is_selected && load.state == LoadState::OnlinePending {
            check_no_load(job).await?;
            job.begin_writes(Default::default()).await?;
            table.mark_load_reverted(&load.id).await?;
            check_no_load(job).await?;
        }
    }
    Ok(())
}

/// A load that is writing could bring a row online after its revert.
async fn check_no_load(job: &RunningJob) -> Result<(), ApiError> {
    let Some(load) = job.writing_job(|kind| kind == JobKind::Load).await? else { return Ok(()) };
    let message = format!("a load of the group is still writing: repeat the revert after job {}", load.id);
    Err(ApiError::new(ErrorKind::Conflict, message))
}

/// The canonical identifier, the event and the value of the event time feature of each row.
fn events_of(group: &FeatureGroup, batch: &RecordBatch) -> Result<Vec<(String, Event, RawValue)>, Error> {
    let features = batch.project(&(0..group.schema.features().len()).collect::<Vec<_>>())?;
    let mut columns: Vec<_> =
        values_of(group, &features, LocalZone::default())?.into_iter().map(|(_, values)| values.into_iter()).collect();
    let operations = cast(batch.column_by_name(OPERATION).expect("it was selected"), &DataType::Utf8)?;
    let texts = cast(batch.column_by_name(FEATURES).expect("it was selected"), &DataType::Utf8)?;
    let event = |row: usize| {
        let mut values: Vec<Option<RawValue>> = columns.iter_mut().map(|column| column.next().flatten()).collect();
        let time = values[group.schema.index_of(group.event_time)].clone().ok_or_else(damaged)?;
        let identifier = values[group.schema.index_of(group.record_identifier)].take().ok_or_else(damaged)?;
        let identifier = RecordIdentifier::parse(group.record_identifier_feature(), identifier.into_texts().concat())?;
        values[group.schema.index_of(group.event_time)] = None;
        let operation = operations.as_string::<i32>().value(row);
        if operation == granary_offline_store::UNORDERED {
            return Err(granary_offline_store::Error::RowsUnordered.into());
        }
        let named = texts.is_valid(row).then(|| Named::parse(group, texts.as_string::<i32>().value(row)));
        let counts_from_write =
            named.as_ref().is_some_and(|it| it.counts_from_write(group) && !group.is_key(group.event_time));
        let event = Event { named, counts_from_write, ..event_of(batch, row, operation, values)? };
        // A double cannot hold the nanoseconds of an event time.
        let exact_time = || event.version.event_time.text(group.event_time_feature().kind).into();
        let time = if let RawValue::Text(_) = time { time } else { exact_time() };
        Ok((identifier.text(), event, time))
    };
    (0..batch.num_rows()).map(event).collect()
}

fn event_of(
    batch: &RecordBatch,
    row: usize,
    operation: &str,
    values: Vec<Option<RawValue>>,
) -> Result<Event, ApiError> {
    let valid = |name: &str| batch.column_by_name(name).filter(|column| column.is_valid(row));
    let micros = |name| Some(valid(name)?.as_primitive::<TimestampMicrosecondType>().value(row));
    let stamp = |name| Some(WriteStamp(valid(name)?.as_primitive::<Int64Type>().value(row).cast_unsigned()));
    let is_true = |name| valid(name).is_some_and(|column| column.as_boolean().value(row));
    let event_us = micros(EVENT_TIME).ok_or_else(damaged)?;
    let nanos = valid(EVENT_NANOS).ok_or_else(damaged)?.as_primitive::<Int32Type>().value(row);
    let event_time = EventTime::from_nanos(i128::from(event_us) * 1_000 + i128::from(nanos))?;
    let operation = match stamp(REVERTED_STAMP) {
        Some(stamp) => Operation::Revert { stamp, is_deleted: is_true(IS_DELETED) },
        None => [Operation::Delete, Operation::Reset]
            .into_iter()
            .chain(Operation::RESTORES)
            .find(|it| it.as_str() == operation)
            .unwrap_or(Operation::Put),
    };
    Ok(Event {
        version: Version { event_time, stamp: stamp(WRITE_STAMP).ok_or_else(damaged)? },
        operation,
        is_logged: valid(SEQUENCE).is_some(),
        is_online: is_true(IS_ONLINE),
        effective_stamp: stamp(EFFECTIVE_STAMP),
        is_selected: is_true(SELECTED),
        ttl_seconds: micros(EXPIRES_AT).map(|end| ttl_of(event_us, end)),
        merged_stamp: stamp(MERGED_STAMP),
        named: None,
        counts_from_write: false,
        values,
    })
}

fn damaged() -> ApiError {
    ApiError::new(ErrorKind::Corrupt, "a row of the history has no identifier or no valid event time")
}
