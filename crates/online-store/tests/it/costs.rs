//! What storage costs in bytes and files, which are counted and not timed.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use granary_online_store::{EngineState, Settings};
use granary_proto::internal::RowStatus as Status;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::{LoadPiece, LoadedRow, WriteV12 as Write};

use crate::commands::{
    EPOCH, SETTINGS, SLOT, TestStore, apply, batch, encode, erase, fresh_as, key, local_snapshot, open_slots, put, read,
};

const ROW_BYTES: u64 = 4_000;
const SMALL_MEMTABLE: Settings = Settings { checkpoint_bytes: 32 << 10, checkpoint_step_cells: 64, ..SETTINGS };

fn opened(settings: Settings) -> TestStore {
    let store = TestStore::stepped(settings);
    apply(&store, 1, &open_slots());
    store
}

fn name(record: u64) -> String {
    format!("record {record:05}")
}

/// Puts the records with one entry and one checkpoint.
fn put_all(store: &TestStore, records: Range<u64>) {
    let index = store.status().applied_index + 1;
    let write = |record: u64| Write {
        offline: false,
        row: vec![0; ROW_BYTES as usize].into(),
        ..put((index << 32 | record).into(), &name(record), 1)
    };
    apply(store, index, &batch(0, records.map(write).collect()));
    store.checkpoint().expect("is written");
}

fn load_all(store: &TestStore, records: Range<u64>, event_seconds: i64) {
    let row = vec![0; ROW_BYTES as usize].into();
    let row = LoadedRow { slot: SLOT, epoch: EPOCH, event_seconds, stamp: 1, row, ..LoadedRow::default() };
    let rows = records.map(|record| LoadedRow { record: name(record).into(), ..row.clone() }).collect();
    let piece = LoadPiece { feature_group: 1, rows, ..LoadPiece::default() };
    apply(store, store.status().applied_index + 1, &encode(Command::Load(piece)));
    store.step_until_idle();
}

fn bytes_on_disk(store: &TestStore) -> u64 {
    store.files().iter().map(|file| file.metadata().expect("exists").len()).sum()
}

#[test]
fn snapshot_and_start_write_the_same_at_any_size() {
    let [small, large] = [20, 1_000].map(|records| {
        let (tree, mut store) = fresh_as(SMALL_MEMTABLE);
        apply(&store, 1, &open_slots());
        put_all(&store, 0..records);
        let before = bytes_on_disk(&store);
        put_all(&store, 0..5);
        let (body, written_pairs) = (local_snapshot(&store), tree.written());
        // No snapshot refers to the output of this merge, so a start removes it, even before the restore.
        let needed = store.files();
        store.merge_all().expect("are merged");
        store.restart(SMALL_MEMTABLE);
        store.keep_only(&[&body]);
        assert_eq!(store.files(), needed);
        store.restore(3, &mut body.as_slice()).expect("is restored");
        assert_eq!(read(&store, &name(records - 1)).status(), Status::Found);
        store.attach(&tree);
        assert_eq!((store.status().sstable_bytes_written, tree.written()), (0, written_pairs));
        bytes_on_disk(&store) - before + body.len() as u64
    });
    // Later stamps are longer.
    assert!(large < small + 8 && large < 6 * ROW_BYTES, "{small} and {large}");
}

#[test]
fn sorted_load_is_written_once_into_one_file_and_not_to_the_engine() {
    let (store, tree) = (opened(SMALL_MEMTABLE), Arc::default());
    store.attach(&tree);
    (0..50).for_each(|piece| load_all(&store, piece * 10..(piece + 1) * 10, 1));
    let status = store.status();
    assert_eq!((status.cells, status.memtable_bytes, store.files().len(), tree.written()), (500, 0, 1, 0));
    assert!(status.sstable_bytes_written < status.row_bytes * 21 / 20, "{status:?}");
}

#[test]
fn the_engine_gets_churning_rows_once_after_they_have_settled() {
    let (store, tree) = (opened(Settings { churn_bytes: 10 * ROW_BYTES as usize, ..SMALL_MEMTABLE }), Arc::default());
    store.attach(&tree);
    let mut now = Instant::now();
    let mut end_interval = || {
        now += Duration::from_hours(2);
        store.step(now);
        store.step_until_idle();
        (store.engine_state(), tree.written())
    };
    end_interval();
    put_all(&store, 0..5);
    assert_eq!(end_interval(), (EngineState::Verified, 5), "a few writes go to the engine at once");
    for _ in 0..3 {
        put_all(&store, 0..200);
        assert_eq!(end_interval(), (EngineState::Verifying, 5));
    }
    apply(&store, store.status().applied_index + 1, &erase(0, &name(0)));
    store.checkpoint().expect("is written");
    let statuses = || [0, 1, 199, 200].map(|record| read(&store, &name(record)).status());
    let expected = [Status::NotFound, Status::Found, Status::Found, Status::NotFound];
    assert_eq!(statuses(), expected, "the engine still has the erased record");
    assert_eq!(end_interval(), (EngineState::Verified, 5 + 200));
    assert_eq!(statuses(), expected);
    put_all(&store, 1..21);
    assert_eq!(end_interval(), (EngineState::Verified, 5 + 200 + 20), "a tenth of the rows causes no scan of all");
}

