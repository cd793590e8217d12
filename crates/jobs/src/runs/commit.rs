//! Adds the results of some runs to a view's table, in one commit with the run log.
//!
//! A value stands until its key has a newer row. So the table keeps this rule, in whatever order runs are made: **a key
//! with values in one run has a row one period later, unless that run is the newest.** Where no result has that row, the
//! key gets a row of nulls. These rows depend on the runs that the table has, so a commit fails if another comes first.
//!
//! A run that is made again adds only the rows that differ. Each commit also moves the run log to the versions of the inputs that its
//! results are from, and notes which other runs are stale by that.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, new_null_array};
use arrow::compute::{filter_record_batch, is_not_null};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use granary_ingest::columns::arrow_type;
use granary_offline_store::{Load, LoadOutcome, LoadRecord, LoadRows, LoadState, LoadedFile, PastRun, RunLog};
use granary_query::{QueryHandle, RunQueries};
use granary_types::schedule::PERIOD_END;
use granary_types::{ApiError, ErrorKind, EventTime, Feature, FeatureGroup};

use super::Runs;
use super::compute::{KeySet, RunResult, time_column};
use crate::Error;
use crate::job::RunningJob;
use crate::load::features_of;
use crate::load::row_hashes::{only, row_hashes};

/// How often the files are written while other processes commit runs of the view.
const ATTEMPTS_MAX: usize = 20;
/// The most memory for the files of a commit.
const MEMORY_BYTES_MAX: usize = 256 << 20;
/// The most ranges of consecutive runs, which every commit writes again.
const RANGES_MAX: usize = 10_000;

type Batches = BoxStream<'static, Result<RecordBatch, Error>>;

/// One attempt at a commit.
struct Commit<'a> {
    query: &'a QueryHandle,
    view: &'a Arc<FeatureGroup>,
    load: Load,
    /// The runs that the table has.
    before: RunLog,
    /// The runs that this commit adds, ascending.
    results: Vec<&'a RunResult>,
    /// The rows that the table has for the run that is being written.
    stored_rows: KeySet,
    written_rows: usize,
}

impl Runs {
    /// Commits results of `queries`, which must be ascending, except those of runs that the table has, unless `replaces` is set.
    /// Returns the committed runs.
    pub(super) async fn commit(
        &self,
        job: &RunningJob,
        view: &Arc<FeatureGroup>,
        (queries, results): (&RunQueries, &[RunResult]),
        replaces: bool,
    ) -> Result<Vec<PastRun>, Error> {
        let (context, signals) = (&self.context, self.signals(view.id));
        let memory = context.reserve_memory(job, MEMORY_BYTES_MAX.min(context.query.memory_bytes_max() / 8)).await?;
        // A job that waits for memory must not keep other jobs from their turn.
        let _turn = signals.committing.lock().await;
        for _ in 0..ATTEMPTS_MAX {
            context.check_exists(view)?;
            let id = format!("run-{}-{:08x}", job.id, context.runtime.random_id() as u32);
            let principal = job.caller.principal().map(|it| Arc::clone(it.name()));
            let mut load =
                context.intact_table(view).await?.begin_load(&id, principal, (true, None), memory.size()).await?;
            // A later purge makes the commit fail.
            job.check_no_purge().await?;
            let before = load.runs().clone();
            let results: Vec<_> = results.iter().filter(|it| replaces || !before.contains(it.run.end)).collect();
            if results.is_empty() && !replaces {
                return Ok(Vec::new());
            }
            let (changes, log) = (queries.changes(&before).await?, load.runs());
            log.stale = queries.stale_runs(view, &before, &changes).await?;
            results.iter().for_each(|result| _ = log.stale.remove(&result.run.end));
            log.erased_from_us = log.erased_from_us.into_iter().chain(changes.erased_from_us).min();
            // Also if another commit has had newer versions, because these results lack the changes in between.
            log.inputs = changes.positions;
            let (query, stored_rows) = (&context.query, KeySet::new(&context.query));
            if let Some(runs) =
                (Commit { query, view, load, before, results, stored_rows, written_rows: 0 }).run().await?
            {
                return Ok(runs);
            }
        }
        Err(ApiError::new(ErrorKind::Conflict, "other runs of the view kept coming first: repeat the job").into())
    }
}

