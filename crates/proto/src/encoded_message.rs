//! A protobuf writer that encodes responses directly from stored rows, without building messages.
//!
//! A response of stored rows has a name and a text for each value. In prost's messages these are two allocations each,
//! which cost more than everything else that a router does for a read. [`MessageWriter`] writes them from the rows, and
//! the server returns an [`EncodedMessage`] in place of the message.

use std::fmt;
use std::io::Write;
use std::marker::PhantomData;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

/// The encoded bytes of an `M`.
pub struct EncodedMessage<M> {
    bytes: Bytes,
    message: PhantomData<fn() -> M>,
}

impl<M> EncodedMessage<M> {
    /// The message as it is sent.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

impl<M: Message + Default> EncodedMessage<M> {
    /// Decodes the message.
    ///
    /// # Errors
    /// When the bytes are no such message, which is a bug in the code that wrote them.
    pub fn decode(&self) -> Result<M, prost::DecodeError> {
        M::decode(self.bytes.clone())
    }
}

impl<M: Message> From<M> for EncodedMessage<M> {
    fn from(message: M) -> Self {
        Self { bytes: message.encode_to_vec().into(), message: PhantomData }
    }
}

impl<M> fmt::Debug for EncodedMessage<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncodedMessage").field("len", &self.bytes.len()).finish_non_exhaustive()
    }
}

/// Writes a message's fields, in any order. The caller gives their numbers and types, and leaves out fields that have
/// their default value.
#[derive(Debug, Default)]
pub struct MessageWriter(Vec<u8>);

impl MessageWriter {
    /// A writer with room for this many bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Self(Vec::with_capacity(bytes))
    }

    /// Writes a `bool` that is true.
    pub fn flag(&mut self, field: u32) {
        encode_key(field, WireType::Varint, &mut self.0);
        self.0.push(1);
    }

    /// Begins a length-delimited field.
    #[inline]
    fn begin(&mut self, field: u32) {
        self.number(u64::from(field << 3 | WireType::LengthDelimited as u32));
    }

    /// Writes a varint. Nearly all are a single byte, for which [`encode_varint`] takes nearly twice as long.
    #[inline]
    fn number(&mut self, number: u64) {
        match u8::try_from(number) {
            Ok(byte @ 0..0x80) => self.0.push(byte),
            _ => encode_varint(number, &mut self.0),
        }
    }

    /// Writes a `string`.
    #[inline]
    pub fn string(&mut self, field: u32, text: &str) {
        self.begin(field);
        self.number(text.len() as u64);
        self.0.extend_from_slice(text.as_bytes());
    }

    /// Writes a value's text as a `string`.
    pub fn display(&mut self, field: u32, text: &impl fmt::Display) {
        self.nested(field, |writer| write!(writer.0, "{text}").expect("memory takes what is written"));
    }

    /// Writes the fields of `message` as fields of this message.
    pub fn fields(&mut self, message: &impl Message) {
        message.encode(&mut self.0).expect("memory takes what is written");
    }

    /// Writes a nested message, or any other length-delimited field, whose content `write` adds.
    pub fn nested(&mut self, field: u32, write: impl FnOnce(&mut Self)) {
        self.begin(field);
        // One byte is reserved for the length, which nearly always is enough. Longer content is moved.
        let start = self.0.len();
        self.0.push(0);
        write(self);
        let len = self.0.len() - start - 1;
        if let Ok(len @ 0..0x80) = u8::try_from(len) {
            self.0[start] = len;
            return;
        }
        let more = encoded_len_varint(len as u64) - 1;
        self.0.resize(self.0.len() + more, 0);
        self.0.copy_within(start + 1..start + 1 + len, start + 1 + more);
        encode_varint(len as u64, &mut &mut self.0[start..]);
    }

    /// Returns the bytes as those of an `M`.
    pub fn finish<M>(self) -> EncodedMessage<M> {
        EncodedMessage { bytes: self.0.into(), message: PhantomData }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    #[test]
    fn written_fields_must_equal_prosts_encoding() {
        // Lengths of one, two and three bytes, on each level.
        for len in [0, 1, 100, 126, 127, 128, 129, 16_383, 16_384, 40_000] {
            let text = "x".repeat(len);
            let expected = v1::BatchGetRecordResponse {
                records: vec![v1::BatchRecord { record_identifier: text.clone(), ..Default::default() }],
                errors: vec![v1::BatchError { message: "why".into(), ..Default::default() }],
                unprocessed: vec![v1::RecordKeys { record_identifiers: vec!["7".into()], ..Default::default() }],
            };
            let mut writer = MessageWriter::default();
            writer.nested(1, |record| {
                if len > 0 {
                    record.string(2, &text)
                }
            });
            writer.fields(&v1::BatchGetRecordResponse { errors: expected.errors.clone(), ..Default::default() });
            writer.nested(3, |keys| keys.display(2, &7));
            let written: EncodedMessage<v1::BatchGetRecordResponse> = writer.finish();
            assert_eq!(written.decode(), Ok(expected.clone()), "{len}");
            assert_eq!(written.bytes, expected.encode_to_vec(), "{len}: as prost writes it");
        }
    }
}
