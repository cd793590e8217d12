//! Bulk loads: rows that enter a table as files, and not through a change log.
//!
//! All files of a load are added by one commit, together with an application transaction that is named after the load.
//! So a load is in the table completely or not at all, and at most once.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray, new_null_array,
};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use deltalake_core::kernel::{Action, Transaction};
use futures::future::BoxFuture;
use granary_types::{EventTime, StampUnit, WriteStamp};

use crate::file_writer::FileWriter;
use crate::parquet_file::BATCH_ROWS;
use crate::rewrite::replacement::UNCOMMITTED_AGE_MAX;
use crate::sorted_file::Constants;
use crate::table::append_operation;
use crate::table::schema::{API_INVOCATION_TIME, IS_DELETED, OPERATION, PRINCIPAL, SEQUENCE, STREAM, WRITE_ID};
use crate::table_file::event_time_columns;
use crate::{Error, OfflineTable};

/// How far a load has come. The numbers are the versions of its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadState {
    /// Its files are committed, and the newest row of each record is still to be put.
    PutsPending = 1,
    /// These puts were made too.
    CompleteOnline = 2,
    /// Its files have all its rows.
    CompleteOffline = 3,
}

/// A load that is being written.
#[derive(Debug)]
pub struct Load {
    table: OfflineTable,
    id: String,
    /// The columns that differ between rows.
    varying: SchemaRef,
    writer: FileWriter,
    /// The stamp of the next row. Each gets one nanosecond more, so that the later of two equal rows wins.
    next_stamp: WriteStamp,
    began_at_ms: u64,
    last_erasure: Option<u64>,
    fingerprint: Option<u32>,
}

impl OfflineTable {
    /// The state of a load in the loaded version; `None` if nothing of it is committed.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn load_state<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<LoadState>, Error>> {
        Box::pin(async move {
            Ok(self.transaction_version(&transaction_of(id)).await?.map(|version| match version {
                1 => LoadState::PutsPending,
                2 => LoadState::CompleteOnline,
                _ => LoadState::CompleteOffline,
            }))
        })
    }

    /// What [`Load::with_fingerprint`] has stored with a load.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn load_fingerprint<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        Box::pin(async move {
            Ok(self.transaction_version(&fingerprint_of(id)).await?.and_then(|number| number.try_into().ok()))
        })
    }

    /// Begins a load that needs about `memory_bytes`. Its rows win over those in the table that have the same event time.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`].
    pub fn begin_load<'a>(
        &'a self,
        id: &'a str,
        principal: Option<Arc<str>>,
        memory_bytes: usize,
    ) -> BoxFuture<'a, Result<Load, Error>> {
        Box::pin(async move {
            let (mut table, runtime) = (self.clone(), self.warehouse.runtime());
            let next_stamp = table.latest_stamp().await?.next(WriteStamp(runtime.now_nanos()), StampUnit::Microsecond);
            let (began_at_ms, last_erasure, schema) =
                (runtime.now_millis(), table.last_erasure().await?, table.schema());
            let columns = constant_columns(id, principal.as_deref(), began_at_ms)?;
            let varying = schema.fields().iter().filter(|field| columns.column_by_name(field.name()).is_none());
            let varying = Arc::new(Schema::new(varying.cloned().collect::<Vec<_>>()));
            let writer = FileWriter::for_load(&table, memory_bytes, Constants { schema, columns });
            Ok(Load {
                table,
                id: id.to_owned(),
                varying,
                writer,
                next_stamp,
                began_at_ms,
                last_erasure,
                fingerprint: None,
            })
        })
    }

    /// Records that the puts of a load were made.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::Busy`].
    pub fn complete_load<'a>(&'a mut self, id: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let attempts = self.warehouse.settings().commit_attempts_max;
            self.refresh().await?;
            for _ in 0..attempts {
                if self.load_state(id).await? != Some(LoadState::PutsPending) {
                    return Ok(());
                }
                self.try_commit(vec![state_action(id, LoadState::CompleteOnline)], append_operation()).await?;
            }
            Err(Error::Busy { attempts })
        })
    }
}

