//! The session of one query: plans a statement over the feature groups.
//!
//! Only queries are allowed. Statements that create, change, copy or set anything are refused.

mod views;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::{
    CatalogProvider, MemTable, MemoryCatalogProvider, MemorySchemaProvider, SchemaProvider, TableProvider,
};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::dataframe::DataFrame;
use datafusion::error::DataFusionError;
use datafusion::execution::context::QueryPlanner;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream, execute_stream};
use datafusion::prelude::SessionContext;
use datafusion::sql::parser::Statement;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_auth::{Action, Resource};
use granary_offline_store::{AsOf, OfflineTable};
use granary_sql::limits::values::long_calls;
use granary_sql::parser::limits::PlanningMemory;
use granary_sql::refusals::local_times::{self, InputZone};
use granary_sql::refusals::with_names;
use granary_sql::rewrite::nan_texts;
use granary_sql::{CATALOG, SCHEMA, native, workarounds};
use granary_types::{ApiError, ErrorKind, FeatureGroup, FeatureGroupId, suggest};

use super::column_origins::renamed_columns;
use crate::tables::open_tables::{QueryTables, Scannable};
use crate::tables::table_name::TableName;
use crate::tables::time_travel;
use crate::temp_files::{TempFile, TempFiles};
use crate::{Error, GroupAccess};

/// The catalog, the schema and the table that have the rows of [`Session::select`].
const INPUT: &str = "input";

/// The session of one query. A table stays at the version that it had when the query first used it. So the spine and
/// the histories of a join see the same versions.
#[derive(Clone)]
pub(crate) struct Session {
    context: SessionContext,
    tables: Arc<QueryTables>,
    extension: Arc<dyn SqlExtension>,
    temp_files: TempFiles,
    planning: PlanningMemory,
}

/// A part of the SQL dialect that has an operator of its own.
pub(crate) trait SqlExtension: Debug + Send + Sync {
    /// The planner that knows the operator.
    fn query_planner(&self) -> Arc<dyn QueryPlanner + Send + Sync>;

    /// Changes a statement and the state that will plan it. Returns the names of columns that no table of the statement
    /// has, but the operator may add.
    fn prepare<'a>(
        &'a self,
        session: &'a Session,
        state: &'a mut SessionState,
        statement: &'a mut Statement,
    ) -> BoxFuture<'a, Result<Vec<String>, Error>>;
}

impl Session {
    pub(super) fn new(
        context: SessionContext,
        tables: Arc<QueryTables>,
        extension: Arc<dyn SqlExtension>,
        temp_files: TempFiles,
        planning: PlanningMemory,
    ) -> Self {
        Self { context, tables, extension, temp_files, planning }
    }

    pub(crate) fn access(&self) -> &GroupAccess {
        self.tables.access()
    }

    /// Plans a query and starts it.
    pub(crate) async fn run(&self, sql: &str) -> Result<SendableRecordBatchStream, Error> {
        self.execute(self.physical_plan(sql).await?)
    }

    /// Plans a query, and returns the schema that [`Self::run`] would return.
    pub(crate) async fn schema(&self, sql: &str) -> Result<SchemaRef, Error> {
        Ok(self.physical_plan(sql).await?.schema())
    }

    /// Plans a query.
    pub(crate) async fn physical_plan(&self, sql: &str) -> Result<Arc<dyn ExecutionPlan>, Error> {
        Ok(self.physical_plan_with(sql, |_| ()).await?.0)
    }

    /// Plans a query. Also returns, by the name of each column that the query only renames, its name in the table.
    pub(crate) async fn plan_with_origins(
        &self,
        sql: &str,
    ) -> Result<(Arc<dyn ExecutionPlan>, BTreeMap<String, String>), Error> {
        self.physical_plan_with(sql, renamed_columns).await
    }

    async fn physical_plan_with<T: Send>(
        &self,
        sql: &str,
        inspect: fn(&LogicalPlan) -> T,
    ) -> Result<(Arc<dyn ExecutionPlan>, T), Error> {
        // Some unknown columns are only noticed when the plan is optimized.
        let plan = async {
            let query = self.plan(sql).await?;
            let found = inspect(query.logical_plan());
            Ok((query.create_physical_plan().await?, found))
        };
        long_calls::plan(Box::pin(plan)).await.map_err(|error| self.tables.explain_error(error))
    }

    /// Starts a plan.
    pub(crate) fn execute(&self, plan: Arc<dyn ExecutionPlan>) -> Result<SendableRecordBatchStream, Error> {
        self.tables.count_uses();
        Ok(execute_stream(plan, self.context.task_ctx())?)
    }

