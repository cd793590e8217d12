//! Reads records by key: groups the keys by node and sends one request to each node, which also projects the
//! features.

pub(crate) mod computed;
pub(crate) mod features;
mod key_names;
pub(crate) mod list;
pub(crate) mod online_state;
pub(crate) mod record;
mod response_size;
pub(crate) mod served_version;
pub(crate) mod tensor;
mod views;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use granary_auth::{Action, Caller, HiddenFeatures};
use granary_placement::slot_of;
use granary_proto::internal::RowStatus as Status;
use granary_proto::internal::{Projection, RecordKey, RowResult};
use granary_proto::v1::PrincipalUsage;
use granary_quotas::{GroupUse, Rate};
use granary_shard_client::{Deadline, ReplicaCallError, ShardCallError, TIMED_OUT};
use granary_types::identifier::canonical_key;
use granary_types::{
    ClusterId, Epoch, Error, ErrorKind, FeatureGroup, FeatureOrdinal, FeatureType, RecordIdentifier, ShardId, Slot,
};

use self::response_size::ResponseSize;
use self::views::{CutOff, ViewReader};
use crate::access::refuse_if_all_forbidden;
use crate::admission::Turn;
use crate::attempts::Attempts;
use crate::batching::merged_reads::{AppliedRow, KeysToRead, ShardKey};
use crate::batching::read_batcher::ReadResult;
use crate::destination::Destination;
use crate::leader_check::LogicalTime;
use crate::metrics::Metrics;
use crate::write::outcome::WRONG_SHARD;
use crate::{Consistency, OnlineRecord, Router, ServedVersion, Session};

/// The latency of reads with at most so many keys shows whether the router is overloaded.
const SMALL_READ_KEYS_MAX: usize = 100;
/// The cell of a view is read as a whole. If it has hidden windows, its size counts as the next power of two, and at least as
/// this many bytes. The exact size would reveal the length of a hidden value.
const HIDDEN_CELL_BYTES_MIN: usize = 4 << 10;

/// Reads one record.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GetCommand {
    /// The name of the feature group.
    pub group: String,
    /// The text of the record identifier feature.
    pub identifier: String,
    /// The features to read; empty for all.
    pub features: Vec<String>,
    /// The consistency level.
    pub consistency: Consistency,
    /// The caller's timeout, if it is shorter than the router's deadline.
    pub timeout: Option<Duration>,
}

/// The records of one group in a batch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BatchKeys {
    /// The name of the feature group.
    pub group: String,
    /// The texts of the record identifier feature.
    pub identifiers: Vec<String>,
    /// The features to read; empty for all.
    pub features: Vec<String>,
}

/// Reads many records of any groups.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BatchGetCommand {
    /// The records to read.
    pub keys: Vec<BatchKeys>,
    /// The consistency level, which holds for each key separately.
    pub consistency: Consistency,
    /// The caller's timeout, if it is shorter than the router's deadline.
    pub timeout: Option<Duration>,
}

/// A record that was found.
#[derive(Debug, Clone, PartialEq)]
pub struct BatchRecord {
    /// Index of its entry in [`BatchGetCommand::keys`].
    pub entry: usize,
    /// Index of its identifier in that entry.
    pub identifier: usize,
    /// The record.
    pub record: OnlineRecord,
}

/// A key that could not be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchFailure {
    /// Index of its entry in [`BatchGetCommand::keys`].
    pub entry: usize,
    /// Index of its identifier in that entry.
    pub identifier: usize,
    /// The reason.
    pub error: Error,
}

/// The response to a batch read. A key in neither list has no record.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct BatchGetResponse {
    /// In order of the keys.
    pub records: Vec<BatchRecord>,
    /// In order of the keys.
    pub failures: Vec<BatchFailure>,
}

impl Router {
    /// Reads one record; `None` if it does not exist, is deleted or has expired.
    ///
    /// # Errors
    /// `NotFound` for an unknown group; `Invalid` for an unknown feature or a group without online store;
    /// `Overloaded`; `Unavailable` if no replica answered in time.
    pub async fn get(&self, command: GetCommand) -> Result<Option<OnlineRecord>, Error> {
        let timer = self.time_request("get_record", command.timeout);
        let GetCommand { group, identifier, features, consistency, timeout } = command;
        let keys = vec![BatchKeys { group, identifiers: vec![identifier], features }];
        let response = self.read(Action::GetRecord, BatchGetCommand { keys, consistency, timeout }).await;
        let result = response.and_then(|mut response| match response.failures.pop() {
            Some(failure) => Err(failure.error),
            None => Ok(response.records.pop().map(|found| found.record)),
        });
        timer.observe(&result);
        result
    }

