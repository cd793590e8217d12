//! Starts the archiver's slow work when it is due: bases, the retention and verifications.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use granary_catalog::CatalogView;
use granary_proto::internal::BackupVerification;
use granary_types::{NodeId, StreamId};

use super::Archiver;
use super::poll::Poll;
use crate::retention::Retention;
use crate::settings::millis;
use crate::{Archive, Base, ClusterClient, Error, Metrics, verify};

/// A shard gets a new base when its log has grown by this many times its last base, and at least by so many bytes.
const LOG_BYTES_PER_BASE_BYTE: u64 = 2;
const LOG_BYTES_MIN: u64 = 16 << 20;
const BASES_IN_FLIGHT: usize = 2;
/// How often the bases and the last verification are read again, because other processes may have changed them.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a verification that new bases do not mend, or that has not ended. It may have ended the process.
const ATTEMPT_AGAIN_AFTER: Duration = Duration::from_hours(3);
/// The pause after a verification that has failed.
pub(super) const VERIFY_AGAIN_AFTER: Duration = Duration::from_mins(10);

impl Archiver {
    /// Learns what the tasks and other processes have stored.
    pub(super) async fn refresh(&mut self) -> Result<(), Error> {
        let (runtime, now) = (self.client.runtime(), self.client.runtime().instant());
        for task in [&mut self.base_task, &mut self.retention_task, &mut self.verification_task] {
            if task.has_ended(runtime, &self.metrics) {
                self.refreshed_at = None;
            }
        }
        if self.refreshed_at.is_some_and(|at| now < at + REFRESH_INTERVAL) {
            return Ok(());
        }
        self.archive.keys.refresh().await?;
        let (bases, verification) = (self.archive.bases().await?, self.archive.verification().await?);
        if !verification.problems.is_empty() && verification.began_at_ms != self.verification.began_at_ms {
            tracing::error!(problems = ?verification.problems, "the backup is damaged, taking new bases");
            // A warehouse may have been put back to a copy with fewer objects.
            (self.renew_before, self.stored_catalog) = (verification.last_number.min(self.stored.number) + 1, 0);
            self.intact_from = self.intact_from.max(if verification.is_proven { 0 } else { self.renew_before });
        }
        if !self.bases.is_empty() {
            self.based_at.extend(bases.difference(&self.bases).map(|base| (base.stream, now)));
        }
        (self.bases, self.verification, self.refreshed_at) = (bases, verification, Some(now));
        let succeeded_at_ms = Some(self.verification.succeeded_at_ms).filter(|ms| *ms > 0);
        self.metrics.verified_at_ms.store(succeeded_at_ms.unwrap_or_else(|| self.began_at_ms()), Ordering::Relaxed);
        self.metrics.verification_failed.set(self.has_failed_verification().into());
        Ok(())
    }

    /// The newest base of a shard that the present log continues.
    pub(super) fn newest_base(&self, stream: StreamId) -> Option<&Base> {
        let (needed_from, first) =
            (self.next.shards.get(&stream)?.base_needed_from.unwrap_or(0), Base::after(&self.stored, stream, 0));
        let later = self.bases.range(Base { next_log: self.intact_from, log_bytes: 0, ..first }..);
        later
            .take_while(|base| base.stream == stream && base.next_log <= first.next_log)
            .filter(|base| base.index >= needed_from)
            .last()
    }

    /// The bases that should be taken now, each with a node to read it from.
    pub(super) fn due_bases(&self, catalog: &CatalogView, poll: &Poll) -> Vec<(Base, NodeId)> {
        // The monotonic clock keeps a wrong time of day from making every base old.
        let is_old = |base: &Base| {
            poll.began_at_ms.saturating_sub(base.taken_at_ms) >= millis(self.settings.base_interval)
                && self
                    .based_at
                    .get(&base.stream)
                    .is_none_or(|at| self.client.runtime().instant() - *at >= self.settings.base_interval / 2)
        };
        let due = |stream: StreamId| {
            let (log, erasures) =
                (self.next.shards.get(&stream)?, self.readers.get(&stream)?.reached.as_ref()?.erasures);
            let is_outdated = |base: &Base| {
                log.log_bytes.saturating_sub(base.log_bytes) >= LOG_BYTES_MIN.max(LOG_BYTES_PER_BASE_BYTE * base.bytes)
                    || base.next_log < self.renew_before
                    || is_old(base)
                    || (base.erasures + 1..=erasures).contains(&catalog.erasures().discard_before)
            };
            self.newest_base(stream).is_none_or(is_outdated).then_some(())?;
            let current = poll.replicas(stream).iter().filter(|replica| replica.index >= log.last.index);
            let replica = current.min_by_key(|replica| (replica.progress.leads, self.client.runtime().random_id()))?;
            Some((Base::after(&self.stored, stream, erasures), replica.node))
        };
        let may_start = self.base_task.may_start(self.client.runtime());
        let own =
            catalog.shards().iter().filter(|shard| may_start && catalog.is_restoring(shard.id) == self.is_in_restore);
        let mut due: Vec<_> = own.filter_map(|shard| due(shard.stream)).collect();
        // The tables wait for a shard without a base, so it comes first, and few other bases may be in its way.
        due.sort_by_key(|(base, _)| self.newest_base(base.stream).map(|newest| newest.taken_at_ms));
        let is_urgent = |base: &Base| {
            self.newest_base(base.stream).is_none_or(|newest| newest.erasures < catalog.erasures().discard_before)
        };
        due.truncate(BASES_IN_FLIGHT.max(due.iter().filter(|(base, _)| is_urgent(base)).count()));
        due
    }

