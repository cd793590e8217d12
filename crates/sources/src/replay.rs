//! Replays of dead letters: the consumer of partition 0 tries the rejected messages again.
//!
//! A message is written to its group in one shard, and deleted from the rejected messages in another. Both are writes of a
//! partition that no topic has, whose offsets are hashes of the messages. So after a crash between the two writes, the
//! next claim says which messages only lack their delete. A restore may lose the last writes of any shard, so each step waits until
//! the backup has the step before.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use granary_backup::ClusterClient;
use granary_proto::internal::change_source::Change;
use granary_proto::internal::{ReplayWatch, SourceOffset};
use granary_proto::v1::{Source, SourceReplay};
use granary_router::{OnlineState, SourceWrite};
use granary_types::{Error, ErrorKind, FeatureGroup, Version, Write, WriteKind, WriteStamp};
use xxhash_rust::xxh3::xxh3_64;

use crate::claim::Claim;
use crate::dating::Dating;
use crate::dead_letter::{MessageId, Rejected};
use crate::dead_letter_queue::{Copies, Place, RECORDS_PER_READ, RejectedGroup};
use crate::halt::Halt;
use crate::history::{self, Candidate, Rivals};
use crate::kafka::Message;
use crate::kafka::partitions::Partitions;
use crate::mapping::Outcome;
use crate::purges::Verdict;
use crate::session::Session;

const PARTITION: u32 = u32::MAX;
/// Each round makes the compactor commit to the table, so rounds are large.
const ROUND_MESSAGES: usize = 4_096;
const ROUND_BYTES: usize = 8 << 20;
/// No key narrows the search for write ids, so each query reads all that the source has written since.
const IDS_PER_QUERY: usize = 512;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const BACKUP_TIMEOUT: Duration = Duration::from_secs(60);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const OVERTAKEN: &str = "the message might replace a write or a load that came during the replay: replay again";
const WOULD_REPLACE: &str = "the message would replace a write of its record that is later, or may be later: delete the message, or \
                             replay with --overwrite";
const READ_AGAIN: &str = "the source was reset to before the message, and reads the message itself: let the source catch up and \
                          replay again, or delete the message";
const MAY_UNDO: &str = "the online store has forgotten deletes that came after the message, and no history says whether the \
                        record was among them: delete the message, or replay with --overwrite";

/// The writes that a replay makes for a message.
#[derive(Clone, Copy)]
enum Step {
    ToGroup = 0,
    ToRejected = 1,
}

/// The result of a message that must not be written: `Ok` if the message is done, and otherwise why it stays rejected.
type Decision = Option<Result<(), Error>>;

/// The messages of one claim.
struct Round<'a> {
    messages: &'a [Copies],
    /// With the indexes of their messages.
    writes: Vec<(usize, SourceWrite)>,
    /// One for each message.
    results: Vec<Result<(), Error>>,
}

struct Replay<'a> {
    session: &'a Session<'a>,
    cluster: ClusterClient,
    result: SourceReplay,
    /// The stamp of the last online version that this replay has written, by the hash of its record.
    own_stamps: HashMap<u64, WriteStamp>,
    /// Why the table cannot be checked. Later rounds do not wait for the table again.
    table_error: Option<Error>,
}

impl Session<'_> {
    pub(crate) async fn serve_replays(&self) -> Result<Infallible, Halt> {
        let (context, source) = (&self.runner.context, &self.encoder.definitions.source);
        let mut catalog = context.catalog.clone();
        loop {
            let asked =
                catalog.borrow_and_update().source(&source.name).ok().and_then(|it| it.replay).filter(|it| !it.is_done);
            let Some(result) = asked else {
                if catalog.changed().await.is_err() {
                    return std::future::pending().await;
                }
                continue;
            };
            let cluster = ClusterClient::new(&context.runtime, context.catalog.clone());
            let mut replay = Replay { session: self, cluster, result, own_stamps: HashMap::new(), table_error: None };
            while let Err(error) = replay.run().await {
                tracing::warn!(source = source.name, %error, "the replay fails, and is tried again");
                context.runtime.sleep(RETRY_PAUSE).await;
            }
            let done = Change::SetReplay(SourceReplay { is_done: true, ..replay.result });
            while context
                .router
                .record_source_change(source.id, done.clone())
                .await
                .is_err_and(|it| it.kind.is_temporary())
            {
                context.runtime.sleep(RETRY_PAUSE).await;
            }
        }
    }
}

