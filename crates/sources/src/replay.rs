//! Replays: the consumer of partition 0 tries the rejected messages again.
//!
//! A message is written to its group in one shard, and deleted from the rejected messages in another. Both are writes of a
//! partition that no topic has, whose offsets are hashes of the messages' ids. So after a crash between the two writes, the
//! next claim says which messages only lack their delete.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use granary_proto::internal::SourceOffset;
use granary_proto::internal::change_source::Change;
use granary_proto::v1::SourceReplay;
use granary_router::{Consistency, GetCommand, ListCommand, OnlineState, SourceWrite};
use granary_types::{Error, ErrorKind, FeatureGroup, Write, WriteKind, WriteStamp};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::claim::Claim;
use crate::history::{self, Rivals};
use crate::kafka::Message;
use crate::kafka::partitions::Partitions;
use crate::mapping::Outcome;
use crate::rejected::{MessageId, Rejected};
use crate::session::Session;

const PARTITION: u32 = u32::MAX;
const MESSAGES_PER_ROUND: usize = 128;
/// One replay takes at most so many messages.
const MESSAGES_MAX: usize = 1_000_000;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Each wait makes the compactor commit to the table.
const TABLE_WAIT_INTERVAL: Duration = Duration::from_secs(3);
const FRUITLESS_ATTEMPTS_MAX: usize = 5;
const KEEPS_CHANGING: &str = "other writes kept changing the record during the replay: replay again";
const WOULD_REPLACE: &str = "the message would replace a later write of its record: replay with --overwrite";

/// The writes that a replay makes for a message.
#[derive(Clone, Copy)]
enum Step {
    ToGroup = 0,
    ToRejected = 1,
}

struct Replay<'a> {
    session: &'a Session<'a>,
    result: SourceReplay,
    /// The stamp of the last online version that this replay has written, by the hash of its record.
    own_stamps: HashMap<u64, WriteStamp>,
    /// When the replay waits again until the table has all writes; or why the last wait has failed.
    next_table_wait: Result<Instant, Error>,
}

/// The write of a message that replaces no later write in the table.
struct Candidate {
    /// The index of the message in its round.
    index: usize,
    write: SourceWrite,
    /// Writes up to this time, in microseconds since the Unix epoch, are known to be earlier than the message.
    known_until_us: i64,
}

