//! The rows of a deleted feature group are freed in bounded steps. `replay` and `model` have such steps among their
//! random entries.

use granary_online_store::ShardStore;
use granary_proto::internal::WriteV12 as Write;
use granary_proto::internal::write_outcome::Status;
use granary_types::FeatureGroupId;

use crate::commands::{SLOT, apply, batch_within, erase, free, fresh, open_slots, put, seal, snapshot, statuses, trim};

const DELETED: u32 = 2;
const RECORDS: u128 = 3_000;

/// Puts into two slots, with ids from `first` on.
fn puts(feature_group: u32, first: u128, name: &str) -> Vec<Write> {
    let write = |number: u128| Write {
        feature_group,
        slot: if number.is_multiple_of(10) { 4000 } else { SLOT },
        ..put(first + number, &format!("{name}-{number}"), 1)
    };
    (0..RECORDS).map(write).collect()
}

fn mentions(store: &ShardStore, text: &str) -> bool {
    snapshot(store).windows(text.len()).any(|part| part == text.as_bytes())
}

#[test]
fn a_deleted_group_refuses_writes_and_loses_its_cells_but_keeps_its_events_until_they_are_trimmed() {
    let ((_tree, store), (_other_tree, without)) = (fresh(), fresh());
    for one in [&store, &without] {
        apply(one, 1, &open_slots());
        apply(one, 2, &batch_within(0, 10, puts(1, 0, "kept")));
    }
    let (in_tree, in_memtable) = (puts(DELETED, RECORDS, "gone"), puts(DELETED, 2 * RECORDS, "gone-too"));
    apply(&store, 3, &batch_within(0, 20, in_tree));
    store.checkpoint().expect("is written");
    apply(&store, 4, &batch_within(0, 30, in_memtable));
    apply(&store, 5, &free(40, &[DELETED], 0));
    let late = Write { feature_group: DELETED, ..put(u128::MAX, "late", 1) };
    assert_eq!(statuses(&apply(&store, 6, &batch_within(0, 50, vec![late]))), [Status::GroupDeleted]);

    let mut index = 7;
    while store.deleted_groups().pending > 0 {
        let before = store.status().cells;
        apply(&store, index, &free(60, &[], 1_500));
        assert!(before - store.status().cells <= 1_500);
        index += 1;
    }
    assert_eq!(store.status().state_hash, without.status().state_hash);
    assert_eq!((store.deleted_groups().removed_cells, store.change_log().last_sequence), (6_000, 9_000));
    assert!(
        !store.has_freed(FeatureGroupId(DELETED)) && mentions(&store, "gone"),
        "the table has not got the events yet"
    );
    apply(&store, index, &seal(70));
    apply(&store, index + 1, &trim(9_000));
    assert!(store.has_freed(FeatureGroupId(DELETED)) && !mentions(&store, "gone") && mentions(&store, "kept"));
    assert_eq!(store.deleted_groups().freed_at, index + 1);
}

#[test]
fn an_erasure_leaves_no_identifier_in_the_position_of_the_removal() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    let online = |(id, record)| Write { offline: false, ..put(id, record, 1) };
    apply(&store, 2, &batch_within(0, 10, [(1, "person"), (2, "zz")].map(online).to_vec()));
    apply(&store, 3, &free(20, &[1], 1));
    assert!(mentions(&store, "person"));
    apply(&store, 4, &erase(30, "person"));
    assert!(!mentions(&store, "person"));
}
