//! Retention by event time: removes whole time directories from a table once their period is old enough.
//!
//! Single files are never removed, because one that stays could have an older version of a record than one that goes,
//! and joins would then return it. The table remembers how far the removed rows reach, so that a join which would have
//! needed one of them is refused.

use std::time::Duration;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::max;
use arrow::datatypes::TimestampMicrosecondType;
use deltalake_core::DeltaTableError;
use deltalake_core::kernel::{Action, MetadataExt};
use deltalake_core::protocol::DeltaOperation;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_types::EventTime;

use crate::optimize::replacement::Replacement;
use crate::parquet_file::directory;
use crate::parquet_reader::{open_committed, read_columns};
use crate::table::file_tags::import_stamp;
use crate::table::layout::{is_granary_file_path, time_directory_of};
use crate::table::schema::{EVENT_TIME, EXPIRES_AT, IS_DELETED, WRITE_TIME};
use crate::table_file::{TableFile, complete};
use crate::{Error, OfflineTable, OptimizeScope};

/// The table property with the retention in seconds. Without it, or with 0, rows stay forever.
const PROPERTY: &str = "granary.retentionSeconds";
/// The table property with the three numbers of a [`RemovedHistory`], separated by spaces.
const REMOVED_PROPERTY: &str = "granary.removedHistory";

/// The rows that retention has removed from a table. Times are microseconds since the Unix epoch, rounded down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemovedHistory {
    /// Their latest event time.
    pub last_event_us: i64,
    /// The latest expiry of the puts among them; `i64::MAX` if one had no time to live.
    pub last_expiry_us: i64,
    /// Their latest write time.
    pub last_write_us: i64,
}

impl RemovedHistory {
    const NONE: Self = Self { last_event_us: i64::MIN, last_expiry_us: i64::MIN, last_write_us: i64::MIN };

    /// Adds rows of a file of Granary.
    fn add(&mut self, rows: &RecordBatch) {
        let column = |name| rows.column_by_name(name).expect("Granary's files have all columns");
        let [events, expiries, writes] =
            [EVENT_TIME, EXPIRES_AT, WRITE_TIME].map(|name| column(name).as_primitive::<TimestampMicrosecondType>());
        self.last_event_us = max(events).unwrap_or(i64::MIN).max(self.last_event_us);
        self.last_write_us = max(writes).unwrap_or(i64::MIN).max(self.last_write_us);
        let puts =
            expiries.iter().zip(column(IS_DELETED).as_boolean()).filter(|(_, is_deleted)| *is_deleted != Some(true));
        self.last_expiry_us = puts.map(|(expiry, _)| expiry.unwrap_or(i64::MAX)).fold(self.last_expiry_us, i64::max);
    }

    fn merge(self, other: Self) -> Self {
        Self {
            last_event_us: self.last_event_us.max(other.last_event_us),
            last_expiry_us: self.last_expiry_us.max(other.last_expiry_us),
            last_write_us: self.last_write_us.max(other.last_write_us),
        }
    }
}

impl OfflineTable {
    /// The rows that retention has removed up to the loaded version; `None` if there are none.
    ///
    /// # Errors
    /// [`Error::Table`]; [`Error::TableMismatch`] if the table's property is damaged.
    pub fn removed_history(&self) -> Result<Option<RemovedHistory>, Error> {
        let Some(text) = self.delta.snapshot()?.metadata().configuration().get(REMOVED_PROPERTY) else {
            return Ok(None);
        };
        let numbers: Result<Vec<i64>, _> = text.split(' ').map(str::parse).collect();
        let Ok(&[last_event_us, last_expiry_us, last_write_us]) = numbers.as_deref() else {
            let reason = format!("its property {REMOVED_PROPERTY} is damaged: value={text:?}");
            return Err(Error::TableMismatch { group: self.group.id, reason });
        };
        Ok(Some(RemovedHistory { last_event_us, last_expiry_us, last_write_us }))
    }

