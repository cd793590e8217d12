//! Apply, reads, checkpoints, merges and snapshots at the same time.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use granary_online_store::{Error, Settings, ShardStore};
use granary_proto::internal::{RowStatus, WriteV12 as Write};
use parking_lot::Mutex;

use crate::commands::{
    SETTINGS, TestStore, apply, batch_within, export, fresh, fresh_as, key, open_slots, put, read, snapshot,
};
use crate::tree::TestTree;

/// Settings with constant checkpoints, and a row cache that has room for only some of the records.
const BUSY: Settings =
    Settings { checkpoint_bytes: 2_000, row_cache_bytes: 64 * 300, change_log_budget_bytes: 0, ..SETTINGS };

/// Stops the threads of a test, even if it fails.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn busy() -> (Arc<TestTree>, TestStore) {
    let (tree, store) = fresh_as(BUSY);
    apply(&store, 1, &open_slots());
    (tree, store)
}

fn write_round(store: &ShardStore, index: u64) {
    let writes = (0..4).map(|place| {
        let record = format!("record {}", (index * 7 + place) % 40);
        let time = i64::try_from(index).expect("small");
        Write { offline: place == 0, ..put(u128::from(index * 4 + place), &record, time) }
    });
    apply(store, index, &batch_within(BUSY.change_log_budget_bytes, index, writes.collect()));
}

#[test]
fn reads_never_return_an_older_row_than_before() {
    let (tree, store) = busy();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _ends = Ends(&done);
        for reader in 0..2_u64 {
            let (store, done) = (&store, &done);
            scope.spawn(move || {
                let mut newest = HashMap::new();
                let mut turn = reader;
                while !done.load(Ordering::Relaxed) {
                    turn += 1;
                    // One thread reads single records, the other one several at a time.
                    let records: Vec<_> =
                        (0..=reader * 9).map(|next| key(&format!("record {}", (turn * 11 + next) % 40))).collect();
                    let mut all = Vec::new();
                    store.read_all(&records.iter().map(|key| (key, &[][..])).collect::<Vec<_>>(), usize::MAX, &mut all);
                    for (key, found) in records.into_iter().zip(all) {
                        let last = newest.insert(key.record, found.stamp).unwrap_or(0);
                        assert!(found.stamp >= last, "{last} then {}", found.stamp);
                        // The event time of each write is the index of its entry.
                        let index = u64::try_from(found.event_seconds).expect("small");
                        assert!(
                            index <= store.seen_index(),
                            "a read returned entry {index}, which is after the seen index"
                        );
                    }
                }
            });
        }
        for index in 2..2_000 {
            write_round(&store, index);
            if index % 20 == 0 {
                store.checkpoint().expect("is written");
            }
            match index % 500 {
                100 => store.detach_tree(),
                200 => store.attach_tree(Arc::clone(&tree) as _),
                _ => {}
            }
        }
    });
    assert_eq!(store.scrub().expect("the rows are those that apply has computed"), (1_999, 40));
}

#[test]
fn snapshot_during_writes_is_the_state_at_its_index() {
    let (_tree, store) = busy();
    let hashes = Mutex::new(HashMap::new());
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _ends = Ends(&done);
        scope.spawn(|| {
            let mut index = 1;
            while !done.load(Ordering::Relaxed) {
                index += 1;
                let mut hashes = hashes.lock();
                write_round(&store, index);
                hashes.insert(index, store.status().state_hash);
            }
        });
        for _ in 0..25 {
            let pinned = loop {
                let pinned = store.pin_snapshot().expect("is pinned");
                if pinned.index() > 1 {
                    break pinned;
                }
            };
            let (index, mut body) = (pinned.index(), Vec::new());
            pinned.write_to(&mut body).expect("is written");
            store.keep_only(&[]);
            let ((_tree, other), body) = (fresh(), export(&store, &body));
            other.restore(index, &mut body.as_slice()).expect("is restored");
            assert_eq!(other.status().state_hash, hashes.lock()[&index]);
        }
    });
}

#[test]
fn reads_during_a_restore_return_no_partial_state() {
    let (_tree, source) = busy();
    for index in 2..60 {
        write_round(&source, index);
    }
    let body = snapshot(&source);
    let (_tree, store) = fresh();
    store.restore(59, &mut body.as_slice()).expect("is restored");
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _ends = Ends(&done);
        let (reading, done) = (&store, &done);
        scope.spawn(move || {
            let mut turn = 0_u64;
            while !done.load(Ordering::Relaxed) {
                turn += 1;
                let status = read(reading, &format!("record {}", turn % 40)).status();
                assert!(matches!(status, RowStatus::Found | RowStatus::WrongShard), "{status:?}");
            }
        });
        for index in 60..160 {
            let pinned = store.pin_snapshot().expect("is pinned");
            store.restore(index, &mut body.as_slice()).expect("is restored");
            let late = pinned.write_to(&mut Vec::new());
            assert!(matches!(late, Err(Error::SnapshotReplaced)), "{late:?}");
        }
    });
}

#[test]
fn clean_stop_does_not_wait_for_a_pinned_snapshot() {
    let (_tree, store) = busy();
    write_round(&store, 2);
    let pinned = store.pin_snapshot().expect("is pinned");
    write_round(&store, 3);
    store.close();
    assert!(matches!(pinned.write_to(&mut Vec::new()), Err(Error::Closed)));
}
