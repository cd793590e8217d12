//! Mergeable sketches of values, and the distributions that they describe. They are exact while there are few distinct
//! values.

use std::collections::HashMap;

use bytes::Bytes;
use datasketches::frequencies::{ErrorType, FrequentItemsSketch};
use datasketches::hll::{HllSketch, HllType, HllUnion};
use granary_proto::internal::sampled_value::Kind;
use granary_proto::internal::{FeatureSketch, SampledValue, Summary};
use granary_proto::v1::{Distribution, FrequentValue};
use granary_types::FeatureOrdinal;

use crate::Error;
use crate::numbers::{self, key_of, number_of, quantile_keys};
use crate::sample::hash_of;

/// The standard error of a distinct count is 3.3 %.
const HLL_LG_K: u8 = 10;
/// Counts are exact for up to three quarters as many categories.
const FREQUENT_MAP_SIZE: usize = 1_024;
/// The steps between the quantiles of a [`Distribution`], and the number of its frequent values.
const QUANTILE_STEPS: u32 = 40;
const FREQUENT_VALUES_SHOWN: usize = 12;

/// Sketches values, each of which stands for `weight` rows.
pub(crate) fn sketch<'a>(values: impl Iterator<Item = &'a SampledValue>, weight: u64) -> Result<FeatureSketch, Error> {
    let (mut keys, mut distinct) = (Vec::new(), HllSketch::new(HLL_LG_K, HllType::Hll4)?);
    let (mut frequent, mut sketch) = (FrequentItemsSketch::<String>::new(FREQUENT_MAP_SIZE)?, FeatureSketch::default());
    for value in values {
        sketch.sampled_rows += 1;
        hash_of(value).into_iter().for_each(|hash| distinct.update(hash));
        match &value.kind {
            None => sketch.nulls += weight,
            Some(Kind::Unset(_)) => sketch.unset += weight,
            Some(Kind::Integer(number) | Kind::EventHour(number)) => {
                sketch.has_integers = true;
                keys.push((*number, weight));
            }
            Some(Kind::Number(number)) if number.is_finite() => keys.push((key_of(*number), weight)),
            Some(Kind::Text(text)) => frequent.update_with_weight_ref(text.as_str(), weight),
            Some(Kind::Number(_) | Kind::LongText(_)) => sketch.omitted += weight,
            Some(Kind::Key(_) | Kind::Collection(_) | Kind::Vector(_) | Kind::Opaque(_)) => {}
        }
    }
    numbers::set(&mut sketch, keys, &[])?;
    let values = sketch.sampled_rows * weight - sketch.nulls - sketch.unset;
    Ok(FeatureSketch {
        values,
        distinct: if distinct.is_empty() { Bytes::new() } else { distinct.serialize().into() },
        frequent: if frequent.total_weight() == 0 { Bytes::new() } else { frequent.serialize().into() },
        ..sketch
    })
}

/// Merges the sketches of one feature.
pub(crate) fn merge<'a>(sketches: impl Iterator<Item = &'a FeatureSketch>) -> Result<FeatureSketch, Error> {
    let sketches: Vec<_> = sketches.collect();
    if let [only] = sketches[..] {
        return Ok(only.clone());
    }
    let sum = |count: fn(&FeatureSketch) -> u64| sketches.iter().copied().map(count).sum();
    let parts = |part: fn(&FeatureSketch) -> &[u8]| -> Vec<&[u8]> {
        sketches.iter().copied().map(part).filter(|bytes| !bytes.is_empty()).collect()
    };
    let mut all = FeatureSketch {
        values: sum(|sketch| sketch.values),
        nulls: sum(|sketch| sketch.nulls),
        omitted: sum(|sketch| sketch.omitted),
        unset: sum(|sketch| sketch.unset),
        sampled_rows: sum(|sketch| sketch.sampled_rows),
        has_integers: sketches.iter().any(|sketch| sketch.has_integers),
        distinct: merge_distinct(&parts(|sketch| &sketch.distinct))?,
        frequent: merge_frequent(&parts(|sketch| &sketch.frequent))?,
        ..FeatureSketch::default()
    };
    let counted = sketches.iter().flat_map(|sketch| sketch.keys.iter().copied().zip(sketch.counts.iter().copied()));
    numbers::set(&mut all, counted.collect(), &parts(|sketch| &sketch.quantiles))?;
    Ok(all)
}

