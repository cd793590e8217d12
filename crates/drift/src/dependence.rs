//! Effective sample sizes. A thousand rows of ten customers say no more about the customers' cities than ten rows do.
//!
//! In a model with a random effect for each record, the variance of a difference of shares is proportional to
//! `(1 - ρ)(1/m + 1/n) + ρ Σ (v - w)²`. There `v` and `w` are a record's shares of the `m` and `n` rows of the two samples, and `ρ`
//! is the correlation between the rows of a record. So records that both samples have equally often cost no power.

use crate::Row;

/// The correlation is estimated from the reference if that has so many pairs of rows of one record.
const PAIRS_MIN: usize = 20;

/// How the rows of the reference and of the current sample repeat records and events.
#[derive(Debug)]
pub(crate) struct Dependence {
    /// For each side, by how many times its variance grows if the rows of a record are all equal.
    by_records: [f64; 2],
    /// The same for the current rows that are copies of one event.
    by_events: f64,
    /// For each side, the indexes of pairs of rows that have the same record and are far apart in time.
    pairs: [Vec<[usize; 2]>; 2],
    /// The indexes of the rows of the reference whose records are in the current sample.
    pub(crate) same_records: Vec<usize>,
}

impl Dependence {
    /// `window` has the indexes of the `current` rows that count.
    pub(crate) fn new(reference: &[Row<'_>], current: &[Row<'_>], window: &[usize]) -> Self {
        let sizes = [reference.len(), window.len()].map(|rows| rows as f64);
        let mut all: Vec<_> =
            reference.iter().enumerate().map(|(index, row)| (row.record, 0, row.version, index)).collect();
        all.extend(window.iter().map(|index| (current[*index].record, 1, current[*index].version, *index)));
        all.sort_unstable();
        let mut found =
            Self { by_records: [0.0; 2], by_events: 0.0, pairs: Default::default(), same_records: Vec::new() };
        let (mut excess, mut concentrations) = (-1.0 / sizes[0] - 1.0 / sizes[1], [0.0; 2]);
        let ordered_pairs = |rows: usize| (rows * rows.saturating_sub(1)) as f64;
        for rows in all.chunk_by(|one, other| one.0 == other.0) {
            let (earlier, later) = rows.split_at(rows.partition_point(|row| row.1 == 0));
            excess += (earlier.len() as f64 / sizes[0] - later.len() as f64 / sizes[1]).powi(2);
            for (side, rows) in [earlier, later].into_iter().enumerate() {
                concentrations[side] += ordered_pairs(rows.len()) / sizes[side].powi(2);
                let pairs = rows.iter().zip(&rows[rows.len().div_ceil(2)..]);
                found.pairs[side].extend(pairs.map(|(one, other)| [one.3, other.3]));
            }
            found.by_events +=
                later.chunk_by(|one, other| one.2 == other.2).map(|it| ordered_pairs(it.len())).sum::<f64>() / sizes[1];
            found.same_records.extend(earlier.iter().map(|row| row.3).filter(|_| !later.is_empty()));
        }
        // Without shared records, each side has the excess of its own concentration.
        let remaining = (excess / (concentrations[0] + concentrations[1]).max(f64::MIN_POSITIVE)).clamp(0.0, 1.0);
        found.by_records = [0, 1].map(|side| remaining * concentrations[side] * sizes[side]);
        found
    }

    /// The effective size of each side, as a part of its rows. `classes` has a class for each row of each side, or NaN.
    pub(crate) fn size_factors(&self, classes: impl Fn(usize, usize) -> f64) -> [f64; 2] {
        let side = usize::from(self.pairs[0].len() < PAIRS_MIN);
        let pairs = self.pairs[side].iter().map(|pair| pair.map(|index| classes(side, index)));
        let correlation = agreement(pairs.filter(|pair| !(pair[0] + pair[1]).is_nan()).collect());
        [correlation * self.by_records[0], self.by_events.max(correlation * self.by_records[1])]
            .map(|more| 1.0 / (1.0 + more))
    }
}

/// Cohen's kappa: 0 if the rows of a pair are equal no more often than any two rows, and 1 if they always are.
fn agreement(pairs: Vec<[f64; 2]>) -> f64 {
    let observed = pairs.iter().filter(|[one, other]| one == other).count() as f64 / pairs.len() as f64;
    let mut all = pairs.into_flattened();
    all.sort_unstable_by(f64::total_cmp);
    let by_chance: f64 = all.chunk_by(PartialEq::eq).map(|run| (run.len() as f64 / all.len() as f64).powi(2)).sum();
    if all.is_empty() || by_chance == 1.0 { 1.0 } else { ((observed - by_chance) / (1.0 - by_chance)).max(0.0) }
}