#[test]
fn files_garbage_and_written_bytes_stay_bounded_under_overwrites() {
    const RECORDS: u64 = 400;
    const ROUNDS: u64 = 300;
    let store = opened(SMALL_MEMTABLE);
    let settle = || {
        store.step_until_idle();
        if store.wants_snapshot() {
            store.keep_only(&[&local_snapshot(&store)]);
            assert!(!store.wants_snapshot());
        }
    };
    for first in (0..ROUNDS).map(|round| round * 10 % RECORDS) {
        put_all(&store, first..first + 10);
        settle();
        assert!(
            store.files().len() < 30 && bytes_on_disk(&store) < RECORDS * ROW_BYTES * 5 / 2,
            "{:?}",
            store.status()
        );
    }
    assert!(store.status().sstable_bytes_written < 4 * ROUNDS * 10 * ROW_BYTES, "{:?}", store.status());
    store.merge_all().expect("are merged");
    put_all(&store, 0..RECORDS / 2);
    for hours in [2, 4] {
        store.step(Instant::now() + Duration::from_hours(hours));
    }
    settle();
    assert!(bytes_on_disk(&store) < RECORDS * ROW_BYTES * 11 / 10, "at rest: {:?}", store.status());
}

/// Runs `work` while the store's directory is a link to a file system without free space. Open files stay usable.
#[cfg(target_os = "linux")]
fn with_full_disk(store: &TestStore, work: impl FnOnce()) {
    let dir = store.files()[0].parent().expect("is in a directory").to_owned();
    let aside = dir.with_extension("aside");
    std::fs::rename(&dir, &aside).expect("is moved");
    std::os::unix::fs::symlink("/proc/sys", &dir).expect("is linked");
    work();
    std::fs::remove_file(&dir).expect("is unlinked");
    std::fs::rename(aside, dir).expect("is moved back");
}

#[test]
#[cfg(target_os = "linux")]
fn merge_on_a_full_disk_is_abandoned_frees_its_output_and_is_repeated_later() {
    let store = opened(SETTINGS);
    (0..8).for_each(|table| put_all(&store, table * 40..(table + 1) * 40));
    let lengths = || Vec::from_iter(store.files().iter().map(|file| file.metadata().expect("exists").len()));
    assert!(lengths()[8] > 0, "the merge has written a part of its output during the last checkpoint");
    with_full_disk(&store, || {
        store.step_until_idle();
        assert!(matches!(store.merge_all(), Err(granary_online_store::Error::NoSpace { .. })));
        assert_eq!(read(&store, &name(7)).status(), Status::Found);
    });
    assert_eq!((store.status().sstables, lengths()[8]), (8, 0));
    store.step_until_idle();
    assert_eq!((store.status().sstables, store.scrub().expect("is intact").1), (1, 320));
}

#[test]
fn files_that_a_scan_keeps_open_cause_no_snapshots() {
    let store = opened(SMALL_MEMTABLE);
    put_all(&store, 0..100);
    let scan = store.pin_snapshot().expect("is pinned");
    store.step_until_idle();
    store.merge_all().expect("are merged");
    assert!(!store.wants_snapshot());
    drop(scan);
    assert!(store.wants_snapshot());
}

#[test]
fn erased_record_stays_erased_in_a_partial_merge_and_leaves_no_trace_after_a_full_one() {
    let (store, erased) = (opened(SMALL_MEMTABLE), name(7));
    let has_trace = || {
        let mut files = store.files().into_iter().map(|file| std::fs::read(file).expect("exists"));
        files.any(|bytes| String::from_utf8_lossy(&bytes).contains(&erased))
    };
    put_all(&store, 0..40);
    let old = local_snapshot(&store);
    apply(&store, 3, &erase(0, &erased));
    (40..48).for_each(|record| put_all(&store, record..record + 1));
    store.step_until_idle();
    assert_eq!((store.status().sstables, read(&store, &erased).status()), (2, Status::NotFound));

    let (number, new) = (store.merge_all().expect("are merged"), local_snapshot(&store));
    store.keep_only(&[&old, &new]);
    assert!(has_trace() && store.has_files_before(number).expect("is listed"));
    store.keep_only(&[&new]);
    assert!(!has_trace() && !store.has_files_before(number).expect("is listed"));
    assert_eq!(store.scrub().expect("is intact").1, 47);
}

#[test]
fn puts_and_loads_evict_no_hot_rows() {
    let store = opened(Settings { row_cache_bytes: 64 * 4 * ROW_BYTES as usize, ..SMALL_MEMTABLE });
    store.attach(&Arc::default());
    put_all(&store, 0..10);
    let hot: Vec<_> = (0..10).map(|record| key(&name(record))).collect();
    let found_with = |disk_reads| {
        let mut rows = Vec::new();
        store.read_all(&hot.iter().map(|key| (key, &[][..])).collect::<Vec<_>>(), disk_reads, &mut rows);
        rows.len()
    };
    assert_eq!(found_with(10), 10);
    put_all(&store, 5..1_500);
    load_all(&store, 0..1_000, 2);
    assert_eq!(found_with(0), 10);
}
