//! Takes histories of a correct system, plants one error in each, and checks that the right rule detects it.

use granary_history::model::{Ack, Change, EventKind, Key, Level, Mark, Outcome, Process, ReadResult, TableRow};
use granary_history::operations::{Read, Write};
use granary_history::{History, Operations, Promises, Rule, check};

use crate::recording::{
    GROUP, TestRng, absent, acked, begin, call_and_return, empty, end, get, put, returned, write as write_call,
};
use crate::simulated::{HARD_DELETE_PREFIX, STALENESS_MS, run};

/// Plants an error in one history per seed and checks that `rule` detects it in each. `corrupt` returns `None` when a
/// history offers no opportunity.
fn assert_caught(rule: Rule, corrupt: impl Fn(&mut History, &Operations, &mut TestRng) -> Option<()>) {
    let mut made = 0;
    for seed in 0..12 {
        let mut history = run(seed, 300);
        let operations = Operations::of(&history).expect("a valid history");
        if corrupt(&mut history, &operations, &mut TestRng(seed)).is_none() {
            continue;
        }
        made += 1;
        let report = check(&history, Promises::default()).expect("a valid history");
        let by_rule = report.violations.iter().find(|violation| violation.rule == rule);
        let caught = by_rule.unwrap_or_else(|| panic!("seed {seed}: not caught by {rule}: {report}"));
        assert!((1..=9).contains(&caught.evidence.len()), "the evidence is short: {caught}");
    }
    assert!(made >= 6, "only {made} histories could be corrupted");
}

fn reads_of(operations: &Operations, level: Level) -> Vec<&Read> {
    let all = operations.keys.iter().filter(|(key, _)| !key.key.starts_with(HARD_DELETE_PREFIX));
    all.flat_map(|(_, key)| &key.reads).filter(|read| read.level == level).collect()
}

fn put_value(write: &Write) -> Option<String> {
    match &write.call.change {
        Change::Put { value } | Change::Update { value } | Change::Patch { value } => Some(value.clone()),
        Change::ExpiredPut { .. } | Change::SoftDelete | Change::HardDelete => None,
    }
}

/// Returns the value of a put that the read must not return, because it was replaced by an acknowledged write for which
/// `must_be_seen` holds.
fn replaced_put(operations: &Operations, read: &Read, must_be_seen: impl Fn(&Write) -> bool) -> Option<String> {
    let writes = &operations.keys[&read.key].writes;
    let newest = writes.iter().filter(|write| must_be_seen(write)).max_by_key(|write| write.call.event_time)?;
    let old = writes.iter().find(|write| write.call.event_time < newest.call.event_time && put_value(write).is_some());
    old.filter(|old| old.invoked < read.returned).and_then(put_value)
}

/// Changes the value that a read returned for its key.
fn set_read_result(history: &mut History, read: &Read, value: String) {
    let invoke = &history.events[read.invoked.i as usize].kind;
    let EventKind::Invoke { call: granary_history::model::Call::Read(call), .. } = invoke else {
        panic!("a read's call")
    };
    let index = call.keys.iter().position(|key| *key == read.key.key).expect("its key");
    let EventKind::Return { outcome: Outcome::Read(seen), .. } = &mut history.events[read.returned.i as usize].kind
    else {
        panic!("a read's end")
    };
    seen[index] = ReadResult::Value { value, event_time: None };
}

fn make_read_stale(
    history: &mut History,
    operations: &Operations,
    rng: &mut TestRng,
    level: Level,
    must_be_seen: impl Fn(&Read, &Write) -> bool,
) -> Option<()> {
    let candidates: Vec<(&Read, String)> = reads_of(operations, level)
        .into_iter()
        .filter_map(|read| Some((read, replaced_put(operations, read, |write| must_be_seen(read, write))?)))
        .collect();
    let (read, value) = (!candidates.is_empty()).then(|| rng.pick(&candidates))?;
    set_read_result(history, read, value.clone());
    Some(())
}

fn acked_before(read: &Read, write: &Write) -> bool {
    write.acked.is_some_and(|(at, _)| at < read.invoked)
}

#[test]
fn detects_stale_linearizable_read() {
    assert_caught(Rule::Linearizable, |history, operations, rng| {
        make_read_stale(history, operations, rng, Level::Linearizable, acked_before)
    });
}

#[test]
fn detects_session_that_misses_its_own_write() {
    assert_caught(Rule::Session, |history, operations, rng| {
        make_read_stale(history, operations, rng, Level::Session, |read, write| {
            write.session == read.session && acked_before(read, write)
        })
    });
}

#[test]
fn detects_read_staler_than_its_bound() {
    let level = Level::BoundedStaleness { max_staleness_ms: STALENESS_MS };
    assert_caught(Rule::BoundedStaleness, |history, operations, rng| {
        make_read_stale(history, operations, rng, level, |read, write| {
            let bound = read.invoked.t_ns.saturating_sub(STALENESS_MS * 1_000_000);
            write.acked.is_some_and(|(at, _)| at.t_ns < bound)
        })
    });
}

