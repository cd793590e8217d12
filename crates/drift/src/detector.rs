//! Runs all checks of a feature, and chooses the check that explains a change best.

use std::cell::OnceCell;
use std::f64::consts::PI;

use crate::condition::{Check, Condition, checks};
use crate::dependence::Dependence;
use crate::seasons::Seasons;
use crate::sentence::{number, percent, predicate, times};
use crate::significance::surprise;
use crate::value::{Property, Value};
use crate::{Count, Row, onset, sorted};

/// Smaller samples are not compared.
pub const ROWS_MIN: usize = 100;
/// The probability of a false alarm that the checks of a feature share, by Bonferroni's inequality. A check for a defect has the whole
/// probability, because few healthy features have any values that it could find.
const FALSE_ALARMS_MAX: f64 = 0.000_2;
/// The current rows may differ by this many times as much as the comparable parts of the reference, and by so many standard errors more.
const VARIATION_MARGIN: f64 = 1.4;
const VARIATION_ERRORS: f64 = 3.0;
/// A sentence names the event times of a change if they are this far from the write times.
const LATE_US: u64 = 3_600_000_000;

/// Compares the features of some current rows with those of a reference.
#[derive(Debug)]
pub struct Detector<'a> {
    /// Here and below, the first of two is of the reference, and the second of the current rows.
    rows: [&'a [Row<'a>]; 2],
    windows: Vec<Window>,
}

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq)]
pub struct Verdict {
    /// The largest ratio of a difference to its threshold. Above 1, the feature has drifted.
    pub ratio: f64,
    /// Set if the feature has drifted.
    pub change: Option<Change>,
}

/// How a feature has drifted.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    /// Such as "4.0% of the values are -9999 (baseline: 0%) since 2026-01-31T08:00:00Z, written by etl".
    pub sentence: String,
    /// An estimate of when the first changed row was written or read, in microseconds since the Unix epoch.
    pub since_us: i64,
    /// Who wrote the changed rows.
    pub principals: Vec<String>,
    /// Whether the share of nulls has changed, and not the values.
    pub is_about_nulls: bool,
}

/// A uniform sample of the current rows from some time on.
#[derive(Debug)]
struct Window {
    index: usize,
    rows: Vec<usize>,
    dependence: Dependence,
    seasons: Seasons,
}

/// A property of all rows.
struct Measured {
    property: Property,
    by_row: [Vec<f64>; 2],
    sorted_reference: Vec<f64>,
    /// [`Seasons::variation_of_any_value`] for each window.
    any_value_variations: Vec<OnceCell<f64>>,
}

/// The outcome of a check.
#[derive(Clone, Copy)]
struct Finding<'a> {
    measured: &'a Measured,
    window: &'a Window,
    check: Check,
    /// With the effective numbers of rows.
    counts: [Count; 2],
    /// Whether the property is the same in all current rows.
    is_stuck: bool,
    surprise: f64,
    ratio: f64,
}

