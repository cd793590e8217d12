//! The state that all queries share, from which a session for each query is created.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;

use datafusion::execution::cache::cache_manager::CacheManagerConfig;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::memory_pool::{FairSpillPool, MemoryConsumer, MemoryReservation, TrackConsumersPool};
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::execution::session_state::{SessionState, SessionStateBuilder};
use datafusion::prelude::{SessionConfig, SessionContext};
use granary_catalog::CatalogView;
use granary_offline_store::Warehouse;
use granary_runtime::Runtime;
use granary_runtime::SpillDirectory;
use granary_sql::cancellation::{Cancellation, planning};
use granary_sql::limits::values::budget::ValueLimits;
use granary_sql::parser::limits::PlanningMemory;
use granary_sql::rules::cancellable_operators::CancellationRule;
use granary_sql::workarounds::function_aliases;
use granary_sql::{CATALOG, state};
use prometheus::IntGauge;
use tokio::sync::watch;

use super::event_time_order::OrderEventTimes;
use super::footer_cache::FooterCache;
use super::session::{Session, SqlExtension};
use crate::held_bytes::HeldBytes;
use crate::job_memory::JobMemory;
use crate::memory_pool::MeasuredPool;
use crate::tables::WAREHOUSE_URL;
use crate::tables::catalog::GroupCatalog;
use crate::tables::open_tables::{OpenTables, QueryTables};
use crate::temp_files::{TempFile, TempFiles};
use crate::trim_points::TrimPoints;
use crate::trino::{self, TrinoCatalog, TrinoQuery};
use crate::type_erased::TypeErased;
use crate::{Error, GroupAccess, Settings};

/// The name of SageMaker's data catalog, which the AWS SDKs write in queries.
const AWS_CATALOG: &str = "AwsDataCatalog";
/// As many batches of wide rows must fit into a partition's part of the memory.
const BATCHES_PER_PARTITION: usize = 64;
/// How many spilled files a sort merges at a time. Each needs four batches, so this takes a quarter of a partition's part.
/// Without a limit, the partition that merges first takes all memory, and the others fail.
const SPILL_MERGE_FAN_IN: usize = 4;
/// The size of a row with 500 features, or with a few embeddings.
const WIDE_ROW_BYTES: usize = 4 << 10;
/// How many memory consumers are listed in an error about exhausted memory.
const CONSUMERS_LISTED: NonZeroUsize = NonZeroUsize::new(5).expect("not zero");

/// Creates sessions. All sessions share open tables, memory and temporary files.
#[derive(Debug)]
pub(crate) struct Engine {
    tables: Arc<OpenTables>,
    environment: Arc<RuntimeEnv>,
    memory: MeasuredPool,
    pub(crate) job_memory: JobMemory,
    /// Functions and settings. A session is a copy of this state with its own catalog.
    template: TypeErased<Arc<SessionState>>,
    /// The same for Trino's SQL.
    trino_template: TypeErased<Arc<SessionState>>,
    extension: Arc<dyn SqlExtension>,
    runtime: Runtime,
    value_limits: ValueLimits,
    planning: PlanningMemory,
    temp_files: TempFiles,
    _spill_directory: Option<SpillDirectory>,
}

