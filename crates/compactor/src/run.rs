//! The compactor's loop: read the change logs, flush when it is due, acknowledge, wait.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use granary_backup::{ClusterClient, Coverage};
use granary_catalog::CatalogView;
use granary_offline_store::Warehouse;
use granary_proto::internal::{self, ReadSegmentsRequest, ReadSegmentsResponse};
use granary_runtime::{Runtime, TaskKind};
use granary_shard_client::ReplicaPolicy;
use granary_types::{FeatureGroupId, ShardId, StreamId, with_causes};
use parking_lot::Mutex;
use prometheus::Registry;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::Error;
use crate::audit::Auditor;
use crate::backup::BackupTask;
use crate::catalog_copies::CatalogCopier;
use crate::change_log_consumer::ChangeLogConsumer;
use crate::change_log_reader::ChangeLogReader;
use crate::commit::TableWriter;
use crate::external_files::FileImporter;
use crate::failpoint::Failpoint;
use crate::flush::{FlushScope, flush};
use crate::flush_requests::FlushRequests;
use crate::maintenance::{OptimizeTrigger, TableMaintainer};
use crate::metadata::MetadataPublisher;
use crate::metrics::Metrics;
use crate::scrub::Scrubber;
use crate::settings::Settings;
use crate::statistics::StatisticsCollector;
use crate::table_creator::TableCreator;
use crate::tables::Tables;
use crate::turns::{FlushCounts, Turns};

/// The number of shards that are called at the same time.
const CALLS_IN_FLIGHT: usize = 16;
/// While little is written, more streams than this are polled in turns, of which there are at most the second number.
const STREAMS_PER_POLL: usize = 4;
const POLL_TURNS_MAX: usize = 16;
/// A stream whose last events filled this part of its buffer does not wait for its turn.
const HOT_STREAM_DIVISOR: usize = 4;
/// After this many failed reads in a row, which take some 2 s, the next one is logged as a warning. A shard that starts
/// or changes its leader responds earlier.
const FAILED_READS_BEFORE_WARNING: u32 = 5;
/// The shortest time between two warnings of one kind. Shards fail together, and there may be a thousand.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How long a flush waits for the backup. The streams that it lacks by then are left to a later flush.
const BACKUP_WAIT: Duration = Duration::from_secs(3);

/// After a flush that readers have asked for, the next such flush waits this long, and as long as that one took.
const REQUESTED_FLUSH_PAUSE: Duration = Duration::from_millis(100);
/// The time in which the requests of one reader arrive from all shards.
const REQUESTS_SPREAD: Duration = Duration::from_millis(10);

/// The name of a task, and its work.
type Task = (&'static str, BoxFuture<'static, ()>);

/// A compactor. It may be dropped or killed at any point of [`Self::run`].
pub struct Compactor {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    settings: Settings,
    metrics: Metrics,
    backup_metrics: Option<granary_backup::Metrics>,
    reader: ChangeLogReader,
    consumers: BTreeMap<StreamId, ChangeLogConsumer>,
    tables: Tables,
    writer: TableWriter,
    coverage: Coverage,
    flush_requests: FlushRequests,
    /// Requests wait until then.
    next_requested_flush: Instant,
    /// The tasks that run next to the rounds, with their names, until they are started.
    tasks: Mutex<Vec<Task>>,
    /// Until it is started.
    statistics: Option<StatisticsCollector>,
    read_warnings: WarningLimiter,
    acknowledge_warnings: WarningLimiter,
}

impl fmt::Debug for Compactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compactor").field("consumers", &self.consumers.len()).finish_non_exhaustive()
    }
}