impl Load {
    /// Adds valid rows: a column of the table's type for each feature, and the event time of each row.
    ///
    /// # Errors
    /// [`Error::Arrow`] for other columns, [`Error::ObjectStore`], [`Error::Parquet`].
    pub fn write(&mut self, features: &[ArrayRef], event_times: &[EventTime]) -> BoxFuture<'_, Result<(), Error>> {
        let rows = self.with_provenance(features, event_times);
        Box::pin(async move { self.writer.write(rows?).await })
    }

    fn with_provenance(&mut self, features: &[ArrayRef], event_times: &[EventTime]) -> Result<RecordBatch, Error> {
        let (rows, first) = (event_times.len(), self.next_stamp.0.cast_signed());
        self.next_stamp.0 += rows as u64;
        let stamps = Int64Array::from_iter_values(first..first + rows as i64);
        let write_times: TimestampMicrosecondArray = stamps.unary(|stamp| stamp / 1_000);
        let [micros, nanos] = event_time_columns(&event_times.iter().copied().map(Some).collect::<Vec<_>>());
        let provenance: [ArrayRef; 4] = [Arc::new(write_times.with_timezone("UTC")), micros, nanos, Arc::new(stamps)];
        Ok(RecordBatch::try_new(Arc::clone(&self.varying), features.iter().cloned().chain(provenance).collect())?)
    }

    /// Stores a checksum of the input with the load, by which a repetition can tell whether it has the same.
    #[must_use]
    pub fn with_fingerprint(self, fingerprint: u32) -> Self {
        Self { fingerprint: Some(fingerprint), ..self }
    }

    /// Commits all rows. Returns the number of files, or `None` if another call has committed this load first.
    ///
    /// # Errors
    /// [`Error::LoadOutdated`], [`Error::Busy`], and those of [`Self::write`]. After [`Error::Table`] the load may have
    /// been committed.
    pub fn commit(mut self, state: LoadState) -> BoxFuture<'static, Result<Option<usize>, Error>> {
        Box::pin(async move {
            let prepared = async { self.writer.flush().await.and(self.table.refresh().await) }.await;
            if let Err(error) = prepared {
                self.abort().await;
                return Err(error);
            }
            let attempts = self.table.warehouse.settings().commit_attempts_max;
            for attempt in 0..attempts {
                if self.table.load_state(&self.id).await?.is_some() {
                    if attempt == 0 {
                        self.abort().await;
                        return Ok(None);
                    }
                    let is_named =
                        |path: &str| Ok::<_, Error>(self.table.files()?.iter().any(|file| file.path == path));
                    let is_own = self.writer.files.first().map_or(Ok(true), |first| is_named(&first.path))?;
                    return Ok(is_own.then_some(self.writer.files.len()));
                }
                if let Some(reason) = self.why_outdated().await? {
                    self.abort().await;
                    return Err(Error::LoadOutdated { reason });
                }
                let fingerprint = self
                    .fingerprint
                    .map(|number| Action::Txn(Transaction::new(fingerprint_of(&self.id), number.into())));
                let files = self.writer.files.iter().map(|file| Action::Add(file.to_add())).chain(fingerprint);
                self.table
                    .try_commit(files.chain([state_action(&self.id, state)]).collect(), append_operation())
                    .await?;
            }
            Err(Error::Busy { attempts })
        })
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

    /// Why files of this load may have been deleted, if they may.
    async fn why_outdated(&self) -> Result<Option<&'static str>, Error> {
        if self.table.last_erasure().await? != self.last_erasure {
            return Ok(Some("a record was erased from the table meanwhile"));
        }
        let age_ms = self.table.warehouse.runtime().now_millis().saturating_sub(self.began_at_ms);
        Ok((u128::from(age_ms) > UNCOMMITTED_AGE_MAX.as_millis()).then_some("it took more than an hour, so split it"))
    }
}

fn constant_columns(id: &str, principal: Option<&str>, began_at_ms: u64) -> Result<RecordBatch, Error> {
    let text =
        |text: Option<&str>| -> ArrayRef { Arc::new(std::iter::repeat_n(text, BATCH_ROWS).collect::<StringArray>()) };
    let began_at = TimestampMicrosecondArray::from_value(began_at_ms.cast_signed() * 1_000, BATCH_ROWS);
    Ok(RecordBatch::try_from_iter([
        (API_INVOCATION_TIME, Arc::new(began_at.with_timezone("UTC")) as ArrayRef),
        (IS_DELETED, Arc::new(BooleanArray::from(vec![false; BATCH_ROWS]))),
        (OPERATION, text(Some("put"))),
        (WRITE_ID, text(None)),
        (STREAM, text(Some(&format!("load-{id}")))),
        (SEQUENCE, new_null_array(&DataType::Int64, BATCH_ROWS)),
        (PRINCIPAL, text(principal)),
    ])?)
}

fn transaction_of(id: &str) -> String {
    format!("granary.load.{id}")
}

fn fingerprint_of(id: &str) -> String {
    format!("granary.loadFingerprint.{id}")
}

fn state_action(id: &str, state: LoadState) -> Action {
    Action::Txn(Transaction::new(transaction_of(id), state as i64))
}
