//! Runs the query of a run, and turns its result into checked rows of the view.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow::compute::{CastOptions, cast, cast_with_options, filter_record_batch};
use arrow::datatypes::{DataType, Field, Float64Type, Schema, SchemaRef};
use futures::TryStreamExt;
use granary_ingest::LocalZone;
use granary_ingest::columns::{arrow_type, scalar_at};
use granary_offline_store::PastRun;
use granary_query::spool::SpooledRows;
use granary_query::{MemoryReservation, QueryHandle, RunQueries};
use granary_runtime::Backoff;
use granary_types::computed::COMPUTED_AT;
use granary_types::schedule::PERIOD_END;
use granary_types::{ApiError, ErrorKind, EventTime, FeatureGroup};
use xxhash_rust::xxh3::xxh3_128;

use crate::load::check::{InvalidRows, RowChecker};
use crate::purged_records::PurgeTimes;
use crate::{Context, Error};

/// A query may always take this long, and otherwise as long as its period.
const TIME_LIMIT_MIN: Duration = Duration::from_mins(15);
/// The memory for a key, while its set grows.
const KEY_BYTES: usize = 48;
/// So many keys need no reservation, so that a small run does not depend on the memory that other jobs have.
const UNCOUNTED_KEYS: usize = 20_000;
/// For how long a query is repeated while queries and jobs have the memory.
const MEMORY_WAIT: Duration = Duration::from_mins(2);

/// The result of a run that is not committed yet.
pub(super) struct RunResult {
    pub(super) run: PastRun,
    /// A column for each feature of the view.
    pub(super) rows: SpooledRows,
}

/// Hashes of record identifiers or of rows, within the memory of queries.
pub(super) struct KeySet {
    hashes: HashSet<u128, ahash::RandomState>,
    memory: MemoryReservation,
}

impl KeySet {
    pub(super) fn new(query: &QueryHandle) -> Self {
        Self { hashes: HashSet::default(), memory: query.reserve_memory("keys of a run") }
    }

    /// Adds the keys of some rows of a view. Returns for each row whether its key is new.
    pub(super) fn add(&mut self, view: &FeatureGroup, rows: &RecordBatch) -> Result<BooleanArray, Error> {
        self.reserve(rows.num_rows())?;
        let keys = identifier_texts(rows.column(view.schema.index_of(view.record_identifier)))?;
        Ok(keys.iter().map(|key| Some(self.hashes.insert(xxh3_128(key?.as_bytes())))).collect())
    }

