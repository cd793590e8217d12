//! Drift: how a distribution differs from that of a training set, and from which size on that counts.
//!
//! A threshold is the usual one, or more if periods of the same length differed by more within the training set. What
//! chance alone adds at the sizes of the two samples comes on top of it.

use std::collections::BTreeSet;

use granary_proto::internal::{FeatureSketch, Variation};
use granary_proto::v1::{Drift, DriftMeasure};

use crate::Error;
use crate::numbers::quantiles;
use crate::sketch::{categories, null_share};

/// Fewer rows are not compared, nor are the values if fewer of them are independent than the second number.
pub(crate) const SIZE_MIN: usize = 100;
const INDEPENDENT_VALUES_MIN: f64 = 20.0;
/// A distribution of numbers is represented by this many points of equal share.
const POINTS: usize = 200;
/// PSI has up to ten bins of numbers, each of at least this many values.
const BIN_SIZE_MIN: f64 = 80.0;
/// PSI has a bin for each of the most frequent categories of either side that is expected this often, and one for all others.
const CATEGORY_SIZE_MIN: f64 = 10.0;
const CATEGORIES_MAX: usize = 20;
/// The share of an empty bin, whose logarithm would be infinite.
const SHARE_MIN: f64 = 0.005;
/// A bin counts as if it had at least this many values, so that a few more or less in a small sample are no drift.
const BIN_VALUES_MIN: f64 = 2.0;
/// The least thresholds. A normal distribution that moves by half a standard deviation has a PSI of 0.24.
const PSI_USUAL: f64 = 0.2;
const DISTANCE_USUAL: f64 = 0.5;
const NULL_INCREASE_USUAL: f64 = 0.05;
/// A period may differ by this much more than any period of the training set did.
const VARIATION_MARGIN: f64 = 1.25;
/// Chance does not make the scales of two samples differ by a larger factor.
const SCALE_RATIO_MAX: f64 = 10.0;
/// The standard normal quantile that chance exceeds once in 10,000 times.
const Z: f64 = 3.72;

/// A distribution, decoded for comparisons.
#[derive(Debug)]
pub(crate) struct Shape {
    sampled_rows: f64,
    null_share: f64,
    /// The number of independent values: a record that repeats its value counts once.
    size: f64,
    /// Ascending; empty unless the values are numbers.
    points: Vec<f64>,
    categories: Vec<(String, f64)>,
}

/// A difference between two samples, and how large it is on average and at most if both have the same distribution.
#[derive(Debug, Clone, Copy)]
struct Difference {
    value: f64,
    chance_mean: f64,
    chance_max: f64,
}

impl Shape {
    pub(crate) fn of(sketch: &FeatureSketch) -> Result<Self, Error> {
        let ranks: Vec<f64> = (0..POINTS).map(|point| (point as f64 + 0.5) / POINTS as f64).collect();
        let (sampled_rows, null_share) = (sketch.sampled_rows as f64, null_share(sketch));
        let size = (sampled_rows * (1.0 - null_share)).round().min(sketch.distinct_pairs as f64);
        Ok(Self {
            sampled_rows,
            null_share,
            size,
            points: quantiles(sketch, &ranks)?,
            categories: categories(sketch)?.shares,
        })
    }

    /// Compares `current` with this baseline, whose periods of the same length have differed by `usual`.
    pub(crate) fn drift(&self, current: &Self, usual: &Variation) -> Option<Drift> {
        let measure = |difference: Difference, least: f64, usual: f64| DriftMeasure {
            value: difference.value,
            threshold: least.max(VARIATION_MARGIN * usual) + difference.chance_max,
        };
        let null_increase = Some(measure(self.null_increase(current)?, NULL_INCREASE_USUAL, usual.null_increase));
        let psi = self.psi(current).map(|psi| measure(psi, PSI_USUAL, usual.psi));
        let distance = self.distance(current).map(|distance| measure(distance, DISTANCE_USUAL, usual.distance));
        let drifted = [psi, distance, null_increase].iter().flatten().any(|measure| measure.value > measure.threshold);
        Some(Drift { drifted, psi, distance, null_increase })
    }

