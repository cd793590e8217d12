//! Training sets: point-in-time joins with a spine from SQL, or with one that the client sends.

mod audit;
mod baselines;
mod document;
mod erasure;
mod migration;
mod rewrite;
mod rows;
pub(super) mod saved;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use granary_auth::Caller;
use granary_catalog::CatalogView;
use granary_proto::v1::training_set_request::Part;
use granary_proto::v1::{
    PointInTimeJoinRequest, SaveOptions, SavedTrainingSet, ServiceStatement, TrainingSetOptions, TrainingSetRequest,
};
use granary_runtime::trace;
use granary_sql::cancellation::Cancellation;
use granary_types::ApiError;
use tonic::Streaming;

use self::audit::SetAudit;
use self::rows::RowWriter;
use super::{Inner, Outcome, QueryFuture, ResponseSender};
use crate::Error;
use crate::joins::{
    JoinPlan, JoinedGroup, PointInTimeJoinExec, ResultColumns, Samples, column_indexes, joined_groups, joins_of,
    note_uses, statement_of,
};
use crate::spool::{Spool, SpooledRows, decode, next_message};
use crate::sql::Session;

/// A join whose feature groups were found, and may be read.
pub(super) struct PreparedJoin {
    pub(super) method: &'static str,
    /// For saving the set, which may be after the caller's token has expired.
    caller: Caller,
    pub(super) session: Session,
    /// With the version of the feature service that is used.
    pub(super) options: TrainingSetOptions,
    groups: Vec<JoinedGroup>,
    /// The expressions of the feature service.
    statement: Option<ServiceStatement>,
    /// As in the saved set.
    label_origins: BTreeMap<String, String>,
}

type Batches = BoxStream<'static, Result<RecordBatch, Error>>;

struct RunningJoin {
    plan: Arc<JoinPlan>,
    result: ResultColumns,
    rows: SendableRecordBatchStream,
}

/// A set whose rows are being joined.
struct Saving {
    set: SavedTrainingSet,
    samples: Samples,
    writer: RowWriter,
}

impl Inner {
    /// Joins features to the rows of a query.
    pub(crate) fn point_in_time_join(
        self: Arc<Self>,
        caller: Caller,
        request: PointInTimeJoinRequest,
        cancellation: Cancellation,
        response: ResponseSender,
    ) -> QueryFuture {
        Box::pin(async move {
            let PointInTimeJoinRequest {
                spine_sql,
                cut_off_column,
                joins,
                only_written_by_cut_off,
                feature_service,
                feature_service_version,
                save,
                no_wait,
            } = request;
            let described = |save: SaveOptions| SaveOptions {
                labels: if save.labels.is_empty() { spine_sql.clone() } else { save.labels },
                ..save
            };
            let save = save.map(described);
            let mut options = TrainingSetOptions {
                cut_off_column,
                joins,
                only_written_by_cut_off,
                feature_service,
                feature_service_version,
                save,
                no_wait,
            };
            self.wait_for_join(&caller, &mut options, &spine_sql, &response).await?;
            let join = self.prepare_join("point_in_time_join", &caller, options, cancellation).await?;
            let (spine, label_origins) = join.session.plan_with_origins(&spine_sql).await?;
            let join = PreparedJoin { label_origins, ..join };
            if join.options.save.is_none() {
                return self.join(join, spine, response).await;
            }
            trace::current().step("read the labels");
            // The tables that the query reads are known only after it has run.
            let mut rows = join.session.execute(spine)?;
            let mut file = Spool::create(join.session.temporary_file()?, rows.schema())?;
            while let Some(batch) = rows.try_next().await? {
                file.write(&batch)?;
            }
            self.join(join, file.finish()?.scan()?, response).await
        })
    }

    /// Waits for the tables that a join reads.
    async fn wait_for_join(
        &self,
        caller: &Caller,
        options: &mut TrainingSetOptions,
        spine_sql: &str,
        response: &ResponseSender,
    ) -> Result<(), ApiError> {
        // It is no part of a saved set.
        if std::mem::take(&mut options.no_wait) {
            return Ok(());
        }
        let groups = options.joins.iter().map(|join| join.feature_group.as_str());
        let reads = Vec::from_iter(groups.chain([options.feature_service.as_str(), spine_sql])).join(" ");
        self.offline_waiter.wait_before_query(caller, reads, response.timeout).await
    }