impl<'a> Detector<'a> {
    /// `reference` must be sorted by `time_us`. The `current` rows that were seen from each of `starts_us` on are judged separately,
    /// so that earlier rows do not dilute a new fault. `None` if a side has fewer than [`ROWS_MIN`] rows.
    pub fn new(reference: &'a [Row<'a>], current: &'a [Row<'a>], starts_us: &[i64]) -> Option<Self> {
        let mut windows: Vec<Window> = Vec::new();
        for start_us in starts_us {
            let mut rows: Vec<usize> = (0..current.len()).filter(|row| current[*row].seen_us >= *start_us).collect();
            let level = rows.iter().map(|row| current[*row].level).max().unwrap_or(0);
            rows.retain(|row| current[*row].level_max >= level);
            if rows.len().min(reference.len()) >= ROWS_MIN && windows.iter().all(|other| other.rows != rows) {
                let mut dependence = Dependence::new(reference, current, &rows);
                let times_us = rows.iter().map(|row| current[*row].time_us).collect();
                let seasons = Seasons::new(reference, times_us, std::mem::take(&mut dependence.same_records));
                windows.push(Window { index: windows.len(), rows, dependence, seasons });
            }
        }
        (!windows.is_empty()).then_some(Self { rows: [reference, current], windows })
    }

    /// Compares one feature, which has a value for each row. Takes about a millisecond for 10,000 rows.
    pub fn judge(&self, reference: &[Value<'_>], current: &[Value<'_>]) -> Verdict {
        let properties = Property::of_values(reference.iter().chain(current)).into_iter();
        let all: Vec<_> = properties
            .filter_map(|it| Measured::new(it, it.measure(self.rows, [reference, current]), self.windows.len()))
            .collect();
        let false_alarms = FALSE_ALARMS_MAX / (all.len() * self.windows.len()) as f64;
        let mut findings = Vec::new();
        for window in &self.windows {
            all.iter().for_each(|measured| findings.extend(window.check(measured, false_alarms)));
        }
        // Seasons take a pass over the reference, so they are only looked at while they can change the verdict.
        findings.sort_by(|one, other| other.explanatory_power().total_cmp(&one.explanatory_power()));
        let mut ratio: f64 = 0.0;
        for finding in findings {
            ratio = ratio.max(if finding.ratio > 1.0 {
                finding.ratio.min(finding.ratio_to_seasons())
            } else {
                finding.ratio
            });
            if ratio > 1.0 {
                return Verdict { ratio, change: Some(self.explain(&finding, [reference, current])) };
            }
        }
        Verdict { ratio, change: None }
    }

    fn explain(&self, finding: &Finding<'_>, values: [&[Value<'_>]; 2]) -> Change {
        let Finding {
            measured: Measured { property, by_row, sorted_reference, .. },
            check: Check { condition, .. },
            ..
        } = *finding;
        let (reference, sign) = (condition.count(sorted_reference), finding.effect().signum());
        let rows = || self.rows[1].iter().zip(&by_row[1]).filter_map(|(row, it)| Some((row, condition.holds(*it)?)));
        let overall =
            rows().fold(Count::default(), |count, (row, it)| count.with(Some(it), f64::from(row.level).exp2()));
        let example =
            |side: usize| Some(&values[side][by_row[side].iter().rposition(|it| condition.holds(*it) == Some(true))?]);
        let predicate = predicate(*property, condition, example(1).or_else(|| example(0)));
        let mut sentence = format!(
            "{} of the values {predicate} (baseline: {})",
            percent(overall.share()),
            percent(reference.share())
        );

        let interval = |time_of: fn(&Row<'_>) -> i64| {
            onset::interval(rows().map(|(row, it)| (time_of(row), it)).collect(), reference, sign)
        };
        let (seen, by_event_time) = (interval(|row| row.seen_us), interval(|row| row.time_us));
        if !seen.is_whole {
            sentence += &format!(", and {}", percent(seen.share));
        }
        sentence += &format!(" {}", times(seen));
        let changed =
            rows().filter(|(row, _)| (seen.first_us..=seen.last_us.unwrap_or(i64::MAX)).contains(&row.seen_us));
        let principals = onset::principals(changed.map(|(row, it)| (row.principal, it)), reference, sign);
        if !principals.is_empty() {
            sentence += &format!(", written by {}", principals.join(" and "));
        }
        if !by_event_time.is_whole && by_event_time.first_us.abs_diff(seen.first_us) > LATE_US {
            sentence += &format!("; {} of the events {}", percent(by_event_time.share), times(by_event_time));
        }
        sentence.extend(finding.medians());
        Change { sentence, since_us: seen.first_us, principals, is_about_nulls: *property == Property::IsNull }
    }
}

impl Measured {
    /// `None` if the property is the same in all rows that have it, or no row of the reference has it.
    fn new(property: Property, by_row: [Vec<f64>; 2], windows: usize) -> Option<Self> {
        let first = *by_row[0].iter().find(|it| !it.is_nan())?;
        by_row.iter().flatten().find(|it| !it.is_nan() && **it != first)?;
        Some(Self {
            property,
            sorted_reference: sorted(by_row[0].iter().copied()),
            by_row,
            any_value_variations: vec![OnceCell::new(); windows],
        })
    }
}

impl Window {
    fn sorted(&self, measured: &Measured) -> Vec<f64> {
        sorted(self.rows.iter().map(|row| measured.by_row[1][*row]))
    }

