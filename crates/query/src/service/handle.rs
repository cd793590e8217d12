//! What jobs need from the query service: its threads, memory and temporary files, the history of a group, and the
//! statistics and saved training sets, which must follow a change of a table.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use granary_auth::{Action, Caller};
use granary_offline_store::{Mentions, RunLog};
use granary_runtime::Runtime;
use granary_shard_client::ReplicaClient;
use granary_sql::cancellation::Cancellation;
use granary_sql::refusals::local_times::InputZone;
use granary_statistics::ProfileOptions;
use granary_types::{ApiError, FeatureGroup, FeatureGroupId, StreamId};
use granary_views::{Source, SourceTable};

use super::Inner;
use super::table_history::TableHistory;
use super::training_sets::saved::reads_group;
use crate::joins::{JoinPlan, JoinedGroup, PointInTimeJoinExec, SeenFiles, ViewTable};
use crate::spool::{Spool, SpooledRows, TemporaryFile};
use crate::sql::Session;
use crate::sql::scheduled_runs::{RunQueries, run_log, stored_rows};
use crate::tables::open_tables::Scannable;
use crate::{Error, ObsoleteRows};

/// A handle of a query service for jobs. Its calls take no permit, have no deadline, and check no permission unless they
/// take a caller. All of them return the errors of the object store and of the nodes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct QueryHandle(pub(crate) Arc<Inner>);

impl QueryHandle {
    /// The runtime whose threads are for long computations.
    pub fn runtime(&self) -> Runtime {
        self.0.query_runtime()
    }

    fn trusted_session(&self) -> Result<Session, Error> {
        self.0.session(&Caller::trusted(), Cancellation::default())
    }

    /// Calls the replicas of shards.
    pub fn replicas(&self) -> &ReplicaClient {
        &self.0.trim_points.replicas
    }

    /// Checks that the nodes and the warehouse belong to the cluster of this process's catalog (ID-1).
    pub fn check_cluster(&self) -> Result<(), ApiError> {
        self.0.check_cluster()
    }

    /// Brings this process's catalog up to date.
    pub async fn sync_catalog(&self) -> Result<(), ApiError> {
        self.0.catalog_sync.run(self.0.settings.node_call_timeout).await
    }

    /// Finds a group with all features that it has now, on which the caller may take `action`.
    pub async fn current_group(&self, caller: &Caller, action: Action, name: &str) -> Result<Arc<FeatureGroup>, Error> {
        self.0.current_group(caller, action, name).await
    }

    /// Waits until the table of a group has every event that was acknowledged.
    pub async fn wait_until_flushed(&self, group: FeatureGroupId) -> Result<(), ApiError> {
        self.0.wait_until_flushed(group).await
    }

    /// As [`Self::wait_until_flushed`], and until these events have left the change logs.
    ///
    /// # Errors
    /// The same.
    pub async fn wait_until_trimmed(&self, group: FeatureGroupId) -> Result<(), ApiError> {
        super::offline_wait::check_caught_up(&self.0.offline_waiter.wait_for_trim(group).await?)
    }

    /// The last trimmed event of a group in each stream that has one. The group's table must have reached them.
    pub async fn trimmed_events(&self, group: FeatureGroupId) -> Result<Vec<(StreamId, u64)>, ApiError> {
        self.0.trim_points.current(group).await
    }

