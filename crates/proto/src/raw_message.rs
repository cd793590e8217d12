//! Zero-copy decoding of puts: names and texts are borrowed from the bytes of the request.
//!
//! A put names each of its features, and the name is only needed to look up the feature in the schema. prost would
//! allocate it, inside of two more messages. So servers take the bytes of the request as a [`RawMessage`] and read the
//! puts from these.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use bytes::{Buf, Bytes};
use granary_types::Error;
use granary_types::record::RawValue;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost::{DecodeError, Message};

use crate::convert::value_from_wire;
use crate::v1::{BatchWriteRecordRequest, PutRecordRequest, Ttl, Value};

/// The undecoded bytes of an `M`.
pub struct RawMessage<M> {
    bytes: Bytes,
    message: PhantomData<fn() -> M>,
}

impl<M> RawMessage<M> {
    /// Takes the bytes without checking them.
    pub fn of(bytes: Bytes) -> Self {
        Self { bytes, message: PhantomData }
    }
}

impl<M: Message + Default> RawMessage<M> {
    /// Decodes the whole message with prost.
    ///
    /// # Errors
    /// When the bytes are no such message.
    pub fn decode(&self) -> Result<M, DecodeError> {
        M::decode(self.bytes.clone())
    }
}

impl<M: Message> From<M> for RawMessage<M> {
    fn from(message: M) -> Self {
        Self::of(message.encode_to_vec().into())
    }
}

impl<M> fmt::Debug for RawMessage<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawMessage").field("len", &self.bytes.len()).finish_non_exhaustive()
    }
}

/// A [`PutRecordRequest`] whose texts are borrowed from its bytes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Put<'a> {
    /// The group's name.
    pub feature_group: &'a str,
    /// Feature names and their values.
    pub record: Vec<(Cow<'a, str>, Raw<'a>)>,
    /// The first feature that has a name and no value.
    pub without_value: Option<&'a str>,
    /// PackedFixed64 of `TargetStore`.
    pub target_stores: Vec<i32>,
    /// The record's own time to live.
    pub ttl: Option<Ttl>,
    /// 16 bytes or none.
    pub write_id: &'a [u8],
}

impl RawMessage<PutRecordRequest> {
    /// Reads the put.
    ///
    /// # Errors
    /// `Invalid` when the bytes are no such message.
    pub fn read(&self) -> Result<Put<'_>, Error> {
        Put::read(&self.bytes, None)
    }
}

impl RawMessage<BatchWriteRecordRequest> {
    /// Reads the entries of the batch.
    ///
    /// # Errors
    /// `Invalid` when the bytes are no such message.
    pub fn read(&self) -> Result<Vec<Put<'_>>, Error> {
        let (mut fields, mut entries) = (Fields(&self.bytes), Vec::new());
        while let Some((field, content)) = fields.next()? {
            if field == 1 {
                let put = Put::read(content.bytes()?, entries.last())?;
                entries.push(put);
            }
        }
        Ok(entries)
    }
}

impl<'a> Put<'a> {
    /// Reads a put. It probably has as many features as the one `before` it, for which room is reserved.
    fn read(bytes: &'a [u8], before: Option<&Self>) -> Result<Self, Error> {
        let (mut fields, mut put) = (Fields(bytes), Self::default());
        let features = before.map_or(usize::MAX, |before| before.record.len());
        put.record.reserve(features.min(bytes.len() / FEATURE_BYTES));
        while let Some((field, content)) = fields.next()? {
            match (field, content) {
                (1, content) => put.feature_group = content.text()?,
                (2, content) => {
                    let bytes = content.bytes()?;
                    if !add_usual_feature(bytes, &mut put.record) {
                        match feature(bytes)? {
                            (name, Some(value)) => put.record.push((name.into(), value)),
                            (name, None) => put.without_value = put.without_value.or(Some(name)),
                        }
                    }
                }
                (3, Content::Varint(store)) => put.target_stores.push(store as i32),
                (3, content) => {
                    let mut packed = content.bytes()?;
                    while !packed.is_empty() {
                        put.target_stores.push(decode_varint(&mut packed).map_err(malformed)? as i32);
                    }
                }
                (4, content) => put.ttl = Some(Ttl::decode(content.bytes()?).map_err(malformed)?),
                (5, content) => put.write_id = content.bytes()?,
                _ => {}
            }
        }
        Ok(put)
    }
}

/// The least that a feature takes in a message, name included. Only very short ones take less.
const FEATURE_BYTES: usize = 10;

/// A value that the schema has not checked yet.
type Raw<'a> = RawValue<Cow<'a, str>>;