/// Makes a final read return a value that an acknowledged write had replaced before it.
fn make_final_read_stale(
    history: &mut History,
    operations: &Operations,
    rng: &mut TestRng,
    level: Level,
) -> Option<()> {
    let end = operations.marks[&Mark::Final];
    make_read_stale(history, operations, rng, level, |read, write| read.invoked > end && acked_before(read, write))
}

#[test]
fn detects_acknowledged_write_missing_at_the_end() {
    assert_caught(Rule::Durable, |history, operations, rng| {
        make_final_read_stale(history, operations, rng, Level::Linearizable)
    });
}

#[test]
fn detects_written_key_without_final_read() {
    assert_caught(Rule::Durable, |history, operations, rng| {
        let end = operations.marks[&Mark::Final];
        let finals = reads_of(operations, Level::Linearizable);
        let finals: Vec<&Read> = finals.into_iter().filter(|read| read.invoked > end).collect();
        let read = *rng.pick(&finals);
        let error = "unavailable".to_owned();
        let EventKind::Return { outcome, .. } = &mut history.events[read.returned.i as usize].kind else { return None };
        *outcome = Outcome::Failed { error };
        Some(())
    });
}

#[test]
fn detects_replicas_that_disagree_at_the_end() {
    assert_caught(Rule::Eventual, |history, operations, rng| {
        make_final_read_stale(history, operations, rng, Level::Eventual)
    });
}

#[test]
fn detects_value_that_nobody_put() {
    assert_caught(Rule::NoPhantom, |history, operations, rng| {
        let reads = reads_of(operations, Level::Eventual);
        let read = *rng.pick(&reads);
        set_read_result(history, read, "from nowhere".to_owned());
        Some(())
    });
}

#[test]
fn detects_value_from_before_a_hard_delete() {
    assert_caught(Rule::Linearizable, |history, operations, _| {
        let found = operations.keys.values().find_map(|key| {
            let hard_delete = key.writes.iter().find(|w| w.call.change == Change::HardDelete && w.acked.is_some())?;
            let before = |write: &&Write| write.acked.is_some_and(|(at, _)| at < hard_delete.invoked);
            let old = key.writes.iter().filter(before).find_map(put_value)?;
            let after = |read: &&Read| read.level == Level::Linearizable && acked_before(read, hard_delete);
            Some((key.reads.iter().find(after)?.clone(), old))
        });
        let (read, old) = found?;
        set_read_result(history, &read, old);
        Some(())
    });
}

fn rows(history: &History) -> Vec<usize> {
    let is_row = |index: &usize| matches!(history.events[*index].kind, EventKind::TableRow(_));
    (0..history.events.len()).filter(is_row).collect()
}

fn row(history: &mut History, index: usize) -> &mut TableRow {
    let EventKind::TableRow(row) = &mut history.events[index].kind else { panic!("a row") };
    row
}

#[test]
fn detects_duplicate_event_in_the_table() {
    assert_caught(Rule::OfflineOnce, |history, _, rng| {
        let index = *rng.pick(&rows(history));
        let mut duplicate = row(history, index).clone();
        duplicate.sequence += 1_000_000;
        let t_ns = history.events.last()?.t_ns;
        history.push(t_ns, EventKind::TableRow(duplicate));
        Some(())
    });
}

/// Removes an event and renumbers those after it.
fn remove_event(history: &mut History, index: usize) {
    history.events.remove(index);
    for (i, event) in (0..).zip(&mut history.events) {
        event.i = i;
    }
}

#[test]
fn detects_missing_event_that_the_offset_has_passed() {
    assert_caught(Rule::OfflineOffset, |history, _, rng| {
        let index = *rng.pick(&rows(history));
        remove_event(history, index);
        Some(())
    });
}

#[test]
fn detects_missing_acknowledged_event() {
    assert_caught(Rule::OfflineOnce, |history, operations, rng| {
        let acked: Vec<&str> = operations
            .keys
            .values()
            .flat_map(|key| &key.writes)
            .filter(|write| write.acked.is_some())
            .map(|write| write.call.write_id.as_str())
            .collect();
        let lost = *rng.pick(&acked);
        let index = rows(history).into_iter().find(|index| row(history, *index).write_id == lost)?;
        remove_event(history, index);
        Some(())
    });
}

#[test]
fn detects_row_with_a_wrong_value() {
    assert_caught(Rule::OfflineOnce, |history, _, rng| {
        let index = *rng.pick(&rows(history));
        row(history, index).value = Some("another".to_owned());
        Some(())
    });
}

