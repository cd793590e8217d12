//! The archiver: copies the committed Raft entries of all shards into the backup.
//!
//! A round polls the nodes, reads the new entries, and stores them as one object if that is due. The object is only
//! created if its number is free. So several archivers are safe, and a restore ends the log by taking the next number.
//! The archiver has no state of its own, and may be killed at any time.

pub(crate) mod coverage;
mod log_reader;
mod poll;
mod task;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use granary_catalog::CatalogView;
use granary_proto::internal::{BackupReport, BackupVerification, RestorePoint};
use granary_runtime::Backoff;
use granary_types::{ApiError, ErrorKind, StreamId, with_causes};
use tokio::time::Instant;

use self::log_reader::{BUFFER_BYTES, LogReader};
use self::poll::{Poll, Poller};
use self::task::Task;
use crate::archive::{LOG, delete};
use crate::data_keys::check_has_key;
use crate::{Archive, Base, ClusterClient, Coverage, Error, Inventory, Manifest, Metrics, Repository, Settings};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The first pause between two rounds while somebody waits for the backup.
const AWAITED_POLL_INTERVAL: Duration = Duration::from_millis(10);
const STORE_INTERVAL: Duration = Duration::from_secs(5);
/// After the first time without entries, a manifest only says once in the second time that nothing is missing.
const IDLE_AFTER: Duration = Duration::from_mins(5);
const IDLE_STORE_INTERVAL: Duration = Duration::from_mins(1);
/// Google Cloud Storage takes one put of the same object each second.
const RECORD_END_INTERVAL: Duration = Duration::from_secs(1);
const SHARDS_IN_FLIGHT: usize = 8;
/// The backup goes on without the meta group.
const CATALOG_TIMEOUT: Duration = Duration::from_millis(500);

/// The archiver of one cluster.
#[derive(Debug)]
pub struct Archiver {
    client: ClusterClient,
    repository: Repository,
    archive: Archive,
    settings: Settings,
    metrics: Metrics,
    coverage: Coverage,
    /// A restore takes the first bases of its shards, and the compactor takes all other bases.
    is_in_restore: bool,
    /// Whether the fields below are those of the archive.
    is_loaded: bool,
    stored: Manifest,
    next: Manifest,
    readers: BTreeMap<StreamId, LogReader>,
    bases: BTreeSet<Base>,
    /// A base is of no use if it needs an earlier object of the log.
    intact_from: u64,
    /// A verification has found damage, so the bases from before this object of the log get successors.
    renew_before: u64,
    /// When this process saw the newest base of each shard appear.
    based_at: BTreeMap<StreamId, Instant>,
    verification: BackupVerification,
    stored_catalog: u64,
    stored_at: Instant,
    busy_at: Instant,
    /// When the end of the log was last recorded, and the last object with entries if that is later.
    end_recorded_at: Instant,
    unrecorded_end: Option<u64>,
    refreshed_at: Option<Instant>,
    retained_at: Option<Instant>,
    poller: Poller,
    /// Why the last round has failed.
    failure: Option<String>,
    base_task: Task,
    retention_task: Task,
    verification_task: Task,
}

impl Archiver {
    /// An archiver for the client's cluster, which owns the warehouse in `generation`. Reports its progress to `coverage`.
    pub fn new(
        client: ClusterClient,
        repository: Repository,
        generation: u64,
        settings: Settings,
        metrics: Metrics,
        coverage: Coverage,
    ) -> Self {
        Self {
            archive: repository.archive(generation, client.catalog().cluster),
            stored_at: client.runtime().instant(),
            busy_at: client.runtime().instant(),
            end_recorded_at: client.runtime().instant(),
            unrecorded_end: None,
            client,
            repository,
            settings,
            metrics,
            coverage,
            is_in_restore: false,
            is_loaded: false,
            stored: Manifest::default(),
            next: Manifest::default(),
            readers: BTreeMap::new(),
            bases: BTreeSet::new(),
            intact_from: 0,
            renew_before: 0,
            based_at: BTreeMap::new(),
            verification: BackupVerification::default(),
            stored_catalog: 0,
            refreshed_at: None,
            retained_at: None,
            poller: Poller::default(),
            failure: None,
            base_task: Task::new("base", Duration::from_secs(2)),
            retention_task: Task::new("retention", Duration::from_secs(10)),
            verification_task: Task::new("verification", upkeep::VERIFY_AGAIN_AFTER),
        }
    }

