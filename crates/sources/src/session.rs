//! A session: one claim of some partitions, for one version of the definitions. It ends at the first surprise.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use granary_proto::internal::change_source::Change;
use granary_proto::internal::{DistrustTimestamps, MessageFingerprint, PartitionProgress};
use granary_proto::v1::{Source, SourceDefinition, SourceRun, TimestampRange};
use granary_router::SourceWrite;
use granary_runtime::Backoff;
use granary_types::{Error, ErrorKind};
use tokio::sync::{Semaphore, mpsc};

use crate::claim::Claim;
use crate::dating::Dating;
use crate::encoder::{Definitions, Encoder};
use crate::halt::Halt;
use crate::kafka::member::Sample;
use crate::kafka::partitions::Partitions;
use crate::purges::Verdict;
use crate::reader::{BUFFER_BYTES, Origin, Piece, Reader, check_last_messages, place_of, reject};
use crate::runner::Runner;
use crate::start::{check_partition_count, fix_start};
use crate::topic_check::{KnownTopic, TopicCheck, check_topic_id};

const ADVANCE_INTERVAL: Duration = Duration::from_secs(1);
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The most messages that are written in one round, so that the reader can refill the buffer meanwhile.
const ROUND_MESSAGES_MAX: usize = 8_192;
/// Writes that fail for a shorter time are no problem to report.
const PATIENCE: Duration = Duration::from_secs(5);
/// The timestamps that closely follow a future timestamp are distrusted with it, so that a producer whose clock is ahead changes the
/// catalog only once in this time.
const DISTRUSTED_MS: i64 = 60_000;

pub(crate) struct Session<'a> {
    pub(crate) runner: &'a Runner,
    pub(crate) encoder: Arc<Encoder>,
    claim: Arc<Claim>,
}

impl<'a> Session<'a> {
    pub(crate) async fn run(
        runner: &'a Runner,
        definitions: &Definitions,
        partitions: &[u32],
    ) -> Result<Infallible, Halt> {
        let (source, context) = (&definitions.source, &runner.context);
        if source.run().start_offsets.is_empty() {
            return Err(fix_start(runner, definitions).await?);
        }
        runner.member.assignment().wait_for(|it| it.is_current).await.ok();
        let claim = Arc::new(runner.claim(source, source.run().number, partitions).await?);
        runner.status.lock().begin(source, first_progress(source.run(), &claim));
        let (planned, connection, writer, shared) =
            (definitions.clone(), runner.connection.clone(), runner.writer.clone(), context.clone());
        let encoder = context.runtime.blocking(move || Encoder::new(planned, &connection, writer, &shared)).await;
        let encoder =
            encoder.map_err(|error| Error::new(ErrorKind::Internal, format!("plan the source: {error}")))??;
        let session = Self { runner, encoder: Arc::new(encoder), claim };
        tokio::select! {
            halt = session.read() => halt,
            halt = session.watch_topic() => halt,
            halt = session.watch_messages(), if source.is_active() && source.run().topic_id.is_empty() => halt,
            halt = session.advance() => halt,
            halt = session.serve_replays(), if partitions.contains(&0) => halt,
        }
    }

    fn source(&self) -> &Source {
        &self.encoder.definitions.source
    }

    /// The source with the timestamps that were distrusted since the session began.
    pub(crate) fn current_source(&self) -> Arc<Source> {
        let current = self.runner.definitions(&self.runner.context.router.catalog());
        current.map_or_else(|| Arc::clone(&self.encoder.definitions.source), |it| it.source)
    }

    async fn read(&self) -> Result<Infallible, Halt> {
        let (runner, progress) = (self.runner, self.runner.status.lock().progress());
        if !self.source().is_active() || progress.is_empty() {
            runner.status.lock().problem = None;
            return std::future::pending().await;
        }
        let sample = runner.member.sample_after(runner.context.runtime.instant(), None).await;
        self.check_topic(&sample, &progress)?;
        let starts = progress.values().map(|it| first_offset(it, &sample)).collect::<Result<Vec<_>, _>>()?;
        let topic_check = self.start_topic_check(&sample, &progress)?;
        let (connection, group, topic) =
            (runner.connection.clone(), runner.group.clone(), self.source().definition().topic.clone());
        let (runtime, buffer) = (runner.context.runtime.clone(), Arc::new(Semaphore::new(BUFFER_BYTES)));
        runner.status.lock().buffer = Arc::downgrade(&buffer);
        let reader =
            Reader { runtime, encoder: Arc::clone(&self.encoder), claim: Arc::clone(&self.claim), buffer, progress };
        let read = reader.start(move || Partitions::open(&connection, &group, &topic, starts))?;
        let (sender, confirmed) = mpsc::unbounded_channel();
        tokio::select! {
            Err(halt) = self.confirm(read, &topic_check, sender) => Err(halt),
            halt = self.write_pieces(confirmed) => halt,
        }
    }

