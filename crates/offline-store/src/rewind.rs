//! Takes a clone's copy of a table back to an earlier moment. No other table is ever rewound (CP-2).
//!
//! A purge deletes earlier versions, so this removes rows from the newest one. What was erased or removed since stays away.
//!
//! | a row | is removed if |
//! |---|---|
//! | of a given stream | its sequence number is higher |
//! | of a load or a run | that was committed later |
//! | in a file of another program | the file entered the table later |
//! | any other | it was written later |
//!
//! An imported row with a `write_time` of its own has only that time once Granary has rewritten its file.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{filter_record_batch, not};
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use deltalake_core::kernel::{Action, Transaction};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_types::{StreamId, WriteStamp};
use object_store::path::Path;

use crate::load::runs::RunRows;
use crate::optimize::replacement::Replacement;
use crate::parquet_reader::{open_committed, read_columns};
use crate::table_file::TableFile;
use crate::{
    DataFile, EFFECTIVE_STAMP, EVENT_TIME, Error, LoadHistory, Markers, OfflineTable, PastLoad, SEQUENCE, STREAM,
    WRITE_STAMP,
};

/// Divides the rows that stay from the later ones.
struct Cut {
    stamp: i64,
    last_sequences: HashMap<String, u64>,
    /// The first write stamp of each later load, by its stream. A forgotten load may have had the same id.
    later_loads: HashMap<String, i64>,
}

/// Where the later rows are.
#[derive(Default)]
struct LaterRows {
    count: u64,
    /// The files that have no other rows.
    whole_files: Vec<TableFile>,
    /// The files that must be rewritten.
    partial_files: Vec<TableFile>,
    runs: RunRows,
}

