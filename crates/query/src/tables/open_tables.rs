//! A cache of open offline tables, and the tables of one query, which stay at one version.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::catalog::TableProvider;
use datafusion::common::SchemaError;
use datafusion::datasource::empty::EmptyTable;
use datafusion::error::DataFusionError;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use futures::future::BoxFuture;
use granary_auth::{Action, HiddenFeatures, Resource};
use granary_catalog::CatalogView;
use granary_offline_store::{AsOf, Markers, OfflineTable, TableVersion, Warehouse, arrow_schema};
use granary_statistics::{StatisticsStore, update_statistics};
use granary_types::{ApiError, ErrorKind, FeatureGroup, FeatureGroupId, FeatureGroupStatus, with_causes};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, MutexGuard as AsyncMutexGuard};

use super::event_table::{EventSource, EventTable, Reading};
use super::file_columns::{FileMetadata, may_use_file_columns};
use super::history_uses::HistoryUses;
use super::imported_rows::{self, Imports};
use super::patches::{PatchedTable, has_patches};
use super::permitted_columns::PermittedColumns;
use super::statistics::StatisticsTable;
use super::table_name::{Content, TableName};
use super::{valid_rows, version_list};
use crate::trim_points::{TrimPoints, check_events};
use crate::type_erased::TypeErased;
use crate::{Error, GroupAccess, authorize_files};

/// The most versions that one query may ask for. Each has its own list of files in memory.
const EARLIER_VERSIONS_MAX: usize = 100;

/// An entry of the cache. It is locked while the newest commits are read, so that concurrent queries share that work.
type Handle = Arc<AsyncMutex<Option<OpenTable>>>;

/// An open table, with the imports of its loaded version.
#[derive(Debug)]
struct OpenTable {
    table: OfflineTable,
    imported: Arc<Imports>,
}

/// A table at one version, ready for scans.
#[derive(Debug, Clone)]
pub(crate) struct Scannable {
    pub(crate) provider: Arc<dyn TableProvider>,
    /// `None` if the provider reads no version of an offline table.
    pub(crate) table: Option<OfflineTable>,
}

/// The open tables, which all queries share.
#[derive(Debug)]
pub(crate) struct OpenTables {
    warehouse: Arc<Warehouse>,
    trim_points: Arc<TrimPoints>,
    open: Mutex<HashMap<FeatureGroupId, Handle>>,
    open_max: usize,
}

impl OpenTables {
    pub(crate) fn new(warehouse: Arc<Warehouse>, trim_points: Arc<TrimPoints>, open_max: usize) -> Self {
        Self { warehouse, trim_points, open: Mutex::new(HashMap::new()), open_max: open_max.max(1) }
    }

    /// The newest version of the group's table, if it exists. Queries create none, because it may have been lost.
    async fn newest_version<'a>(
        &self,
        handle: &'a Handle,
        group: &Arc<FeatureGroup>,
    ) -> Result<AsyncMutexGuard<'a, Option<OpenTable>>, Error> {
        let mut table = handle.lock().await;
        let refreshed = match table.as_mut() {
            Some(table) => table.refresh(group).await,
            None => Ok(()),
        };
        if let Err(error) = refreshed {
            // Log files after the loaded version may have been deleted. Opening the table again starts at a checkpoint.
            tracing::debug!(%error, group = %group.name, "cannot refresh the offline table, opening it again");
            *table = None;
        }
        if table.is_none() {
            *table = match self.warehouse.existing_table(group).await? {
                Some(table) => Some(OpenTable::new(table).await?),
                None => None,
            };
        }
        Ok(table)
    }

    /// A provider for a version of the group's table; by default for the newest.
    async fn provider(
        &self,
        group: &Arc<FeatureGroup>,
        as_of: Option<AsOf>,
        catalog: &CatalogView,
        state: &Arc<SessionState>,
        with_file_columns: bool,
    ) -> Result<Scannable, Error> {
        let (handle, trimmed) = (self.handle(group.id, catalog), self.trim_points.recent(group.id).await);
        let open = self.newest_version(&handle, group).await?;
        let newest = open.as_ref().map(|open| &open.table);
        self.warehouse.check_witness(group, newest).await?;
        check_events(group, newest, &trimmed).await?;
        match (open.as_ref(), as_of) {
            (None, None) => Ok(Scannable { provider: Arc::new(EmptyTable::new(arrow_schema(group))), table: None }),
            (None, Some(as_of)) => Err(no_versions(group, as_of)),
            (Some(newest), None) => newest.provider(state, with_file_columns).await,
            (Some(newest), Some(as_of)) => {
                let newest = newest.table.clone();
                // Other queries need not wait while an earlier version is loaded.
                drop(open);
                let table = newest.as_of(as_of).await.map_err(|error| naming(group, error))?;
                OpenTable::new(table).await?.provider(state, with_file_columns).await
            }
        }
    }

    /// The last versions of the group's table up to `as_of`, the newest first.
    async fn versions(
        &self,
        group: &Arc<FeatureGroup>,
        as_of: Option<AsOf>,
        catalog: &CatalogView,
    ) -> Result<Vec<TableVersion>, Error> {
        let handle = self.handle(group.id, catalog);
        let newest = self.newest_version(&handle, group).await?.as_ref().map(|open| open.table.clone());
        let Some(table) = newest else { return as_of.map_or(Ok(Vec::new()), |as_of| Err(no_versions(group, as_of))) };
        let as_of = as_of.unwrap_or(AsOf::Version(table.version()));
        table.versions(as_of, version_list::VERSIONS_MAX).await.map_err(|error| naming(group, error))
    }

    fn handle(&self, id: FeatureGroupId, catalog: &CatalogView) -> Handle {
        let mut open = self.open.lock();
        if !open.contains_key(&id) && open.len() >= self.open_max {
            let alive = |id: &FeatureGroupId| {
                catalog.group_by_id(*id).is_some_and(|group| group.status == FeatureGroupStatus::Created)
            };
            open.retain(|id, _| alive(id));
            // Removes any entry. Queries that still read from the table have their own provider.
            let any = open.keys().next().copied().filter(|_| open.len() >= self.open_max);
            any.map(|id| open.remove(&id));
        }
        Arc::clone(open.entry(id).or_default())
    }
}