impl<'a> Replay<'a> {
    async fn run(&mut self) -> Result<(), Error> {
        self.result.still_rejected = 0;
        let places = self.rejected_group().list().await?;
        self.cluster.wait_for_backup(BACKUP_TIMEOUT).await?;
        let mut rest = places.chunks(RECORDS_PER_READ).peekable();
        while rest.peek().is_some() {
            let claim = self.claim().await?;
            let messages = self.read_round(&mut rest).await?;
            let results = self.write_to_group(&claim, &messages).await?;
            self.finish_round(claim, messages.into_iter().zip(results)).await?;
        }
        Ok(())
    }

    async fn read_round(&self, rest: &mut impl Iterator<Item = &[Place]>) -> Result<Vec<Copies>, Error> {
        let (mut round, mut bytes) = (Vec::new(), 0);
        while round.len() < ROUND_MESSAGES
            && bytes < ROUND_BYTES
            && let Some(places) = rest.next()
        {
            let read = self.rejected_group().read(places).await?;
            bytes += read.iter().flat_map(|it| &it.0).map(Rejected::bytes).sum::<usize>();
            round.extend(read);
        }
        Ok(round)
    }

    /// Returns a claim without taken offsets, after it has completed the round of an earlier claim.
    async fn claim(&mut self) -> Result<Claim, Error> {
        loop {
            let claim = self.session.runner.claim(self.source(), 0, &[PARTITION]).await?;
            let state = &claim.partitions[&PARTITION];
            if state.taken.is_empty() {
                return Ok(claim);
            }
            let mut written = Vec::new();
            for places in self.rejected_group().list().await?.chunks(RECORDS_PER_READ) {
                let messages = self.rejected_group().read(places).await?.into_iter();
                written.extend(messages.filter(|it| state.has_taken(self.offset_in_group(&claim, it).offset)));
            }
            self.finish_round(claim, written.into_iter().map(|it| (it, Ok(())))).await?;
        }
    }

    /// Returns for each message why it stays rejected.
    async fn write_to_group(&mut self, claim: &Claim, messages: &[Copies]) -> Result<Vec<Result<(), Error>>, Error> {
        let mut round = Round { messages, writes: Vec::new(), results: vec![Ok(()); messages.len()] };
        for (index, outcome) in self.encode(claim, messages).await?.into_iter().enumerate() {
            match outcome {
                Ok(write) => round.writes.extend(write.map(|write| (index, write))),
                Err(reason) => round.results[index] = Err(reason),
            }
        }
        round.decide(self.check_purges(&round).await);
        round.decide(self.check_later_runs(&round).await);
        if !self.result.overwrites && !round.writes.is_empty() {
            round.decide(self.check_later_writes(claim, &self.candidates(&round)).await?);
        }
        let (indexes, mut writes): (Vec<_>, Vec<_>) = round.writes.into_iter().unzip();
        self.session.write(&mut writes).await?;
        for (index, write) in indexes.into_iter().zip(writes) {
            round.results[index] = self.result_of(write);
        }
        Ok(round.results)
    }

    fn result_of(&mut self, mut write: SourceWrite) -> Result<(), Error> {
        let outcome = write.outcome.take().expect("the write was sent");
        let ack = outcome.map_err(|error| if error.kind.is_temporary() { Error::invalid(OVERTAKEN) } else { error })?;
        self.own_stamps.extend(ack.became_online.then(|| (xxh3_64(write.write().record.as_bytes()), ack.stamp)));
        Ok(())
    }

