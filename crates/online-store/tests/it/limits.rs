//! Refused writes, and the bounds of a store.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use granary_online_store::{Error, Pressure, Progress, RequestedKey, Settings};
use granary_proto::internal::WriteKind::{HardDelete, SoftDelete};
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{RecordKey, RowStatus, ShardCommand, WriteV12 as Write};
use granary_types::{
    Epoch, EventTime, FeatureOrdinal, FeatureValue, Record, RecordIdentifier, SchemaVersion, Slot, Value,
};
use prost::Message;

use crate::commands::{
    EPOCH, SETTINGS, SLOT, TestStore, apply, batch, delete, fresh, fresh_as, key, open_slots, put, read, seal,
    statuses, trim,
};

#[test]
fn retry_is_recognised_and_has_no_effect() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    let first = apply(&store, 2, &batch(100_000, vec![put(1, "r", 1), put(1, "r", 1)]));
    assert_eq!(statuses(&first), [Status::Applied, Status::Duplicate]);
    assert_eq!((first[0].stamp, first[1].stamp), (100_000, 100_000), "a retry returns the stamp of the first attempt");
    let hash = store.status().state_hash;
    assert_eq!(statuses(&apply(&store, 3, &batch(200_000, vec![put(1, "r", 9)]))), [Status::Duplicate]);
    assert_eq!((store.status().state_hash, store.change_log().last_sequence), (hash, 1));
    // After twelve other writes the id is outside the window, and a retry would count as a new write.
    apply(&store, 4, &batch(300_000, (2..14).map(|id| put(id, "other", 1)).collect()));
    assert_eq!(statuses(&apply(&store, 5, &batch(400_000, vec![put(1, "r", 1)]))), [Status::Applied]);
}

#[test]
fn retry_is_recognised_after_a_leaders_clock_jumped() {
    const HOUR: u64 = 3_600_000_000_000;
    // With the window of real shards.
    let store = TestStore::stepped(SETTINGS);
    apply(&store, 1, &open_slots());
    apply(&store, 2, &batch(100_000, vec![put(1, "r", 1)]));
    let outcomes = apply(&store, 3, &batch(100_000 + HOUR, vec![put(2, "r", 2), put(1, "r", 1)]));
    assert_eq!(statuses(&outcomes), [Status::Applied, Status::Duplicate]);
    assert_eq!(outcomes[1].stamp, 100_000);
    assert_eq!(statuses(&apply(&store, 4, &batch(100_000 + 2 * HOUR, vec![put(1, "r", 1)]))), [Status::Duplicate]);
    assert_eq!(store.change_log().last_sequence, 2);
}

#[test]
fn ownership_is_decided_at_apply() {
    let (_tree, store) = fresh();
    assert_eq!(statuses(&apply(&store, 1, &batch(1, vec![put(1, "r", 1)]))), [Status::WrongShard]);
    apply(&store, 2, &open_slots());
    let stale = Write { epoch: EPOCH - 1, ..put(1, "r", 1) };
    let foreign = Write { slot: 5, ..put(1, "r", 1) };
    let outcomes = apply(&store, 3, &batch(1, vec![stale, foreign, put(1, "r", 1)]));
    assert_eq!(statuses(&outcomes), [Status::WrongShard, Status::WrongShard, Status::Applied]);
    assert_eq!((outcomes[0].epoch, outcomes[1].epoch), (EPOCH, 0));
    assert_eq!(store.owner_epoch(Slot(4000)), Some(Epoch(EPOCH)));
    let stale = store.read(&RecordKey { epoch: 1, ..key("r") }, &[]);
    assert_eq!((stale.status(), stale.details().epoch), (RowStatus::WrongShard, EPOCH));
    assert_eq!(store.read(&RecordKey { slot: 1 << 20, ..key("r") }, &[]).details().epoch, 0);
}

#[test]
fn deletes_follow_event_time() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    let outcomes = apply(
        &store,
        2,
        &batch(
            1,
            vec![
                put(1, "r", 10),
                delete(2, "r", 5, SoftDelete),
                delete(3, "r", 5, HardDelete),
                delete(4, "r", 10, HardDelete),
                put(5, "r", 3),
                delete(6, "r", 7, SoftDelete),
                put(7, "r", 6),
                delete(8, "r", 1, HardDelete),
                delete(9, "r", 7, HardDelete),
            ],
        ),
    );
    assert_eq!(
        statuses(&outcomes),
        [
            Status::Applied,
            Status::Superseded,
            Status::StaleHardDelete,
            Status::Applied,
            Status::Applied,
            Status::Applied,
            Status::Superseded,
            // A soft delete has an event time like any version.
            Status::StaleHardDelete,
            Status::Applied,
        ]
    );
    assert_eq!(store.change_log().last_sequence, 7, "all but the refused ones");
    assert_eq!(read(&store, "r").status(), RowStatus::NotFound);
}