/// The positions of the rows that updates wrote.
fn updates(history: &History, operations: &Operations) -> Vec<usize> {
    rows_of(history, operations, |change| matches!(change, Change::Update { .. }))
}

fn rows_of(history: &History, operations: &Operations, is_wanted: fn(&Change) -> bool) -> Vec<usize> {
    let writes = operations.keys.values().flat_map(|key| &key.writes);
    let ids: Vec<&str> =
        writes.filter(|write| is_wanted(&write.call.change)).map(|write| write.call.write_id.as_str()).collect();
    let is_of_write = |index: &usize| {
        let EventKind::TableRow(row) = &history.events[*index].kind else { return false };
        ids.contains(&row.write_id.as_str())
    };
    rows(history).into_iter().filter(is_of_write).collect()
}

#[test]
fn detects_update_of_a_replaced_version() {
    assert_caught(Rule::UpdateBase, |history, operations, rng| {
        let updates = updates(history, operations);
        let index = *(!updates.is_empty()).then(|| rng.pick(&updates))?;
        row(history, index).kept = Some("of a put before".to_owned());
        Some(())
    });
}

#[test]
fn detects_update_of_a_newer_record() {
    assert_caught(Rule::UpdateBase, |history, operations, rng| {
        let updates = updates(history, operations);
        let index = *(!updates.is_empty()).then(|| rng.pick(&updates))?;
        row(history, index).event_time = i64::MIN;
        Some(())
    });
}

#[test]
fn detects_update_of_a_missing_record() {
    assert_caught(Rule::UpdateBase, |history, operations, rng| {
        let updates = updates(history, operations);
        let index = *(!updates.is_empty()).then(|| rng.pick(&updates))?;
        // Moves it before everything else in its stream.
        row(history, index).sequence = 0;
        Some(())
    });
}

#[test]
fn detects_patch_with_a_stale_copy_or_of_a_missing_record() {
    let faults: [fn(&mut TableRow); 2] = [|row| row.kept = Some("of a put before".to_owned()), |row| row.sequence = 0];
    for fault in faults {
        assert_caught(Rule::UpdateBase, |history, operations, rng| {
            let patches = rows_of(history, operations, |change| matches!(change, Change::Patch { .. }));
            let index = *(!patches.is_empty()).then(|| rng.pick(&patches))?;
            fault(row(history, index));
            Some(())
        });
    }
}

#[test]
fn detects_row_of_an_unknown_write() {
    assert_caught(Rule::OfflineOnce, |history, _, rng| {
        let index = *rng.pick(&rows(history));
        let mut odd = row(history, index).clone();
        odd.write_id = "odd".to_owned();
        let t_ns = history.events.last()?.t_ns;
        history.push(t_ns, EventKind::TableRow(odd));
        Some(())
    });
}

#[test]
fn detects_offset_ahead_of_the_events() {
    assert_caught(Rule::OfflineOffset, |history, _, _| {
        for event in &mut history.events {
            if let EventKind::TableOffset(offset) = &mut event.kind {
                offset.sequence += 3;
            }
        }
        Some(())
    });
}

#[test]
fn detects_offset_behind_a_row() {
    assert_caught(Rule::OfflineOffset, |history, _, _| {
        for event in &mut history.events {
            if let EventKind::TableOffset(offset) = &mut event.kind {
                offset.sequence = 1;
            }
        }
        Some(())
    });
}

#[test]
fn detects_decreasing_log_index() {
    assert_caught(Rule::LogOrder, |history, _, rng| {
        let ends: Vec<usize> = (0..history.events.len())
            .filter(|index| {
                matches!(history.events[*index].kind, EventKind::Return { outcome: Outcome::Written(_), .. })
            })
            .collect();
        let late = ends[ends.len() / 2 + rng.below(ends.len() as u64 / 2) as usize];
        let EventKind::Return { outcome: Outcome::Written(ack), .. } = &mut history.events[late].kind else {
            return None;
        };
        ack.log_index = Some(1);
        Some(())
    });
}

#[test]
fn detects_replicas_with_different_state_hashes() {
    assert_caught(Rule::ReplicasEqual, |history, _, _| {
        let state = history.events.iter_mut().rev().find_map(|event| match &mut event.kind {
            EventKind::ReplicaState(state) => Some(state),
            _ => None,
        })?;
        state.state_hash.push('x');
        Some(())
    });
}

