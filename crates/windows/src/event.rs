//! An event as a view keeps it: its place in time, and as much of its values as the aggregates need.

use granary_types::{FeatureType, Scalar};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::{Malformed, Reader, put_bytes, put_word};

/// The longest text that `last` returns, in bytes. The result is null while it would have a longer text.
pub const TEXT_BYTES_MAX: usize = 256;

/// The order of events for `last`. Events with the same time and record are versions of one event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventOrder {
    /// The event time.
    pub time: i64,
    /// The write stamp.
    pub stamp: u64,
    /// The [`record_hash`].
    pub record: u64,
}

/// The hash of the canonical text of a record identifier.
#[inline]
pub fn record_hash(identifier: &[u8]) -> u64 {
    xxh3_64(identifier)
}

impl EventOrder {
    #[inline]
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        [self.time, self.stamp.cast_signed(), self.record.cast_signed()]
            .into_iter()
            .for_each(|word| put_word(out, word));
    }

    #[inline]
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self { time: reader.word()?, stamp: reader.word()?.cast_unsigned(), record: reader.word()?.cast_unsigned() })
    }
}

/// An event of one entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event<'a> {
    /// Its place in time.
    pub order: EventOrder,
    /// What [`Layout::encode_values`](crate::Layout::encode_values) has written.
    pub values: &'a [u8],
}

impl<'a> Event<'a> {
    /// Appends the event to `out`.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.order.encode(out);
        put_bytes(out, self.values);
    }

    #[inline(always)]
    pub(crate) fn decode(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        Ok(Self { order: EventOrder::decode(reader)?, values: reader.bytes()? })
    }

    /// Appends the event's values to `data`.
    #[inline]
    pub(crate) fn decode_values(&self, data: &mut Vec<Datum<'a>>) -> Result<(), Malformed> {
        let mut reader = Reader(self.values);
        while !reader.0.is_empty() {
            data.push(Datum::decode(&mut reader)?);
        }
        Ok(())
    }
}

/// Reads the values of an event by ascending index, without an allocation.
pub(crate) struct ValueCursor<'a> {
    rest: Reader<'a>,
    /// The index of the first value in `rest`.
    index: usize,
}

impl<'a> ValueCursor<'a> {
    #[inline]
    pub(crate) fn of(event: &Event<'a>) -> Self {
        Self { rest: Reader(event.values), index: 0 }
    }

    /// The value with an index that is not lower than that of the previous call.
    #[inline(always)]
    pub(crate) fn seek(&mut self, index: usize) -> Result<Datum<'a>, Malformed> {
        debug_assert!(self.index <= index);
        while self.index < index {
            Datum::decode(&mut self.rest)?;
            self.index += 1;
        }
        Datum::decode(&mut Reader(self.rest.0))
    }
}

/// A value without its type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Datum<'a> {
    /// No value.
    Null,
    /// A value that is only counted, or that is too long.
    Omitted,
    /// A hash, or a value of a fixed size. The words of numbers have the order of the numbers.
    Word(i64),
    /// A text, or bytes.
    Bytes(&'a [u8]),
}

impl<'a> Datum<'a> {
    #[inline]
    pub(crate) fn of(value: Scalar<'a>) -> Self {
        match value {
            Scalar::Integral(word) | Scalar::Timestamp(word) => Self::Word(word),
            Scalar::Boolean(value) => Self::Word(value.into()),
            // The sum makes 0 of -0.
            Scalar::Fractional(number) => Self::Word(flip_negative((number + 0.0).to_bits().cast_signed())),
            Scalar::Float32(number) => Self::of(Scalar::Fractional(number.into())),
            Scalar::String(text) => Self::Bytes(text.as_bytes()),
            Scalar::Bytes(bytes) => Self::Bytes(bytes),
        }
    }

    /// The inverse of [`Self::of`].
    pub(crate) fn to_scalar(self, kind: FeatureType) -> Option<Scalar<'a>> {
        Some(match (self, kind) {
            (Self::Word(word), FeatureType::Integral) => Scalar::Integral(word),
            (Self::Word(word), FeatureType::Timestamp) => Scalar::Timestamp(word),
            (Self::Word(word), FeatureType::Boolean) => Scalar::Boolean(word != 0),
            (Self::Word(word), FeatureType::Fractional) => Scalar::Fractional(double_of(word)),
            (Self::Word(word), FeatureType::Float32) => Scalar::Float32(double_of(word) as f32),
            (Self::Bytes(bytes), FeatureType::String) => Scalar::String(str::from_utf8(bytes).ok()?),
            (Self::Bytes(bytes), FeatureType::Bytes) => Scalar::Bytes(bytes),
            _ => return None,
        })
    }

    #[inline]
    pub(crate) fn hashed(self) -> Self {
        match self {
            Self::Word(word) => Self::Word(xxh3_64(&word.to_le_bytes()).cast_signed()),
            Self::Bytes(bytes) => Self::Word(xxh3_64(bytes).cast_signed()),
            Self::Null | Self::Omitted => self,
        }
    }

    #[inline]
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(0),
            Self::Word(word) => {
                out.push(2);
                put_word(out, word);
            }
            Self::Bytes(bytes) if bytes.len() <= TEXT_BYTES_MAX => {
                out.push(3);
                put_bytes(out, bytes);
            }
            Self::Omitted | Self::Bytes(_) => out.push(1),
        }
    }

    #[inline(always)]
    pub(crate) fn decode(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        match reader.byte()? {
            2 => reader.word().map(Self::Word),
            3 => reader.bytes().map(Self::Bytes),
            // One arm for both, so that the match needs no jump table.
            tag @ 0..2 => Ok(if tag == 0 { Self::Null } else { Self::Omitted }),
            _ => Err(Malformed),
        }
    }
}

#[inline]
pub(crate) fn double_of(word: i64) -> f64 {
    f64::from_bits(flip_negative(word).cast_unsigned())
}

/// Converts the bits of a double to an integer with the same order, and back.
#[inline]
fn flip_negative(bits: i64) -> i64 {
    if bits < 0 { bits ^ i64::MAX } else { bits }
}
