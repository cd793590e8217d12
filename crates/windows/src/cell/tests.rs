//! Cells and range aggregates against brute force, and the bytes of a cell.

use granary_types::computed::{Aggregate, Expression, Function, WindowView};
use granary_types::{FeatureGroupId, FeatureType, FeatureValue, Scalar};
use proptest::prelude::*;

use super::*;
use crate::{CellReader, DAY, EventOrder, MINUTE, RangeAggregates, ReadError, SECOND};

const NOW: i64 = 20_000 * DAY + 77 * MINUTE + 123;
/// The lengths and the hops.
const WINDOWS: [(i64, i64); 3] = [(MINUTE, SECOND), (2 * MINUTE, SECOND), (DAY, 60 * MINUTE)];
const FUNCTIONS: [Function; 4] = [Function::Count, Function::Sum, Function::Min, Function::Last(None)];

type Values = Vec<Option<FeatureValue>>;

fn layout() -> Layout {
    let aggregates = WINDOWS.map(|(length, _)| {
        FUNCTIONS.map(|function| Aggregate { function, argument: 0, window_seconds: (length / SECOND) as u32 })
    });
    Layout::of(&WindowView {
        sql: String::new(),
        source: FeatureGroupId(1),
        source_name: String::new(),
        keys: Vec::new(),
        arguments: vec![Expression {
            sql: String::new(),
            variables: Vec::new(),
            kind: FeatureType::Integral,
            collection: None,
        }],
        aggregates: aggregates.concat(),
    })
}

/// The index of an event is its value, its stamp and its record.
fn order(time: i64, index: i64) -> EventOrder {
    EventOrder { time, stamp: index.cast_unsigned(), record: index.cast_unsigned() }
}

/// Adds the events as a shard does, in many entries and generations.
fn cell_of(layout: &Layout, times: &[i64]) -> Vec<u8> {
    let events: Vec<_> = times.iter().copied().zip(0..).collect();
    events.chunks(50.max(times.len() / 10)).zip(0..).fold(Vec::new(), |old, (events, entry)| {
        let mut encoded = Vec::new();
        for &(time, index) in events {
            let mut values = Vec::new();
            layout.encode_values(|_| Some(Scalar::Integral(index)), &mut values);
            Event { order: order(time, index), values: &values }.encode(&mut encoded);
        }
        let mut cell = Cell::decode(layout, &old).expect("a cell");
        cell.advance(entry / 2).and_then(|()| cell.add(&encoded)).and_then(|()| cell.compact(NOW)).expect("events");
        cell.encode()
    })
}

fn read(cell: &Cell<'_>, cut_off: i64) -> Result<Values, ReadError> {
    let mut values = vec![None; cell.layout.outputs.len()];
    CellReader::new(cell.layout, 0..values.len()).read(cell, cut_off, i64::MIN, &mut values).map(|()| values)
}

fn brute_force(times: &[i64], cut_off: i64) -> Values {
    let of_window = |(length, hop): (i64, i64)| {
        let events =
            || times.iter().zip(0..).filter(|(time, _)| ((cut_off - length) / hop * hop..cut_off).contains(*time));
        let values = || events().map(|(_, value)| value);
        [Some(values().map(|_| 1).sum()), Some(values().sum()), values().min(), events().max().map(|(_, value)| value)]
    };
    WINDOWS.into_iter().flat_map(of_window).map(|value| value.map(|it| Scalar::Integral(it).into())).collect()
}

/// Times around now, many of them equal or at the start of a hop.
fn time() -> impl Strategy<Value = i64> {
    (prop_oneof![Just(SECOND), Just(10 * MINUTE)], -200..50_i64, -1..=1_i64)
        .prop_map(|(unit, steps, nanos)| (NOW / unit + steps) * unit + nanos)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_cell_is_exact_from_now_on_and_earlier_exact_or_refuses(
        times in prop::collection::vec(time(), 0..400),
        cut_offs in prop::collection::vec(time(), 30),
    ) {
        let layout = layout();
        let bytes = cell_of(&layout, &times);
        let cell = Cell::decode(&layout, &bytes)?;
        for cut_off in cut_offs.into_iter().chain([NOW]) {
            match read(&cell, cut_off) {
                Err(ReadError::OutOfReach) if cut_off < NOW => {}
                values => prop_assert_eq!(values, Ok(brute_force(&times, cut_off))),
            }
        }
    }

    #[test]
    fn one_reader_of_some_aggregates_is_exact_for_many_cells_and_cut_offs(
        cells in prop::collection::vec((prop::collection::vec(time(), 0..150), time()), 3),
        wanted in prop::sample::subsequence(Vec::from_iter(0..12), 0..12).prop_shuffle(),
    ) {
        let (layout, mut values) = (layout(), vec![None; 12]);
        let mut reader = CellReader::new(&layout, wanted.iter().copied());
        for (times, cut_off) in cells {
            let (bytes, cut_off) = (cell_of(&layout, &times), cut_off.max(NOW));
            reader.read(&Cell::decode(&layout, &bytes)?, cut_off, i64::MIN, &mut values)?;
            for (index, expected) in brute_force(&times, cut_off).into_iter().enumerate() {
                prop_assert_eq!(&values[index], &expected.filter(|_| wanted.contains(&index)));
            }
        }
    }

    #[test]
    fn range_aggregates_are_exact_at_all_cut_offs(
        times in prop::collection::vec(time(), 0..200),
        mut cut_offs in prop::collection::vec(time(), 4..30),
    ) {
        let (layout, entity) = (layout(), 3..cut_offs.len());
        cut_offs.sort_unstable();
        let mut all = RangeAggregates::new(&layout, &cut_offs);
        for (time, index) in times.iter().zip(0..) {
            let mut values = Vec::new();
            layout.encode_values(|_| Some(Scalar::Integral(index)), &mut values);
            all.add(&entity, &(0..i64::MAX), &Event { order: order(*time, index), values: &values })?;
        }
        let columns: Vec<_> = all.finish().iter().map(|aggregate| aggregate.values(entity.clone())).collect();
        for (row, cut_off) in cut_offs[entity].iter().enumerate() {
            let values: Values = columns.iter().map(|column| column[row].clone()).collect();
            prop_assert_eq!(values, brute_force(&times, *cut_off));
        }
    }
}

