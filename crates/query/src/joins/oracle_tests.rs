//! Compares the join with an oracle that replays the events of a record into the online store's `Cell`, and reads it.
//!
//! The oracle is simple and slow, and shares with the join only the types. `granary::training_equals_serving` compares the
//! join with a running online store.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, Int32Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
    TimestampNanosecondArray,
};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef, TimeUnit};
use granary_offline_store::NOT_SERVED;
use granary_types::{Cell, EventTime, Version, WriteStamp, supersedes};
use proptest::prelude::*;

use super::group_join::{GroupJoin, output_schema};
use super::hidden_events::HiddenEvents;
use super::lookups::Lookups;
use super::spine::Spine;
use super::{Error, JoinSpec, JoinedFeature, provenance};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Put,
    Delete,
    Reset,
    Expire,
    /// Takes back the event with this stamp.
    Revert(WriteStamp),
    RestorePut,
    RestoreDelete,
    RestoreReset,
}

/// One row of a history. Its index in the list is the value of its feature `number`.
#[derive(Debug, Clone, Copy)]
struct Row {
    key: u8,
    version: Version,
    kind: Kind,
    /// Only puts and soft deletes are imported.
    imported: bool,
    ttl_seconds: Option<i64>,
    effective_stamp: Option<i64>,
}

impl Row {
    fn is_restore(&self) -> bool {
        matches!(self.kind, Kind::RestorePut | Kind::RestoreDelete | Kind::RestoreReset)
    }

    fn arrival(&self) -> i64 {
        self.effective_stamp.filter(|stamp| *stamp != NOT_SERVED).unwrap_or(self.version.stamp.0.cast_signed())
    }
}

/// One row of a spine.
#[derive(Debug, Clone, Copy)]
struct SpineRow {
    key: Option<u8>,
    cut_off: Option<i64>,
}

#[derive(Debug, Clone, Copy)]
struct Rules {
    look_back_seconds: Option<u64>,
    only_written_by_cut_off: bool,
    ignores_ttl: bool,
}

/// The index of the row that the join must find.
fn oracle(rows: &[Row], spine: SpineRow, rules: Rules) -> Option<i64> {
    let (key, cut_off) = (spine.key?, i128::from(spine.cut_off?));
    let is_taken_back = |row: &Row| rows.iter().any(|marker| marker.kind == Kind::Revert(row.version.stamp));
    let stays = |row: &&Row| (row.key, row.kind) == (key, Kind::Reset) && !is_taken_back(row);
    let resets: Vec<Version> = rows.iter().filter(stays).map(|reset| reset.version).collect();
    // The online store takes an older write after a hard delete.
    let counts_from_write = |row: &Row| {
        let is_outlived = |reset: &Version| supersedes(reset, &row.version) && reset.stamp < row.version.stamp;
        matches!(row.kind, Kind::Put | Kind::Delete) && !row.imported && resets.iter().any(is_outlived)
    };
    let is_known = |row: &Row| {
        let is_written = match rules.only_written_by_cut_off {
            true => i128::from(row.arrival()) <= cut_off,
            false => i128::from(row.version.stamp.0) <= cut_off || !counts_from_write(row),
        };
        row.key == key && row.version.event_time.nanos() <= cut_off && is_written
    };
    let reverts: Vec<&Row> = rows.iter().filter(|row| matches!(row.kind, Kind::Revert(_)) && is_known(row)).collect();
    let is_reverted = |row: &Row| reverts.iter().any(|marker| marker.kind == Kind::Revert(row.version.stamp));
    let last_restore = rows.iter().filter(|row| row.is_restore() && is_known(row)).map(Row::arrival).max();
    let was_served = |row: &Row| match rules.only_written_by_cut_off {
        // A hard delete still hides the older rows of a file that comes after the restore.
        true if row.kind == Kind::Reset => true,
        true => row.effective_stamp != Some(NOT_SERVED) && Some(row.arrival()) >= last_restore,
        false => !row.is_restore(),
    };
    let mut events: Vec<_> =
        (0..).zip(rows).filter(|(_, row)| is_known(row) && was_served(row) && !is_reverted(row)).collect();
    events.sort_by_key(|(_, row)| row.version);
    let mut online = Cell::default();
    for (arrival, (number, row)) in (1..).zip(&events) {
        let version = Version { stamp: WriteStamp(arrival), ..row.version };
        let outlives = |reset: &(i64, &Row)| {
            reset.1.kind != Kind::Reset
                || !supersedes(&reset.1.version, &row.version)
                || (!row.imported && row.version.stamp > reset.1.version.stamp)
                || (row.is_restore() && row.arrival() > reset.1.arrival())
        };
        online = online.merge(match row.kind {
            Kind::Put | Kind::Delete | Kind::RestorePut | Kind::RestoreDelete if events.iter().all(outlives) => {
                Cell::of(version, matches!(row.kind, Kind::Put | Kind::RestorePut).then_some((*number, *row)))
            }
            _ => Cell::default(),
        });
    }
    let (number, row) = online.live()?;
    let age = cut_off - row.version.event_time.nanos();
    let is_too_old = rules.look_back_seconds.is_some_and(|seconds| age > i128::from(seconds) * 1_000_000_000);
    let has_expired = row.ttl_seconds.is_some_and(|seconds| age >= i128::from(seconds) * 1_000_000_000);
    (!is_too_old && (!has_expired || rules.ignores_ttl)).then_some(*number)
}

