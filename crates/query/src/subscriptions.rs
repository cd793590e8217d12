//! `Subscribe`: streams the events of a feature group (`docs/internals/adr/0059-subscriptions.md`).
//!
//! Recent events come from the [change logs](crate::change_logs), and events that are trimmed come from the table. The
//! subscriber keeps its position, so no process keeps anything for a subscriber that is slow or gone.
//!
//! * `position` says which events a subscriber has.
//! * `history` reads the table, which also has the rows of `loads`.

mod history;
mod loads;
mod position;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{RecordBatch, new_null_array};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use futures::future::try_join_all;
use granary_auth::{Action, Caller, Operation, Resource};
use granary_offline_store::arrow_schema;
use granary_proto::convert::status_of;
use granary_proto::internal::RestorePhase;
use granary_proto::v1::subscribe_request::Start;
use granary_proto::v1::{Changes, PrincipalUsage, SubscribeRequest};
use granary_quotas::GroupUse;
use granary_runtime::TaskKind;
use granary_sql::cancellation::Cancellation;
use granary_types::{ApiError, ErrorKind, FeatureGroup, FeatureGroupId, StreamId};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;

use crate::Error;
use crate::change_logs::{Chunk, GroupVersion, Tail};
use crate::permits::Holder;
use crate::service::response_sender::Pieces;
use crate::service::{Inner, Outcome, QueryContext, QueryFuture, ResponseStream, response_queue};
use position::Position;

/// The name of the call in metrics and traces.
pub(crate) const METHOD: &str = "subscribe";
/// The longest time without a message.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// After one shard has responded, the other shards have this long to get into the same message.
const GATHER_TIME: Duration = Duration::from_millis(15);

/// One call of `Subscribe`.
struct Subscription {
    inner: Arc<Inner>,
    caller: Caller,
    cancellation: Cancellation,
    messages: mpsc::Sender<Result<Changes, Status>>,
    group: FeatureGroupId,
    feature_names: Vec<String>,
    /// The change logs of the shards.
    streams: Vec<StreamId>,
    position: Position,
    /// The streams that may still have events from before the call, each with the last such event once that is known.
    behind: HashMap<StreamId, Option<u64>>,
    /// The time of the table's last change, when the subscriber last had all its loads.
    loads_sent_at_us: Option<i64>,
    /// The last message without its rows, and when it was sent.
    last_message: (Changes, Instant),
}

/// What a subscriber may read of its group at one moment.
struct Selection {
    group: Arc<FeatureGroup>,
    schema: SchemaRef,
    /// The ordinals of the features that the request has named, if it has named any.
    named: Option<Vec<u32>>,
    version: GroupVersion,
}

type Reads = mpsc::Sender<Result<Arc<Chunk>, Error>>;

impl Inner {
    /// Starts a subscription, which ends at the latest after `timeout`.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        caller: Caller,
        request: SubscribeRequest,
        timeout: Option<Duration>,
    ) -> Result<ResponseStream<Changes>, ApiError> {
        self.check_cluster()?;
        caller.authorize(Action::RunQuery, Resource::Cluster)?;
        // The stream has the permit, because the connection keeps a message even after the task has ended.
        let permit = self.take_permit(METHOD, &self.subscription_permits, Holder::of(&caller))?;
        let (sender, detector, stream) = response_queue::open(self.settings.messages_waiting_max.max(1), permit);
        let cancellation = Cancellation::default();
        let run = Subscription::run(Arc::clone(self), caller.clone(), cancellation.clone(), sender.clone(), request);
        let run = Box::pin(detector.watch(self.runtime.clone(), self.settings.stall_timeout, run));
        let timeout = timeout.unwrap_or(Duration::MAX);
        let context = QueryContext { method: METHOD, caller, permit: None, timeout, cancellation, sender };
        self.spawn_query(context, run, |error| Err(status_of(&error.into())));
        Ok(stream)
    }
}

impl Subscription {
    fn run(
        inner: Arc<Inner>,
        caller: Caller,
        cancellation: Cancellation,
        messages: mpsc::Sender<Result<Changes, Status>>,
        request: SubscribeRequest,
    ) -> QueryFuture {
        Box::pin(async move {
            let group = inner.current_group(&caller, Action::ReadHistory, &request.feature_group).await?;
            check_has_events(&group)?;
            let catalog = Arc::clone(&inner.catalog.borrow());
            let streams: Vec<_> = catalog.shards().iter().map(|shard| shard.stream).collect();
            let mut subscription = Self {
                last_message: (Changes::default(), inner.runtime.instant()),
                behind: streams.iter().map(|stream| (*stream, None)).collect(),
                position: Position::of(&group, &catalog),
                group: group.id,
                loads_sent_at_us: None,
                feature_names: request.feature_names,
                inner,
                caller,
                cancellation,
                messages,
                streams,
            };
            drop(catalog);
            subscription.start(request.start).await?;
            subscription.follow().await
        })
    }

