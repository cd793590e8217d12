//! Completes a load into both stores that was interrupted after its commit.
//!
//! The rows are read back from the table. So they have the same versions as before, and lack the records that were purged
//! and the features that were dropped. Only the rows that a retention has removed must come from the client again.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{Int32Type, Int64Type, TimestampMicrosecondType};
use futures::TryStreamExt;
use futures::stream::BoxStream;
use granary_auth::Caller;
use granary_ingest::columns::arrow_type;
use granary_offline_store::{
    EVENT_NANOS, EVENT_TIME, EXPIRES_AT, LoadState, OfflineTable, PastLoad, WRITE_STAMP, ttl_of,
};
use granary_proto::internal::job_decision::Decision;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{JobKind, LoadOptions, LoadResponse};
use granary_query::MemoryReservation;
use granary_types::{ApiError, ErrorKind, EventTime, FeatureGroup};

use super::check::merged_features;
use super::online::{OnlineRows, incomplete};
use super::receive::Destination;
use super::{Call, Messages, operation};
use crate::bulk::{BulkWriter, RowEncoder, SortedRows, Sorter, without_values};
use crate::job::{RunningJob, reason_to_stop};
use crate::operation::{Operation, work};
use crate::{Context, Error};

impl Context {
    /// Completes the load of a process that has died, if that process has committed it.
    pub(crate) async fn resume_load(
        self: Arc<Self>,
        caller: &Caller,
        options: LoadOptions,
        decision: Option<Decision>,
    ) -> Result<Operation, Error> {
        let (group, own) = (self.group_to_load(caller, &options).await?, options.clone());
        let work = work(move |job| async move {
            let Some(Decision::Complete(response)) = decision else {
                return Err(decision
                    .as_ref()
                    .and_then(reason_to_stop)
                    .expect("a takeover decides about a load")
                    .into());
            };
            if self.intact_table(&job.groups[0]).await?.load_history().await?.find(&own.load_id).is_none() {
                let message = "the job's process has stopped during the commit, which it may still make if it was only \
                               paused: repeat the load, which skips the files that were loaded";
                return Err(ApiError::new(ErrorKind::Unknown, message).into());
            }
            let online_records = self.complete_load(&job, &own, None).await?;
            Ok(Outcome::Load(LoadResponse { online_records, ..response }))
        });
        Ok(operation(options, group, work))
    }

    /// Completes a load for a client that repeats it.
    pub(super) async fn repeat_load(
        &self,
        job: &RunningJob,
        call: &mut Call,
        messages: Messages,
    ) -> Result<LoadResponse, Error> {
        job.watch_purges().await?;
        let load = resumable(&mut call.table, &call.options.load_id).await?;
        let resent = self.receive_again(job, call, messages, &load).await?;
        job.wait_for_same_load(&self.runtime, &load.id).await?;
        let response = LoadResponse { rows: load.rows, ..LoadResponse::default() };
        job.begin_writes(response.clone()).await?;
        Ok(LoadResponse { online_records: self.complete_load(job, &call.options, resent).await?, ..response })
    }

    /// Takes the client's rows if the table may lack some, and if they cannot bring back what was erased or dropped.
    async fn receive_again(
        &self,
        job: &RunningJob,
        call: &mut Call,
        messages: Messages,
        load: &PastLoad,
    ) -> Result<Option<Sorter>, Error> {
        let is_unchanged = call.table.last_erasure().await? == load.last_erasure
            && call.checker.group.schema.dropped().len() == load.dropped_features;
        if load.is_merge || !is_unchanged || !may_have_lost_rows(&call.table, load)? {
            if call.files.is_empty() {
                call.check_same_rows(&self.receive(job, call, messages, Destination::Nowhere).await?)?;
            }
            return Ok(None);
        }
        call.set_write_time(load.write_times_us.start);
        let mut rows =
            OnlineRows::new(self, &call.checker, self.reserve_memory(job, Sorter::memory_bytes(&self.query)).await?);
        // With this stamp, a row loses against its copy in the table.
        let stamp = load.write_times_us.start * 1_000 - 1;
        self.receive(job, call, messages, Destination::Online { rows: &mut rows, stamp }).await?;
        match rows.finish() {
            (rows, fingerprint) if Some(fingerprint) == load.fingerprint => Ok(Some(rows)),
            _ => Err(not_resumable(&load.id, "was begun with other rows, in another order, or with other options")),
        }
    }

    /// Returns the number of the load's records. The job must have begun its change.
    async fn complete_load(
        &self,
        job: &RunningJob,
        options: &LoadOptions,
        resent: Option<Sorter>,
    ) -> Result<u64, Error> {
        // A revert marks the load, and then looks for its job. So at least one of the two sees the other.
        let load = resumable(&mut self.intact_table(&job.groups[0]).await?, &options.load_id).await?;
        if load.state != LoadState::OnlinePending {
            return Ok(load.progress().records);
        }
        let completed = async {
            // An earlier attempt may have died before it looked for purges, or before it saw its cancellation.
            if let Some(purge) = job.writing_job(|kind| kind == JobKind::Purge).await? {
                return Err(ApiError::new(ErrorKind::Conflict, format!("job {} purges the group", purge.id)).into());
            }
            job.learn_late_stop().await?;
            let rows = job.unless_stopped(self.read_rows(job, options, &load, resent)).await?;
            let later = job.unless_stopped(self.read_later_writes(job, &load, rows.spare_memory())).await?;
            self.fill_online_store(job, &BulkWriter::new(self, job, options), &load, (&rows, Some(&later))).await
        };
        Box::pin(completed).await.map_err(|error| incomplete(&load, error))
    }