/// The indexes of the rows that the join finds.
fn joined(rows: &[Row], asked: &[SpineRow], rules: Rules, chunk: usize) -> Vec<Option<i64>> {
    let history = rows.chunks(chunk).enumerate().map(|(index, rows)| history_batch(rows, index * chunk));
    let spine = spine(asked.chunks(chunk).map(spine_batch).collect());
    join_batches(&history.collect::<Vec<_>>(), &spine, rules).expect("a join").0
}

/// The values of the feature `number` that the join finds, and the most memory that it used.
fn join_batches(history: &[RecordBatch], spine: &Spine, rules: Rules) -> Result<(Vec<Option<i64>>, usize), Error> {
    let spec = spec(rules);
    let mut hidden = HiddenEvents::new(Lookups::new(spine, &spec, &DataType::Utf8)?.into());
    history.iter().try_for_each(|batch| hidden.push(batch))?;
    let mut join = GroupJoin::new(&spec, output_schema(&spec, &history_schema())?, hidden);
    let mut peak_bytes = 0;
    for batch in history {
        join.push(batch)?;
        peak_bytes = peak_bytes.max(join.memory_bytes());
    }
    let columns = join.finish()?.of_rows(0..spine.row_count())?;
    let numbers: Vec<_> = columns[0].as_primitive::<Int64Type>().iter().collect();
    for (number, text) in numbers.iter().zip(columns[1].as_string::<i32>()) {
        assert_eq!(text, number.map(|number| format!("row {number}")).as_deref());
    }
    Ok((numbers, peak_bytes))
}

const NO_RULES: Rules = Rules { look_back_seconds: None, only_written_by_cut_off: false, ignores_ttl: false };

fn spec(rules: Rules) -> JoinSpec {
    let feature = |name: &str| JoinedFeature { feature: name.to_owned(), output: name.to_owned() };
    JoinSpec {
        key_column: "key".to_owned(),
        composite_key: None,
        identifier: "id".to_owned(),
        features: vec![feature("number"), feature("text")],
        look_back_seconds: rules.look_back_seconds,
        only_written_by_cut_off: rules.only_written_by_cut_off,
        windows_include_late_events: false,
        ignores_ttl: rules.ignores_ttl,
        removed: None,
        updates: None,
        patched: None,
        signature: Default::default(),
    }
}

fn spine(batches: Vec<RecordBatch>) -> Spine {
    Spine::new(spine_batch(&[]).schema(), batches, "cut_off", EventTime::MIN).expect("a spine")
}

fn spine_batch(asked: &[SpineRow]) -> RecordBatch {
    let keys: StringArray = asked.iter().map(|row| row.key.map(|key| key.to_string())).collect();
    let cut_offs: TimestampNanosecondArray = asked.iter().map(|row| row.cut_off).collect();
    let columns: Vec<(&str, ArrayRef)> = vec![("key", Arc::new(keys)), ("cut_off", Arc::new(cut_offs))];
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true)))
        .expect("columns of one length")
}

