//! The Delta table of one feature group: opening, creating, adding columns, reading offsets, and the snapshot for
//! readers.

pub(crate) mod ancestors;
pub(crate) mod checksum;
pub(crate) mod commit;
pub(crate) mod drops;
pub(crate) mod file_stamps;
mod flushes;
pub(crate) mod foreign_commits;
pub(crate) mod log;
pub(crate) mod notes;
mod owner;
pub(crate) mod transactions;

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use arrow::datatypes::SchemaRef;
use deltalake_core::kernel::transaction::{CommitBuilder, CommitProperties, TableReference};
use deltalake_core::kernel::{Action, LogicalFileView, StructField};
use deltalake_core::logstore::{LogStoreRef, ObjectStoreRef};
use deltalake_core::operations::create::CreateBuilder;
use deltalake_core::protocol::{DeltaOperation, SaveMode};
use deltalake_core::{DeltaTable, DeltaTableError};
use futures::future::BoxFuture;
use granary_types::{FeatureGroup, StreamId, WriteStamp};
use object_store::path::Path;
use url::Url;

use crate::file_tags::{FileTags, tag_new_files};
use crate::parquet_file::WrittenFile;
use crate::schema::{arrow_schema, delta_columns, evolved_columns};
use crate::seal::Content;
use crate::table::commit::is_conflict;
use crate::table::drops::Drops;
use crate::table::file_stamps::ImportStamps;
use crate::table::log::LogFile;
use crate::table::owner::owner_properties;
use crate::table::transactions::{TransactionCache, Transactions};
use crate::warehouse::durable_local::sync_directory;
use crate::warehouse::verifying_store::VerifyingStore;
use crate::{Error, OfflineRow, Warehouse, data_skipping, parquet_file};

/// The table property with the id of the feature group that the table belongs to.
pub(crate) const GROUP_PROPERTY: &str = "granary.featureGroupId";

/// One feature group's table at one version, which [`Self::refresh`] updates. Writers and readers keep a handle each:
/// opening reads the log from its last checkpoint, and refreshing reads only new commits. Clones share what was read.
#[derive(Clone)]
pub struct OfflineTable {
    pub(crate) group: Arc<FeatureGroup>,
    pub(crate) delta: DeltaTable,
    pub(crate) warehouse: Warehouse,
    transactions: TransactionCache,
    /// The offsets that were read last, which must not decrease (CP-2).
    read_offsets: HashMap<StreamId, u64>,
    /// The version of the last checkpoint that this handle or a clone of it knows of; 0 for none.
    known_checkpoint: Arc<AtomicU64>,
    /// The file of the newest commit that was read, as it was then. Later versions build on it, so it must not change.
    pub(crate) last_commit: Option<LogFile>,
    /// The transactions after that commit, if it is later than the loaded version ([`Self::follow_flushes`]).
    last_flush: Option<Arc<Transactions>>,
    /// The import stamps of the loaded version, once they were computed.
    pub(crate) import_stamps: Arc<OnceLock<ImportStamps>>,
    /// [`Self::file_store`] of the loaded version, once it was made.
    file_store: Arc<OnceLock<ObjectStoreRef>>,
    /// The latest write stamps of files without tags, from their footers.
    pub(crate) untagged_stamps: Arc<HashMap<Path, WriteStamp>>,
}

impl fmt::Debug for OfflineTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OfflineTable")
            .field("group", &self.group.name)
            .field("url", &self.url().as_str())
            .field("version", &self.delta.version())
            .finish_non_exhaustive()
    }
}

impl Warehouse {
    /// Opens a group's table at its newest version. Creates the table, or adds missing columns, if necessary.
    ///
    /// # Errors
    /// [`Error::NoOfflineStore`], [`Error::Location`], [`Error::TableMismatch`] if the location has the table of
    /// another group, [`Error::NotOwner`], [`Error::TableOfOtherOwner`], [`Error::ForeignCommit`], [`Error::Table`].
    pub fn table<'a>(&'a self, group: &'a FeatureGroup) -> BoxFuture<'a, Result<OfflineTable, Error>> {
        Box::pin(async move { OfflineTable::open(group, self.log_store(group)?, self).await })
    }

    /// Opens a group's table at its newest version, if it exists. Creates nothing. A directory without a log is no
    /// table.
    ///
    /// # Errors
    /// The errors of [`Self::table`].
    pub fn existing_table<'a>(&'a self, group: &'a FeatureGroup) -> BoxFuture<'a, Result<Option<OfflineTable>, Error>> {
        Box::pin(async move { OfflineTable::open_existing(group, self.log_store(group)?, self).await })
    }
}

