//! Checks the offline tables: every event is there exactly once, and the offsets are correct.
//!
//! The history contains all rows and offsets of all groups' tables ([`TableRow`], [`TableOffset`]). They follow
//! [`Mark::OfflineComplete`] if the tables were read only after they had caught up with all acknowledged writes. Rows
//! are matched to writes by write id.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::{Change, EventKind, History, Key, Mark, TableOffset, TableRow, WriteCall};
use crate::operations::{Operations, Write};
use crate::violation::{Rule, Violation};

/// The rows and offsets in the history.
#[derive(Debug, Default)]
struct Tables<'a> {
    rows: Vec<(u64, &'a TableRow)>,
    offsets: Vec<(u64, &'a TableOffset)>,
    complete: bool,
}

/// Checks the offline tables; `None` when none was read.
///
/// Every acknowledged write has exactly one row, every write of unknown outcome at most one, and every expired record
/// one expiry marker. The rows contain what was written. Streams have no gaps up to the offset that all groups have
/// reached, and no row is past its table's offset.
pub fn offline(history: &History, operations: &Operations, raw_rows: bool) -> Option<Vec<Violation>> {
    let tables = read_tables(history);
    if tables.rows.is_empty() && tables.offsets.is_empty() && !tables.complete {
        return None;
    }
    let mut violations = check_exactly_once(&tables, operations);
    violations.extend(check_updates(&tables, operations, raw_rows));
    violations.extend(check_gaps(&tables));
    violations.extend(check_offsets(&tables));
    Some(violations)
}

fn read_tables(history: &History) -> Tables<'_> {
    let mut tables = Tables::default();
    for event in &history.events {
        match &event.kind {
            EventKind::TableRow(row) => tables.rows.push((event.i, row)),
            EventKind::TableOffset(offset) => tables.offsets.push((event.i, offset)),
            EventKind::Mark(Mark::OfflineComplete) => tables.complete = true,
            _ => {}
        }
    }
    tables
}

fn describe_row(row: &(u64, &TableRow)) -> (u64, String) {
    let (i, TableRow { key, write_id, value, event_time, stream, sequence, .. }) = row;
    let value = value.as_deref().unwrap_or("a delete");
    let place = format!("stream {stream}, sequence {sequence}");
    (
        *i,
        format!("the table has {key} = {value} for event time {event_time}, write id {write_id} ({place}; line i={i})"),
    )
}

fn check_exactly_once(tables: &Tables<'_>, operations: &Operations) -> Vec<Violation> {
    let mut rows: BTreeMap<&str, Vec<&(u64, &TableRow)>> = BTreeMap::new();
    for row in &tables.rows {
        rows.entry(&row.1.write_id).or_default().push(row);
    }
    let mut found = Vec::new();
    let mut violation = |key: &Key, claim: &str, evidence: Vec<(u64, String)>| {
        found.push(Violation::new(Rule::OfflineOnce, Some(key), claim, evidence));
    };
    for (key, operations) in &operations.keys {
        for write in &operations.writes {
            let here = rows.remove(write.call.write_id.as_str()).unwrap_or_default();
            let mut evidence: Vec<(u64, String)> = here.iter().map(|row| describe_row(row)).collect();
            evidence.push((write.invoked.i, write.describe()));
            match here.as_slice() {
                [] if write.acked.is_some() && tables.complete => {
                    violation(key, "an acknowledged write is not in the offline table", evidence);
                }
                [] => {}
                [row] if matches_write(row.1, write) => {}
                [_] => violation(key, "the offline table has other values than were written", evidence),
                _ => violation(key, "a write is in the offline table more than once", evidence),
            }
        }
        for call in &operations.failed {
            if let Some(here) = rows.remove(call.write_id.as_str()) {
                let evidence = here.into_iter().map(describe_row).collect();
                violation(key, "a write that certainly failed is in the offline table", evidence);
            }
        }
    }
    found.extend(check_expiry_markers(rows.into_values().flatten().collect(), tables, operations));
    found
}

