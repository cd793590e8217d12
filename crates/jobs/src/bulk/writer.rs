//! Sends sorted rows to their shards: one piece at a time to each shard, and to several shards at once.
//!
//! A replica that gets its keys in ascending order appends them to one file. A piece can be sent again after any failure.

use std::collections::BTreeMap;
use std::mem::take;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{StreamExt, stream};
use granary_auth::{Action, Caller, Resource};
use granary_offline_store::{Named, OfflineTable};
use granary_placement::SLOT_COUNT;
use granary_proto::convert::ordinals_to_wire;
use granary_proto::internal::shard_client::ShardClient;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{LoadPiece, LoadReply, LoadedRow, ShardLoadRequest, shard_load_response};
use granary_proto::v1::{JobState, LoadOptions};
use granary_query::MemoryReservation;
use granary_router::{is_read_only, read_only_error};
use granary_row::RowView;
use granary_runtime::Backoff;
use granary_shard_client::{Deadline, Metrics, ReplicaCallError, ReplicaClient, ReplicaPolicy, Settings, not_leader};
use granary_transport::Channel;
use granary_types::ttl::expires_at;
use granary_types::{ApiError, Epoch, ErrorKind, EventTime, FeatureGroup, ShardId, Slot, WriteStamp};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::sort::{READERS_MAX, SortedRows, version};
use crate::backup::BACKUP_TIMEOUT;
use crate::job::RunningJob;
use crate::{Context, Error};

/// A piece ends with the row that makes it this long. The puts of a shard wait while it applies a piece.
const PIECE_BYTES: usize = 256 << 10;
/// A throttled load makes its pieces so small that it sends this many in a second.
const THROTTLED_PIECES: usize = 25;
/// How much of the time that it has lost a throttled load makes up for.
const CATCH_UP: Duration = Duration::from_millis(100);
/// A stage has at least this many bytes, or the rows of a second of a throttled load.
const STAGE_BYTES: usize = 16 << 20;
const STAGES_MAX: usize = 64;
/// A leader lets a piece wait for other writes.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
/// For how long a shard may be overloaded or without a leader.
const SHARD_TIMEOUT: Duration = Duration::from_mins(10);
/// A shard's stamps pass those of the rows that it loads, and never go back. So a wrong clock must not spread.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(10);

/// How often one stage reads the history because a shard has forgotten more dead cells.
const ENDINGS_READS_MAX: usize = 4;

/// The calls of one job to the shards, for one group.
pub(crate) struct BulkWriter<'a> {
    context: &'a Context,
    job: &'a RunningJob,
    group: &'a Arc<FeatureGroup>,
    /// The caller whose permission each piece needs.
    caller: Caller,
    /// With connections of its own, on which no small call waits behind a piece.
    replicas: ReplicaClient,
    /// The shards at the beginning.
    shards: Vec<ShardId>,
    /// The features that the rows set; empty unless they are patches.
    patched_features: Vec<u32>,
    records_per_second: Option<usize>,
    /// When the rate allows all pieces so far.
    due: Mutex<Instant>,
    last_replies: Mutex<BTreeMap<ShardId, LoadReply>>,
    has_failed: AtomicBool,
    /// The deletes and expired puts of the history, once a shard has needed them, and up to which stamp of each shard they are
    /// complete (`docs/internals/adr/0050-dead-cells.md`).
    endings: Mutex<Option<SortedRows>>,
    checked_until: Mutex<BTreeMap<ShardId, u64>>,
    /// The event time up to which the retention had removed endings.
    removed_until: Mutex<Option<EventTime>>,
}