impl Compactor {
    /// A compactor that writes the change logs of all shards in the catalog into the tables of `warehouse`. Registers
    /// its metrics in `registry`.
    ///
    /// # Errors
    /// If a metric's name is taken: two compactors of one process need a registry each.
    pub fn new(
        runtime: Runtime,
        catalog: watch::Receiver<Arc<CatalogView>>,
        warehouse: Arc<Warehouse>,
        settings: Settings,
        registry: &Registry,
    ) -> Result<Self, prometheus::Error> {
        let metrics = Metrics::register(registry)?;
        let publisher = Arc::new(MetadataPublisher::new(&runtime, &settings, &metrics));
        let tables = Tables::new(publisher.clone(), &metrics, settings.tables_open_max);
        let rewrites = Arc::new(OptimizeTrigger::default());
        let flushes = FlushCounts::default();
        let statistics = Some(StatisticsCollector::new(
            &runtime,
            &catalog,
            &warehouse,
            &settings,
            metrics.freshness.clone(),
            Turns::new(&flushes, &warehouse),
            registry,
        )?);
        let writer = TableWriter {
            warehouse,
            runtime: runtime.clone(),
            settings: settings.clone(),
            metrics: metrics.clone(),
            rewrites,
            flushes,
        };
        let copier = CatalogCopier {
            runtime: runtime.clone(),
            catalog: catalog.clone(),
            warehouse: writer.warehouse.clone(),
            metrics: metrics.clone(),
            backoff: settings.backoff(),
        };
        let mut tasks = table_tasks(&catalog, &tables, &writer, publisher);
        tasks.push(("store-catalog", copier.run().boxed()));
        let flush_requests = FlushRequests::default();
        tasks.push(("flush-requests", flush_requests.clone().fetch(runtime.clone(), catalog.clone()).boxed()));
        let (coverage, mut backup_metrics) = (Coverage::default(), None);
        if let Some(settings) = settings.backup.clone() {
            coverage.reset(settings.is_enabled);
            let metrics = granary_backup::Metrics::register(registry, &runtime, settings.is_enabled)?;
            backup_metrics = Some(metrics.clone());
            let (client, warehouse) = (ClusterClient::new(&runtime, catalog.clone()), writer.warehouse.clone());
            tasks.push((
                "backup",
                BackupTask { client, warehouse, settings, metrics, coverage: coverage.clone() }.run().boxed(),
            ));
        }
        Ok(Self {
            coverage,
            flush_requests,
            next_requested_flush: runtime.instant(),
            reader: ChangeLogReader::new(&runtime, catalog.clone(), settings.call_timeout),
            consumers: BTreeMap::new(),
            tables,
            writer,
            tasks: Mutex::new(tasks),
            statistics,
            read_warnings: WarningLimiter::default(),
            acknowledge_warnings: WarningLimiter::default(),
            metrics,
            backup_metrics,
            runtime,
            catalog,
            settings,
        })
    }

    /// A function that returns whether a table fails, or the backup has failed since the last call.
    pub fn watch_failures(&self) -> Box<dyn FnMut() -> bool + Send> {
        let (tables, backup, mut seen) = (self.metrics.failing_tables.clone(), self.backup_metrics.clone(), 0);
        Box::new(move || {
            let failures = backup.as_ref().map_or(0, granary_backup::Metrics::log_failures);
            std::mem::replace(&mut seen, failures) < failures || tables.get() > 0
        })
    }

