//! The runner of one source in one consumer. It stays in the consumer group, and keeps what outlives a session.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use granary_catalog::CatalogView;
use granary_proto::internal::{PartitionProgress, SourceReport};
use granary_proto::v1::{Source, SourceDefinition};
use granary_router::Router;
use granary_types::{Error, ErrorKind, FeatureGroupId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::claim::Claim;
use crate::context::Context;
use crate::encoder::Definitions;
use crate::kafka::connection::Connection;
use crate::kafka::member::{Member, Sample};
use crate::lag::PartitionLag;
use crate::metrics::Metrics;
use crate::reader::{BUFFER_BYTES, Origin, Piece};

#[derive(Debug)]
pub(crate) struct Runner {
    pub(crate) context: Context,
    pub(crate) metrics: Metrics,
    pub(crate) connection: Connection,
    /// The name of the consumer group, without the connection's prefix.
    pub(crate) group: String,
    pub(crate) member: Member,
    /// The router with the source as its caller.
    pub(crate) writer: Router,
    pub(crate) status: Mutex<Status>,
    source: u32,
}

/// What the sessions of a runner have found.
#[derive(Debug, Default)]
pub(crate) struct Status {
    /// Why the last session has failed, or why writes wait.
    pub(crate) problem: Option<String>,
    pub(crate) buffer: Weak<Semaphore>,
    revision: u64,
    run: u32,
    pub(crate) partitions: BTreeMap<u32, PartitionLag>,
    /// Whether each of the recent messages was rejected, the oldest first.
    recent: VecDeque<bool>,
    recently_rejected: u32,
    absent_fields: Vec<String>,
}

impl Runner {
    pub(crate) fn join(
        context: &Context,
        metrics: &Metrics,
        source: &Source,
        connection: &Connection,
    ) -> Result<Self, Error> {
        // A clone has the same sources, and a later source may have the same name.
        let group = format!("{}-{}-{:.8}", source.name, source.id, context.router.catalog().cluster.to_string());
        let writer = granary_router::GuardedRouter::new(context.router.clone())
            .for_caller(context.access.caller_of_source(&source.name)?);
        Ok(Self {
            member: Member::join(&context.runtime, connection, &group, &source.definition().topic)?,
            context: context.clone(),
            metrics: metrics.clone(),
            connection: connection.clone(),
            group,
            writer,
            status: Mutex::default(),
            source: source.id,
        })
    }

    /// `None` if the source was deleted.
    pub(crate) fn definitions(&self, catalog: &CatalogView) -> Option<Definitions> {
        let (source, group) =
            (catalog.sources().find(|it| it.id == self.source)?, |id| catalog.group_by_id(FeatureGroupId(id)).cloned());
        Some(Definitions {
            source: Arc::clone(source),
            group: group(source.definition().feature_group_id)?,
            rejected_group: group(source.id)?,
        })
    }

    pub(crate) fn has_definitions(&self, catalog: &CatalogView, own: &Definitions) -> bool {
        let is_same = |now: Definitions| {
            (now.source.revision, &now.group, &now.rejected_group)
                == (own.source.revision, &own.group, &own.rejected_group)
        };
        self.definitions(catalog).is_some_and(is_same)
    }

    /// Claims partitions for a version of the source that knows the last purge. A later purge ends the claim.
    pub(crate) async fn claim(&self, source: &Source, run: u32, partitions: &[u32]) -> Result<Claim, Error> {
        let claim = Claim::acquire(&self.context.router, source.id, run, partitions).await?;
        let catalog = self.context.router.current_catalog().await?;
        match catalog.sources().any(|it| it.id == source.id && it.purged_at_ms > source.purged_at_ms) {
            true => Err(Error::new(ErrorKind::Conflict, "the group was purged meanwhile")),
            false => Ok(claim),
        }
    }

    pub(crate) fn report(&self) -> SourceReport {
        let (mut status, runtime, of_kafka) = (self.status.lock(), &self.context.runtime, self.member.problem());
        // The lag also grows between two sessions.
        let sample = self.member.samples().borrow().clone();
        if let Some(sample) = sample.as_ref().filter(|_| status.problem.is_some()) {
            status.observe_ends(sample);
        }
        let mut partitions: Vec<_> =
            status.partitions.values().map(|it| it.report(runtime.instant(), runtime.now_millis())).collect();
        // Other consumers have these partitions now, although the last session has not learned of that.
        if self.member.stays_out() {
            partitions.clear();
        }
        partitions.iter_mut().filter(|_| of_kafka.is_some()).for_each(|partition| partition.end_offset = None);
        SourceReport {
            source: self.source,
            revision: status.revision,
            problem: of_kafka.map(|error| error.message).or_else(|| status.problem.clone()).unwrap_or_default(),
            partition_count: sample.map_or(0, |sample| sample.ends.len() as u32),
            partitions,
            recently_rejected: status.recently_rejected,
            absent_fields: status.absent_fields.clone(),
        }
    }

    /// The size of the messages that are read and not yet written.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.status.lock().buffer.upgrade().map_or(0, |buffer| BUFFER_BYTES - buffer.available_permits())
    }
}

impl Status {
    /// Takes the partitions of a new session.
    pub(crate) fn begin(&mut self, source: &Source, progress: Vec<PartitionProgress>) {
        if source.revision != self.revision && source.is_active() {
            (self.recent, self.recently_rejected, self.absent_fields) = Default::default();
        }
        let mut earlier = std::mem::take(&mut self.partitions);
        earlier.retain(|_, _| self.run == source.run().number);
        (self.revision, self.run) = (source.revision, source.run().number);
        for progress in progress {
            let lag = earlier.remove(&progress.partition).unwrap_or_default();
            self.partitions.entry(progress.partition).or_insert(lag).set_progress(progress, None);
        }
    }

    pub(crate) fn progress(&self) -> BTreeMap<u32, PartitionProgress> {
        self.partitions.iter().map(|(partition, lag)| (*partition, lag.progress)).collect()
    }

    /// Takes a sample during a session. Without a backlog, no write can be waiting.
    pub(crate) fn observe(&mut self, sample: &Sample) {
        let has_backlog = self.observe_ends(sample);
        self.problem = self.problem.take().filter(|_| has_backlog);
    }

    /// Returns whether a partition has unwritten messages.
    fn observe_ends(&mut self, sample: &Sample) -> bool {
        let mut has_backlog = false;
        for (partition, lag) in &mut self.partitions {
            let Some(end) = sample.ends.get(*partition as usize) else { continue };
            lag.observe_end(*end, sample.began_at);
            has_backlog |= *end > lag.progress.next_offset;
        }
        has_backlog
    }

    /// Takes a piece that is written. Returns the highest number of recently rejected messages during the piece.
    pub(crate) fn record(&mut self, piece: &Piece, absent_fields: Vec<String>) -> u32 {
        for (partition, (progress, timestamp_ms)) in &piece.progress {
            self.partitions.entry(*partition).or_default().set_progress(*progress, *timestamp_ms);
        }
        (self.problem, self.absent_fields) = (None, absent_fields);
        let mut most = 0;
        for is_rejected in piece.messages.iter().map(Origin::is_rejected) {
            self.recent.push_back(is_rejected);
            let is_full = self.recent.len() > SourceDefinition::RECENT_MESSAGES as usize;
            self.recently_rejected += u32::from(is_rejected);
            self.recently_rejected -= u32::from(is_full && self.recent.pop_front() == Some(true));
            most = most.max(self.recently_rejected);
        }
        most
    }
}
