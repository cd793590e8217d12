//! A dead letter: a rejected message, as a record of the group that `granary_types::rejected_messages` describes.

use std::fmt;

use granary_router::OnlineRecord;
use granary_types::record::RawValue;
use granary_types::rejected_messages::{MESSAGE_ID, RECORD, REJECTED_AT};
use granary_types::{Error, ErrorKind, Scalar, WriteId};

use crate::kafka::Message;

/// A record has only the beginning of a longer key, value or reason. In Base64 all three fit the limit of a record.
const KEY_BYTES_MAX: usize = 16 << 10;
const VALUE_BYTES_MAX: usize = 224 << 10;
const REASON_CHARS_MAX: usize = 1_000;

/// Identifies a message in one run of a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MessageId {
    pub(crate) run: u32,
    pub(crate) partition: u32,
    pub(crate) offset: u64,
}

impl MessageId {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (run, rest) = text.split_once('-')?;
        let (partition, offset) = rest.split_once('-')?;
        Some(Self { run: run.parse().ok()?, partition: partition.parse().ok()?, offset: offset.parse().ok()? })
    }

    /// In hexadecimal: 8 digits for the source, 4 for the run, 4 for the partition, and 16 for the offset.
    pub(crate) fn write_id(self, source: u32) -> WriteId {
        let high = u64::from(source) << 32 | u64::from(self.run as u16) << 16 | u64::from(self.partition as u16);
        WriteId(u128::from(high) << 64 | u128::from(self.offset))
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.run, self.partition, self.offset)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Rejected {
    pub(crate) id: MessageId,
    /// Microseconds since the Unix epoch.
    pub(crate) rejected_at_us: i64,
    pub(crate) reason: String,
    /// With the beginnings of key and value.
    pub(crate) message: Message,
    value_bytes: Option<usize>,
    /// The identifier of the record that the message is about, by which a purge finds the message.
    pub(crate) record: Option<String>,
}

impl Rejected {
    pub(crate) fn new(id: MessageId, message: &Message, reason: &Error, rejected_at_us: i64) -> Self {
        let cut =
            |bytes: &Option<Vec<u8>>, most: usize| bytes.as_ref().map(|bytes| bytes[..bytes.len().min(most)].to_vec());
        let kept =
            Message { key: cut(&message.key, KEY_BYTES_MAX), value: cut(&message.value, VALUE_BYTES_MAX), ..*message };
        Self {
            id,
            rejected_at_us,
            reason: reason.message.clone(),
            message: kept,
            value_bytes: message.value.as_ref().map(Vec::len),
            record: None,
        }
    }

    pub(crate) fn of_record(id: MessageId, record: &OnlineRecord) -> Result<Self, Error> {
        let scalar = |name| record.get(name).and_then(|value| value.as_scalar());
        let number = |name| if let Some(Scalar::Integral(number)) = scalar(name) { Some(number) } else { None };
        let bytes = |name| if let Some(Scalar::Bytes(bytes)) = scalar(name) { Some(bytes.to_vec()) } else { None };
        let reason = scalar("reason")
            .ok_or_else(|| Error::new(ErrorKind::Corrupt, format!("the rejected message {id} has no reason")))?;
        Ok(Self {
            id,
            rejected_at_us: record.event_time.micros(),
            reason: reason.text(),
            message: Message {
                broker: None,
                partition: id.partition,
                offset: id.offset,
                timestamp_ms: number("timestamp_ms"),
                key: bytes("key"),
                value: bytes("value"),
            },
            value_bytes: number("value_bytes").map(|len| len as usize),
            record: scalar(RECORD).map(Scalar::text),
        })
    }

    pub(crate) fn with_reason(self, reason: Error) -> Self {
        Self { reason: reason.message, ..self }
    }

    /// The length of the key and of the whole value.
    pub(crate) fn bytes(&self) -> usize {
        self.message.key.as_ref().map_or(0, Vec::len) + self.value_bytes.unwrap_or(0)
    }

    /// Whether the record has the whole message.
    pub(crate) fn is_whole(&self) -> bool {
        self.message.key.as_ref().is_none_or(|key| key.len() < KEY_BYTES_MAX)
            && self.value_bytes.is_none_or(|len| len <= VALUE_BYTES_MAX)
    }

    /// Whether this is the record of a message from Kafka.
    pub(crate) fn is_of(&self, message: &Message) -> bool {
        self.identity() == Self::new(self.id, message, &Error::invalid(""), 0).identity()
    }

    /// Is equal for the records that several runs have made of one message.
    pub(crate) fn identity(&self) -> (u32, u64, u64, Option<usize>) {
        (self.message.partition, self.message.offset, self.message.hash(), self.value_bytes)
    }

    pub(crate) fn key_values(&self) -> Vec<(&'static str, RawValue)> {
        vec![(MESSAGE_ID, self.id.to_string().into()), (REJECTED_AT, Scalar::Timestamp(self.rejected_at_us).into())]
    }

    pub(crate) fn values(&self, topic: &str) -> Vec<(&'static str, RawValue)> {
        let bytes = |bytes: &Option<Vec<u8>>| bytes.as_deref().map(|bytes| Scalar::Bytes(bytes).into());
        let others: [(_, Option<RawValue>); 9] = [
            ("topic", Some(topic.into())),
            ("partition", Some(i64::from(self.id.partition).into())),
            ("offset", Some(self.id.offset.cast_signed().into())),
            ("reason", Some(self.reason.chars().take(REASON_CHARS_MAX).collect::<String>().into())),
            ("timestamp_ms", self.message.timestamp_ms.map(Into::into)),
            ("key", bytes(&self.message.key)),
            ("value", bytes(&self.message.value)),
            ("value_bytes", self.value_bytes.map(|len| (len as i64).into())),
            (RECORD, self.record.clone().map(Into::into)),
        ];
        self.key_values()
            .into_iter()
            .chain(others.into_iter().filter_map(|(name, value)| Some((name, value?))))
            .collect()
    }
}