    /// Sets the position, and sends it.
    async fn start(&mut self, start: Option<Start>) -> Result<(), Error> {
        let mut selection = self.select()?;
        match start {
            Some(Start::Position(text)) => {
                self.position = Position::parse(&text, &selection.group, &self.inner.catalog.borrow())?;
                // So the subscriber sees a change that has happened between two calls.
                selection.version.table_changed_at_us = self.position.table_changed_at_us;
            }
            Some(Start::FromBeginning(true)) => {
                let removed_until_us = self.history_removed_until_us(&selection).await?;
                self.position.start_at_beginning(&self.streams, removed_until_us);
            }
            Some(Start::FromBeginning(false)) | None => {
                let now_us = self.inner.runtime.now_micros();
                let ends = self.streams.iter().map(|stream| self.inner.change_logs.end_of(self.group, *stream));
                let ends = try_join_all(ends.collect::<Vec<_>>()).await?;
                self.position.start_after(self.streams.iter().copied().zip(ends), now_us);
                self.behind.clear();
            }
        }
        if self.position.loads.is_none() {
            self.position.loads = Some(self.end_of_loads(&selection).await?);
        }
        self.position.follow_streams(&self.streams);
        self.send(&selection, &RecordBatch::new_empty(Arc::clone(&selection.schema))).await
    }

    /// Sends events until an error ends the subscription.
    async fn follow(mut self) -> Result<Outcome, Error> {
        self.send_loads().await?;
        // A record's events in a closed stream come before its events in the stream that has followed.
        while self.position.lacks_closed_streams() {
            self.send_history().await?;
        }
        let tails: Vec<_> =
            self.streams.iter().map(|stream| self.inner.change_logs.tail(self.group, *stream)).collect();
        let (reads, mut results) = mpsc::channel(tails.len().max(1));
        tails.iter().for_each(|tail| self.start_read(tail, &reads));
        loop {
            let mut chunks = vec![results.recv().await.expect("this task has a sender")?];
            self.inner.runtime.sleep(GATHER_TIME).await;
            while let Ok(chunk) = results.try_recv() {
                chunks.push(chunk?);
            }
            self.send_loads().await?;
            self.send_chunks(&chunks).await?;
            while chunks.iter().any(|chunk| chunk.trimmed_sequence > self.position.sequence(chunk.stream)) {
                if !self.send_history().await? {
                    let message = "the table lacks events that are trimmed from a change log, see `granary status`";
                    return Err(ApiError::new(ErrorKind::Unavailable, message).into());
                }
            }
            let answered = tails.iter().filter(|tail| chunks.iter().any(|chunk| chunk.stream == tail.stream));
            answered.for_each(|tail| self.start_read(tail, &reads));
        }
    }

    /// A read is a task of its own, because other subscribers may wait for the read while this subscriber does not take its messages.
    fn start_read(&self, tail: &Arc<Tail>, results: &Reads) {
        let (logs, tail, results) = (Arc::clone(&self.inner.change_logs), Arc::clone(tail), results.clone());
        let (after, is_behind) = (self.position.sequence(tail.stream), self.behind.contains_key(&tail.stream));
        let read = async move {
            let chunk = if is_behind { logs.read_now(&tail, after).await } else { logs.read_next(&tail, after).await };
            // Fails if the subscription has ended.
            let _ = results.send(chunk).await;
        };
        self.inner.query_runtime().spawn(TaskKind::Request, "read events", read);
    }

    /// Sends the new events of some chunks. Without events, a message is sent if it has news, or if a heartbeat is due.
    async fn send_chunks(&mut self, chunks: &[Arc<Chunk>]) -> Result<(), Error> {
        let selection = self.select()?;
        let usable = || chunks.iter().filter(|chunk| chunk.version == selection.version);
        let batches = usable().map(|chunk| selection.project(&chunk.rows_after(self.position.sequence(chunk.stream))));
        let rows = concat_batches(&selection.schema, &batches.collect::<Result<Vec<_>, _>>()?)?;
        if rows.num_rows() > 0 {
            self.send(&selection, &rows).await?;
        }
        for chunk in usable() {
            self.position.reach(chunk.stream, chunk.end);
            self.behind.entry(chunk.stream).and_modify(|last| _ = last.get_or_insert(chunk.end.sequence));
        }
        self.behind.retain(|stream, last| last.is_none_or(|last| self.position.sequence(*stream) < last));
        let (last, sent_at) = &self.last_message;
        let has_news = last.is_caught_up != self.behind.is_empty()
            || last.table_changed_at_us != selection.version.table_changed_at_us;
        if has_news || self.inner.runtime.instant() >= *sent_at + HEARTBEAT_INTERVAL {
            self.send(&selection, &rows.slice(0, 0)).await?;
        }
        Ok(())
    }

