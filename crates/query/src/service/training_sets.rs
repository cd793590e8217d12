//! Training sets: point-in-time joins with a spine from SQL, or with one that the client sends.

mod audit;
mod baselines;
mod document;
pub(super) mod saved;

use std::sync::Arc;

use datafusion::physical_plan::ExecutionPlan;
use futures::TryStreamExt;
use futures::future::BoxFuture;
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
            let spine = join.session.physical_plan(&spine_sql).await?;
            if join.options.save.is_none() {
                return self.join(join, spine, None, response).await;
            }
            trace::current().step("read the labels");
            // The rows are kept, because the query might return others, or another order, the next time.
            let mut rows = join.session.execute(spine)?;
            let mut file = Spool::create(join.session.temporary_file()?, rows.schema())?;
            while let Some(batch) = rows.try_next().await? {
                file.write(&batch)?;
            }
            self.join_received(join, &file.finish()?, response).await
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
            self.join_received(join, &labels, response).await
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
        Ok(PreparedJoin { method, caller: caller.for_job()?, session, options, groups, statement })
    }

    pub(super) fn join_received<'a>(
        &'a self,
        join: PreparedJoin,
        labels: &'a SpooledRows,
        response: ResponseSender,
    ) -> BoxFuture<'a, Result<Outcome, Error>> {
        Box::pin(async move { self.join(join, labels.scan()?, Some(labels), response).await })
    }

    /// Joins feature groups to a spine, and sends the rows. Saves the set at the end, with the `received` rows of the spine.
    fn join<'a>(
        &'a self,
        PreparedJoin { method, caller, session, options, groups, statement }: PreparedJoin,
        spine: Arc<dyn ExecutionPlan>,
        received: Option<&'a SpooledRows>,
        mut response: ResponseSender,
    ) -> BoxFuture<'a, Result<Outcome, Error>> {
        Box::pin(async move {
            trace::current().step("open the tables");
            let (environment, cut_off_column) = (Arc::clone(&self.joins), options.cut_off_column.clone());
            let label_tables = session.opened_versions().await;
            let mut plan = JoinPlan::open(environment, session.clone(), method, groups, cut_off_column).await?;
            plan.name_features(&spine.schema());
            let plan = Arc::new(plan.with_statement(statement)?);
            let join = Arc::new(PointInTimeJoinExec::of_joined_rows(Arc::clone(&spine), Arc::clone(&plan))?);
            let result = ResultColumns::of(&plan, &spine.schema())?;
            let new_set = self.new_set(&caller, &options, &plan, label_tables)?;
            let mut samples = new_set.as_ref().map(|_| Samples::new(plan, &spine.schema())).transpose()?;
            trace::current().step("execute");
            let mut rows = session.execute(join)?;
            while let Some(batch) = rows.try_next().await? {
                // Without the defaults, which the nodes' samples of served records lack too.
                samples.iter_mut().try_for_each(|samples| samples.push(&batch))?;
                if response.send(&result.convert(&batch)?).await?.is_err() {
                    return Ok(Outcome::Disconnected);
                }
            }
            if let Some(((set, labels), samples)) = new_set.zip(received).zip(samples) {
                trace::current().step("save");
                self.save_with_samples(&caller, set, (labels, response.rows), samples).await?;
            }
            let finished = response.finish(result.schema).await?;
            Ok(self.count_response(method, &response, finished))
        })
    }

    async fn save_with_samples(
        &self,
        caller: &Caller,
        set: SavedTrainingSet,
        (labels, rows): (&SpooledRows, u64),
        samples: Samples,
    ) -> Result<(), Error> {
        let samples = match Box::pin(samples.finish()).await {
            Ok(samples) => samples,
            Err(error) => return Err(Box::pin(self.blame_loss(&set, error)).await),
        };
        let audit = SetAudit::begin(caller, &set, "save", set.pinned);
        let saved = async {
            let set = self.save_set(set, labels, rows).await?;
            self.save_samples(&set, samples).await?;
            self.discard_if_lost(&set).await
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