    /// Runs until shutdown, then stops at once. The next compactor repeats what is unfinished.
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let runtime = self.runtime.clone();
            // Each is a task of its own, because it computes between its waits. They end with this future.
            let spawn = |(name, task): Task| AbortOnDropHandle::new(runtime.spawn(TaskKind::Service, name, task));
            let _tasks: Vec<_> = self.tasks.get_mut().drain(..).map(spawn).collect();
            let statistics = self.statistics.take().map(|it| runtime.spawn(TaskKind::Request, "statistics", it.run()));
            let _statistics = statistics.map(AbortOnDropHandle::new);
            tokio::select! {
                () = runtime.shutdown_begun() => {}
                () = self.run_rounds() => {}
            }
        })
    }

    async fn run_rounds(&mut self) {
        let (mut is_busy, mut catalog_version, mut last_round) = (true, None, self.runtime.instant());
        let mut next_part = None;
        for round in 0..usize::MAX {
            let catalog = self.catalog.borrow_and_update().clone();
            self.update_consumers(&catalog);
            if catalog_version.replace(catalog.version) != Some(catalog.version) {
                // The runs of a scheduled view write to its table without the compactor.
                let groups = catalog.groups().filter(|group| group.offline.is_some() && group.schedule.is_none());
                self.metrics.freshness.set_groups(groups.map(|group| (group.id, group.name.clone())).collect());
                self.metrics.deleted_groups.set(catalog.deleted_groups().len().try_into().unwrap_or(i64::MAX));
                self.tables.remove_dropped(&catalog);
                self.writer.flushes.remove_dropped(&catalog);
            }
            let began = self.runtime.instant();
            let requested = if began >= self.next_requested_flush { self.flush_requests.take() } else { None };
            // Slots are hashed, so a few streams show whether all of them have much to read.
            let was_away = began >= std::mem::replace(&mut last_round, began) + self.settings.flush_interval;
            let in_turns =
                !is_busy && !was_away && requested.is_none() && next_part.is_none() && !self.is_flush_due(&catalog);
            let turns =
                if in_turns { self.consumers.len().div_ceil(STREAMS_PER_POLL).clamp(1, POLL_TURNS_MAX) } else { 1 };
            // A follower may not have sealed the awaited events yet.
            let policy = if requested.is_some() { ReplicaPolicy::Leader } else { ReplicaPolicy::Any };
            let new_bytes = self.read_change_logs(round % turns, turns, policy).await;
            let has_filled =
                self.consumers.values().any(|one| one.is_urgent() || one.buffered_bytes() >= self.buffer_share());
            is_busy = new_bytes * turns > self.settings.flush_bytes / 4;
            if let Some(scope) = &requested {
                self.flush(&catalog, scope).await;
                self.acknowledge().await;
                let now = self.runtime.instant();
                self.next_requested_flush = now + REQUESTED_FLUSH_PAUSE.max(now - began);
                // A reader that still waits asks again.
                self.flush_requests.take();
            }
            let first_part = || self.is_flush_due(&catalog).then_some(FlushScope::From(FeatureGroupId(0)));
            if let Some(scope) = next_part.take().or_else(first_part) {
                next_part = self.flush(&catalog, &scope).await;
            }
            if next_part.is_none() {
                let failed = self.consumers.values().filter(|it| it.has_failed).map(|it| it.stream);
                failed.collect::<Vec<_>>().into_iter().for_each(|stream| self.restart(stream));
            }
            self.acknowledge().await;
            self.update_metrics();
            if !(is_busy || next_part.is_some() || has_filled && new_bytes > 0) {
                self.wait_for_poll().await;
            }
        }
    }

    /// Adds consumers for the streams in the catalog, and removes all others.
    fn update_consumers(&mut self, catalog: &CatalogView) {
        self.consumers.retain(|stream, _| catalog.shard(stream.shard).is_some_and(|shard| shard.stream == *stream));
        for shard in catalog.shards() {
            let new = || ChangeLogConsumer::new(shard.id, shard.stream, self.settings.backoff());
            self.consumers.entry(shard.stream).or_insert_with(new).retry_held(self.runtime.instant());
        }
    }

    /// The bytes that one stream may buffer before it has to be flushed.
    fn buffer_share(&self) -> usize {
        (self.settings.flush_bytes / self.consumers.len().max(1)).max(1)
    }

    /// Reads one in `turns` of the streams and the hot ones, if they may buffer more. Returns the size of the new events in bytes.
    async fn read_change_logs(&mut self, turn: usize, turns: usize, policy: ReplicaPolicy) -> usize {
        let (now, share) = (self.runtime.instant(), self.buffer_share());
        let is_hot = |one: &ChangeLogConsumer| one.last_read_bytes >= share / HOT_STREAM_DIVISOR;
        let all = self.consumers.values().enumerate();
        let selected = all.filter(|(number, one)| number % turns == turn || is_hot(one)).map(|(_, one)| one);
        let readable = selected.filter(|one| one.may_read(now) && one.buffered_bytes() < share);
        let reads = readable.map(|consumer| {
            let stream = consumer.stream;
            let request = ReadSegmentsRequest {
                shard: consumer.shard.0,
                after_sequence: consumer.position(),
                max_bytes: u32::try_from(share - consumer.buffered_bytes()).unwrap_or(u32::MAX),
                trimmed_groups_after: self.tables.trim_points.complete_until(stream),
                failing_tables: Some(internal::FailingTables { lines: self.tables.failing.lines() }),
                awaited: None,
            };
            let read = self.reader.read_segments(request, policy);
            async move { (stream, read.await) }
        });
        let reads: Vec<_> = reads.collect();
        let results: Vec<_> = stream::iter(reads).buffer_unordered(CALLS_IN_FLIGHT).collect().await;
        let mut new_bytes = 0;
        for (stream, result) in results {
            match self.receive(stream, result) {
                Ok(bytes) => new_bytes += bytes,
                Err(error @ Error::ReadChangeLog { .. }) => self.read_failed(stream, &error),
                Err(error) => {
                    tracing::warn!(error = with_causes(&error), "read change log, trying another replica");
                    self.restart(stream);
                }
            }
        }
        if new_bytes > 0 {
            self.metrics.fetched_bytes.inc_by(new_bytes as u64);
            self.settings.reached(Failpoint::Fetched).await;
        }
        new_bytes
    }

    fn receive(
        &mut self,
        stream: StreamId,
        result: Result<ReadSegmentsResponse, granary_types::Error>,
    ) -> Result<usize, Error> {
        let now = self.runtime.instant();
        let consumer = self.consumers.get_mut(&stream).expect("only streams with a consumer are read");
        let response = result.map_err(|source| Error::ReadChangeLog { stream, source })?;
        consumer.check_stream(&response)?;
        self.tables.trim_points.record(stream, &response);
        consumer.receive(response, now)
    }

    /// Records that no replica responded. The stream is read again later, and keeps its buffered events, which may be
    /// flushed in the meantime.
    fn read_failed(&mut self, stream: StreamId, error: &Error) {
        let consumer = self.consumers.get_mut(&stream).expect("only streams with a consumer are read");
        let failures = consumer.read_failed(self.runtime.instant(), &self.runtime);
        if failures >= FAILED_READS_BEFORE_WARNING && self.read_warnings.allows(self.runtime.instant()) {
            tracing::warn!(error = with_causes(error), "no replica responds");
        } else {
            tracing::debug!(error = with_causes(error), failures, "no replica responds");
        }
        self.metrics.failures.with_label_values(&[label(consumer.shard)]).inc();
    }

    fn may_flush(&self, consumer: &ChangeLogConsumer, now: Instant, catalog: &CatalogView) -> bool {
        consumer.has_work(now, catalog.version)
            && (consumer.missed_index == 0 || self.coverage.covers(consumer.stream, consumer.missed_index))
    }

    /// Whether enough events are buffered, or events have waited for the flush interval.
    fn is_flush_due(&self, catalog: &CatalogView) -> bool {
        let (now, share, age_max) = (self.runtime.instant(), self.buffer_share(), self.settings.flush_interval);
        let ready = || self.consumers.values().filter(|consumer| self.may_flush(consumer, now, catalog));
        let is_old =
            |consumer: &ChangeLogConsumer| consumer.buffered_since().is_some_and(|since| now >= since + age_max);
        let bytes: usize = ready().map(ChangeLogConsumer::buffered_bytes).sum();
        // A stream that has used up its share is not read any more, so its events are flushed.
        bytes >= self.settings.flush_bytes
            || ready().any(|one| is_old(one) || one.is_urgent() || one.buffered_bytes() >= share)
    }

    /// Returns the scope of the next part, if there is one.
    async fn flush(&mut self, catalog: &Arc<CatalogView>, scope: &FlushScope) -> Option<FlushScope> {
        let (started, timer) = (self.runtime.instant(), self.metrics.flush_seconds.start_timer());
        let ready = self.consumers.values().filter(|consumer| self.may_flush(consumer, started, catalog));
        let mut ready: Vec<_> = ready.collect();
        self.coverage.wait(&Vec::from_iter(ready.iter().map(|it| (it.stream, it.buffered_index))), BACKUP_WAIT).await;
        let missed: Vec<_> = ready
            .extract_if(.., |it| !self.coverage.covers(it.stream, it.buffered_index))
            .map(|it| it.stream)
            .collect();
        let outcome = flush(&ready, scope, catalog, &mut self.tables, &self.writer).await;
        timer.observe_duration();
        for consumer in self.consumers.values_mut().filter(|consumer| missed.contains(&consumer.stream)) {
            consumer.missed_index = consumer.buffered_index;
        }
        for (stream, progress) in outcome.streams {
            let consumer = self.consumers.get_mut(&stream).expect("only streams with a consumer are flushed");
            let Some(progress) = progress else {
                consumer.has_failed = true;
                continue;
            };
            if let Some(event) = progress.blocked.filter(|_| !consumer.is_blocked()) {
                let (sequence, group) = (event.sequence, event.group);
                tracing::info!(%stream, sequence, %group, "event waits for a newer catalog");
            }
            consumer.flushed(progress, catalog.version, self.runtime.instant());
        }
        outcome.next_part
    }

    /// Reports to each shard how far the offsets of its stream were read back. Repeated in every round until its leader
    /// has responded.
    async fn acknowledge(&mut self) {
        let calls = self.consumers.values().filter_map(|consumer| {
            let (stream, sequence) = (consumer.stream, consumer.committed());
            let call = self.reader.acknowledge(stream.shard, consumer.acknowledgement()?);
            Some(async move { (stream, sequence, call.await) })
        });
        let calls: Vec<_> = calls.collect();
        let results: Vec<_> = stream::iter(calls).buffer_unordered(CALLS_IN_FLIGHT).collect().await;
        for (stream, sequence, result) in results {
            let consumer = self.consumers.get_mut(&stream).expect("only streams with a consumer are acknowledged");
            match result {
                Ok(()) => {
                    (consumer.acknowledged, consumer.flushed_groups) = (sequence, None);
                    self.settings.reached(Failpoint::Acknowledged).await;
                }
                Err(error) if self.acknowledge_warnings.allows(self.runtime.instant()) => {
                    tracing::warn!(%error, %stream, sequence, "acknowledge, retrying in each round");
                }
                Err(error) => tracing::debug!(%error, %stream, sequence, "acknowledge, retrying in each round"),
            }
        }
    }

    /// Drops what a stream has buffered, and backs off before it starts again from the committed offsets.
    fn restart(&mut self, stream: StreamId) {
        let consumer = self.consumers.get_mut(&stream).expect("only streams with a consumer fail");
        consumer.restart(self.runtime.instant(), &self.runtime);
        self.metrics.failures.with_label_values(&[label(consumer.shard)]).inc();
    }

    fn update_metrics(&self) {
        let buffered: usize = self.consumers.values().map(ChangeLogConsumer::buffered_bytes).sum();
        self.metrics.buffered_bytes.set(i64::try_from(buffered).unwrap_or(i64::MAX));
        for consumer in self.consumers.values() {
            let shard = label(consumer.shard);
            let lag = i64::try_from(consumer.lag()).unwrap_or(i64::MAX);
            self.metrics.lag_events.with_label_values(&[&shard]).set(lag);
            self.metrics.waiting.with_label_values(&[&shard]).set(i64::from(consumer.is_blocked()));
        }
    }

    /// Waits for the next poll, a change of the catalog, or a request to flush.
    async fn wait_for_poll(&mut self) {
        let changed = async {
            if self.catalog.changed().await.is_err() {
                // The task that updates the catalog has ended, which happens only on shutdown.
                std::future::pending::<()>().await;
            }
        };
        let requested = async {
            self.flush_requests.any().await;
            let pause = self.next_requested_flush.saturating_duration_since(self.runtime.instant());
            self.runtime.sleep(pause.max(REQUESTS_SPREAD)).await;
        };
        tokio::select! {
            () = changed => {}
            () = self.runtime.sleep(self.settings.poll_interval) => {}
            () = requested => {}
        }
    }
}