/// Adds the sketch of the next feature to a summary, which has its sketches by ordinal. A dropped feature gets an empty sketch.
pub(crate) fn add_sketch(summary: &mut Summary, feature: FeatureOrdinal, sketch: FeatureSketch) {
    summary.features.resize_with(usize::from(feature.0), FeatureSketch::default);
    summary.features.push(sketch);
}

fn merge_distinct(parts: &[&[u8]]) -> Result<Bytes, Error> {
    let mut all = HllUnion::new(HLL_LG_K)?;
    for part in parts {
        all.update(&HllSketch::deserialize(part)?);
    }
    Ok(if parts.is_empty() { Bytes::new() } else { all.serialize(HllType::Hll4).into() })
}

fn merge_frequent(parts: &[&[u8]]) -> Result<Bytes, Error> {
    let mut all = FrequentItemsSketch::<String>::new(FREQUENT_MAP_SIZE)?;
    for part in parts {
        all.merge(&FrequentItemsSketch::deserialize(part)?);
    }
    Ok(if parts.is_empty() { Bytes::new() } else { all.serialize().into() })
}

/// Merges the summaries of several periods into one that begins at `start_us`.
pub(crate) fn merge_summaries(start_us: i64, summaries: &[&Summary]) -> Result<Summary, Error> {
    let features = summaries.iter().map(|summary| summary.features.len()).max().unwrap_or(0);
    let feature = |index: usize| merge(summaries.iter().filter_map(|summary| summary.features.get(index)));
    let rules = summaries.iter().map(|summary| summary.violations.len()).max().unwrap_or(0);
    let by_rule = |counts: fn(&Summary) -> &[u64]| {
        (0..rules).map(|rule| summaries.iter().filter_map(|summary| counts(summary).get(rule)).sum()).collect()
    };
    Ok(Summary {
        start_us,
        puts: summaries.iter().map(|summary| summary.puts).sum(),
        deletes: summaries.iter().map(|summary| summary.deletes).sum(),
        features: (0..features).map(feature).collect::<Result<_, _>>()?,
        last_write_us: summaries.iter().map(|summary| summary.last_write_us).max().unwrap_or(0),
        newest_event_us: summaries.iter().filter_map(|summary| summary.newest_event_us).max(),
        violations: by_rule(|summary| &summary.violations),
        unjudged: by_rule(|summary| &summary.unjudged),
    })
}

/// The texts of a sketch.
#[derive(Debug, Default)]
pub(crate) struct Categories {
    /// Each with its share of the values, the most frequent first.
    pub(crate) shares: Vec<(String, f64)>,
    /// Whether there were too many, so that some are missing and the shares may be too low.
    pub(crate) is_estimate: bool,
}

pub(crate) fn categories(sketch: &FeatureSketch) -> Result<Categories, Error> {
    if sketch.frequent.is_empty() {
        return Ok(Categories::default());
    }
    let frequent = FrequentItemsSketch::<String>::deserialize(&sketch.frequent)?;
    let mut rows = frequent.frequent_items(ErrorType::NoFalseNegatives);
    rows.sort_by(|one, other| (other.lower_bound(), one.item()).cmp(&(one.lower_bound(), other.item())));
    let shares = rows.iter().map(|row| (row.item().clone(), row.lower_bound() as f64 / sketch.values as f64)).collect();
    Ok(Categories {
        shares,
        is_estimate: rows.iter().map(|row| row.lower_bound()).sum::<u64>() + sketch.omitted < sketch.values,
    })
}