impl Engine {
    /// `memory` shows how much memory queries have reserved.
    pub(crate) fn new(
        runtime: Runtime,
        catalog: watch::Receiver<Arc<CatalogView>>,
        warehouse: Arc<Warehouse>,
        trim_points: Arc<TrimPoints>,
        settings: &Settings,
        memory: IntGauge,
        extension: Arc<dyn SqlExtension>,
    ) -> Result<Self, Error> {
        let spill_directory = spill_directory(settings);
        let temp_files = temp_files(settings, catalog, spill_directory.as_ref())?;
        let pool = TrackConsumersPool::new(FairSpillPool::new(settings.memory_bytes_max), CONSUMERS_LISTED);
        let memory = MeasuredPool::new(Arc::new(pool), settings.memory.clone(), memory);
        let environment = environment(temp_files.clone(), memory.clone())?;
        let url = ObjectStoreUrl::parse(WAREHOUSE_URL)?;
        // The second replaces DataFusion's own store for local files, which verifies nothing.
        for url in [url.as_ref(), warehouse.root()] {
            environment.register_object_store(url, warehouse.object_store());
        }
        let builder = SessionStateBuilder::new()
            .with_runtime_env(Arc::clone(&environment))
            .with_query_planner(extension.query_planner());
        let value_limits = ValueLimits::of_queries(settings.memory_bytes_max, settings.partitions);
        let template = state::native(builder, config(settings), &value_limits)?;
        let trino_template = state::trino(&template, &value_limits);
        let tables = Arc::new(OpenTables::new(warehouse, trim_points, settings.tables_open_max));
        let [template, trino_template] = [template, trino_template].map(|state| TypeErased::new(Arc::new(state)));
        Ok(Self {
            tables,
            environment,
            job_memory: JobMemory::new(memory.clone(), settings.memory_bytes_max),
            memory,
            template,
            trino_template,
            extension,
            runtime,
            value_limits,
            planning: PlanningMemory::new(settings.memory_bytes_max, settings.memory.limit_bytes()),
            temp_files,
            _spill_directory: spill_directory,
        })
    }

    /// Creates a session for one query over the feature groups that a caller sees.
    pub(crate) fn session(&self, access: GroupAccess, cancellation: Cancellation) -> Session {
        let catalog = Arc::clone(access.visible());
        let tables = Arc::new(QueryTables::new(Arc::clone(&self.tables), access, self.template.clone()));
        let context = self.context(&self.template, tables.access(), cancellation);
        let groups = Arc::new(GroupCatalog::new(catalog, Arc::clone(&tables)));
        // DataFusion converts a name without quotes to lower case.
        for name in [CATALOG.to_owned(), AWS_CATALOG.to_owned(), AWS_CATALOG.to_lowercase()] {
            context.register_catalog(name, Arc::clone(&groups) as _);
        }
        let temp_files = self.temp_files.of(tables.access().caller());
        Session::new(context, tables, Arc::clone(&self.extension), temp_files, self.planning)
    }

    /// Creates a session for one query in Trino's SQL. The caller may not read the tables in `forbidden`.
    pub(crate) fn trino_session(
        &self,
        access: GroupAccess,
        cancellation: Cancellation,
        query: &TrinoQuery,
        forbidden: BTreeSet<(String, String)>,
    ) -> (SessionContext, Arc<QueryTables>) {
        let catalog = Arc::clone(access.visible());
        let state = self.trino_template.clone();
        let tables = Arc::new(QueryTables::new(Arc::clone(&self.tables), access, state));
        tables.prepare_for(&query.sql);
        let views = SessionContext::new_with_state(SessionState::clone(&self.trino_template));
        let mut template = SessionState::clone(&self.trino_template);
        template.config_mut().options_mut().catalog.default_schema = query.database.to_lowercase();
        let context = self.context(&template, tables.access(), cancellation);
        let catalog = TrinoCatalog::new(catalog, Arc::clone(&tables), Arc::clone(&query.tables), forbidden, views);
        context.register_catalog(trino::CATALOG, Arc::new(catalog));
        (context, tables)
    }

    /// Creates a DataFusion session without tables.
    fn context(&self, template: &SessionState, access: &GroupAccess, cancellation: Cancellation) -> SessionContext {
        let mut environment = RuntimeEnv::clone(&self.environment);
        environment.memory_pool = Arc::new(self.memory.of(access.caller()));
        let disk = disk_manager(self.temp_files.of(access.caller())).build();
        environment.disk_manager = Arc::new(disk.expect("a disk manager with a factory creates no directory"));
        let mut rules = template.analyzer().rules.clone();
        rules.insert(0, Arc::new(OrderEventTimes::new(access.visible())));
        let builder = SessionStateBuilder::new_from_existing(template.clone());
        let mut state = planning::with_rules(builder, template, rules, &cancellation)
            .with_catalog_list(Arc::new(datafusion::catalog::MemoryCatalogProviderList::new()))
            .with_physical_optimizer_rule(Arc::new(CancellationRule::new(
                cancellation,
                self.runtime.clone(),
                self.value_limits.clone(),
                Arc::clone(&environment.memory_pool),
            )))
            .with_runtime_env(Arc::new(environment))
            .build();
        function_aliases::restore_names(&mut state, template);
        SessionContext::new_with_state(state)
    }

