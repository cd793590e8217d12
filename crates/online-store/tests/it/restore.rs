//! The pieces of a restore, and read-only shards.

use granary_online_store::{ShardStore, check_restore_piece};
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{DeadCell, ForgetDeadCells, RestoreEnd, RestorePiece, WriteKind};

use crate::commands::{apply, batch, delete, encode, fresh, open_slots, put, read, snapshot, statuses};

/// One piece for each cell, and the last piece.
fn pieces_of(store: &ShardStore) -> Vec<RestorePiece> {
    let (state, mut pieces) = (store.pin_snapshot().expect("pinned"), Vec::new());
    let visited = state.for_each_cell(&mut |cell| {
        pieces.push(RestorePiece {
            cells_before: pieces.len() as u64,
            cells: vec![cell.stored],
            ..RestorePiece::default()
        });
        Ok(())
    });
    let control = visited.map(|()| state.control()).expect("visited");
    let end = RestoreEnd {
        stream: control.stream,
        slots: control.slots,
        last_stamp: control.last_stamp,
        group_cells: control.group_cells,
    };
    pieces.push(RestorePiece {
        cells_before: pieces.len() as u64,
        cells: Vec::new(),
        recent_writes: control.recent_writes,
        partitions: control.partitions,
        end: Some(end),
    });
    pieces
}

#[test]
fn a_restored_shard_decides_as_its_source_although_pieces_come_twice() {
    let ((_old_tree, old), (_new_tree, new)) = (fresh(), fresh());
    apply(&old, 1, &open_slots());
    let writes = vec![delete(1, "a", 5, WriteKind::SoftDelete), put(2, "b", 5), put(3, "c", 5)];
    let changed_at = apply(&old, 2, &batch(9_000_000, writes))[0].stamp;
    let cells = vec![DeadCell { key: pieces_of(&old)[0].cells[0].key.clone(), changed_at }];
    apply(&old, 3, &encode(Command::ForgetDeadCells(ForgetDeadCells { stamp: 0, cells })));

    let pieces = pieces_of(&old);
    for (index, position) in (1..).zip([0, 0, 2, 1, 0, 2, 1]) {
        apply(&new, index, &encode(Command::Restore(pieces[position].clone())));
    }
    assert_eq!((new.status().cells, new.status().state_hash), (2, old.status().state_hash));
    new.restore(7, &mut &snapshot(&new)[..]).expect("restored");
    let writes = batch(0, vec![put(2, "b", 5), put(4, "a", 4), put(5, "c", 5)]);
    assert_eq!(statuses(&apply(&new, 8, &writes)), [Status::Duplicate, Status::ReadOnly, Status::ReadOnly]);

    apply(&new, 9, &encode(Command::SetReadOnly(false)));
    apply(&new, 10, &encode(Command::Restore(pieces[2].clone())));
    let outcomes = apply(&new, 11, &writes);
    assert_eq!(statuses(&outcomes), [Status::Duplicate, Status::BeforeWatermark, Status::Applied]);
    assert_eq!((outcomes, read(&new, "c")), (apply(&old, 4, &writes), read(&old, "c")));
}

#[test]
fn a_cell_under_another_key_is_not_proposed() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    apply(&store, 2, &batch(1, vec![put(1, "a", 5)]));
    let mut piece = pieces_of(&store).remove(0);
    assert_eq!(check_restore_piece(&piece), Ok(()));
    piece.cells[0].key = "another key".into();
    assert!(check_restore_piece(&piece).is_err());
}