/// The share of the values of `current` in categories that `reference` lacks, beyond that of the reference's own values whose
/// categories its sketch has not kept. `None` if the reference has no categories.
pub(crate) fn new_category_share(reference: &FeatureSketch, current: &FeatureSketch) -> Result<Option<f64>, Error> {
    let (known, current) = (categories(reference)?.shares, HashMap::<_, _>::from_iter(categories(current)?.shares));
    let lost: f64 = known.iter().map(|(category, share)| share - current.get(category).unwrap_or(&0.0)).sum();
    Ok((!known.is_empty()).then(|| (lost * 1e9).round().max(0.0) / 1e9 + 0.0))
}

/// NaN without rows.
pub(crate) fn null_share(sketch: &FeatureSketch) -> f64 {
    sketch.nulls as f64 / (sketch.nulls + sketch.values) as f64
}

/// Describes a sketch of `rows` rows, or of a sample of them. `None` if no sampled row sets the feature. Unless the feature
/// `is_measured`, its numbers are left out.
pub(crate) fn distribution(
    sketch: &FeatureSketch,
    rows: u64,
    is_measured: bool,
) -> Result<Option<Distribution>, Error> {
    let set = sketch.values + sketch.nulls;
    if set == 0 {
        return Ok(None);
    }
    let that_set = |rows: u64| (u128::from(rows) * u128::from(set)).div_ceil(u128::from(set + sketch.unset)) as u64;
    let ranks: Vec<f64> = (0..=QUANTILE_STEPS).map(|step| f64::from(step) / f64::from(QUANTILE_STEPS)).collect();
    let (keys, categories) =
        (if is_measured { quantile_keys(sketch, &ranks)? } else { Vec::new() }, categories(sketch)?);
    let counted = (sketch.keys.len() + categories.shares.len()) as u64;
    let is_counted = sketch.quantiles.is_empty() && !categories.is_estimate && sketch.omitted == 0 && counted > 0;
    let distinct_values = match (sketch.distinct.is_empty(), is_counted) {
        (true, _) => 0,
        (false, true) => counted,
        (false, false) => HllSketch::deserialize(&sketch.distinct)?.estimate().round() as u64,
    };
    let (is_sample, frequent) = (sketch.sampled_rows < rows, categories.shares.into_iter().take(FREQUENT_VALUES_SHOWN));
    Ok(Some(Distribution {
        rows: that_set(rows),
        sampled_rows: that_set(sketch.sampled_rows),
        null_share: null_share(sketch),
        distinct_values: distinct_values.min(sketch.sampled_rows).min(sketch.values),
        quantiles: keys.iter().map(|key| number_of(sketch, *key)).collect(),
        integer_quantiles: if sketch.has_integers { keys } else { Vec::new() },
        frequent_values: frequent.map(|(value, share)| FrequentValue { value, share }).collect(),
        omitted_values: sketch.omitted.min(rows),
        is_sample,
        is_estimate: is_sample || !(is_counted || sketch.distinct.is_empty()),
    }))
}

#[cfg(test)]
mod tests {
    use granary_types::expectation::Observed;
    use proptest::prelude::*;

    use super::*;
    use crate::numbers::quantiles;
    use crate::sample::sampled;

