//! A merge: a load whose rows hold only some features, and get the others from the rows that stood at their event times
//! (`docs/internals/adr/0042-merging-loads.md`).
//!
//! The rows wait in a temporary file, which becomes the spine of a point-in-time join with the group's own history. The
//! joined rows are complete, and are loaded as any others. Their stamps are earlier than the reading of the history. So
//! a write that the join has not seen counts as made after the merge, in both stores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type, Schema, SchemaRef, TimestampMicrosecondType};
use futures::StreamExt;
use futures::stream::BoxStream;
use granary_auth::Caller;
use granary_ingest::columns::identifier_at;
use granary_offline_store::{
    EVENT_NANOS, EXPIRES_AT, LoadRows, MergedFrom, NO_ROW_STOOD, WRITE_STAMP, arrow_schema, ttl_of,
};
use granary_query::QueryHandle;
use granary_query::spool::Spool;
use granary_types::{ApiError, ErrorKind, EventTime, FeatureGroupId, FeatureType, NumberText, WriteStamp};

use super::check::RowChecker;
use super::online_merge::READ_RECORDS;
use crate::job::RunningJob;
use crate::retry::with_retries;
use crate::{Context, Error};

/// The column with each row's event time, as a text with nanoseconds.
const CUT_OFF: &str = "granary_cut_off";
/// The longest wait for the clock to pass the stamps of a merge.
const CLOCK_WAIT_MAX: Duration = Duration::from_mins(10);

/// Collects the rows of a merge in a temporary file.
pub(super) struct PartialRows<'a> {
    checker: &'a RowChecker,
    /// The features that the rows hold, and then [`CUT_OFF`].
    schema: SchemaRef,
    file: Spool,
}

impl<'a> PartialRows<'a> {
    pub(super) fn new(checker: &'a RowChecker, query: &QueryHandle) -> Result<Self, Error> {
        let table = arrow_schema(&checker.group);
        let held = checker.group.schema.features().iter().zip(table.fields());
        let held = held.filter(|(feature, _)| checker.holds(feature.ordinal)).map(|(_, field)| Arc::clone(field));
        let fields: Vec<_> = held.chain([Arc::new(Field::new(CUT_OFF, DataType::Utf8, false))]).collect();
        let schema = Arc::new(Schema::new(fields));
        Ok(Self { checker, file: query.spool(Arc::clone(&schema))?, schema })
    }

    pub(super) fn add(&mut self, rows: LoadRows) -> Result<(), Error> {
        let held = self.checker.group.schema.features().iter().zip(rows.features);
        let held = held.filter(|(feature, _)| self.checker.holds(feature.ordinal)).map(|(_, column)| column);
        let cut_offs =
            StringArray::from_iter_values(rows.event_times.iter().map(|time| time.text(FeatureType::String)));
        let columns = held.chain([Arc::new(cut_offs) as ArrayRef]).collect();
        Ok(self.file.write(&RecordBatch::try_new(Arc::clone(&self.schema), columns)?)?)
    }

    /// Completes the rows from a history that has every write up to `stamp`, and returns them in their order.
    pub(super) async fn merge(
        self,
        context: &Context,
        job: &RunningJob,
        stamp: WriteStamp,
    ) -> Result<BoxStream<'a, Result<LoadRows, Error>>, Error> {
        let (checker, rows) = (self.checker, self.file.finish()?);
        job.step("wait for the offline store");
        job.unless_stopped(context.wait_for_writes_until(job.groups[0].id, stamp)).await?;
        job.counted_step("merge rows", 0, "rows");
        let others = checker.group.schema.features().iter().filter(|feature| !checker.holds(feature.ordinal));
        let columns: Vec<&str> =
            others.map(|feature| feature.name.as_str()).chain([WRITE_STAMP, EXPIRES_AT, EVENT_NANOS]).collect();
        let joined = context.query.join_history(&checker.group, &columns, (&rows, CUT_OFF)).await?;
        let complete = move |batch: Result<RecordBatch, granary_query::Error>| {
            let rows = complete_rows(checker, &batch?)?;
            checker.check_merged(&rows)?;
            Ok(rows)
        };
        Ok(joined.map(complete).boxed())
    }
}

