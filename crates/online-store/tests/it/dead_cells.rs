//! A store that forgets dead cells serves what a store serves that never does, or refuses the write.

use std::time::Duration;

use granary_online_store::{ShardStore, SweepSettings, SweptGroup};
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{
    DeadCell, ForgetDeadCells, HistoryCheck, LoadPiece, LoadedRow, OnlineRevert, ShardReply,
    WriteBatchV12 as WriteBatch, WriteKind, WriteV12 as Write,
};
use granary_row::RowView;
use proptest::prelude::*;
use prost::Message;

use crate::commands::{EPOCH, SETTINGS, SLOT, TestStore, apply, delete, encode, open_slots, put_row, read, snapshot};

const SECOND: u64 = 1_000_000_000;
const DAY: u64 = 86_400;
const RECORDS: [&str; 3] = ["a", "b", "c"];

fn opened() -> TestStore {
    let store = TestStore::stepped(SETTINGS);
    apply(&store, 1, &open_slots());
    store
}

/// The status of a write or a piece.
fn run(store: &ShardStore, command: Command) -> Option<Status> {
    let reply = store.apply(store.status().applied_index + 1, &encode(command)).expect("is applied");
    let reply = ShardReply::decode(reply).expect("a reply");
    reply.load.map(|load| load.status()).or_else(|| Some(reply.outcomes.first()?.status()))
}

fn write(now: u64, record: &'static str, kind: WriteKind, time: i64, ttl: Option<u32>) -> Command {
    let row = put_row(0, time, &[(0, &now.to_string())], ttl).row;
    let based_on = if kind == WriteKind::Expiry { u64::MAX } else { 0 };
    let writes = vec![Write { row, based_on, ..delete(now.into(), record, time, kind) }];
    Command::WriteV12(WriteBatch { stamp: now * SECOND, writes, change_log_budget: 0 })
}

fn piece(now: u64, record: &'static str, began: u64, event_seconds: i64, ttl: Option<u32>) -> LoadPiece {
    let (record, row) = (record.into(), put_row(0, 0, &[(0, &now.to_string())], ttl).row);
    let row =
        LoadedRow { slot: SLOT, epoch: EPOCH, record, event_seconds, event_nanos: 0, stamp: began * SECOND + now, row };
    LoadPiece { stamp: now * SECOND, feature_group: 1, rows: vec![row], ..LoadPiece::default() }
}

/// Names a record's cell, whether it is dead or not.
fn forget(store: &ShardStore, record: &str) -> Command {
    let (found, key) =
        (read(store, record), [&SLOT.to_be_bytes()[2..], &1_u32.to_be_bytes(), record.as_bytes()].concat());
    let cells = vec![DeadCell { key: key.into(), changed_at: found.stamp.max(found.details().reset) }];
    Command::ForgetDeadCells(ForgetDeadCells { stamp: 0, cells })
}

fn served(store: &ShardStore, record: &str, now: u64) -> Option<bytes::Bytes> {
    let found = read(store, record);
    let ttl = RowView::open(&found.row).ok()?.ttl_seconds();
    ttl.is_none_or(|ttl| found.event_seconds.cast_unsigned() + ttl > now).then_some(found.row)
}

/// The number of cells that a sweep would forget.
fn due(store: &ShardStore, now: u64, ttl_seconds: Option<u64>) -> usize {
    due_in(store, now, SweptGroup { ttl_seconds, has_history: true })
}

fn due_in(store: &ShardStore, now: u64, group: SweptGroup) -> usize {
    store.checkpoint().expect("is written");
    let settings = SweepSettings { retention: Duration::from_secs(100), dead_cells_min: 2, ..SweepSettings::default() };
    let plan = store.plan_sweep(settings, now * SECOND, |_| Some(group));
    plan.map_or(0, |plan| store.scan_for_sweep(&plan, &[], 100).expect("is whole").dead.len())
}