    /// The sample has all partitions of `progress`.
    fn start_topic_check(
        &self,
        sample: &Sample,
        progress: &BTreeMap<u32, PartitionProgress>,
    ) -> Result<TopicCheck, Error> {
        let mut last_messages = progress.values().filter_map(|it| Some((it.partition, it.last?)));
        let landmark = last_messages.find(|(partition, last)| last.offset >= sample.begins[*partition as usize]);
        let (name, id) = (self.source().definition().topic.clone(), self.source().run().topic_id.clone());
        let (connection, group, topic) = (self.runner.connection.clone(), self.runner.group.clone(), name.clone());
        TopicCheck::start(KnownTopic { name, id, landmark }, move || Partitions::connect(&connection, &group, &topic))
    }

    /// Passes on the pieces whose definitions and topic were still current after their messages were read. So a message that is produced
    /// after a change never meets the earlier definitions. The reader's buffer bounds both channels.
    async fn confirm(
        &self,
        mut read: mpsc::UnboundedReceiver<Result<Piece, Halt>>,
        topic_check: &TopicCheck,
        confirmed: mpsc::UnboundedSender<Result<Piece, Halt>>,
    ) -> Result<(), Halt> {
        let mut pieces = Vec::new();
        while read.recv_many(&mut pieces, usize::MAX).await > 0 {
            let provenances = Vec::from_iter(pieces.iter().flatten().map(|it| &it.provenance));
            let (catalog, topic) =
                tokio::join!(self.runner.context.router.current_catalog(), topic_check.confirm(&provenances));
            if !self.runner.has_definitions(&*catalog?, &self.encoder.definitions) {
                return Err(Halt::Changed);
            }
            topic?;
            pieces.drain(..).for_each(|piece| drop(confirmed.send(piece)));
        }
        Ok(())
    }

    async fn write_pieces(&self, mut pieces: mpsc::UnboundedReceiver<Result<Piece, Halt>>) -> Result<Infallible, Halt> {
        loop {
            let ended = || Error::new(ErrorKind::Internal, "the reader has ended, which is a bug");
            let (mut piece, mut halt) = (pieces.recv().await.ok_or_else(ended)??, None);
            while piece.writes.len() < ROUND_MESSAGES_MAX
                && let Ok(later) = pieces.try_recv()
            {
                later.map_or_else(|it| halt = Some(it), |later| piece.append(later));
            }
            self.write_piece(piece).await?;
            halt.map_or(Ok(()), Err)?;
        }
    }

    async fn write_piece(&self, mut piece: Piece) -> Result<(), Halt> {
        self.distrust(&piece.future_timestamps).await?;
        self.skip_purged(&mut piece).await?;
        self.store_fingerprints(&piece).await?;
        self.write(&mut piece.writes).await?;
        self.reject_refused(&mut piece).await?;
        self.record(&piece)
    }

    /// Stores the messages whose writes were refused among the rejected messages, unless they were purged from there.
    async fn reject_refused(&self, piece: &mut Piece) -> Result<(), Error> {
        let (mut refused, mut is_kept, dating) = (Vec::new(), vec![true; piece.writes.len()], self.dating());
        for ((write, origin), is_kept) in piece.writes.iter().zip(&mut piece.messages).zip(&mut is_kept) {
            let Some(Err(reason)) = &write.outcome else { continue };
            let Origin::Fitting(message) = origin else { return Err(reason.clone()) };
            let ((id, _), timestamp_ms) = (place_of(&self.encoder, &self.claim, message), message.timestamp_ms);
            *is_kept = !self.encoder.purges.has_rejected(id, dating(timestamp_ms)).await?;
            if *is_kept {
                refused.push(reject(
                    &self.encoder,
                    &self.claim,
                    message,
                    reason,
                    self.runner.context.runtime.now_micros(),
                )?);
                *origin = Origin::Rejected { id, record: None, timestamp_ms };
            }
        }
        piece.retain(&is_kept);
        self.write(&mut refused).await?;
        refused.into_iter().try_for_each(|write| write.outcome.transpose().map(drop))
    }

    /// Returns a function that dates a message, which is read now, by its timestamp.
    fn dating(&self) -> impl Fn(Option<i64>) -> Dating + use<> {
        // A clock that is behind must not make a new message older than a purge.
        let now_ms = self.runner.context.runtime.now_millis().max(self.source().purged_at_ms).cast_signed();
        let source = self.current_source();
        move |timestamp_ms| Dating::of(timestamp_ms, now_ms, &source)
    }

