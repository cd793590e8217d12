//! Finds when a change began and ended, by maximum likelihood, and who wrote the changed rows.

use std::collections::BTreeMap;

use crate::Count;

/// Rows at an end count as unchanged if that raises the log-likelihood by so much.
const GAIN_MIN: f64 = 5.0;
/// A principal is named if it wrote this part of the changed rows of the first principal.
const PRINCIPAL_SHARE_MIN: f64 = 0.2;
const PRINCIPALS_MAX: usize = 5;

/// The interval in which the share of a condition was unusual.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Interval {
    pub(crate) first_us: i64,
    /// `None` if the change lasts until the last row.
    pub(crate) last_us: Option<i64>,
    /// Whether the interval has all rows.
    pub(crate) is_whole: bool,
    pub(crate) share: f64,
}

/// `rows` are times, each with whether the condition holds, and not empty. `sign` is 1 if the share has risen, and otherwise -1.
pub(crate) fn interval(mut rows: Vec<(i64, bool)>, reference: Count, sign: f64) -> Interval {
    rows.sort_unstable();
    let (running, usual) =
        (Count::running(rows.iter().map(|row| Some(row.1))), (reference.matches + 0.5) / (reference.rows + 1.0));
    let score = |start: usize, end: usize| {
        let count = running[end].without(running[start]);
        let term = |share: f64, usual: f64| if share > 0.0 { share * (share / usual).ln() } else { 0.0 };
        let divergence = term(count.share(), usual) + term(1.0 - count.share(), 1.0 - usual);
        if sign * (count.share() - usual) > 0.0 { count.rows * divergence } else { 0.0 }
    };
    let best = |candidates: std::ops::Range<usize>, whole: usize, score: &dyn Fn(usize) -> f64| {
        let scores = candidates.filter(|index| rows[index - 1].0 < rows[*index].0).map(|index| (index, score(index)));
        scores.fold((whole, score(whole) + GAIN_MIN), |best, next| if next.1 > best.1 { next } else { best }).0
    };
    let (mut start, mut end) = (0, rows.len());
    for _ in 0..2 {
        start = best(1..end, 0, &|start| score(start, end));
        end = best(start + 1..rows.len(), rows.len(), &|end| score(start, end));
    }
    Interval {
        first_us: rows[start].0,
        last_us: (end < rows.len()).then(|| rows[end - 1].0),
        is_whole: end - start == rows.len(),
        share: running[end].without(running[start]).share(),
    }
}

/// The principals whose rows differ from the reference in the direction of `sign`, the one with the most such rows first.
pub(crate) fn principals<'a>(rows: impl Iterator<Item = (&'a str, bool)>, reference: Count, sign: f64) -> Vec<String> {
    let mut excess = BTreeMap::<&str, f64>::new();
    for (principal, matches) in rows {
        *excess.entry(principal).or_default() += sign * (f64::from(matches) - reference.share());
    }
    let most = excess.values().copied().fold(0.0, f64::max);
    let mut named: Vec<_> =
        excess.into_iter().filter(|(name, rows)| !name.is_empty() && *rows > PRINCIPAL_SHARE_MIN * most).collect();
    named.sort_by(|one, other| other.1.total_cmp(&one.1));
    named.into_iter().take(PRINCIPALS_MAX).map(|(name, _)| name.to_owned()).collect()
}
