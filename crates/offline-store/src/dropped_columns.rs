//! The columns of dropped features (`docs/internals/adr/0043-dropped-features.md`).
//!
//! A drop takes a column out of the table's schema at once, and leaves it in the files. Readers find columns by name. So
//! a new feature gets a column of that name only when no file has the old column, and no writer can add such a file.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use deltalake_core::DeltaTableError;
use deltalake_core::kernel::{Action, MetadataExt, StructField, StructType};
use deltalake_core::protocol::DeltaOperation;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::{Feature, FeatureGroup};

use crate::parquet_reader::open_committed;
use crate::table::drops::Drops;
use crate::table_file::TableFile;
use crate::{Error, OfflineTable, OptimizePlan, OptimizeSummary};

/// The number of footers that are read at the same time.
const FOOTERS_IN_FLIGHT: usize = 16;

impl OfflineTable {
    pub(crate) fn drops(&self) -> Result<Drops, Error> {
        Ok(Drops::of_properties(self.delta.snapshot()?.metadata().configuration()))
    }

    /// The columns of the loaded version that have values of dropped features: the version is from before the drop, or
    /// another program has added the column again. A new feature may have such a name. If the table has a drop that this
    /// handle's group lacks, all columns with reused names count, because the group may mean their earlier features.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn dropped_columns(&self) -> Result<BTreeSet<String>, Error> {
        let (drops, schema) = (self.drops()?, self.delta.snapshot()?.schema());
        let unknown = drops.reused.iter().filter(|_| drops.last > self.group.schema.last_drop());
        let dropped = self.group.schema.dropped().iter();
        let old = dropped.filter(|it| it.version > drops.last || !drops.reused.contains(&it.feature.name));
        Ok(old.map(|it| &it.feature.name).chain(unknown).filter(|name| schema.field(name).is_some()).cloned().collect())
    }

    /// Refuses to go on with a group from before a drop: its files would bring the dropped column back.
    pub(crate) fn check_knows_drops(&self) -> Result<(), Error> {
        if self.drops()?.last <= self.group.schema.last_drop() {
            return Ok(());
        }
        Err(Error::FeatureDropped { group: self.group.name.clone() })
    }

    /// Tries a commit that takes the [`Self::dropped_columns`] out of the schema. Returns false if none is necessary.
    pub(crate) async fn try_remove_dropped_columns(&mut self) -> Result<bool, Error> {
        let (mut drops, dropped, last) = (self.drops()?, self.dropped_columns()?, self.group.schema.last_drop());
        if dropped.is_empty() && drops.last == last {
            return Ok(false);
        }
        let mut columns: Vec<StructField> = self.delta.snapshot()?.schema().fields().cloned().collect();
        columns.retain(|column| !dropped.contains(column.name()));
        drops.last = last;
        drops.reused.retain(|name| !dropped.contains(name));
        drops.uncleared.extend(dropped);
        let operation = DeltaOperation::SetTableProperties { properties: drops.to_properties() };
        self.try_commit_columns(Some(columns), &drops, operation).await.map(|()| true)
    }

    /// Tries a commit of these properties, and perhaps of another schema.
    pub(crate) async fn try_commit_columns(
        &mut self,
        columns: Option<Vec<StructField>>,
        drops: &Drops,
        operation: DeltaOperation,
    ) -> Result<(), Error> {
        let mut metadata = self.delta.snapshot()?.metadata().clone();
        if let Some(columns) = columns {
            let schema = StructType::try_new(columns)
                .map_err(|error| Error::TableMismatch { group: self.group.id, reason: error.to_string() })?;
            metadata = metadata.with_schema(&schema).map_err(DeltaTableError::from)?;
        }
        for (key, value) in drops.to_properties() {
            metadata = metadata.add_config_key(key, value).map_err(DeltaTableError::from)?;
        }
        self.try_commit(vec![Action::Metadata(metadata)], operation).await
    }

    /// Clears the dropped columns if a feature waits for the name of one of them, and returns whether it has. The catalog
    /// keeps that rare: another program has added the column again, or the table was restored from an older copy.
    pub(crate) async fn clear_names_of_new_features(&mut self) -> Result<bool, Error> {
        let uncleared = self.drops()?.uncleared;
        let waits = |feature: &&Feature| uncleared.iter().any(|old| old.eq_ignore_ascii_case(&feature.name));
        let waiting: Vec<_> = self.group.schema.features().iter().filter(waits).map(|it| it.ordinal).collect();
        if waiting.is_empty() {
            return Ok(false);
        }
        // With the new features, a rewrite would copy the old values into their columns.
        let schema = self.group.schema.without(&waiting, false).expect("the key is never dropped, so it is left");
        let mut writer = self.clone();
        writer.group = Arc::new(FeatureGroup { schema, ..FeatureGroup::clone(&self.group) });
        writer.clear_dropped_columns(&|_| true).await?;
        self.refresh().await.map(|()| true)
    }

    /// The columns that a rewrite of the loaded version's files leaves out.
    pub(crate) fn obsolete_columns(&self) -> Result<BTreeSet<String>, Error> {
        let (mut obsolete, schema) = (self.drops()?.uncleared, self.delta.snapshot()?.schema());
        obsolete.retain(|name| schema.field(name).is_none());
        Ok(obsolete)
    }

    /// Plans the rewrite of the files that have a column of a dropped feature. Reads the footers of all files that are not
    /// `clean`, if there can be such a file, and adds the files without such a column to `clean`.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`], [`Error::Parquet`].
    pub fn plan_clearing<'a>(&'a self, clean: &'a mut HashSet<String>) -> BoxFuture<'a, Result<OptimizePlan, Error>> {
        Box::pin(async move {
            let (store, obsolete, mut files) = (&self.file_store()?, &self.obsolete_columns()?, self.files()?);
            files.retain(|file| !obsolete.is_empty() && !clean.contains(&file.path));
            let judge = |file: TableFile| async move {
                // A file that is missing makes its rewrite fail.
                let is_affected = open_committed(store, &file.location).await?.is_none_or(|(_, footer)| {
                    footer.schema().fields().iter().any(|field| obsolete.contains(field.name()))
                });
                Ok::<_, Error>((file, is_affected))
            };
            let reads: Vec<_> = files.into_iter().map(judge).collect();
            let judged: Vec<_> = stream::iter(reads).buffered(FOOTERS_IN_FLIGHT).try_collect().await?;
            clean.extend(judged.iter().filter(|(_, is_affected)| !is_affected).map(|(file, _)| file.path.clone()));
            self.plan_rewrite(
                judged.into_iter().filter_map(|(file, is_affected)| is_affected.then_some(file)).collect(),
            )
        })
    }

    /// Rewrites files until none has a column of a dropped feature, and records that in the table. `progress` is as for
    /// [`Self::optimize`]; if it stops the rewrite, nothing is recorded.
    ///
    /// # Errors
    /// Those of [`Self::optimize`].
    pub fn clear_dropped_columns<'a>(
        &'a mut self,
        progress: &'a (dyn Fn(usize) -> bool + Sync),
    ) -> BoxFuture<'a, Result<OptimizeSummary, Error>> {
        Box::pin(async move {
            let (attempts, mut total) = (self.warehouse.settings().commit_attempts_max, OptimizeSummary::default());
            let (mut clean, mut checked_for) = (HashSet::new(), BTreeSet::new());
            for _ in 0..attempts {
                let (obsolete, mut drops) = (self.obsolete_columns()?, self.drops()?);
                if obsolete.is_empty() || !progress(0) {
                    return Ok(total);
                }
                if std::mem::replace(&mut checked_for, obsolete) != checked_for {
                    clean.clear();
                }
                let plan = self.plan_clearing(&mut clean).await?;
                if plan.small_files() == 0 {
                    drops.uncleared.retain(|name| !checked_for.contains(name));
                    let operation = DeltaOperation::SetTableProperties { properties: drops.to_properties() };
                    self.try_commit_columns(None, &drops, operation).await?;
                } else {
                    let summary = self.optimize(&plan, progress).await?;
                    total.removed_files += summary.removed_files;
                    total.added_files += summary.added_files;
                }
            }
            Err(Error::Busy { attempts })
        })
    }
}
