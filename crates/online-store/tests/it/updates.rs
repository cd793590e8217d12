//! The updates of cluster version 12 are merged into the current record, and applied only if that record has not changed since.

use bytes::Bytes;
use granary_online_store::{ShardStore, decode_segment};
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{WriteKind, WriteV12 as Write};
use granary_row::RowView;
use granary_types::record::RecordUpdate;
use granary_types::{RecordIdentifier, SchemaVersion, Ttl, TtlUnit};

use crate::commands::{
    TestStore, apply, batch, delete, erase, fresh, open_slots, put, put_row, read, seal, snapshot, statuses, values,
};

/// An update as a router sends it.
fn update(id: u128, seconds: Option<i64>, texts: &[(u16, &str)], ttl: Option<u32>) -> Write {
    let update = RecordUpdate {
        nulls: Vec::new(),
        identifier: RecordIdentifier::new("r").expect("short"),
        event_time: None,
        values: values(texts),
        ttl: ttl.map(|seconds| Ttl::new(TtlUnit::Seconds, seconds).expect("positive")),
    };
    Write {
        kind: WriteKind::Update.into(),
        row: granary_row::encode_values(SchemaVersion(2), update.ttl, &update.values),
        keeps_event_time: seconds.is_none(),
        ..put(id, "r", seconds.unwrap_or(0))
    }
}

fn merged(store: &ShardStore, update: &Write) -> Write {
    match store.merge_v12(update).expect("the store is whole") {
        Ok(write) => write,
        Err(outcome) => panic!("settled as {:?}", outcome.status()),
    }
}

fn settled(store: &ShardStore, update: &Write) -> Status {
    match store.merge_v12(update).expect("the store is whole") {
        Ok(_) => panic!("merged"),
        Err(outcome) => outcome.status(),
    }
}

fn texts(row: &[u8]) -> Vec<(u16, String)> {
    RowView::open(row).expect("a row").values().map(|(ordinal, value)| (ordinal.0, value.text())).collect()
}

/// A store whose record `r` is put at 10 seconds with the features 0, 1 and 3.
fn with_record() -> TestStore {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    let first = put_row(1, 10, &[(0, "r"), (1, "one"), (3, "three")], Some(60));
    assert_eq!(statuses(&apply(&store, 2, &batch(100_000, vec![first]))), [Status::Applied]);
    store
}

#[test]
fn update_changes_only_its_features_and_logs_the_whole_record() {
    let store = with_record();
    let entry = merged(&store, &update(2, None, &[(1, "uno"), (2, "dos")], None));
    assert_eq!((entry.event_seconds, entry.based_on), (10, 100_000));
    assert_eq!(statuses(&apply(&store, 3, &batch(200_000, vec![entry]))), [Status::Applied]);
    let found = read(&store, "r");
    let expected = [(0, "r"), (1, "uno"), (2, "dos"), (3, "three")].map(|(at, text)| (at, text.to_owned()));
    assert_eq!(texts(&found.row), expected);
    let view = RowView::open(&found.row).expect("a row");
    assert_eq!((view.ttl_seconds(), view.schema_version()), (Some(60), SchemaVersion(2)), "the time to live stays");
    assert_eq!((found.event_seconds, found.stamp), (10, 200_000));

    let entry = merged(&store, &update(3, Some(11), &[(3, "tres")], Some(90)));
    apply(&store, 4, &batch(300_000, vec![entry]));
    let found = read(&store, "r");
    assert_eq!(RowView::open(&found.row).expect("a row").ttl_seconds(), Some(90));
    assert_eq!(found.event_seconds, 11);

    apply(&store, 5, &seal(400_000));
    let segments = store.segments_after(0, usize::MAX).segments;
    let events = decode_segment(&segments[0]).expect("whole");
    let written = events[1].write.clone().expect("a write");
    assert_eq!(texts(&written.row), expected);
    assert_eq!((written.kind(), written.event_seconds), (WriteKind::Put, 10));
    assert_eq!(events.len(), 3);
}

#[test]
fn missing_or_newer_record_is_not_updated() {
    let store = with_record();
    assert_eq!(settled(&store, &update(2, Some(9), &[(1, "x")], None)), Status::OlderEventTime);
    assert_eq!(
        merged(&store, &update(2, Some(10), &[(1, "x")], None)).event_seconds,
        10,
        "an equal event time is accepted"
    );
    let absent = Write { record: Bytes::from_static(b"nobody"), ..update(2, None, &[(1, "x")], None) };
    assert_eq!(settled(&store, &absent), Status::NoRecord);
    let elsewhere = Write { epoch: 99, ..update(2, None, &[(1, "x")], None) };
    assert_eq!(settled(&store, &elsewhere), Status::WrongShard);
    // The time to live of 60 s ends with the 70th second.
    let at = |nanos| Write { now_nanos: nanos, ..update(2, None, &[(1, "x")], None) };
    assert_eq!(merged(&store, &at(69_999_999_999)).event_seconds, 10);
    assert_eq!(settled(&store, &at(70_000_000_000)), Status::NoRecord);
    let long = "x".repeat(granary_types::record::RECORD_LEN_MAX - 5);
    assert_eq!(settled(&store, &update(2, None, &[(1, &long)], None)), Status::RecordTooLong);
    merged(&store, &update(2, None, &[(1, &long[1..])], None));

    apply(&store, 3, &batch(200_000, vec![delete(5, "r", 11, WriteKind::SoftDelete)]));
    assert_eq!(settled(&store, &update(2, Some(12), &[(1, "x")], None)), Status::NoRecord);
    apply(&store, 4, &batch(300_000, vec![delete(6, "r", 12, WriteKind::HardDelete)]));
    assert_eq!(settled(&store, &update(2, Some(13), &[(1, "x")], None)), Status::NoRecord);
    assert!(store.failure().is_none());
}