proptest! {
    #[test]
    fn hard_deletes_in_any_order_do_not_stop_a_load(
        times in proptest::collection::vec(0..9_i64, 1..=8), began in 99..108_u64, row_time in 0..9_i64,
    ) {
        let (store, oracle) = (opened(), opened());
        let mut deletes: Vec<_> = (100..).zip(times).map(|(now, time)| (now, write(now, "a", WriteKind::HardDelete, time, None))).collect();
        deletes.iter().for_each(|(_, delete)| _ = run(&store, delete.clone()));
        prop_assert_eq!(run(&store, Command::Load(piece(200, "a", began, row_time, None))), Some(Status::Applied));
        deletes.retain(|(now, _)| *now > began);
        run(&oracle, write(began, "a", WriteKind::Put, row_time, None));
        deletes.into_iter().for_each(|(_, delete)| _ = run(&oracle, delete));
        prop_assert_eq!(served(&store, "a", 200).is_some(), served(&oracle, "a", 200).is_some());
    }

    #[test]
    fn forgetting_changes_no_read(
        steps in proptest::collection::vec((0..9, 0..3_usize, 0..12_i64, proptest::option::of(1..8_u32), 1..9_u64), 1..60),
    ) {
        let (store, oracle) = (opened(), opened());
        for (now, (action, record, lateness, ttl, age)) in (100_u64..).zip(steps) {
            let (record, time) = (RECORDS[record], now.cast_signed() - lateness);
            let command = match action {
                0 | 1 => write(now, record, WriteKind::Put, time, ttl),
                2 => write(now, record, WriteKind::SoftDelete, time, None),
                // An older hard delete may be accepted without effect where the oracle refuses it.
                3 => write(now, record, WriteKind::HardDelete, now.cast_signed(), None),
                4 => Command::Load(LoadPiece { heeds_all_deletes: age % 2 == 0, ..piece(now, record, now - age, time, ttl) }),
                5 if served(&oracle, record, now).is_none() => write(now, record, WriteKind::Expiry, time, None),
                _ => forget(&store, record),
            };
            let refusable = matches!(action, 0 | 1 | 4) && lateness > 0;
            match run(&store, command.clone()) {
                Some(Status::BeforeWatermark) => prop_assert!(refusable),
                Some(_) => _ = run(&oracle, command),
                None => {}
            }
            for record in RECORDS {
                prop_assert_eq!(served(&store, record, now), served(&oracle, record, now), "{} at {}", record, now);
            }
        }
    }
}

#[test]
fn the_watermark_takes_the_place_of_a_cell_also_after_a_restore() {
    let (first, store) = (opened(), opened());
    run(&first, write(10, "a", WriteKind::SoftDelete, 8, None));
    let outdated = forget(&first, "a");
    run(&first, write(11, "a", WriteKind::SoftDelete, 9, None));
    run(&first, outdated);
    assert_eq!(first.status().dead_cells, 1);
    run(&first, forget(&first, "a"));
    store.restore(5, &mut &snapshot(&first)[..]).expect("is restored");

    assert_eq!((store.status().cells, store.status().dead_cells), (0, 0));
    assert_eq!(run(&store, write(12, "a", WriteKind::HardDelete, 7, None)), Some(Status::Applied));
    assert_eq!(run(&store, write(13, "a", WriteKind::Put, 7, Some(1))), Some(Status::Applied));
    assert_eq!(run(&store, write(14, "a", WriteKind::Put, 8, None)), Some(Status::BeforeWatermark));
    assert_eq!(store.change_log().last_sequence, 4);
    assert_eq!(run(&store, write(15, "a", WriteKind::Put, 9, None)), Some(Status::Applied));
    for (checked, status) in [(10, Status::BeforeWatermark), (11, Status::Applied)] {
        let piece = LoadPiece { checked_until: checked * SECOND, ..piece(17, "b", 16, 8, None) };
        assert_eq!(run(&store, Command::Load(piece)), Some(status));
    }
}

#[test]
fn a_write_before_the_watermark_holds_against_a_load_that_has_read_the_history() {
    for kind in [WriteKind::SoftDelete, WriteKind::HardDelete, WriteKind::Put] {
        let store = opened();
        run(&store, write(10, "a", WriteKind::SoftDelete, 9, None));
        run(&store, forget(&store, "a"));
        run(&store, write(13, "b", kind, 7, Some(1)));
        let piece = Command::Load(LoadPiece { checked_until: 12 * SECOND, ..piece(14, "b", 11, 6, None) });
        assert_eq!((run(&store, piece), served(&store, "b", 14)), (Some(Status::Applied), None), "{kind:?}");
        assert_eq!(run(&store, write(15, "b", WriteKind::Put, 8, None)), Some(Status::BeforeWatermark));
    }
}

#[test]
fn a_load_must_look_for_a_hard_delete_that_a_revert_or_eight_older_deletes_have_displaced() {
    for (times, revert) in [(1..9, None), (12..13, Some(Default::default()))] {
        let store = opened();
        run(&store, write(21, "a", WriteKind::HardDelete, 11, None));
        let writes = (22..)
            .zip(times.rev())
            .map(|(id, time)| Write { revert, ..delete(id, "a", time, WriteKind::HardDelete) })
            .collect();
        run(&store, Command::WriteV12(WriteBatch { stamp: 22 * SECOND, writes, change_log_budget: 0 }));
        let statuses = [20, 23].map(|began| run(&store, Command::Load(piece(24, "a", began, 10, None))));
        assert_eq!(statuses, [Status::BeforeWatermark, Status::Applied].map(Some));
    }
}