    /// Reads many records. Each key succeeds or fails independently, and a batch is not a consistent snapshot.
    ///
    /// # Errors
    /// `Invalid` for no keys or too many, and for a response that is too large; `Overloaded`.
    pub async fn batch_get(&self, command: BatchGetCommand) -> Result<BatchGetResponse, Error> {
        let timer = self.time_request("batch_get_record", command.timeout);
        let result = self.read(Action::BatchGetRecord, command).await;
        let errors = result.iter().flat_map(|response| &response.failures).map(|failure| &failure.error);
        timer.observe_keys(&result, errors);
        result
    }

    async fn read(&self, action: Action, command: BatchGetCommand) -> Result<BatchGetResponse, Error> {
        let count = command.keys.iter().map(|entry| entry.identifiers.len()).sum();
        let _admitted = (self.context.admit_keys(count)?, self.admit_reader(count)?);
        let mut batch = BatchRead::of_batch(self, action, &command).await?;
        batch.run_metered(self, command.timeout).await?;
        batch.count_uses(self, None);
        let response = batch.into_response(self.context.runtime.now_nanos(), &self.context.metrics);
        refuse_if_all_forbidden(count, response.failures.iter().map(|failure| &failure.error))?;
        Ok(response)
    }
}

/// The features to read from a group.
#[derive(Debug, Clone)]
pub(crate) struct GroupProjection {
    pub(crate) group: Arc<FeatureGroup>,
    /// `None` for all features.
    pub(crate) projection: Option<Arc<Projection>>,
    /// The features that the caller has named, which may be fewer or more than the shards are asked for.
    pub(crate) named: Option<Arc<Projection>>,
}

impl GroupProjection {
    /// For a read of all features: leaves out the hidden features, so that not even their size reaches the router.
    fn select_visible(&mut self, hidden: &HiddenFeatures) {
        if hidden.is_empty() {
            return;
        }
        // Never empty, which would mean all: the record identifier cannot be hidden.
        let visible = self.group.schema.features().iter().filter(|feature| !hidden.contains(feature.ordinal));
        self.projection = Some(Arc::new(Projection { ordinals: visible.map(|it| it.ordinal.0.into()).collect() }));
    }
}

/// A record to read: its identifier as it is stored, and its slot.
#[derive(Debug, Clone)]
pub(crate) struct RequestedKey {
    record: Bytes,
    slot: Slot,
}

impl RequestedKey {
    /// Converts keys to the identifiers of a group, if that is known. `Invalid` for a key that is empty or too long, or has
    /// the wrong number of parts. A key that is no number stays as it is, and so finds no numeric identifier.
    pub(crate) fn all(texts: &[String], group: Option<&FeatureGroup>) -> impl Iterator<Item = Result<Self, Error>> {
        let kind = group.map_or(FeatureType::String, |group| group.record_identifier_feature().kind);
        let composite = group.filter(|group| !group.key_parts.is_empty());
        // All identifiers share one allocation, because they are cloned and dropped several times.
        let all = Bytes::from(texts.concat());
        let mut end = 0;
        texts.iter().map(move |text| {
            let start = end;
            end += text.len();
            RecordIdentifier::check(text.as_bytes())?;
            let record = match (composite, canonical_key(kind, text)) {
                (Some(group), _) => group.canonical_composite_key(text)?.into(),
                (None, Some(Cow::Owned(canonical))) => canonical.into(),
                (None, Some(Cow::Borrowed(_)) | None) => all.slice(start..end),
            };
            Ok(Self { slot: slot_of(&record), record })
        })
    }
}

/// The result of a key: a row with the status `FOUND` or `NOT_FOUND`, or why it could not be read.
pub(crate) type KeyResult = Result<RowResult, Error>;

/// The state of one key of a batch.
struct KeyState {
    entry: usize,
    identifier: usize,
    record: Bytes,
    slot: Slot,
    /// Set when a replica has answered.
    found: Option<RowResult>,
    /// Why the last attempt failed.
    error: Option<Error>,
}