    /// Records timestamps that are in the future, because whoever reads their messages again later cannot see that.
    async fn distrust(&self, timestamps_ms: &[i64]) -> Result<(), Error> {
        let (source, context) = (self.current_source(), &self.runner.context);
        let range = |&first_ms: &i64| {
            // Timestamps in a wrong unit are far ahead, and also advance faster than the time.
            let length_ms = DISTRUSTED_MS + (first_ms - context.runtime.now_millis().cast_signed()).max(0) / 64;
            TimestampRange { first_ms, last_ms: first_ms.saturating_add(length_ms) }
        };
        let ranges =
            TimestampRange::cover(timestamps_ms.iter().filter(|it| !source.distrusts(**it)).map(range).collect());
        if ranges.is_empty() {
            return Ok(());
        }
        context.router.record_source_change(source.id, Change::DistrustTimestamps(DistrustTimestamps { ranges })).await
    }

    /// No offset of a partition is taken before the shards have a fingerprint. Without a fingerprint, the next session would skip
    /// the taken offsets of a topic that was created again.
    async fn store_fingerprints(&self, piece: &Piece) -> Result<(), Error> {
        let with_fingerprint = |(partition, first): (&u32, &MessageFingerprint)| PartitionProgress {
            last: Some(*first),
            ..self.runner.status.lock().partitions[partition].progress
        };
        self.claim.advance(piece.first_messages.iter().map(with_fingerprint).collect()).await
    }

    /// Leaves out the messages that are older than a purge of their records, and refuses the messages that may be.
    async fn skip_purged(&self, piece: &mut Piece) -> Result<(), Halt> {
        let (purges, dating, mut is_kept) = (&self.encoder.purges, self.dating(), vec![true; piece.writes.len()]);
        for ((write, origin), is_kept) in piece.writes.iter_mut().zip(&piece.messages).zip(&mut is_kept) {
            let (record, timestamp_ms) = match origin {
                Origin::Fitting(message) => (Some(&write.write().record), message.timestamp_ms),
                Origin::Rejected { id, timestamp_ms, .. }
                    if purges.has_rejected(*id, dating(*timestamp_ms)).await? =>
                {
                    *is_kept = false;
                    continue;
                }
                Origin::Rejected { record, timestamp_ms, .. } => (record.as_ref(), *timestamp_ms),
            };
            match purges.judge(record, dating(timestamp_ms)).await? {
                Verdict::Unchecked(gap) => return Err(Halt::Unchecked(gap)),
                Verdict::New | Verdict::Accepted(_) => {}
                Verdict::Purged => *is_kept = false,
                Verdict::InDoubt(_) if origin.is_rejected() => {}
                Verdict::InDoubt(reason) => write.outcome = Some(Err(reason)),
            }
        }
        piece.retain(&is_kept);
        Ok(())
    }

    /// Gives each write its outcome, however long the shards or a quota hold the writes back.
    pub(crate) async fn write(&self, mut writes: &mut [SourceWrite]) -> Result<(), Error> {
        let (router, runtime) = (&self.runner.writer, &self.runner.context.runtime);
        while !writes.is_empty() {
            let (most, round) = (router.wait_for_write_quota(self.encoder.definitions.group.id).await, writes);
            let (round, rest) = round.split_at_mut(most.min(round.len()));
            let (began, mut backoff) =
                (runtime.instant(), Backoff::new(Duration::from_millis(20), Duration::from_secs(1)));
            while let Err(error) = router.write_from_source(round).await {
                if !error.kind.is_temporary() {
                    return Err(error);
                }
                if began.elapsed() > PATIENCE {
                    self.runner.status.lock().problem = Some(format!("write to the shards: {error}"));
                }
                runtime.sleep(backoff.next_pause(runtime)).await;
            }
            writes = rest;
        }
        Ok(())
    }

    /// Counts a piece that is written.
    fn record(&self, piece: &Piece) -> Result<(), Halt> {
        let (source, rejected) = (self.source(), piece.messages.iter().filter(|it| it.is_rejected()).count());
        for (outcome, count) in
            [("written", piece.messages.len() - rejected), ("rejected", rejected), ("skipped", piece.skipped)]
        {
            self.runner.metrics.count(&source.name, outcome, count);
        }
        let most_rejected = self.runner.status.lock().record(piece, self.encoder.mapping.absent_fields());
        if most_rejected <= source.definition().max_rejected {
            return Ok(());
        }
        let (recent, group) = (SourceDefinition::RECENT_MESSAGES, &source.rejected_group);
        Err(Halt::Stop(format!(
            "{most_rejected} of the last {recent} messages were rejected: the reasons are in the feature group {group}"
        )))
    }