impl OfflineTable {
    /// Opens or creates the table in `log_store`, and adds the group's columns.
    pub(crate) async fn open(
        group: &FeatureGroup,
        log_store: LogStoreRef,
        warehouse: &Warehouse,
    ) -> Result<Self, Error> {
        if let Some(table) = Self::open_existing(group, log_store.clone(), warehouse).await? {
            return Ok(table);
        }
        let created = create(group, log_store.clone(), warehouse).await;
        // Another process may have created it, or the response may have been lost. What counts is the table that exists
        // now.
        match Self::open_existing(group, log_store, warehouse).await {
            Ok(Some(table)) => Ok(table),
            Ok(None) => Err(created.err().unwrap_or(DeltaTableError::NotATable(group.name.clone()).into())),
            Err(error) => Err(created.err().unwrap_or(error)),
        }
    }

    /// Opens the table in `log_store`, if there is one, and adds the group's columns.
    pub(crate) async fn open_existing(
        group: &FeatureGroup,
        log_store: LogStoreRef,
        warehouse: &Warehouse,
    ) -> Result<Option<Self>, Error> {
        let Some(mut table) = Box::pin(Self::read_existing(group, log_store, warehouse)).await? else {
            return Ok(None);
        };
        table.check_writer().await?;
        table.check_owner()?;
        table.update_columns().await?;
        Ok(Some(table))
    }

    /// The newest version of the table in `log_store`, if there is one. Writes nothing, and does not check the owner.
    pub(crate) async fn read_existing(
        group: &FeatureGroup,
        log_store: LogStoreRef,
        warehouse: &Warehouse,
    ) -> Result<Option<Self>, Error> {
        if !log_store.is_delta_table_location().await? {
            return Ok(None);
        }
        let loaded = match Self::load_newest(group, log_store.clone(), warehouse).await {
            Ok(table) if table.last_commit.is_some() => Ok(table),
            // An erasure may have deleted the log's files while they were read. Its checkpoint is complete by then.
            _ => Self::load_newest(group, log_store.clone(), warehouse).await,
        };
        if loaded.is_err()
            && let Ok(Some(version)) = log::first_gap(&log_store.object_store(None)).await
        {
            return Err(Error::LogGap { location: log_store.root_url().to_string(), version });
        }
        loaded.map(Some)
    }

    pub(crate) async fn load_newest(
        group: &FeatureGroup,
        log_store: LogStoreRef,
        warehouse: &Warehouse,
    ) -> Result<Self, Error> {
        let mut delta = DeltaTable::new(log_store);
        delta.load().await?;
        let table = Self::of_loaded(group, delta, warehouse).await?;
        // They say who has committed the version.
        table.transactions().await?;
        Ok(table)
    }

    /// A handle at the version that `delta` has loaded. Writes nothing, and does not check the owner: an earlier
    /// version may have had another.
    pub(crate) async fn of_loaded(
        group: &FeatureGroup,
        delta: DeltaTable,
        warehouse: &Warehouse,
    ) -> Result<Self, Error> {
        let mut table = Self {
            group: Arc::new(group.clone()),
            delta,
            warehouse: warehouse.clone(),
            transactions: Arc::default(),
            read_offsets: HashMap::new(),
            known_checkpoint: Arc::default(),
            last_commit: None,
            last_flush: None,
            import_stamps: Arc::default(),
            file_store: Arc::default(),
            untagged_stamps: Arc::default(),
        };
        table.last_commit = table.find_commit().await?.0;
        Ok(table)
    }

    /// The feature group as it was when the table was opened, or at the last [`Self::evolve_schema`].
    pub fn group(&self) -> &Arc<FeatureGroup> {
        &self.group
    }

    /// The URL of the table.
    pub fn url(&self) -> &Url {
        self.delta.table_url()
    }

    /// The version that this handle has read.
    pub fn version(&self) -> u64 {
        self.delta.version().unwrap_or_default()
    }

    /// The columns of the rows that this handle writes.
    pub fn schema(&self) -> SchemaRef {
        arrow_schema(&self.group)
    }

    /// The loaded table of delta-rs at [`Self::version`]. Queries need its `table_provider()` and `snapshot()`.
    pub fn delta(&self) -> &DeltaTable {
        &self.delta
    }