    /// Raises `variation` to what `part` of this baseline differs by beyond chance.
    pub(crate) fn add_variation(&self, part: &Self, variation: &mut Variation) {
        let beyond_chance = |difference: Option<Difference>| difference.map_or(0.0, |it| it.value - it.chance_mean);
        variation.psi = variation.psi.max(beyond_chance(self.psi(part)));
        variation.distance = variation.distance.max(beyond_chance(self.distance(part)));
        variation.null_increase = variation.null_increase.max(beyond_chance(self.null_increase(part)));
    }

    /// The share of the values of `current` in categories that this baseline lacks, beyond that of its own values whose
    /// categories it has not kept.
    /// `None` if it has no categories.
    pub(crate) fn new_category_share(&self, current: &Self) -> Option<f64> {
        let lost: f64 = self.categories.iter().map(|(category, share)| share - current.share_of(category)).sum();
        (!self.categories.is_empty()).then(|| (lost * 1e9).round().max(0.0) / 1e9 + 0.0)
    }

    fn share_of(&self, category: &str) -> f64 {
        self.categories.iter().find(|(other, _)| other == category).map_or(0.0, |(_, share)| *share)
    }

    /// `1/n + 1/m` of the values; `None` if one side has too few.
    fn variance(&self, other: &Self) -> Option<f64> {
        (self.size.min(other.size) >= INDEPENDENT_VALUES_MIN).then(|| 1.0 / self.size + 1.0 / other.size)
    }

    fn null_increase(&self, current: &Self) -> Option<Difference> {
        let pooled = f64::midpoint(self.null_share, current.null_share);
        let deviation = (pooled * (1.0 - pooled) * (1.0 / self.sampled_rows + 1.0 / current.sampled_rows)).sqrt();
        let value = current.null_share - self.null_share;
        let is_enough = self.sampled_rows.min(current.sampled_rows) >= SIZE_MIN as f64;
        is_enough.then_some(Difference { value, chance_mean: deviation, chance_max: Z * deviation })
    }

    fn psi(&self, current: &Self) -> Option<Difference> {
        let (variance, size) = (self.variance(current)?, self.size.min(current.size));
        let mut shares: Vec<(f64, f64)> = if self.points.is_empty() {
            let frequent = [self, current].into_iter().flat_map(|side| side.categories.iter().take(CATEGORIES_MAX));
            let frequent = frequent.filter(|(_, share)| share * size >= CATEGORY_SIZE_MIN);
            let categories: BTreeSet<&String> = frequent.map(|(category, _)| category).collect();
            categories.into_iter().map(|category| (self.share_of(category), current.share_of(category))).collect()
        } else if current.points.is_empty() {
            return None;
        } else {
            let edges = self.edges(((size / BIN_SIZE_MIN) as usize).clamp(2, 10));
            self.bin_shares(&edges).zip(current.bin_shares(&edges)).collect()
        };
        let freedom = shares.len() as f64;
        shares.push(shares.iter().fold((1.0, 1.0), |rest, bin| (rest.0 - bin.0, rest.1 - bin.1)));
        let term = |(one, other): (f64, f64)| (other - one) * (other / one).ln();
        let least = SHARE_MIN.max(BIN_VALUES_MIN / size);
        let value = shares.iter().map(|(one, other)| term((one.max(least), other.max(least)))).sum();
        // By chance, PSI is the variance times chi-squared, whose quantile is approximated as by Wilson and Hilferty.
        let spread = 2.0 / (9.0 * freedom);
        let chance_max = variance * freedom * (1.0 - spread + Z * spread.sqrt()).powi(3);
        (freedom > 0.0).then_some(Difference { value, chance_mean: variance * freedom, chance_max })
    }