impl<'a> BulkWriter<'a> {
    /// For the job's first group.
    pub(crate) fn new(context: &'a Context, job: &'a RunningJob, options: &LoadOptions) -> Self {
        let (group, names) = (&job.groups[0], &options.merged_features);
        let merged = names.iter().filter_map(|name| Some(group.schema.by_name(name)?.ordinal));
        let patch = (!names.is_empty()).then(|| Named::patch(group, merged));
        let settings = Settings { attempt_timeout: ATTEMPT_TIMEOUT, ..Settings::default() };
        Self {
            context,
            job,
            group,
            caller: job.caller.clone(),
            replicas: ReplicaClient::new(&context.runtime, context.catalog.clone(), settings, Metrics::default()),
            shards: context.catalog.borrow().shards().iter().map(|shard| shard.id).collect(),
            patched_features: patch.map(|patch| ordinals_to_wire(&patch.features)).unwrap_or_default(),
            records_per_second: Some(options.records_per_second as usize).filter(|rate| *rate > 0),
            due: Mutex::new(context.runtime.instant()),
            last_replies: Mutex::default(),
            has_failed: AtomicBool::new(false),
            endings: Mutex::default(),
            checked_until: Mutex::default(),
            removed_until: Mutex::default(),
        }
    }

    /// For the rows of a scheduled view, which no principal writes.
    pub(crate) fn for_view(context: &'a Context, job: &'a RunningJob, view: &'a Arc<FeatureGroup>) -> Self {
        Self { group: view, caller: Caller::trusted(), ..Self::new(context, job, &LoadOptions::default()) }
    }

    /// The permissions that each piece needs.
    pub(crate) fn authorize(caller: &Caller, group: &Arc<FeatureGroup>) -> Result<(), ApiError> {
        caller
            .authorize_operation(granary_auth::Operation::of(Action::BatchWriteRecord), Resource::Group(group))
            .map(drop)
    }

    /// Asks the shards which stamps new rows may have: later than all acknowledged writes, and not far ahead of any shard.
    /// The second rule has precedence.
    pub(crate) async fn valid_stamps(&self) -> Result<RangeInclusive<WriteStamp>, Error> {
        self.job.step("wait for the shards");
        let stamps: Vec<u64> = self.current_stamps().await?.into_values().collect();
        let last = stamps.iter().min().unwrap_or(&0) + CLOCK_SKEW_MAX.as_nanos() as u64;
        Ok(WriteStamp(stamps.into_iter().filter(|stamp| *stamp < last).max().unwrap_or(0))..=WriteStamp(last))
    }

    async fn current_stamps(&self) -> Result<BTreeMap<ShardId, u64>, Error> {
        let calls = self.by_shard(0..SLOT_COUNT)?.into_keys().map(|shard| self.send(shard, Vec::new())).collect();
        self.run_all(calls).await?;
        Ok(self.last_replies.lock().iter().map(|(shard, reply)| (*shard, reply.stamp)).collect())
    }

    /// A stamp at which the shards had all pieces so far.
    pub(crate) fn last_stamp(&self) -> WriteStamp {
        let now = self.context.runtime.now_nanos();
        WriteStamp(self.last_replies.lock().values().map(|reply| reply.stamp).fold(now, u64::max))
    }

    /// Checks that the backup gets all pieces so far in time. Only then may a table say that they are online (BK-1).
    pub(crate) async fn check_backed_up(&self, timeout: Duration) -> Result<(), ApiError> {
        let waited = self.context.wait_for_backup(timeout).await;
        self.check_same_shards().and(waited)
    }

    /// As [`Self::check_backed_up`], but waits until the job is stopped.
    pub(crate) async fn wait_for_backup(&self) -> Result<(), Error> {
        if self.context.catalog.borrow().has_backup() {
            self.job.step("wait for the backup");
        }
        let wait = async {
            loop {
                match self.check_backed_up(BACKUP_TIMEOUT).await {
                    Err(error) if may_pass(&error) => self.context.runtime.sleep(Duration::from_secs(1)).await,
                    result => return result.map_err(Error::from),
                }
            }
        };
        self.job.unless_stopped(wait).await
    }

    /// A shard that has replaced a lost shard may lack pieces which that shard had acknowledged.
    fn check_same_shards(&self) -> Result<(), ApiError> {
        let catalog = self.context.catalog.borrow();
        let Some(lost) = self.shards.iter().find(|shard| catalog.shard(**shard).is_none()) else { return Ok(()) };
        Err(ApiError::new(ErrorKind::Conflict, format!("a restore has replaced shard {lost}")))
    }

