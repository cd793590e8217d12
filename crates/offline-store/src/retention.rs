//! Retention by event time: removes whole time directories from a table once their period is old enough.
//!
//! Single files are never removed, because one that stays could have an older version of a record than one that goes,
//! and joins would then return it.

use std::time::Duration;

use deltalake_core::DeltaTableError;
use deltalake_core::kernel::{Action, MetadataExt};
use deltalake_core::protocol::DeltaOperation;
use futures::future::BoxFuture;
use granary_types::EventTime;

use crate::parquet_file::directory;
use crate::rewrite::replacement::Replacement;
use crate::table::file_tags::import_stamp;
use crate::table::layout::{is_granary_file_path, time_directory_of};
use crate::table_file::TableFile;
use crate::{Error, OfflineTable, RewriteScope};

/// The table property with the retention in seconds. Without it, or with 0, rows stay forever.
const PROPERTY: &str = "granary.retentionSeconds";

impl OfflineTable {
    /// For how long after their event time rows stay; `None` for forever.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn retention(&self) -> Result<Option<Duration>, Error> {
        let seconds =
            self.delta.snapshot()?.metadata().configuration().get(PROPERTY).and_then(|text| text.parse().ok());
        Ok(seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs))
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
                let (key, value) = (PROPERTY.to_owned(), retention.as_secs().to_string());
                let metadata = self.delta.snapshot()?.metadata().clone().add_config_key(key.clone(), value.clone());
                let action = Action::Metadata(metadata.map_err(DeltaTableError::from)?);
                self.try_commit(vec![action], DeltaOperation::SetTableProperties { properties: [(key, value)].into() })
                    .await?;
            }
            Err(Error::Busy { attempts })
        })
    }

    /// Removes the directories whose period ended longer ago than the retention, in one commit, and returns the number of
    /// their files. Files of other programs are rewritten first, because they may span any period.
    ///
    /// # Errors
    /// Those of [`Self::rewrite`]; [`Error::TableMismatch`] if a file cannot be assigned to a directory.
    pub fn apply_retention(&mut self) -> BoxFuture<'_, Result<usize, Error>> {
        Box::pin(async move {
            if self.retention()?.is_none() {
                return Ok(0);
            }
            let imported = self.plan_rewrite(RewriteScope::ImportedFiles)?;
            self.rewrite(&imported, &|_| ()).await?;
            let old = self.expired_files()?;
            if old.is_empty() {
                return Ok(0);
            }
            let (written_at_ms, version) = (self.warehouse.runtime().now_millis(), self.version());
            let removal = Replacement { old, new: Vec::new(), written_at_ms, version };
            Ok(self.commit_replacements(vec![removal]).await?.iter().map(|removed| removed.old.len()).sum())
        })
    }

    fn expired_files(&self) -> Result<Vec<TableFile>, Error> {
        let retention_us = self.retention()?.and_then(|retention| i64::try_from(retention.as_micros()).ok());
        let horizon = retention_us.map(|micros| EventTime::from_micros(self.warehouse.runtime().now_micros() - micros));
        let Some(Ok(horizon)) = horizon else { return Ok(Vec::new()) };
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