impl OpenTable {
    async fn new(table: OfflineTable) -> Result<Self, Error> {
        Ok(Self { imported: Arc::new(Imports::of(&table).await?), table })
    }

    async fn provider(&self, state: &Arc<SessionState>, with_file_columns: bool) -> Result<Scannable, Error> {
        let files = if with_file_columns { Some(Arc::new(FileMetadata::of(&self.table)?)) } else { None };
        let mut provider = imported_rows::provider(&self.table, &self.imported, files.as_ref(), state, None).await?;
        // An earlier version has the columns of dropped features, perhaps under the names of new features.
        let dropped = self.table.dropped_columns()?;
        if let Some(others) = PermittedColumns::only(&provider, |name| !dropped.contains(name))? {
            provider = Arc::new(others);
        }
        Ok(Scannable { provider, table: Some(self.table.clone()) })
    }

    /// Changes table and imports together, because the query can be cancelled at each step.
    async fn refresh(&mut self, group: &Arc<FeatureGroup>) -> Result<(), Error> {
        let mut table = self.table.clone();
        table.refresh().await?;
        table.evolve_schema(group).await?;
        if table.version() != self.table.version() {
            self.imported = Arc::new(Imports::of(&table).await?);
        }
        self.table = table;
        Ok(())
    }
}

/// The tables of one query. Each stays at the version that it had when the query first used it.
///
/// Every query reads feature groups through [`Self::open_scannable`], which enforces the caller's permissions.
pub(crate) struct QueryTables {
    tables: Arc<OpenTables>,
    access: GroupAccess,
    /// The groups that were opened without some of their columns.
    restricted: Mutex<Vec<(Arc<FeatureGroup>, HiddenFeatures)>>,
    /// Has the scan settings for the providers.
    state: TypeErased<Arc<SessionState>>,
    /// Whether the tables have the hidden columns of [`FileMetadata`].
    with_file_columns: AtomicBool,
    opened: AsyncMutex<Opened>,
    pub(crate) uses: Mutex<HistoryUses>,
}

type Opened = HashMap<TableKey, Scannable>;

type TableFuture<'a> = BoxFuture<'a, Result<Arc<dyn TableProvider>, Error>>;

/// Identifies a table that a query has opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct TableKey {
    group: FeatureGroupId,
    as_of: Option<AsOf>,
    content: Content,
}

impl fmt::Debug for QueryTables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueryTables").field("tables", &self.tables).finish_non_exhaustive()
    }
}

impl QueryTables {
    pub(crate) fn new(tables: Arc<OpenTables>, access: GroupAccess, state: TypeErased<Arc<SessionState>>) -> Self {
        let (restricted, with_file_columns, opened, uses) = Default::default();
        Self { tables, access, restricted, state, with_file_columns, opened, uses }
    }

    pub(crate) fn access(&self) -> &GroupAccess {
        &self.access
    }

    /// Adds the hidden columns if the statement may use them. Must be called before a table is opened.
    pub(crate) fn prepare_for(&self, sql: &str) {
        self.with_file_columns.store(may_use_file_columns(sql), Ordering::Relaxed);
    }