    /// A candidate for each write of a round.
    fn candidates<'r>(&self, round: &'r Round<'_>) -> Vec<Candidate<'r>> {
        let source = self.session.current_source();
        let candidate = |(write, message): (&'r Write, &Copies)| Candidate {
            write,
            time_us: dating(message, &source).earliest_us(),
            runs: self.source().run().runs_of_same_topic(message.last().id.run),
        };
        round.pending().map(candidate).collect()
    }

    /// Leaves a message to a later run that has written it, or that will still read it.
    async fn check_later_runs(&mut self, round: &Round<'_>) -> Vec<Decision> {
        let ids = Vec::from_iter(round.pending().map(|(_, message)| message.last().id));
        let candidates = self.candidates(round).into_iter().enumerate();
        let (indexes, earlier): (Vec<_>, Vec<_>) =
            candidates.filter(|(index, it)| ids[*index].run < *it.runs.end()).unzip();
        let (is_written, run) = (self.written_by_later_runs(&earlier).await, self.source().run());
        let mut decisions = vec![None; ids.len()];
        for (number, (index, candidate)) in indexes.into_iter().zip(earlier).enumerate() {
            let start = run.start_offsets.get(ids[index].partition as usize).copied().unwrap_or(0);
            let is_read_again = candidate.runs.contains(&run.number) && ids[index].offset >= start;
            decisions[index] = match &is_written {
                Err(error) => Some(Err(error.clone())),
                Ok(is_written) if is_written[number] => Some(Ok(())),
                Ok(_) => is_read_again.then(|| Err(Error::invalid(READ_AGAIN))),
            };
        }
        decisions
    }