/// Whether a feature is hidden from a caller who reads a group by key.
fn hides_features(caller: &Caller, group: &Arc<FeatureGroup>) -> bool {
    let hidden = |action| caller.may_read(action, group).ok().flatten();
    hidden(Action::GetRecord).or_else(|| hidden(Action::BatchGetRecord)).is_none_or(|hidden| !hidden.is_empty())
}

/// Why keys are read again.
struct RetryCause {
    reason: &'static str,
    /// A slot that the called shard does not own at this epoch.
    stale: Option<(Slot, Epoch)>,
}

/// A batch of reads in progress.
pub(crate) struct BatchRead {
    consistency: Consistency,
    /// `None` for an invalid entry, whose keys are not read.
    entries: Vec<Option<GroupProjection>>,
    /// For a read of features, the [`RecordKey::reader`] and the look-back in seconds of each entry.
    pub(crate) readers: Vec<(u32, u64)>,
    keys: Vec<KeyState>,
    /// The indexes of the keys that have no result yet.
    pending: Vec<usize>,
    /// The most keys in one request. It is lowered after a response was too large.
    request_keys_max: usize,
    /// What the response takes besides the rows; `None` if the rows are not read for a response.
    response_size: Option<ResponseSize>,
    /// What the shards had applied when they answered.
    pub(crate) session: Session,
}

impl BatchRead {
    /// Creates a batch without keys.
    pub(crate) fn new(router: &Router, consistency: Consistency) -> Self {
        Self {
            consistency,
            entries: Vec::new(),
            readers: Vec::new(),
            keys: Vec::new(),
            pending: Vec::new(),
            request_keys_max: router.context.settings.read_request_keys_max.max(1),
            response_size: None,
            session: Session::default(),
        }
    }

    /// Validates each entry. The keys of an invalid entry get its error and are not read.
    async fn of_batch(router: &Router, action: Action, command: &BatchGetCommand) -> Result<Self, Error> {
        let (mut batch, mut size) = (Self::new(router, command.consistency.clone()), ResponseSize::default());
        for (entry, keys) in command.keys.iter().enumerate() {
            let resolve = |group, hidden| resolve_projection(&router.caller, group, &hidden, &keys.features);
            let projection = router.resolve(action, &keys.group, resolve).await;
            let error = projection.as_ref().err().cloned();
            if let Some(error) = &error {
                // The message quotes names from the request, which may have any length.
                size.copies += error.message.len() * keys.identifiers.len();
                router.reserve_response(size, 0)?;
            }
            let group = projection.as_ref().ok().map(|it| Arc::clone(&it.group));
            batch.add_entry(projection.ok());
            batch.reserve(keys.identifiers.len());
            for (index, key) in RequestedKey::all(&keys.identifiers, group.as_deref()).enumerate() {
                batch.add(entry, index, error.clone().map_or(key, Err));
            }
        }
        Ok(Self { response_size: Some(size), ..batch })
    }

    /// Adds the next entry; `None` for an invalid one.
    pub(crate) fn add_entry(&mut self, entry: Option<GroupProjection>) {
        self.entries.push(entry);
    }

    /// Reserves memory for `count` more keys.
    pub(crate) fn reserve(&mut self, count: usize) {
        self.keys.reserve(count);
        self.pending.reserve(count);
    }

    /// Adds a key of an entry that was added before, or the reason why it cannot be read.
    pub(crate) fn add(&mut self, entry: usize, identifier: usize, key: Result<RequestedKey, Error>) {
        let (key, error) = match key {
            Ok(key) => {
                self.pending.push(self.keys.len());
                (key, None)
            }
            Err(error) => (RequestedKey { record: Bytes::new(), slot: slot_of(&[]) }, Some(error)),
        };
        let RequestedKey { record, slot } = key;
        self.keys.push(KeyState { entry, identifier, record, slot, found: None, error });
    }

    /// Adds a null key, which has no record.
    pub(crate) fn add_null(&mut self, entry: usize, identifier: usize) {
        self.keys.push(KeyState { entry, identifier, record: Bytes::new(), slot: Slot(0), found: None, error: None });
    }

