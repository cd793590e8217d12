//! Bulk loads: rows that enter a table as files, and not through a change log.
//!
//! All files of a load are added by one commit, together with its entry in the load [`history`]. So a load is in the
//! table completely or not at all, and at most once.

pub(crate) mod history;
pub(crate) mod row_hashes;
pub(crate) mod runs;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
    new_null_array,
};
use arrow::datatypes::{DataType, Float64Type, Int64Type, Schema, SchemaRef};
use deltalake_core::kernel::Action;
use futures::future::BoxFuture;
use granary_types::{EventTime, WriteStamp};

use self::history::{LoadHistory, LoadStage, LoadState, LoadedFile, PastLoad, has_any};
use self::runs::{RunLog, Unpublished};
use crate::file_writer::FileWriter;
use crate::parquet_file::BATCH_ROWS;
use crate::schema::{
    EFFECTIVE_STAMP, FEATURES, IS_DELETED, IS_ONLINE, MERGED_STAMP, OPERATION, PRINCIPAL, REVERTED_STAMP, SEQUENCE,
    STREAM, WRITE_ID,
};
use crate::sorted_file::Constants;
use crate::table_file::{event_time_columns, expiry_column};
use crate::vacuum::ORPHAN_AGE_MIN;
use crate::{Error, Named, OfflineTable};

/// The longest wait for the clock to pass the write times of a load. If the table is further ahead,
/// a clock is wrong, and waiting does not help.
const CLOCK_WAIT_MAX: Duration = Duration::from_mins(2);
/// A load that has taken longer is not committed, because a vacuum may soon delete its first files as orphans.
const DURATION_MAX: Duration = Duration::from_secs(ORPHAN_AGE_MIN.as_secs() / 2);

/// A load that is being written.
#[derive(Debug)]
pub struct Load {
    table: OfflineTable,
    id: String,
    principal: Option<Arc<str>>,
    /// The columns that differ between rows.
    varying: SchemaRef,
    writer: FileWriter,
    rows: u64,
    newest_event_us: Option<i64>,
    first_write_us: i64,
    /// Later than the write time of every row so far, in microseconds.
    next_write_us: i64,
    began_at_ms: u64,
    last_erasure: Option<u64>,
    /// The [`PastLoad::call`] of the last load before this load began.
    last_load: Option<u64>,
    is_merge: bool,
    call: u64,
    /// The log when this load began, with the runs that this load adds.
    runs: RunLog,
}

/// Valid rows for a load.
#[derive(Debug, Clone)]
pub struct LoadRows {
    /// A column of the table's type for each feature.
    pub features: Vec<ArrayRef>,
    /// One for each row.
    pub event_times: Vec<EventTime>,
}

/// What the load history shall say about a load.
#[derive(Debug, Clone)]
pub struct LoadRecord {
    /// [`LoadState::OnlinePending`] or [`LoadState::CompleteOffline`].
    pub state: LoadState,
    /// At least one, and at most [`LoadHistory::FILES_MAX`].
    pub files: Vec<LoadedFile>,
    /// See [`PastLoad::fingerprint`].
    pub fingerprint: Option<u32>,
    /// Whether the load is committed also if the history has some of its files.
    pub again: bool,
    /// The [`PastLoad::call`] of the last load in the history with which the files were compared.
    pub compared_until: Option<u64>,
}

/// The outcome of [`Load::commit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadOutcome {
    /// The table has the rows.
    Committed,
    /// Another call has committed a load with this id, or with the path or the content of one of its files. This call has changed nothing.
    Overtaken,
}