/// The tasks that work on the tables next to the flushes. None of them ends.
fn table_tasks(
    catalog: &watch::Receiver<Arc<CatalogView>>,
    tables: &Tables,
    writer: &TableWriter,
    publisher: Arc<MetadataPublisher>,
) -> Vec<Task> {
    let TableWriter { warehouse, runtime, settings, metrics, rewrites, flushes } = writer;
    let creator = TableCreator {
        runtime: runtime.clone(),
        catalog: catalog.clone(),
        warehouse: warehouse.clone(),
        trim_points: tables.trim_points.clone(),
        publisher: publisher.clone(),
        backoff: settings.backoff(),
    };
    let importer = FileImporter {
        runtime: runtime.clone(),
        catalog: catalog.clone(),
        warehouse: warehouse.clone(),
        trim_points: tables.trim_points.clone(),
        publisher: publisher.clone(),
        failing: tables.failing.clone(),
        metrics: metrics.clone(),
        interval: settings.external_files_scan_interval,
        open_max: settings.tables_open_max,
    };
    let maintainer = TableMaintainer {
        runtime: runtime.clone(),
        catalog: catalog.clone(),
        warehouse: warehouse.clone(),
        publisher: publisher.clone(),
        metrics: metrics.clone(),
        settings: settings.clone(),
        trigger: rewrites.clone(),
    };
    let auditor = Auditor {
        runtime: runtime.clone(),
        catalog: catalog.clone(),
        warehouse: warehouse.clone(),
        trim_points: tables.trim_points.clone(),
        failing: tables.failing.clone(),
        publisher: publisher.clone(),
        settings: settings.clone(),
    };
    let scrubber = Scrubber {
        runtime: runtime.clone(),
        catalog: catalog.clone(),
        warehouse: warehouse.clone(),
        failing: tables.failing.clone(),
        interval: settings.scrub_interval,
    };
    let (checkpointer, scans, rounds) =
        (publisher.clone(), Turns::new(flushes, warehouse), Turns::new(flushes, warehouse));
    vec![
        ("create-tables", async move { creator.run().await }.boxed()),
        ("import-files", async move { importer.run(scans).await }.boxed()),
        ("maintain-tables", async move { maintainer.run(rounds).await }.boxed()),
        ("audit-tables", async move { auditor.run().await }.boxed()),
        ("scrub-tables", async move { scrubber.run().await }.boxed()),
        ("checkpoint-tables", async move { checkpointer.write_checkpoints().await }.boxed()),
        ("publish-iceberg", async move { publisher.iceberg.run().await }.boxed()),
    ]
}

/// Allows one warning per [`WARNING_INTERVAL`].
#[derive(Default)]
struct WarningLimiter {
    last: Option<Instant>,
}

impl WarningLimiter {
    fn allows(&mut self, now: Instant) -> bool {
        let is_due = self.last.is_none_or(|last| now >= last + WARNING_INTERVAL);
        if is_due {
            self.last = Some(now);
        }
        is_due
    }
}

fn label(shard: ShardId) -> String {
    shard.to_string()
}