    /// As [`Self::run`], under the quotas of the groups. The principal has admitted the keys.
    ///
    /// # Errors
    /// Throttled as a whole if the quota of any group is used up; those of [`Self::run`].
    pub(crate) async fn run_metered(&mut self, router: &Router, timeout: Option<Duration>) -> Result<(), Error> {
        let began = router.context.runtime.instant();
        let meter_of = |keys: &[KeyState]| router.caller.group_meter(self.entries[keys[0].entry].as_ref()?.group.id);
        // The meter of each entry that has a quota, with the range of its keys.
        let (mut groups, mut start) = (Vec::new(), 0);
        for keys in self.keys.chunk_by(|one, other| one.entry == other.entry) {
            groups.extend(meter_of(keys).map(|meter| (meter, start..start + keys.len())));
            start += keys.len();
        }
        router.admit_to_groups(Rate::Reads, self.keys.len(), groups.iter().map(|(meter, _)| meter), began)?;
        groups.iter().for_each(|(meter, keys)| meter.charge_for(router.payer(), Rate::Reads, keys.len(), 0, began));
        let result = self.run(router, timeout).await;
        let Some(principal) = router.caller.meter() else { return result };
        let now = router.context.runtime.instant();
        principal.charge(Rate::Reads, 0, self.row_bytes(router, &self.keys), now);
        for (meter, keys) in groups {
            meter.charge_for(router.payer(), Rate::Reads, 0, self.row_bytes(router, &self.keys[keys]), now);
        }
        // A read that has failed says nothing about the load.
        if self.keys.len() <= SMALL_READ_KEYS_MAX && self.keys.iter().any(|key| key.found.is_some()) {
            router.context.shedder.observe_read(began, now);
        }
        result
    }

    /// Counts the keys that a shard has answered as the caller's use of their groups.
    pub(crate) fn count_uses(&self, router: &Router, service: Option<&ServedVersion>) {
        let Some(meter) = router.caller.usage_meter() else { return };
        let service = service.map(|it| (it.service().name.as_str(), it.version().version));
        for keys in self.keys.chunk_by(|one, other| one.entry == other.entry) {
            let (entry, count) = (keys[0].entry, keys.iter().filter(|key| key.found.is_some()).count() as u64);
            if let (Some(GroupProjection { group, named, .. }), 1..) = (&self.entries[entry], count) {
                let features = named.as_ref().map(|it| it.ordinals.as_slice());
                meter.count_use(GroupUse { group: group.id, kind: PrincipalUsage::READ, service, count, features });
            }
        }
    }

    /// The bytes of the rows that were found, as quotas and limits count them.
    fn row_bytes(&self, router: &Router, keys: &[KeyState]) -> usize {
        let mut bytes = 0;
        for keys in keys.chunk_by(|one, other| one.entry == other.entry) {
            let Some(GroupProjection { group, .. }) = &self.entries[keys[0].entry] else { continue };
            let lengths = keys.iter().flat_map(|key| &key.found).map(|found| found.row.len());
            bytes += if group.view.is_some() && hides_features(&router.caller, group) {
                lengths.map(|length| length.next_power_of_two().max(HIDDEN_CELL_BYTES_MIN)).sum::<usize>()
            } else {
                lengths.sum()
            };
        }
        bytes
    }

    /// Calls the shards until every key has a result or the deadline passes. If too many reads are slow, the
    /// keys without a result are refused earlier.
    ///
    /// # Errors
    /// `Overloaded` if the read gets no turn; those of [`Router::reserve_response`].
    pub(crate) async fn run(&mut self, router: &Router, timeout: Option<Duration>) -> Result<(), Error> {
        if let Err(error) = self.consistency.check_cluster(router) {
            self.pending.drain(..).for_each(|key| self.keys[key].error = Some(error.clone()));
            return Ok(());
        }
        let (context, count) = (&router.context, self.keys.len());
        let deadline = context.deadline(timeout);
        let time = deadline.0.saturating_duration_since(context.runtime.instant());
        let turn = context.admission.wait_for_turn(count, time).await?;
        if let Some(result) = context.limit_slow_read(count, pin!(self.run_with_retries(router, turn, deadline))).await
        {
            return result;
        }
        let full = Error::new(ErrorKind::Overloaded, "too many slow reads are in flight in the router");
        // An invalid key keeps its own error.
        let is_temporary = |error: &Error| error.kind == ErrorKind::Unavailable;
        for key in &mut self.keys {
            if key.found.is_none() && key.error.as_ref().is_none_or(is_temporary) {
                key.error = Some(full.clone());
            }
        }
        Ok(())
    }