    /// The number of slots that a load writes before it notes its progress.
    pub(crate) fn stage_slots(&self, rows: &SortedRows) -> u16 {
        let seconds = (rows.records_max() / self.record_rate()).max(rows.bytes() / self.byte_rate());
        SLOT_COUNT.div_ceil((rows.bytes() / STAGE_BYTES).max(seconds).clamp(1, STAGES_MAX) as u16)
    }

    /// Writes the rows of some slots, except those for which `later` has a newer version. Returns the number of records.
    /// All calls must pass the same `rows`.
    pub(crate) async fn write(
        &self,
        rows: &SortedRows,
        later: Option<&SortedRows>,
        slots: Range<u16>,
    ) -> Result<u64, Error> {
        let (mut endings, mut reads) = (self.endings.lock().take(), 0);
        let progress = self.job.state.borrow().progress.clone();
        loop {
            let (shards, newer) = (self.by_shard(slots.clone())?.into_iter(), [later, endings.as_ref()]);
            let calls = shards.map(|(shard, slots)| self.write_shard(shard, slots, rows, newer)).collect();
            let written = self.run_all(calls).await;
            let is_in_doubt = self.last_replies.lock().values().any(|reply| reply.status() == Status::BeforeWatermark);
            if !is_in_doubt || reads == ENDINGS_READS_MAX {
                *self.endings.lock() = endings;
                return Ok(written?.into_iter().sum());
            }
            self.has_failed.store(false, Ordering::Relaxed);
            let memory = endings.map_or_else(|| rows.spare_memory(), |outdated| outdated.memory);
            endings = Some(self.job.unless_stopped(Box::pin(self.read_endings(rows, memory))).await?);
            reads += 1;
            // All rows of these slots are sent again.
            self.job.state.send_modify(|job| job.progress.clone_from(&progress));
        }
    }

    /// Reads from the history what the shards may have forgotten.
    async fn read_endings(&self, rows: &SortedRows, memory: MemoryReservation) -> Result<SortedRows, Error> {
        let (query, group, stamps) = (&self.context.query, self.group, self.current_stamps().await?);
        query.wait_until_flushed(group.id).await?;
        let (first_us, now_us) = (rows.first_seconds * 1_000_000, self.last_stamp().micros());
        let history = query.history(group).await?;
        let removed = history.table.as_ref().map(OfflineTable::removed_history).transpose()?.flatten();
        *self.removed_until.lock() = removed.and_then(|it| EventTime::from_micros(it.last_event_us).ok());
        let batches = history.endings(first_us, now_us).await?;
        let endings = self.context.sort_versions(batches, memory).await?;
        *self.checked_until.lock() = stamps;
        Ok(endings)
    }

    /// Refuses a row that would be served, although both stores may have forgotten a newer delete.
    fn check_retention(&self, rows: &[LoadedRow]) -> Result<(), Error> {
        let Some(until) = *self.removed_until.lock() else { return Ok(()) };
        let now_us = self.context.runtime.now_micros();
        for row in rows {
            let time = EventTime::from_parts(row.event_seconds, row.event_nanos)?;
            let ttl = || RowView::open(&row.row).ok()?.ttl_seconds();
            if time.micros() <= until.micros() && ttl().is_none_or(|ttl| expires_at(time, ttl).micros() >= now_us) {
                let message = format!(
                    "the retention has removed the deletes up to {until}, and the online store has forgotten some, \
                     so older rows cannot be loaded into the online store"
                );
                return Err(Error::Forgotten(message));
            }
        }
        Ok(())
    }

    fn by_shard(&self, slots: Range<u16>) -> Result<BTreeMap<ShardId, Vec<(u16, Epoch)>>, ApiError> {
        let (catalog, mut by_shard) = (self.context.catalog.borrow(), BTreeMap::<_, Vec<_>>::new());
        for slot in slots {
            let no_shards = || ApiError::new(ErrorKind::Unavailable, "the cluster has no shards yet");
            let (shard, epoch) = catalog.shard_of(Slot(slot)).ok_or_else(no_shards)?;
            by_shard.entry(shard).or_default().push((slot, epoch));
        }
        Ok(by_shard)
    }