    /// Computes a select list for each of `rows`, in their order.
    ///
    /// # Errors
    /// Those of a query. `Invalid` if a result depends on more than its own row, or takes a local time as UTC.
    pub(crate) async fn select(self, list: &str, rows: &RecordBatch, zone: InputZone) -> Result<RecordBatch, Error> {
        let (catalog, schema) = (MemoryCatalogProvider::new(), MemorySchemaProvider::new());
        schema
            .register_table(INPUT.to_owned(), Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows.clone()]])?))?;
        catalog.register_schema(INPUT, Arc::new(schema))?;
        self.context.register_catalog(INPUT, Arc::new(catalog));
        // Several partitions would change the order.
        let one_partition = self.context.copied_config().with_target_partitions(1);
        *self.context.state_ref().write().config_mut() = one_partition;
        let sql = format!("SELECT {list}\nFROM {INPUT}.{INPUT}.{INPUT} AS {INPUT}");
        let query = long_calls::plan(Box::pin(self.plan(&sql))).await?;
        let ending = query.logical_plan().apply_with_subqueries(|node| {
            Ok(match node {
                LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) => TreeNodeRecursion::Continue,
                LogicalPlan::TableScan(scan) if scan.table_name.catalog() == Some(INPUT) => TreeNodeRecursion::Continue,
                _ => TreeNodeRecursion::Stop,
            })
        })?;
        if ending == TreeNodeRecursion::Stop {
            let message =
                "an expression sees one row at a time: aggregates, windows, unnest and subqueries are not allowed";
            return Err(ApiError::invalid(message).into());
        }
        local_times::check(&self.context, query.logical_plan(), zone).await?;
        let (state, plan) = query.into_parts();
        let batches = DataFrame::new(state, nan_texts::to_nulls(plan)?).execute_stream();
        let batches = long_calls::plan(Box::pin(batches)).await?;
        let schema = batches.schema();
        Ok(concat_batches(&schema, &batches.try_collect::<Vec<_>>().await?)?)
    }

    async fn plan(&self, sql: &str) -> Result<DataFrame, Error> {
        let _memory = self.planning.reserve(sql, &self.context.runtime_env().memory_pool)?;
        let mut statement = native::parse(sql)?;
        self.tables.uses.lock().add_statement(&mut statement);
        self.tables.prepare_for(sql);
        let mut state = self.context.state();
        time_travel::resolve(&state, &mut statement)?;
        let views = views::expand(self.access().visible(), &mut statement)?;
        workarounds::repair_statement(&mut statement)?;
        with_names::check(&mut statement)?;
        let added_columns = self.extension.prepare(self, &mut state, &mut statement).await?;
        let plan =
            native::plan(&state, statement, &added_columns).await.map_err(|error| self.with_existing_tables(error))?;
        self.tables.check_plan(&plan)?;
        let now = state.execution_props().query_execution_start_time;
        let now_ns = now.and_then(|now| now.timestamp_nanos_opt()).expect("a session's state has its start time");
        for view in &views {
            self.tables.uses.lock().add_table(view, false);
            Box::pin(views::check_history(self, view, now_ns)).await?;
        }
        Ok(self.context.execute_logical_plan(plan).await?)
    }

    /// A copy of the state, for planning a query over other tables.
    pub(super) fn state(&self) -> SessionState {
        self.context.state()
    }

    pub(crate) fn tables(&self) -> &QueryTables {
        &self.tables
    }

    /// Adds the names of existing tables to an error about an unknown table. A caller who could not read a group of
    /// that name is refused, as if it existed.
    fn with_existing_tables(&self, error: DataFusionError) -> DataFusionError {
        let message = error.find_root().strip_backtrace();
        let name = message.split_once(&format!("table '{CATALOG}.{SCHEMA}.")).map(|(_, rest)| rest);
        let Some((name, _)) = name.and_then(|name| name.split_once("' not found")) else { return error };
        let name = TableName::parse(name).base;
        if let Err(refused) = self.access().caller().authorize(Action::ReadHistory, Resource::group_named(name)) {
            return DataFusionError::External(Box::new(refused));
        }
        let schema = self.context.catalog(CATALOG).and_then(|catalog| catalog.schema(SCHEMA));
        let names = schema.map(|schema| schema.table_names()).unwrap_or_default();
        let existing = suggest::existing_names(name, names.iter().map(String::as_str));
        DataFusionError::Plan(format!("table '{name}' not found; {existing}"))
    }

    /// Opens a feature group's table, for queries without SQL.
    pub(crate) async fn table(&self, group: &Arc<FeatureGroup>, as_of: Option<AsOf>) -> Result<Scannable, Error> {
        self.tables.open_scannable(group, as_of).await
    }

    /// The groups whose rows this session has opened so far, each with a version of its table.
    pub(crate) async fn opened_versions(&self) -> Vec<(FeatureGroupId, u64)> {
        self.tables.opened_versions().await
    }

    /// Opens some files of a table that [`Self::table`] has returned, with all their columns.
    pub(crate) async fn files(&self, table: &OfflineTable, paths: &[String]) -> Result<Arc<dyn TableProvider>, Error> {
        self.tables.open_files(table, paths).await
    }

    /// Creates a temporary file in the space that all queries share. It is removed when it is dropped.
    pub(crate) fn temporary_file(&self) -> Result<TempFile, Error> {
        Ok(self.temp_files.create("spill a join")?)
    }

    /// Reserves `bytes` of the memory that all queries share, or down to a sixteenth of that while other queries have
    /// the rest.
    ///
    /// # Errors
    /// `Overloaded`.
    pub(crate) fn reserve_memory(&self, consumer: &str, bytes: usize) -> Result<MemoryReservation, ApiError> {
        let memory = MemoryConsumer::new(consumer).register(&self.context.runtime_env().memory_pool);
        let is_reserved = (0..=4).any(|halvings| memory.try_resize(bytes >> halvings).is_ok());
        let message = || {
            format!("a {consumer} has too little memory, try again when fewer queries run or raise query.memory_limit")
        };
        if is_reserved { Ok(memory) } else { Err(ApiError::new(ErrorKind::Overloaded, message())) }
    }

    /// Creates a query over a table, without SQL.
    pub(crate) fn read(&self, table: Arc<dyn TableProvider>) -> Result<DataFrame, Error> {
        Ok(self.context.read_table(table)?)
    }
}