    /// For how long after their event time rows stay; `None` for forever.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn retention(&self) -> Result<Option<Duration>, Error> {
        let seconds =
            self.delta.snapshot()?.metadata().configuration().get(PROPERTY).and_then(|text| text.parse().ok());
        Ok(seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs))
    }

    /// The event time in microseconds up to which rows have come too late: the retention has removed newer rows, and will
    /// remove these. `None` if the table has no such rows.
    ///
    /// # Errors
    /// Those of [`Self::removed_history`].
    pub fn overdue_until_us(&self) -> Result<Option<i64>, Error> {
        let (Some(removed), Some(horizon)) = (self.removed_history()?, self.retention_horizon()?) else {
            return Ok(None);
        };
        // A file that is in no time directory may have any rows.
        let has_none = self.expired_files().is_ok_and(|files| files.is_empty());
        Ok((!has_none).then(|| removed.last_event_us.min(horizon.micros())))
    }

    /// Sets the retention, in whole seconds. Zero keeps rows forever. [`Self::apply_retention`] removes them.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::Busy`].
    pub fn set_retention(&mut self, retention: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let attempts = self.warehouse.settings().commit_attempts_max;
            for _ in 0..attempts {
                if self.retention()?.unwrap_or_default().as_secs() == retention.as_secs() {
                    return Ok(());
                }
                self.try_set_property(PROPERTY, retention.as_secs().to_string()).await?;
            }
            Err(Error::Busy { attempts })
        })
    }

    /// Removes the directories whose period ended longer ago than the retention, in one commit, and returns the number of
    /// their files. External files are rewritten first, because they may span any period.
    ///
    /// # Errors
    /// Those of [`Self::optimize`]; [`Error::TableMismatch`] if a file cannot be assigned to a directory.
    pub fn apply_retention(&mut self) -> BoxFuture<'_, Result<usize, Error>> {
        Box::pin(async move {
            if self.retention()?.is_none() {
                return Ok(0);
            }
            let imported = self.plan_optimize(OptimizeScope::ImportedFiles)?;
            self.optimize(&imported, &|_| true).await?;
            let old = self.expired_files()?;
            if old.is_empty() {
                return Ok(0);
            }
            self.note_removal(&old).await?;
            let (written_at_ms, version) = (self.warehouse.runtime().now_millis(), self.version());
            let removal = Replacement { old, new: Vec::new(), written_at_ms, version };
            Ok(self.commit_replacements(vec![removal]).await?.iter().map(|removed| removed.old.len()).sum())
        })
    }

    /// Extends the table's [`RemovedHistory`] by files that are about to be removed.
    async fn note_removal(&mut self, files: &[TableFile]) -> Result<(), Error> {
        let (store, mut removed) = (self.delta.object_store(), RemovedHistory::NONE);
        for file in files {
            let opened = open_committed(&store, &file.location).await?;
            let (meta, footer) = opened.ok_or_else(|| Error::FileMissing { path: file.path.clone() })?;
            let mut batches = read_columns(&store, &meta, footer, |name| {
                [EVENT_TIME, EXPIRES_AT, WRITE_TIME, IS_DELETED].contains(&name)
            })?;
            while let Some(rows) = batches.try_next().await? {
                removed.add(&complete(&self.group, &rows, None, None, |_| false)?);
            }
        }
        let attempts = self.warehouse.settings().commit_attempts_max;
        for _ in 0..attempts {
            let known = self.removed_history()?.unwrap_or(RemovedHistory::NONE);
            let all = known.merge(removed);
            if all == known {
                return Ok(());
            }
            let text = format!("{} {} {}", all.last_event_us, all.last_expiry_us, all.last_write_us);
            self.try_set_property(REMOVED_PROPERTY, text).await?;
        }
        Err(Error::Busy { attempts })
    }

    /// Makes one attempt to commit a property. The caller finds in the table whether it has succeeded.
    async fn try_set_property(&mut self, key: &str, value: String) -> Result<(), Error> {
        let metadata = self.delta.snapshot()?.metadata().clone().add_config_key(key.to_owned(), value.clone());
        let action = Action::Metadata(metadata.map_err(DeltaTableError::from)?);
        let operation = DeltaOperation::SetTableProperties { properties: [(key.to_owned(), value)].into() };
        self.try_commit(vec![action], operation).await.map(drop)
    }

    /// The earliest event time that the retention keeps now.
    fn retention_horizon(&self) -> Result<Option<EventTime>, Error> {
        let retention_us = self.retention()?.and_then(|retention| i64::try_from(retention.as_micros()).ok());
        Ok(retention_us.and_then(|micros| EventTime::from_micros(self.warehouse.runtime().now_micros() - micros).ok()))
    }

    fn expired_files(&self) -> Result<Vec<TableFile>, Error> {
        let Some(horizon) = self.retention_horizon()? else { return Ok(Vec::new()) };
        // The names of directories have a fixed width, so their order is that of their periods.
        let (first_kept, mut expired) = (directory(&self.group, horizon), Vec::new());
        for view in self.delta.snapshot()?.log_data().iter() {
            let file = TableFile::of(&view);
            if import_stamp(&view).is_some() || !is_granary_file_path(&self.group, &file.path) {
                let reason = format!("retention waits until file {} of another program is rewritten", file.path);
                return Err(Error::TableMismatch { group: self.group.id, reason });
            }
            let directory = time_directory_of(&self.group, &file.path);
            if directory.len() == first_kept.len() && directory < first_kept.as_str() {
                expired.push(file);
            }
        }
        Ok(expired)
    }
}