    /// Creates a temporary file in the space that all queries share. It is removed when it is dropped.
    pub(crate) fn temporary_file(&self) -> Result<TempFile, Error> {
        Ok(self.temp_files.create("run a job")?)
    }

    /// Creates a reservation in the memory that all queries share.
    pub(crate) fn reserve_memory(&self, consumer: &str) -> MemoryReservation {
        MemoryConsumer::new(consumer).register(&self.environment.memory_pool)
    }
}

/// `None` if it cannot be created. Most queries need no temporary file, so the service starts all the same.
fn spill_directory(settings: &Settings) -> Option<SpillDirectory> {
    let parent = settings.spill_dir.clone().unwrap_or_else(std::env::temp_dir);
    let warn = |error: &std::io::Error| {
        tracing::warn!(%error, directory = %parent.display(), "cannot create a directory for temporary files, set TMPDIR");
    };
    SpillDirectory::create(&parent).inspect_err(warn).ok()
}

fn temp_files(
    settings: &Settings,
    catalog: watch::Receiver<Arc<CatalogView>>,
    spill: Option<&SpillDirectory>,
) -> Result<TempFiles, Error> {
    let spill = match spill {
        Some(directory) => DiskManagerMode::Directories(vec![directory.path.clone()]),
        None => DiskManagerMode::OsTmpDirectory,
    };
    let disk = DiskManagerBuilder::default().with_mode(spill).with_max_temp_directory_size(settings.spill_bytes_max);
    Ok(TempFiles {
        disk: Arc::new(disk.build()?),
        always_encrypts: settings.encrypts_spills,
        catalog,
        held: HeldBytes::default(),
    })
}

fn disk_manager(temp_files: TempFiles) -> DiskManagerBuilder {
    DiskManagerBuilder::default()
        .with_temp_file_factory(Arc::new(temp_files))
        .with_max_spill_merge_fan_in(SPILL_MERGE_FAN_IN)
}

/// The limits of memory and temporary files.
fn environment(temp_files: TempFiles, memory: MeasuredPool) -> Result<Arc<RuntimeEnv>, Error> {
    let caches = CacheManagerConfig::default().with_file_metadata_cache(Some(Arc::new(FooterCache::new())));
    let environment = RuntimeEnvBuilder::new()
        .with_cache_manager(caches)
        .with_memory_pool(Arc::new(memory))
        // Users can add and remove files of their tables at any time, so lists of files are not cached.
        .with_object_list_cache_limit(0)
        .with_disk_manager_builder(disk_manager(temp_files));
    Ok(environment.build_arc()?)
}

/// The functions and rules of queries, for scalar expressions outside of a query.
pub(crate) fn expression_state(limits: &ValueLimits) -> Result<SessionState, Error> {
    Ok(state::native(SessionStateBuilder::new(), config(&Settings::default()), limits)?)
}

/// The rows of a batch. Operators need several batches at a time to merge what they spilled, and fail if these do not fit
/// into their part of the memory. With less memory, batches are therefore smaller than DataFusion's 8,192 rows.
fn batch_rows(settings: &Settings) -> usize {
    let batch_bytes = settings.memory_bytes_max / settings.partitions.max(1) / BATCHES_PER_PARTITION;
    (batch_bytes / WIDE_ROW_BYTES).clamp(256, 8_192)
}

fn config(settings: &Settings) -> SessionConfig {
    SessionConfig::new().with_target_partitions(settings.partitions.max(1)).with_batch_size(batch_rows(settings))
}