    /// Runs the checks of a property, which may have false alarms with this probability. Seasons are not allowed for yet.
    fn check<'a>(&'a self, measured: &'a Measured, false_alarms: f64) -> Vec<Finding<'a>> {
        let (reference, current) = (&measured.sorted_reference, self.sorted(measured));
        if current.is_empty() {
            return Vec::new();
        }
        let class = |side: usize, row: usize| match (measured.property, measured.by_row[side][row]) {
            (Property::Category, category) => category,
            (_, value) => value.partial_cmp(&median(reference)).map_or(f64::NAN, |order| f64::from(order as i8)),
        };
        // The rows of one new category are all unknown together, which doubles the variance.
        let is_unknown = measured.property == Property::IsUnknown;
        let factors = self.dependence.size_factors(class).map(|factor| if is_unknown { factor / 2.0 } else { factor });
        let is_stuck = current.first() == current.last();
        let finding = |check: Check| {
            let counts = [
                check.condition.count(reference).scaled(factors[0]),
                check.condition.count(&current).scaled(factors[1]),
            ];
            let finding = Finding {
                measured,
                window: self,
                check,
                counts,
                is_stuck,
                surprise: surprise(counts[0], counts[1]),
                ratio: 0.0,
            };
            // A share can rise or fall, so each direction has half of the probability.
            let allowed = if check.is_defect { FALSE_ALARMS_MAX } else { false_alarms * check.weight / 2.0 };
            let to_chance = (finding.surprise / -allowed.ln()).sqrt();
            Finding { ratio: to_chance.min(finding.effect().abs() / check.effect_min()), ..finding }
        };
        checks(measured.property, reference, &current).into_iter().map(finding).collect()
    }
}

impl Finding<'_> {
    fn effect(&self) -> f64 {
        self.counts[1].angle() - self.counts[0].angle()
    }

    fn ratio_to_seasons(&self) -> f64 {
        let matches: Vec<_> = self.measured.by_row[0].iter().map(|it| self.check.seasonal.holds(*it)).collect();
        let (Measured { by_row, sorted_reference, any_value_variations, .. }, seasons) =
            (self.measured, &self.window.seasons);
        let mut variation = seasons.variation(&matches, self.effect().signum());
        if self.check.is_ordinary_value && self.effect() > 0.0 {
            let of_any_value = || seasons.variation_of_any_value(&by_row[0], sorted_reference);
            variation = variation.max(*any_value_variations[self.window.index].get_or_init(of_any_value));
        }
        let noise = if variation > 0.0 { VARIATION_ERRORS / self.counts[1].rows.sqrt() } else { 0.0 };
        // For a feature that is stuck, the margin must not put the threshold beyond a share of none or of all.
        let room = if self.effect() > 0.0 { PI - self.counts[0].angle() } else { self.counts[0].angle() } - variation;
        let margin =
            ((VARIATION_MARGIN - 1.0) * variation + noise).min(if self.is_stuck { 0.9 * room } else { PI }).max(noise);
        self.effect().abs() / (variation + margin)
    }

    /// Several checks find the same fault. "Are -9999" says more than "are below 0", and what has come says more than what has gone.
    fn explanatory_power(&self) -> f64 {
        let preference = match (self.measured.property, self.check.condition) {
            (Property::Direction(_), _) => 0.2,
            (Property::Length | Property::IsUnknown | Property::IsWhole, _) => 0.7,
            (Property::HasCharacters(class), _) => 1.0 - 0.01 * class as f64,
            (_, Condition::Equals(_)) => 1.3,
            (_, Condition::Above(_) | Condition::Below(_)) => 1.0,
        };
        self.surprise * preference * if self.effect() > 0.0 { 1.0 } else { 0.95 }
    }

    /// The end of the sentence, if most numbers have moved.
    fn medians(&self) -> Option<String> {
        let (before, now) = (median(&self.measured.sorted_reference), median(&self.window.sorted(self.measured)));
        let is_shift =
            self.measured.property == Property::Number && !matches!(self.check.condition, Condition::Equals(_));
        let is_large = before != now && (self.counts[1].share() - self.counts[0].share()).abs() > 0.1;
        (is_shift && is_large).then(|| format!("; the median has moved from {} to {}", number(before), number(now)))
    }
}

fn median(sorted: &[f64]) -> f64 {
    sorted[(sorted.len() - 1) / 2]
}