    /// Sends rows with the selection's schema in one or more messages, and moves the position past the rows.
    async fn send(&mut self, selection: &Selection, rows: &RecordBatch) -> Result<(), Error> {
        self.position.table_changed_at_us = selection.version.table_changed_at_us;
        let mut pieces = Pieces::of(rows, self.inner.settings.message_bytes_max);
        while let Some((piece, ipc)) = pieces.encode_next()? {
            self.position.advance(&piece, &selection.group);
            let (count, bytes) = (piece.num_rows() as u64, ipc.len() as u64);
            let (is_caught_up, table_changed_at_us) = (self.behind.is_empty(), selection.version.table_changed_at_us);
            let news = Changes { is_caught_up, table_changed_at_us, ..Changes::default() };
            if self.messages.send(Ok(Changes { ipc, position: self.position.text(), ..news })).await.is_err() {
                // The subscriber is gone, so this task is about to be cancelled.
                return std::future::pending().await;
            }
            self.last_message = (news, self.inner.runtime.instant());
            self.inner.metrics.rows.with_label_values(&[METHOD]).inc_by(count);
            self.inner.metrics.bytes.with_label_values(&[METHOD]).inc_by(bytes);
            if let Some(meter) = self.caller.usage_meter().filter(|_| count > 0) {
                let used = GroupUse::without_features(self.group, PrincipalUsage::FEED, count);
                meter.count_use(GroupUse { features: selection.named.as_deref(), ..used });
            }
        }
        Ok(())
    }

    /// Checks that the subscription may go on, with the catalog and the policies of this moment.
    fn select(&self) -> Result<Selection, ApiError> {
        self.inner.check_cluster()?;
        let catalog = Arc::clone(&self.inner.catalog.borrow());
        let streams = catalog.shards().iter().map(|shard| shard.stream);
        if catalog.recovery().phase() == RestorePhase::Filling || !streams.eq(self.streams.iter().copied()) {
            return Err(ApiError::new(
                ErrorKind::Unavailable,
                "a restore has replaced shards, subscribe again with the last position",
            ));
        }
        let group = catalog
            .group_by_id(self.group)
            .filter(|group| catalog.group(&group.name).is_some_and(|it| it.id == group.id));
        let group = group.ok_or_else(|| ApiError::new(ErrorKind::NotFound, "the feature group was deleted"))?;
        let hidden = self.caller.authorize_operation(Operation::SQL, Resource::Group(group))?;
        let named = self
            .feature_names
            .iter()
            .map(|name| group.schema.by_name(name).map(|it| it.ordinal).ok_or_else(|| unknown_feature(group, name)));
        let named: HashSet<_> = named.collect::<Result<_, _>>()?;
        self.caller.authorize_features(group, &hidden, named.iter().copied())?;
        let is_selected = |field: &&FieldRef| {
            let is_wanted =
                |ordinal| named.is_empty() || named.contains(&ordinal) || group.is_key_or_event_time(ordinal);
            group.schema.by_name(field.name()).is_none_or(|it| is_wanted(it.ordinal) && !hidden.contains(it.ordinal))
        };
        Ok(Selection {
            schema: Arc::new(Schema::new(
                arrow_schema(group).fields().iter().filter(is_selected).cloned().collect::<Vec<_>>(),
            )),
            named: (!named.is_empty()).then(|| named.iter().map(|ordinal| ordinal.0.into()).collect()),
            version: GroupVersion::of(group, &catalog),
            group: Arc::clone(group),
        })
    }
}

impl Selection {
    /// The selected columns of some events. A feature that a table does not have yet is null.
    fn project(&self, rows: &RecordBatch) -> Result<RecordBatch, Error> {
        if *rows.schema_ref() == self.schema {
            return Ok(rows.clone());
        }
        let column = |field: &FieldRef| match rows.column_by_name(field.name()) {
            Some(column) => cast(column, field.data_type()),
            None => Ok(new_null_array(field.data_type(), rows.num_rows())),
        };
        let columns = self.schema.fields().iter().map(column).collect::<Result<_, _>>()?;
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }
}

fn check_has_events(group: &FeatureGroup) -> Result<(), ApiError> {
    if !group.is_generated() {
        group.check_not_view("subscribed to")?;
    }
    if group.offline.is_none() {
        let message = format!("feature group {:?} has no offline store, so its changes are not logged", group.name);
        return Err(ApiError::invalid(message));
    }
    Ok(())
}

fn unknown_feature(group: &FeatureGroup, name: &str) -> ApiError {
    ApiError::invalid(format!("feature group {:?} has no feature {name:?}", group.name))
}