#[test]
fn a_revert_drops_a_hard_delete_and_keeps_the_online_only_write_after_it() {
    for kind in [WriteKind::Put, WriteKind::SoftDelete, WriteKind::HardDelete] {
        // Without and with a hard delete for the time 8 that stays.
        for (delete_stamp, newest) in [(0, 5), (SECOND, 8)] {
            let store = opened();
            let online_only = |write: Write| {
                let writes = vec![Write { offline: false, ..write }];
                let batch = WriteBatch { stamp: 22 * SECOND, writes, change_log_budget: 0 };
                assert_eq!(run(&store, Command::WriteV12(batch)), Some(Status::Applied));
                read(&store, "a")
            };
            run(&store, write(21, "a", WriteKind::HardDelete, 15, None));
            let old = online_only(Write { row: put_row(0, 5, &[(0, "x")], None).row, ..delete(1, "a", 5, kind) });
            let dropped_delete_stamp = old.details().hard_deletes.first().map_or(0, |delete| delete.stamp);
            let revert =
                OnlineRevert { dropped_delete_stamp, delete_seconds: 8, delete_stamp, ..OnlineRevert::default() };
            let new = online_only(Write { revert: Some(revert), ..delete(2, "a", 15, WriteKind::HardDelete) });
            assert_eq!((&new.row, new.origin.unwrap_or_default()), (&old.row, old.stamp));
            assert_eq!(
                new.details().hard_deletes.last().map_or(0, |delete| delete.stamp),
                if kind == WriteKind::HardDelete { old.details().reset } else { delete_stamp }
            );
            for time in [newest - 1, newest + 1] {
                let merge =
                    LoadPiece { heeds_all_deletes: true, checked_until: 23 * SECOND, ..piece(24, "a", 23, time, None) };
                assert_eq!(run(&store, Command::Load(merge)), Some(Status::Applied));
                assert_eq!(read(&store, "a").event_seconds == time, time > newest, "{kind:?} {time}");
            }
        }
    }
}

#[test]
fn a_delete_that_the_history_lacks_is_not_forgotten() {
    let store = opened();
    let due = || [true, false].map(|has_history| due_in(&store, DAY, SweptGroup { ttl_seconds: None, has_history }));
    let deletes = [delete(1, "a", 5, WriteKind::SoftDelete), delete(2, "b", 5, WriteKind::HardDelete)];
    let writes = deletes.map(|delete| Write { offline: false, ..delete }).into();
    run(&store, Command::WriteV12(WriteBatch { stamp: SECOND, writes, change_log_budget: 0 }));
    run(&store, write(10, "c", WriteKind::SoftDelete, 5, None));
    assert_eq!(due(), [0, 3], "only one cell counts, which is too few");
    run(&store, write(11, "a", WriteKind::SoftDelete, 5, None));
    run(&store, write(12, "b", WriteKind::HardDelete, 4, None));
    assert_eq!(due(), [2, 3], "the history lacks only the newer delete of b");
    run(&store, write(13, "b", WriteKind::Put, 3, None));
    run(&store, write(14, "b", WriteKind::SoftDelete, 4, None));
    assert_eq!(due(), [2, 3], "older events do not take its place");
    run(&store, write(15, "b", WriteKind::HardDelete, 5, None));
    assert_eq!(due(), [3, 3]);
}

#[test]
fn a_row_that_a_forgotten_put_to_the_online_store_alone_may_outrank_is_refused() {
    let store = opened();
    let writes = vec![Write { offline: false, record: "a".into(), ..put_row(1, 9, &[(0, "x")], Some(1)) }];
    run(&store, Command::WriteV12(WriteBatch { stamp: 9 * SECOND, writes, change_log_budget: 0 }));
    run(&store, write(10, "live", WriteKind::Put, 1, None));
    run(&store, write(11, "a", WriteKind::Expiry, 10, None));
    run(&store, forget(&store, "a"));
    let load = |(record, time, ttl)| {
        let piece = Command::Load(LoadPiece { checked_until: u64::MAX, ..piece(13, record, 12, time, ttl) });
        let reply = store.apply(store.status().applied_index + 1, &encode(piece)).expect("is applied");
        let reply = ShardReply::decode(reply).expect("a reply").load.expect("of a load");
        (reply.stored_rows, reply.refused_until)
    };
    assert_eq!(load(("a", 8, None)), (0, Some(9)));
    assert_eq!([("live", 8, None), ("a", 8, Some(1)), ("a", 10, None)].map(load), [(1, None); 3]);
}