    /// The distribution of values that were sketched in parts of `part_len`.
    fn merged<'a>(values: impl Iterator<Item = Observed<'a>>, part_len: usize) -> Distribution {
        let values: Vec<_> = values.map(sampled).collect();
        let parts: Vec<_> = values.chunks(part_len).map(|part| sketch(part.iter(), 1).expect("valid")).collect();
        distribution(&merge(parts.iter()).expect("valid"), values.len() as u64, true).expect("valid").expect("rows")
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]

        #[test]
        fn quantiles_are_exact_or_say_that_they_are_not(
            mut numbers in proptest::collection::vec(prop_oneof![any::<i64>(), -3..3_i64], 1..4_000),
            part_len in 50..3_000_usize,
        ) {
            let found = merged(numbers.iter().map(|number| Observed::Integer(*number)), part_len);
            numbers.sort_unstable();
            let distinct = numbers.chunk_by(PartialEq::eq).count();
            prop_assert_eq!(found.is_estimate, distinct > 1_024);
            let error = if found.is_estimate { distinct as u64 / 6 } else { 0 };
            prop_assert!(found.distinct_values.abs_diff(distinct as u64) <= error);
            for (step, quantile) in found.integer_quantiles.iter().enumerate() {
                let index = (step * numbers.len()).div_ceil(40).max(1) - 1;
                let error = if found.is_estimate && step % 40 > 0 { numbers.len() / 40 } else { 0 };
                let near = &numbers[index.saturating_sub(error)..numbers.len().min(index + error + 1)];
                prop_assert!(near.contains(quantile), "step {}", step);
            }
        }
    }

    #[test]
    fn doubles_keep_their_order_and_those_without_one_are_counted() {
        let odd = [f64::MAX, -0.0, f64::NAN, -1e-300, f64::MIN, f64::INFINITY, 0.65, -f64::NAN];
        let found = merged(odd.into_iter().map(Observed::Number).chain([Observed::Null; 2]), 3);
        assert_eq!([0, 16, 20, 32, 40].map(|step| found.quantiles[step]), [f64::MIN, -1e-300, 0.0, 0.65, f64::MAX]);
        assert_eq!((found.omitted_values, found.distinct_values, found.null_share), (3, 7, 0.2));
    }

    #[test]
    fn texts_are_counted_exactly_unless_they_are_too_many() {
        let texts: Vec<String> = (0..3_076).map(|number| number.to_string()).collect();
        let few = merged(["", "rare", ""].into_iter().map(Observed::Text), 2);
        assert_eq!(
            (few.frequent_values[1].value.as_str(), few.frequent_values[1].share, few.is_estimate),
            ("rare", 1.0 / 3.0, false)
        );
        for part_len in [100, 769, 3_076] {
            let many = merged(texts.iter().map(|text| Observed::Text(text)), part_len);
            assert!(many.is_estimate && (2_800..=3_076).contains(&many.distinct_values), "{many:?}");
        }
        assert!(merged(texts[..779].iter().map(|text| Observed::Text(text)), 769).is_estimate);
    }

    #[test]
    fn rare_categories_are_not_new() -> Result<(), Error> {
        let of = |numbers: std::ops::Range<u32>| {
            let values: Vec<_> = numbers.map(|it| sampled(Observed::Text(&it.to_string()))).collect();
            sketch(values.iter(), 1)
        };
        assert_eq!(new_category_share(&of(0..150)?, &of(50..150)?)?, Some(0.0));
        assert_eq!(new_category_share(&of(0..150)?, &of(60..160)?)?, Some(0.1));
        Ok(())
    }

    #[test]
    fn samples_of_different_rates_are_merged_by_their_weights() -> Result<(), Error> {
        let numbers = |first: i64| (first..first + 1_000).map(|number| sampled(Observed::Integer(number)));
        let sparse: Vec<_> = numbers(0).chain(vec![SampledValue::default(); 125]).collect();
        let all = merge([sketch(sparse.iter(), 8)?, sketch(numbers(5_000).collect::<Vec<_>>().iter(), 1)?].iter())?;
        assert_eq!((all.values, null_share(&all)), (9_000, 0.1));
        let [median, high] = quantiles(&all, &[0.5, 0.95])?[..] else { unreachable!("two ranks") };
        assert!((540.0..585.0).contains(&median) && (5_350.0..5_750.0).contains(&high), "{median} {high}");
        assert!(
            distribution(&all, 10_000, true)?
                .is_some_and(|it| it.is_sample && (1_800..=2_125).contains(&it.distinct_values))
        );
        Ok(())
    }
}
