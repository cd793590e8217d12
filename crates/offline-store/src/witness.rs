//! Notices a table that was deleted or replaced by a copy, and so lacks a load, an import, an erasure or its retention.
//!
//! No shard knows of these changes. So each of their commits sets an application transaction to the time, and that time is then
//! noted outside of the table: at once in the warehouse, and then in the catalog, which a restore of the warehouse does not
//! take back. A copy that was made before the change has an earlier time, whatever else it has.

use deltalake_core::kernel::{Action, Transaction};
use deltalake_core::protocol::DeltaOperation;
use futures::future::BoxFuture;
use granary_types::{FeatureGroup, TableWitness};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use crate::table::append_operation;
use crate::table::checksum::LOSS_PROPERTY;
use crate::{Error, OfflineTable, Warehouse};

/// The application transaction whose version is the time of the last change, in microseconds since the Unix epoch.
const TRANSACTION: &str = "granary.changedAt";
/// The same for the changes of rows that the load history does not describe.
const ROWS_TRANSACTION: &str = "granary.log.rowsChangedAt";

/// A [`TableWitness`] as an object in the warehouse.
#[derive(Debug, Serialize, Deserialize)]
struct WitnessDocument {
    changed_at_us: i64,
    retention_seconds: u64,
}

impl OfflineTable {
    /// As [`Self::try_commit`], for a change that no shard knows of. The caller has made [`Warehouse::check_witness`].
    pub(crate) async fn try_commit_witnessed(
        &mut self,
        mut actions: Vec<Action>,
        operation: DeltaOperation,
    ) -> Result<(), Error> {
        let previous = self.changed_at_us().await?.max(self.warehouse.recorded_witness(self.group.id).changed_at_us);
        let changed_at_us = self.warehouse.runtime().now_micros().max(previous + 1);
        let is_load = matches!(
            &actions[..],
            [files @ .., Action::Txn(it)]
                if it.app_id == crate::load::history::TRANSACTION && files.iter().all(|it| matches!(it, Action::Add(_)))
        );
        actions.push(Action::Txn(Transaction::new(TRANSACTION, changed_at_us)));
        if !is_load && !matches!(operation, DeltaOperation::SetTableProperties { .. }) {
            actions.push(Action::Txn(Transaction::new(ROWS_TRANSACTION, changed_at_us)));
        }
        self.try_commit(actions, operation).await?;
        if let Err(error) = self.warehouse.put_witness(&self.group, self.witness().await?).await {
            tracing::warn!(%error, table = %self.url(), "note the change outside of the table");
        }
        Ok(())
    }

    /// Makes a witnessed commit at the end of a restore, and returns its witness. The new shards have no trim points
    /// of the old streams, so only this witness tells the table from an older copy.
    ///
    /// # Errors
    /// Those of [`Warehouse::check_witness`], and [`Error::Busy`].
    pub fn witness_restore(&mut self) -> BoxFuture<'_, Result<TableWitness, Error>> {
        Box::pin(async move {
            self.refresh().await?;
            let (attempts, before) = (self.warehouse.settings().commit_attempts_max, self.changed_at_us().await?);
            for _ in 0..attempts {
                self.warehouse.check_witness(&self.group, Some(self)).await?;
                self.try_commit_witnessed(Vec::new(), append_operation()).await?;
                let witness = self.witness().await?;
                if witness.changed_at_us > before {
                    // The commit only warns if this fails.
                    self.warehouse.put_witness(&self.group, witness).await?;
                    return Ok(witness);
                }
            }
            Err(Error::Busy { attempts })
        })
    }

    /// The last change up to the loaded version that no shard knows of.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn witness(&self) -> BoxFuture<'_, Result<TableWitness, Error>> {
        Box::pin(async move {
            let retention_seconds = self.retention()?.unwrap_or_default().as_secs();
            Ok(TableWitness { changed_at_us: self.changed_at_us().await?, retention_seconds })
        })
    }

    /// A number that changes with each load, import, erasure, accepted loss and declared reload,
    /// but not when the retention removes rows.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn fingerprint(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let changed_at_us = self.transaction_version(ROWS_TRANSACTION).await?.unwrap_or(0);
            let reloaded_us = self.reloaded_history()?.map_or(0, |reloaded| reloaded.last_write_us);
            let others =
                changed_at_us.wrapping_add(reloaded_us).cast_unsigned() ^ self.loss_accepted_at_ms()?.unwrap_or(0);
            // The factor keeps any other change from looking like a few loads.
            Ok(others.wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add_signed(self.load_documents().await?))
        })
    }

    /// When a loss of this table's history was last accepted, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn loss_accepted_at_ms(&self) -> Result<Option<u64>, Error> {
        Ok(self.delta.snapshot()?.metadata().configuration().get(LOSS_PROPERTY).and_then(|text| text.parse().ok()))
    }

    /// Sets the retention in the same commit, because the first witnessed commit hides the loss from the next attempt.
    pub(crate) async fn note_accepted_loss(&mut self, retention_seconds: Option<u64>) -> Result<(), Error> {
        let (attempts, now_ms) = (self.warehouse.settings().commit_attempts_max, self.warehouse.runtime().now_millis());
        for _ in 0..attempts {
            let mut properties = vec![(LOSS_PROPERTY, now_ms.to_string())];
            properties.extend(retention_seconds.map(|seconds| (crate::retention::PROPERTY, seconds.to_string())));
            self.try_set_properties(properties).await?;
            if self.loss_accepted_at_ms()? >= Some(now_ms) {
                return Ok(());
            }
        }
        Err(Error::Busy { attempts })
    }

    async fn changed_at_us(&self) -> Result<i64, Error> {
        Ok(self.transaction_version(TRANSACTION).await?.unwrap_or(0))
    }
}

