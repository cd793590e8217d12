//! Damage is found before it is served (ST-1).

use std::fs;
use std::sync::Arc;

use granary_online_store::Error;
use granary_proto::internal::RowStatus as Status;
use granary_proto::internal::{WriteKind, WriteV12 as Write};
use granary_types::ErrorKind;

use crate::commands::{SETTINGS, TestStore, apply, batch, delete, local_snapshot, open_slots, put, read, snapshot};
use crate::tree::TestTree;

/// A store with two records that has nothing in memory, with its tree and its snapshot.
fn cold() -> (Arc<TestTree>, TestStore, Vec<u8>) {
    let (tree, mut store) = (Arc::default(), TestStore::stepped(SETTINGS));
    apply(&store, 1, &open_slots());
    apply(&store, 2, &batch(1, vec![put(1, "a", 1), put(2, "b", 1)]));
    let body = local_snapshot(&store);
    restart(&mut store, 2, &body).expect("is restored");
    store.attach(&tree);
    (tree, store, body)
}

fn restart(store: &mut TestStore, index: u64, mut body: &[u8]) -> Result<(), Error> {
    store.restart(SETTINGS);
    store.restore(index, &mut body)
}

/// The bytes with a bit flipped in each byte in turn, and then all their truncations.
fn damaged_copies(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let flipped = (0..bytes.len()).map(|at| [&bytes[..at], &[bytes[at] ^ (1 << (at % 8))], &bytes[at + 1..]].concat());
    flipped.chain((0..bytes.len()).map(|len| bytes[..len].to_vec()))
}

#[test]
fn read_finds_a_damaged_cell_in_the_tree_and_the_next_start_repairs_it() {
    let (tree, mut store, body) = cold();
    assert_eq!(read(&store, "a").status(), Status::Found);
    tree.damage();
    assert_eq!(read(&store, "a").status(), Status::Found, "cached");
    assert_eq!(read(&store, "b").status(), Status::Corrupt);
    assert!(matches!(store.failure(), Some(Error::Corrupt { .. })));
    assert_eq!(read(&store, "a").status(), Status::Corrupt, "the store returns no more rows");
    restart(&mut store, 2, &body).expect("is restored");
    store.attach(&tree);
    assert_eq!((read(&store, "b").status(), store.status().repaired_cells), (Status::Found, 2));
}

#[test]
fn apply_decides_nothing_by_a_damaged_cell() {
    for write in [put(9, "a", 1), Write { based_on: 1, ..delete(9, "a", 1, WriteKind::Update) }] {
        let (tree, store, _) = cold();
        tree.damage();
        assert!(matches!(store.apply(3, &batch(5, vec![write])), Err(Error::Corrupt { .. })));
    }
}

#[test]
fn row_that_the_engine_loses_is_read_from_the_sstables() {
    let (tree, store, _) = cold();
    tree.lose_one();
    assert_eq!(read(&store, "a").row, "row of write 1");
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "RG-2")]
fn scrub_finds_that_apply_has_read_an_outdated_cell() {
    let (tree, mut store, _) = cold();
    let old = tree.lose_one();
    apply(&store, 3, &batch(2, vec![put(3, "a", 2)]));
    let body = local_snapshot(&store);
    restart(&mut store, 3, &body).expect("is restored");
    store.attach(&tree);
    tree.put_back(old);
    apply(&store, 4, &batch(3, vec![put(4, "a", 3)]));
    store.scrub().ok();
}

#[test]
fn damaged_sstable_gives_an_error_or_the_right_row_and_is_not_restored_again() {
    let (_, mut store, _) = cold();
    apply(&store, 3, &batch(2, vec![put(3, "a", 2)]));
    let (body, expected) = (local_snapshot(&store), ["a", "b", "c"].map(|record| (record, read(&store, record))));
    assert_eq!(store.files().len(), 2);
    for file in store.files() {
        let intact = fs::read(&file).expect("exists");
        for (case, damaged) in damaged_copies(&intact).enumerate() {
            fs::write(&file, damaged).expect("is written");
            if restart(&mut store, 3, &body).is_ok() {
                for (record, row) in &expected {
                    let found = read(&store, record);
                    assert!(found == *row || found.status() == Status::Corrupt, "case {case}: {found:?}");
                }
                assert!(store.scrub().is_err() && store.failure().is_some(), "case {case}");
            }
            assert_eq!(restart(&mut store, 3, &body).map_err(|error| error.kind()), Err(ErrorKind::Corrupt));
            assert_eq!(store.status().applied_index, 0);
        }
        fs::write(&file, intact).expect("is written");
        restart(&mut store, 3, &body).expect("is restored");
    }
}

#[test]
fn no_snapshot_refers_to_a_file_that_is_gone() {
    let (_, store, _) = cold();
    fs::remove_file(&store.files()[0]).expect("exists");
    let written = store.pin_snapshot().expect("is pinned").write_to(&mut Vec::new());
    assert!(matches!(written, Err(Error::Sstable { .. })) && store.failure().is_some());
}

#[test]
fn damaged_export_is_refused_and_changes_nothing() {
    let (_, source, _) = cold();
    let body = snapshot(&source);
    for (case, damaged) in damaged_copies(&body).enumerate() {
        let store = TestStore::stepped(SETTINGS);
        // The scalars of the control state have no checksum of their own; the snapshot file has one.
        if store.restore(2, &mut damaged.as_slice()).is_ok() {
            assert_eq!(damaged.len(), body.len());
            for record in ["a", "b"] {
                let found = read(&store, record);
                assert!(found == read(&source, record) || found.status() == Status::WrongShard, "case {case}");
            }
        } else {
            store.keep_only(&[]);
            assert_eq!((store.status().applied_index, store.status().cells, store.files().len()), (0, 0, 0));
        }
    }
}
