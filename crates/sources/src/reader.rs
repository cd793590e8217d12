//! The reader: a thread that reads the claimed partitions, and encodes their messages while the session writes earlier ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use granary_proto::internal::{MessageFingerprint, PartitionProgress, SourceOffset};
use granary_router::SourceWrite;
use granary_runtime::Runtime;
use granary_types::rejected_messages::RECORD;
use granary_types::{Error, ErrorKind, RecordIdentifier, WriteKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::claim::Claim;
use crate::dating::is_in_future;
use crate::dead_letter::{MessageId, Rejected};
use crate::encoder::Encoder;
use crate::halt::Halt;
use crate::kafka::partitions::Partitions;
use crate::kafka::{Message, spawn_thread};
use crate::topic_check::{Provenance, check_fingerprint};

/// The messages that are read and not yet written take about twice as much memory: as they came, and as writes.
pub(crate) const BUFFER_BYTES: usize = 8 << 20;
/// What a message counts besides its key and its value.
const MESSAGE_BYTES: usize = 384;
const PIECE_MESSAGES_MAX: usize = 512;
const PIECE_BYTES: usize = 1 << 20;
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
const RECHECK_TIMEOUT: Duration = Duration::from_secs(2);
const RECHECK_MESSAGES_MAX: usize = 100_000;

/// Messages that were read together.
#[derive(Debug, Default)]
pub(crate) struct Piece {
    /// One for each message that is not skipped.
    pub(crate) writes: Vec<SourceWrite>,
    /// The message of each write.
    pub(crate) messages: Vec<Origin>,
    pub(crate) skipped: usize,
    /// What holds once the writes are taken, with the timestamp of the last message.
    pub(crate) progress: BTreeMap<u32, (PartitionProgress, Option<i64>)>,
    /// The first message of each partition whose progress has no fingerprint yet.
    pub(crate) first_messages: BTreeMap<u32, MessageFingerprint>,
    /// Also those of skipped messages, in milliseconds since the Unix epoch.
    pub(crate) future_timestamps: Vec<i64>,
    /// For the check of the topic, which comes before pieces are appended.
    pub(crate) provenance: Provenance,
    permits: Vec<OwnedSemaphorePermit>,
}

/// The message that a write is made of.
#[derive(Debug)]
pub(crate) enum Origin {
    /// The write goes to the source's group.
    Fitting(Message),
    /// The write goes to the rejected messages. The record is only known if a purge may concern the message, and its key can be read.
    Rejected { id: MessageId, record: Option<RecordIdentifier>, timestamp_ms: Option<i64> },
}

impl Origin {
    pub(crate) fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected { .. })
    }
}

impl Piece {
    pub(crate) fn append(&mut self, mut later: Self) {
        self.writes.append(&mut later.writes);
        self.messages.append(&mut later.messages);
        self.skipped += later.skipped;
        self.progress.append(&mut later.progress);
        self.first_messages.append(&mut later.first_messages);
        self.future_timestamps.append(&mut later.future_timestamps);
        self.permits.append(&mut later.permits);
    }

    /// Skips the messages that are not kept. `is_kept` has an element for each write.
    pub(crate) fn retain(&mut self, is_kept: &[bool]) {
        let (mut of_writes, mut of_messages) = (is_kept.iter(), is_kept.iter());
        self.writes.retain(|_| of_writes.next() == Some(&true));
        self.messages.retain(|_| of_messages.next() == Some(&true));
        self.skipped += is_kept.len() - self.writes.len();
    }
}

pub(crate) struct Reader {
    pub(crate) runtime: Runtime,
    pub(crate) encoder: Arc<Encoder>,
    pub(crate) claim: Arc<Claim>,
    /// [`BUFFER_BYTES`] permits.
    pub(crate) buffer: Arc<Semaphore>,
    /// How far each partition is read.
    pub(crate) progress: BTreeMap<u32, PartitionProgress>,
}

impl Reader {
    /// Reads until the receiver is dropped. The buffer bounds the channel.
    pub(crate) fn start(
        mut self,
        open: impl FnOnce() -> Result<Partitions, Error> + Send + 'static,
    ) -> Result<mpsc::UnboundedReceiver<Result<Piece, Halt>>, Error> {
        let (sender, receiver) = mpsc::unbounded_channel();
        spawn_thread("kafka-reader", move || {
            let partitions = match open() {
                Ok(partitions) => partitions,
                Err(error) => return drop(sender.send(Err(error.into()))),
            };
            while !sender.is_closed() {
                match self.read(&partitions) {
                    Ok(piece) if piece.progress.is_empty() => {}
                    Ok(piece) => drop(sender.send(Ok(piece))),
                    Err(halt) => return drop(sender.send(Err(halt))),
                }
            }
        })?;
        Ok(receiver)
    }

