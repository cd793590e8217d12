//! Anonymizes the values of a sample before they enter a sketch, which would otherwise keep some of them as they are.
//!
//! A value stays only if at least 20 records share it (k-anonymity). Other texts are hidden. Other numbers are replaced
//! by a mean of neighbouring numbers of 20 records (microaggregation), which keeps the shape of the distribution.

use std::collections::{HashMap, HashSet};

use crate::sample::{Cell, Value};

/// The fewest records that share a value which is kept.
const RECORDS_MIN: usize = 20;
/// A mean is of [`RECORDS_MIN`] records, or of all in equal parts if the sample has fewer, but at least this many.
const MEAN_RECORDS_MIN: usize = 3;
/// A bin that has found no mean by this size is given up, which bounds the work.
const BIN_NUMBERS_MAX: usize = 10 * RECORDS_MIN;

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
/// value that have counted, which says how much of the distribution is left.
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
    let (bins, counted) = bins(&numbers);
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
    (counted + texts.len()) as u64
}

/// Divides sorted, distinct pairs of number and record. Some may be left between the bins. Also returns how many pairs count.
fn bins(pairs: &[(f64, u64)]) -> (Vec<Bin>, usize) {
    let records = pairs.iter().map(|(_, record)| record).collect::<HashSet<_>>().len();
    if records < MEAN_RECORDS_MIN {
        return (Vec::new(), 0);
    }
    // No record may decide a mean, however many numbers it has.
    let numbers_per_record = RECORDS_MIN.div_ceil(records);
    let (mut bins, mut counted) = (Vec::new(), 0);
    let (mut numbers, mut taken) = (Vec::new(), HashMap::<u64, usize>::new());
    for equal in pairs.chunk_by(|one, other| one.0 == other.0) {
        let (most, before) = (equal[0].0, numbers.len());
        for (number, record) in equal {
            let taken = taken.entry(*record).or_default();
            *taken += 1;
            numbers.extend((*taken <= numbers_per_record).then_some(*number));
        }
        let bin = match equal.len() >= RECORDS_MIN {
            true => Some(Bin { least: most, most, value: most }),
            false if numbers.len() == before => None,
            false => mean_of(&numbers, pairs).map(|value| Bin { least: numbers[0], most, value }),
        };
        if bin.is_some() || numbers.len() > BIN_NUMBERS_MAX {
            counted += numbers.len().max(equal.len());
            numbers.clear();
            taken = HashMap::new();
        }
        bins.extend(bin);
    }
    (bins, counted + numbers.len())
}

/// The mean of the middle half, which an outlier does not change. `None` if there are too few numbers, or it is one of `all`.
fn mean_of(sorted: &[f64], all: &[(f64, u64)]) -> Option<f64> {
    if sorted.len() < RECORDS_MIN {
        return None;
    }
    let middle = &sorted[sorted.len() / 4..sorted.len() - sorted.len() / 4];
    let mean: f64 = middle.iter().map(|number| number / middle.len() as f64).sum();
    // A mean that differs from a number only by rounding errors would reveal it too.
    let tolerance = (middle[middle.len() - 1] - middle[0]) * 1e-9;
    let is_between = middle[0] < mean && mean < middle[middle.len() - 1];
    let next = all.get(all.partition_point(|(number, _)| *number < mean - tolerance));
    (is_between && next.is_some_and(|(number, _)| *number > mean + tolerance)).then_some(mean)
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
    fn many_close_numbers_of_one_record_leave_no_trace() {
        let others = (0..100_u32).map(|record| (record.into(), Observed::Number(record.into())));
        let person = (0..60).map(|row| (777, Observed::Number(5_000.0 + f64::from(row) * 1e-5)));
        let after = anonymized(others.chain(person), &[]);
        assert!(after.iter().all(|value| matches!(value, Value::Number(number) if *number < 100.0)), "{after:?}");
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