    /// The upper edges of all but the last of up to `bins` bins of equal share. They lie between the values, so that a
    /// frequent value cannot change its bin by a rounding error.
    fn edges(&self, bins: usize) -> Vec<f64> {
        let gaps: Vec<usize> = (1..POINTS).filter(|next| self.points[next - 1] < self.points[*next]).collect();
        if gaps.is_empty() {
            return vec![self.points[0].next_down(), self.points[0]];
        }
        let nearest = (1..bins).filter_map(|bin| gaps.iter().min_by_key(|gap| gap.abs_diff(bin * POINTS / bins)));
        let mut edges: Vec<f64> = nearest.map(|gap| f64::midpoint(self.points[gap - 1], self.points[*gap])).collect();
        edges.dedup();
        edges
    }

    fn bin_shares(&self, edges: &[f64]) -> impl Iterator<Item = f64> {
        let up_to = |edge: &f64| self.points.partition_point(|point| point <= edge) as f64 / POINTS as f64;
        edges.iter().map(up_to).scan(0.0, |below, share| Some(share - std::mem::replace(below, share)))
    }

    fn distance(&self, current: &Self) -> Option<Difference> {
        let (deviation, inner) = (self.variance(current)?.sqrt(), POINTS / 20..POINTS - POINTS / 20);
        let (ours, theirs) = (self.points.get(inner.clone())?, current.points.get(inner)?);
        // The inner 90 % of a normal distribution span this many standard deviations.
        let [scale, their_scale] = [ours, theirs].map(|points| (points[points.len() - 1] - points[0]) / 3.29);
        // With a long tail, a small sample may have a much smaller scale by chance. The larger one is then the better estimate.
        let deviation = deviation * (their_scale / scale).clamp(1.0, SCALE_RATIO_MAX);
        let mean: f64 = ours.iter().zip(theirs).map(|(one, other)| (one - other).abs() / ours.len() as f64).sum();
        let value = (mean / scale).min(f64::MAX);
        (scale > 0.0 && scale.is_finite()).then_some(Difference {
            value,
            chance_mean: deviation,
            chance_max: Z * deviation,
        })
    }
}

