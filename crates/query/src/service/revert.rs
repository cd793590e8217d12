//! `Revert`: takes back the events of a period of write time by writing new ones (`docs/adr/0033-revert.md`).
//!
//! It keeps no state. Each round reads the histories of the affected records, and writes what they lack. The call ends
//! with a round that finds nothing to write.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int32Type, Int64Type, TimestampMicrosecondType};
use datafusion::common::{JoinType, ScalarValue};
use datafusion::logical_expr::Expr;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::prelude::{ident, lit};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_api::file_columns::values_of;
use granary_auth::{Action, Caller, Resource};
use granary_catalog::DATA_QUALITY_VERSION;
use granary_ingest::LocalZone;
use granary_offline_store::{
    EVENT_NANOS, EVENT_TIME, OPERATION, Operation, PRINCIPAL, SEQUENCE, WRITE_ID, WRITE_STAMP, WRITE_TIME,
};
use granary_proto::internal::RestoreCondition;
use granary_proto::v1::{RevertChange, RevertRequest, RevertResponse, ValueChange};
use granary_router::{RestoreCommand, Router};
use granary_runtime::Backoff;
use granary_types::record::RawValue;
use granary_types::{Error as Refusal, ErrorKind, EventTime, FeatureGroup, Version, WriteId, WriteStamp};
use serde_json::json;

use self::plan::{Event, Restore, plan};
use super::Inner;
use crate::sql::Cancellation;
use crate::{Error, authorize_files};

/// The most rounds that write. Records that are written to all the time may be left after them.
const ROUNDS_MAX: usize = 3;
/// The most values in the history of one record, which is in memory as a whole.
const RECORD_VALUES_MAX: usize = 16 << 20;
/// The number of restores that are collected before they are written, and of records that are written at a time.
const RESTORES_BUFFERED: usize = 2_048;
const RECORDS_IN_FLIGHT: usize = 256;
/// How often a write is sent while the cluster is overloaded or unavailable.
const WRITE_ATTEMPTS: usize = 20;
const EXAMPLES_MAX: usize = 20;
/// The column that says whether the request selects an event.
const SELECTED: &str = "granary_selected";
/// The longest value in an example, in bytes, and the most values.
const VALUE_LEN_MAX: usize = 200;
const EXAMPLE_VALUES_MAX: usize = 50;

/// The history of one record.
struct Record {
    identifier: String,
    events: Vec<Event>,
    /// The event time of each event, as its feature has it.
    times: Vec<RawValue>,
}

/// One pass over the histories.
struct Round<'a> {
    group: &'a Arc<FeatureGroup>,
    router: &'a Router,
    writes: bool,
    /// The commands of each record, in their order.
    pending: Vec<Vec<RestoreCommand>>,
    pending_count: usize,
    response: RevertResponse,
}