    async fn watch_topic(&self) -> Result<Infallible, Halt> {
        let (runner, mut samples) = (self.runner, self.runner.member.samples());
        loop {
            let (progress, instant) = (runner.status.lock().progress(), runner.context.runtime.instant());
            samples.changed().await.ok();
            let Some(sample) = samples.borrow_and_update().clone() else { continue };
            // The end in an older sample may be before messages that are written.
            if self.source().is_active() && sample.began_at >= instant {
                self.check_topic(&sample, &progress)?;
            }
            runner.status.lock().observe(&sample);
        }
    }

    /// For brokers that have no ids of topics: checks again and again that the topic still has the messages that were written.
    async fn watch_messages(&self) -> Result<Infallible, Halt> {
        let (runner, mut earlier) = (self.runner, Vec::new());
        loop {
            let present = runner.status.lock().progress().into_values().filter(|it| it.last.is_some()).collect();
            let checked = std::mem::replace(&mut earlier, present);
            let (connection, group) = (runner.connection.clone(), runner.group.clone());
            let topic = self.source().definition().topic.clone();
            let check =
                move || check_last_messages(&checked, |starts| Partitions::open(&connection, &group, &topic, starts));
            runner.context.runtime.blocking(check).await.unwrap_or(Ok(()))?;
            runner.context.runtime.sleep(if earlier.is_empty() { ADVANCE_INTERVAL } else { RECHECK_INTERVAL }).await;
        }
    }

    fn check_topic(&self, sample: &Sample, progress: &BTreeMap<u32, PartitionProgress>) -> Result<(), Halt> {
        check_topic_id(&self.source().run().topic_id, &sample.topic_id)?;
        check_partition_count(sample)?;
        for PartitionProgress { partition, next_offset, .. } in progress.values() {
            if let Some(end) = sample.ends.get(*partition as usize).filter(|end| *end < next_offset) {
                return Err(Halt::Stop(format!(
                    "the topic was created again or has lost messages, because a partition ends before the messages that were \
                     read: partition={partition} next_offset={next_offset} end_offset={end}"
                )));
            }
        }
        Ok(())
    }

    /// Tells the shards how far the partitions are written, so that the next session need not begin earlier.
    async fn advance(&self) -> Result<Infallible, Halt> {
        let mut known: BTreeMap<_, _> =
            self.claim.partitions.iter().map(|(partition, it)| (*partition, it.next_offset())).collect();
        loop {
            let progress = self.runner.status.lock().progress();
            let moved: Vec<_> = progress.values().filter(|it| it.next_offset > known[&it.partition]).copied().collect();
            match self.claim.advance(moved.clone()).await {
                Ok(()) if moved.is_empty() => {}
                Ok(()) => {
                    known.extend(moved.iter().map(|it| (it.partition, it.next_offset)));
                    self.runner.member.commit(Vec::from_iter(known.clone()));
                }
                Err(error) if error.kind.is_temporary() => tracing::debug!(%error, "the progress is not stored"),
                Err(error) => return Err(error.into()),
            }
            self.runner.context.runtime.sleep(ADVANCE_INTERVAL).await;
        }
    }
}

/// How far each partition of a claim is written.
fn first_progress(run: &SourceRun, claim: &Claim) -> Vec<PartitionProgress> {
    let first = claim.partitions.iter().map(|(&partition, state)| {
        let start = run.start_offsets.get(partition as usize).copied().unwrap_or(0).max(state.next_offset());
        let next_offset = (start..).find(|offset| !state.has_taken(*offset)).expect("few offsets are taken");
        PartitionProgress { partition, next_offset, last: state.progress.and_then(|it| it.last) }
    });
    first.collect()
}

/// The partition, and the offset at which its reading begins: that of an earlier message, for its fingerprint.
fn first_offset(
    &PartitionProgress { partition, next_offset, last }: &PartitionProgress,
    sample: &Sample,
) -> Result<(u32, u64), Halt> {
    let unknown =
        || Error::new(ErrorKind::Unavailable, format!("the brokers do not know a partition: partition={partition}"));
    match *sample.begins.get(partition as usize).ok_or_else(unknown)? {
        begin if begin > next_offset => Err(Halt::Stop(format!(
            "Kafka has deleted messages before they were read: partition={partition} next_offset={next_offset} first_offset={begin}"
        ))),
        begin => Ok((
            partition,
            last.map(|it| it.offset)
                .or(next_offset.checked_sub(1))
                .filter(|it| (begin..next_offset).contains(it))
                .unwrap_or(next_offset),
        )),
    }
}