fn history_schema() -> SchemaRef {
    let micros = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    let columns = [
        ("id", DataType::Utf8),
        ("number", DataType::Int64),
        ("text", DataType::Utf8),
        (provenance::EVENT_TIME, micros.clone()),
        (provenance::EVENT_NANOS, DataType::Int32),
        (provenance::WRITE_STAMP, DataType::Int64),
        (provenance::OPERATION, DataType::Utf8),
        (provenance::SEQUENCE, DataType::Int64),
        (provenance::EXPIRES_AT, micros),
        (provenance::REVERTED_STAMP, DataType::Int64),
        (provenance::EFFECTIVE_STAMP, DataType::Int64),
    ];
    Arc::new(Schema::new(columns.map(|(name, kind)| Field::new(name, kind, true)).to_vec()))
}

fn history_batch(rows: &[Row], first: usize) -> RecordBatch {
    let number = |index: usize| i64::try_from(first + index).expect("few rows");
    let event_nanos = rows.iter().map(|row| i32::try_from(row.version.event_time.subsec_nanos() % 1_000).ok());
    let operations = rows.iter().map(|row| match row.kind {
        Kind::Put => "put",
        Kind::Delete => "delete",
        Kind::Reset => "reset",
        Kind::Expire => "expire",
        Kind::Revert(_) => "revert",
        Kind::RestorePut => "restore-put",
        Kind::RestoreDelete => "restore-delete",
        Kind::RestoreReset => "restore-reset",
    });
    let expiry = |row: &Row| Some(row.version.event_time.micros() + row.ttl_seconds? * 1_000_000);
    let reverted = |row: &Row| if let Kind::Revert(stamp) = row.kind { Some(stamp.0.cast_signed()) } else { None };
    let micros: TimestampMicrosecondArray = rows.iter().map(|row| Some(row.version.event_time.micros())).collect();
    let columns: Vec<ArrayRef> = vec![
        Arc::new(rows.iter().map(|row| Some(row.key.to_string())).collect::<StringArray>()),
        Arc::new((0..rows.len()).map(|index| Some(number(index))).collect::<Int64Array>()),
        Arc::new((0..rows.len()).map(|index| Some(format!("row {}", number(index)))).collect::<StringArray>()),
        Arc::new(micros.with_timezone("UTC")),
        Arc::new(event_nanos.collect::<Int32Array>()),
        Arc::new(rows.iter().map(|row| i64::try_from(row.version.stamp.0).ok()).collect::<Int64Array>()),
        Arc::new(operations.map(Some).collect::<StringArray>()),
        Arc::new(rows.iter().map(|row| (!row.imported).then_some(1)).collect::<Int64Array>()),
        Arc::new(rows.iter().map(expiry).collect::<TimestampMicrosecondArray>().with_timezone("UTC")),
        Arc::new(rows.iter().map(reverted).collect::<Int64Array>()),
        Arc::new(rows.iter().map(|row| row.effective_stamp).collect::<Int64Array>()),
    ];
    RecordBatch::try_new(history_schema(), columns).expect("columns of one length")
}

/// Only a few different times, so that events, stamps and cut-offs are often equal or one nanosecond apart.
fn instants() -> impl Strategy<Value = i64> {
    (-1_i64..6, prop::sample::select(vec![0_i64, 1, 999, 1_000, 999_999_999]))
        .prop_map(|(seconds, nanos)| seconds * 1_000_000_000 + nanos)
}