    /// Refuses a repository that another cluster writes, such as the source of a clone.
    ///
    /// # Errors
    /// [`Error::Cluster`], [`Error::Store`].
    pub async fn check_repository(&self) -> Result<(), Error> {
        let is_foreign = |it: &Archive| it.generation >= self.archive.generation && it.cluster != self.archive.cluster;
        let Some(other) = self.repository.archives().await?.into_iter().find(is_foreign) else { return Ok(()) };
        let message = format!("backup.url has the backup of another cluster: other_cluster={}", other.cluster);
        Err(ApiError::new(ErrorKind::InUse, message).into())
    }

    /// Tells the nodes why no archiver can run, for `granary status`.
    pub async fn report(client: &ClusterClient, problem: String) {
        let report = BackupReport { age_ms: 0, problems: vec![problem] };
        Poller::default().poll(client, &client.catalog(), &Manifest::default(), report).await;
    }

    /// Backs up the cluster, and repeats whatever fails.
    pub fn run(mut self) -> BoxFuture<'static, Infallible> {
        Box::pin(async move {
            let mut pauses = Backoff::new(AWAITED_POLL_INTERVAL, POLL_INTERVAL);
            loop {
                self.round_and_pause(&mut pauses).await;
            }
        })
    }

    /// Backs up the cluster until the shards that a restore has filled can be restored themselves.
    ///
    /// # Errors
    /// `Unavailable` if a step has failed again and again for the time `patience`.
    pub fn take_first_backup(mut self, patience: Duration) -> BoxFuture<'static, Result<(), ApiError>> {
        Box::pin(async move {
            let (runtime, mut pauses) =
                (self.client.runtime().clone(), Backoff::new(AWAITED_POLL_INTERVAL, POLL_INTERVAL));
            let mut working_at = runtime.instant();
            self.is_in_restore = true;
            while !self.client.streams().into_iter().eq(self.stored.points().map(|(stream, _)| stream)) {
                self.round_and_pause(&mut pauses).await;
                if self.base_task.is_running() && self.base_task.failure.is_none() {
                    working_at = runtime.instant();
                } else if !self.base_task.is_running() && runtime.instant() > working_at + patience {
                    let message = format!("the first backup makes no progress: {}", self.problems().join("; "));
                    return Err(ApiError::new(ErrorKind::Unavailable, message));
                }
            }
            Ok(())
        })
    }

    async fn round_and_pause(&mut self, pauses: &mut Backoff) {
        let (catalog, runtime) = (self.client.catalog(), self.client.runtime().clone());
        let age_ms = runtime.now_millis().saturating_sub(self.metrics.complete_at_ms.load(Ordering::Relaxed));
        let report = BackupReport { age_ms, problems: self.problems() };
        let mut poll = self.poller.poll(&self.client, &catalog, &self.stored, report).await;
        poll.is_awaited |= self.is_in_restore || self.coverage.is_awaited();
        let result = Box::pin(self.round(&catalog, &poll)).await;
        self.record_failure(result.as_ref().err());
        if !poll.is_awaited {
            pauses.reset();
        }
        let pause = match result {
            Ok(true) => Duration::ZERO,
            Ok(false) if poll.is_awaited => pauses.next_pause(&runtime),
            _ => POLL_INTERVAL,
        };
        let _ = tokio::time::timeout(pause, self.coverage.requested.notified()).await;
    }

    /// Returns whether the next round should follow at once.
    async fn round(&mut self, catalog: &CatalogView, poll: &Poll) -> Result<bool, Error> {
        if !self.is_loaded {
            return self.load().await.map(|()| true);
        }
        if self.stored.is_closed {
            return Err(Error::Closed);
        }
        self.refresh().await?;
        let is_full = self.read_entries(catalog, poll).await >= BUFFER_BYTES;
        self.advance_points(catalog);
        let wants_bases = !self.due_bases(catalog, poll).is_empty();
        if is_full || wants_bases || self.is_store_due(catalog, poll.is_awaited) {
            match self.store(poll).await {
                Err(Error::Overtaken) => return self.follow().await.map(|()| true),
                stored => stored?,
            }
        }
        if wants_bases {
            self.start_bases(self.due_bases(catalog, poll));
        }
        if !self.is_in_restore {
            self.start_retention(catalog);
            self.start_verification();
        }
        self.export_age();
        self.record_end().await.map(|()| is_full)
    }

    async fn record_end(&mut self) -> Result<(), Error> {
        let now = self.client.runtime().instant();
        if let Some(number) = self.unrecorded_end.filter(|_| now >= self.end_recorded_at + RECORD_END_INTERVAL) {
            self.archive.record_end(number).await?;
            (self.unrecorded_end, self.end_recorded_at) = (None, now);
        }
        Ok(())
    }

    async fn load(&mut self) -> Result<(), Error> {
        self.base_task.abort();
        self.retention_task.abort();
        let inventory = Inventory::read_recent(&self.archive).await?;
        (self.intact_from, self.stored_catalog) = (inventory.unbroken_from(inventory.last_number), 0);
        (self.verification, self.renew_before) = (BackupVerification::default(), 0);
        // If the end of the log is gone, its numbers are used again, and its bases would seem to belong to the new objects.
        let orphans = inventory.bases.iter().filter(|base| base.next_log > inventory.last_number + 1);
        let orphans: Vec<_> = orphans.map(|base| self.archive.base_path(base)).collect();
        if !orphans.is_empty() && !self.archive.has_log(inventory.last_number + 1).await? {
            delete(&*self.archive.store, orphans).await?;
        }
        self.unrecorded_end = Some(inventory.last_number);
        self.continue_from(inventory.head_for_append());
        Ok(())
    }

    /// Continues where another process has got to.
    async fn follow(&mut self) -> Result<(), Error> {
        let mut head = self.stored.clone();
        self.is_loaded = false;
        self.archive.follow(&mut head).await?;
        self.continue_from(head);
        Ok(())
    }

    fn continue_from(&mut self, head: Manifest) {
        self.coverage.publish(&head);
        (self.next, self.stored) = (head.clone(), head);
        (self.readers, self.refreshed_at, self.is_loaded) = (BTreeMap::new(), None, true);
    }

    /// Returns the size of all pending entries.
    async fn read_entries(&mut self, catalog: &CatalogView, poll: &Poll) -> usize {
        let is_listed = |stream: &StreamId| catalog.shard(stream.shard).is_some_and(|shard| shard.stream == *stream);
        // Another archiver may have had a newer catalog.
        let is_stale = catalog.version < self.stored.catalog_version;
        self.next.shards.retain(|stream, shard| is_stale || is_listed(stream) || shard.point.is_some());
        for shard in catalog.shards() {
            if !is_stale && poll.confirmed_leader(shard).is_some() {
                self.next.shards.entry(shard.stream).or_default();
            }
            if let Some(log) = self.next.shards.get_mut(&shard.stream) {
                // A restored shard accepts writes right after its first backup.
                self.readers.entry(shard.stream).or_default().plan(log, shard, poll, !catalog.is_restoring(shard.id));
            }
        }
        self.readers.retain(|stream, _| is_listed(stream) && self.next.shards.contains_key(stream));
        let buffered_bytes = AtomicUsize::new(self.next.pending_bytes());
        let logs = self.next.shards.iter_mut().filter(|(stream, _)| is_listed(stream));
        let mut shards: Vec<_> = logs.zip(self.readers.values_mut()).collect();
        shards.sort_by_key(|(_, reader)| reader.waits_since_ms());
        let mut reads = Vec::new();
        for ((stream, log), reader) in shards {
            reads.push(reader.read(&self.client, log, poll.replicas(*stream), &buffered_bytes));
        }
        stream::iter(reads).buffer_unordered(SHARDS_IN_FLIGHT).collect::<()>().await;
        buffered_bytes.into_inner()
    }

    /// Makes the states that were reached restorable, as far as they have a base. New shards take the place of the old
    /// shards all at once, so the points of a manifest always have each slot once.
    fn advance_points(&mut self, catalog: &CatalogView) {
        let mut ready = BTreeMap::new();
        for (stream, reader) in &self.readers {
            let (Some(reached), base) = (&reader.reached, self.newest_base(*stream)) else { continue };
            match (self.next.shards[stream].base_needed_from, base.filter(|base| base.index <= reached.index)) {
                (None, _) if base.is_some() => ready.insert(*stream, (reached.clone(), None)),
                (Some(_), Some(base)) => ready.insert(*stream, (reached.clone(), Some(base.taken_at_ms))),
                _ => continue,
            };
        }
        let has_point = |stream| self.next.shards.get(stream).is_some_and(|shard| shard.point.is_some());
        if catalog.shards().iter().all(|shard| ready.contains_key(&shard.stream) || has_point(&shard.stream)) {
            self.next.shards.retain(|stream, shard| self.readers.contains_key(stream) || shard.point.is_none());
        } else {
            ready.retain(|stream, _| self.next.shards[stream].point.is_some());
        }
        for (stream, (point, based_at_ms)) in ready {
            let shard = self.next.shards.entry(stream).or_default();
            shard.base_needed_from = None;
            if let (Some(before), Some(until_ms)) = (shard.point.replace(point), based_at_ms) {
                tracing::warn!(shard = %stream.shard, from_ms = before.complete_at_ms, until_ms, "a gap of the backup has ended");
                self.next.add_gap(before.complete_at_ms, until_ms);
            }
        }
    }

    fn is_store_due(&self, catalog: &CatalogView, is_awaited: bool) -> bool {
        let now = self.client.runtime().instant();
        let has_entries = self.next.pending_bytes() > 0;
        let interval =
            if has_entries || now < self.busy_at + IDLE_AFTER { STORE_INTERVAL } else { IDLE_STORE_INTERVAL };
        let index = |(_, point): (StreamId, &RestorePoint)| point.index;
        let upcoming = Manifest { number: self.next.number + 1, ..self.next.clone() };
        self.bases.iter().any(|base| base.precedes(&upcoming) && !base.precedes(&self.stored))
            || is_awaited && (has_entries || self.next.points().map(index).ne(self.stored.points().map(index)))
            || catalog.version > self.stored_catalog && now >= self.stored_at + STORE_INTERVAL
            || self.next != self.stored && now >= self.stored_at + interval
    }

    async fn store(&mut self, poll: &Poll) -> Result<(), Error> {
        let (runtime, now) = (self.client.runtime(), self.client.runtime().instant());
        // The catalog must have the schemas of the new rows.
        if self.next.pending_bytes() > 0 {
            self.busy_at = now;
            if let Err(error) = self.client.current_catalog(CATALOG_TIMEOUT).await
                && self.client.catalog().version < poll.catalog_version
            {
                return Err(error.into());
            }
        }
        let catalog = self.client.catalog();
        check_has_key(&self.settings.wrapping_keys, &catalog)?;
        if catalog.version > self.stored_catalog {
            self.archive.put_catalog(&catalog.to_wire()).await?;
            self.stored_catalog = catalog.version;
        }
        self.next.catalog_version = self.next.catalog_version.max(catalog.version);
        let oldest_ms = self.bases.iter().map(|base| base.taken_at_ms).min().unwrap_or(0);
        self.next.gaps.retain(|gap| gap.until_ms >= oldest_ms);
        // Otherwise the objects were removed, or this archiver is so far behind another that it would reuse a number.
        if self.next.number > 0 && !self.archive.has_log(self.next.number).await? {
            self.is_loaded = false;
            return Err(Error::damaged(&self.archive.path(LOG, self.next.number)));
        }
        let bytes = self.archive.append(runtime, &mut self.next).await?;
        self.metrics.written_bytes.with_label_values(&["log"]).inc_by(bytes);
        if self.bases.iter().any(|base| base.precedes(&self.next) && !base.precedes(&self.stored)) {
            self.retained_at = None;
        }
        self.unrecorded_end = (self.busy_at == now).then_some(self.next.number).or(self.unrecorded_end);
        (self.stored, self.stored_at) = (self.next.clone(), now);
        self.coverage.publish(&self.stored);
        Ok(())
    }

    /// A shard without new entries is up to date, although no manifest says so yet.
    fn export_age(&self) {
        let times = self.stored.points().map(|(stream, stored)| {
            let next = self.next.shards.get(&stream).and_then(|shard| shard.point.as_ref());
            next.filter(|next| next.index == stored.index).unwrap_or(stored).complete_at_ms
        });
        times.min().inspect(|ms| self.metrics.complete_at_ms.store(*ms, Ordering::Relaxed));
        self.metrics.gap_shards.set(self.shards_with_gap().len().try_into().unwrap_or(i64::MAX));
    }

    fn shards_with_gap(&self) -> Vec<u32> {
        let has_gap = |stream: &StreamId| self.readers.contains_key(stream) && self.newest_base(*stream).is_none();
        self.next.points().map(|(stream, _)| stream).filter(has_gap).map(|stream| stream.shard.0).collect()
    }

    fn problems(&self) -> Vec<String> {
        let tasks = [&self.base_task, &self.retention_task, &self.verification_task];
        let mut problems: Vec<_> = tasks.iter().filter_map(|task| Some(task.failure.as_ref()?.0.clone())).collect();
        problems.extend(self.failure.clone());
        problems.extend(self.verification.problems.last().filter(|_| self.has_failed_verification()).cloned());
        let shards = self.shards_with_gap();
        problems.extend(
            (!shards.is_empty()).then(|| format!("it has a gap until some shards have a new base: shards={shards:?}")),
        );
        problems
    }

    fn record_failure(&mut self, error: Option<&Error>) {
        let error = error.map(|error| with_causes(error));
        if let Some(error) = error.as_ref().filter(|_| self.failure.is_none()) {
            tracing::warn!(error, "write the backup, retrying");
        }
        self.metrics.failures.with_label_values(&["log"]).inc_by(error.is_some().into());
        self.failure = error;
    }
}
