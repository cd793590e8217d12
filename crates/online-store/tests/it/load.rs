//! The pieces of bulk loads.

use granary_online_store::{ShardStore, check_piece};
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{
    EraseRecords, LoadPiece, LoadReply, LoadedRow, ShardReply, WriteKind, WriteV12 as Write,
};
use prost::Message;

use crate::commands::{
    EPOCH, SLOT, apply, batch, delete, encode, erase, free, fresh, open_slots, put, put_row, read, snapshot,
};

const STAMP: u64 = 1_000_000;

/// One row with the event time 5.
fn piece(record: &str, stamp: u64) -> LoadPiece {
    let (record, row) = (record.to_owned().into(), put_row(0, 5, &[(0, "loaded")], None).row);
    let row = LoadedRow { slot: SLOT, epoch: EPOCH, record, event_seconds: 5, event_nanos: 0, stamp, row };
    LoadPiece { feature_group: 1, rows: vec![row], ..LoadPiece::default() }
}

fn next(store: &ShardStore) -> u64 {
    store.status().applied_index + 1
}

fn load(store: &ShardStore, piece: LoadPiece) -> LoadReply {
    let reply = store.apply(next(store), &encode(Command::Load(piece))).expect("applied");
    ShardReply::decode(reply).expect("a reply").load.expect("of a load")
}

#[test]
fn a_late_row_has_the_effect_of_a_put_at_its_stamp() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    let kinds = [WriteKind::Put, WriteKind::SoftDelete, WriteKind::HardDelete];
    let cases = kinds.into_iter().flat_map(|kind| (4..=6).flat_map(move |time| [(kind, time, 0), (kind, time, 1)]));
    for (id, (kind, time, position)) in (0..).step_by(3).zip(cases) {
        let (loaded, oracle) = (format!("loaded {id}"), format!("put {id}"));
        let other = |id, record| Write { row: "other".into(), ..delete(id, record, time, kind) };
        let mut writes = vec![other(id, &loaded), other(id + 1, &oracle)];
        writes.insert(2 * position, Write { row: piece("r", 0).rows.remove(0).row, ..put(id + 2, &oracle, 5) });
        let stamp = apply(&store, next(&store), &batch(STAMP, writes))[2 * position].stamp;
        load(&store, piece(&loaded, stamp));
        assert_eq!(read(&store, &loaded).row, read(&store, &oracle).row, "{kind:?} {time} {position}");
        assert_eq!(load(&store, piece(&loaded, stamp)).stored_rows, 0);
    }
}

#[test]
fn loads_are_ordered_by_their_own_stamps_and_before_later_puts() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    load(&store, LoadPiece { stamp: 9 * STAMP, ..piece("r", STAMP) });
    assert_eq!([3, 2, 20].map(|stamp| load(&store, piece("r", stamp * STAMP)).stored_rows), [1, 0, 1]);
    assert_eq!((read(&store, "r").origin, store.open_segment().bytes), (Some(20 * STAMP), 0));
    assert!(
        apply(&store, 6, &batch(STAMP, vec![put(1, "r", 5)]))[0].stamp > 20 * STAMP,
        "the leader's clock is behind"
    );
}

#[test]
fn only_a_load_of_version_12_brings_back_a_row_from_before_a_hard_delete() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    apply(&store, 2, &batch(STAMP, vec![delete(1, "r", 6, WriteKind::HardDelete)]));
    let stored = [true, false]
        .map(|heeds_all_deletes| load(&store, LoadPiece { heeds_all_deletes, ..piece("r", 2 * STAMP) }).stored_rows);
    assert_eq!(stored, [0, 1]);
}

#[test]
fn a_piece_from_before_an_erasure_another_epoch_or_a_deletion_is_refused() {
    let ((_tree, first), (_other_tree, store)) = (fresh(), fresh());
    apply(&first, 1, &open_slots());
    load(&first, piece("r", STAMP));
    apply(&first, 3, &erase(STAMP, "r"));
    store.restore(3, &mut &snapshot(&first)[..]).expect("restored");
    let late = load(&store, piece("r", STAMP));
    assert_eq!((late.status(), read(&store, "r").stamp), (Status::Raced, 0));
    let mut current = LoadPiece { last_erasure: late.last_erasure, ..piece("s", STAMP) };
    assert_eq!(load(&store, current.clone()).stored_rows, 1);
    apply(&store, next(&store), &free(STAMP, &[1], 100));
    assert_eq!(load(&store, current.clone()).status(), Status::GroupDeleted);
    current.rows[0].epoch += 1;
    assert_eq!(load(&store, current).status(), Status::WrongShard);
}

#[test]
fn a_piece_from_before_the_empty_erasure_of_a_revert_is_refused() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    apply(&store, 2, &encode(Command::Erase(EraseRecords { stamp: 2 * STAMP, ..Default::default() })));
    let late = load(&store, piece("r", STAMP));
    assert_eq!((late.status(), read(&store, "r").stamp), (Status::Raced, 0));
    let current = LoadPiece { last_erasure: late.last_erasure, ..piece("r", 3 * STAMP) };
    assert_eq!(load(&store, current).stored_rows, 1);
}

#[test]
fn a_malformed_piece_is_not_proposed() {
    let damages: [fn(&mut Vec<LoadedRow>); 6] = [
        |rows| rows.push(rows[0].clone()),
        |rows| rows[0].slot = 1 << 16,
        |rows| rows[0].stamp = u64::MAX,
        |rows| rows[0].event_nanos = u32::MAX,
        |rows| rows[0].record.clear(),
        |rows| rows[0].row.truncate(3),
    ];
    for damage in damages {
        let mut piece = piece("r", STAMP);
        check_piece(&piece).expect("it is valid");
        damage(&mut piece.rows);
        assert!(check_piece(&piece).is_err(), "{piece:?}");
    }
}