impl Inner {
    pub(super) fn revert(
        self: Arc<Self>,
        caller: Caller,
        request: RevertRequest,
    ) -> BoxFuture<'static, Result<RevertResponse, Error>> {
        Box::pin(async move {
            let group = self.current_group(&caller, Action::WriteHistory, &request.feature_group).await?;
            authorize_files(&caller, &group)?;
            for action in [Action::PutRecord, Action::DeleteRecord] {
                caller.authorize(action, Resource::Group(&group))?;
            }
            if request.written_from_us >= request.written_until_us {
                return Err(Refusal::invalid("the period of a revert must begin before it ends").into());
            }
            let router = self.router(&caller);
            if !request.apply {
                return self.revert_round(&router, &group, &request, false).await;
            }
            router.catalog_of_version(DATA_QUALITY_VERSION, "reverts").await?;
            // What is written from now on is no part of it, however long it takes.
            let request =
                RevertRequest { written_until_us: request.written_until_us.min(self.runtime.now_micros()), ..request };
            let details =
                json!({ "revert": [request.written_from_us, request.written_until_us], "by": request.principal });
            let audit = caller.authorize_change(Action::WriteHistory, Resource::Group(&group), details)?;
            let reverted = self.apply_revert(&router, &group, &request).await.map_err(|error| {
                let error = Refusal::from(error);
                Refusal {
                    message: format!("the revert is not complete and can be repeated: {}", error.message),
                    ..error
                }
            });
            Ok(audit.finish(reverted)?)
        })
    }

    /// Returns what the first round has written, and the records that the last one has found unrestored.
    async fn apply_revert(
        &self,
        router: &Router,
        group: &Arc<FeatureGroup>,
        request: &RevertRequest,
    ) -> Result<RevertResponse, Error> {
        let first = self.revert_round(router, group, request, true).await?;
        let mut last = first.clone();
        for round in 1..=ROUNDS_MAX {
            if last.puts + last.deletes == 0 {
                break;
            }
            last = self.revert_round(router, group, request, round < ROUNDS_MAX).await?;
        }
        Ok(RevertResponse {
            unrestored_records: last.unrestored_records,
            unrestored_examples: last.unrestored_examples,
            ..first
        })
    }

    async fn revert_round(
        &self,
        router: &Router,
        group: &Arc<FeatureGroup>,
        request: &RevertRequest,
        writes: bool,
    ) -> Result<RevertResponse, Error> {
        self.wait_until_flushed().await?;
        let mut batches = self.affected_histories(group, request).await?;
        let mut round =
            Round { group, router, writes, pending: Vec::new(), pending_count: 0, response: RevertResponse::default() };
        let (mut record, is_last): (Option<Record>, bool) = (None, request.apply && !writes);
        while let Some(batch) = batches.try_next().await? {
            for (identifier, event, time) in events_of(group, &batch)? {
                if let Some(complete) = record.take_if(|record| record.identifier != identifier) {
                    round.add(&complete, is_last).await?;
                }
                let record = record.get_or_insert_with(|| Record { identifier, events: Vec::new(), times: Vec::new() });
                if record.events.len() * event.values.len() > RECORD_VALUES_MAX {
                    let message = format!("the history of record {:?} is too long for a revert", record.identifier);
                    return Err(Refusal::new(ErrorKind::LimitExceeded, message).into());
                }
                record.events.push(event);
                record.times.push(time);
            }
        }
        if let Some(complete) = record {
            round.add(&complete, is_last).await?;
        }
        round.write().await?;
        Ok(round.response)
    }

    /// All events of the records that have a selected one, sorted by record and version.
    async fn affected_histories(
        &self,
        group: &Arc<FeatureGroup>,
        request: &RevertRequest,
    ) -> Result<SendableRecordBatchStream, Error> {
        let session = self.session(&Caller::trusted(), Cancellation::default())?;
        let history = session.read(session.table(group, None).await?.provider)?;
        let time = |micros| lit(ScalarValue::TimestampMicrosecond(Some(micros), Some("UTC".into())));
        let mut is_selected = ident(WRITE_TIME)
            .gt_eq(time(request.written_from_us))
            .and(ident(WRITE_TIME).lt(time(request.written_until_us)));
        if !request.principal.is_empty() {
            is_selected = is_selected.and(ident(PRINCIPAL).eq(lit(&request.principal)));
        }
        let identifier = &group.record_identifier_feature().name;
        let affected = history
            .clone()
            .filter(is_selected.clone())?
            .select([ident(identifier).alias("granary_affected")])?
            .distinct()?;
        let features = group.schema.features().iter().map(|feature| feature.name.as_str());
        let columns = features.chain([EVENT_TIME, EVENT_NANOS, WRITE_STAMP, OPERATION, WRITE_ID, SEQUENCE]).map(ident);
        let history = history.select(columns.chain([is_selected.alias(SELECTED)]).collect::<Vec<Expr>>())?;
        let rows = affected.join_on(history, JoinType::RightSemi, [ident("granary_affected").eq(ident(identifier))])?;
        let order = [identifier, EVENT_TIME, EVENT_NANOS, WRITE_STAMP].map(|name| ident(name).sort(true, false));
        Ok(rows.sort(order.to_vec())?.execute_stream().await?)
    }
}

/// The identifier, the event and the value of the event time feature of each row.
fn events_of(group: &FeatureGroup, batch: &RecordBatch) -> Result<Vec<(String, Event, RawValue)>, Error> {
    let features = batch.project(&(0..group.schema.features().len()).collect::<Vec<_>>())?;
    let mut columns: Vec<_> =
        values_of(group, &features, LocalZone::default())?.into_iter().map(|(_, values)| values.into_iter()).collect();
    let column = |name: &str| batch.column_by_name(name).expect("it was selected");
    let [operations, write_ids] = [OPERATION, WRITE_ID].map(|name| cast(column(name), &DataType::Utf8));
    let (operations, write_ids) = (operations?, write_ids?);
    let (micros, nanos) = (
        column(EVENT_TIME).as_primitive::<TimestampMicrosecondType>(),
        column(EVENT_NANOS).as_primitive::<Int32Type>(),
    );
    let event = |row: usize| {
        let mut values: Vec<Option<RawValue>> = columns.iter_mut().map(|column| column.next().flatten()).collect();
        let damaged =
            || Refusal::new(ErrorKind::Corrupt, "a row of the history has no identifier or no valid event time");
        let time =
            values[usize::from(group.event_time.0)].clone().filter(|_| micros.is_valid(row)).ok_or_else(damaged)?;
        let identifier =
            values[usize::from(group.record_identifier.0)].take().ok_or_else(damaged)?.into_texts().concat();
        values[usize::from(group.event_time.0)] = None;
        let event_time = EventTime::from_nanos(i128::from(micros.value(row)) * 1_000 + i128::from(nanos.value(row)))?;
        let stamp = WriteStamp(column(WRITE_STAMP).as_primitive::<Int64Type>().value(row).cast_unsigned());
        let operation = [Operation::Delete, Operation::Reset]
            .into_iter()
            .find(|it| it.as_str() == operations.as_string::<i32>().value(row));
        let write_id = u128::from_str_radix(write_ids.as_string::<i32>().value(row), 16)
            .ok()
            .filter(|_| column(SEQUENCE).is_valid(row));
        let is_selected = column(SELECTED).is_valid(row) && column(SELECTED).as_boolean().value(row);
        // A double cannot hold the nanoseconds of an event time.
        let time =
            if let RawValue::Text(_) = time { time } else { event_time.text(group.event_time_feature().kind).into() };
        let (version, operation) = (Version { event_time, stamp }, operation.unwrap_or(Operation::Put));
        Ok((identifier, Event { version, operation, write_id: write_id.map(WriteId), is_selected, values }, time))
    };
    (0..batch.num_rows()).map(event).collect()
}