    /// Opens all rows of the group's table, without the features that are hidden from the caller, at the version that `as_of`
    /// selects or the newest. It has the columns that the table had then, and the caller's present permissions apply.
    ///
    /// # Errors
    /// `Forbidden`; `Invalid` for a group without an offline store or a future time; `NotFound` for a version that does not
    /// exist or cannot be read any more; the errors of opening a table.
    pub(crate) fn open_scannable<'a>(
        &'a self,
        group: &'a Arc<FeatureGroup>,
        as_of: Option<AsOf>,
    ) -> BoxFuture<'a, Result<Scannable, Error>> {
        Box::pin(async move {
            let (caller, hidden) = (self.access.caller(), self.authorize(group)?);
            caller.count_query_of(group.id)?;
            let (mut opened, key) =
                (self.opened.lock().await, TableKey { group: group.id, as_of, content: Content::RawRows });
            if let Some(table) = look_up(&opened, key)? {
                return Ok(table);
            }
            let with_file_columns = self.with_file_columns.load(Ordering::Relaxed);
            if with_file_columns {
                authorize_files(caller, group)?;
            }
            let catalog = self.access.visible();
            let mut table = self.tables.provider(group, as_of, catalog, &self.state, with_file_columns).await?;
            if !caller.is_unrestricted()
                && let Some(permitted) = PermittedColumns::of(&table.provider, group, &hidden)?
            {
                table.provider = Arc::new(permitted);
                self.restricted.lock().push((Arc::clone(group), hidden));
            }
            opened.insert(key, table.clone());
            Ok(table)
        })
    }

    /// The groups whose rows the query has opened so far, each with a version of its table.
    pub(crate) async fn opened_versions(&self) -> Vec<(FeatureGroupId, u64)> {
        let opened = self.opened.lock().await;
        opened.iter().filter_map(|(key, opened)| Some((key.group, opened.table.as_ref()?.version()))).collect()
    }

    /// A provider for some files of a table. It checks no permission.
    pub(crate) async fn open_files(
        &self,
        table: &OfflineTable,
        paths: &[String],
    ) -> Result<Arc<dyn TableProvider>, Error> {
        let imported = Arc::new(Imports::of(table).await?);
        imported_rows::provider(table, &imported, None, &self.state, Some(paths)).await
    }

    /// Opens what the suffixes of a name in SQL select: a version of the group's table, the list of its versions, or its
    /// statistics.
    ///
    /// # Errors
    /// Those of [`Self::open_scannable`].
    pub(crate) fn open_named<'a>(&'a self, group: &'a Arc<FeatureGroup>, name: TableName<'_>) -> TableFuture<'a> {
        let TableName { content, as_of, .. } = name;
        if !matches!(content, Content::Versions | Content::Statistics) {
            self.uses.lock().add_table(group, content == Content::RawRows);
        }
        Box::pin(async move {
            match (content, as_of) {
                (Content::Rows, _) => {
                    let (Scannable { provider, table }, markers) = self.open_with_markers(group, as_of).await?;
                    let Some(table) = table else { return Ok(provider) };
                    Ok(valid_rows::provider(provider, group, &markers, table.overdue_until_us()?)?)
                }
                (Content::Events | Content::Latest, _) => {
                    let (events, now_us) =
                        (self.open_events(group, as_of).await?, self.tables.warehouse.runtime().now_micros());
                    let reading = if content == Content::Events { Reading::Events } else { Reading::Latest };
                    Ok(Arc::new(EventTable::new(events, reading, i64::MIN..now_us, None)?) as _)
                }
                (Content::RawRows, _) => Ok(self.open_scannable(group, as_of).await?.provider),
                (Content::Versions, _) => self.open_versions(group, as_of).await,
                (Content::Statistics, None) => self.open_statistics(group).await,
                (Content::Statistics, Some(_)) => {
                    self.authorize(group)?;
                    Err(ApiError::invalid("statistics have no versions").into())
                }
            }
        })
    }

    async fn open_with_markers(
        &self,
        group: &Arc<FeatureGroup>,
        as_of: Option<AsOf>,
    ) -> Result<(Scannable, Vec<Markers>), Error> {
        let all = self.open_scannable(group, as_of).await?;
        let Some(table) = &all.table else { return Ok((all, Vec::new())) };
        let markers = table.markers()?;
        if markers.iter().any(|markers| markers.has_unordered) {
            return Err(naming(group, granary_offline_store::Error::RowsUnordered));
        }
        Ok((all, markers))
    }

    /// Opens a group for [`EventTable`]s.
    ///
    /// # Errors
    /// Those of [`Self::open_scannable`].
    pub(crate) fn open_events<'a>(
        &'a self,
        group: &'a Arc<FeatureGroup>,
        as_of: Option<AsOf>,
    ) -> BoxFuture<'a, Result<Arc<EventSource>, Error>> {
        Box::pin(async move {
            let (Scannable { provider, table }, markers) = self.open_with_markers(group, as_of).await?;
            let overdue_until_us = table.as_ref().map(OfflineTable::overdue_until_us).transpose()?.flatten();
            let rows = valid_rows::events(provider, group, &markers, overdue_until_us)?;
            let mut source = EventSource::new(Arc::clone(group), Arc::clone(&rows));
            source.patched =
                has_patches(&*rows, &markers).then(|| PatchedTable::new(Arc::clone(group), Arc::clone(&rows), rows));
            if let Some(table) = table {
                source.has_imports = !Imports::of(&table).await?.is_empty();
                source.removed = table.removed_history()?;
            }
            Ok(Arc::new(source))
        })
    }

    async fn open_statistics(&self, group: &Arc<FeatureGroup>) -> Result<Arc<dyn TableProvider>, Error> {
        let (hidden, store) = (self.authorize(group)?, StatisticsStore::new(&self.tables.warehouse, group)?);
        if let Some(table) = self.tables.warehouse.existing_table(group).await? {
            update_statistics(&store, table).await?;
        }
        Ok(Arc::new(StatisticsTable::new(store, group, &hidden)))
    }

    async fn open_versions(
        &self,
        group: &Arc<FeatureGroup>,
        as_of: Option<AsOf>,
    ) -> Result<Arc<dyn TableProvider>, Error> {
        self.authorize(group)?;
        let (mut opened, key) =
            (self.opened.lock().await, TableKey { group: group.id, as_of, content: Content::Versions });
        if let Some(table) = look_up(&opened, key)? {
            return Ok(table.provider);
        }
        let table = version_list::provider(&self.tables.versions(group, as_of, self.access.visible()).await?)?;
        opened.insert(key, Scannable { provider: Arc::clone(&table), table: None });
        Ok(table)
    }

    /// Checks that the caller may read the group's history, and that it has one.
    fn authorize(&self, group: &Arc<FeatureGroup>) -> Result<HiddenFeatures, ApiError> {
        let hidden = self.access.caller().authorize_read(Action::ReadHistory, group)?;
        if group.offline.is_none() {
            return Err(ApiError::invalid(format!("feature group {:?} has no offline store to query", group.name)));
        }
        Ok(hidden)
    }

    /// Refuses `EXPLAIN` of a table that was opened without some columns: plans show the sizes and statistics of files.
    pub(crate) fn check_plan(&self, plan: &LogicalPlan) -> Result<(), ApiError> {
        let restricted = self.restricted.lock();
        let (LogicalPlan::Explain(_) | LogicalPlan::Analyze(_), Some((group, _))) = (plan, restricted.first()) else {
            return Ok(());
        };
        let caller = self.access.caller();
        authorize_files(caller, group)?;
        Err(caller.refuse(Action::ReadHistory, Resource::Group(group), "EXPLAIN needs every column of its table"))
    }

    /// Counts what was planned since the last call as the caller's use of the groups.
    pub(crate) fn count_uses(&self) {
        std::mem::take(&mut *self.uses.lock()).count(self.access.caller());
    }

    /// Converts an error about an unknown column to a refusal, if the column is a hidden feature.
    pub(crate) fn explain_error(&self, error: Error) -> Error {
        let Error::Query(cause) = &error else { return error };
        let DataFusionError::SchemaError(cause, _) = cause.find_root() else { return error };
        let SchemaError::FieldNotFound { field, .. } = cause.as_ref() else { return error };
        for (group, hidden) in self.restricted.lock().iter() {
            let named = group.schema.features().iter().find(|feature| feature.name.eq_ignore_ascii_case(&field.name));
            let named = named.map(|feature| feature.ordinal);
            if let Err(refused) = self.access.caller().authorize_features(group, hidden, named) {
                return refused.into();
            }
        }
        error
    }
}

/// The table if the query has opened it already.
///
/// # Errors
/// `Invalid` if it has not, and may not open another version.
fn look_up(opened: &Opened, key: TableKey) -> Result<Option<Scannable>, ApiError> {
    let table = opened.get(&key).cloned();
    let versions = || opened.keys().filter(|key| key.as_of.is_some()).count();
    if table.is_none() && key.as_of.is_some() && versions() >= EARLIER_VERSIONS_MAX {
        return Err(ApiError::invalid(format!("a query names at most {EARLIER_VERSIONS_MAX} versions of tables")));
    }
    Ok(table)
}

fn no_versions(group: &FeatureGroup, as_of: AsOf) -> Error {
    let message = format!("the table has no version yet: {as_of} feature_group={}", group.name);
    ApiError::new(ErrorKind::NotFound, message).into()
}

/// Adds the name of the group to an error, because a query may ask for versions of several tables.
fn naming(group: &FeatureGroup, error: granary_offline_store::Error) -> Error {
    ApiError::new(error.kind(), format!("{} feature_group={}", with_causes(&error), group.name)).into()
}