/// Rows in any order. `imported` is the share of imported ones. Stamps are unique, as in a shard.
fn histories(imported: f64) -> impl Strategy<Value = Vec<Row>> {
    let kinds = prop::sample::select([[Kind::Put; 4], [Kind::Delete, Kind::Reset, Kind::Reset, Kind::Expire]].concat());
    let (ttl_seconds, reverted_at) = (prop::option::of(1_i64..4), prop::option::weighted(0.2, instants()));
    let (imported, delay) =
        (prop::bool::weighted(imported), prop::option::weighted(0.3, instants().prop_map(i64::abs)));
    let restores = prop::sample::select(vec![Kind::RestorePut, Kind::RestoreDelete, Kind::RestoreReset]);
    let restore = prop::option::weighted(0.1, (restores, instants().prop_map(i64::abs)));
    let row = (0_u8..3, instants(), instants(), kinds, imported, ttl_seconds, reverted_at, delay, restore);
    prop::collection::vec(row, 0..40).prop_flat_map(|rows| {
        let mut taken = std::collections::BTreeSet::new();
        let mut free =
            |stamp: i64| (stamp.max(0).unsigned_abs()..).find(|it| taken.insert(*it)).map(WriteStamp).expect("endless");
        let mut history = Vec::new();
        for (key, event, stamp, kind, imported, ttl_seconds, reverted_at, delay, restore) in rows {
            let version =
                Version { event_time: EventTime::from_nanos(event.into()).expect("near 1970"), stamp: free(stamp) };
            let imported = imported && matches!(kind, Kind::Put | Kind::Delete);
            let mut after = |delay| free(version.stamp.0.cast_signed() + delay).0.cast_signed();
            let delay = delay.filter(|_| imported || kind == Kind::Put);
            let effective_stamp = delay.map(|delay| if imported { NOT_SERVED } else { after(delay) });
            // A revert restores no event that arrives later.
            let arrival =
                effective_stamp.filter(|_| !imported).map_or(0, |stamp| stamp - version.stamp.0.cast_signed());
            if let Some((kind, delay)) = restore {
                history.push(Row {
                    key,
                    version,
                    kind,
                    imported: false,
                    ttl_seconds,
                    effective_stamp: Some(after(arrival + delay)),
                });
            }
            history.push(Row { key, version, kind, imported, ttl_seconds, effective_stamp });
            if let Some(stamp) = reverted_at {
                let (kind, version) = (Kind::Revert(version.stamp), Version { stamp: free(stamp), ..version });
                history.push(Row { key, version, kind, imported: false, ttl_seconds, effective_stamp: None });
            }
        }
        Just(history).prop_shuffle()
    })
}

fn spines() -> impl Strategy<Value = Vec<SpineRow>> {
    let row = (prop::option::weighted(0.9, 0_u8..4), prop::option::weighted(0.9, instants()));
    prop::collection::vec(row.prop_map(|(key, cut_off)| SpineRow { key, cut_off }), 1..30)
}