    /// Receives all rows, joins the features, and returns the rows in the same order.
    pub(crate) fn training_set(
        self: Arc<Self>,
        caller: Caller,
        mut messages: Streaming<TrainingSetRequest>,
        cancellation: Cancellation,
        response: ResponseSender,
    ) -> QueryFuture {
        Box::pin(async move {
            let Some(Part::Options(mut options)) = next_part(&mut messages).await? else {
                return Err(ApiError::invalid("the first message of a training set must have its options").into());
            };
            self.wait_for_join(&caller, &mut options, "", &response).await?;
            let join = self.prepare_join("training_set", &caller, options, cancellation).await?;
            trace::current().step("read the labels");
            let labels = self.receive_spine(&mut messages, &join).await?;
            self.join(join, labels.scan()?, response).await
        })
    }

    pub(super) async fn prepare_join(
        &self,
        method: &'static str,
        caller: &Caller,
        mut options: TrainingSetOptions,
        cancellation: Cancellation,
    ) -> Result<PreparedJoin, Error> {
        trace::current().step("plan");
        let version = self.catalog.borrow().version;
        let is_known = |catalog: &CatalogView| {
            let joins = joins_of(caller, catalog, &options);
            joins.is_ok_and(|(_, joins)| {
                joins
                    .iter()
                    .all(|join| catalog.group(&join.feature_group).is_some_and(|it| it.can_serve(&join.feature_names)))
            })
        };
        if !is_known(&self.catalog.borrow()) {
            self.update_catalog(version).await;
        }
        let session = self.session(caller, cancellation)?;
        (options.feature_service_version, options.joins) = joins_of(caller, session.access().visible(), &options)?;
        let groups =
            joined_groups(session.access(), &options.joins, options.only_written_by_cut_off, self.settings.joins_max)?;
        if let Some(save) = &options.save {
            self.check_new_set(caller, save).await?;
        }
        note_uses(&session, &options, &groups);
        let statement = statement_of(session.access().visible(), &options);
        Ok(PreparedJoin {
            method,
            caller: caller.for_job()?,
            session,
            options,
            groups,
            statement,
            label_origins: BTreeMap::new(),
        })
    }

    /// Opens the tables, and starts to join them to a spine.
    async fn start_join(&self, join: PreparedJoin, spine: Arc<dyn ExecutionPlan>) -> Result<RunningJoin, Error> {
        let PreparedJoin { method, session, options, groups, statement, .. } = join;
        let mut plan =
            JoinPlan::open(Arc::clone(&self.joins), session.clone(), method, groups, options.cut_off_column).await?;
        plan.name_features(&spine.schema());
        let plan = Arc::new(plan.with_statement(statement)?);
        let join = Arc::new(PointInTimeJoinExec::of_joined_rows(Arc::clone(&spine), Arc::clone(&plan))?);
        Ok(RunningJoin { result: ResultColumns::of(&plan, &spine.schema())?, rows: session.execute(join)?, plan })
    }