#[test]
fn full_change_log_refuses_writes_and_recovers_after_a_trim() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    let mut index = 1;
    let mut next = |write: Write| {
        index += 1;
        statuses(&apply(&store, index, &batch(index, vec![write])))[0]
    };
    let mut id = 0;
    let mut seen = vec![Pressure::Normal];
    while {
        id += 1;
        next(put(id, "r", 1)) == Status::Applied
    } {
        seen.push(store.pressure());
    }
    seen.dedup();
    assert_eq!(seen, [Pressure::Normal, Pressure::Alert, Pressure::Slow, Pressure::Refuse]);
    assert_eq!(next(put(id, "r", 1)), Status::ChangeLogFull, "not remembered as accepted");
    assert_eq!(next(Write { offline: false, ..put(id + 1, "r", 1) }), Status::Applied, "online-only writes continue");
    assert_eq!(read(&store, "r").status(), RowStatus::Found);
    let last = store.change_log().last_sequence;
    apply(&store, 9_000, &seal(9_000_000));
    assert_eq!(store.segments_after(0, 1).segments[0].sealed_at, 9_000_000);
    apply(&store, 9_001, &trim(last + 1));
    assert_eq!(store.pressure(), Pressure::Refuse, "an offset beyond the sealed events is ignored");
    apply(&store, 9_002, &trim(last));
    assert_eq!(store.change_log().bytes, 0);
    let outcomes = apply(&store, 9_003, &batch(1, vec![put(id, "r", 1)]));
    assert_eq!(statuses(&outcomes), [Status::Applied]);
    assert_eq!((store.change_log().last_sequence, outcomes[0].stamp), (last + 1, 9_001_000));
    assert_eq!(store.open_segment().events, 1);
}

#[test]
fn unknown_command_stops_the_replica() {
    let unknown_command = ShardCommand { command: None }.encode_to_vec();
    let unknown_kind = batch(1, vec![Write { kind: 99, ..put(1, "r", 1) }]);
    for command in [unknown_command.into(), unknown_kind, Bytes::from_static(b"\xff\xff")] {
        let (_tree, store) = fresh();
        apply(&store, 1, &open_slots());
        assert!(matches!(store.apply(2, &command), Err(Error::Entry { index: 2, .. })));
        assert!(store.failure().is_some());
        assert!(store.apply(3, &open_slots()).is_err(), "nothing is applied after it");
        assert!(store.pin_snapshot().is_err());
    }
}

#[tokio::test]
async fn apply_waits_for_the_checkpointer_when_the_memtable_is_full() {
    let settings = Settings { memtable_bytes: 64 << 10, checkpoint_bytes: 16 << 10, ..SETTINGS };
    let (tree, store) = fresh_as(settings);
    apply(&store, 1, &open_slots());
    tree.hold();
    let mut index = 1;
    while store.status().memtable_bytes < settings.memtable_bytes {
        store.wait_for_capacity().await;
        index += 1;
        let write = Write { offline: false, ..put(u128::from(index), &format!("r{index}"), 1) };
        apply(&store, index, &batch(1, vec![write]));
    }
    let mut room = pin!(store.wait_for_capacity());
    assert_eq!(room.as_mut().poll(&mut Context::from_waker(Waker::noop())), Poll::Pending);
    tree.release();
    room.await;
    assert!(store.status().memtable_bytes < settings.memtable_bytes);
    store.checkpoint().expect("is written");
    store.close();
    assert_eq!(tree.len() as u64, store.status().cells);
    assert!(matches!(store.apply(index + 1, &open_slots()), Err(Error::Closed)));
}

#[tokio::test]
async fn capacity_is_freed_before_a_whole_memtable_is_written() {
    let settings = Settings { memtable_bytes: 64 << 10, checkpoint_bytes: 16 << 10, ..SETTINGS };
    let store = TestStore::stepped(settings);
    apply(&store, 1, &open_slots());
    let mut index = 1;
    while store.status().memtable_bytes < settings.memtable_bytes {
        index += 1;
        let slot = if index % 2 == 0 { SLOT } else { 4000 };
        let write = Write { slot, offline: false, ..put(u128::from(index), &format!("r{index}"), 1) };
        apply(&store, index, &batch(1, vec![write]));
    }
    let mut room = pin!(store.wait_for_capacity());
    while room.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
        assert_eq!(store.step(Instant::now()), Progress::Worked);
    }
    let left = store.status().memtable_bytes;
    assert!(left > settings.memtable_bytes / 3, "the other slot is still to be written: {left} bytes are left");
    store.checkpoint().expect("written");
    assert_eq!(store.status().memtable_bytes, 0);
}

