//! Drift detection: compares a sample of rows with a reference sample, and says in a sentence what has changed
//! (`docs/internals/adr/0056-drift.md`). Does no I/O.
//!
//! Every check compares the share of the rows that meet a condition, such as "is null", "is -9999" or "is above 120".
//! A difference counts as drift only if the difference is all of these:
//!
//! * more than chance explains (`significance`), also if rows repeat their records (`dependence`)
//! * large enough to matter (`condition`)
//! * more than comparable parts of the reference differ from the whole (`seasons`)
//!
//! `value` says what is measured of a value, `onset` finds when a change began, and `sentence` puts it into words.

mod condition;
mod dependence;
mod detector;
mod onset;
mod seasons;
mod sentence;
mod significance;
mod value;

pub use detector::{Change, Detector, ROWS_MIN, Verdict};
pub use sentence::percent;
pub use value::{Value, character_classes};

/// A sampled row without its values. Times are microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Row<'a> {
    /// A hash of the record identifier.
    pub record: u64,
    /// Rows of a record that have the same version are copies of one event.
    pub version: i64,
    /// The time that seasons go by: the event time of a written row, the cut-off of a label, or the time of a read.
    pub time_us: i64,
    /// When the row was written or read.
    pub seen_us: i64,
    /// Who wrote the row; empty if that is not known.
    pub principal: &'a str,
    /// One in 2^`level` of the rows of its period is in the sample.
    pub level: u32,
    /// The highest level at which the row would still be in the sample.
    pub level_max: u32,
}

/// How many rows of some meet a condition.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
struct Count {
    matches: f64,
    rows: f64,
}

impl Count {
    /// Leaves out the rows to which the condition does not apply.
    fn of(rows: impl IntoIterator<Item = Option<bool>>) -> Self {
        rows.into_iter().fold(Self::default(), |count, row| count.with(row, 1.0))
    }

    fn with(self, row: Option<bool>, weight: f64) -> Self {
        row.map_or(self, |matches| Self {
            matches: self.matches + weight * f64::from(matches),
            rows: self.rows + weight,
        })
    }

    fn without(self, part: Self) -> Self {
        Self { matches: self.matches - part.matches, rows: self.rows - part.rows }
    }

    /// The same share of fewer rows.
    fn scaled(self, factor: f64) -> Self {
        Self { matches: self.matches * factor, rows: self.rows * factor }
    }

    fn share(self) -> f64 {
        self.matches / self.rows
    }

    /// The share after the arcsine transformation, from 0 to π. Its standard error is `1 / √rows` for any share, and the difference
    /// of two angles is the effect size known as Cohen's h.
    fn angle(self) -> f64 {
        2.0 * self.share().sqrt().asin()
    }

    /// The count before each row, and then the count of all rows.
    fn running(rows: impl IntoIterator<Item = Option<bool>>) -> Vec<Self> {
        let mut counts = vec![Self::default()];
        rows.into_iter().for_each(|row| counts.push(counts[counts.len() - 1].with(row, 1.0)));
        counts
    }
}

/// Without NaN.
fn sorted(measured: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = measured.filter(|it| !it.is_nan()).collect();
    values.sort_unstable_by(f64::total_cmp);
    values
}