    /// Turns an error about a missing file into `Unavailable`, if a vacuum or a purge has deleted the file meanwhile.
    pub fn explain_missing_file(&self, error: ApiError) -> BoxFuture<'_, ApiError> {
        Box::pin(self.0.explain_missing_file(error, "job"))
    }

    /// Opens the newest version of a group's table for a query.
    pub fn history<'a>(&'a self, group: &'a Arc<FeatureGroup>) -> BoxFuture<'a, Result<TableHistory, Error>> {
        Box::pin(async move {
            let session = self.trusted_session()?;
            let Scannable { provider, table } = session.table(group, None).await?;
            Ok(TableHistory { table, group: Arc::clone(group), rows: session.read(provider)? })
        })
    }

    /// Adds to each row some `columns` of the event that stood at its cut-off, as a training set does. The columns may be
    /// those of provenance. The rows have their key in the column of the record identifier feature.
    pub fn join_history<'a>(
        &'a self,
        group: &'a Arc<FeatureGroup>,
        columns: &'a [&'a str],
        (rows, cut_off_column): (&'a SpooledRows, &'a str),
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<RecordBatch, Error>>, Error>> {
        Box::pin(async move {
            let session = self.trusted_session()?;
            let (environment, groups) = (Arc::clone(&self.0.joins), vec![JoinedGroup::of_columns(group, columns)]);
            let plan = JoinPlan::open(environment, session.clone(), "load", groups, cut_off_column.to_owned()).await?;
            let join = PointInTimeJoinExec::of_joined_rows(rows.scan()?, Arc::new(plan))?;
            Ok(session.execute(Arc::new(join))?.err_into().boxed())
        })
    }

    /// The source of a view, for its repair. Keeping it makes the next repair cheaper.
    pub fn view_source(&self, view: Arc<FeatureGroup>) -> Box<dyn Source> {
        Box::new(ViewSource { query: self.clone(), view, seen: Arc::default() })
    }

    /// Opens the inputs of a scheduled view, at their newest versions.
    pub fn run_queries<'a>(&'a self, view: &'a FeatureGroup) -> BoxFuture<'a, Result<RunQueries, Error>> {
        Box::pin(async move { RunQueries::open(self.trusted_session()?, view.as_scheduled()?.clone()).await })
    }

    /// All features of the rows that a scheduled view has for the runs with some ends, including the rows of nulls.
    pub fn rows_of_runs<'a>(
        &'a self,
        view: &'a Arc<FeatureGroup>,
        ends: RangeInclusive<i64>,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<RecordBatch, Error>>, Error>> {
        Box::pin(async move { stored_rows(self.trusted_session()?, view, ends).await })
    }

    /// The runs that a scheduled view has.
    pub fn run_log<'a>(&'a self, view: &'a Arc<FeatureGroup>) -> BoxFuture<'a, Result<RunLog, Error>> {
        Box::pin(async move { run_log(self.trusted_session()?, view).await })
    }

    /// Computes the select list of a query for each of `rows`, in their order.
    pub fn select<'a>(
        &'a self,
        caller: &'a Caller,
        list: &'a str,
        rows: &'a RecordBatch,
        zone: InputZone,
    ) -> BoxFuture<'a, Result<RecordBatch, Error>> {
        Box::pin(async move { self.0.session(caller, Cancellation::default())?.select(list, rows, zone).await })
    }

    /// The memory of all queries and jobs together, in bytes.
    pub fn memory_bytes_max(&self) -> usize {
        self.0.settings.memory_bytes_max
    }

    /// An empty reservation of that memory. `consumer` names it in errors.
    pub fn reserve_memory(&self, consumer: &str) -> MemoryReservation {
        self.0.engine.reserve_memory(consumer)
    }

    /// The most memory that one job may ask for, in bytes.
    pub fn job_memory_bytes_max(&self) -> usize {
        self.0.engine.job_memory.job_bytes_max
    }

    /// Reserves the largest of `sizes`, in bytes, that leaves room for other principals' jobs; `None` if the job has to wait.
    pub fn try_reserve_for_job(&self, caller: &Caller, sizes: &RangeInclusive<usize>) -> Option<MemoryReservation> {
        self.0.engine.job_memory.try_reserve(caller, sizes)
    }

    /// An empty temporary file for rows.
    pub fn spool(&self, schema: SchemaRef) -> Result<Spool, Error> {
        Spool::create(self.0.engine.temporary_file()?, schema)
    }

    /// An empty temporary file for bytes.
    pub fn temporary_file(&self) -> Result<TemporaryFile, Error> {
        TemporaryFile::create(self.0.engine.temporary_file()?)
    }

    /// Makes the nodes forget their samples of a group's served records.
    pub async fn forget_served(&self, group: &FeatureGroup) {
        self.0.profiler.forget_served(group).await;
    }

    /// Brings the stored statistics of a group up to date with its table.
    pub fn update_statistics<'a>(&'a self, group: &'a Arc<FeatureGroup>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.0.profile_of(group, ProfileOptions::default()).await.map(drop) })
    }

    /// What the table of a scheduled view still has of runs that were made again, from an event time on.
    pub fn obsolete_rows<'a>(
        &'a self,
        view: &'a Arc<FeatureGroup>,
        from_us: i64,
    ) -> BoxFuture<'a, Result<ObsoleteRows, Error>> {
        Box::pin(async move {
            ObsoleteRows::find(self.trusted_session()?, view, from_us, self.reserve_memory("replaced rows of a view"))
                .await
        })
    }

    /// Tells the saved training sets which records a table is about to lose, for [`Self::erase_in_sets`].
    pub fn note_erasure<'a>(
        &'a self,
        group: &'a Arc<FeatureGroup>,
        records: &'a [String],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.0.note_erasure(group, records))
    }

    /// The same for the table of a scheduled view.
    pub fn note_obsolete_rows<'a>(
        &'a self,
        view: &'a FeatureGroup,
        rows: &'a ObsoleteRows,
        records: &'a HashSet<&'a str>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.0.note_obsolete_rows(view, rows, records))
    }

    /// Takes all that was noted out of the saved training sets. Returns the names of the sets that are lost by that.
    pub fn erase_in_sets(&self) -> BoxFuture<'_, Result<Vec<String>, Error>> {
        Box::pin(self.0.erase_in_sets())
    }

    /// Takes the rows from the saved training sets that have read a group which is being dropped.
    pub fn lose_sets_of<'a>(&'a self, group: &'a FeatureGroup) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.0.lose_sets_of(group))
    }

    /// Stores the rows of the training sets that version 0.1.0 has saved, and ends when all have their rows.
    pub fn migrate_sets(&self) -> BoxFuture<'static, ()> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.migrate_sets().await })
    }

    /// Erases the queries of the saved training sets that name a record. Returns their number.
    pub fn erase_queries_that_name<'a>(&'a self, mentions: &'a Mentions) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(self.0.erase_queries_of_sets(|set| mentions.are_in(&set.labels)))
    }

    /// Erases the queries of the saved training sets that read a group. Returns their number.
    pub fn erase_queries_that_read<'a>(&'a self, group: &'a FeatureGroup) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(self.0.erase_queries_of_sets(|set| reads_group(set, group.id.0)))
    }
}

struct ViewSource {
    query: QueryHandle,
    view: Arc<FeatureGroup>,
    seen: Arc<SeenFiles>,
}

#[tonic::async_trait]
impl Source for ViewSource {
    async fn wait_until_flushed(&self) -> Result<(), ApiError> {
        self.query.wait_until_flushed(self.view.as_view()?.source).await
    }

    async fn open(&self) -> Result<Box<dyn SourceTable>, ApiError> {
        self.query.check_cluster()?;
        let session = self.query.trusted_session()?;
        Ok(Box::new(ViewTable::open(&self.query.0.joins, session, &self.view, Arc::clone(&self.seen)).await?))
    }
}