    /// The store from which to read the data files of the loaded version, by their paths below the table. It also
    /// verifies the files of other programs, by the checksums in the log.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn file_store(&self) -> Result<ObjectStoreRef, Error> {
        let files = self.delta.snapshot()?.log_data();
        let content = |file: LogicalFileView| {
            let content = Content { size: file.size().cast_unsigned(), crc32: FileTags::of(&file).content_crc32? };
            Some((file.object_store_path(), content))
        };
        let store = self.file_store.get_or_init(|| {
            let (store, seals) = (self.delta.object_store(), self.warehouse.seals.clone());
            Arc::new(VerifyingStore::of_external(store, seals, files.iter().filter_map(content).collect()))
        });
        Ok(Arc::clone(store))
    }

    /// The path and the bytes of each file in [`Self::version`].
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn file_sizes(&self) -> Result<Vec<(String, u64)>, Error> {
        Ok(self.files()?.into_iter().map(|file| (file.path, file.bytes)).collect())
    }

    /// Reads the commits since [`Self::version`]. Makes one request if there are none.
    ///
    /// # Errors
    /// [`Error::Table`]; the handle stays at its version. [`Error::LogReplaced`] if the commits that it read before no
    /// longer exist: the handle is useless then. [`Error::NotOwner`], [`Error::TableOfOtherOwner`], [`Error::ForeignCommit`].
    pub fn refresh(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.warehouse.owner()?;
            let later = self.later_log_files().await?;
            self.load_later(later).await
        })
    }

    /// Loads the newest version, given [`Self::later_log_files`].
    async fn load_later(&mut self, later: Vec<LogFile>) -> Result<(), Error> {
        if !later.is_empty() || self.last_flush.is_some() {
            let loss = self.loss_accepted_at_ms()?;
            if let Err(error) = self.delta.update_incremental(None).await {
                return Err(self.explain_unreadable_log(error.into()).await);
            }
            self.last_flush.take().into_iter().for_each(|followed| self.cache_transactions(followed));
            if self.loss_accepted_at_ms()? != loss {
                // The loss may be that of commits which this handle has read before they were replaced.
                *self = Self::load_newest(&self.group, self.delta.log_store(), &self.warehouse).await?;
            }
            (self.file_store, self.import_stamps) = Default::default();
            let mut listed = later.into_iter().chain(self.last_commit.take());
            self.last_commit = match listed.find(|file| file.is_commit_of(self.version())) {
                Some(commit) => Some(commit),
                None => self.find_commit().await?.0,
            };
        }
        self.check_writer().await?;
        self.check_owner()
    }

    /// Takes a newer version of the group, and adds and removes the columns of the features that were added or dropped since.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::TableMismatch`].
    pub fn evolve_schema<'a>(&'a mut self, group: &'a Arc<FeatureGroup>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let is_newer = group.schema.version > self.group.schema.version;
            if group.schema.version >= self.group.schema.version {
                self.group = group.clone();
            }
            if is_newer && self.last_flush.is_some() {
                self.refresh().await?;
            }
            if is_newer { self.update_columns().await } else { Ok(()) }
        })
    }

    /// The committed offset of each stream in the newest version of the table; 0 for a stream that has none.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::OffsetRetreated`].
    pub fn offsets<'a>(&'a mut self, streams: &'a [StreamId]) -> BoxFuture<'a, Result<HashMap<StreamId, u64>, Error>> {
        Box::pin(async move {
            self.refresh().await?;
            self.loaded_offsets(streams).await
        })
    }

    /// Like [`Self::loaded_offsets`], but the returned offsets survive a power failure, so that the change log may be trimmed
    /// up to them (CL-3). On a local disk, another process's commit can be visible a moment before it is synced.
    ///
    /// # Errors
    /// The errors of [`Self::offsets`], and [`Error::Io`].
    #[expect(clippy::disallowed_methods, reason = "the offline store runs outside of simulated time")]
    pub async fn durable_offsets(&mut self, streams: &[StreamId]) -> Result<HashMap<StreamId, u64>, Error> {
        let offsets = self.loaded_offsets(streams).await?;
        if let Some(directory) = self.warehouse.local_directory(self.url()) {
            let log = directory.join("_delta_log");
            tokio::task::spawn_blocking(move || sync_directory(&log)).await.map_err(|_| Error::TaskDied)??;
        }
        Ok(offsets)
    }

    /// Writes rows into Parquet files, one or more for each directory, by event time. Each is sorted by record
    /// identifier, event time and write stamp. Readers do not see the files before [`Self::append`].
    ///
    /// # Errors
    /// [`Error::CorruptRow`], [`Error::NewerSchema`] if a row was written under a schema that this handle does not have
    /// yet ([`Self::evolve_schema`]), [`Error::ObjectStore`]. Files that were written before the error stay as orphans.
    pub fn write_files(&self, rows: Vec<OfflineRow>) -> BoxFuture<'_, Result<Vec<WrittenFile>, Error>> {
        Box::pin(async move {
            let store = self.delta.object_store();
            parquet_file::write(&self.group, rows, &store, self.warehouse.runtime(), self.warehouse.settings()).await
        })
    }

    /// Removes the columns of dropped features, and adds the columns that the table lacks. Tries again when another commit
    /// comes first.
    async fn update_columns(&mut self) -> Result<(), Error> {
        let attempts = self.warehouse.settings().commit_attempts_max;
        for _ in 0..attempts {
            // A group from before a drop would add the dropped column again. Its handle can still read.
            if self.drops()?.last > self.group.schema.last_drop() {
                return Ok(());
            }
            if self.try_remove_dropped_columns().await? || self.clear_names_of_new_features().await? {
                continue;
            }
            let present: Vec<StructField> = self.delta.snapshot()?.schema().fields().cloned().collect();
            let Some(columns) = evolved_columns(&self.group, &present)? else {
                return Ok(());
            };
            let fields = columns.iter().filter(|column| !present.contains(column)).cloned().collect();
            let drops = self.drops()?.with_columns_of(&self.group);
            self.try_commit_columns(Some(columns), &drops, DeltaOperation::AddColumn { fields }).await?;
        }
        Err(Error::Busy { attempts })
    }

    /// Makes a commit, and then reads the newest version. The caller finds out there whether this commit was made, or
    /// another one came first.
    ///
    /// # Errors
    /// [`Error::Table`]. The commit may have been made nevertheless.
    pub(crate) async fn try_commit(
        &mut self,
        mut actions: Vec<Action>,
        operation: DeltaOperation,
    ) -> Result<(), Error> {
        if actions.iter().any(|action| matches!(action, Action::Add(_))) {
            self.check_knows_drops()?;
        }
        self.check_writer().await?;
        self.warehouse.store_current_catalog().await?;
        tag_new_files(&mut actions, self.version() + 1);
        let accepts_loss = matches!(&operation, DeltaOperation::SetTableProperties { properties } if properties.contains_key(checksum::LOSS_PROPERTY));
        actions.extend(self.checksum_actions(&*self.transactions().await?, accepts_loss));
        match self.commit_on_loaded(commit_properties(), actions, operation).await {
            Err(error) if !is_conflict(&error) => Err(error.into()),
            _ => self.refresh().await,
        }
    }

    /// Makes a commit on the version that this handle has loaded, and on no other. Returns the new version.
    pub(crate) async fn commit_on_loaded(
        &self,
        properties: CommitProperties,
        actions: Vec<Action>,
        operation: DeltaOperation,
    ) -> Result<u64, DeltaTableError> {
        self.check_owner().map_err(|error| DeltaTableError::GenericError { source: error.into() })?;
        let snapshot = self.delta.snapshot()? as &dyn TableReference;
        let commit = CommitBuilder::from(properties).with_actions(actions);
        let prepared = commit.build(Some(snapshot), self.delta.log_store(), operation).into_prepared_commit_future();
        Ok(prepared.await?.await?.version)
    }
}

