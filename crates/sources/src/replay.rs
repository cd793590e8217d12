//! Replays: the consumer of partition 0 tries the rejected messages again.
//!
//! A message is written to its group in one shard, and deleted from the rejected messages in another. Both are writes of a
//! partition that no topic has, whose offsets are hashes of the messages' ids. So after a crash between the two writes, the
//! next claim says which messages only lack their delete. A restore may lose the last writes of any shard, so each step waits until
//! the backup has the step before.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use granary_backup::ClusterClient;
use granary_proto::internal::change_source::Change;
use granary_proto::internal::{ReplayWatch, SourceOffset};
use granary_proto::v1::SourceReplay;
use granary_router::{Consistency, GetCommand, ListCommand, OnlineState, SourceWrite};
use granary_types::rejected_messages::REJECTED_AT;
use granary_types::{Error, ErrorKind, EventTime, FeatureGroup, Version, Write, WriteKind, WriteStamp};
use xxhash_rust::xxh3::xxh3_64;

use crate::claim::Claim;
use crate::halt::Halt;
use crate::history::{self, Rivals};
use crate::kafka::Message;
use crate::kafka::partitions::Partitions;
use crate::mapping::Outcome;
use crate::purges::Verdict;
use crate::rejected::{MessageId, Rejected};
use crate::session::Session;

const PARTITION: u32 = u32::MAX;
/// Each round makes the compactor commit to the table, so rounds are large.
const ROUND_MESSAGES: usize = 4_096;
const ROUND_BYTES: usize = 8 << 20;
const RECORDS_PER_READ: usize = 128;
/// One replay takes at most so many messages.
const MESSAGES_MAX: usize = 1_000_000;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const BACKUP_TIMEOUT: Duration = Duration::from_secs(60);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const OVERTAKEN: &str = "the message might replace a write or a load that came during the replay: replay again";
const WOULD_REPLACE: &str = "the message would replace a later write of its record, which after a reset may be the message \
                             itself: delete the message, or replay with --overwrite";
const MAY_UNDO: &str = "the online store has forgotten deletes that came after the message, and no history says whether the \
                        record was among them: delete the message, or replay with --overwrite";