    /// No entry may be pending, so that the log after a base has nothing from before an erasure that the base has.
    pub(super) fn start_bases(&mut self, due: Vec<(Base, NodeId)>) {
        let take =
            |(base, node)| take_base(self.client.clone(), self.archive.clone(), self.metrics.clone(), base, node);
        let all = stream::iter(due.into_iter().map(take).collect::<Vec<_>>()).buffer_unordered(BASES_IN_FLIGHT);
        let work = all.fold(Ok(()), |first, next| std::future::ready(Result::and(first, next)));
        self.base_task.start(self.client.runtime(), Arc::clone(&self.coverage.requested), work.boxed());
    }

    pub(super) fn start_retention(&mut self, catalog: &CatalogView) {
        let (runtime, discard_before) = (self.client.runtime(), catalog.erasures().discard_before);
        let is_purging = self.bases.iter().any(|base| base.erasures < discard_before);
        if is_purging {
            self.verification_task.abort();
        }
        let is_due = self.retained_at.is_none_or(|at| runtime.instant() >= at + REFRESH_INTERVAL);
        if !(is_due || is_purging)
            || self.verification_task.is_running()
            || !self.retention_task.may_start(runtime)
            || !self.is_whole()
        {
            return;
        }
        let (settings, head) = (self.settings.clone(), self.stored.clone());
        // A single clock that is far ahead must not delete the history.
        let newest_ms = self.bases.iter().map(|base| base.taken_at_ms).max().unwrap_or(0);
        let now_ms = runtime.now_millis().min(newest_ms.saturating_add(millis(settings.base_interval)));
        let retention =
            Retention { settings, now_ms, head, discard_before, damaged: self.verification.damaged_bases.clone() };
        if is_due || retention.kept(&self.bases).len() < self.bases.len() {
            self.retained_at = Some(runtime.instant());
            let work = retention.run(self.repository.clone(), self.archive.clone());
            self.retention_task.start(runtime, Arc::clone(&self.coverage.requested), work.boxed());
        }
    }

    pub(super) fn start_verification(&mut self) {
        let (runtime, mut interval) = (self.client.runtime().background(), self.settings.verify_interval);
        let BackupVerification { began_at_ms, attempted_at_ms, is_proven, .. } = self.verification;
        if began_at_ms > 0 && !is_proven && attempted_at_ms == 0 {
            interval = interval.min(VERIFY_AGAIN_AFTER);
        } else if attempted_at_ms > 0 || self.has_failed_verification() {
            interval = interval.min(ATTEMPT_AGAIN_AFTER);
        }
        let last_ms = Some(began_at_ms.max(attempted_at_ms)).filter(|ms| *ms > 0).unwrap_or_else(|| self.began_at_ms());
        let is_due = !interval.is_zero() && runtime.now_millis().saturating_sub(last_ms) >= millis(interval);
        let is_busy = self.base_task.is_running() || self.retention_task.is_running();
        if is_due && !is_busy && self.verification_task.may_start(&runtime) && self.is_whole() {
            let (own, repository, archive) = (runtime.clone(), self.repository.clone(), self.archive.clone());
            let temp_dir = self.settings.temp_dir.clone();
            let work = async move { verify(&own, &repository, &archive, &temp_dir).await.map(drop) };
            self.verification_task.start(&runtime, Arc::clone(&self.coverage.requested), work.boxed());
        }
    }

    /// Whether the stored manifest has reached the newest base of each shard.
    pub(super) fn is_whole(&self) -> bool {
        let has_base = |stream: &StreamId| self.newest_base(*stream).is_some_and(|base| base.precedes(&self.stored));
        !self.next.shards.is_empty() && self.next.shards.keys().all(has_base)
    }

    pub(super) fn has_failed_verification(&self) -> bool {
        self.verification.succeeded_at_ms != self.verification.began_at_ms
    }

    fn began_at_ms(&self) -> u64 {
        self.bases.iter().map(|base| base.taken_at_ms).fold(self.client.runtime().now_millis(), u64::min)
    }
}

async fn take_base(
    client: ClusterClient,
    archive: Archive,
    metrics: Metrics,
    base: Base,
    node: NodeId,
) -> Result<(), Error> {
    let parts = client.read_base(node, base.stream).await?;
    let Base { stream, index, bytes, .. } = archive.put_base(client.runtime(), base, parts).await?;
    metrics.written_bytes.with_label_values(&["base"]).inc_by(bytes);
    tracing::debug!(shard = %stream.shard, index, bytes, "stored a base");
    Ok(())
}