/// Reads a `FeatureValue`: the name, and the value if there is one.
fn feature(bytes: &[u8]) -> Result<(&str, Option<Raw<'_>>), Error> {
    let (mut fields, mut name, mut value) = (Fields(bytes), "", None);
    while let Some((field, content)) = fields.next()? {
        match field {
            1 => name = content.text()?,
            2 => value = read_value(content.bytes()?)?.or(value),
            _ => {}
        }
    }
    Ok((name, value))
}

/// The fast path for a feature as nearly all clients write it: name and scalar in this order, both short. Adds it to
/// the record and returns true, or does nothing. Reading it field by field takes three times as long, and a record has
/// many.
#[inline]
fn add_usual_feature<'a>(bytes: &'a [u8], record: &mut Vec<(Cow<'a, str>, Raw<'a>)>) -> bool {
    let [0x0a, len @ 0..0x80, rest @ ..] = bytes else { return false };
    let Some((name, rest)) = rest.split_at_checked(usize::from(*len)) else { return false };
    let [0x12, len @ 0..0x80, value @ ..] = rest else { return false };
    let (true, Ok(name)) = (value.len() == usize::from(*len), std::str::from_utf8(name)) else { return false };
    // Each arm pushes its own value. Passing them through a common variable was slower.
    match value {
        [0x0a, len @ 0..0x80, text @ ..] if text.len() == usize::from(*len) => {
            let Ok(text) = std::str::from_utf8(text) else { return false };
            record.push((name.into(), RawValue::Text(text.into())));
        }
        [0x10, number @ ..] => {
            let mut rest = number;
            let (Ok(number), true) = (decode_varint(&mut rest), rest.is_empty()) else { return false };
            record.push((name.into(), RawValue::Integral(number as i64)));
        }
        [0x19, number @ ..] => {
            let Ok(number) = number.try_into() else { return false };
            record.push((name.into(), RawValue::Fractional(f64::from_le_bytes(number))));
        }
        _ => return false,
    }
    true
}

/// Reads a `Value`.
fn read_value(bytes: &[u8]) -> Result<Option<Raw<'_>>, Error> {
    let (mut fields, mut value) = (Fields(bytes), None);
    while let Some((field, content)) = fields.next()? {
        value = match (field, content) {
            (1, content) => Some(RawValue::Text(content.text()?.into())),
            (2, Content::Varint(number)) => Some(RawValue::Integral(number as i64)),
            (3, Content::Double(number)) => Some(RawValue::Fractional(number)),
            // Another kind, or a field of a wrong type: prost decodes the whole value.
            (2..=8, _) => {
                let value = Value::decode(bytes).map_err(malformed)?.kind.map(value_from_wire).transpose()?;
                return Ok(value.map(|value| value.map_text(Cow::Owned)));
            }
            _ => value,
        };
    }
    Ok(value)
}

fn malformed(why: impl fmt::Display) -> Error {
    Error::invalid(format!("the message is malformed: {why}"))
}

/// The content of a field.
#[derive(Debug, Clone, Copy)]
enum Content<'a> {
    Varint(u64),
    Double(f64),
    Bytes(&'a [u8]),
    /// A wire type that no known field has.
    Other,
}

impl<'a> Content<'a> {
    fn bytes(self) -> Result<&'a [u8], Error> {
        match self {
            Content::Bytes(bytes) => Ok(bytes),
            _ => Err(malformed("a field is of another type")),
        }
    }

    fn text(self) -> Result<&'a str, Error> {
        std::str::from_utf8(self.bytes()?).map_err(malformed)
    }
}