    /// The stores have the writes from before the watch, and the shards refuse to replace the writes after that.
    async fn check_later_writes(&mut self, claim: &Claim, writes: &[Candidate<'_>]) -> Result<Vec<Decision>, Error> {
        let watch = ReplayWatch::of(self.group(), writes.iter().map(|it| it.write));
        claim.watch(watch.clone()).await?;
        let rivals = match self.rivals(writes).await {
            Ok(rivals) => rivals,
            Err(error) => return Ok(vec![Some(Err(error)); writes.len()]),
        };
        let states = self.online_states(writes).await?;
        // After the reads, so that nothing is forgotten in between. A history has the deletes that the shards have forgotten.
        let forgotten = if self.group().offline.is_none() { claim.watch(watch).await? } else { WriteStamp(0) };
        let check = |((it, rivals), state): ((&Candidate<'_>, Rivals), OnlineState)| {
            if rivals.is_any_later || self.replaces(it.write, &state, rivals.last_stamp_us.max(it.time_us)) {
                Some(Err(Error::invalid(WOULD_REPLACE)))
            } else {
                may_undo_delete(it, &state, forgotten).then(|| Err(Error::invalid(MAY_UNDO)))
            }
        };
        Ok(writes.iter().zip(rivals).zip(states).map(check).collect())
    }

    async fn online_states(&self, writes: &[Candidate<'_>]) -> Result<Vec<OnlineState>, Error> {
        if self.group().online.is_none() {
            return Ok(vec![OnlineState::default(); writes.len()]);
        }
        let mut states = Vec::with_capacity(writes.len());
        for writes in writes.chunks(RECORDS_PER_READ) {
            let records: Vec<_> = writes.iter().map(|it| it.write.record.text()).collect();
            states.extend(self.session.runner.context.router.online_states(self.group(), &records).await?);
        }
        Ok(states)
    }

    async fn encode(&self, claim: &Claim, messages: &[Copies]) -> Result<Vec<Outcome<SourceWrite>>, Error> {
        let (runner, encoder) = (self.session.runner, Arc::clone(&self.session.encoder));
        let rejected = Vec::from_iter(messages.iter().map(|it| (it.last().clone(), self.offset_in_group(claim, it))));
        let (connection, group) = (runner.connection.clone(), runner.group.clone());
        let encoded = runner.context.runtime.blocking(move || {
            let topic = &encoder.definitions.source.definition().topic;
            let mut outcomes = Vec::new();
            // One by one, because a message from Kafka may be large.
            for (rejected, offset) in &rejected {
                let open =
                    || Partitions::open(&connection, &group, topic, [(rejected.id.partition, rejected.id.offset)]);
                match whole_message(rejected, open) {
                    Ok(message) => outcomes.extend(encoder.encode(&[message], |_| (rejected.id, *offset))?),
                    Err(reason) => outcomes.push(Err(reason)),
                }
            }
            Ok(outcomes)
        });
        encoded.await.map_err(|error| Error::new(ErrorKind::Internal, format!("encode the messages: {error}")))?
    }

    /// After a failure of the query service, the remaining messages stay rejected.
    async fn check_purges(&self, round: &Round<'_>) -> Vec<Decision> {
        let (source, mut decisions) = (self.session.current_source(), Vec::new());
        for (write, message) in round.pending() {
            match self.session.encoder.purges.judge(Some(&write.record), dating(message, &source)).await {
                Ok(Verdict::Purged) => decisions.push(Some(Ok(()))),
                Ok(Verdict::InDoubt(reason)) if !self.result.overwrites => decisions.push(Some(Err(reason))),
                Ok(Verdict::Unchecked(gap) | Verdict::Accepted(gap)) if !self.result.overwrites => {
                    decisions.push(Some(Err(gap.refusal())))
                }
                Ok(_) => decisions.push(None),
                Err(error) => {
                    decisions.resize(round.writes.len(), Some(Err(error)));
                    break;
                }
            }
        }
        decisions
    }

    /// What the table has of the writes that compete with these writes.
    async fn rivals(&mut self, writes: &[Candidate<'_>]) -> Result<Vec<Rivals>, Error> {
        let (service, group) = (&self.session.runner.context.query_service, &self.session.encoder.definitions.group);
        if group.offline.is_none() || writes.is_empty() {
            return Ok(vec![Rivals::default(); writes.len()]);
        }
        history::check_no_load(service, group).await?;
        self.wait_for_table().await?;
        let mut rivals = Vec::with_capacity(writes.len());
        for writes in writes.chunks(RECORDS_PER_READ) {
            rivals.extend(history::rivals(service, group, writes).await?);
        }
        Ok(rivals)
    }

    async fn written_by_later_runs(&mut self, writes: &[Candidate<'_>]) -> Result<Vec<bool>, Error> {
        let (service, group) = (&self.session.runner.context.query_service, &self.session.encoder.definitions.group);
        if group.offline.is_none() || writes.is_empty() {
            return Ok(vec![false; writes.len()]);
        }
        self.wait_for_table().await?;
        let mut is_written = Vec::with_capacity(writes.len());
        for writes in writes.chunks(IDS_PER_QUERY) {
            is_written.extend(history::written_by_later_runs(service, group, writes).await?);
        }
        Ok(is_written)
    }

    async fn wait_for_table(&mut self) -> Result<(), Error> {
        if self.table_error.is_none() {
            self.table_error =
                history::wait_for_table(&self.session.runner.context.query_service, self.group()).await.err();
        }
        self.table_error.clone().map_or(Ok(()), Err)
    }

    /// Whether a write replaces an online version that the table does not have, and that this replay has not written itself.
    /// Versions up to `known_until_us` are known to be earlier than the message.
    fn replaces(&self, write: &Write, state: &OnlineState, known_until_us: i64) -> bool {
        let uses_write_time = self.group().uses_write_time;
        let replaced = state.version.filter(|it| uses_write_time || it.event_time == write.event_time);
        let undone = state.hard_deletes().filter(|it| uses_write_time || it.event_time >= write.event_time);
        let own = self.own_stamps.get(&xxh3_64(write.record.as_bytes()));
        replaced.into_iter().chain(undone).any(|it| it.stamp.micros() > known_until_us && Some(&it.stamp) != own)
    }

    /// Deletes the messages that are done from the rejected messages, and gives the others their present reasons.
    async fn finish_round(
        &mut self,
        claim: Claim,
        results: impl Iterator<Item = (Copies, Result<(), Error>)>,
    ) -> Result<(), Error> {
        let (encoder, mut writes, mut replayed) = (&self.session.encoder, Vec::new(), 0);
        for (Copies(records), result) in results {
            replayed += usize::from(result.is_ok());
            self.result.still_rejected += u64::from(result.is_err());
            for record in records {
                let (kind, record) = match &result {
                    Ok(()) => (WriteKind::SoftDelete, record),
                    Err(reason) if reason.message == record.reason => continue,
                    Err(reason) => (WriteKind::Put, record.with_reason(reason.clone())),
                };
                writes.push(encoder.encode_rejected(
                    kind,
                    &record,
                    offset(&claim, &record.id.to_string(), Step::ToRejected),
                )?);
            }
        }
        self.wait_for_backup(&claim).await?;
        self.session.write(&mut writes).await?;
        self.result.replayed += replayed as u64;
        self.session.runner.metrics.count(&encoder.definitions.source.name, "replayed", replayed);
        self.wait_for_backup(&claim).await?;
        claim.release().await
    }

    /// Waits until no restore can lose the writes of a claim.
    async fn wait_for_backup(&self, claim: &Claim) -> Result<(), Error> {
        self.cluster.wait_for_backup(BACKUP_TIMEOUT).await?;
        claim.check().await
    }

    /// The offset of a message's write to its group, which is the same for all records of the message.
    fn offset_in_group(&self, claim: &Claim, message: &Copies) -> SourceOffset {
        let first_run = *self.source().run().runs_of_same_topic(message.last().id.run).start();
        let id = MessageId { run: first_run, ..message.last().id };
        offset(claim, &format!("{id}-{}", message.last().message.hash()), Step::ToGroup)
    }

    fn source(&self) -> &'a Source {
        &self.session.encoder.definitions.source
    }

    fn group(&self) -> &Arc<FeatureGroup> {
        &self.session.encoder.definitions.group
    }

    fn rejected_group(&self) -> RejectedGroup<'a> {
        RejectedGroup::new(&self.session.runner.context.router, &self.session.encoder.definitions)
    }
}

impl Round<'_> {
    /// The writes that no check has stopped, with their messages.
    fn pending(&self) -> impl Iterator<Item = (&Write, &Copies)> {
        self.writes.iter().map(|(index, it)| (it.write(), &self.messages[*index]))
    }

    /// `decisions` has an element for each pending write.
    fn decide(&mut self, decisions: Vec<Decision>) {
        for ((index, write), decision) in std::mem::take(&mut self.writes).into_iter().zip(decisions) {
            match decision {
                Some(result) => self.results[index] = result,
                None => self.writes.push((index, write)),
            }
        }
    }
}

fn dating(message: &Copies, source: &Source) -> Dating {
    Dating::of(message.last().message.timestamp_ms, message.first_rejected_ms(), source)
}

/// Whether a forgotten delete of a record may be later than a message, and would be undone by the message's write.
fn may_undo_delete(
    &Candidate { write, time_us, .. }: &Candidate<'_>,
    state: &OnlineState,
    forgotten: WriteStamp,
) -> bool {
    let is_behind = |it: Version| write.stamped_feature.is_none() && it.event_time > write.event_time;
    let is_unaffected = |it: Version| it.stamp.micros() <= time_us || is_behind(it);
    forgotten.0 > 0 && forgotten.micros() > time_us && !state.version.is_some_and(is_unaffected)
}

fn offset(claim: &Claim, key: &str, step: Step) -> SourceOffset {
    claim.offset(PARTITION, xxh3_64(key.as_bytes()) << 1 | step as u64)
}

/// Reads a message from Kafka again if its record has only the beginning. Blocks.
fn whole_message(rejected: &Rejected, open: impl FnOnce() -> Result<Partitions, Error>) -> Result<Message, Error> {
    if rejected.is_whole() {
        return Ok(rejected.message.clone());
    }
    let read = open().and_then(|partitions| partitions.next(FETCH_TIMEOUT));
    let missing =
        || Error::invalid("only the beginning of this long message was kept, and Kafka does not return the message");
    read.ok().flatten().filter(|message| rejected.is_of(message)).ok_or_else(missing)
}