    async fn read_rows(
        &self,
        job: &RunningJob,
        options: &LoadOptions,
        load: &PastLoad,
        resent: Option<Sorter>,
    ) -> Result<SortedRows, Error> {
        let (group, has_all, mut count) = (&job.groups[0], resent.is_some(), 0);
        let mut sorter = match resent {
            Some(sorter) => sorter,
            None => Sorter::new(&self.query, self.reserve_memory(job, Sorter::memory_bytes(&self.query)).await?),
        };
        job.counted_step("read the rows of the load", load.rows as usize, "rows");
        let history = self.query.history(group).await?;
        let may_lack_rows = !has_all && history.table.as_ref().map_or(Ok(true), |it| may_have_lost_rows(it, load))?;
        let merged = merged_features(group, &options.merged_features)?;
        let is_set = |it| merged.as_ref().is_none_or(|merged| merged.contains(&it)) || group.is_key_or_event_time(it);
        let mut batches = history.rows_of_load(load).await?;
        while let Some(batch) = batches.try_next().await? {
            let features = features_of(group, &batch)?;
            let mut encoder = RowEncoder::new(group, &features).only(is_set);
            let expiries = column(&batch, EXPIRES_AT).as_primitive::<TimestampMicrosecondType>();
            for (row, (time, stamp)) in versions_of(&batch)?.into_iter().enumerate() {
                let ttl_seconds = expiries.is_valid(row).then(|| ttl_of(time.micros(), expiries.value(row)));
                sorter.push(&encoder.encode(row, time, stamp, ttl_seconds)?).await?;
            }
            count += batch.num_rows() as u64;
            job.advance(batch.num_rows());
        }
        if may_lack_rows && count < load.rows {
            return Err(not_resumable(&load.id, "has rows that the retention has removed from the table"));
        }
        sorter.finish().await
    }

    /// A shard knows only the last hard deletes of a record, and forgets dead records after a while. The history has all.
    async fn read_later_writes(
        &self,
        job: &RunningJob,
        load: &PastLoad,
        memory: MemoryReservation,
    ) -> Result<SortedRows, Error> {
        job.step("read the writes since the load");
        self.query.wait_until_flushed(job.groups[0].id).await?;
        self.sort_versions(self.query.history(&job.groups[0]).await?.writes_since(load).await?, memory).await
    }

    /// Sorts events of which only the identifier, the event time and the stamp were read.
    pub(crate) async fn sort_versions(
        &self,
        mut batches: BoxStream<'static, Result<RecordBatch, granary_query::Error>>,
        memory: MemoryReservation,
    ) -> Result<SortedRows, Error> {
        let mut sorter = Sorter::new(&self.query, memory);
        while let Some(batch) = batches.try_next().await? {
            for (row, (time, stamp)) in versions_of(&batch)?.into_iter().enumerate() {
                sorter.push(&without_values(batch.column(0), row, time, stamp)?).await?;
            }
        }
        sorter.finish().await
    }
}

/// Returns the present state of a committed load, if a job may bring its rows online.
pub(super) async fn resumable(table: &mut OfflineTable, id: &str) -> Result<PastLoad, Error> {
    table.refresh().await?;
    match table.load_history().await?.find(id) {
        None => Err(not_resumable(id, "is no longer remembered")),
        Some(load) if load.is_reverted => {
            Err(not_resumable(id, "was interrupted and then reverted, so leave its files out"))
        }
        Some(load) => Ok(load.clone()),
    }
}

fn not_resumable(id: &str, reason: &str) -> Error {
    ApiError::new(ErrorKind::InUse, format!("load {id} {reason}; `again` with a new id starts anew")).into()
}

fn may_have_lost_rows(table: &OfflineTable, load: &PastLoad) -> Result<bool, Error> {
    Ok(table.ever_removed_history()?.is_some_and(|removed| removed.last_write_us >= load.write_times_us.start))
}

/// The first columns of a scan, which are the features, in the types of the table.
pub(crate) fn features_of(group: &FeatureGroup, batch: &RecordBatch) -> Result<Vec<ArrayRef>, Error> {
    let columns = group.schema.features().iter().zip(batch.columns());
    Ok(columns.map(|(feature, column)| cast(column, &arrow_type(feature))).collect::<Result<_, _>>()?)
}

/// The event time and the stamp of each row.
fn versions_of(batch: &RecordBatch) -> Result<Vec<(EventTime, i64)>, ApiError> {
    let micros = column(batch, EVENT_TIME).as_primitive::<TimestampMicrosecondType>();
    let nanos = column(batch, EVENT_NANOS).as_primitive::<Int32Type>();
    let stamps = column(batch, WRITE_STAMP).as_primitive::<Int64Type>();
    let time = |row| EventTime::from_nanos(i128::from(micros.value(row)) * 1_000 + i128::from(nanos.value(row)));
    (0..batch.num_rows()).map(|row| Ok((time(row)?, stamps.value(row)))).collect()
}

fn column<'a>(batch: &'a RecordBatch, name: &str) -> &'a ArrayRef {
    batch.column_by_name(name).expect("it was selected")
}
