//! Mergeable sketches of anonymized values, and the distributions that they describe.

use bytes::Bytes;
use datasketches::common::SearchCriteria;
use datasketches::frequencies::{ErrorType, FrequentItemsSketch};
use datasketches::hll::{HllSketch, HllType, HllUnion};
use datasketches::kll::{KllFloat, KllSketch};
use granary_proto::internal::{FeatureSketch, Summary};
use granary_proto::v1::{Distribution, FrequentValue};

use crate::Error;
use crate::sample::{Cell, Value};

/// The error of a rank is at most 1.3 %.
const KLL_K: u16 = 200;
/// The standard error of a distinct count is 3.3 %.
const HLL_LG_K: u8 = 10;
/// Counts are exact for up to three quarters as many categories.
const FREQUENT_MAP_SIZE: usize = 1_024;
/// The steps between the quantiles of a [`Distribution`], and the number of its frequent values.
const QUANTILE_STEPS: u32 = 40;
const FREQUENT_VALUES_SHOWN: usize = 12;

type Quantiles = KllSketch<KllFloat<f64>>;

/// Sketches anonymized cells, each of which stands for `weight` rows. That is a power of two.
pub(crate) fn sketch<'a>(
    cells: impl Iterator<Item = &'a Cell>,
    weight: u64,
    distinct_pairs: u64,
) -> Result<FeatureSketch, Error> {
    let (mut quantiles, mut distinct) = (Quantiles::new(KLL_K)?, HllSketch::new(HLL_LG_K, HllType::Hll4)?);
    let (mut frequent, mut sketch) = (FrequentItemsSketch::<String>::new(FREQUENT_MAP_SIZE)?, FeatureSketch::default());
    for cell in cells {
        sketch.sampled_rows += 1;
        cell.hash.into_iter().for_each(|hash| distinct.update(hash));
        match &cell.value {
            Value::Null => sketch.nulls += weight,
            Value::Number(number) => quantiles.update(KllFloat::<f64>::new(*number)?),
            Value::Text(text) => frequent.update_with_weight_ref(&**text, weight),
            Value::Hidden => {}
        }
    }
    // Doubling the whole sketch is much faster than a weight in each update.
    (0..weight.ilog2()).for_each(|_| quantiles.merge(&quantiles.clone()));
    let values = sketch.sampled_rows * weight - sketch.nulls;
    Ok(FeatureSketch {
        values,
        distinct_pairs: if values > 0 { distinct_pairs } else { 0 },
        quantiles: if quantiles.is_empty() { Bytes::new() } else { quantiles.serialize().into() },
        distinct: if distinct.is_empty() { Bytes::new() } else { distinct.serialize().into() },
        frequent: if frequent.is_empty() { Bytes::new() } else { frequent.serialize().into() },
        ..sketch
    })
}

/// Merges the sketches of one feature.
pub(crate) fn merge<'a>(sketches: impl Iterator<Item = &'a FeatureSketch>) -> Result<FeatureSketch, Error> {
    let sketches: Vec<_> = sketches.collect();
    let sum = |count: fn(&FeatureSketch) -> u64| sketches.iter().copied().map(count).sum();
    let merged = |part: fn(&FeatureSketch) -> &Bytes, merge: fn(&[&Bytes]) -> Result<Vec<u8>, Error>| {
        let parts: Vec<_> = sketches.iter().copied().map(part).filter(|bytes| !bytes.is_empty()).collect();
        match parts[..] {
            [] => Ok(Bytes::new()),
            [only] => Ok(only.clone()),
            _ => merge(&parts).map(Bytes::from),
        }
    };
    Ok(FeatureSketch {
        values: sum(|sketch| sketch.values),
        nulls: sum(|sketch| sketch.nulls),
        sampled_rows: sum(|sketch| sketch.sampled_rows),
        distinct_pairs: mean_pairs(&sketches),
        quantiles: merged(|sketch| &sketch.quantiles, merge_quantiles)?,
        distinct: merged(|sketch| &sketch.distinct, merge_distinct)?,
        frequent: merged(|sketch| &sketch.frequent, merge_frequent)?,
    })
}

/// The harmonic mean, weighted by the values. A sum would be too much, because the parts may have the same pairs.
fn mean_pairs(sketches: &[&FeatureSketch]) -> u64 {
    let values: f64 = sketches.iter().map(|sketch| sketch.values as f64).sum();
    let per_pair: f64 = sketches.iter().map(|sketch| sketch.values as f64 / sketch.distinct_pairs.max(1) as f64).sum();
    if values > 0.0 { (values / per_pair).round() as u64 } else { 0 }
}

fn merge_quantiles(parts: &[&Bytes]) -> Result<Vec<u8>, Error> {
    let mut all = Quantiles::new(KLL_K)?;
    for part in parts {
        all.merge(&Quantiles::deserialize(part)?);
    }
    Ok(all.serialize())
}

fn merge_distinct(parts: &[&Bytes]) -> Result<Vec<u8>, Error> {
    let mut all = HllUnion::new(HLL_LG_K)?;
    for part in parts {
        all.update(&HllSketch::deserialize(part)?);
    }
    Ok(all.serialize(HllType::Hll4))
}

