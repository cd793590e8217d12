//! The result of reading a key. A read moves it several times, so the fields that few rows have are in a box.

use bytes::{Buf, BufMut, Bytes};
use granary_types::{Error, EventTime, Patch};
use prost::encoding::{self, DecodeContext, WireType, int32, int64, sint64, uint32, uint64};
use prost::{DecodeError, Message};

use crate::convert::patch_from_wire;
use crate::internal::{RowDetails, RowStatus};

const STATUS: u32 = 1;
const ROW: u32 = 2;
const EVENT_SECONDS: u32 = 3;
const EVENT_NANOS: u32 = 4;
const STAMP: u32 = 5;
const ORIGIN: u32 = 8;
const COMPLETE_FROM: u32 = 13;

static NO_DETAILS: RowDetails = RowDetails {
    epoch: 0,
    expired: false,
    reset: 0,
    reverted: false,
    hard_deletes: Vec::new(),
    patches: Vec::new(),
    patched_at: 0,
    has_put: false,
    forgotten_until: 0,
};

/// The message `granary.internal.v1.RowResult`, with the fields of `RowDetails`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct RowResult {
    /// A [`RowStatus`].
    pub status: i32,
    /// The encoded row, projected.
    pub row: Bytes,
    /// The event time of the record's put, also if it is a soft delete or was removed after its expiry.
    pub event_seconds: i64,
    /// The fraction of that time.
    pub event_nanos: u32,
    /// The stamp of that version, or 0 if there is none.
    pub stamp: u64,
    /// The stamp of the version's event, if a load, an expiry or a revert has given the version a later stamp.
    pub origin: Option<u64>,
    /// For a view: its `ViewState.complete_from`.
    pub complete_from: i64,
    /// See [`Self::details`].
    pub details: Option<Box<RowDetails>>,
}

impl RowResult {
    /// A result that has only a status.
    pub fn of(status: RowStatus) -> Self {
        Self { status: status.into(), ..Self::default() }
    }

    /// The same result with these details.
    #[must_use]
    pub fn with(self, details: RowDetails) -> Self {
        Self { details: (details != NO_DETAILS).then(|| Box::new(details)), ..self }
    }

    /// The status. One that this version does not know counts as `Corrupt`.
    #[inline]
    pub fn status(&self) -> RowStatus {
        RowStatus::try_from(self.status).unwrap_or(RowStatus::Corrupt)
    }

    /// The fields that few rows have.
    #[inline]
    pub fn details(&self) -> &RowDetails {
        self.details.as_deref().unwrap_or(&NO_DETAILS)
    }

    /// The event time of the put whose values the row has, if any, and the patches since.
    ///
    /// # Errors
    /// `Invalid`.
    #[inline]
    pub fn events(&self) -> Result<(Option<EventTime>, Vec<Patch>), Error> {
        let time = EventTime::from_parts(self.event_seconds, self.event_nanos)?;
        let Some(details) = self.details.as_ref().filter(|details| !details.patches.is_empty()) else {
            return Ok((Some(time), Vec::new()));
        };
        Ok((details.has_put.then_some(time), details.patches.iter().map(patch_from_wire).collect::<Result<_, _>>()?))
    }

    /// The numbers that are sent, as their varints.
    #[inline]
    fn numbers(&self) -> [(u32, Option<u64>); 6] {
        let unless_zero = |number: u64| (number != 0).then_some(number);
        let zigzag = (self.complete_from << 1) ^ (self.complete_from >> 63);
        [
            (STATUS, unless_zero(i64::from(self.status).cast_unsigned())),
            (EVENT_SECONDS, unless_zero(self.event_seconds.cast_unsigned())),
            (EVENT_NANOS, unless_zero(self.event_nanos.into())),
            (STAMP, unless_zero(self.stamp)),
            (ORIGIN, self.origin),
            (COMPLETE_FROM, unless_zero(zigzag.cast_unsigned())),
        ]
    }
}