fn rules() -> impl Strategy<Value = Rules> {
    (prop::option::of(0_u64..5), any::<bool>(), prop::bool::weighted(0.2)).prop_map(
        |(look_back_seconds, only_written_by_cut_off, ignores_ttl)| Rules {
            look_back_seconds,
            only_written_by_cut_off,
            ignores_ttl,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn join_must_equal_the_oracle(rows in histories(0.3), asked in spines(), rules in rules(), chunk in 1_usize..9) {
        let want: Vec<Option<i64>> = asked.iter().map(|asked| oracle(&rows, *asked, rules)).collect();
        prop_assert_eq!(joined(&rows, &asked, rules, chunk), want);
    }
}

#[test]
fn the_hard_delete_of_a_key_without_a_cut_off_must_not_hide_events_of_another_key() {
    let row = |key, kind, time, stamp| Row {
        key,
        version: Version { event_time: EventTime::from_nanos(time).expect("1970"), stamp: WriteStamp(stamp) },
        kind,
        imported: false,
        ttl_seconds: None,
        effective_stamp: None,
    };
    let asked = [SpineRow { key: Some(0), cut_off: Some(1) }, SpineRow { key: Some(1), cut_off: None }];
    assert_eq!(joined(&[row(0, Kind::Put, 1, 9), row(1, Kind::Reset, 2, 3)], &asked, NO_RULES, 2), [Some(0), None]);
}

/// Imported rows may have the same event time and write time.
#[test]
fn equal_versions_that_differ_must_be_refused_in_any_order_unless_no_row_is_served() {
    let row = |kind, stamp, ttl_seconds| Row {
        key: 1,
        version: Version { event_time: EventTime::from_nanos(0).expect("1970"), stamp: WriteStamp(stamp) },
        kind,
        imported: true,
        ttl_seconds,
        effective_stamp: None,
    };
    let (put, delete, correction) = (row(Kind::Put, 5, None), row(Kind::Delete, 5, None), row(Kind::Put, 6, None));
    let (expired, own) = (row(Kind::Put, 5, Some(1)), Row { imported: false, ..put });
    let spine = spine(vec![spine_batch(&[SpineRow { key: Some(1), cut_off: Some(2_000_000_000) }])]);
    // The number of a row is its feature. `None` stands for a refusal.
    for (rows, expected) in [
        ([(put, 0), (put, 0), (put, 0)], Some(Some(0))),
        ([(put, 0), (put, 0), (put, 1)], None),
        ([(put, 0), (put, 0), (delete, 0)], None),
        ([(put, 0), (expired, 0), (expired, 0)], None),
        ([(put, 0), (put, 1), (correction, 2)], Some(Some(2))),
        ([(put, 0), (put, 0), (own, 2)], None),
        ([(expired, 2), (expired, 2), (own, 2)], Some(Some(2))),
        ([(delete, 0), (delete, 1), (delete, 2)], Some(None)),
        ([(expired, 0), (expired, 1), (delete, 2)], Some(None)),
    ] {
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let apart = order.map(|index| history_batch(&[rows[index].0], rows[index].1));
            let together = [concat_batches(&history_schema(), &apart).expect("batches with one schema")];
            for history in [&apart[..], &together] {
                let found = match join_batches(history, &spine, NO_RULES) {
                    Err(Error::Undecidable(_)) => None,
                    joined => Some(joined.expect("a join").0[0]),
                };
                assert_eq!(found, expected, "{rows:?} in the order {order:?}");
            }
        }
    }
}

/// Each event replaces an earlier one, which is the most work.
#[test]
fn memory_must_not_grow_with_the_history() {
    const END: i64 = 1_000_000;
    let asked: Vec<_> =
        (1..=100).map(|at| SpineRow { key: Some(at % 3), cut_off: Some(i64::from(at) * END / 100) }).collect();
    let peak_bytes = |events: i64| {
        let row = |number: i64| {
            let event_time = EventTime::from_nanos((number * END / events).into()).expect("near 1970");
            let version = Version { event_time, stamp: WriteStamp((events - number).unsigned_abs()) };
            Row {
                key: u8::try_from(number % 3).expect("small"),
                version,
                kind: Kind::Put,
                imported: false,
                ttl_seconds: None,
                effective_stamp: None,
            }
        };
        let rows: Vec<Row> = (0..events).map(row).collect();
        let history: Vec<_> =
            rows.chunks(50).enumerate().map(|(index, rows)| history_batch(rows, index * 50)).collect();
        let (found, peak_bytes) = join_batches(&history, &spine(vec![spine_batch(&asked)]), NO_RULES).expect("a join");
        assert_eq!(found, asked.iter().map(|asked| oracle(&rows, *asked, NO_RULES)).collect::<Vec<_>>());
        peak_bytes
    };
    let (short, long) = (peak_bytes(2_000), peak_bytes(50_000));
    assert!(long < 2 * short, "{short} bytes for 2,000 events, {long} for 50,000");
}

#[test]
fn rows_without_an_operation_must_be_refused() {
    let asked = [SpineRow { key: Some(1), cut_off: Some(0) }];
    let spine = spine(vec![spine_batch(&asked)]);
    let version = Version { event_time: EventTime::from_parts(0, 0).expect("1970"), stamp: WriteStamp(1) };
    let batch = history_batch(
        &[Row { key: 1, version, kind: Kind::Put, imported: false, ttl_seconds: None, effective_stamp: None }],
        0,
    );
    let mut columns = batch.columns().to_vec();
    columns[6] = arrow::array::new_null_array(&DataType::Utf8, 1);
    let batch = RecordBatch::try_new(batch.schema(), columns).expect("columns of one length");
    assert!(matches!(join_batches(&[batch], &spine, NO_RULES), Err(Error::Damaged { .. })));
}