impl Warehouse {
    /// Checks that the newest version of a group's table has all loads, imports and erasures, and its retention, and that no commit
    /// was replaced. `table` may be any version of it.
    ///
    /// # Errors
    /// [`Error::ChangesLost`], [`Error::CommitsReplaced`], [`Error::ObjectStore`], [`Error::Table`].
    pub fn check_witness<'a>(
        &'a self,
        group: &'a FeatureGroup,
        table: Option<&'a OfflineTable>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let stored = self.stored_witness(group).await?;
            if stored.is_none() && table.is_none() {
                self.check_not_emptied().await?;
            }
            let TableWitness { changed_at_us, .. } = self.recorded_witness(group.id).max(stored.unwrap_or_default());
            let is_intact = async |table: &OfflineTable| {
                Ok::<_, Error>(table.changed_at_us().await? >= changed_at_us && !table.has_replaced_commit().await?)
            };
            if let Some(table) = table
                && is_intact(table).await?
            {
                return Ok(());
            }
            match self.existing_table(group).await? {
                Some(newest) if is_intact(&newest).await? => Ok(()),
                Some(newest) if newest.has_replaced_commit().await? => {
                    Err(Error::CommitsReplaced { group: group.name.clone() })
                }
                None if changed_at_us == 0 => Ok(()),
                _ => Err(Error::ChangesLost { group: group.name.clone() }),
            }
        })
    }

    /// The newest version of a group's table, if it passes the checks of [`Self::check_witness`]. Unlike that, it never
    /// changes the table's columns. `known` is a witness from elsewhere.
    ///
    /// # Errors
    /// Those of [`Self::check_witness`].
    pub async fn read_intact_table(
        &self,
        group: &FeatureGroup,
        known: TableWitness,
    ) -> Result<Option<OfflineTable>, Error> {
        // Read before the table, which is then at least as new.
        let witness = self.stored_witness(group).await?.unwrap_or_default().max(known);
        let lost = || Error::ChangesLost { group: group.name.clone() };
        let Some(table) = self.table_of_any_owner(group).await? else {
            return if witness.changed_at_us == 0 { Ok(None) } else { Err(lost()) };
        };
        if table.has_replaced_commit().await? {
            return Err(Error::CommitsReplaced { group: group.name.clone() });
        }
        if table.changed_at_us().await? < witness.changed_at_us { Err(lost()) } else { Ok(Some(table)) }
    }

    /// Records in a group's table that it has lost history, and gives the table its last retention. [`Self::check_witness`] then
    /// accepts the table.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Table`], [`Error::Busy`].
    pub fn accept_lost_changes<'a>(&'a self, group: &'a FeatureGroup) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let witness = self.recorded_witness(group.id).max(self.stored_witness(group).await?.unwrap_or_default());
            let mut table = self.table(group).await?;
            self.forget_imports(group).await?;
            table.note_accepted_loss((witness.changed_at_us > 0).then_some(witness.retention_seconds)).await
        })
    }

    /// For a table that is dropped.
    pub(crate) async fn delete_witness(&self, group: &FeatureGroup) -> Result<(), Error> {
        match self.object_store().delete(&self.witness_path(group)?).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// No table matches a damaged witness.
    async fn stored_witness(&self, group: &FeatureGroup) -> Result<Option<TableWitness>, Error> {
        let json = match self.object_store().get(&self.witness_path(group)?).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found?.bytes().await?,
        };
        let damaged = WitnessDocument { changed_at_us: i64::MAX, retention_seconds: 0 };
        let WitnessDocument { changed_at_us, retention_seconds } = serde_json::from_slice(&json).unwrap_or(damaged);
        Ok(Some(TableWitness { changed_at_us, retention_seconds }))
    }

    async fn put_witness(&self, group: &FeatureGroup, witness: TableWitness) -> Result<(), Error> {
        let TableWitness { changed_at_us, retention_seconds } = witness;
        let json = serde_json::to_vec(&WitnessDocument { changed_at_us, retention_seconds }).expect("it is JSON");
        self.object_store().put(&self.witness_path(group)?, json.into()).await?;
        Ok(())
    }

    fn witness_path(&self, group: &FeatureGroup) -> Result<Path, Error> {
        Ok(self.private_directory()?.join("witnesses").join(format!("{}-{}", group.id, group.created_at_ms)))
    }
}