/// Checks the rows that no client wrote. Each must be the expiry marker of a different expired record, at its time of
/// expiry. A record that nobody wrote to again must have its marker.
fn check_expiry_markers(rows: Vec<&(u64, &TableRow)>, tables: &Tables<'_>, operations: &Operations) -> Vec<Violation> {
    let mut markers: BTreeMap<(&Key, i64), Vec<&(u64, &TableRow)>> = BTreeMap::new();
    for row in rows {
        markers.entry((&row.1.key, row.1.event_time)).or_default().push(row);
    }
    let mut found = Vec::new();
    let mut violation = |key: &Key, claim: &str, evidence: Vec<(u64, String)>| {
        found.push(Violation::new(Rule::OfflineOnce, Some(key), claim, evidence));
    };
    for (key, operations) in &operations.keys {
        for write in &operations.writes {
            let Change::ExpiredPut { ttl, .. } = write.call.change else { continue };
            let here = markers.remove(&(key, write.call.event_time + ttl)).unwrap_or_default();
            let was_there = tables.rows.iter().any(|row| row.1.write_id == write.call.write_id);
            let mut evidence: Vec<(u64, String)> = here.iter().map(|row| describe_row(row)).collect();
            evidence.push((write.invoked.i, write.describe()));
            match here.as_slice() {
                [] if was_there && tables.complete && operations.writes.len() == 1 => {
                    violation(key, "an expired record has no marker in the offline table", evidence);
                }
                [] => {}
                [marker] if marker.1.value.is_none() && was_there => {}
                _ => violation(
                    key,
                    "the offline table has more than one marker for an expired record, or a wrong one",
                    evidence,
                ),
            }
        }
    }
    for ((key, _), here) in markers {
        violation(key, "the offline table has a row that nobody wrote", here.into_iter().map(describe_row).collect());
    }
    found
}

fn matches_write(row: &TableRow, write: &Write) -> bool {
    let WriteCall { key, change, event_time, .. } = &write.call;
    // A put writes the same text to both features; what an update keeps is checked by `check_updates`.
    let kept = !matches!(change, Change::Put { .. }) || row.kept.is_none() || row.kept.as_ref() == change.value();
    row.key == *key && row.value.as_ref() == change.value() && row.event_time == *event_time && kept
}

/// The current version of a record, computed from its rows in order.
#[derive(Default)]
struct CurrentRecord<'a> {
    event_time: Option<i64>,
    live_row: Option<&'a (u64, &'a TableRow)>,
}

impl<'a> CurrentRecord<'a> {
    /// Applies the next row of the stream. Among rows with equal event times the later one wins.
    fn apply(&mut self, change: &Change, row: &'a (u64, &'a TableRow)) {
        if *change == Change::HardDelete {
            *self = Self::default();
        } else if self.event_time.is_none_or(|current| current <= row.1.event_time) {
            let live_row = change.value().map(|_| row);
            *self = Self { event_time: Some(row.1.event_time), live_row };
        }
    }
}

/// Checks the record that each update was applied to, which is the one right before it in its stream: it existed, was
/// not newer than the update, and had the same value in the feature that the update does not name.
fn check_updates(tables: &Tables<'_>, operations: &Operations, raw_rows: bool) -> Vec<Violation> {
    let changes: BTreeMap<&str, &Change> = operations
        .keys
        .values()
        .flat_map(|operations| &operations.writes)
        .map(|write| (write.call.write_id.as_str(), &write.call.change))
        .collect();
    let mut rows: Vec<_> = tables.rows.iter().collect();
    rows.sort_by_key(|row| (&row.1.stream, row.1.sequence));
    let mut records: BTreeMap<&Key, [CurrentRecord<'_>; 2]> = BTreeMap::new();
    let mut found = Vec::new();
    for &row in &rows {
        let Some(change) = changes.get(row.1.write_id.as_str()) else { continue };
        let [current, without_patches] = records.entry(&row.1.key).or_default();
        if matches!(change, Change::Patch { .. }) {
            let record = rows.iter().filter(|it| it.1.key == row.1.key);
            let base = match raw_rows {
                true => without_patches.live_row.filter(|put| put.1.event_time <= row.1.event_time),
                false => base_of_patch(row.1, record.filter_map(|it| Some((*it, *changes.get(&*it.1.write_id)?)))),
            };
            if current.live_row.is_none() || base.and_then(|base| base.1.kept.as_ref()) != row.1.kept.as_ref() {
                let claim = "a patch was applied to a missing record, or lacks the other feature of the preceding put";
                let evidence = [row].into_iter().chain(base).map(describe_row).collect();
                found.push(Violation::new(Rule::UpdateBase, Some(&row.1.key), claim, evidence));
            }
        } else {
            without_patches.apply(change, row);
        }
        if matches!(change, Change::Update { .. }) {
            let base = current.live_row.filter(|base| base.1.event_time <= row.1.event_time);
            if base.is_none_or(|base| base.1.kept != row.1.kept) {
                let mut evidence = vec![describe_row(row)];
                evidence.extend(current.live_row.map(describe_row));
                let claim = match (base, &row.1.kept) {
                    (None, _) => "an update was applied to a missing or a newer record".to_owned(),
                    (Some(_), kept) => format!("an update kept a value that the record no longer had: {kept:?}"),
                };
                found.push(Violation::new(Rule::UpdateBase, Some(&row.1.key), claim, evidence));
            }
        }
        current.apply(change, row);
    }
    found
}

/// The newest put or soft delete before a patch by event time, unless a hard delete has removed it. The rows of the patch's
/// record are in the order of their stream.
fn base_of_patch<'a>(
    patch: &TableRow,
    record: impl Iterator<Item = (&'a (u64, &'a TableRow), &'a Change)>,
) -> Option<&'a (u64, &'a TableRow)> {
    let version = |row: &TableRow| (row.event_time, row.sequence);
    let mut before: Vec<&(u64, &TableRow)> = Vec::new();
    for (row, change) in record.filter(|(row, _)| version(row.1) < version(patch)) {
        match change {
            Change::HardDelete => before.retain(|it| it.1.event_time > row.1.event_time),
            Change::Patch { .. } => {}
            _ => before.push(row),
        }
    }
    before.into_iter().max_by_key(|row| version(row.1))
}

