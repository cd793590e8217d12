//! The body of a shard's snapshot. Numbers are little endian, and a frame is its length (u32) and its bytes.
//!
//! | what | layout |
//! |---|---|
//! | head | magic `GRSHARD` and format version 2, state hash (u128), cells, their bytes and the loaded bytes (u64 each) |
//! | SSTables | their number (u32) and their references; only `u32::MAX` in an exported body |
//! | control state | number of parts (u32), and a frame of `ShardControlState` for each; the parts merge into one message |
//! | cells, in an exported body | in key order, a frame of the key and a frame of the cell |
//!
//! The consensus crate protects the body on disk and during transfer, with one checksum over all of it.

use std::io::{Read, Write};

use bytes::{BufMut, Bytes};
use granary_proto::internal::ShardControlState;
use prost::Message;

use crate::error::Error;
use crate::state_machine::control::ControlSnapshot;
use crate::storage::sstable::reader::Reference;
use crate::storage::state_hash::StateHash;

const MAGIC: [u8; 8] = *b"GRSHARD\x02";
const EXPORTED: u32 = u32::MAX;

/// What a body says about its rows before the control state.
pub(super) struct Head {
    pub(super) hash: StateHash,
    /// `None` in an exported body.
    pub(super) sstables: Option<Vec<Reference>>,
}

pub(super) fn write_head(out: &mut dyn Write, Head { hash, sstables }: &Head) -> Result<(), Error> {
    let mut head = MAGIC.to_vec();
    head.put_u128_le(hash.sum);
    [hash.cells, hash.bytes, hash.loaded_bytes].into_iter().for_each(|number| head.put_u64_le(number));
    head.put_u32_le(sstables.as_ref().map_or(EXPORTED, |sstables| sstables.len() as u32));
    sstables.iter().flatten().for_each(|reference| reference.encode(&mut head));
    out.write_all(&head).map_err(Error::writing)
}

pub(super) fn read_head(body: &mut dyn Read) -> Result<Head, Error> {
    if read_array(body)? != MAGIC {
        return Err(Error::Snapshot("it is not of format 2".to_owned()));
    }
    let sum = u128::from_le_bytes(read_array(body)?);
    let mut number = || read_array(body).map(u64::from_le_bytes);
    let hash = StateHash { sum, cells: number()?, bytes: number()?, loaded_bytes: number()? };
    let sstables = match u32::from_le_bytes(read_array(body)?) {
        EXPORTED => None,
        count => Some((0..count).map(|_| read_array(body).map(Reference::decode)).collect::<Result<_, _>>()?),
    };
    Ok(Head { hash, sstables })
}

pub(super) fn write_control(out: &mut dyn Write, control: &ControlSnapshot) -> Result<(), Error> {
    let count = u32::try_from(control.parts_count()).expect("segments of a bounded change log");
    out.write_all(&count.to_le_bytes()).map_err(Error::writing)?;
    control.parts().try_for_each(|part| write_frame(out, &part.encode_to_vec()))
}

pub(super) fn read_control(body: &mut dyn Read) -> Result<ShardControlState, Error> {
    let mut state = ShardControlState::default();
    for _ in 0..u32::from_le_bytes(read_array(body)?) {
        // Not prost's `merge`, because that would copy bytes which decoding from `Bytes` shares.
        let part = ShardControlState::decode(read_frame(body)?);
        merge(&mut state, part.map_err(|error| Error::Snapshot(error.to_string()))?);
    }
    Ok(state)
}

/// Merges a part into the state. The first part has the scalars, each later part has one other field.
pub(super) fn merge(state: &mut ShardControlState, mut part: ShardControlState) {
    if part.applied_index > 0 || part.next_sequence > 0 {
        *state = part;
        return;
    }
    state.segments.append(&mut part.segments);
    state.outbox.append(&mut part.outbox);
    if !part.open_events.is_empty() {
        state.open_events = part.open_events;
    }
    if !part.recent_writes.is_empty() {
        state.recent_writes = part.recent_writes;
    }
}

pub(super) fn write_frame(out: &mut dyn Write, bytes: &[u8]) -> Result<(), Error> {
    let len = u32::try_from(bytes.len()).expect("cells and parts are far below 4 GiB");
    out.write_all(&len.to_le_bytes()).and_then(|()| out.write_all(bytes)).map_err(Error::writing)
}

/// Allocates memory only as bytes arrive, so that a wrong length cannot exhaust it.
pub(super) fn read_frame(body: &mut dyn Read) -> Result<Bytes, Error> {
    let len = u32::from_le_bytes(read_array(body)?) as usize;
    let mut bytes = Vec::with_capacity(len.min(1 << 20));
    let read = body.take(len as u64).read_to_end(&mut bytes).map_err(Error::reading)?;
    if read == len { Ok(bytes.into()) } else { Err(Error::Snapshot("it is truncated".to_owned())) }
}

fn read_array<const N: usize>(body: &mut dyn Read) -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    body.read_exact(&mut bytes).map_err(Error::reading)?;
    Ok(bytes)
}