/// The Delta operation of commits that add files.
pub(crate) fn append_operation() -> DeltaOperation {
    DeltaOperation::Write { mode: SaveMode::Append, partition_by: None, predicate: None }
}

/// Creates a group's table, which is version 0 of it.
async fn create(group: &FeatureGroup, log_store: LogStoreRef, warehouse: &Warehouse) -> Result<(), Error> {
    warehouse.store_current_catalog().await?;
    let (indexed, mut properties) = (data_skipping::indexed_columns(group), owner_properties(group, warehouse)?);
    properties
        .push((data_skipping::PROPERTY.to_owned(), data_skipping::column_list(indexed.iter().map(|(name, _)| *name))));
    properties.extend(Drops::of_new_table(group).to_properties());
    CreateBuilder::new()
        .with_log_store(log_store)
        .with_table_name(group.name.clone())
        .with_columns(delta_columns(group))
        .with_save_mode(SaveMode::Ignore)
        .with_raise_if_key_not_exists(false)
        .with_configuration(properties.into_iter().map(|(key, value)| (key, Some(value))))
        .with_commit_properties(commit_properties())
        .await?;
    Ok(())
}

/// The properties of every commit. [`OfflineTable::checkpoint_if_due`] writes the checkpoints, so that a commit that
/// was made cannot fail for another reason. There are no retries inside a commit either, because they would use a
/// version that was not checked: the same file would be named twice, and the loser of a race to create a table would
/// commit its metadata as version 1.
pub(crate) fn commit_properties() -> CommitProperties {
    CommitProperties::default().with_create_checkpoint(false).with_cleanup_expired_logs(Some(false)).with_max_retries(0)
}