fn merge_frequent(parts: &[&Bytes]) -> Result<Vec<u8>, Error> {
    let mut all = FrequentItemsSketch::<String>::new(FREQUENT_MAP_SIZE)?;
    for part in parts {
        all.merge(&FrequentItemsSketch::deserialize(part)?);
    }
    Ok(all.serialize())
}

/// Merges the summaries of several periods into one that begins at `start_us`.
pub(crate) fn merge_summaries(start_us: i64, summaries: &[&Summary]) -> Result<Summary, Error> {
    let features = summaries.iter().map(|summary| summary.features.len()).max().unwrap_or(0);
    let feature = |index: usize| merge(summaries.iter().filter_map(|summary| summary.features.get(index)));
    let rules = summaries.iter().map(|summary| summary.violations.len()).max().unwrap_or(0);
    let violations = |index: usize| summaries.iter().filter_map(|summary| summary.violations.get(index)).sum();
    Ok(Summary {
        start_us,
        puts: summaries.iter().map(|summary| summary.puts).sum(),
        deletes: summaries.iter().map(|summary| summary.deletes).sum(),
        features: (0..features).map(feature).collect::<Result<_, _>>()?,
        last_write_us: summaries.iter().map(|summary| summary.last_write_us).max().unwrap_or(0),
        newest_event_us: summaries.iter().filter_map(|summary| summary.newest_event_us).max(),
        violations: (0..rules).map(violations).collect(),
    })
}

/// For each rank from 0 to 1, the least number that at least this share of the numbers is not above. Empty without numbers.
pub(crate) fn quantiles(sketch: &FeatureSketch, ranks: &[f64]) -> Result<Vec<f64>, Error> {
    if sketch.quantiles.is_empty() {
        return Ok(Vec::new());
    }
    let quantiles = Quantiles::deserialize(&sketch.quantiles)?.quantiles(ranks, SearchCriteria::Inclusive)?;
    Ok(quantiles.into_iter().flatten().map(KllFloat::into_inner).collect())
}

/// The categories with their shares of the values, the most frequent first.
pub(crate) fn categories(sketch: &FeatureSketch) -> Result<Vec<(String, f64)>, Error> {
    if sketch.frequent.is_empty() {
        return Ok(Vec::new());
    }
    let mut rows =
        FrequentItemsSketch::<String>::deserialize(&sketch.frequent)?.frequent_items(ErrorType::NoFalseNegatives);
    rows.sort_by(|one, other| (other.lower_bound(), one.item()).cmp(&(one.lower_bound(), other.item())));
    Ok(rows.iter().map(|row| (row.item().clone(), row.lower_bound() as f64 / sketch.values as f64)).collect())
}

/// NaN without rows.
pub(crate) fn null_share(sketch: &FeatureSketch) -> f64 {
    sketch.nulls as f64 / (sketch.nulls + sketch.values) as f64
}

/// Describes a sketch of a sample of `rows` rows. `None` if no row was sampled.
pub(crate) fn distribution(sketch: &FeatureSketch, rows: u64) -> Result<Option<Distribution>, Error> {
    if sketch.sampled_rows == 0 {
        return Ok(None);
    }
    let ranks: Vec<f64> = (0..=QUANTILE_STEPS).map(|step| f64::from(step) / f64::from(QUANTILE_STEPS)).collect();
    let frequent = categories(sketch)?.into_iter().take(FREQUENT_VALUES_SHOWN);
    let distinct = if sketch.distinct.is_empty() { 0.0 } else { HllSketch::deserialize(&sketch.distinct)?.estimate() };
    Ok(Some(Distribution {
        rows,
        sampled_rows: sketch.sampled_rows,
        null_share: null_share(sketch),
        distinct_values: (distinct.round() as u64).min(sketch.sampled_rows),
        quantiles: quantiles(sketch, &ranks)?,
        frequent_values: frequent.map(|(value, share)| FrequentValue { value, share }).collect(),
    }))
}

#[cfg(test)]
mod tests {
    use granary_types::expectation::Observed;

    use super::*;

    #[test]
    fn samples_of_different_rates_are_merged_by_their_weights() -> Result<(), Error> {
        let numbers = |first: u32| (first..first + 1_000).map(|number| Cell::of(Observed::Number(number.into())));
        let sparse: Vec<_> = numbers(0).chain(vec![Cell::of(Observed::Null); 125]).collect();
        let all = merge(
            [sketch(sparse.iter(), 8, 1_000)?, sketch(numbers(5_000).collect::<Vec<_>>().iter(), 1, 900)?].iter(),
        )?;
        assert_eq!((all.values, null_share(&all), all.distinct_pairs), (9_000, 0.1, 988));
        let [median, high] = quantiles(&all, &[0.5, 0.95])?[..] else { unreachable!("two ranks") };
        assert!((540.0..585.0).contains(&median) && (5_350.0..5_750.0).contains(&high), "{median} {high}");
        assert!(distribution(&all, 0)?.is_some_and(|it| (1_800..=2_125).contains(&it.distinct_values)));
        Ok(())
    }
}