/// Checks that streams have no gaps. Groups share the sequence numbers of a stream, so none may be missing up to the
/// lowest offset of all groups.
fn check_gaps(tables: &Tables<'_>) -> Vec<Violation> {
    let mut sequences: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    let mut found = Vec::new();
    for row in &tables.rows {
        let TableRow { stream, sequence, .. } = row.1;
        if !sequences.entry(stream).or_default().insert(*sequence) {
            let duplicates =
                tables.rows.iter().filter(|other| (&other.1.stream, other.1.sequence) == (stream, *sequence));
            let claim = "two rows have the same position in a stream";
            found.push(Violation::new(Rule::OfflineOffset, None, claim, duplicates.map(describe_row).collect()));
        }
    }
    for (stream, lowest) in lowest_offsets(tables) {
        let present = sequences.remove(stream).unwrap_or_default();
        if let Some(missing) = (1..=lowest.1.sequence).find(|sequence| !present.contains(sequence)) {
            let claim = format!("event {missing} of stream {stream} is missing, although every table has passed it");
            found.push(Violation::new(Rule::OfflineOffset, None, claim, vec![describe_offset(lowest)]));
        }
    }
    found
}

fn lowest_offsets<'a>(tables: &'a Tables<'_>) -> BTreeMap<&'a str, &'a (u64, &'a TableOffset)> {
    let mut lowest: BTreeMap<&str, &(u64, &TableOffset)> = BTreeMap::new();
    for offset in &tables.offsets {
        let known = lowest.entry(&offset.1.stream).or_insert(offset);
        if offset.1.sequence < known.1.sequence {
            *known = offset;
        }
    }
    lowest
}

fn describe_offset((i, offset): &(u64, &TableOffset)) -> (u64, String) {
    let TableOffset { group, stream, sequence } = offset;
    (*i, format!("the table of {group} has consumed stream {stream} up to {sequence} (line i={i})"))
}

/// Checks that no row is past its table's offset: both are committed together, so such a row would be written again.
fn check_offsets(tables: &Tables<'_>) -> Vec<Violation> {
    let offsets: BTreeMap<(&str, &str), &(u64, &TableOffset)> =
        tables.offsets.iter().map(|offset| ((offset.1.group.as_str(), offset.1.stream.as_str()), offset)).collect();
    let past = tables.rows.iter().find_map(|row| {
        let offset = offsets.get(&(row.1.key.group.as_str(), row.1.stream.as_str())).copied();
        if offset.is_some_and(|(_, offset)| row.1.sequence <= offset.sequence) {
            return None;
        }
        let mut evidence = vec![describe_row(row)];
        evidence.extend(offset.map(describe_offset));
        let claim = "a row is past its table's offset, or the table has no offset for its stream";
        Some(Violation::new(Rule::OfflineOffset, Some(&row.1.key), claim, evidence))
    });
    past.into_iter().collect()
}