#[test]
fn unreadable_row_is_not_a_missing_record() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    apply(&store, 2, &batch(100_000, vec![put(1, "r", 10)]));
    assert_eq!(settled(&store, &update(2, None, &[(1, "x")], None)), Status::RowUnreadable);
    let store = with_record();
    let garbled = Write { row: Bytes::from_static(b"no row"), ..update(2, None, &[], None) };
    assert_eq!(settled(&store, &garbled), Status::RowUnreadable);
    assert!(store.failure().is_none(), "every replica has it");
}

#[test]
fn update_during_a_restore_finds_its_record_or_is_redirected() {
    let store = with_record();
    let body = snapshot(&store);
    std::thread::scope(|scope| {
        let restores =
            scope.spawn(|| (0..50).for_each(|_| store.restore(2, &mut body.as_slice()).expect("is restored")));
        while !restores.is_finished() {
            if let Err(outcome) = store.merge_v12(&update(2, None, &[(1, "x")], None)).expect("whole") {
                assert_eq!(outcome.status(), Status::WrongShard);
            }
        }
    });
    merged(&store, &update(2, None, &[(1, "x")], None));
}

#[test]
fn retry_is_recognised_before_any_other_check() {
    let store = with_record();
    let first = update(2, Some(20), &[(1, "x")], None);
    let entry = merged(&store, &first);
    apply(&store, 3, &batch(200_000, vec![entry.clone()]));
    assert_eq!(settled(&store, &first), Status::Duplicate);
    // An attempt that was merged before the first one was applied.
    assert_eq!(statuses(&apply(&store, 4, &batch(300_000, vec![entry]))), [Status::Duplicate]);
    apply(&store, 5, &batch(400_000, vec![delete(5, "r", 30, WriteKind::HardDelete)]));
    assert_eq!(settled(&store, &first), Status::Duplicate, "even if the record was deleted");
}

#[test]
fn any_change_in_between_requires_another_merge() {
    type Between = (&'static str, Write);
    let between: [Between; 4] = [
        ("a newer put", put(5, "r", 11)),
        ("a put of the same event time", put(5, "r", 10)),
        ("a soft delete", delete(5, "r", 11, WriteKind::SoftDelete)),
        ("a hard delete", delete(5, "r", 11, WriteKind::HardDelete)),
    ];
    for (what, write) in between {
        let store = with_record();
        let entry = merged(&store, &update(2, Some(20), &[(1, "x")], None));
        apply(&store, 3, &batch(200_000, vec![write.clone()]));
        let before = (read(&store, "r"), store.status());
        assert_eq!(statuses(&apply(&store, 4, &batch(300_000, vec![entry.clone()]))), [Status::Raced], "{what}");
        let after = (read(&store, "r"), store.status());
        assert_eq!(after.0, before.0, "{what}");
        assert_eq!(after.1.recent_writes, before.1.recent_writes, "{what}");
        assert_eq!((after.1.state_hash, after.1.last_stamp), (before.1.state_hash, before.1.last_stamp), "{what}");
        // Also within one entry.
        let store = with_record();
        let outcomes = apply(&store, 3, &batch(200_000, vec![write, entry]));
        assert_eq!(outcomes[1].status(), Status::Raced, "{what}");
    }
    // Writes that do not change the record's online value do not matter.
    let store = with_record();
    let entry = merged(&store, &update(2, Some(20), &[(1, "x")], None));
    let others = vec![
        put(5, "another", 11),
        Write { online: false, ..put(6, "r", 30) },
        put(7, "r", 3),
        delete(8, "r", 3, WriteKind::HardDelete),
    ];
    apply(&store, 3, &batch(200_000, others));
    assert_eq!(statuses(&apply(&store, 4, &batch(300_000, vec![entry]))), [Status::Applied]);
}

#[test]
fn first_of_two_updates_of_a_record_in_one_entry_is_applied() {
    let store = with_record();
    let entries =
        vec![merged(&store, &update(2, None, &[(1, "a")], None)), merged(&store, &update(3, None, &[(3, "b")], None))];
    assert_eq!(statuses(&apply(&store, 3, &batch(200_000, entries))), [Status::Applied, Status::Raced]);
    let again = merged(&store, &update(3, None, &[(3, "b")], None));
    assert_eq!(statuses(&apply(&store, 4, &batch(300_000, vec![again]))), [Status::Applied]);
    let expected = [(0, "r"), (1, "a"), (3, "b")].map(|(at, text)| (at, text.to_owned()));
    assert_eq!(texts(&read(&store, "r").row), expected);
}

#[test]
fn update_does_not_bring_an_erased_record_back() {
    let store = with_record();
    let entry = merged(&store, &update(2, None, &[(1, "x")], None));
    apply(&store, 3, &erase(200_000, "r"));
    // An exported snapshot has no tombstones.
    let (_tree, restored) = fresh();
    restored.restore(3, &mut snapshot(&store).as_slice()).expect("is restored");
    for store in [store, restored] {
        assert_eq!(statuses(&apply(&store, 4, &batch(300_000, vec![entry.clone()]))), [Status::Raced]);
    }
}