    /// Adds the hashes of whole rows.
    pub(super) fn add_hashes(&mut self, hashes: Vec<u128>) -> Result<(), Error> {
        self.reserve(hashes.len())?;
        self.hashes.extend(hashes);
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    pub(super) fn contains(&self, hash: u128) -> bool {
        self.hashes.contains(&hash)
    }

    fn reserve(&mut self, more: usize) -> Result<(), ApiError> {
        let full = |_| {
            ApiError::new(
                ErrorKind::Overloaded,
                "the run has too many keys for the free memory: raise query.memory_limit",
            )
        };
        self.memory.try_resize((self.hashes.len() + more).saturating_sub(UNCOUNTED_KEYS) * KEY_BYTES).map_err(full)
    }
}

/// Computes the run with the end in `run`, and adds its figures. An error names the run.
pub(super) async fn compute(
    context: &Context,
    view: &Arc<FeatureGroup>,
    (queries, purges): (&RunQueries, &PurgeTimes),
    mut run: PastRun,
) -> Result<RunResult, Error> {
    let (began, limit) = (
        context.runtime.instant(),
        TIME_LIMIT_MIN.max(Duration::from_secs(view.as_scheduled()?.period_seconds.into())),
    );
    (run.started_at_ms, run.input_versions) = (context.runtime.now_millis(), queries.input_versions().await);
    let error = match tokio::time::timeout(limit, spool_when_memory_is_free(context, view, (queries, purges), &mut run))
        .await
    {
        Ok(Ok(rows)) => {
            return Ok(RunResult { run: PastRun { duration_ms: began.elapsed().as_millis() as u64, ..run }, rows });
        }
        Ok(Err(error)) => context.query.explain_missing_file(error.into()).await,
        Err(_) => {
            ApiError::new(ErrorKind::LimitExceeded, format!("the query has not ended within {} s", limit.as_secs()))
        }
    };
    let message = format!(
        "the run of {} that ends at {} has failed: {}",
        view.reference(),
        EventTime::from_parts(run.end, 0)?,
        error.message
    );
    Err(ApiError { message, ..error }.into())
}

async fn spool_when_memory_is_free(
    context: &Context,
    view: &Arc<FeatureGroup>,
    inputs: (&RunQueries, &PurgeTimes),
    run: &mut PastRun,
) -> Result<SpooledRows, Error> {
    let (runtime, mut backoff) = (&context.runtime, Backoff::new(Duration::from_millis(200), Duration::from_secs(20)));
    let deadline = runtime.instant() + MEMORY_WAIT;
    loop {
        (run.rows, run.rows_without_key) = (0, 0);
        match spool_result(context, view, inputs, run).await {
            Err(Error::Refused(error)) if error.kind == ErrorKind::Overloaded && runtime.instant() < deadline => {}
            result => return result,
        }
        runtime.sleep(backoff.next_pause(runtime)).await;
    }
}

async fn spool_result(
    context: &Context,
    view: &Arc<FeatureGroup>,
    (queries, purges): (&RunQueries, &PurgeTimes),
    run: &mut PastRun,
) -> Result<SpooledRows, Error> {
    let (now_us, ahead_max) = (context.runtime.now_micros(), context.warehouse.settings().event_time_ahead_max);
    let checker = RowChecker {
        group: Arc::clone(view),
        merged: None,
        kept: Vec::new(),
        now_us,
        ahead_max,
        zone: LocalZone::default(),
    };
    let fields = view.schema.features().iter().map(|feature| Field::new(&feature.name, arrow_type(feature), true));
    let schema: SchemaRef = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    let (mut spool, mut keys) = (context.query.spool(Arc::clone(&schema))?, KeySet::new(&context.query));
    let mut batches = queries.run(run.end).await?;
    while let Some(batch) = batches.try_next().await? {
        let rows = with_keys(view, &to_features(view, &batch, run.end)?)?;
        run.rows += rows.num_rows() as u64;
        run.rows_without_key += (batch.num_rows() - rows.num_rows()) as u64;
        let checked = checker.check(&rows)?.map_err(|invalid| first_invalid(view, &rows, invalid))?;
        let rows = RecordBatch::try_new(Arc::clone(&schema), checked.features)?;
        if let Some(row) = keys.add(view, &rows)?.values().iter().position(|is_new| !is_new) {
            let keys = identifier_texts(rows.column(view.schema.index_of(view.record_identifier)))?;
            let advice = "the result has several rows for one key, so aggregate them, or read latest(group)";
            return Err(ApiError::invalid(format!("{advice}: key={:?}", keys.value(row))).into());
        }
        let (identifiers, times) =
            (rows.column(view.schema.index_of(view.record_identifier)), checked.event_times.iter());
        let is_kept = |(row, time): (usize, &EventTime)| {
            Some(
                purges.is_empty() || !scalar_at(identifiers, row).is_some_and(|key| purges.has_purge_after(key, *time)),
            )
        };
        spool.write(&filter_record_batch(&rows, &times.enumerate().map(is_kept).collect())?)?;
    }
    Ok(spool.finish()?)
}

fn first_invalid(view: &FeatureGroup, rows: &RecordBatch, invalid: InvalidRows) -> ApiError {
    let (row, reason) = invalid.into_iter().next().unwrap_or_default();
    let parts = view.key_features().filter_map(|key| Some(scalar_at(rows.column_by_name(&key.name)?, row)?.text()));
    ApiError::invalid(format!(
        "a row of the result cannot be stored: {reason}: key={:?}",
        parts.collect::<Vec<_>>().join("|")
    ))
}

/// Gives the columns of a query the names and types of their features, and adds the run's times.
fn to_features(view: &FeatureGroup, batch: &RecordBatch, end: i64) -> Result<RecordBatch, Error> {
    let (exact, mut columns) = (CastOptions { safe: false, ..CastOptions::default() }, Vec::new());
    for (column, feature) in batch.columns().iter().zip(view.schema.features()) {
        let unfit =
            |error| ApiError::invalid(format!("a value of {:?} is no {}: {error}", feature.name, feature.type_name()));
        columns.push((feature.name.as_str(), cast_with_options(column, &arrow_type(feature), &exact).map_err(unfit)?));
    }
    let times = [(PERIOD_END, end), (COMPUTED_AT, view.as_scheduled()?.due_at(end))];
    columns.extend(times.map(|(name, time)| (name, time_column(time, batch.num_rows()))));
    Ok(RecordBatch::try_from_iter(columns)?)
}

/// The rows in which no part of the key is null or empty.
fn with_keys(view: &FeatureGroup, rows: &RecordBatch) -> Result<RecordBatch, Error> {
    let parts: Vec<_> = view.key_features().map(|key| rows.column(view.schema.index_of(key.ordinal))).collect();
    let has_key = |row| {
        parts
            .iter()
            .all(|part| part.is_valid(row) && part.as_string_opt::<i32>().is_none_or(|it| it.value_length(row) > 0))
    };
    Ok(filter_record_batch(rows, &(0..rows.num_rows()).map(has_key).collect::<Vec<_>>().into())?)
}

/// A Timestamp feature with the same time in all rows.
pub(super) fn time_column(seconds: i64, rows: usize) -> ArrayRef {
    Arc::new(TimestampMicrosecondArray::from_value(seconds * 1_000_000, rows).with_timezone("UTC"))
}

/// Texts that are equal for equal record identifiers. Adding zero turns -0 into 0.
fn identifier_texts(column: &ArrayRef) -> Result<StringArray, Error> {
    let texts = match column.as_primitive_opt::<Float64Type>() {
        Some(numbers) => cast(&numbers.unary::<_, Float64Type>(|number| number + 0.0), &DataType::Utf8)?,
        None => cast(column, &DataType::Utf8)?,
    };
    Ok(texts.as_string().clone())
}