/// The writes that a replay makes for a message.
#[derive(Clone, Copy)]
enum Step {
    ToGroup = 0,
    ToRejected = 1,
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
            while let Err(halt) = replay.run().await {
                let Halt::Failed(error) = halt else { return Err(halt) };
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

impl Replay<'_> {
    async fn run(&mut self) -> Result<(), Halt> {
        self.result.still_rejected = 0;
        let listed = self.list().await?;
        let (all, ordered) = (Vec::from_iter(listed.iter().map(|(id, _)| *id)), in_order_of_reading(listed));
        self.cluster.wait_for_backup(BACKUP_TIMEOUT).await?;
        let mut rest = ordered.chunks(RECORDS_PER_READ).peekable();
        while rest.peek().is_some() {
            let claim = self.claim().await?;
            let (repeated, rejected) = self.find_repeated(self.read_round(&mut rest).await?, &all).await?;
            let outcomes = self.write_to_group(&claim, &rejected).await?;
            let repeated = repeated.into_iter().map(|it| (it, Ok(())));
            self.finish_round(claim, repeated.chain(rejected.into_iter().zip(outcomes))).await?;
        }
        Ok(())
    }

    async fn read_round(&self, rest: &mut impl Iterator<Item = &[MessageId]>) -> Result<Vec<Rejected>, Error> {
        let (mut round, mut bytes) = (Vec::new(), 0);
        while round.len() < ROUND_MESSAGES
            && bytes < ROUND_BYTES
            && let Some(ids) = rest.next()
        {
            let read = self.get(ids).await?;
            bytes += read.iter().map(Rejected::bytes).sum::<usize>();
            round.extend(read);
        }
        Ok(round)
    }

    /// Separates the messages that a later run has rejected again, and that must therefore not be written for their own run.
    async fn find_repeated(
        &self,
        rejected: Vec<Rejected>,
        all: &[MessageId],
    ) -> Result<(Vec<Rejected>, Vec<Rejected>), Error> {
        let last_run = all.last().map_or(0, |id| id.run);
        let next_copy = |it: &Rejected| {
            (it.id.run + 1..=last_run).map(|run| MessageId { run, ..it.id }).find(|id| all.binary_search(id).is_ok())
        };
        let copies = self.get(&Vec::from_iter(rejected.iter().filter_map(next_copy))).await?;
        Ok(rejected
            .into_iter()
            .partition(|it| copies.iter().any(|copy| copy.id.run > it.id.run && copy.has_message_of(it))))
    }

    /// Returns a claim without taken offsets, after it has completed the round of an earlier claim.
    async fn claim(&mut self) -> Result<Claim, Error> {
        loop {
            let claim = self.session.runner.claim(&self.session.encoder.definitions.source, 0, &[PARTITION]).await?;
            let state = &claim.partitions[&PARTITION];
            if state.taken.is_empty() {
                return Ok(claim);
            }
            let mut ids: Vec<_> = self.list().await?.into_iter().map(|(id, _)| id).collect();
            ids.retain(|id| state.has_taken(offset(&claim, *id, Step::ToGroup).offset));
            let written = self.get(&ids).await?;
            self.finish_round(claim, written.into_iter().map(|it| (it, Ok(())))).await?;
        }
    }

    /// The ids of the rejected messages in ascending order, with the times of their rejections.
    async fn list(&self) -> Result<Vec<(MessageId, EventTime)>, Error> {
        let (group, mut ids, mut after) = (&self.session.encoder.definitions.rejected_group.name, Vec::new(), None);
        loop {
            let command = ListCommand {
                group: group.clone(),
                after,
                limit: 1_000,
                soft_deleted: false,
                features: Some(vec![REJECTED_AT.to_owned()]),
                timeout: None,
            };
            let page = self.session.runner.context.router.list_records(command).await?;
            ids.extend(
                page.records
                    .iter()
                    .filter_map(|it| Some((MessageId::parse(&it.identifier)?, it.record.as_ref()?.event_time))),
            );
            after = page.next;
            if after.is_none() || ids.len() > 2 * MESSAGES_MAX {
                ids.sort_unstable();
                ids.truncate(MESSAGES_MAX);
            }
            if after.is_none() {
                return Ok(ids);
            }
        }
    }

    /// Leaves out the messages that are no longer rejected.
    async fn get(&self, ids: &[MessageId]) -> Result<Vec<Rejected>, Error> {
        let (router, group) =
            (&self.session.runner.context.router, &self.session.encoder.definitions.rejected_group.name);
        let get = |id: &MessageId| {
            let (group, identifier) = (group.clone(), id.to_string());
            router.get(GetCommand {
                group,
                identifier,
                features: Vec::new(),
                consistency: Consistency::Linearizable,
                timeout: None,
            })
        };
        let mut records = Vec::with_capacity(ids.len());
        for ids in ids.chunks(RECORDS_PER_READ) {
            records.extend(try_join_all(ids.iter().map(get).collect::<Vec<_>>()).await?);
        }
        ids.iter().zip(records).filter_map(|(id, record)| Some(Rejected::of_record(*id, &record?))).collect()
    }

    /// Returns for each message why it stays rejected.
    async fn write_to_group(&mut self, claim: &Claim, rejected: &[Rejected]) -> Result<Vec<Result<(), Error>>, Halt> {
        let (mut encoded, mut results) = (Vec::new(), vec![Ok(()); rejected.len()]);
        for (index, outcome) in self.encode(claim, rejected).await?.into_iter().enumerate() {
            match outcome {
                Ok(write) => encoded.extend(write.map(|write| (index, write))),
                Err(reason) => results[index] = Err(reason),
            }
        }
        let mut encoded = self.skip_purged(encoded, rejected, &mut results).await?;
        if !self.result.overwrites && !encoded.is_empty() {
            let writes: Vec<_> = encoded.iter().map(|(index, it)| (it.write(), rejected[*index].time_us())).collect();
            for ((index, _), result) in encoded.iter().zip(self.check_later_writes(claim, &writes).await?) {
                results[*index] = result;
            }
            encoded.retain(|(index, _)| results[*index].is_ok());
        }
        let (indexes, mut writes): (Vec<_>, Vec<_>) = encoded.into_iter().unzip();
        self.session.write(&mut writes).await?;
        for (index, write) in indexes.into_iter().zip(writes) {
            results[index] = self.result_of(write);
        }
        Ok(results)
    }

    fn result_of(&mut self, mut write: SourceWrite) -> Result<(), Error> {
        let outcome = write.outcome.take().expect("the write was sent");
        let ack = outcome.map_err(|error| if error.kind.is_temporary() { Error::invalid(OVERTAKEN) } else { error })?;
        self.own_stamps.extend(ack.became_online.then(|| (xxh3_64(write.write().record.as_bytes()), ack.stamp)));
        Ok(())
    }

    /// Returns for each write whether it may be sent. A write comes with the time of its message. The stores have the writes
    /// from before the watch, and the shards refuse to replace the writes after that.
    async fn check_later_writes(
        &mut self,
        claim: &Claim,
        writes: &[(&Write, i64)],
    ) -> Result<Vec<Result<(), Error>>, Error> {
        let watch = ReplayWatch::of(self.group(), writes.iter().map(|(write, _)| *write));
        claim.watch(watch.clone()).await?;
        let rivals = match self.rivals(writes).await {
            Ok(rivals) => rivals,
            Err(error) => return Ok(vec![Err(error); writes.len()]),
        };
        let states = self.online_states(writes).await?;
        // After the reads, so that nothing is forgotten in between. A history has the deletes that the shards have forgotten.
        let forgotten = if self.group().offline.is_none() { claim.watch(watch).await? } else { WriteStamp(0) };
        let check = |((&(write, time_us), rivals), state): ((&(&Write, i64), Rivals), OnlineState)| {
            if rivals.is_any_later || self.replaces(write, &state, rivals.last_stamp_us.max(time_us)) {
                Err(Error::invalid(WOULD_REPLACE))
            } else if may_undo_delete((write, time_us), &state, forgotten) {
                Err(Error::invalid(MAY_UNDO))
            } else {
                Ok(())
            }
        };
        Ok(writes.iter().zip(rivals).zip(states).map(check).collect())
    }

    async fn online_states(&self, writes: &[(&Write, i64)]) -> Result<Vec<OnlineState>, Error> {
        if self.group().online.is_none() {
            return Ok(vec![OnlineState::default(); writes.len()]);
        }
        let mut states = Vec::with_capacity(writes.len());
        for writes in writes.chunks(RECORDS_PER_READ) {
            let records: Vec<_> = writes.iter().map(|(write, _)| write.record.text()).collect();
            states.extend(self.session.runner.context.router.online_states(self.group(), &records).await?);
        }
        Ok(states)
    }

    async fn encode(&self, claim: &Claim, rejected: &[Rejected]) -> Result<Vec<Outcome<SourceWrite>>, Error> {
        let (runner, encoder, rejected) = (self.session.runner, Arc::clone(&self.session.encoder), rejected.to_vec());
        let places: Vec<_> = rejected.iter().map(|it| (it.id, offset(claim, it.id, Step::ToGroup))).collect();
        let (connection, group) = (runner.connection.clone(), runner.group.clone());
        let encoded = runner.context.runtime.blocking(move || {
            let topic = &encoder.definitions.source.definition().topic;
            let mut outcomes = Vec::new();
            // One by one, because a message from Kafka may be large.
            for (rejected, place) in rejected.iter().zip(places) {
                let open =
                    || Partitions::open(&connection, &group, topic, [(rejected.id.partition, rejected.id.offset)]);
                match whole_message(rejected, open) {
                    Ok(message) => outcomes.extend(encoder.encode(&[message], |_| place)?),
                    Err(reason) => outcomes.push(Err(reason)),
                }
            }
            Ok(outcomes)
        });
        encoded.await.map_err(|error| Error::new(ErrorKind::Internal, format!("encode the messages: {error}")))?
    }

    /// The result of a message that must not be written because of a purge.
    async fn check_purges(&self, write: &Write, rejected: &Rejected) -> Result<Option<Result<(), Error>>, Halt> {
        Ok(match self.session.encoder.purges.judge(write, &rejected.message, rejected.rejected_at_us / 1_000).await? {
            Verdict::Purged => Some(Ok(())),
            Verdict::InDoubt(reason) if !self.result.overwrites => Some(Err(reason)),
            Verdict::New | Verdict::InDoubt(_) => None,
        })
    }

    /// Returns the writes that no purge forbids, and gives the other messages their results. After a failure of the query service,
    /// the remaining messages stay rejected.
    async fn skip_purged(
        &self,
        encoded: Vec<(usize, SourceWrite)>,
        rejected: &[Rejected],
        results: &mut [Result<(), Error>],
    ) -> Result<Vec<(usize, SourceWrite)>, Halt> {
        let (mut kept, mut failure) = (Vec::new(), None);
        for (index, write) in encoded {
            let checked = match failure.clone() {
                Some(error) => Ok(Some(Err(error))),
                None => self.check_purges(write.write(), &rejected[index]).await,
            };
            match checked {
                Ok(None) => kept.push((index, write)),
                Ok(Some(result)) => results[index] = result,
                Err(Halt::Failed(error)) => (results[index], failure) = (Err(error.clone()), Some(error)),
                Err(halt) => return Err(halt),
            }
        }
        Ok(kept)
    }

    /// What the table has of the writes that compete with these writes.
    async fn rivals(&mut self, writes: &[(&Write, i64)]) -> Result<Vec<Rivals>, Error> {
        let (service, group) = (&self.session.runner.context.query_service, &self.session.encoder.definitions.group);
        if group.offline.is_none() {
            return Ok(vec![Rivals::default(); writes.len()]);
        }
        history::check_no_load(service, group).await?;
        if self.table_error.is_none() {
            self.table_error = history::wait_for_table(service, group).await.err();
        }
        self.table_error.clone().map_or(Ok(()), Err)?;
        let mut rivals = Vec::with_capacity(writes.len());
        for writes in writes.chunks(RECORDS_PER_READ) {
            rivals.extend(history::rivals(service, group, writes).await?);
        }
        Ok(rivals)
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
        results: impl Iterator<Item = (Rejected, Result<(), Error>)>,
    ) -> Result<(), Error> {
        let (encoder, mut writes, mut replayed) = (&self.session.encoder, Vec::new(), 0);
        for (rejected, result) in results {
            replayed += usize::from(result.is_ok());
            self.result.still_rejected += u64::from(result.is_err());
            let (kind, rejected) = match result {
                Ok(()) => (WriteKind::SoftDelete, rejected),
                Err(reason) if reason.message == rejected.reason => continue,
                Err(reason) => (WriteKind::Put, rejected.with_reason(reason)),
            };
            writes.push(encoder.encode_rejected(kind, &rejected, offset(&claim, rejected.id, Step::ToRejected))?);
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

    fn group(&self) -> &Arc<FeatureGroup> {
        &self.session.encoder.definitions.group
    }
}

/// Merges the partitions of each run by the times of the rejections. Each partition keeps its order, whatever the clocks were.
fn in_order_of_reading(mut listed: Vec<(MessageId, EventTime)>) -> Vec<MessageId> {
    for index in 1..listed.len() {
        let ((previous, previous_time), (id, time)) = (listed[index - 1], &mut listed[index]);
        if (previous.run, previous.partition) == (id.run, id.partition) {
            *time = previous_time.max(*time);
        }
    }
    listed.sort_by_key(|(id, time)| (id.run, *time));
    listed.into_iter().map(|(id, _)| id).collect()
}

/// Whether a forgotten delete of a record may be later than a message at this time, and would be undone by the message's write.
fn may_undo_delete((write, time_us): (&Write, i64), state: &OnlineState, forgotten: WriteStamp) -> bool {
    let is_behind = |it: Version| write.stamped_feature.is_none() && it.event_time > write.event_time;
    let is_unaffected = |it: Version| it.stamp.micros() <= time_us || is_behind(it);
    forgotten.0 > 0 && forgotten.micros() > time_us && !state.version.is_some_and(is_unaffected)
}

fn offset(claim: &Claim, id: MessageId, step: Step) -> SourceOffset {
    claim.offset(PARTITION, xxh3_64(id.to_string().as_bytes()) << 1 | step as u64)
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