#[test]
fn cells_are_kept_while_they_are_few_or_young_or_may_meet_a_usual_write() {
    let store = opened();
    run(&store, write(1_000, "a", WriteKind::SoftDelete, 1_000, None));
    assert_eq!(due(&store, DAY, None), 0, "too few");
    run(&store, write(1_001, "future", WriteKind::SoftDelete, 900_000, None));
    assert_eq!([1_100, 1_101, DAY].map(|now| due(&store, now, None)), [0, 1, 1]);
    assert_eq!([1_150, 1_151].map(|now| due(&store, now, Some(50))), [0, 1], "an older put could still be live");

    run(&store, Command::Load(piece(1_200, "loaded", 900, 1_200, None)));
    assert_eq!([1_400, 1_401].map(|now| due(&store, now, None)), [0, 1], "loads take 300 s");
    run(&store, write(1_201, "late", WriteKind::Put, -900_000, None));
    assert_eq!([2 * DAY - 1, 2 * DAY].map(|now| due(&store, now, None)), [0, 1], "new records have come late");
    run(&store, write(1_202, "third", WriteKind::Put, 1_202, None));
    assert_eq!(due(&store, 2 * DAY, None), 0, "most cells are live");
}

#[test]
fn a_put_that_keeps_features_does_not_take_a_forgotten_record_for_a_new_record() {
    for (offline, after_expiry) in [(true, Status::Applied), (false, Status::HistoryMayDiffer)] {
        let store = opened();
        let submit = |now: u64, put: Write| {
            run(&store, Command::WriteV12(WriteBatch { stamp: now * SECOND, writes: vec![put], change_log_budget: 0 }))
        };
        submit(5, Write { offline, record: "a".into(), ..put_row(1, 5, &[(1, "hidden")], Some(5)) });
        run(&store, write(11, "a", WriteKind::Expiry, 10, None));
        run(&store, forget(&store, "a"));
        let keep = |time| {
            let put = Write {
                record: "a".into(),
                kept_features: vec![1],
                history_check: Some(HistoryCheck::default()),
                now_nanos: 20 * SECOND,
                ..put_row(2, time, &[(0, "x")], None)
            };
            match store.merge_v12(&put).expect("is merged") {
                Err(outcome) => Some(outcome.status()),
                Ok(merged) => submit(20, merged),
            }
        };
        assert_eq!([7, 12].map(keep), [Some(Status::KeptFeaturesUnknown), Some(after_expiry)]);
    }
}

/// The status of a put at `now` that has copied features from its record.
fn put_copies(store: &ShardStore, now: u64, record: &'static str) -> Option<Status> {
    let put = put_row(now.into(), now.cast_signed(), &[(0, "x")], None);
    let writes = vec![Write { record: record.into(), history_check: Some(HistoryCheck::default()), ..put }];
    run(store, Command::WriteV12(WriteBatch { stamp: now * SECOND, writes, change_log_budget: 0 }))
}

#[test]
fn values_that_a_forgotten_hard_delete_may_hide_are_not_copied() {
    let put = |now, time| write(now, "a", WriteKind::Put, time, None);
    let cases = [
        (vec![put(30, 10)], Status::HistoryMayDiffer),
        (vec![put(30, 10), put(31, 19)], Status::HistoryMayDiffer),
        (vec![write(30, "a", WriteKind::HardDelete, 5, None), put(31, 10)], Status::HistoryMayDiffer),
        (vec![write(30, "a", WriteKind::SoftDelete, 5, None), put(31, 10)], Status::HistoryMayDiffer),
        (vec![Command::Load(piece(31, "a", 30, 10, None))], Status::HistoryMayDiffer),
        (vec![put(30, 10), put(31, 20)], Status::Applied),
        (vec![put(30, 10), write(31, "a", WriteKind::HardDelete, 10, None)], Status::Applied),
    ];
    for (case, (commands, expected)) in cases.into_iter().enumerate() {
        let store = opened();
        run(&store, write(5, "b", WriteKind::Put, 5, None));
        run(&store, write(20, "a", WriteKind::HardDelete, 20, None));
        run(&store, forget(&store, "a"));
        for command in commands {
            assert_eq!(run(&store, command), Some(Status::Applied), "case {case}");
        }
        assert_eq!(put_copies(&store, 40, "a"), Some(expected), "case {case}");
        assert_eq!(put_copies(&store, 41, "b"), Some(Status::Applied), "it has had its cell all along");
    }
}

#[test]
fn values_that_a_displaced_hard_delete_hides_are_not_copied() {
    let store = opened();
    for (now, time) in (20..).zip((1..=9).rev()) {
        run(&store, write(now, "a", WriteKind::HardDelete, time, None));
    }
    run(&store, write(30, "a", WriteKind::Put, 8, None));
    assert_eq!(put_copies(&store, 40, "a"), Some(Status::HistoryMayDiffer));
}

#[test]
fn a_hard_delete_stays_until_its_event_time_is_old() {
    let store = opened();
    run(&store, write(10, "a", WriteKind::HardDelete, 10, None));
    run(&store, write(11, "b", WriteKind::HardDelete, 1_000, None));
    assert_eq!([500, 1_200].map(|now| due(&store, now, None)), [1, 2]);
}