/// An iterator over the fields of a message that are still to be read.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// Reads a field's number and type. Nearly all keys and lengths are a single byte, for which prost takes twice as
    /// long.
    fn key(&mut self) -> Result<(u32, WireType), Error> {
        match *self.0 {
            [byte @ 0b1000..0x80, ref rest @ ..] => {
                self.0 = rest;
                Ok((u32::from(byte >> 3), WireType::try_from(u64::from(byte & 0b111)).map_err(malformed)?))
            }
            _ => decode_key(&mut self.0).map_err(malformed),
        }
    }

    fn number(&mut self) -> Result<u64, Error> {
        match *self.0 {
            [byte @ 0..0x80, ref rest @ ..] => {
                self.0 = rest;
                Ok(byte.into())
            }
            _ => decode_varint(&mut self.0).map_err(malformed),
        }
    }

    /// Reads the next field: its number and its content.
    fn next(&mut self) -> Result<Option<(u32, Content<'a>)>, Error> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let (field, kind) = self.key()?;
        let content = match kind {
            WireType::Varint => Content::Varint(self.number()?),
            WireType::SixtyFourBit => Content::Double(self.0.try_get_f64_le().map_err(malformed)?),
            WireType::ThirtyTwoBit => {
                self.0.try_get_u32_le().map_err(malformed)?;
                Content::Other
            }
            WireType::LengthDelimited => {
                let len = self.number()?;
                let parts = usize::try_from(len).ok().and_then(|len| self.0.split_at_checked(len));
                let (bytes, rest) = parts.ok_or_else(|| malformed("it is cut short"))?;
                self.0 = rest;
                Content::Bytes(bytes)
            }
            WireType::StartGroup | WireType::EndGroup => return Err(malformed("it has a group")),
        };
        Ok(Some((field, content)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{FeatureValue, TextList, TtlUnit, value::Kind};

    fn request() -> PutRecordRequest {
        let kinds = [
            Some(Kind::Text("é".repeat(100))),
            Some(Kind::Text(String::new())),
            Some(Kind::Integral(-7)),
            Some(Kind::Fractional(-0.5)),
            Some(Kind::List(TextList { texts: vec!["a".into(), String::new()] })),
            Some(Kind::Boolean(false)),
            Some(Kind::TimestampUs(-1)),
            Some(Kind::Binary(vec![0, 255].into())),
            None,
        ];
        let value = |kind| FeatureValue { name: "x".into(), value: Some(Value { kind }) };
        PutRecordRequest {
            feature_group: "orders".into(),
            record: kinds.into_iter().map(value).chain([FeatureValue::default()]).collect(),
            target_stores: vec![1, 2, -3],
            ttl: Some(Ttl { unit: TtlUnit::Days.into(), value: 3 }),
            write_id: vec![7; 16].into(),
        }
    }

    /// The same put as prost decodes it.
    fn read(request: &PutRecordRequest) -> Put<'_> {
        let kind_of = |feature: &FeatureValue| feature.value.clone().and_then(|value| value.kind);
        let named = |feature: &'_ FeatureValue| {
            Some((feature.name.clone().into(), value_from_wire(kind_of(feature)?).ok()?.map_text(Cow::Owned)))
        };
        let without_value = request.record.iter().find(|feature| kind_of(feature).is_none());
        Put {
            feature_group: &request.feature_group,
            record: request.record.iter().filter_map(named).collect(),
            without_value: without_value.map(|feature| feature.name.as_str()),
            target_stores: request.target_stores.clone(),
            ttl: request.ttl,
            write_id: &request.write_id,
        }
    }

    #[test]
    fn zero_copy_read_must_equal_the_decoded_message() {
        let request = request();
        for request in [&request, &PutRecordRequest::default()] {
            assert_eq!(RawMessage::from(request.clone()).read(), Ok(read(request)));
        }
        let batch = BatchWriteRecordRequest { entries: vec![request, PutRecordRequest::default()] };
        let expected = batch.entries.iter().map(read).collect::<Vec<_>>();
        assert_eq!(RawMessage::from(batch.clone()).read(), Ok(expected));
    }

    /// Protobuf allows other clients to encode features in these ways.
    #[test]
    fn features_outside_the_fast_path_must_be_read() {
        let features: [&[u8]; 8] = [
            // The value before the name.
            b"\x12\x02\x10\x07\x0a\x01x",
            b"\x12\x09\x19\0\0\0\0\0\0\xf8\x3f\x0a\x01x",
            b"\x12\x03\x0a\x01a\x0a\x01x",
            // Two values in one, the name twice, an unknown field.
            b"\x0a\x01x\x12\x04\x10\x05\x10\x06",
            b"\x0a\x01x\x12\x05\x0a\x01a\x10\x06",
            b"\x0a\x01x\x0a\x01y\x12\x02\x10\x07",
            b"\x0a\x01x\x12\x02\x10\x07\x18\x01",
            // A length of two bytes where one would do.
            b"\x0a\x81\0x\x12\x02\x10\x07",
        ];
        for feature in features {
            let mut bytes = vec![0x12, u8::try_from(feature.len()).expect("short")];
            bytes.extend_from_slice(feature);
            let message = RawMessage::<PutRecordRequest>::of(bytes.into());
            let request = message.decode().expect("a message");
            assert_eq!(request.record.len(), 1);
            assert_eq!(message.read(), Ok(read(&request)), "{feature:02x?}");
        }
    }

    #[test]
    fn malformed_bytes_must_be_refused_where_prost_refuses_them() {
        let whole = request().encode_to_vec();
        for place in 0..whole.len() {
            let mut damaged = whole.clone();
            for bytes in [&whole[..place], {
                damaged[place] ^= 0x15;
                &damaged[..]
            }] {
                let message = RawMessage::<PutRecordRequest>::of(Bytes::copy_from_slice(bytes));
                match message.decode() {
                    Ok(request) => assert_eq!(message.read(), Ok(read(&request)), "byte {place}"),
                    Err(_) => assert!(message.read().is_err(), "byte {place}"),
                }
            }
        }
    }
}