impl Message for RowResult {
    fn encode_raw(&self, out: &mut impl BufMut) {
        for (field, number) in self.numbers() {
            number.inspect(|number| uint64::encode(field, number, out));
        }
        if !self.row.is_empty() {
            encoding::encode_key(ROW, WireType::LengthDelimited, out);
            encoding::encode_varint(self.row.len() as u64, out);
            out.put_slice(&self.row);
        }
        self.details.iter().for_each(|details| details.encode_raw(out));
    }

    fn merge_field(
        &mut self,
        field: u32,
        kind: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match field {
            STATUS => int32::merge(kind, &mut self.status, from, context),
            ROW => encoding::bytes::merge(kind, &mut self.row, from, context),
            EVENT_SECONDS => int64::merge(kind, &mut self.event_seconds, from, context),
            EVENT_NANOS => uint32::merge(kind, &mut self.event_nanos, from, context),
            STAMP => uint64::merge(kind, &mut self.stamp, from, context),
            ORIGIN => uint64::merge(kind, self.origin.get_or_insert(0), from, context),
            COMPLETE_FROM => sint64::merge(kind, &mut self.complete_from, from, context),
            _ => self.details.get_or_insert_default().merge_field(field, kind, from, context),
        }
    }

    #[inline]
    fn encoded_len(&self) -> usize {
        let len_of = |(field, number): (u32, Option<u64>)| number.map_or(0, |it| uint64::encoded_len(field, &it));
        let row = if self.row.is_empty() { 0 } else { encoding::bytes::encoded_len(ROW, &self.row) };
        row + self.numbers().map(len_of).iter().sum::<usize>() + self.details.as_ref().map_or(0, Message::encoded_len)
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal::HardDelete;

    /// The message of cluster version 12, as prost generates it.
    #[derive(Clone, PartialEq, Message)]
    struct Flat {
        #[prost(int32, tag = "1")]
        status: i32,
        #[prost(bytes = "bytes", tag = "2")]
        row: Bytes,
        #[prost(int64, tag = "3")]
        event_seconds: i64,
        #[prost(uint32, tag = "4")]
        event_nanos: u32,
        #[prost(uint64, tag = "5")]
        stamp: u64,
        #[prost(uint64, tag = "6")]
        epoch: u64,
        #[prost(uint64, optional, tag = "8")]
        origin: Option<u64>,
        #[prost(sint64, tag = "13")]
        complete_from: i64,
        #[prost(message, repeated, tag = "17")]
        hard_deletes: Vec<HardDelete>,
    }

    #[test]
    fn the_wire_format_is_that_of_one_flat_message() {
        for number in [0, 1, -1, 127, 128, 1_700_000_000, i64::MIN, i64::MAX] {
            let (stamp, row) = (number.cast_unsigned(), Bytes::from(vec![7; number as u8 as usize]));
            let hard_deletes = vec![HardDelete { event_seconds: number, event_nanos: 1, stamp }; stamp as usize % 3];
            let flat = Flat {
                status: number as i32,
                row: row.clone(),
                event_seconds: number,
                event_nanos: number as u32,
                stamp,
                epoch: stamp / 2,
                origin: stamp.checked_sub(1),
                complete_from: number,
                hard_deletes: hard_deletes.clone(),
            };
            let Flat { status, event_seconds, event_nanos, epoch, origin, complete_from, .. } = flat;
            let own =
                RowResult { status, row, event_seconds, event_nanos, stamp, origin, complete_from, details: None }
                    .with(RowDetails { epoch, hard_deletes, ..RowDetails::default() });
            assert_eq!(RowResult::decode(&flat.encode_to_vec()[..]).as_ref(), Ok(&own), "{number}");
            assert_eq!(Flat::decode(&own.encode_to_vec()[..]).as_ref(), Ok(&flat), "{number}");
            assert_eq!([own.encoded_len(), own.encode_to_vec().len()], [flat.encoded_len(); 2], "{number}");
            assert_eq!(own.details.is_some(), number != 0, "a plain row has no box");
        }
    }
}
