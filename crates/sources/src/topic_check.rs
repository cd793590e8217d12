//! Confirms that messages were read from the topic of the run, and not from a later topic of the same name.
//!
//! librdkafka reads on in a topic that was created again, if that topic has the next offset. So after some messages are read, and
//! before they are written, a second client asks whether the old topic still exists.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use granary_proto::internal::MessageFingerprint;
use granary_types::{Error, ErrorKind};
use tokio::sync::oneshot;

use crate::halt::Halt;
use crate::kafka::partitions::Partitions;
use crate::kafka::{Message, spawn_thread};

const TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_POLL: Duration = Duration::from_millis(1);

/// A message with its partition.
pub(crate) type Landmark = (u32, MessageFingerprint);

/// Where some messages that were read together came from.
#[derive(Debug, Default)]
pub(crate) struct Provenance {
    pub(crate) brokers: BTreeSet<i32>,
    pub(crate) last_message: Option<Landmark>,
}

/// The handle of a thread, which ends when the handle is dropped.
pub(crate) struct TopicCheck(mpsc::SyncSender<Request>);

struct Request {
    /// The brokers that have served the messages.
    brokers: BTreeSet<i32>,
    last_messages: Vec<Landmark>,
    reply: oneshot::Sender<Result<(), Halt>>,
}

/// What is known of the topic of the run.
pub(crate) struct KnownTopic {
    pub(crate) name: String,
    /// Empty if the brokers have no ids of topics.
    pub(crate) id: String,
    /// Stands in for the id. One partition is enough, because a topic is deleted as a whole.
    pub(crate) landmark: Option<Landmark>,
}

impl TopicCheck {
    /// `connect` is called on the thread, for the first check.
    pub(crate) fn start(
        topic: KnownTopic,
        connect: impl FnOnce() -> Result<Partitions, Error> + Send + 'static,
    ) -> Result<Self, Error> {
        let (sender, requests) = mpsc::sync_channel::<Request>(1);
        spawn_thread("kafka-check", move || {
            let Ok(first) = requests.recv() else { return };
            match connect() {
                Ok(client) => topic.serve(&client, first, &requests),
                Err(error) => drop(first.reply.send(Err(error.into()))),
            }
        })?;
        Ok(Self(sender))
    }

    /// Checks messages that were read before this call. Only one call may be under way.
    ///
    /// # Errors
    /// `Stop` if the topic was created again; `Failed` if the brokers do not tell.
    pub(crate) async fn confirm(&self, read: &[&Provenance]) -> Result<(), Halt> {
        let (reply, checked) = oneshot::channel();
        let brokers = read.iter().flat_map(|it| &it.brokers).copied().collect();
        let last_messages = read.iter().filter_map(|it| it.last_message).collect();
        self.0.try_send(Request { brokers, last_messages, reply }).ok();
        checked
            .await
            .map_err(|_| Error::new(ErrorKind::Internal, "the check of the topic has ended, which is a bug"))?
    }
}

impl KnownTopic {
    /// Polls the client also while no request comes, because its errors and logs would pile up.
    fn serve(mut self, client: &Partitions, first: Request, requests: &mpsc::Receiver<Request>) {
        let mut next = Ok(first);
        loop {
            match next {
                Ok(Request { brokers, last_messages, reply }) => {
                    let checked = match self.id.is_empty() {
                        true => self.check_landmark(client, &last_messages),
                        false => self.check_ids(client, &brokers),
                    };
                    reply.send(checked).ok();
                    client.next(Duration::ZERO).ok();
                }
                Err(RecvTimeoutError::Timeout) => drop(client.next(IDLE_POLL)),
                Err(RecvTimeoutError::Disconnected) => return,
            }
            next = requests.recv_timeout(IDLE_INTERVAL);
        }
    }

    /// Asks the brokers that have served the messages, because another broker may not know of the new topic yet.
    fn check_ids(&self, client: &Partitions, brokers: &BTreeSet<i32>) -> Result<(), Halt> {
        brokers.iter().try_for_each(|broker| check_topic_id(&self.id, &client.topic_id(&self.name, *broker, TIMEOUT)?))
    }

    /// A message that Kafka has compacted away proves nothing. The last message that is confirmed becomes the next landmark.
    fn check_landmark(&mut self, client: &Partitions, last_messages: &[Landmark]) -> Result<(), Halt> {
        if let Some((partition, landmark)) = self.landmark.or(last_messages.first().copied())
            && let Some(message) = client.fetch(&self.name, partition, landmark.offset, TIMEOUT)?
        {
            check_fingerprint(Some(landmark), &message)?;
        }
        self.landmark = last_messages.last().copied().or(self.landmark);
        Ok(())
    }
}

/// An empty id is not known.
pub(crate) fn check_topic_id(old_id: &str, new_id: &str) -> Result<(), Halt> {
    if old_id == new_id || old_id.is_empty() || new_id.is_empty() {
        return Ok(());
    }
    Err(Halt::Stop(format!("the topic was deleted and created again: old_id={old_id} new_id={new_id}")))
}

/// Compares a message with an earlier message of its partition, if both have the same offset.
pub(crate) fn check_fingerprint(earlier: Option<MessageFingerprint>, message: &Message) -> Result<(), Halt> {
    let Message { partition, offset, .. } = message;
    match earlier {
        Some(earlier) if earlier.offset == *offset && earlier.hash != message.hash() => Err(Halt::Stop(format!(
            "the topic was created again or has lost messages, because another message is now at an offset that was read: \
             partition={partition} offset={offset}"
        ))),
        _ => Ok(()),
    }
}
