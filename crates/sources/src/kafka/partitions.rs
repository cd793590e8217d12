//! Reads the committed messages of some partitions, from given offsets on, and without a consumer group.

use std::time::Duration;

use granary_types::{Error, ErrorKind};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::{ClientContext, Message as _, Offset, TopicPartitionList};

use super::connection::Connection;
use super::{LastError, Message, topic_id};

const FIRST_POLL: Duration = Duration::from_millis(100);
const METADATA_TIMEOUT: Duration = Duration::from_secs(10);
/// A broker returns at least one batch. A request waits for the fetch before it, so no fetch may wait long.
const SINGLE_MESSAGES: [(&str, &str); 3] =
    [("max.partition.fetch.bytes", "16384"), ("queued.min.messages", "1"), ("fetch.wait.max.ms", "10")];

pub(crate) struct Partitions(BaseConsumer<Callbacks>);

impl Partitions {
    /// `starts` has the first offset of each partition.
    pub(crate) fn open(
        connection: &Connection,
        group: &str,
        topic: &str,
        starts: impl IntoIterator<Item = (u32, u64)>,
    ) -> Result<Self, Error> {
        let open = || {
            let mut list = TopicPartitionList::new();
            for (partition, offset) in starts {
                list.add_partition_offset(topic, partition as i32, Offset::Offset(offset as i64))?;
            }
            let client: BaseConsumer<_> = connection.client_config(group).create_with_context(Callbacks::default())?;
            client.assign(&list).map(|()| Self(client))
        };
        open().map_err(|error| LastError::default().explain("read from Kafka", error))
    }

    /// A client without partitions, for [`Self::fetch`] and [`Self::topic_id`].
    pub(crate) fn connect(connection: &Connection, group: &str, topic: &str) -> Result<Self, Error> {
        let mut config = connection.client_config(group);
        config.extend(SINGLE_MESSAGES.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let client = config.create_with_context(Callbacks::default());
        let client = Self(client.map_err(|error| LastError::default().explain("read from Kafka", error))?);
        client.0.fetch_metadata(Some(topic), METADATA_TIMEOUT).map_err(|error| client.failure(error))?;
        Ok(client)
    }

    /// As [`Self::first`], for any partition.
    pub(crate) fn fetch(
        &self,
        topic: &str,
        partition: u32,
        offset: u64,
        timeout: Duration,
    ) -> Result<Option<Message>, Error> {
        let mut list = TopicPartitionList::new();
        let added = list.add_partition_offset(topic, partition as i32, Offset::Offset(offset as i64));
        added.and_then(|()| self.0.assign(&list)).map_err(|error| self.failure(error))?;
        let message = self.first(offset, timeout)?;
        self.0.unassign().map(|()| message).map_err(|error| self.failure(error))
    }

    /// The id that a broker has for a topic; empty if the broker has no ids.
    pub(crate) fn topic_id(&self, topic: &str, broker: i32, timeout: Duration) -> Result<String, Error> {
        topic_id::fetch(self.0.client(), broker, topic, timeout).map_err(|error| self.failure(error))
    }

    fn failure(&self, error: impl std::fmt::Display) -> Error {
        self.0.context().0.explain("read from Kafka", error)
    }

    /// The next message, if one arrives in time.
    ///
    /// # Errors
    /// Do not read on after an error: librdkafka skips a batch of messages that it cannot decompress.
    pub(crate) fn next(&self, timeout: Duration) -> Result<Option<Message>, Error> {
        match self.0.poll(timeout) {
            Some(Ok(message)) => Ok(Some(Message {
                partition: message.partition().cast_unsigned(),
                offset: message.offset().cast_unsigned(),
                timestamp_ms: message.timestamp().to_millis(),
                key: message.key().map(<[u8]>::to_vec),
                value: message.payload().map(<[u8]>::to_vec),
                broker: topic_id::broker_of(&message),
            })),
            Some(Err(error)) if !is_of_one_broker(&error) => Err(self.failure(error)),
            Some(Err(_)) | None => Ok(None),
        }
    }

    /// The first message of a single partition that was opened at `offset`; `None` if Kafka has no committed message there.
    ///
    /// # Errors
    /// `Unavailable` if the brokers do not tell in time, which says nothing about the message.
    pub(crate) fn first(&self, offset: u64, timeout: Duration) -> Result<Option<Message>, Error> {
        for _ in 0..timeout.div_duration_f32(FIRST_POLL) as u32 {
            let message = self.next(FIRST_POLL)?;
            if message.is_some() || self.positions().iter().any(|(_, position)| *position > offset) {
                return Ok(message);
            }
        }
        Err(Error::new(ErrorKind::Unavailable, format!("the brokers do not return a message: offset={offset}")))
    }

    /// The offset after all that was read of each partition, which includes aborted messages and the markers of transactions.
    pub(crate) fn positions(&self) -> Vec<(u32, u64)> {
        let list = self.0.position().unwrap_or_default();
        let positions = list.elements().into_iter().filter_map(|it| match it.offset() {
            Offset::Offset(offset) => Some((it.partition().cast_unsigned(), u64::try_from(offset).ok()?)),
            _ => None,
        });
        positions.collect()
    }
}

/// librdkafka connects again by itself, and other brokers may serve meanwhile.
fn is_of_one_broker(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{Authentication, BrokerTransportFailure, OperationTimedOut, Resolve, SSL};
    matches!(
        error.rdkafka_error_code(),
        Some(Authentication | BrokerTransportFailure | OperationTimedOut | Resolve | SSL)
    )
}

#[derive(Default)]
struct Callbacks(LastError);

impl ClientContext for Callbacks {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        super::log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.0.record(&error, reason);
    }
}

impl ConsumerContext for Callbacks {}