impl Commit<'_> {
    /// `None` if another commit has come first.
    async fn run(mut self) -> Result<Option<Vec<PastRun>>, Error> {
        match self.write_all().await {
            Ok(runs) if !runs.is_empty() || self.results.is_empty() => {
                let files = vec![LoadedFile { rows: runs.iter().map(|run| run.rows).sum(), ..LoadedFile::default() }];
                let state = LoadState::CompleteOffline;
                let record = LoadRecord { state, files, fingerprint: None, again: true, compared_until: None };
                let outcome = self.load.commit(record).await?;
                Ok((outcome == LoadOutcome::Committed).then_some(runs))
            }
            nothing => {
                self.load.abort().await;
                nothing.map(Some)
            }
        }
    }

    async fn write_all(&mut self) -> Result<Vec<PastRun>, Error> {
        let (period, call, mut runs) = (self.view.as_scheduled()?.period(), self.load.call(), Vec::new());
        for RunResult { run, .. } in self.results.clone() {
            // Two processes can disagree about the first run of a new view. Later runs must not leave a gap.
            if self.load.runs().last().is_some_and(|last| run.end > last + period) {
                break;
            }
            self.written_rows = 0;
            let run = PastRun { removed_keys: self.write_run(run.end, period).await?, ..run.clone() };
            if self.before.last() > Some(run.end) && self.result(run.end + period).is_none() {
                self.end_values(run.end, period).await?;
            }
            if self.written_rows > 0 || !self.before.contains(run.end) {
                self.load.runs().add(run.clone(), period, call);
            }
            runs.push(run);
        }
        if self.load.runs().ranges.len() > RANGES_MAX {
            let message = format!(
                "the history of {:?} would have over {RANGES_MAX} gaps: backfill it without gaps",
                self.view.name
            );
            return Err(ApiError::new(ErrorKind::LimitExceeded, message).into());
        }
        Ok(runs)
    }

    /// Writes a result, and nulls for the other keys of the run before it and of the run that it replaces. Returns the
    /// number of these keys.
    async fn write_run(&mut self, end: i64, period: i64) -> Result<u64, Error> {
        let mut stored = self.stored(end).await?;
        self.stored_rows = KeySet::new(self.query);
        while let Some(batch) = stored.try_next().await? {
            self.stored_rows.add_hashes(row_hashes(self.view, &self.of_run(features_of(self.view, &batch)?, end)?))?;
        }
        let (mut keys, mut rows) = (KeySet::new(self.query), self.rows(end).await?);
        while let Some(batch) = rows.try_next().await? {
            keys.add(self.view, &batch)?;
            self.write(batch.columns().to_vec(), end).await?;
        }
        let standing = self.rows(end - period).await?.chain(self.stored(end).await?);
        self.write_nulls(standing.boxed(), keys, end).await
    }

    /// Writes nulls one period after a run, for its keys that have no row then.
    async fn end_values(&mut self, end: i64, period: i64) -> Result<(), Error> {
        let (mut keys, mut later) = (KeySet::new(self.query), self.stored(end + period).await?);
        while let Some(batch) = later.try_next().await? {
            keys.add(self.view, &batch)?;
        }
        let rows = self.rows(end).await?;
        self.write_nulls(rows, keys, end + period).await.map(drop)
    }

    /// Writes a row of nulls for each key that has values in `rows`, and is not among `keys`. Returns their number.
    async fn write_nulls(&mut self, mut rows: Batches, mut keys: KeySet, end: i64) -> Result<u64, Error> {
        let (view, time, mut count) = (self.view, self.view.as_scheduled()?.due_at(end), 0);
        while let Some(batch) = rows.try_next().await? {
            let batch = filter_record_batch(&batch, &has_values(&batch)?)?;
            let batch = filter_record_batch(&batch, &keys.add(view, &batch)?)?;
            let column = |(column, feature): (&ArrayRef, &Feature)| match feature.ordinal {
                ordinal if view.is_key(ordinal) => Arc::clone(column),
                ordinal if ordinal == view.event_time => time_column(time, column.len()),
                _ => new_null_array(&arrow_type(feature), column.len()),
            };
            let columns = batch.columns().iter().zip(view.schema.features()).map(column).collect();
            self.write(columns, end).await?;
            count += batch.num_rows() as u64;
        }
        Ok(count)
    }

    async fn write(&mut self, features: Vec<ArrayRef>, end: i64) -> Result<(), Error> {
        let mut rows = self.of_run(features, end)?;
        if !self.stored_rows.is_empty() {
            let is_new = row_hashes(self.view, &rows).into_iter().map(|hash| Some(!self.stored_rows.contains(hash)));
            rows = only(&rows, &is_new.collect())?;
        }
        if !rows.event_times.is_empty() {
            self.written_rows += self.load.write(&rows).await?.len();
        }
        Ok(())
    }

    fn of_run(&self, features: Vec<ArrayRef>, end: i64) -> Result<LoadRows, Error> {
        let event_times = vec![EventTime::from_parts(self.view.as_scheduled()?.due_at(end), 0)?; features[0].len()];
        Ok(LoadRows { features, event_times })
    }

    fn result(&self, end: i64) -> Option<&RunResult> {
        self.results.iter().copied().find(|result| result.run.end == end)
    }

    /// The rows of a run as they will be after the commit.
    async fn rows(&mut self, end: i64) -> Result<Batches, Error> {
        match self.result(end) {
            Some(result) => Ok(stream::iter(result.rows.read()?).err_into().boxed()),
            None => self.stored(end).await,
        }
    }

    /// The rows of a run that the table has, if it has the run.
    async fn stored(&mut self, end: i64) -> Result<Batches, Error> {
        if !self.before.contains(end) {
            return Ok(stream::empty().boxed());
        }
        Ok(self.query.rows_of_runs(self.view, end..=end).await?.err_into().boxed())
    }
}

/// False for the rows of nulls.
fn has_values(rows: &RecordBatch) -> Result<BooleanArray, Error> {
    Ok(is_not_null(rows.column(rows.schema_ref().index_of(PERIOD_END)?))?)
}
