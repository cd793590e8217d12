//! Replicas reach the same state directly and from a snapshot, whatever their settings are.

use bytes::Bytes;
use granary_online_store::{Settings, ShardStore, decode_segment};
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{WriteKind, WriteOutcome};
use proptest::prelude::*;

use crate::commands::{
    BUDGET, Oracle, SETTINGS, any_entries, apply, batch, batch_within, fresh, fresh_as, open_slots, put, read, snapshot,
};

type Entries = [(u64, Bytes)];

fn apply_all(store: &ShardStore, entries: &Entries) -> Vec<Vec<WriteOutcome>> {
    entries.iter().map(|(index, command)| apply(store, *index, command)).collect()
}

/// Applies the entries without interruption. Returns the replies and the final state.
fn apply_directly(entries: &Entries) -> (Vec<Vec<WriteOutcome>>, Vec<u8>, u128) {
    let (_tree, store) = fresh();
    let mut oracle = Oracle::default();
    let mut outcomes = Vec::new();
    for (index, command) in entries {
        outcomes.push(apply(&store, *index, command));
        oracle.take(command, outcomes.last().expect("pushed"));
        oracle.check(&store);
    }
    check_change_log(&store);
    (outcomes, snapshot(&store), store.status().state_hash)
}

/// Checks CL-2 and the checksums of all sealed segments.
fn check_change_log(store: &ShardStore) {
    let log = store.segments_after(0, usize::MAX);
    let mut next = log.trimmed_sequence + 1;
    for segment in &log.segments {
        for event in decode_segment(segment).expect("whole") {
            assert_eq!(event.sequence, next);
            assert!(event.stamp <= segment.sealed_at);
            let write = event.write.expect("a write");
            assert!(write.kind() != WriteKind::Update, "an update's event is a put");
            next += 1;
        }
    }
    assert_eq!(next, log.sealed_sequence + 1);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn restore_from_a_snapshot_gives_the_same_state(entries in any_entries(), at in any::<prop::sample::Index>()) {
        let (outcomes, end, hash) = apply_directly(&entries);
        let (before, after) = entries.split_at(at.index(entries.len()) + 1);
        let (_tree, first) = fresh();
        apply_all(&first, before);
        let body = snapshot(&first);
        let (_tree, second) = fresh();
        let last = before.last().expect("at least one").0;
        second.restore(last, &mut body.as_slice()).expect("is restored");
        prop_assert_eq!(second.status().state_hash, first.status().state_hash);
        prop_assert_eq!(&apply_all(&second, after)[..], &outcomes[before.len()..]);
        prop_assert_eq!(second.status().state_hash, hash);
        check_change_log(&second);
        prop_assert_eq!(snapshot(&second), end);
    }
}

#[test]
fn replay_with_another_budget_setting_changes_nothing() {
    let write = |index: u64| vec![put(u128::from(index), "r", 1)];
    // The first leader's budget is soon used up, the second one's is larger, and the third one has none.
    let mut entries = vec![(1, open_slots())];
    entries.extend((2..100).map(|index| (index, batch(index, write(index)))));
    entries.extend((100..200).map(|index| (index, batch_within(2 * BUDGET, index, write(index)))));
    entries.extend((200..220).map(|index| (index, batch_within(0, index, write(index)))));
    entries.extend((220..230).map(|index| (index, batch(index, write(index)))));
    let (outcomes, end, hash) = apply_directly(&entries);
    let full = |outcomes: &[Vec<WriteOutcome>]| {
        outcomes.iter().flatten().filter(|outcome| outcome.status() == Status::ChangeLogFull).count()
    };
    assert!(full(&outcomes[..99]) > 0 && full(&outcomes[99..199]) > 0 && full(&outcomes[199..219]) == 0);
    assert_eq!(full(&outcomes[219..]), 10);
    for budget in [1, BUDGET / 2, BUDGET, 1 << 40, 0] {
        let settings = Settings { change_log_budget_bytes: budget, ..SETTINGS };
        let (_tree, store) = fresh_as(settings);
        assert_eq!(store.change_log_budget(), budget);
        assert_eq!(apply_all(&store, &entries), outcomes, "budget {budget}");
        assert_eq!(store.status().state_hash, hash);
        assert!(snapshot(&store) == end, "budget {budget}");
    }
}

#[test]
fn snapshot_covers_the_blank_entries_after_its_last_command() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    apply(&store, 2, &batch(1, vec![put(1, "r", 1)]));
    let (body, (_tree, store)) = (snapshot(&store), fresh());
    // Entry 3 was blank: it has an index but was never applied.
    store.restore(3, &mut body.as_slice()).expect("is restored");
    assert_eq!(store.status().applied_index, 3);
    assert_eq!(read(&store, "r").stamp, 1_000);
    assert_eq!(apply(&store, 3, &batch(1, vec![put(2, "r", 2)])), [], "already in the snapshot");
}
