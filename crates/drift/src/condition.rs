//! The conditions that are checked for a property, and how large a change of their share must be to matter.

use crate::Count;
use crate::value::Property;

/// The shares of the reference that lie beyond the checked thresholds, at each end.
const TAILS: [f64; 8] = [0.0, 0.002, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5];
/// No season of the reference exceeds the reference's range. So the seasons of this tail stand for those of smaller tails.
const SEASONAL_TAIL_MIN: f64 = 0.01;
/// A single value is checked if this share of either sample has the value.
const VALUE_SHARE_MIN: f64 = 0.001;
/// The least effect that matters, as Cohen's h: from 0 to 1 %, from 5 to 10 %, or from 50 to 60 %.
const EFFECT_MIN: f64 = 0.2;
/// The same for a kind of value that the reference never has: from 0 to 0.1 %.
const DEFECT_MIN: f64 = 0.063;

/// A condition on a property.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Condition {
    Equals(f64),
    Above(f64),
    Below(f64),
}

impl Condition {
    /// `None` for a value that lacks the property.
    pub(crate) fn holds(self, measured: f64) -> Option<bool> {
        (!measured.is_nan()).then_some(match self {
            Self::Equals(value) => measured == value,
            Self::Above(threshold) => measured > threshold,
            Self::Below(threshold) => measured < threshold,
        })
    }

    pub(crate) fn count(self, sorted: &[f64]) -> Count {
        let (Self::Equals(value) | Self::Above(value) | Self::Below(value)) = self;
        let (below, up_to) = (sorted.partition_point(|it| *it < value), sorted.partition_point(|it| *it <= value));
        let matches = match self {
            Self::Equals(_) => up_to - below,
            Self::Above(_) => sorted.len() - up_to,
            Self::Below(_) => below,
        };
        Count { matches: matches as f64, rows: sorted.len() as f64 }
    }
}

/// A condition whose shares are compared.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Check {
    pub(crate) condition: Condition,
    /// The condition whose seasons are allowed for.
    pub(crate) seasonal: Condition,
    /// Its part of the false alarms that the property may have. The parts add up to at most 1.
    pub(crate) weight: f64,
    /// Whether the reference has nothing like the values that meet the condition.
    pub(crate) is_defect: bool,
    /// Whether the condition names a number within the range of the reference, other than 0.
    pub(crate) is_ordinary_value: bool,
}

impl Check {
    pub(crate) fn effect_min(self) -> f64 {
        if self.is_defect { DEFECT_MIN } else { EFFECT_MIN }
    }

    fn new(condition: Condition, weight: f64, is_defect: bool) -> Self {
        Self { condition, seasonal: condition, weight, is_defect, is_ordinary_value: false }
    }
}

/// The checks of a property. Both samples are sorted and not empty.
pub(crate) fn checks(property: Property, reference: &[f64], current: &[f64]) -> Vec<Check> {
    let (least, greatest) = (reference[0], reference[reference.len() - 1]);
    if property.is_flag() {
        let is_defect = least == greatest && matches!(property, Property::IsNotFinite | Property::HasCharacters(_));
        return vec![Check::new(Condition::Equals(f64::from(reference[reference.len() / 2] == 0.0)), 1.0, is_defect)];
    }
    let frequent = frequent_values(reference, current);
    if property == Property::Category {
        return frequent.map(|(value, weight)| Check::new(Condition::Equals(value), weight, false)).collect();
    }
    let (far_below, far_above) = (least - 2.0 * (greatest - least), greatest + 2.0 * (greatest - least));
    let weight = 0.5 / (2 * TAILS.len() + 2) as f64;
    let mut checks = vec![
        Check::new(Condition::Below(far_below), weight, true),
        Check::new(Condition::Above(far_above), weight, true),
    ];
    let beyond = |tail: f64| {
        let rows = (tail * (reference.len() - 1) as f64) as usize;
        [Condition::Below(reference[rows]), Condition::Above(reference[reference.len() - 1 - rows])]
    };
    for tail in TAILS {
        for (condition, seasonal) in beyond(tail).into_iter().zip(beyond(tail.max(SEASONAL_TAIL_MIN))) {
            match checks.iter_mut().find(|check| check.condition == condition) {
                Some(same) => same.weight += weight,
                None => checks.push(Check { seasonal, ..Check::new(condition, weight, false) }),
            }
        }
    }
    checks.extend(frequent.map(|(value, weight)| Check {
        is_ordinary_value: value != 0.0 && (least..=greatest).contains(&value),
        ..Check::new(Condition::Equals(value), weight / 2.0, !(far_below..=far_above).contains(&value))
    }));
    checks
}

/// Each with a weight. Half of the weight goes by the share in both samples together, and half is divided equally.
fn frequent_values(reference: &[f64], current: &[f64]) -> impl Iterator<Item = (f64, f64)> {
    let mut values = Vec::new();
    for sorted in [reference, current] {
        let rows_min = (VALUE_SHARE_MIN * sorted.len() as f64).max(3.0) as usize;
        values.extend(sorted.chunk_by(PartialEq::eq).filter(|run| run.len() >= rows_min).map(|run| run[0]));
    }
    values.sort_unstable_by(f64::total_cmp);
    values.dedup();
    let equal_part = 1.0 / values.len() as f64;
    values.into_iter().map(move |value| {
        let [one, other] = [reference, current].map(|sorted| Condition::Equals(value).count(sorted));
        (value, equal_part.midpoint((one.matches + other.matches) / (one.rows + other.rows)))
    })
}