/// The variation of the longest period that is not longer than `period_us`, or of the shortest one.
pub(crate) fn variation_for(variations: &[Variation], period_us: i64) -> Variation {
    let fitting = variations.iter().find(|variation| variation.period_us <= period_us);
    fitting.or(variations.last()).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use granary_types::expectation::Observed;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};
    use rand_distr::StandardNormal;

    use super::*;
    use crate::sample::{distinct_pairs, sampled};
    use crate::sketch::sketch;

    type Source = fn(&mut StdRng) -> Observed<'static>;

    fn normal(random: &mut StdRng) -> f64 {
        random.sample(StandardNormal)
    }

    fn drift(random: &mut StdRng, sides: [(Source, u64); 2]) -> Option<Drift> {
        let [baseline, current] = shapes(random, sides, u64::MAX);
        baseline.drift(&current, &Variation::default())
    }

    /// The rows belong to the records in turn.
    fn shapes(random: &mut StdRng, sides: [(Source, u64); 2], records: u64) -> [Shape; 2] {
        sides.map(|(source, size)| {
            let values: Vec<_> = (0..size).map(|_| sampled(source(random))).collect();
            let pairs = distinct_pairs((0..size).map(|row| row % records).zip(&values));
            Shape::of(&sketch(values.iter(), 1, pairs).expect("valid")).expect("valid")
        })
    }

    static NAMES: std::sync::LazyLock<Vec<String>> =
        std::sync::LazyLock::new(|| (0..150).map(|n| n.to_string()).collect());
    const MANY_NAMES: Source = |random| Observed::Text(&NAMES[random.random_range(0..NAMES.len())]);
    const NORMAL: Source = |random| Observed::Number(normal(random));
    const CITIES: Source =
        |random| Observed::Text(["a", "b", "c", "d", "e", "f"][(normal(random).abs() * 1.5).min(5.0) as usize]);

    #[test]
    fn samples_of_one_distribution_do_not_drift() {
        let sources: [Source; 9] = [
            MANY_NAMES,
            NORMAL,
            CITIES,
            |random| Observed::Number((2.0 * normal(random)).exp()),
            |random| Observed::Number(normal(random).exp().floor()),
            |random| Observed::Number(random.random_bool(0.1).into()),
            |random| Observed::Number(if random.random_bool(0.9) { 0.0 } else { normal(random).exp() }),
            |random| if random.random_bool(0.3) { Observed::Null } else { NORMAL(random) },
            |_| Observed::Number(5.0),
        ];
        let mut random = StdRng::seed_from_u64(1);
        for (index, source) in sources.into_iter().enumerate() {
            for sizes in [[100, 100], [150, 2_000], [3_000, 130], [400, 900]] {
                let all = (0..50).map(|_| drift(&mut random, sizes.map(|size| (source, size))).expect("enough rows"));
                let alarms: Vec<_> = all.filter(|drift| drift.drifted).collect();
                assert!(alarms.is_empty(), "source {index}, sizes {sizes:?}: {alarms:?}");
            }
        }
    }

    #[test]
    fn a_feature_of_few_records_that_is_stuck_has_drifted() {
        let mut random = StdRng::seed_from_u64(3);
        let mut has_drifted = |before: Source, after: Source| {
            let [baseline, current] = shapes(&mut random, [(before, 3_000), (after, 2_500)], 50);
            baseline.drift(&current, &Variation::default()).is_some_and(|drift| drift.drifted)
        };
        assert!(has_drifted(NORMAL, |_| Observed::Number(9.0)) && has_drifted(CITIES, |_| Observed::Text("broken")));
        assert!((0..10).all(|_| !has_drifted(NORMAL, NORMAL) && !has_drifted(CITIES, CITIES)));
    }

    #[test]
    fn rare_categories_are_not_new() {
        let mut random = StdRng::seed_from_u64(4);
        for size in [2_000, 2_500, 3_000, 4_000] {
            let [baseline, current] = shapes(&mut random, [(MANY_NAMES, size), (MANY_NAMES, 8_000)], u64::MAX);
            let share = baseline.new_category_share(&current);
            assert!(share.is_some_and(|share| share < 0.02), "{size}: {share:?}");
        }
    }

    #[test]
    fn changes_are_found() {
        let with_outlier: Source =
            |random| if random.random_bool(0.002) { Observed::Number(1e12) } else { NORMAL(random) };
        let changes: [(Source, Source); 8] = [
            (MANY_NAMES, |_| Observed::Text("unknown")),
            (NORMAL, |random| Observed::Number(normal(random) + 0.7)),
            (with_outlier, |random| Observed::Number(normal(random) + 0.7)),
            (NORMAL, |random| Observed::Number(2.0 * normal(random))),
            (NORMAL, |_| Observed::Number(0.0)),
            (NORMAL, |random| if random.random_bool(0.15) { Observed::Null } else { NORMAL(random) }),
            (CITIES, |random| if random.random_bool(0.2) { Observed::Text("new") } else { CITIES(random) }),
            (|_| Observed::Number(5.0), |_| Observed::Number(4.0)),
        ];
        let mut random = StdRng::seed_from_u64(2);
        for (index, (before, after)) in changes.into_iter().enumerate() {
            let drift = drift(&mut random, [(before, 2_000), (after, 2_000)]);
            assert!(drift.is_some_and(|drift| drift.drifted), "change {index}: {drift:?}");
        }
        assert_eq!(drift(&mut random, [(NORMAL, 2_000), (NORMAL, 99)]), None);
    }
}