    /// Takes the messages that are there, and waits only if there is none.
    fn read(&mut self, partitions: &Partitions) -> Result<Piece, Halt> {
        let (mut messages, mut bytes) = (Vec::new(), 0);
        while messages.len() < PIECE_MESSAGES_MAX && bytes < PIECE_BYTES {
            let Some(message) = partitions.next(if messages.is_empty() { POLL_TIMEOUT } else { Duration::ZERO })?
            else {
                break;
            };
            bytes += MESSAGE_BYTES + message.byte_len();
            messages.push(message);
        }
        let permit =
            futures::executor::block_on(Arc::clone(&self.buffer).acquire_many_owned(bytes.min(BUFFER_BYTES) as u32));
        let mut piece = Piece { permits: Vec::from_iter(permit), ..Piece::default() };
        // A reader begins at the last message that was written, to see whether the topic still has this very message.
        messages.iter().try_for_each(|message| check_fingerprint(self.progress[&message.partition].last, message))?;
        for message in messages.iter().filter(|it| self.progress[&it.partition].last.is_none()) {
            piece.first_messages.entry(message.partition).or_insert_with(|| fingerprint(message));
        }
        piece.provenance.brokers = messages.iter().filter_map(|it| it.broker).collect();
        piece.provenance.last_message = messages.last().map(|it| (it.partition, fingerprint(it)));
        piece.progress = self.progress_after(&messages, partitions.positions());
        messages.retain(|it| {
            it.offset >= self.progress[&it.partition].next_offset
                && !self.claim.partitions[&it.partition].has_taken(it.offset)
        });
        self.progress.extend(piece.progress.iter().map(|(partition, (progress, _))| (*partition, *progress)));
        let (timestamps, now_ms) =
            (messages.iter().filter_map(|it| it.timestamp_ms), self.runtime.now_millis().cast_signed());
        piece.future_timestamps.extend(timestamps.filter(|it| is_in_future(*it, now_ms)));
        self.encode(messages, &mut piece)?;
        Ok(piece)
    }

    /// The progress of the partitions that have moved.
    fn progress_after(
        &self,
        messages: &[Message],
        positions: Vec<(u32, u64)>,
    ) -> BTreeMap<u32, (PartitionProgress, Option<i64>)> {
        let last_messages: BTreeMap<_, _> = messages.iter().map(|message| (message.partition, message)).collect();
        let moved = positions.into_iter().filter_map(|(partition, position)| {
            let (known, message) = (self.progress.get(&partition)?, last_messages.get(&partition));
            let last = message.map(|it| fingerprint(it)).or(known.last);
            let progress = PartitionProgress { partition, next_offset: position, last };
            let timestamp_ms = message.filter(|it| it.offset >= known.next_offset).and_then(|it| it.timestamp_ms);
            (progress.rank() > known.rank()).then_some((partition, (progress, timestamp_ms)))
        });
        moved.collect()
    }

    fn encode(&self, messages: Vec<Message>, piece: &mut Piece) -> Result<(), Error> {
        let outcomes =
            self.encoder.encode(&messages, |index| place_of(&self.encoder, &self.claim, &messages[index]))?;
        for (message, outcome) in messages.into_iter().zip(outcomes) {
            match outcome {
                Ok(None) => piece.skipped += 1,
                Ok(Some(write)) => {
                    piece.writes.push(write);
                    piece.messages.push(Origin::Fitting(message));
                }
                Err(reason) => {
                    piece.writes.push(reject(
                        &self.encoder,
                        &self.claim,
                        &message,
                        &reason,
                        self.runtime.now_micros(),
                    )?);
                    let (purged_at_ms, timestamp_ms) =
                        (self.encoder.definitions.source.purged_at_ms, message.timestamp_ms);
                    let is_before_purge = timestamp_ms.is_some_and(|it| it < purged_at_ms.cast_signed());
                    let record = is_before_purge.then(|| self.encoder.record_of(&message)).flatten();
                    let (id, _) = place_of(&self.encoder, &self.claim, &message);
                    piece.messages.push(Origin::Rejected { id, record, timestamp_ms });
                }
            }
        }
        Ok(())
    }
}

fn fingerprint(message: &Message) -> MessageFingerprint {
    MessageFingerprint { offset: message.offset, hash: message.hash() }
}

/// Reads the last message of some partitions again, as far as Kafka returns these messages. Blocks.
pub(crate) fn check_last_messages(
    progress: &[PartitionProgress],
    open: impl FnOnce(Vec<(u32, u64)>) -> Result<Partitions, Error>,
) -> Result<(), Halt> {
    let mut unchecked: BTreeMap<_, _> = progress.iter().map(|it| (it.partition, it)).collect();
    if unchecked.is_empty() {
        return Ok(());
    }
    let partitions = open(progress.iter().filter_map(|it| Some((it.partition, it.last?.offset))).collect())?;
    for _ in 0..RECHECK_MESSAGES_MAX {
        let Ok(Some(message)) = partitions.next(RECHECK_TIMEOUT) else { break };
        unchecked.remove(&message.partition).map_or(Ok(()), |it| check_fingerprint(it.last, &message))?;
        if unchecked.is_empty() {
            break;
        }
    }
    Ok(())
}

pub(crate) fn place_of(
    encoder: &Encoder,
    claim: &Claim,
    &Message { partition, offset, .. }: &Message,
) -> (MessageId, SourceOffset) {
    (MessageId { run: encoder.definitions.source.run().number, partition, offset }, claim.offset(partition, offset))
}

/// The write that takes the offset of a message in place of the message's own write.
pub(crate) fn reject(
    encoder: &Encoder,
    claim: &Claim,
    message: &Message,
    reason: &Error,
    now_us: i64,
) -> Result<SourceWrite, Error> {
    let (id, offset) = place_of(encoder, claim, message);
    let mut rejected = Rejected::new(id, message, reason, now_us);
    if encoder.definitions.rejected_group.schema.by_name(RECORD).is_some() {
        rejected.record = encoder.record_of(message).map(|record| record.text());
    }
    let write = encoder.encode_rejected(WriteKind::Put, &rejected, offset);
    write.map_err(|error| Error::new(ErrorKind::Internal, format!("keep the rejected message {id}: {error}")))
}
