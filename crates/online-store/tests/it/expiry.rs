//! Expired records are found in the SSTables, removed only if they have not changed since, and logged by a marker.

use std::time::Duration;

use bytes::Bytes;
use granary_online_store::{ExpiredRecord, ShardStore, SweepPlan, SweepSettings, decode_segment};
use granary_proto::internal::RowStatus as Found;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{WriteKind, WriteV12 as Write};
use granary_types::{EventTime, FeatureGroupId, Slot, WriteStamp};

use crate::commands::{SLOT, TestStore, apply, batch, delete, fresh, open_slots, put, put_row, read, seal, statuses};

const SECOND: u64 = 1_000_000_000;

/// A store with two records on disk: `r`, put at 10 s with 60 s to live, and `lasting`, which never expires.
fn with_records() -> TestStore {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    let lasting = Write { record: Bytes::from_static(b"lasting"), ..put_row(2, 10, &[(0, "lasting")], None) };
    apply(&store, 2, &batch(100_000, vec![put_row(1, 10, &[(0, "r")], Some(60)), lasting]));
    store.checkpoint().expect("is written");
    store
}

fn plan(store: &ShardStore, seconds: u64) -> Option<SweepPlan> {
    let settings = SweepSettings { expiry_grace: Duration::from_secs(5), ..SweepSettings::default() };
    store.plan_sweep(settings, (seconds + 5) * SECOND, |_| Some(Default::default()))
}

/// The expired records, and the number of scanned cells.
fn scan(store: &ShardStore, seconds: u64, page_cells: usize) -> (Vec<ExpiredRecord>, usize) {
    let (mut position, mut expired, mut cells) = (Some(Bytes::new()), Vec::new(), 0);
    while let (Some(plan), Some(after)) = (plan(store, seconds), position) {
        let page = store.scan_for_sweep(&plan, &after, page_cells).expect("the store is whole");
        expired.extend(page.expired);
        (position, cells) = (page.last_key, cells + page.cells);
    }
    (expired, cells)
}

fn found(store: &ShardStore, seconds: u64) -> Vec<ExpiredRecord> {
    scan(store, seconds, 1_000).0
}

/// The expiry of `r`, as the leader proposes it.
fn expiry(store: &ShardStore, id: u128) -> Write {
    Write { based_on: found(store, 70)[0].changed_at.0, ..delete(id, "r", 70, WriteKind::Expiry) }
}

#[test]
fn expired_records_are_found_exact_to_the_second() {
    let store = with_records();
    assert_eq!(found(&store, 69), []);
    let expires_at = EventTime::from_parts(70, 0).expect("in range");
    let slot = Slot(u16::try_from(SLOT).expect("small"));
    let record = ExpiredRecord {
        slot,
        group: FeatureGroupId(1),
        record: Bytes::from_static(b"r"),
        expires_at,
        changed_at: WriteStamp(100_000),
    };
    assert_eq!(found(&store, 70), [record]);
}

#[test]
fn scan_continues_after_the_last_page() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    for n in 0..25_u32 {
        let ttl = (n % 5 != 0).then_some(60);
        let write = put_row(n.into(), 10, &[(0, "x")], ttl);
        let write = Write { record: Bytes::from(format!("record {n:02}")), offline: false, ..write };
        apply(&store, u64::from(n) + 2, &batch(100_000, vec![write]));
    }
    store.checkpoint().expect("is written");
    for page_cells in [1, 7, 24, 25, 26] {
        let (expired, cells) = scan(&store, 70, page_cells);
        let records: Vec<_> = expired.into_iter().map(|expired| expired.record).collect();
        let expected: Vec<_> = (0..25).filter(|n| n % 5 != 0).map(|n| Bytes::from(format!("record {n:02}"))).collect();
        assert_eq!((records, cells), (expected, 25), "in pages of {page_cells}");
    }
}

#[test]
fn expired_record_loses_its_row_and_still_outranks_older_events() {
    let store = with_records();
    let twice = vec![expiry(&store, 5); 2];
    assert_eq!(statuses(&apply(&store, 3, &batch(200_000, twice))), [Status::Applied, Status::Raced]);
    assert_eq!(store.status().recent_writes, 2, "only the puts have their ids remembered");
    assert_eq!(read(&store, "r").status(), Found::NotFound);
    assert_eq!(read(&store, "lasting").status(), Found::Found);
    store.checkpoint().expect("is written");
    assert_eq!(found(&store, 1_000), []);

    apply(&store, 4, &seal(300_000));
    let events = decode_segment(&store.segments_after(0, usize::MAX).segments[0]).expect("whole");
    let deleted = events.last().and_then(|event| event.write.clone()).expect("a write");
    assert_eq!((deleted.kind(), deleted.event_seconds), (WriteKind::Expiry, 70));
    assert_eq!(events.len(), 3);
    let older = vec![put(6, "r", 9), delete(7, "r", 9, WriteKind::HardDelete)];
    assert_eq!(statuses(&apply(&store, 5, &batch(400_000, older))), [Status::Superseded, Status::StaleHardDelete]);
    let expired = read(&store, "r");
    assert_eq!((expired.details().expired, expired.event_seconds, expired.origin), (true, 10, Some(100_000)));
    // An event from before the time of the expiry is not hidden by it.
    assert_eq!(statuses(&apply(&store, 6, &batch(500_000, vec![put(8, "r", 10)]))), [Status::Applied]);
    assert_eq!((read(&store, "r").status(), read(&store, "r").details().expired), (Found::Found, false));
}

#[test]
fn record_written_in_the_meantime_is_kept() {
    let between = [
        put_row(6, 11, &[(0, "r")], Some(60)),
        // The same event time, like an update that extends the time to live.
        put_row(6, 10, &[(0, "r")], Some(600)),
        delete(6, "r", 11, WriteKind::SoftDelete),
        delete(6, "r", 11, WriteKind::HardDelete),
    ];
    for write in between {
        let store = with_records();
        let expiry = expiry(&store, 5);
        apply(&store, 3, &batch(200_000, vec![write.clone()]));
        let before = (read(&store, "r"), store.status().state_hash, store.change_log().last_sequence);
        assert_eq!(statuses(&apply(&store, 4, &batch(300_000, vec![expiry]))), [Status::Raced], "{write:?}");
        let after = (read(&store, "r"), store.status().state_hash, store.change_log().last_sequence);
        assert_eq!(after, before, "{write:?}");
    }
}

#[test]
fn record_expires_by_its_latest_row() {
    let store = with_records();
    apply(&store, 3, &batch(200_000, vec![put_row(6, 20, &[(0, "r")], Some(60))]));
    assert_eq!(found(&store, 79), [], "the row in the SSTable is not the latest one");
    store.checkpoint().expect("is written");
    assert_eq!((found(&store, 79).len(), found(&store, 80).len()), (0, 1));
}

#[test]
fn groups_without_expired_records_are_not_scanned() {
    let store = with_records();
    let other =
        |n: u32| Write { feature_group: n % 2 * 2, offline: false, ..put(u128::from(n) + 10, &n.to_string(), 1) };
    let in_last_slot = Write { slot: 4000, ..put_row(3, 10, &[(0, "r")], Some(60)) };
    apply(&store, 3, &batch(200_000, (0..2_000).map(other).chain([in_last_slot]).collect()));
    store.checkpoint().expect("is written");
    assert!(plan(&store, 69).is_none());
    let (expired, cells) = scan(&store, 70, 1_000);
    assert!(expired.len() == 2 && cells < 600, "{expired:?} {cells}");
}