impl OfflineTable {
    /// Begins a load that needs about `memory_bytes`. Its rows win over those in the table that have the same event time,
    /// and get the time to live of the group. `is_online` says whether the rows are meant for the online store too. With
    /// `patch`, the rows are patches.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`].
    pub fn begin_load<'a>(
        &'a self,
        id: &'a str,
        principal: Option<Arc<str>>,
        (is_online, patch): (bool, Option<&'a Named>),
        memory_bytes: usize,
    ) -> BoxFuture<'a, Result<Load, Error>> {
        Box::pin(async move {
            let (mut table, runtime) = (self.clone(), self.warehouse.runtime());
            let LoadHistory { loads, runs, .. } = table.load_history().await?;
            let last_load = loads.last().map(|load| load.call);
            let first = table.latest_stamp().await?.next(WriteStamp(runtime.now_nanos()));
            let (began_at_ms, last_erasure, schema) =
                (runtime.now_millis(), table.last_erasure().await?, table.schema());
            let columns = constant_columns(id, principal.as_deref(), is_online, patch.map(|it| it.text(&table.group)))?;
            let varying = schema.fields().iter().filter(|field| columns.column_by_name(field.name()).is_none());
            let varying = Arc::new(Schema::new(varying.cloned().collect::<Vec<_>>()));
            let writer = FileWriter::for_load(&table, memory_bytes, Constants { schema, columns });
            Ok(Load {
                id: id.to_owned(),
                principal,
                varying,
                writer,
                rows: 0,
                newest_event_us: None,
                first_write_us: first.micros(),
                next_write_us: first.micros(),
                began_at_ms,
                last_erasure,
                last_load,
                is_merge: patch.is_some(),
                runs,
                call: runtime.random_id() as u64,
                table,
            })
        })
    }

    /// Adds the stages that a load has reached. `is_complete` says that the last stage has all slots.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`], [`Error::Busy`].
    pub fn advance_load<'a>(
        &'a mut self,
        id: &'a str,
        stages: &'a [LoadStage],
        is_complete: bool,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.change_load_history(move |history| {
            let added_after = history.number;
            let Some(load) = history.pending(id) else { return false };
            let before = load.progress();
            let new = stages.iter().filter(|stage| stage.end_slot > before.end_slot);
            load.stages.extend(new.map(|stage| LoadStage { added_after, ..*stage }));
            if is_complete {
                load.state = LoadState::CompleteOnline;
            }
            is_complete || load.progress() != before
        }))
    }

    /// Records that the online store has the rows of some runs, unless a later commit has added to these rows.
    ///
    /// # Errors
    /// Those of [`Self::advance_load`].
    pub fn mark_runs_published(&mut self, published: Unpublished) -> BoxFuture<'_, Result<(), Error>> {
        let now_ms = self.warehouse.runtime().now_millis();
        Box::pin(self.change_load_history(move |history| {
            // The clock of the process that has committed the rows may be ahead.
            let now_ms = history.loads.last().map_or(now_ms, |load| load.loaded_at_ms.max(now_ms));
            history.runs.mark_published(published, now_ms, history.number)
        }))
    }

    /// Clears [`RunLog::erased_from_us`], if it still has this value.
    ///
    /// # Errors
    /// Those of [`Self::advance_load`].
    pub fn mark_runs_erased(&mut self, from_us: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(
            self.change_load_history(move |history| history.runs.erased_from_us.take_if(|it| *it == from_us).is_some()),
        )
    }

    /// Sets [`PastLoad::is_reverted`], unless the load is complete.
    ///
    /// # Errors
    /// Those of [`Self::advance_load`].
    pub fn mark_load_reverted<'a>(&'a mut self, id: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.change_load_history(|history| {
            let Some(load) = history.pending(id).filter(|load| !load.is_reverted) else { return false };
            load.is_reverted = true;
            true
        }))
    }

    /// Commits until `change` returns false, because it finds nothing to change.
    pub(crate) async fn change_load_history(
        &mut self,
        change: impl Fn(&mut LoadHistory) -> bool + Send,
    ) -> Result<(), Error> {
        let attempts = self.warehouse.settings().commit_attempts_max;
        self.refresh().await?;
        for _ in 0..attempts {
            let mut history = self.load_history().await?;
            if !change(&mut history) {
                return Ok(());
            }
            self.commit_with_history(history, &[]).await?;
        }
        Err(Error::Busy { attempts })
    }
}

impl Load {
    /// The run log that this load commits. If the log has any run, then any other load that comes first overtakes this one.
    pub fn runs(&mut self) -> &mut RunLog {
        &mut self.runs
    }

    /// Gives all rows later stamps than `stamp`. Call it before the first row.
    pub fn begin_after(&mut self, stamp: WriteStamp) {
        self.first_write_us = self.first_write_us.max(stamp.micros() + 1);
        self.next_write_us = self.first_write_us;
    }

    /// The write time of the first row, in microseconds since the Unix epoch.
    pub fn first_write_us(&self) -> i64 {
        self.first_write_us
    }

