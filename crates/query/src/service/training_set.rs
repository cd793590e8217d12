//! Training sets: point-in-time joins with a spine from SQL, or with one that the client sends.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_auth::Caller;
use granary_catalog::CatalogView;
use granary_proto::convert::kind_of_status;
use granary_proto::v1::training_set_request::Part;
use granary_proto::v1::{
    FeatureSelection, JoinedFeatureGroup, PointInTimeJoinRequest, SaveOptions, TrainingSetOptions, TrainingSetRequest,
};
use granary_types::{Error as Refusal, EventTime};
use tokio::time::timeout;
use tonic::Streaming;

use super::spine_file::{ReceivedRows, SpineFile, decode};
use super::{Inner, Outcome, QueryFuture, ResponseSender};
use crate::Error;
use crate::joins::{Join, JoinedGroup, SpineStream, column_indexes, joined_groups};
use crate::sql::{Cancellation, Session};

/// The longest pause between two messages of a client. Meanwhile its call counts as a running query.
const ROWS_TIMEOUT: Duration = Duration::from_secs(30);

/// A join whose feature groups were found, and may be read.
pub(super) struct PreparedJoin {
    pub(super) method: &'static str,
    pub(super) session: Session,
    /// With the version of the feature service that is used.
    pub(super) options: TrainingSetOptions,
    groups: Vec<JoinedGroup>,
}

/// The rows of a spine.
enum Labels<'a> {
    Streamed(SpineStream<'a>),
    Received(&'a ReceivedRows),
}

impl Inner {
    /// Joins features to the rows of a query.
    pub(super) fn point_in_time_join(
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
            } = request;
            let described = |save: SaveOptions| SaveOptions {
                labels: if save.labels.is_empty() { spine_sql.clone() } else { save.labels },
                ..save
            };
            let save = save.map(described);
            let options = TrainingSetOptions {
                cut_off_column,
                joins,
                only_written_by_cut_off,
                feature_service,
                feature_service_version,
                save,
            };
            let join = self.prepare_join("point_in_time_join", &caller, options, cancellation).await?;
            let mut rows = join.session.run(&spine_sql).await?;
            if join.options.save.is_none() {
                let (schema, batches) = (rows.schema(), rows.err_into().boxed());
                let (cut_off_column, now) = (&join.options.cut_off_column.clone(), self.now()?);
                return self
                    .join(join, Labels::Streamed(SpineStream { schema, batches, cut_off_column, now }), response)
                    .await;
            }
            // The rows are kept, because the query might return others, or another order, the next time.
            let mut file = SpineFile::create(self.engine.temporary_file()?, rows.schema())?;
            while let Some(batch) = rows.try_next().await? {
                file.write(&batch)?;
            }
            self.join_received(join, &file.finish()?, response).await
        })
    }

    /// Receives all rows, joins the features, and returns the rows in the same order.
    pub(super) fn training_set(
        self: Arc<Self>,
        caller: Caller,
        mut messages: Streaming<TrainingSetRequest>,
        cancellation: Cancellation,
        response: ResponseSender,
    ) -> QueryFuture {
        Box::pin(async move {
            let Some(Part::Options(options)) = next_part(&mut messages).await? else {
                return Err(Refusal::invalid("the first message of a training set must have its options").into());
            };
            let join = self.prepare_join("training_set", &caller, options, cancellation).await?;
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
        let version = self.catalog.borrow().version;
        let is_known = |catalog: &CatalogView| {
            let joins = joins_of(caller, catalog, &options);
            joins.is_ok_and(|(_, joins)| joins.iter().all(|join| catalog.group(&join.feature_group).is_some()))
        };
        if !is_known(&self.catalog.borrow()) {
            self.update_catalog(version).await;
        }
        let session = self.session(caller, cancellation)?;
        (options.feature_service_version, options.joins) = joins_of(caller, session.access().visible(), &options)?;
        let groups =
            joined_groups(session.access(), &options.joins, options.only_written_by_cut_off, self.settings.joins_max)?;
        if let Some(save) = &options.save {
            self.check_new_set(save).await?;
        }
        Ok(PreparedJoin { method, session, options, groups })
    }

    pub(super) fn join_received<'a>(
        &'a self,
        join: PreparedJoin,
        labels: &'a ReceivedRows,
        response: ResponseSender,
    ) -> BoxFuture<'a, Result<Outcome, Error>> {
        self.join(join, Labels::Received(labels), response)
    }

    /// Joins feature groups to a spine, and sends each block of rows when it is complete. Saves the set at the end.
    fn join<'a>(
        &'a self,
        PreparedJoin { method, session, options, groups }: PreparedJoin,
        labels: Labels<'a>,
        mut response: ResponseSender,
    ) -> BoxFuture<'a, Result<Outcome, Error>> {
        Box::pin(async move {
            let (spine, received) = match labels {
                Labels::Streamed(spine) => (spine, None),
                Labels::Received(received) => {
                    let (rows, cut_off_column, now) = (received.read()?, &options.cut_off_column, self.now()?);
                    let (schema, batches) = (rows.schema(), stream::iter(rows).err_into().boxed());
                    (SpineStream { schema, batches, cut_off_column, now }, Some(received))
                }
            };
            // The other half is for the query of the spine, and for other queries.
            let (memory, budget_bytes) = (self.engine.reserve_memory(method), self.settings.memory_bytes_max / 2);
            let mut join = Join::open(&session, spine, groups, &self.workers, memory, budget_bytes).await?;
            let new_set = self.new_set(session.access().caller(), &options, &join)?;
            let mut baselines = new_set.as_ref().map(|_| join.baselines()).transpose()?;
            while let Some(block) = join.next_block().await? {
                self.metrics.joined_blocks.with_label_values(&[method]).inc();
                self.metrics.joined_events.with_label_values(&[method]).inc_by(block.events as u64);
                let mut cut_offs = block.cut_offs();
                for batch in block.batches()? {
                    let batch = batch?;
                    let of_batch = cut_offs.split_off(..batch.num_rows()).expect("each row has a cut-off");
                    baselines.iter_mut().try_for_each(|baselines| baselines.push(&batch, of_batch))?;
                    if response.send(&batch).await?.is_err() {
                        return Ok(Outcome::Disconnected);
                    }
                }
            }
            if let Some(((set, labels), baselines)) = new_set.zip(received).zip(baselines) {
                let baselines =
                    self.runtime.blocking(move || baselines.finish()).await.map_err(|_| Error::Panicked)??;
                self.save_set(set.clone(), labels, response.rows).await?;
                self.save_baselines(&set, baselines).await?;
            }
            let finished = response.finish(join.schema()).await?;
            Ok(self.count_response(method, &response, finished))
        })
    }

    pub(super) fn now(&self) -> Result<EventTime, Refusal> {
        EventTime::from_nanos(self.runtime.now_nanos().into())
    }

    async fn receive_spine(
        &self,
        messages: &mut Streaming<TrainingSetRequest>,
        join: &PreparedJoin,
    ) -> Result<ReceivedRows, Error> {
        let mut received: Option<SpineFile> = None;
        while let Some(part) = next_part(messages).await? {
            let Part::Ipc(stream) = part else {
                return Err(Refusal::invalid("only the first message of a training set may have options").into());
            };
            let (schema, batches) = decode(stream, "the spine")?;
            let file = match &mut received {
                Some(file) => file,
                None => {
                    // A missing column is reported before the client has sent all rows.
                    let keys = join.groups.iter().map(|group| group.spec.key_column.as_str());
                    column_indexes("the spine", &schema, keys.chain([join.options.cut_off_column.as_str()]))?;
                    received.insert(SpineFile::create(self.engine.temporary_file()?, Arc::clone(&schema))?)
                }
            };
            file.check_schema(&schema)?;
            for rows in &batches {
                file.write(rows)?;
            }
        }
        let missing = || Refusal::invalid("a training set needs a spine: send an Arrow stream, which may have no rows");
        received.ok_or_else(missing)?.finish()
    }
}

