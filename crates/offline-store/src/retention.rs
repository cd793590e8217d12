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

use crate::file_tags::import_stamp;
use crate::layout::{is_granary_file_path, time_directory_of};
use crate::optimize::replacement::Replacement;
use crate::parquet_file::directory;
use crate::parquet_reader::{open_committed, read_columns};
use crate::schema::{EVENT_TIME, EXPIRES_AT, IS_DELETED, WRITE_TIME};
use crate::table_file::{TableFile, complete};
use crate::{Error, OfflineTable, OptimizeScope};

/// The table property with the retention in seconds. Without it, or with 0, rows stay forever.
pub(crate) const PROPERTY: &str = "granary.retentionSeconds";
/// The table property with the three numbers of a [`RemovedHistory`], separated by spaces, or [`RELOADED`].
const REMOVED_PROPERTY: &str = "granary.removedHistory";
/// The same for the rows that were removed and then loaded again.
const RELOADED_PROPERTY: &str = "granary.reloadedHistory";
/// All removed rows were loaded again.
const RELOADED: &str = "reloaded";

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
        self.history_in(REMOVED_PROPERTY)
    }

    /// The same with the rows that were loaded again. These have other write times than the events that were served.
    ///
    /// # Errors
    /// Those of [`Self::removed_history`].
    pub fn ever_removed_history(&self) -> Result<Option<RemovedHistory>, Error> {
        Ok(self.removed_history()?.into_iter().chain(self.reloaded_history()?).reduce(RemovedHistory::merge))
    }

    /// The rows that were removed and then loaded again.
    pub(crate) fn reloaded_history(&self) -> Result<Option<RemovedHistory>, Error> {
        self.history_in(RELOADED_PROPERTY)
    }

    fn history_in(&self, property: &str) -> Result<Option<RemovedHistory>, Error> {
        let text = self.delta.snapshot()?.metadata().configuration().get(property);
        let Some(text) = text.filter(|text| *text != RELOADED) else { return Ok(None) };
        let numbers: Result<Vec<i64>, _> = text.split(' ').map(str::parse).collect();
        let Ok(&[last_event_us, last_expiry_us, last_write_us]) = numbers.as_deref() else {
            let reason = format!("its property {property} is damaged: value={text:?}");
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

    /// The event time in microseconds up to which rows have come too late, because the retention has removed newer rows. `None`
    /// if the table has no such rows.
    ///
    /// # Errors
    /// Those of [`Self::removed_history`].
    pub fn overdue_until_us(&self) -> Result<Option<i64>, Error> {
        let Some(RemovedHistory { last_event_us, .. }) = self.removed_history()? else { return Ok(None) };
        let last = directory(&self.group, EventTime::from_micros(last_event_us).unwrap_or(EventTime::MIN));
        // A file that is in no time directory may have any rows.
        let files = self.files_in(|directory| directory.len() != last.len() || directory <= last.as_str());
        Ok((!files.is_ok_and(|files| files.is_empty())).then_some(last_event_us))
    }

    /// Records that an empty table lacks all rows up to these times, as if a retention had removed them.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::Busy`].
    pub fn note_missing_history(&mut self, last_event_us: i64, last_write_us: i64) -> BoxFuture<'_, Result<(), Error>> {
        let missing = RemovedHistory { last_event_us, last_expiry_us: i64::MAX, last_write_us };
        Box::pin(self.change_history(REMOVED_PROPERTY, move |_| Some(missing)))
    }

    /// Records that the table has the removed rows again, as far as its retention keeps them.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::Busy`]; those of [`Self::removed_history`].
    pub fn note_reload(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let (horizon, ever) = (self.retention_horizon()?, self.ever_removed_history()?);
            self.change_history(RELOADED_PROPERTY, move |_| ever).await?;
            self.change_history(REMOVED_PROPERTY, move |known| {
                let (known, horizon) = (known?, horizon?);
                Some(RemovedHistory { last_event_us: known.last_event_us.min(horizon.micros()), ..known })
            })
            .await
        })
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
                self.try_set_properties(vec![(PROPERTY, retention.as_secs().to_string())]).await?;
            }
            Err(Error::Busy { attempts })
        })
    }

    /// Removes the directories whose period ended longer ago than the retention, in one commit, and returns the number of
    /// their files. External files are rewritten first, because they may span any period.
    ///
    /// # Errors
    /// Those of [`Self::optimize`]; [`Error::TableMismatch`] if a file cannot be assigned to a directory;
    /// [`Error::WritesUndone`].
    pub fn apply_retention(&mut self) -> BoxFuture<'_, Result<usize, Error>> {
        Box::pin(async move {
            if self.retention()?.is_none() || self.needs_expired_run().await? {
                return Ok(0);
            }
            self.warehouse.check_witness(&self.group, Some(self)).await?;
            // A `RESTORE` may have brought back a retention that was lifted.
            if let Some(updates) = self.unaccepted_updates().await? {
                updates.check_nothing_undone(&self.group.name)?;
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

    /// A scheduled view that is further behind than its retention still needs its last runs, to learn which keys leave.
    async fn needs_expired_run(&mut self) -> Result<bool, Error> {
        let Some((view, horizon)) = self.group.schedule.clone().zip(self.retention_horizon()?) else {
            return Ok(false);
        };
        let runs = self.load_history().await?.runs;
        Ok(runs
            .unpublished
            .map(|it| it.first_end)
            .or(runs.last())
            .is_some_and(|end| view.due_at(end) <= horizon.seconds()))
    }

    /// Extends the table's [`RemovedHistory`] by files that are about to be removed.
    async fn note_removal(&mut self, files: &[TableFile]) -> Result<(), Error> {
        let (store, mut removed) = (self.file_store()?, RemovedHistory::NONE);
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
        self.change_history(REMOVED_PROPERTY, move |known| Some(known.unwrap_or(RemovedHistory::NONE).merge(removed)))
            .await
    }

    /// Commits the result of `change`, until `change` leaves the property as it is.
    async fn change_history(
        &mut self,
        property: &str,
        change: impl Fn(Option<RemovedHistory>) -> Option<RemovedHistory> + Send,
    ) -> Result<(), Error> {
        let attempts = self.warehouse.settings().commit_attempts_max;
        for _ in 0..attempts {
            let known = self.history_in(property)?;
            let text = match change(known) {
                changed if changed == known => return Ok(()),
                Some(all) => format!("{} {} {}", all.last_event_us, all.last_expiry_us, all.last_write_us),
                None => RELOADED.to_owned(),
            };
            self.try_set_properties(vec![(property, text)]).await?;
        }
        Err(Error::Busy { attempts })
    }

    /// Makes one attempt to commit a property. The caller finds in the table whether it has succeeded.
    pub(crate) async fn try_set_properties(&mut self, properties: Vec<(&str, String)>) -> Result<(), Error> {
        let mut metadata = self.delta.snapshot()?.metadata().clone();
        for (key, value) in &properties {
            metadata = metadata.add_config_key((*key).to_owned(), value.clone()).map_err(DeltaTableError::from)?;
        }
        let properties = properties.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        self.try_commit_witnessed(vec![Action::Metadata(metadata)], DeltaOperation::SetTableProperties { properties })
            .await
    }

    /// The earliest event time that the retention keeps now.
    fn retention_horizon(&self) -> Result<Option<EventTime>, Error> {
        let retention_us = self.retention()?.and_then(|retention| i64::try_from(retention.as_micros()).ok());
        Ok(retention_us.and_then(|micros| EventTime::from_micros(self.warehouse.runtime().now_micros() - micros).ok()))
    }

    fn expired_files(&self) -> Result<Vec<TableFile>, Error> {
        let Some(horizon) = self.retention_horizon()? else { return Ok(Vec::new()) };
        let first_kept = directory(&self.group, horizon);
        self.files_in(|directory| directory.len() == first_kept.len() && directory < first_kept.as_str())
    }

    /// The files in some time directories. The names of these have a fixed width, so their order is that of their periods.
    fn files_in(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<TableFile>, Error> {
        let mut files = Vec::new();
        for view in self.delta.snapshot()?.log_data().iter() {
            let file = TableFile::of(&view);
            if import_stamp(&view).is_some() || !is_granary_file_path(&self.group, &file.path) {
                let reason = format!("retention waits until file {} of another program is rewritten", file.path);
                return Err(Error::TableMismatch { group: self.group.id, reason });
            }
            if is_wanted(time_directory_of(&self.group, &file.path)) {
                files.push(file);
            }
        }
        Ok(files)
    }
}