    /// Repeats attempts until every key has a result or the deadline passes.
    async fn run_with_retries(&mut self, router: &Router, turn: Turn, deadline: Deadline) -> Result<(), Error> {
        let context = &router.context;
        let mut attempts = Attempts::new(&context.settings);
        let mut first_turn = Some(turn);
        while !self.pending.is_empty() {
            let retry = self.attempt_reads(router, first_turn.take(), deadline).await;
            if let Some(size) = self.response_size {
                router.reserve_response(size, self.row_bytes(router, &self.keys))?;
            }
            let Some(retry) = retry else { continue };
            let Some(pause) = attempts.next_pause(&context.runtime, deadline) else { break };
            context.metrics.retries.with_label_values(&["read", retry.reason]).inc();
            context.wait_before_retry(pause, retry.stale, retry.reason == TIMED_OUT, deadline).await;
        }
        Ok(())
    }

    /// Reads every pending key once: from nodes in the first attempt, which has the `turn`, and else from each shard. `None` if no key is left, or the next attempt
    /// may begin at once.
    async fn attempt_reads(&mut self, router: &Router, turn: Option<Turn>, deadline: Deadline) -> Option<RetryCause> {
        let mut retry = None;
        let routed = self.route(router, turn.is_some(), &mut retry);
        let by_destination = routed.chunk_by(|one, other| one.destination == other.destination);
        let requests: Vec<_> = by_destination.flat_map(|keys| keys.chunks(self.request_keys_max)).collect();
        let fan_out = router.context.settings.read_fan_out_max.max(1);
        // A request that waits for its turn would bring its votes too late.
        let began = (self.consistency == Consistency::Linearizable && requests.len() <= fan_out)
            .then(|| by_shard(&routed).map(|keys| (keys[0].destination, keys[0].shard)))
            .map(|shards| router.context.leader_check.begin_read(shards));
        let responses = match requests[..] {
            // Nearly every small read. It does not need the cost of concurrent calls.
            [only] => self.read_keys(router, only, turn.unwrap_or_default(), began, deadline).await,
            _ => {
                let turns = std::iter::repeat_n(turn.unwrap_or_default(), requests.len());
                let reads =
                    requests.iter().zip(turns).map(|(keys, turn)| self.read_keys(router, keys, turn, began, deadline));
                let reads: Vec<_> = reads.collect();
                Box::pin(stream::iter(reads).buffer_unordered(fan_out).concat()).await
            }
        };
        let cluster = router.context.catalog.borrow().cluster;
        for (keys, result) in responses {
            match result {
                Ok(rows) => self.record_rows(cluster, keys, rows, &mut retry),
                Err(failed) => self.record_failure(keys, failed, &mut retry),
            }
        }
        retry
    }

    /// Takes the pending keys, and returns them sorted by destination and shard.
    fn route(&mut self, router: &Router, by_node: bool, retry: &mut Option<RetryCause>) -> Vec<RoutedKey> {
        let (view, pending) = (router.context.view(), std::mem::take(&mut self.pending));
        // The indexes of a session from before a restore mean nothing in the new shards.
        if matches!(&self.consistency, Consistency::Session(session) if session.is_current(&view) == Ok(false)) {
            self.consistency = Consistency::Linearizable;
        }
        let mut routed = Vec::with_capacity(pending.len());
        for index in pending {
            if let Some((shard, epoch)) = view.shard_of(self.keys[index].slot) {
                routed.push(RoutedKey { destination: Destination::Shard(shard), shard, index, epoch });
            } else {
                self.keys[index].error = Some(Error::new(ErrorKind::Unavailable, "the catalog has no shards yet"));
                self.pending.push(index);
                *retry = Some(RetryCause { reason: "no_route", stale: None });
            }
        }
        routed.sort_unstable_by_key(|key| (key.shard, key.index));
        if by_node {
            let shards = by_shard(&routed).map(|keys| keys[0].shard);
            let nodes = router.context.replicas.choose_nodes(&view, self.consistency.policy(), shards);
            for (keys, node) in routed.chunk_by_mut(|one, other| one.shard == other.shard).zip(nodes) {
                keys.iter_mut().for_each(|key| key.destination = node.map_or(key.destination, Destination::Node));
            }
            routed.sort_by_key(|key| key.destination);
        }
        routed
    }