/// The next message of a client that sends the rows of `what`; `None` at the end of the stream.
pub(super) async fn next_message<T>(messages: &mut Streaming<T>, what: &str) -> Result<Option<T>, Refusal> {
    let message = timeout(ROWS_TIMEOUT, messages.message()).await.unwrap_or_else(|_| {
        let message = format!("no rows of {what} arrived for {} s", ROWS_TIMEOUT.as_secs());
        Err(tonic::Status::deadline_exceeded(message))
    });
    message.map_err(|status| Refusal::new(kind_of_status(&status), status.message()))
}

async fn next_part(messages: &mut Streaming<TrainingSetRequest>) -> Result<Option<Part>, Refusal> {
    match next_message(messages, "the training set").await? {
        Some(TrainingSetRequest { part: None }) => Err(Refusal::invalid("a message has either options or rows")),
        message => Ok(message.and_then(|message| message.part)),
    }
}

/// The feature groups to join, from the request or from its feature service, and the version of that service.
fn joins_of(
    caller: &Caller,
    catalog: &CatalogView,
    options: &TrainingSetOptions,
) -> Result<(u32, Vec<JoinedFeatureGroup>), Refusal> {
    let (service, version) = (&options.feature_service, options.feature_service_version);
    match (service.is_empty(), options.joins.is_empty()) {
        (true, _) if version > 0 => Err(Refusal::invalid(format!("version {version} of which feature service?"))),
        (true, _) => Ok((0, options.joins.clone())),
        (false, false) => Err(Refusal::invalid("a training set names a feature service or joins, not both")),
        (false, true) => {
            if !caller.is_unrestricted() {
                // The catalog's message names other services.
                let unknown =
                    |error| Refusal { message: format!("feature service {service:?} does not exist"), ..error };
                catalog.service(service).map_err(unknown)?;
            }
            let (version, selections) = catalog.selections(service, version)?;
            let join = |selection: FeatureSelection| JoinedFeatureGroup {
                feature_group: selection.feature_group,
                spine_key_column: selection.keys,
                feature_names: selection.feature_names,
                ..JoinedFeatureGroup::default()
            };
            Ok((version, selections.into_iter().map(join).collect()))
        }
    }
}