    /// Joins feature groups to a spine, and sends the rows. If the set has a name, stores the rows too.
    fn join(
        &self,
        join: PreparedJoin,
        spine: Arc<dyn ExecutionPlan>,
        mut response: ResponseSender,
    ) -> BoxFuture<'_, Result<Outcome, Error>> {
        Box::pin(async move {
            trace::current().step("open the tables");
            let (method, caller, options, labels) =
                (join.method, join.caller.clone(), join.options.clone(), spine.schema());
            let label_tables = join.session.opened_versions().await;
            let label_origins = join.label_origins.clone().into_iter().collect();
            let RunningJoin { plan, result, mut rows } = self.start_join(join, spine).await?;
            let mut saving = match self.new_set(&caller, &options, &plan, label_tables)? {
                Some(set) => {
                    let set = SavedTrainingSet { label_columns: labels.fields().len() as u32, label_origins, ..set };
                    Some(Saving { samples: Samples::new(plan, &labels)?, writer: self.write_rows(&set)?, set })
                }
                None => None,
            };
            trace::current().step("execute");
            while let Some(joined) = rows.try_next().await? {
                let batch = result.convert(&joined)?;
                if let Some(Saving { samples, writer, .. }) = &mut saving {
                    // Without the defaults, which the nodes' samples of served records lack too.
                    samples.push(&joined)?;
                    writer.write(&batch).await?;
                }
                if response.send(&batch).await?.is_err() {
                    return Ok(Outcome::Disconnected);
                }
            }
            if let Some(saving) = saving {
                trace::current().step("save");
                Box::pin(self.save(&caller, saving, Arc::clone(&result.schema))).await?;
            }
            let finished = response.finish(result.schema).await?;
            Ok(self.count_response(method, &response, finished))
        })
    }

    /// Joins labels as a saved set has done, and checks no permission.
    fn join_again<'a>(
        &'a self,
        set: &'a SavedTrainingSet,
        labels: &'a SpooledRows,
    ) -> BoxFuture<'a, Result<(SchemaRef, Batches), Error>> {
        Box::pin(async move {
            let options = TrainingSetOptions {
                cut_off_column: set.cut_off_column.clone(),
                joins: saved::joins_by_id(&self.catalog.borrow(), set)?,
                only_written_by_cut_off: set.only_written_by_cut_off,
                ..TrainingSetOptions::default()
            };
            let join =
                self.prepare_join("rebuild_training_set", &Caller::trusted(), options, Cancellation::default()).await?;
            let join = PreparedJoin { statement: set.statement.clone(), ..join };
            let RunningJoin { result, rows, .. } = self.start_join(join, labels.scan()?).await?;
            Ok((Arc::clone(&result.schema), rows.map(move |joined| result.convert(&joined?)).boxed()))
        })
    }

    async fn save(
        &self,
        caller: &Caller,
        Saving { set, samples, writer }: Saving,
        schema: SchemaRef,
    ) -> Result<(), Error> {
        let samples = match Box::pin(samples.finish()).await {
            Ok(samples) => samples,
            Err(error) => return Err(Box::pin(self.blame_loss(&set, error)).await),
        };
        let audit = SetAudit::begin(caller, &set, "save");
        let saved = async {
            let set = self.save_set(writer.finish(set, schema).await?).await?;
            self.save_samples(&set, samples).await?;
            self.discard_if_outdated(&set).await
        };
        audit.finish(saved.await)
    }

    async fn receive_spine(
        &self,
        messages: &mut Streaming<TrainingSetRequest>,
        join: &PreparedJoin,
    ) -> Result<SpooledRows, Error> {
        let mut received: Option<Spool> = None;
        while let Some(part) = next_part(messages).await? {
            let Part::Ipc(stream) = part else {
                return Err(ApiError::invalid("only the first message of a training set may have options").into());
            };
            let (schema, batches) = decode(stream, "the spine")?;
            let file = match &mut received {
                Some(file) => file,
                None => {
                    // A missing column is reported before the client has sent all rows.
                    let keys = join.groups.iter().flat_map(|group| group.spec.spine_columns());
                    column_indexes("the spine", &schema, keys.chain([join.options.cut_off_column.as_str()]))?;
                    received.insert(Spool::create(join.session.temporary_file()?, Arc::clone(&schema))?)
                }
            };
            file.check_schema(&schema)?;
            for rows in &batches {
                file.write(rows)?;
            }
        }
        let missing =
            || ApiError::invalid("a training set needs a spine: send an Arrow stream, which may have no rows");
        received.ok_or_else(missing)?.finish()
    }
}

async fn next_part(messages: &mut Streaming<TrainingSetRequest>) -> Result<Option<Part>, ApiError> {
    match next_message(messages, "the training set").await? {
        Some(TrainingSetRequest { part: None }) => Err(ApiError::invalid("a message has either options or rows")),
        message => Ok(message.and_then(|message| message.part)),
    }
}
