//! The Raft log of the tests.

use bytes::Bytes;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::write::{Delete, Kind, Put};
use granary_proto::internal::{
    LoadPiece, LoadedRow, OpenSlots, RecordKey, SealSegment, ShardCommand, StreamId, TrimChangeLog, Write, WriteBatch,
};
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const RECORDS: u32 = 600;
const WRITES: u32 = 6;
const LOADED_ROWS: u32 = 3;
const SLOT: u32 = 3;
const EPOCH: u64 = 1;

/// The entry at an index, counted from 1. It is always the same.
pub fn entry(index: u64) -> Bytes {
    let command = match index {
        1 => {
            let stream = StreamId { cluster: vec![1; 16].into(), shard: 1, incarnation: 1 };
            Command::OpenSlots(OpenSlots { slots: vec![SLOT], epoch: EPOCH, stream: Some(stream) })
        }
        _ if index.is_multiple_of(50) => Command::Seal(SealSegment { stamp: index }),
        // Trims all but the last few: every hundred entries create five events.
        _ if index % 100 == 99 => {
            Command::Trim(TrimChangeLog { sequence: (index / 100).saturating_sub(2) * 5, held_groups: Vec::new() })
        }
        _ if index % 5 == 2 => Command::Load(piece(index)),
        _ => Command::Write(batch(index)),
    };
    ShardCommand { command: Some(command) }.encode_to_vec().into()
}

/// The keys of all records that the history writes.
pub fn keys() -> impl Iterator<Item = RecordKey> {
    (0..RECORDS).map(identifier).map(|record| RecordKey {
        slot: SLOT,
        epoch: EPOCH,
        feature_group: 1,
        record,
        ..RecordKey::default()
    })
}

fn identifier(record: u32) -> Bytes {
    format!("record {record:05}").into()
}

/// Each piece continues the one before, so an SSTable grows after snapshots have referred to it.
fn piece(index: u64) -> LoadPiece {
    let (first, stamp) = (u32::try_from(index / 5).expect("small") * LOADED_ROWS % RECORDS, index * 1_000_000);
    let row = |record| LoadedRow {
        slot: SLOT,
        epoch: EPOCH,
        record: identifier(record),
        event_seconds: index.cast_signed(),
        event_nanos: 0,
        stamp,
        row: format!("loaded {index};").repeat(20).into(),
    };
    LoadPiece { stamp, feature_group: 1, rows: (first..first + LOADED_ROWS).map(row).collect(), ..LoadPiece::default() }
}

fn batch(index: u64) -> WriteBatch {
    let mut rng = StdRng::seed_from_u64(index);
    let writes = (0..WRITES).map(|number| write(index, number, &mut rng)).collect();
    WriteBatch { stamp: index * 1_000_000, writes, change_log_budget: 0 }
}

fn write(index: u64, number: u32, rng: &mut StdRng) -> Write {
    let kind = match rng.random_range(0..60) {
        choice @ 0..3 => Kind::Delete(Delete { is_hard: choice == 0 }),
        _ => Kind::Put(Put {}),
    };
    let record = rng.random_range(0..RECORDS);
    // Some event times are late, and such writes change nothing.
    let event_seconds = i64::try_from(index).expect("small") - rng.random_range(0..20);
    let len = rng.random_range(100..500);
    Write {
        id: Bytes::from([index.to_be_bytes(), u64::from(number).to_be_bytes()].concat()),
        slot: SLOT,
        epoch: EPOCH,
        feature_group: 1,
        record: identifier(record),
        event_seconds,
        online: true,
        offline: index.is_multiple_of(20) && number == 0,
        kind: Some(kind),
        row: Bytes::from(format!("{index}:{number};").into_bytes().repeat(len / 8)),
        ..Write::default()
    }
}
