//! The parts of the reference that are comparable with the current rows: periods of the same length, the same hours of the day and
//! of the week, and the same records. One week of temperatures differs from the whole year, and that is no fault.

use std::ops::Range;

use crate::condition::Condition;
use crate::{Count, Row};

const HOUR_US: i64 = 3_600_000_000;
/// The hours of a day and of a week.
const CYCLES: [i64; 2] = [24, 7 * 24];
/// A period is made longer until it has so many rows.
const PERIOD_ROWS_MIN: usize = 30;
/// So many standard errors of a part's difference are put down to chance.
const CHANCE: f64 = 2.0;
/// One in so many periods may have been an incident, and sets no example.
const PERIODS_PER_INCIDENT: usize = 100;

/// The comparable parts, as indexes of the reference's rows.
#[derive(Debug)]
pub(crate) struct Seasons {
    periods: Vec<Range<usize>>,
    subsets: Vec<Vec<usize>>,
}

impl Seasons {
    /// `reference` is sorted by time. `times_us` are those of the current rows, and not empty.
    pub(crate) fn new(reference: &[Row<'_>], mut times_us: Vec<i64>, same_records: Vec<usize>) -> Self {
        times_us.sort_unstable();
        // Without the outer times, because a few late events do not make the period longer.
        let span_us = times_us[times_us.len() * 9 / 10].saturating_sub(times_us[times_us.len() / 10]) / 4 * 5;
        let mut subsets = vec![same_records];
        for hours in CYCLES {
            let (hour_of, mut is_current) =
                (|time_us: i64| time_us.div_euclid(HOUR_US).rem_euclid(hours) as usize, vec![false; hours as usize]);
            times_us.iter().for_each(|time_us| is_current[hour_of(*time_us)] = true);
            subsets.push((0..reference.len()).filter(|index| is_current[hour_of(reference[*index].time_us)]).collect());
        }
        subsets.retain(|rows| rows.len() < reference.len());
        Self { periods: periods(reference, span_us), subsets }
    }

    /// The most by which the share of a part differs from the share of the whole beyond chance, as Cohen's h. `sign` is 1 for a
    /// greater share, and -1 for a smaller share.
    pub(crate) fn variation(&self, matches: &[Option<bool>], sign: f64) -> f64 {
        let running = Count::running(matches.iter().copied());
        let whole = running[matches.len()];
        let periods = self.periods.iter().map(|rows| running[rows.end].without(running[rows.start]));
        let periods: Vec<_> = periods.filter(|period| period.rows > 0.0).collect();
        let real = real_part(&periods, whole.share());
        let of_period = |period: &Count| {
            let shrunk = Count { matches: whole.share() + real * (period.share() - whole.share()), rows: 1.0 };
            beyond_chance(*period, whole, sign).max(sign * (shrunk.angle() - whole.angle()))
        };
        let subsets = self.subsets.iter().map(|rows| Count::of(rows.iter().map(|row| matches[*row])));
        largest(periods.iter().map(of_period)) + largest(subsets.map(|subset| beyond_chance(subset, whole, sign)))
    }

    /// As [`Self::variation`], for the greater share of whichever value stands out in a period. In a calm week some air pressure is
    /// frequent, but in each such week another.
    pub(crate) fn variation_of_any_value(&self, measured: &[f64], sorted: &[f64]) -> f64 {
        largest(self.periods.iter().map(|rows| {
            let period = crate::sorted(measured[rows.clone()].iter().copied());
            let repeated =
                period.chunk_by(PartialEq::eq).filter(|run| run.len() > 2).map(|run| Condition::Equals(run[0]));
            repeated.map(|it| beyond_chance(it.count(&period), it.count(sorted), 1.0)).fold(0.0, f64::max)
        }))
    }
}

/// 0 for a part without rows.
fn beyond_chance(part: Count, whole: Count, sign: f64) -> f64 {
    (sign * (part.angle() - whole.angle()) - CHANCE / part.rows.sqrt()).max(0.0)
}

/// The part of the differences between periods that is no sampling noise, from their overdispersion.
fn real_part(periods: &[Count], share: f64) -> f64 {
    let squares: f64 = periods.iter().map(|period| period.rows * (period.share() - share).powi(2)).sum();
    let dispersion = squares / (periods.len() as f64 * share * (1.0 - share));
    (1.0 - (1.0 + 2.0 * CHANCE / (periods.len() as f64).sqrt()) / dispersion).max(0.0)
}

/// Leaves out incidents.
fn largest(differences: impl Iterator<Item = f64>) -> f64 {
    let all = crate::sorted(differences);
    all.iter().nth_back(all.len() / PERIODS_PER_INCIDENT).copied().unwrap_or(0.0)
}

/// Periods that overlap by half. Rows of the same time stay together.
fn periods(reference: &[Row<'_>], span_us: i64) -> Vec<Range<usize>> {
    let after = |time_us: i64| reference.partition_point(|row| row.time_us <= time_us);
    let (mut periods, mut start) = (Vec::new(), 0);
    while let Some(last_needed) = reference.get(start + PERIOD_ROWS_MIN - 1) {
        let end = after(reference[start].time_us.saturating_add(span_us).max(last_needed.time_us));
        periods.push(start..end);
        if end == reference.len() {
            break;
        }
        start = after(reference[usize::midpoint(start, end)].time_us);
    }
    periods
}
