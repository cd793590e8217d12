//! Anonymizes the values of a sample before they enter a sketch, which would otherwise keep some of them as they are.
//!
//! A value stays only if at least 20 records share it (k-anonymity). Other texts are hidden. Other numbers are replaced
//! by a mean of their neighbours in the order of size (microaggregation), which keeps the shape of the distribution.

use std::collections::{HashMap, HashSet};

use crate::sample::{Cell, Value};

/// The fewest records that share a value which is kept.
const RECORDS_MIN: usize = 20;
/// A bin that has found no mean by this size is given up, which bounds the work.
const BIN_PAIRS_MAX: usize = 10 * RECORDS_MIN;

/// Texts that earlier samples have shown to be shared by enough records.
pub(crate) type Categories = HashSet<String>;

/// The numbers from `least` to `most` are replaced by `value`.
#[derive(Debug)]
struct Bin {
    least: f64,
    most: f64,
    value: f64,
}

/// Anonymizes a column. `records` has a hash of each row's identifier. Returns the number of distinct pairs of record and
/// value, which says how much of the distribution is left.
pub(crate) fn anonymize(records: &[u64], cells: &mut [Cell], known: &Categories) -> u64 {
    let (mut numbers, mut texts) = (Vec::new(), HashSet::new());
    for (cell, record) in cells.iter().zip(records) {
        match (&cell.value, cell.hash) {
            (Value::Number(number), _) => numbers.push((*number, *record)),
            (Value::Text(_) | Value::Hidden, Some(hash)) => drop(texts.insert((hash, *record))),
            _ => {}
        }
    }
    numbers.sort_unstable_by(|one, other| one.0.total_cmp(&other.0).then(one.1.cmp(&other.1)));
    numbers.dedup();
    let bins = bins(&numbers.iter().map(|(number, _)| *number).collect::<Vec<_>>());
    let mut records_of: HashMap<Option<u64>, usize> = HashMap::new();
    texts.iter().for_each(|(hash, _)| *records_of.entry(Some(*hash)).or_default() += 1);
    for cell in cells {
        match &cell.value {
            Value::Number(number) => cell.value = replacement(&bins, *number).map_or(Value::Hidden, Value::Number),
            Value::Text(text) if records_of[&cell.hash] < RECORDS_MIN && !known.contains(&**text) => {
                cell.value = Value::Hidden
            }
            _ => {}
        }
    }
    (numbers.len() + texts.len()) as u64
}

/// Divides sorted numbers, of which each record has each at most once. Some may be left between the bins.
fn bins(numbers: &[f64]) -> Vec<Bin> {
    let (mut bins, mut start, mut end) = (Vec::new(), 0, 0);
    for equal in numbers.chunk_by(|one, other| one == other) {
        end += equal.len();
        let bin = match equal.len() >= RECORDS_MIN {
            true => Some(Bin { least: equal[0], most: equal[0], value: equal[0] }),
            false => mean_of(&numbers[start..end]).map(|value| Bin { least: numbers[start], most: equal[0], value }),
        };
        if bin.is_some() || end - start > BIN_PAIRS_MAX {
            start = end;
        }
        bins.extend(bin);
    }
    bins
}

/// The mean of the middle half, which an outlier does not change. `None` if there are too few numbers, or it is one of them.
fn mean_of(sorted: &[f64]) -> Option<f64> {
    if sorted.len() < RECORDS_MIN {
        return None;
    }
    let middle = &sorted[sorted.len() / 4..sorted.len() - sorted.len() / 4];
    let mean: f64 = middle.iter().map(|number| number / middle.len() as f64).sum();
    // A mean that differs from a number only by rounding errors would reveal it too.
    let tolerance = (middle[middle.len() - 1] - middle[0]) * 1e-9;
    let is_between = middle[0] < mean && mean < middle[middle.len() - 1];
    (is_between && middle.iter().all(|number| (number - mean).abs() > tolerance)).then_some(mean)
}

/// The value of the number's bin, or of the nearest one.
fn replacement(bins: &[Bin], number: f64) -> Option<f64> {
    let index = bins.partition_point(|bin| bin.most < number);
    let nearest = match (bins[..index].last(), bins.get(index)) {
        (Some(before), Some(after)) if number - before.most < after.least - number => Some(before),
        (before, after) => after.or(before),
    };
    nearest.map(|bin| bin.value)
}

#[cfg(test)]
mod tests {
    use granary_types::expectation::Observed;
    use proptest::prelude::*;

    use super::*;

    fn anonymized<'a>(rows: impl Iterator<Item = (u64, Observed<'a>)>, known: &[&str]) -> Vec<Value> {
        let (records, mut cells): (Vec<_>, Vec<_>) = rows.map(|(record, value)| (record, Cell::of(value))).unzip();
        anonymize(&records, &mut cells, &known.iter().map(|text| (*text).to_owned()).collect());
        cells.into_iter().map(|cell| cell.value).collect()
    }

    proptest! {
        #[test]
        fn no_number_is_left_that_fewer_than_20_records_share(
            rows in proptest::collection::vec((0..60_u64, prop_oneof![0..4, 0..50, -9_999..9_999]), 0..400),
        ) {
            let after = anonymized(rows.iter().map(|(record, value)| (*record, Observed::Number(f64::from(*value) / 10.0))), &[]);
            for (value, (_, original)) in after.iter().zip(&rows) {
                let sharing = |number: f64| -> HashSet<u64> {
                    rows.iter().filter(|row| f64::from(row.1) / 10.0 == number).map(|row| row.0).collect()
                };
                let original = f64::from(*original) / 10.0;
                if sharing(original).len() >= RECORDS_MIN {
                    prop_assert_eq!(value, &Value::Number(original));
                } else if let Value::Number(number) = value {
                    prop_assert!(!(1..RECORDS_MIN).contains(&sharing(*number).len()), "{number}");
                }
            }
        }
    }

    #[test]
    fn many_rows_of_few_records_are_hidden() {
        for value in [Observed::Number(7_654_321.0), Observed::Text("rare")] {
            assert!(anonymized((0..1_000).map(|row| (row % 19, value)), &[]).iter().all(|it| *it == Value::Hidden));
            assert!(anonymized((0..20).map(|row| (row, value)), &[]).iter().all(|it| *it == Cell::of(value).value));
        }
        assert_eq!(anonymized([(1, Observed::Text("DE"))].into_iter(), &["DE"]), [Value::Text("DE".into())]);
    }

    #[test]
    fn an_outlier_leaves_no_trace() {
        let with_last = |last| {
            anonymized(
                (0..40_u32).map(|row| (row.into(), Observed::Number(if row == 39 { last } else { row.into() }))),
                &[],
            )
        };
        assert_eq!(with_last(1e300), with_last(39.0));
    }
}
