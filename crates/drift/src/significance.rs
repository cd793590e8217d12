//! Fisher's exact test of whether two shares differ by chance.

use crate::Count;

/// `-ln p`, where `p` is an upper bound of the probability that a random split of all rows gives one side so many more matches than
/// the other side. The counts need not be whole.
pub(crate) fn surprise(one: Count, other: Count) -> f64 {
    let (high, low) = if one.share() > other.share() { (one, other) } else { (other, one) };
    let ln_ways = |rows: f64, matches: f64| {
        libm::lgamma(rows + 1.0) - libm::lgamma(matches + 1.0) - libm::lgamma(rows - matches + 1.0)
    };
    let ln_exactly = ln_ways(high.rows, high.matches) + ln_ways(low.rows, low.matches)
        - ln_ways(high.rows + low.rows, high.matches + low.matches);
    // Each further term of the tail is at most this part of the term before.
    let decay = (high.rows - high.matches) * low.matches / ((high.matches + 1.0) * (low.rows - low.matches + 1.0));
    ((1.0 - decay).ln() - ln_exactly).max(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exact values are from SciPy's `fisher_exact` with `alternative="greater"`.
    #[test]
    fn the_probability_is_a_close_upper_bound() {
        for (counts, exact) in [
            ([(20.0, 500.0), (0.0, 500.0)], 7.8567e-07),
            ([(12.0, 300.0), (30.0, 5000.0)], 2.0703e-06),
            ([(600.0, 1000.0), (500.0, 1000.0)], 4.2269e-06),
        ] {
            let [one, other] = counts.map(|(matches, rows)| Count { matches, rows });
            let bound = (-surprise(one, other)).exp();
            assert!((0.999..1.1).contains(&(bound / exact)), "{counts:?}: {bound}");
            assert_eq!(surprise(one, other), surprise(other, one));
        }
    }
}