#[test]
fn a_flood_of_future_events_is_bounded_and_gives_no_wrong_value() {
    let (layout, times) = (layout(), (-100..22_000).map(|seconds| NOW + seconds * SECOND).collect::<Vec<_>>());
    let bytes = cell_of(&layout, &times);
    assert!(bytes.len() < CELL_BYTES_MAX * 5 / 4, "{} bytes", bytes.len());
    let cell = Cell::decode(&layout, &bytes).expect("a cell");
    let results = times.iter().step_by(997).map(|cut_off| (*cut_off, read(&cell, *cut_off)));
    let (exact, refused): (Vec<_>, Vec<_>) = results.partition(|(_, values)| *values != Err(ReadError::OutOfReach));
    assert!(refused.iter().any(|(cut_off, _)| *cut_off > NOW));
    assert!(refused.iter().all(|(cut_off, _)| !(NOW..NOW + 180 * MINUTE).contains(cut_off)));
    exact.into_iter().for_each(|(cut_off, values)| assert_eq!(values, Ok(brute_force(&times, cut_off))));
}

#[test]
fn events_of_the_next_seconds_never_count_early() {
    for (count, expected) in [(4_000, Ok(brute_force(&[], NOW))), (20_000, Err(ReadError::OutOfReach))] {
        let layout = layout();
        let bytes = cell_of(&layout, &(1..count).map(|millis| NOW + millis * 1_000_000).collect::<Vec<_>>());
        let cell = Cell::decode(&layout, &bytes).expect("a cell");
        assert_eq!(read(&cell, cell.present_cut_off(NOW, NOW)), expected);
    }
}

#[test]
fn the_cut_off_of_a_router_whose_clock_is_behind_moves_past_the_tiles() {
    let (layout, times) = (layout(), (1..=500).map(|millis| NOW - millis * 1_000_000).collect::<Vec<_>>());
    let bytes = cell_of(&layout, &times);
    let cell = Cell::decode(&layout, &bytes).expect("a cell");
    let cut_off = cell.present_cut_off(times[300], NOW);
    assert_eq!(read(&cell, times[300]), Err(ReadError::OutOfReach));
    assert!((times[64]..times[63]).contains(&cut_off));
    assert_eq!(read(&cell, cut_off), Ok(brute_force(&times, cut_off)));
}

#[test]
fn a_router_whose_clock_is_behind_counts_an_event_that_was_not_in_the_future_of_its_leader() {
    let (layout, mut values, mut events) = (layout(), Vec::new(), Vec::new());
    layout.encode_values(|_| Some(Scalar::Integral(1)), &mut values);
    for (time, stamp) in [(NOW, NOW), (NOW + SECOND, NOW), (NOW + 2 * MINUTE, NOW + 2 * MINUTE)] {
        Event { order: order(time, stamp), values: &values }.encode(&mut events);
    }
    let mut cell = Cell::decode(&layout, &[]).expect("a cell");
    cell.add(&events).expect("events");
    assert_eq!(cell.present_cut_off(NOW - SECOND, NOW), NOW - 123 + 1_000);
}

/// Replicas compare the hashes of their cells, so other bytes need a new cluster version.
#[test]
fn the_bytes_of_a_cell_do_not_change_and_no_prefix_is_a_cell() {
    let layout = layout();
    let bytes = cell_of(&layout, &(0..200).map(|step| NOW - step * step * step * SECOND / 50).collect::<Vec<_>>());
    assert_eq!((bytes.len(), crate::record_hash(&bytes)), (3_839, 15_042_782_999_242_711_585));
    assert!((1..bytes.len()).all(|len| Cell::decode(&layout, &bytes[..len]).is_err()));
}
