//! What a verdict says, and rows that are not independent.

use granary_drift::{Change, Detector, Row, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

fn change(reference: &[(Row<'_>, i64)], current: &[(Row<'_>, i64)], starts_us: &[i64]) -> Option<Change> {
    let [earlier, later]: [(Vec<_>, Vec<_>); 2] =
        [reference, current].map(|all| all.iter().map(|it| (it.0, Value::Integer(it.1))).unzip());
    Detector::new(&earlier.0, &later.0, starts_us).expect("enough rows").judge(&earlier.1, &later.1).change
}

/// One row in each second, by two writers in turn.
fn written(rows: i64, value: impl Fn(i64) -> i64) -> Vec<(Row<'static>, i64)> {
    let row = |it: i64| Row {
        record: it as u64,
        seen_us: it * 1_000_000,
        principal: ["etl", "app"][it as usize % 2],
        ..Row::default()
    };
    (0..rows).map(|it| (row(it), value(it))).collect()
}

#[test]
fn the_sentence_has_the_change_its_time_and_its_writer() {
    let current = written(5_000, |it| if (3_600..4_000).contains(&it) && it % 4 == 0 { -9_999 } else { it % 50 });
    assert_eq!(
        change(&written(5_000, |it| it % 50), &current, &[0]).expect("drift").sentence,
        "2.0% of the values are -9999 (baseline: 0%), and 25% from 1970-01-01T01:00:00Z to 1970-01-01T01:06:36Z, written by etl"
    );
}

#[test]
fn earlier_rows_do_not_dilute_a_new_fault() {
    let (reference, current) =
        (written(9_000, |it| (it % 25 == 0).into()), written(9_000, |it| (it % 25 == 0 && it < 8_000).into()));
    assert_eq!(change(&reference, &current, &[0]), None);
    assert_eq!(change(&reference, &current, &[0, 8_000_000_000]).expect("drift").since_us, 7_976_000_000);
}

#[test]
fn periods_that_were_sampled_at_different_rates_keep_their_weights() {
    let mut current = written(2_000, |it| (it < 1_000).into());
    for (row, value) in &mut current {
        row.level = if *value == 1 { 0 } else { 3 };
        row.level_max = row.level + row.record.trailing_zeros();
    }
    assert_eq!(change(&written(2_000, |it| (it % 9 == 0).into()), &current, &[0]), None);
}

#[test]
fn many_rows_of_few_records_count_as_few() {
    let mut random = StdRng::seed_from_u64(1);
    let mut of_records = |records: usize, rows: usize| -> Vec<_> {
        let values: Vec<(u64, i64)> = (0..records).map(|_| (random.random(), random.random_range(0..10))).collect();
        values
            .iter()
            .cycle()
            .zip(0..rows as i64)
            .map(|(it, version)| (Row { record: it.0, version, ..Row::default() }, it.1))
            .collect()
    };
    for _ in 0..100 {
        assert_eq!(change(&of_records(2_000, 2_000), &of_records(20, 2_000), &[0]), None);
        assert_eq!(change(&of_records(50, 2_000), &of_records(50, 2_000), &[0]), None);
    }
    let stuck: Vec<_> = of_records(20, 2_000).into_iter().map(|(row, _)| (row, 3)).collect();
    assert!(change(&of_records(50, 2_000), &stuck, &[0]).is_some());
}