impl Session<'_> {
    pub(crate) async fn serve_replays(&self) -> Infallible {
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
            let next_table_wait = Ok(context.runtime.instant());
            let mut replay = Replay { session: self, result, own_stamps: HashMap::new(), next_table_wait };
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

impl Replay<'_> {
    async fn run(&mut self) -> Result<(), Error> {
        self.result.still_rejected = 0;
        let all = self.list().await?;
        let mut rest = &all[..];
        while !rest.is_empty() {
            // A round that waited for its quota would rely on an old check.
            let most = self.session.runner.writer.wait_for_write_quota(self.group().id).await;
            let ids = rest.split_off(..most.min(MESSAGES_PER_ROUND).min(rest.len())).expect("so many ids are left");
            let claim = self.claim().await?;
            let (repeated, rejected) = self.find_repeated(self.get(ids).await?, &all).await?;
            self.settle(&claim, repeated.into_iter().map(|it| (it, Ok(())))).await?;
            let outcomes = self.write_to_group(&claim, &rejected).await?;
            self.settle(&claim, rejected.into_iter().zip(outcomes)).await?;
            claim.release().await?;
        }
        Ok(())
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
            let mut ids = self.list().await?;
            ids.retain(|id| state.has_taken(offset(&claim, *id, Step::ToGroup).offset));
            let written = self.get(&ids).await?;
            self.settle(&claim, written.into_iter().map(|it| (it, Ok(())))).await?;
            claim.release().await?;
        }
    }

    /// The ids of the rejected messages, in the order in which they were read.
    async fn list(&self) -> Result<Vec<MessageId>, Error> {
        let (group, mut ids, mut after) = (&self.session.encoder.definitions.rejected_group.name, Vec::new(), None);
        loop {
            let command = ListCommand {
                group: group.clone(),
                after,
                limit: 1_000,
                soft_deleted: false,
                features: None,
                timeout: None,
            };
            let page = self.session.runner.context.router.list_records(command).await?;
            ids.extend(page.records.iter().filter_map(|record| MessageId::parse(&record.identifier)));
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
        let records = try_join_all(ids.iter().map(get).collect::<Vec<_>>()).await?;
        ids.iter().zip(records).filter_map(|(id, record)| Some(Rejected::of_record(*id, &record?))).collect()
    }

    /// Returns for each message why it stays rejected.
    async fn write_to_group(&mut self, claim: &Claim, rejected: &[Rejected]) -> Result<Vec<Result<(), Error>>, Error> {
        let (mut encoded, mut results) = (Vec::new(), vec![Ok(()); rejected.len()]);
        for (index, outcome) in self.encode(claim, rejected).await?.into_iter().enumerate() {
            match outcome {
                Ok(write) => encoded.extend(write.map(|write| (index, write))),
                Err(reason) => results[index] = Err(reason),
            }
        }
        match self.find_purged(&encoded, rejected).await {
            Ok(purged) => encoded.retain(|(index, _)| !purged.contains(index)),
            Err(error) => encoded.drain(..).for_each(|(index, _)| results[index] = Err(error.clone())),
        }
        for (index, result) in self.write_unless_later(encoded, rejected).await? {
            results[index] = result;
        }
        Ok(results)
    }

    /// Writes each message that replaces no later write. Returns the index and the result of each message.
    async fn write_unless_later(
        &mut self,
        encoded: Vec<(usize, SourceWrite)>,
        rejected: &[Rejected],
    ) -> Result<Vec<(usize, Result<(), Error>)>, Error> {
        let writes: Vec<_> = encoded.iter().map(|(index, it)| (it.write(), rejected[*index].rejected_at_us)).collect();
        let rivals = match self.rivals(&writes).await {
            Ok(rivals) => rivals,
            Err(error) => return Ok(encoded.iter().map(|(index, _)| (*index, Err(error.clone()))).collect()),
        };
        let (mut open, mut results, mut fruitless) = (Vec::new(), Vec::new(), 0);
        for ((index, write), rivals) in encoded.into_iter().zip(rivals) {
            let known_until_us = rivals.last_stamp_us.max(rejected[index].rejected_at_us);
            match rivals.is_any_later {
                true => results.push((index, Err(Error::invalid(WOULD_REPLACE)))),
                false => open.push(Candidate { index, write, known_until_us }),
            }
        }
        while !open.is_empty() && fruitless < FRUITLESS_ATTEMPTS_MAX {
            let count = open.len();
            open = self.attempt(open, &mut results).await?;
            fruitless += usize::from(open.len() == count);
        }
        results.extend(open.iter().map(|it| (it.index, Err(Error::invalid(KEEPS_CHANGING)))));
        Ok(results)
    }

    /// Checks the online records, and writes on condition that they have not changed since. Returns the candidates whose records have.
    async fn attempt(
        &mut self,
        mut candidates: Vec<Candidate>,
        results: &mut Vec<(usize, Result<(), Error>)>,
    ) -> Result<Vec<Candidate>, Error> {
        let (context, group) = (&self.session.runner.context, self.group());
        if !self.result.overwrites && group.online.is_some() {
            let records: Vec<_> = candidates.iter().map(|it| it.write.write().record.text()).collect();
            let now = WriteStamp(context.runtime.now_nanos());
            let mut states = context.router.online_states(group, &records).await?.into_iter();
            candidates.retain_mut(|candidate| {
                let state = states.next().expect("each record has a state");
                let is_replacing = self.replaces(candidate, &state);
                results.extend(is_replacing.then(|| (candidate.index, Err(Error::invalid(WOULD_REPLACE)))));
                candidate.write.based_on = self.condition(candidate.write.write(), &state, now);
                !is_replacing
            });
        }
        let (others, mut writes): (Vec<_>, Vec<_>) =
            candidates.into_iter().map(|it| ((it.index, it.known_until_us), it.write)).unzip();
        self.session.write(&mut writes).await?;
        let mut changed = Vec::new();
        for ((index, known_until_us), mut write) in others.into_iter().zip(writes) {
            match write.outcome.take().expect("the write was sent") {
                Err(error) if error.kind.is_temporary() => changed.push(Candidate { index, write, known_until_us }),
                Err(reason) => results.push((index, Err(reason))),
                Ok(ack) => {
                    self.own_stamps
                        .extend(ack.became_online.then(|| (xxh3_64(write.write().record.as_bytes()), ack.stamp)));
                    results.push((index, Ok(())));
                }
            }
        }
        Ok(changed)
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

    /// The indexes of the messages that are older than a purge of their records.
    async fn find_purged(&self, encoded: &[(usize, SourceWrite)], rejected: &[Rejected]) -> Result<Vec<usize>, Error> {
        let mut purged = Vec::new();
        for (index, write) in encoded {
            let Rejected { rejected_at_us, message, .. } = &rejected[*index];
            let time_ms = message.timestamp_ms.unwrap_or(i64::MAX).min(rejected_at_us / 1_000);
            purged.extend(self.session.encoder.purges.has_purged(write.write(), time_ms).await?.then_some(index));
        }
        Ok(purged)
    }

    /// What the table has of the writes that compete with these writes. A write comes with the time of its rejection.
    async fn rivals(&mut self, writes: &[(&Write, i64)]) -> Result<Vec<Rivals>, Error> {
        let (context, group) = (&self.session.runner.context, &self.session.encoder.definitions.group);
        if self.result.overwrites || group.offline.is_none() || writes.is_empty() {
            return Ok(vec![Rivals::default(); writes.len()]);
        }
        if self.next_table_wait.clone()? <= context.runtime.instant() {
            let waited = history::wait_for_table(&context.query_service, group).await;
            self.next_table_wait = waited.clone().map(|()| context.runtime.instant() + TABLE_WAIT_INTERVAL);
            waited?;
        }
        history::rivals(&context.query_service, group, writes).await
    }

    /// Whether a write replaces an online version that the table does not have yet, and that this replay has not written itself.
    fn replaces(&self, candidate: &Candidate, state: &OnlineState) -> bool {
        let (write, uses_write_time) = (candidate.write.write(), self.group().uses_write_time);
        let replaced = state.version.filter(|it| uses_write_time || it.event_time == write.event_time);
        let undone = state.hard_delete.filter(|it| uses_write_time || it.event_time >= write.event_time);
        let own = self.own_stamps.get(&xxh3_64(write.record.as_bytes()));
        replaced.iter().chain(&undone).any(|it| it.stamp.micros() > candidate.known_until_us && Some(&it.stamp) != own)
    }

    /// The stamp after which the online record must not have changed. A write behind a newer event needs no such condition, which
    /// a busy record would never meet.
    fn condition(&self, write: &Write, state: &OnlineState, read_at: WriteStamp) -> Option<WriteStamp> {
        let is_behind =
            !self.group().uses_write_time && state.version.is_some_and(|it| it.event_time > write.event_time);
        (!is_behind).then_some(if state.changed_at.0 > 0 { state.changed_at } else { read_at })
    }

    /// Deletes the messages that are done from the rejected messages, and gives the others their present reasons.
    async fn settle(
        &mut self,
        claim: &Claim,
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
            writes.push(encoder.encode_rejected(kind, &rejected, offset(claim, rejected.id, Step::ToRejected))?);
        }
        self.session.write(&mut writes).await?;
        self.result.replayed += replayed as u64;
        self.session.runner.metrics.count(&encoder.definitions.source.name, "replayed", replayed);
        Ok(())
    }

    fn group(&self) -> &Arc<FeatureGroup> {
        &self.session.encoder.definitions.group
    }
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