    /// Returns the first error, but only when no piece is in flight, so that a job which has ended changes nothing more.
    async fn run_all<T>(&self, calls: Vec<impl Future<Output = Result<T, Error>>>) -> Result<Vec<T>, Error> {
        let (mut calls, mut results) = (stream::iter(calls).buffer_unordered(READERS_MAX), Vec::new());
        while let Some(result) = calls.next().await {
            self.has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
            results.push(result);
        }
        results.into_iter().collect()
    }

    async fn write_shard(
        &self,
        shard: ShardId,
        slots: Vec<(u16, Epoch)>,
        rows: &SortedRows,
        newer: [Option<&SortedRows>; 2],
    ) -> Result<u64, Error> {
        let rows_max = self.record_rate() / THROTTLED_PIECES;
        let bytes_max = PIECE_BYTES.min(self.byte_rate() / THROTTLED_PIECES);
        let (mut piece, mut bytes, mut records) = (Vec::new(), 0, 0);
        for (slot, Epoch(epoch)) in slots {
            let mut newer = newer.iter().flatten().map(|newer| newer.of_slot(slot)).collect::<Result<Vec<_>, _>>()?;
            let mut rows = rows.of_slot(slot)?;
            'rows: while let Some(row) = rows.pop()? {
                records += 1;
                for newer in &mut newer {
                    if newer.seek(&row.record)?.is_some_and(|newer| version(&newer) > version(&row)) {
                        continue 'rows;
                    }
                }
                bytes += row.record.len() + row.row.len();
                piece.push(LoadedRow { epoch, ..row });
                if bytes >= bytes_max || piece.len() >= rows_max {
                    self.send(shard, take(&mut piece)).await?;
                    bytes = 0;
                }
            }
        }
        if !piece.is_empty() {
            self.send(shard, piece).await?;
        }
        Ok(records)
    }

    /// Sends a piece until its shard has applied it.
    async fn send(&self, shard: ShardId, rows: Vec<LoadedRow>) -> Result<(), Error> {
        let (runtime, group) = (&self.context.runtime, self.group);
        self.check_retention(&rows)?;
        self.job.unless_stopped(self.throttle(rows.len())).await?;
        self.job.unless_stopped(self.charge_quotas(&rows)).await?;
        let mut piece = LoadPiece { feature_group: group.id.0, rows, heeds_all_deletes: true, ..LoadPiece::default() };
        piece.patched_features.clone_from(&self.patched_features);
        piece.checked_until = self.checked_until.lock().get(&shard).copied().unwrap_or(0);
        let mut deadline = Deadline(runtime.instant() + SHARD_TIMEOUT);
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        let reply = loop {
            self.job.check_not_stopped()?;
            self.check_same_shards()?;
            if self.has_failed.load(Ordering::Relaxed) {
                return Err(ApiError::new(ErrorKind::Unavailable, "another shard has failed").into());
            }
            piece.last_erasure = self.last_replies.lock().get(&shard).map_or(0, |reply| reply.last_erasure);
            let error = match self.attempt(shard, &piece, deadline).await {
                Ok(reply) => break reply,
                Err(error) => error,
            };
            // Only a load after its commit waits. The scheduler publishes a run again.
            if is_read_only(&error) && self.job.may_stop_late && self.job.has_begun_change() {
                self.job.pause_while_read_only(runtime).await;
                deadline = Deadline(runtime.instant() + SHARD_TIMEOUT);
                continue;
            }
            // A cancellation during the attempt is the better reason.
            self.job.check_not_stopped()?;
            if !may_pass(&error) || runtime.instant() + ATTEMPT_TIMEOUT >= deadline.0 {
                return Err(error.into());
            }
            runtime.sleep(backoff.next_pause(runtime)).await;
        };
        check_none_refused(&reply)?;
        self.job.advance(piece.rows.len());
        Ok(())
    }

    async fn throttle(&self, records: usize) -> Result<(), Error> {
        let Some(rate) = self.records_per_second else { return Ok(()) };
        let pause = {
            let (mut due, now) = (self.due.lock(), self.context.runtime.instant());
            *due = Instant::max(*due, now - CATCH_UP) + Duration::from_secs_f64(records as f64 / rate as f64);
            due.saturating_duration_since(now)
        };
        self.context.runtime.sleep(pause).await;
        Ok(())
    }

    /// Waits until the quotas of the caller and of the group admit a piece, and charges its rows as a batch of puts.
    async fn charge_quotas(&self, rows: &[LoadedRow]) -> Result<(), Error> {
        let runtime = &self.context.runtime;
        while !rows.is_empty() && !self.has_failed.load(Ordering::Relaxed) {
            let now = runtime.instant();
            let Some(pause) = self.job.quota_pause(now) else {
                self.job.charge_writes(rows.len(), rows.iter().map(|row| row.row.len()).sum(), now);
                break;
            };
            runtime.sleep(pause).await;
        }
        Ok(())
    }

    /// The most records in a second that the options and the quotas allow.
    fn record_rate(&self) -> usize {
        self.job.lowest_limit(|quota| quota.writes_per_second).min(self.records_per_second.unwrap_or(usize::MAX))
    }

    fn byte_rate(&self) -> usize {
        self.job.lowest_limit(|quota| quota.bytes_per_second)
    }

    async fn attempt(&self, shard: ShardId, piece: &LoadPiece, deadline: Deadline) -> Result<LoadReply, ApiError> {
        let group = self.group;
        let deleted = || ApiError::new(ErrorKind::NotFound, format!("feature group {:?} was deleted", group.name));
        let present = self.context.catalog.borrow().group(&group.reference()).filter(|it| it.id == group.id).cloned();
        Self::authorize(&self.caller, &present.ok_or_else(deleted)?)?;
        self.context.catalog.borrow().membership().check_formed("loads")?;
        let call = |channel: Channel| async move {
            let request = ShardLoadRequest { shard: shard.0, piece: Some(piece.clone()) };
            match ShardClient::new(channel).load(request).await?.into_inner().result {
                Some(shard_load_response::Result::Reply(reply)) => Ok(reply),
                Some(shard_load_response::Result::NotLeader(other)) => Err(not_leader(other.leader_node)),
                None => Err(ReplicaCallError::Lost(ApiError::new(ErrorKind::Internal, "the node's response is empty"))),
            }
        };
        let called = self.replicas.call(shard, ReplicaPolicy::Leader, deadline, call).await;
        let reply = called.map_err(|failed| failed.error.into_error())?.response;
        // Purges and reverts of its rows do not run before this job has ended, but another process may have ended it.
        if reply.last_erasure != piece.last_erasure
            && self.job.store.job(&self.job.id).await?.is_none_or(|job| job.state() != JobState::Running)
        {
            return Err(ApiError::new(ErrorKind::Conflict, "another process has ended the job"));
        }
        self.last_replies.lock().insert(shard, reply);
        match Status::try_from(reply.status) {
            Ok(Status::Applied) => Ok(reply),
            Ok(Status::ReadOnly) => Err(read_only_error()),
            Ok(Status::GroupDeleted) => Err(deleted()),
            Ok(Status::BeforeWatermark) => {
                let message = "the shards forget deletes faster than the load reads them from the history: raise \
                               node.deleted_key_retention";
                Err(ApiError::new(ErrorKind::Conflict, message))
            }
            status => {
                Err(ApiError::new(ErrorKind::Unavailable, format!("rows are refused: shard={shard} status={status:?}")))
            }
        }
    }
}

fn may_pass(error: &ApiError) -> bool {
    error.kind.is_temporary() && !is_read_only(error)
}

fn check_none_refused(reply: &LoadReply) -> Result<(), Error> {
    let Some(second) = reply.refused_until else { return Ok(()) };
    let message = format!(
        "the online store has forgotten expired puts up to {} that went only to the online store, so older rows of \
         absent records cannot be loaded into the online store",
        EventTime::from_parts(second, 0)?
    );
    Err(Error::Forgotten(message))
}