#[tokio::test]
async fn failed_tree_fails_the_store_and_wakes_all_waiters() {
    let (tree, store) = fresh();
    apply(&store, 1, &open_slots());
    apply(&store, 2, &batch(1, vec![put(1, "r", 1)]));
    tree.tear_after(0);
    assert!(matches!(store.checkpoint(), Err(Error::Engine(_))));
    assert!(matches!(store.failed().await, Error::Engine(_)));
    store.wait_for_capacity().await;
    assert!(store.apply(3, &batch(1, vec![put(2, "r", 1)])).is_err());
    assert_eq!(read(&store, "r").status(), RowStatus::Corrupt);
}

#[test]
fn read_projects_the_row_and_reports_an_unreadable_one() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    let identifier = RecordIdentifier::new("r").expect("is one");
    let value = |text: &str| FeatureValue { value: Value::String(text.to_owned()), original: None };
    let values = vec![(FeatureOrdinal(0), value("r")), (FeatureOrdinal(4), value("four"))];
    let event_time = EventTime::from_parts(5, 0).expect("in range");
    let record = Record { identifier, event_time, values, ttl: None };
    let row = granary_row::encode(&record, SchemaVersion(1));
    apply(&store, 2, &batch(9_000, vec![Write { row: row.clone(), ..put(1, "r", 5) }, put(2, "no row", 5)]));

    let whole = store.read(&key("r"), &[]);
    assert_eq!((whole.row, whole.event_seconds, whole.event_nanos, whole.stamp), (row.clone(), 5, 0, 9_000));
    let projected = store.read(&key("r"), &[FeatureOrdinal(4)]);
    assert_eq!(projected.row, granary_row::project(&row, &[FeatureOrdinal(4)]).expect("a row"));
    assert_eq!(store.read(&key("no row"), &[FeatureOrdinal(4)]).status(), RowStatus::Corrupt);
    assert!(store.failure().is_none(), "every replica has that row");
}

#[test]
fn batch_read_equals_single_reads_and_ends_at_the_limit_of_tree_reads() {
    let (_tree, store) = fresh_as(Settings { row_cache_bytes: 0, ..SETTINGS });
    apply(&store, 1, &open_slots());
    let put_all = |index: u64, numbers: Vec<u32>| {
        let write = |number: &u32| {
            let id = index * 1_000 + u64::from(*number);
            Write { offline: false, ..put(id.into(), &number.to_string(), 1) }
        };
        apply(&store, index, &batch(index, numbers.iter().map(write).collect()));
    };
    put_all(2, (0..200).collect());
    store.checkpoint().expect("written");
    let is_in_memory = |number: &u32| number.is_multiple_of(3);
    put_all(3, (0..200).filter(is_in_memory).collect());

    let is_elsewhere = |number: &u32| number % 10 == 9;
    let epoch = |number| if is_elsewhere(&number) { EPOCH - 1 } else { EPOCH };
    let keys: Vec<_> = (0..200).map(|number| RecordKey { epoch: epoch(number), ..key(&number.to_string()) }).collect();
    let wanted: Vec<RequestedKey<'_>> = keys.iter().map(|key| (key, &[][..])).collect();
    let singly: Vec<_> = keys.iter().map(|key| store.read(key, &[])).collect();
    let mut results = Vec::new();
    store.read_all(&wanted, 50, &mut results);
    let is_in_tree = |number: &u32| !is_in_memory(number) && !is_elsewhere(number);
    let next = (0..200).filter(is_in_tree).nth(50).expect("there are more");
    assert_eq!(results.len(), next as usize, "as many as can be had with 50 looks");
    store.read_all(&wanted[results.len()..], usize::MAX, &mut results);
    assert_eq!(results, singly);
    assert!(singly.iter().all(|result| result.status() != RowStatus::NotFound));

    let (bytes_of_99, mut results) = (singly[..99].iter().map(|result| result.row.len()).sum(), Vec::new());
    store.read_up_to(&wanted, 50, bytes_of_99, &mut results);
    store.read_up_to(&wanted[results.len()..], usize::MAX, bytes_of_99, &mut results);
    assert_eq!((&results[..99], results.len()), (&singly[..99], 200));
    assert!(results[99..].iter().all(|result| result.status() == RowStatus::Deferred));
}
