//! A user's own Delta table as the input of a load. It is read in the client's process, with the client's credentials.

use std::sync::Arc;

use arrow::array::RecordBatch;
use bytes::Bytes;
use datafusion::prelude::{DataFrame, SessionConfig, SessionContext};
use futures::future::{BoxFuture, ready};
use futures::stream::{BoxStream, once};
use futures::{StreamExt, TryStreamExt};
use granary_ingest::{TableLocation, check_calendar, object_has_old_calendar};
use granary_offline_store::open_delta_table;
use granary_types::ApiError;
use object_store::ObjectStore;
use object_store::path::Path;
use tokio::sync::OnceCell;

/// One version of a Delta table.
pub struct DeltaSource {
    /// The file in the log of the newest version when the table was opened. Copies of a table have the same id, and may
    /// have other rows under the same version, so only this identifies the rows.
    pub commit: Bytes,
    /// When that version was committed, in milliseconds since the Unix epoch; 0 if that is not known.
    pub committed_at_ms: u64,
    rows: DataFrame,
    files: Arc<DataFiles>,
}

/// The Parquet files of a version.
struct DataFiles {
    store: Arc<dyn ObjectStore>,
    /// With their sizes.
    paths: Vec<(Path, u64)>,
    has_old_calendar: OnceCell<bool>,
}

impl DeltaSource {
    /// Reads the log of a table.
    ///
    /// # Errors
    /// `Invalid` if the log cannot be read, or needs a feature that the reader lacks.
    pub fn open(location: &TableLocation) -> BoxFuture<'_, Result<Self, ApiError>> {
        Box::pin(async move {
            let table =
                open_delta_table(location.url.clone(), Arc::clone(&location.store)).await.map_err(unreadable)?;
            // One partition, so that a load which is repeated gets the rows in the same order.
            let mut config = SessionConfig::new().with_target_partitions(1);
            // A slice of views would keep the texts of all rows.
            config.options_mut().execution.parquet.schema_force_view_types = false;
            let context = SessionContext::new_with_config(config);
            let state = Arc::new(context.state());
            context.register_object_store(&location.url, table.log_store().root_object_store(None));
            let provider = table.table_provider().with_session(state).await.map_err(unreadable)?;
            let snapshot = table.snapshot().map_err(unreadable)?;
            let commit = table.log_store().read_commit_entry(snapshot.version()).await.map_err(unreadable)?;
            let paths =
                snapshot.log_data().iter().map(|file| (file.object_store_path(), file.size().unsigned_abs())).collect();
            Ok(Self {
                commit: commit
                    .ok_or_else(|| ApiError::invalid("the Delta table lacks the file of its newest commit"))?,
                files: Arc::new(DataFiles { store: table.object_store(), paths, has_old_calendar: OnceCell::new() }),
                committed_at_ms: snapshot.version_timestamp(snapshot.version()).map_or(0, i64::unsigned_abs),
                rows: context.read_table(provider).map_err(unreadable)?,
            })
        })
    }

    /// The rows that this version has. The first batch has the columns and no rows.
    pub fn rows(&self) -> BoxStream<'static, Result<RecordBatch, ApiError>> {
        let batches = once(self.rows.clone().execute_stream())
            .map_ok(|batches| once(ready(Ok(RecordBatch::new_empty(batches.schema())))).chain(batches));
        let files = Arc::clone(&self.files);
        batches.try_flatten().map_err(unreadable).and_then(move |batch| Arc::clone(&files).check(batch)).boxed()
    }
}

impl DataFiles {
    /// Refuses early dates if any file has the old calendar. Such dates are rare, so the footers are read only then.
    async fn check(self: Arc<Self>, batch: RecordBatch) -> Result<RecordBatch, ApiError> {
        let Err(refusal) = check_calendar(&batch) else { return Ok(batch) };
        if *self.has_old_calendar.get_or_try_init(|| self.find_old_calendar()).await? {
            Err(refusal)
        } else {
            Ok(batch)
        }
    }

    async fn find_old_calendar(&self) -> Result<bool, ApiError> {
        for (path, size) in &self.paths {
            if object_has_old_calendar(&*self.store, path, *size).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl std::fmt::Debug for DeltaSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeltaSource").field("committed_at_ms", &self.committed_at_ms).finish_non_exhaustive()
    }
}

fn unreadable(error: impl std::error::Error) -> ApiError {
    let root = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source()).last();
    ApiError::invalid(format!("the Delta table cannot be read: {}", root.expect("there is at least the error itself")))
}