    /// Adds rows, and returns their write stamps.
    ///
    /// # Errors
    /// [`Error::Arrow`] for other columns than the table's, [`Error::ObjectStore`], [`Error::Parquet`].
    pub fn write(&mut self, rows: &LoadRows) -> BoxFuture<'_, Result<Int64Array, Error>> {
        self.rows += rows.event_times.len() as u64;
        self.newest_event_us = self.newest_event_us.max(rows.event_times.iter().max().map(|time| time.micros()));
        let rows = self.with_provenance(rows);
        Box::pin(async move {
            let (rows, stamps) = rows?;
            self.writer.write(rows).await.map(|()| stamps)
        })
    }

    /// Makes the load use one processor at a time: it encodes one row group after the other, while its caller waits.
    pub fn use_one_processor(&mut self) {
        self.writer.is_serial = true;
    }

    fn with_provenance(&mut self, rows: &LoadRows) -> Result<(RecordBatch, Int64Array), Error> {
        let LoadRows { features, event_times } = rows;
        let write_times = self
            .write_times(&features[self.table.group.schema.index_of(self.table.group.record_identifier)], event_times);
        let stamps: Int64Array = write_times.unary(|micros| micros * 1_000);
        let write_times: ArrayRef = Arc::new(write_times.with_timezone("UTC"));
        let [micros, nanos] = event_time_columns(&event_times.iter().copied().map(Some).collect::<Vec<_>>());
        let expiries = expiry_column(&micros, self.table.group.ttl_seconds());
        let provenance = [Arc::clone(&write_times), write_times, micros, nanos, Arc::new(stamps.clone()), expiries];
        let columns = features.iter().cloned().chain(provenance).collect();
        Ok((RecordBatch::try_new(Arc::clone(&self.varying), columns)?, stamps))
    }

    /// Gives a row a later write time than all earlier rows of its record and event time, so that `write_time` orders
    /// them in SQL. Other rows share their write times: a microsecond for each row would run ahead of the clock.
    fn write_times(&mut self, identifiers: &dyn Array, event_times: &[EventTime]) -> TimestampMicrosecondArray {
        // A collision of hashes only makes a write time later than necessary.
        let (first, hasher) = (self.next_write_us, ahash::RandomState::new());
        let mut counts: HashMap<u64, i64, _> = HashMap::with_capacity_and_hasher(event_times.len(), hasher.clone());
        let write_times = event_times.iter().enumerate().map(|(row, time)| {
            let hash = match identifiers.data_type() {
                DataType::Int64 => hasher.hash_one((time, identifiers.as_primitive::<Int64Type>().value(row))),
                // Adding zero turns -0 into 0.
                DataType::Float64 => {
                    hasher.hash_one((time, (identifiers.as_primitive::<Float64Type>().value(row) + 0.0).to_bits()))
                }
                _ => hasher.hash_one((time, identifiers.as_string::<i32>().value(row))),
            };
            let count = counts.entry(hash).or_default();
            *count += 1;
            self.next_write_us = self.next_write_us.max(first + *count);
            first + *count - 1
        });
        TimestampMicrosecondArray::from_iter_values(write_times)
    }

    /// Writes the rows that are still in memory, and returns the number of files that a commit would add now.
    ///
    /// # Errors
    /// Those of [`Self::write`].
    pub fn flush(&mut self) -> BoxFuture<'_, Result<usize, Error>> {
        Box::pin(async move {
            self.writer.flush().await?;
            Ok(self.writer.files.len())
        })
    }

    /// Commits all rows, and adds the load to the history.
    ///
    /// # Errors
    /// [`Error::LoadOutdated`], [`Error::Busy`], and those of [`Self::write`]. After [`Error::Table`] the load may have
    /// been committed.
    pub fn commit(mut self, record: LoadRecord) -> BoxFuture<'static, Result<LoadOutcome, Error>> {
        Box::pin(async move {
            if let Err(error) = self.prepare_commit().await {
                self.abort().await;
                return Err(error);
            }
            let (runtime, attempts) =
                (self.table.warehouse.runtime().clone(), self.table.warehouse.settings().commit_attempts_max);
            let (call, group) = (self.call, Arc::clone(&self.table.group));
            let actions: Vec<_> = self.writer.files.iter().map(|file| Action::Add(file.to_add())).collect();
            for _ in 0..attempts {
                let mut history = self.table.load_history().await?;
                if history.find(&self.id).is_some_and(|load| load.call == call) {
                    return Ok(LoadOutcome::Committed);
                }
                let has_other_runs = !self.runs.is_empty() && !history.after(self.last_load).is_empty();
                if has_other_runs
                    || history.find(&self.id).is_some()
                    || (!record.again && has_any(history.after(record.compared_until), &record.files))
                {
                    self.abort().await;
                    return Ok(LoadOutcome::Overtaken);
                }
                if let Some(reason) = self.why_outdated().await? {
                    self.abort().await;
                    return Err(Error::LoadOutdated { reason });
                }
                let LoadRecord { state, files, fingerprint, .. } = record.clone();
                let loaded_at_ms = runtime.now_millis().max(self.next_write_us.cast_unsigned().div_ceil(1_000));
                history.runs.clone_from(&self.runs);
                history.push(PastLoad {
                    id: self.id.clone(),
                    loaded_at_ms,
                    write_times_us: self.first_write_us..self.next_write_us,
                    is_merge: self.is_merge,
                    rows: self.rows,
                    newest_event_us: self.newest_event_us,
                    state,
                    stages: Vec::new(),
                    is_reverted: false,
                    principal: self.principal.as_deref().map(str::to_owned),
                    features: group.schema.ordinal_count(),
                    dropped_features: group.schema.dropped().len(),
                    files,
                    fingerprint,
                    last_erasure: self.last_erasure,
                    call,
                    document: history.next_document(),
                });
                self.table.commit_with_history(history, &actions).await?;
            }
            Err(Error::Busy { attempts })
        })
    }

    /// Writes the last files, and waits until the clock has passed all write times. A put that follows the load then has
    /// a later write time, and wins in the history as it does online.
    async fn prepare_commit(&mut self) -> Result<(), Error> {
        self.writer.flush().await?;
        let runtime = self.table.warehouse.runtime();
        let ahead = Duration::from_micros(u64::try_from(self.next_write_us - runtime.now_micros()).unwrap_or(0));
        if !ahead.is_zero() && ahead <= CLOCK_WAIT_MAX {
            runtime.sleep(ahead).await;
        }
        self.table.refresh().await
    }

    /// The [`PastLoad::call`] that this load has once it is committed.
    pub fn call(&self) -> u64 {
        self.call
    }

    /// Deletes the files that were written.
    pub fn abort(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Err(error) = self.writer.finish_flush().await {
                tracing::debug!(%error, "write files of a load that is aborted");
            }
            self.table.discard(self.writer.files).await;
        })
    }

    /// Why files of this load may have been deleted.
    async fn why_outdated(&self) -> Result<Option<&'static str>, Error> {
        if self.table.check_knows_drops().is_err() {
            return Ok(Some("a feature was dropped meanwhile"));
        }
        if self.table.last_erasure().await? != self.last_erasure {
            return Ok(Some("a record was erased from the table meanwhile"));
        }
        let age_ms = self.table.warehouse.runtime().now_millis().saturating_sub(self.began_at_ms);
        Ok((u128::from(age_ms) > DURATION_MAX.as_millis()).then_some("it took more than 12 hours, so split it"))
    }
}