impl Context {
    /// Refuses merged rows that keep protected features, and are newer than their online records.
    ///
    /// An update keeps the event time of the online record. So the copies in a newer row would outrank the updates that the features'
    /// owner makes until that row is served, which is never without `online`. A put copies and replaces in one step.
    pub(super) async fn check_not_ahead_of_online(&self, checker: &RowChecker, rows: &LoadRows) -> Result<(), Error> {
        let group = &checker.group;
        if checker.kept.is_empty() || group.online.is_none() || group.uses_write_time {
            return Ok(());
        }
        let (column, mut newest) = (&rows.features[group.schema.index_of(group.record_identifier)], BTreeMap::new());
        for (row, time) in rows.event_times.iter().enumerate() {
            if let Some(identifier) = identifier_at(column, row, &mut NumberText::default()) {
                newest.entry(identifier.to_owned()).and_modify(|known| *known = (*time).max(*known)).or_insert(*time);
            }
        }
        // A loader need not be allowed to read.
        let (reader, identifiers) = (self.router.for_caller(Caller::trusted()), Vec::from_iter(newest.keys().cloned()));
        for identifiers in identifiers.chunks(READ_RECORDS) {
            let states = with_retries(&self.runtime, || reader.online_states(group, identifiers)).await?;
            for (identifier, state) in identifiers.iter().zip(states) {
                if state.is_served && state.version.is_some_and(|online| online.event_time < newest[identifier]) {
                    let message = format!(
                        "nothing was loaded, because the merge must keep features that its caller may not read or write, so its rows \
                         must not be newer than their online records: write newer events by puts or updates: record={identifier:?}"
                    );
                    return Err(ApiError::new(ErrorKind::Conflict, message).into());
                }
            }
        }
        Ok(())
    }

    /// Waits until the table of a group has every write with an earlier stamp.
    async fn wait_for_writes_until(&self, group: FeatureGroupId, stamp: WriteStamp) -> Result<(), Error> {
        let ahead = Duration::from_micros(u64::try_from(stamp.micros() - self.runtime.now_micros()).unwrap_or(0));
        if ahead > CLOCK_WAIT_MAX {
            let message = format!("the table has write times in the future, so a clock is wrong: ahead={ahead:?}");
            return Err(ApiError::new(ErrorKind::Unavailable, message).into());
        }
        self.runtime.sleep(ahead).await;
        Ok(self.query.wait_until_flushed(group).await?)
    }
}

/// Converts joined rows. A row expires with the row that stood, so that the other features live no longer than before.
fn complete_rows(checker: &RowChecker, joined: &RecordBatch) -> Result<LoadRows, Error> {
    let (group, column) = (&checker.group, |name: &str| joined.column_by_name(name).expect("it was joined"));
    let table = arrow_schema(group);
    let features = table.fields()[..group.schema.features().len()].iter();
    let features = features.map(|field| cast(column(field.name()), field.data_type())).collect::<Result<_, _>>()?;
    let cut_offs = column(CUT_OFF).as_string::<i32>().iter().flatten();
    let event_times =
        cut_offs.map(|text| EventTime::parse(FeatureType::String, text)).collect::<Result<Vec<_>, _>>()?;
    let stamps = column(WRITE_STAMP).as_primitive::<Int64Type>();
    let expiries = column(EXPIRES_AT).as_primitive::<TimestampMicrosecondType>();
    let nanos = column(EVENT_NANOS).as_primitive::<Int32Type>();
    // An expiry has the nanoseconds of its event time. If they exceed those of the new row, it is in a later microsecond.
    let expiry = |row, time: &EventTime| {
        expiries.value(row) + i64::from(nanos.value(row).unsigned_abs() > time.subsec_nanos() % 1_000)
    };
    let ttl = |(row, time): (usize, &EventTime)| match stamps.is_valid(row) {
        true => expiries.is_valid(row).then(|| ttl_of(time.micros(), expiry(row, time))),
        false => group.ttl_seconds(),
    };
    let ttl_seconds = event_times.iter().enumerate().map(ttl).collect();
    let stamps = stamps.iter().map(|stamp| stamp.unwrap_or(NO_ROW_STOOD)).collect();
    Ok(LoadRows { features, event_times, merged: Some(MergedFrom { stamps, ttl_seconds }) })
}