impl Round<'_> {
    /// Plans a record. In the last round, one that still needs a write counts as unrestored.
    async fn add(&mut self, record: &Record, is_last: bool) -> Result<(), Error> {
        let ttl_seconds = self.group.online.as_ref().and_then(|online| Some(online.ttl?.seconds()));
        let (plan, response) = (plan(&record.events, ttl_seconds), &mut self.response);
        response.events += plan.selected_events;
        response.records += u64::from(plan.selected_events > 0);
        response.corrected_events += plan.corrected_events;
        response.reverted_events += plan.reverted_events;
        if plan.is_incomplete || (is_last && !plan.restores.is_empty()) {
            response.unrestored_records += 1;
            response
                .unrestored_examples
                .extend((response.unrestored_examples.len() < EXAMPLES_MAX).then(|| record.identifier.clone()));
        }
        for restore in &plan.restores {
            *if restore.source.is_some() { &mut response.puts } else { &mut response.deletes } += 1;
            response
                .examples
                .extend((response.examples.len() < EXAMPLES_MAX).then(|| example(self.group, record, restore)));
        }
        if self.writes && !plan.restores.is_empty() {
            let logged = record.events.iter().filter(|event| event.write_id.is_some());
            let unchanged_since = logged.map(|event| event.version.stamp.0).max().unwrap_or(0);
            self.pending
                .push(plan.restores.iter().map(|restore| self.command(record, restore, unchanged_since)).collect());
            self.pending_count += plan.restores.len();
        }
        if self.pending_count >= RESTORES_BUFFERED { self.write().await } else { Ok(()) }
    }

    fn command(&self, record: &Record, restore: &Restore, unchanged_since: u64) -> RestoreCommand {
        let mut values = match restore.source {
            Some(source) => record.events[source].values.clone(),
            None => vec![None; self.group.schema.features().len()],
        };
        values[usize::from(self.group.event_time.0)] = Some(record.times[restore.replaced].clone());
        values[usize::from(self.group.record_identifier.0)] = Some(record.identifier.clone().into());
        let named = self
            .group
            .schema
            .features()
            .iter()
            .zip(values)
            .filter_map(|(feature, value)| Some((feature.name.clone(), value?)));
        RestoreCommand {
            group: Arc::clone(self.group),
            values: named.collect(),
            deletes: restore.source.is_none(),
            ttl_seconds: restore.ttl_seconds,
            condition: RestoreCondition { unchanged_since, replaces_hard_delete: restore.replaces_hard_delete },
            write_id: restore.write_id(self.router.runtime().random_id() as u64),
        }
    }

    async fn write(&mut self) -> Result<(), Error> {
        self.pending_count = 0;
        let records: Vec<_> = self.pending.drain(..).map(|commands| write_record(self.router, commands)).collect();
        Ok(stream::iter(records).buffer_unordered(RECORDS_IN_FLIGHT).try_collect().await?)
    }
}

/// Writes the restores of a record one after the other. If it has changed, the rest is left to the next round.
async fn write_record(router: &Router, commands: Vec<RestoreCommand>) -> Result<(), Refusal> {
    for command in commands {
        let (mut backoff, mut attempts) =
            (Backoff::new(Duration::from_millis(50), Duration::from_secs(2)), 1..WRITE_ATTEMPTS);
        while let Err(error) = router.restore(command.clone()).await {
            match error.kind {
                ErrorKind::Conflict => return Ok(()),
                ErrorKind::Overloaded | ErrorKind::Unavailable | ErrorKind::Unknown if attempts.next().is_some() => {
                    router.runtime().sleep(backoff.next_pause(router.runtime())).await;
                }
                _ => return Err(error),
            }
        }
    }
    Ok(())
}

fn example(group: &FeatureGroup, record: &Record, restore: &Restore) -> RevertChange {
    let text = |value: &Option<RawValue>| {
        let text = value.clone()?.into_texts().join(", ");
        Some(text[..text.floor_char_boundary(VALUE_LEN_MAX)].to_owned())
    };
    let replaced = &record.events[restore.replaced];
    let restored = restore.source.iter().flat_map(|source| &record.events[*source].values);
    let changed =
        group.schema.features().iter().zip(replaced.values.iter().zip(restored)).filter(|(_, (old, new))| old != new);
    let values = changed.map(|(feature, (old, new))| ValueChange {
        feature: feature.name.clone(),
        present: text(old),
        restored: text(new),
    });
    RevertChange {
        record: record.identifier.clone(),
        event_time: replaced.version.event_time.to_string(),
        values: values.take(EXAMPLE_VALUES_MAX).collect(),
        deletes: restore.source.is_none(),
    }
}