impl OfflineTable {
    /// Removes the events after `last_sequences` and lowers these offsets, and removes all other rows that entered the
    /// table after `later_than`. Takes the load history and the run log back to that moment, and deletes all earlier
    /// versions. Returns the number of removed rows. Reads some columns of every file.
    ///
    /// Only for a table from [`Warehouse::copy_table`](crate::Warehouse::copy_table) that nobody else uses yet. After a
    /// failure, copy the table again.
    ///
    /// # Errors
    /// Those of [`Self::optimize`]; [`Error::TableMismatch`] if the load history does not reach back that far.
    pub fn rewind<'a>(
        &'a mut self,
        last_sequences: &'a BTreeMap<StreamId, u64>,
        later_than: WriteStamp,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            self.refresh().await?;
            self.warehouse.check_witness(&self.group, Some(self)).await?;
            let (stamp, time_ms) = (i64::try_from(later_than.0).unwrap_or(i64::MAX), later_than.0 / 1_000_000);
            let (mut history, markers) = (self.load_history().await?, self.markers()?);
            if history.forgotten_until_ms > time_ms && self.group.schedule.is_none() {
                let reason = format!("its load history begins later: time_ms={}", history.forgotten_until_ms);
                return Err(Error::TableMismatch { group: self.group.id, reason });
            }
            let cut = Arc::new(Cut::new(stamp, last_sequences, &history.rewind(stamp)));
            let later = self.find_later_rows(&cut).await?;
            let replaced = Box::pin(self.remove_later_rows(&later, &cut)).await?;
            if let Some(view) = &self.group.schedule {
                let last_due = stamp / 1_000_000_000 - i64::from(view.delay_seconds);
                history.runs.rewind(time_ms, last_due, view.period(), &later.runs);
            }
            take_back_reverts(&mut history, &markers, &self.markers()?);
            let offsets = self.lowered_offsets(&cut).await?;
            self.commit_with_history(history, &offsets).await?;
            self.begin_history().await?;
            self.delete_all(replaced).await?;
            Ok(later.count)
        })
    }

    async fn find_later_rows(&self, cut: &Cut) -> Result<LaterRows, Error> {
        let mut later = LaterRows::default();
        for (file, data) in self.files()?.into_iter().zip(self.data_files()?) {
            let (mut rows, mut removed) = (0, 0);
            let mut batches =
                self.read_features(&data, &[STREAM, SEQUENCE, WRITE_STAMP, EFFECTIVE_STAMP], None).await?;
            while let Some(batch) = batches.try_next().await? {
                let mask = cut.mask(&batch);
                rows += batch.num_rows();
                removed += mask.true_count();
                if let Some(view) = &self.group.schedule {
                    note_runs(&mut later.runs, &batch, &mask, view.delay_seconds.into());
                }
            }
            if removed == rows || self.is_later_import(&data, cut).await? {
                later.count += rows as u64;
                later.whole_files.push(file);
            } else if removed > 0 {
                later.count += removed as u64;
                later.partial_files.push(file);
            }
        }
        Ok(later)
    }

    /// Whether another program has brought the file later, and has not copied rows of Granary into it.
    async fn is_later_import(&self, file: &DataFile, cut: &Cut) -> Result<bool, Error> {
        if file.imported_at.is_none_or(|stamp| stamp.0 <= cut.stamp.cast_unsigned()) {
            return Ok(false);
        }
        let store = self.file_store()?;
        let opened = open_committed(&store, &file.location).await?;
        let (meta, footer) = opened.ok_or_else(|| Error::FileMissing { path: file.location.to_string() })?;
        if footer.schema().index_of(EVENT_TIME).is_err() {
            return Ok(true);
        }
        let mut batches = read_columns(&store, &meta, footer, |name| name == EVENT_TIME)?;
        while let Some(batch) = batches.try_next().await? {
            if Array::logical_null_count(batch.column(0)) < batch.num_rows() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the files that have left the table.
    async fn remove_later_rows(&mut self, later: &LaterRows, cut: &Arc<Cut>) -> Result<Vec<Path>, Error> {
        if !later.whole_files.is_empty() {
            let (written_at_ms, version) = (self.warehouse.runtime().now_millis(), self.version());
            let removal = Replacement { old: later.whole_files.clone(), new: Vec::new(), written_at_ms, version };
            Box::pin(self.commit_or_fail(removal)).await?;
        }
        for file in &later.partial_files {
            let cut = Arc::clone(cut);
            let earlier = move |batch: RecordBatch| Ok(filter_record_batch(&batch, &not(&cut.mask(&batch))?)?);
            let replacement = self.copy_rows(vec![file.clone()], Arc::new(earlier)).await?;
            Box::pin(self.commit_or_fail(replacement)).await?;
        }
        Ok(later.whole_files.iter().chain(&later.partial_files).map(|file| file.location.clone()).collect())
    }

    async fn commit_or_fail(&mut self, replacement: Replacement) -> Result<(), Error> {
        let committed = self.commit_replacements(vec![replacement]).await?;
        if committed.is_empty() { Err(Error::Busy { attempts: 1 }) } else { Ok(()) }
    }

    async fn lowered_offsets(&self, cut: &Cut) -> Result<Vec<Action>, Error> {
        let (transactions, mut actions) = (self.transactions().await?, Vec::new());
        for (stream, last) in &cut.last_sequences {
            if transactions.get(stream).is_some_and(|offset| offset.cast_unsigned() > *last) {
                actions.push(Action::Txn(Transaction::new(stream, last.cast_signed())));
            }
        }
        Ok(actions)
    }
}

impl Cut {
    fn new(stamp: i64, last_sequences: &BTreeMap<StreamId, u64>, later_loads: &[PastLoad]) -> Self {
        Self {
            stamp,
            last_sequences: last_sequences.iter().map(|(stream, last)| (stream.to_string(), *last)).collect(),
            later_loads: later_loads.iter().map(|load| (load.stream(), load.write_times_us.start * 1_000)).collect(),
        }
    }

    /// Which rows are later.
    fn mask(&self, batch: &RecordBatch) -> BooleanArray {
        let [sequences, written, effective] =
            [SEQUENCE, WRITE_STAMP, EFFECTIVE_STAMP].map(|name| column(batch, name).as_primitive::<Int64Type>());
        // A row that a revert has restored has the write stamp of the original.
        let stamps = effective.iter().zip(written).map(|(effective, written)| effective.or(written));
        let rows = column(batch, STREAM).as_string::<i32>().iter().zip(sequences).zip(stamps);
        rows.map(|((stream, sequence), stamp)| Some(self.is_later(stream.unwrap_or(""), sequence, stamp.unwrap_or(0))))
            .collect()
    }

    fn is_later(&self, stream: &str, sequence: Option<i64>, stamp: i64) -> bool {
        match sequence.zip(self.last_sequences.get(stream)) {
            Some((sequence, last)) => sequence.cast_unsigned() > *last,
            None => stamp > self.stamp || self.later_loads.get(stream).is_some_and(|first| stamp >= *first),
        }
    }
}

fn column<'a>(batch: &'a RecordBatch, name: &str) -> &'a ArrayRef {
    batch.column_by_name(name).expect("the rows have all columns of provenance")
}

/// Adds rows of a scheduled view, whose event time is the time at which their run was due.
fn note_runs(runs: &mut RunRows, batch: &RecordBatch, is_later: &BooleanArray, delay_seconds: i64) {
    let times = column(batch, EVENT_TIME).as_primitive::<TimestampMicrosecondType>();
    let (stamps, streams) = (column(batch, WRITE_STAMP).as_primitive::<Int64Type>(), column(batch, STREAM));
    for row in (0..batch.num_rows()).filter(|row| streams.is_valid(*row)) {
        let end = times.value(row).div_euclid(1_000_000) - delay_seconds;
        if is_later.value(row) {
            runs.removed.insert(end);
        } else {
            let earliest = runs.kept.entry(end).or_insert(i64::MAX);
            *earliest = stamps.value(row).min(*earliest);
        }
    }
}

/// A load no longer counts as reverted if all markers that may name its rows have left the table.
fn take_back_reverts(history: &mut LoadHistory, before: &[Markers], after: &[Markers]) {
    for load in &mut history.loads {
        let times = &load.write_times_us;
        let is_named = |markers: &[Markers]| {
            let mut ranges = markers.iter().filter_map(|markers| markers.reverted_stamps);
            ranges.any(|(first, last)| first.micros() < times.end && last.micros() >= times.start)
        };
        load.is_reverted &= is_named(after) || !is_named(before);
    }
}