    /// Reads keys with the same destination, and then reads from each shard for which a node has not answered.
    async fn read_keys<'k>(
        &self,
        router: &Router,
        keys: &'k [RoutedKey],
        mut turn: Turn,
        began: Option<LogicalTime>,
        deadline: Deadline,
    ) -> Vec<(&'k [RoutedKey], ReadResult)> {
        let read = async |destination, keys: &'k [RoutedKey], began| {
            let read = KeysToRead { keys: keys.iter().map(|key| self.shard_key(key)).collect(), began };
            (keys, router.read_batched(destination, &self.consistency, read, deadline).await)
        };
        // A shard that is read on its own may have no leader, and must not hold up other reads.
        if let Destination::Shard(_) = keys[0].destination {
            turn = Turn::default();
        }
        let first = turn.during(read(keys[0].destination, keys, began)).await;
        let (mut repeated, mut start) = (Vec::new(), 0);
        for of_shard in by_shard(keys) {
            if first.1.as_ref().is_ok_and(|rows| rows[start].is_none()) {
                repeated.push(Box::pin(read(Destination::Shard(of_shard[0].shard), of_shard, None)));
            }
            start += of_shard.len();
        }
        let mut responses = vec![first];
        if !repeated.is_empty() {
            let fan_out = router.context.settings.read_fan_out_max.max(1);
            responses.extend(stream::iter(repeated).buffer_unordered(fan_out).collect::<Vec<_>>().await);
        }
        responses
    }

    fn shard_key(&self, routed: &RoutedKey) -> ShardKey {
        let key = &self.keys[routed.index];
        let entry = self.entries[key.entry].as_ref().expect("keys of an invalid entry are not read");
        let (reader, look_back_seconds) = self.readers.get(key.entry).copied().unwrap_or_default();
        let key = RecordKey {
            slot: u32::from(key.slot.0),
            epoch: routed.epoch.0,
            feature_group: entry.group.id.0,
            record: key.record.clone(),
            look_back_seconds,
            reader,
            repeats: 0,
            is_view: entry.group.view.is_some(),
        };
        ShardKey { shard: routed.shard, key, projection: entry.projection.clone() }
    }

    fn record_rows(
        &mut self,
        cluster: ClusterId,
        requested: &[RoutedKey],
        rows: Vec<Option<AppliedRow>>,
        retry: &mut Option<RetryCause>,
    ) {
        let mut observed = None;
        for (RoutedKey { shard, index, epoch, .. }, row) in requested.iter().zip(rows) {
            let Some(AppliedRow { row, applied_index }) = row else { continue };
            if observed.replace((shard, applied_index)) != Some((shard, applied_index)) {
                self.session.observe(cluster, *shard, applied_index);
            }
            let key = &mut self.keys[*index];
            match row.status() {
                Status::Found | Status::NotFound => {
                    key.error = None;
                    key.found = Some(row);
                }
                Status::WrongShard => {
                    let message = "the shard does not own the record's slot";
                    key.error = Some(Error::new(ErrorKind::Unavailable, message));
                    self.pending.push(*index);
                    *retry = Some(RetryCause { reason: WRONG_SHARD, stale: Some((key.slot, *epoch)) });
                }
                Status::Deferred => {
                    key.error = Some(Error::new(ErrorKind::Unavailable, "the large records were not all read in time"));
                    self.pending.push(*index);
                }
                Status::ViewNotReady => {
                    key.error = self.entries[key.entry].as_ref().map(|entry| views::not_ready(&entry.group))
                }
                Status::Corrupt => {
                    key.error = Some(Error::new(ErrorKind::Corrupt, "the stored record fails its checksum"));
                }
            }
        }
    }

    fn record_failure(&mut self, requested: &[RoutedKey], failed: ShardCallError, retry: &mut Option<RetryCause>) {
        let too_large = failed.error == ReplicaCallError::TooLarge && requested.len() > 1;
        let reason = failed.error.reason();
        let is_final = failed.error.is_final() && !too_large;
        let mut error = failed.error.into_error();
        if error.kind == ErrorKind::Unknown {
            // A read changes nothing, so its outcome is never unknown.
            error.kind = ErrorKind::Unavailable;
        }
        for RoutedKey { index, .. } in requested {
            self.keys[*index].error = Some(error.clone());
            if !is_final {
                self.pending.push(*index);
            }
        }
        if too_large {
            self.request_keys_max = (requested.len() / 4).max(1);
        } else if !is_final {
            *retry = Some(RetryCause { reason, stale: None });
        }
    }

    /// The result of each key, in the order in which they were added, with its entry, its index there, and its record
    /// identifier. The "row" of a view's entity is its cell.
    pub(crate) fn results(self) -> impl Iterator<Item = (usize, usize, Bytes, KeyResult)> {
        self.keys.into_iter().map(|key| {
            let not_found = || RowResult::of(Status::NotFound);
            let result = key.error.map_or_else(|| Ok(key.found.unwrap_or_else(not_found)), Err);
            (key.entry, key.identifier, key.record, result)
        })
    }

    /// Decodes the rows that were found and drops records that have expired.
    fn into_response(mut self, now_nanos: u64, metrics: &Metrics) -> BatchGetResponse {
        let entries = std::mem::take(&mut self.entries);
        let reader = |(index, entry): (usize, &Option<GroupProjection>)| {
            let GroupProjection { group, projection, .. } = entry.as_ref()?;
            Some((index, ViewReader::of_rows(group, projection.as_deref(), CutOff::now(now_nanos), metrics)?))
        };
        let mut views: BTreeMap<_, _> = entries.iter().enumerate().filter_map(reader).collect();
        let mut response = BatchGetResponse::default();
        for (entry, identifier, record, mut result) in self.results() {
            if let Some(view) = views.get_mut(&entry) {
                result = result.and_then(|cell| view.row(&record, &cell));
            }
            let opened = result.and_then(|row| match (row.status(), &entries[entry]) {
                (Status::Found, Some(GroupProjection { group, .. })) => OnlineRecord::open(group, row, now_nanos),
                _ => Ok(None),
            });
            match opened {
                Ok(Some(record)) => response.records.push(BatchRecord { entry, identifier, record }),
                Ok(None) => {}
                Err(error) => response.failures.push(BatchFailure { entry, identifier, error }),
            }
        }
        response
    }
}