fn stream_of(id: &str) -> String {
    format!("load-{id}")
}

fn constant_columns(
    id: &str,
    principal: Option<&str>,
    is_online: bool,
    features: Option<String>,
) -> Result<RecordBatch, Error> {
    let text =
        |text: Option<&str>| -> ArrayRef { Arc::new(std::iter::repeat_n(text, BATCH_ROWS).collect::<StringArray>()) };
    Ok(RecordBatch::try_from_iter([
        (IS_DELETED, Arc::new(BooleanArray::from(vec![false; BATCH_ROWS])) as ArrayRef),
        (OPERATION, text(Some("put"))),
        (WRITE_ID, text(None)),
        (STREAM, text(Some(&stream_of(id)))),
        (SEQUENCE, new_null_array(&DataType::Int64, BATCH_ROWS)),
        (PRINCIPAL, text(principal)),
        (REVERTED_STAMP, new_null_array(&DataType::Int64, BATCH_ROWS)),
        (EFFECTIVE_STAMP, new_null_array(&DataType::Int64, BATCH_ROWS)),
        (MERGED_STAMP, new_null_array(&DataType::Int64, BATCH_ROWS)),
        (FEATURES, text(features.as_deref())),
        (IS_ONLINE, Arc::new(BooleanArray::from(vec![is_online; BATCH_ROWS]))),
    ])?)
}