/// The evidence for a stale read is the old put, the newer write and the read, in this order.
#[test]
fn evidence_lists_the_operations_that_prove_the_violation() {
    let mut history = empty(0);
    call_and_return(&mut history, 1, put("k", "old", 1), acked());
    call_and_return(&mut history, 1, put("other", "x", 1), acked());
    call_and_return(&mut history, 2, put("k", "new", 2), acked());
    call_and_return(&mut history, 3, get("k", Level::Linearizable), returned("old"));
    let report = check(&history, Promises::default()).expect("a valid history");
    let [violation] = report.violations.as_slice() else { panic!("one violation: {report}") };
    assert_eq!((violation.rule, &violation.key), (Rule::Linearizable, &Some(Key::new(GROUP, "k"))));
    let starts =
        ["process 1 put users/k = old", "process 2 put users/k = new", "process 3 read users/k (linearizable)"];
    assert_eq!(violation.evidence.len(), 3, "{violation}");
    assert!(violation.evidence.iter().zip(starts).all(|(line, start)| line.starts_with(start)), "{violation}");
}

/// Checks that a hard delete forgets the event time, which is intended behaviour.
#[test]
fn older_put_after_a_hard_delete_must_be_visible() {
    let write_after_hard_delete = |history: &mut History| {
        call_and_return(history, 1, put("k", "a", 10), acked());
        call_and_return(history, 1, write_call("k", Change::HardDelete, 11, "h"), acked());
        call_and_return(history, 1, put("k", "b", 5), acked());
    };
    let mut history = empty(0);
    write_after_hard_delete(&mut history);
    call_and_return(&mut history, 2, get("k", Level::Linearizable), returned("b"));
    assert!(check(&history, Promises::default()).expect("a valid history").holds());
    let mut history = empty(0);
    write_after_hard_delete(&mut history);
    call_and_return(&mut history, 2, get("k", Level::Linearizable), absent());
    let report = check(&history, Promises::default()).expect("a valid history");
    assert!(!report.holds(), "the read missed the put, but no violation was reported");
}

#[test]
fn monotonic_reads_are_checked_only_when_promised() {
    let mut history = empty(0);
    call_and_return(&mut history, 1, put("k", "a", 1), acked());
    call_and_return(&mut history, 1, put("k", "b", 2), acked());
    for (process, value) in [(2, "b"), (2, "a")] {
        begin(&mut history, process, Some(7), get("k", Level::Session));
        end(&mut history, process, returned(value));
    }
    assert!(check(&history, Promises::default()).expect("a valid history").holds());
    let report = check(&history, Promises { monotonic_reads: true, ..Promises::default() }).expect("a valid history");
    assert_eq!(report.violations.iter().map(|violation| violation.rule).collect::<Vec<_>>(), [Rule::Session]);
}

#[test]
fn detects_two_writes_with_the_same_stamp() {
    let mut history = empty(0);
    let ack = Outcome::Written(Ack { shard: Some(1), stamp: Some(7), ..Ack::default() });
    call_and_return(&mut history, 1, put("k", "a", 1), ack.clone());
    call_and_return(&mut history, 1, put("l", "b", 1), ack);
    let report = check(&history, Promises::default()).expect("a valid history");
    assert_eq!(report.violations.iter().map(|violation| violation.rule).collect::<Vec<_>>(), [Rule::LogOrder]);
}

#[test]
fn invalid_histories_are_rejected() {
    let problem = |record: &dyn Fn(&mut History)| {
        let mut history = empty(0);
        record(&mut history);
        Operations::of(&history).expect_err("an invalid history").problem
    };
    let unknown = || Outcome::Unknown { error: "timeout".to_owned() };
    let twice = problem(&|history| {
        begin(history, 1, None, put("k", "a", 1));
        begin(history, 1, None, put("k", "b", 1));
    });
    assert_eq!(twice, "process 1 has two calls in flight");
    let goes_on = problem(&|history| {
        call_and_return(history, 1, put("k", "a", 1), unknown());
        begin(history, 1, None, put("k", "b", 1));
    });
    assert_eq!(goes_on, "process 1 continues after a call with an unknown outcome");
    let no_begin = problem(&|history| end(history, 1, acked()));
    assert_eq!(no_begin, "process 1 ends a call that it did not begin");
    let same_value = problem(&|history| {
        call_and_return(history, 1, write_call("k", Change::Put { value: "a".to_owned() }, 1, "x"), acked());
        call_and_return(history, 1, write_call("k", Change::Put { value: "a".to_owned() }, 1, "y"), acked());
    });
    assert_eq!(same_value, "users/k is put twice with the value a");
    let same_id = problem(&|history| {
        call_and_return(history, 1, write_call("k", Change::SoftDelete, 1, "x"), acked());
        call_and_return(history, 1, write_call("k", Change::SoftDelete, 2, "x"), acked());
    });
    assert_eq!(same_id, "write id x is used twice");
    let late = problem(&|history| {
        history.push(0, EventKind::Mark(Mark::Final));
        begin(history, 1, None, put("k", "a", 1));
    });
    assert_eq!(late, "process 1 writes after the final mark");
    assert_eq!(
        problem(&|history| call_and_return(history, 1, put("k", "a", 1), absent())),
        "a write returned the outcome of a read"
    );
    assert_eq!(Process(3).to_string(), "process 3");
}