/// A key of a batch, and where it is read.
struct RoutedKey {
    destination: Destination,
    shard: ShardId,
    /// Its index in the batch.
    index: usize,
    epoch: Epoch,
}

fn by_shard(keys: &[RoutedKey]) -> impl Iterator<Item = &[RoutedKey]> {
    keys.chunk_by(|one, other| one.shard == other.shard)
}

/// Finds features of a group, or all that are not hidden if none is named.
///
/// # Errors
/// `Invalid` for an unknown feature or a group without online store; `Forbidden` for a named feature that is hidden.
pub(crate) fn resolve_projection(
    caller: &Caller,
    group: Arc<FeatureGroup>,
    hidden: &HiddenFeatures,
    features: &[String],
) -> Result<GroupProjection, Error> {
    let (mut entry, named) = resolve_features(group, features)?;
    caller.authorize_features(&entry.group, hidden, named)?;
    if features.is_empty() {
        entry.select_visible(hidden);
    }
    Ok(entry)
}

/// Finds features of a group, or all if none is named, and returns the ordinals of the named ones in their order too.
pub(crate) fn resolve_features(
    group: Arc<FeatureGroup>,
    features: &[String],
) -> Result<(GroupProjection, Vec<FeatureOrdinal>), Error> {
    if group.online.is_none() {
        return Err(Error::invalid(format!("feature group {:?} has no online store to read from", group.name)));
    }
    group.check_has_runs()?;
    let mut named: Vec<FeatureOrdinal> = Vec::with_capacity(features.len());
    for name in features {
        let feature = group.schema.by_name_after(named.last().copied(), name);
        named.push(feature.ok_or_else(|| group.unknown_feature(name))?.ordinal);
    }
    // A projection has each ordinal once, in ascending order.
    let mut ordinals: Vec<u32> = named.iter().map(|ordinal| ordinal.0.into()).collect();
    ordinals.sort_unstable();
    ordinals.dedup();
    let projection = (!named.is_empty()).then(|| Arc::new(Projection { ordinals }));
    Ok((GroupProjection { group, named: projection.clone(), projection }, named))
}
