//! The parts of the sentence that describes a change.

use chrono::DateTime;

use crate::condition::Condition;
use crate::onset::Interval;
use crate::value::{CHARACTER_CLASSES, Property, Value};

/// From 2⁵³ on, several integers are the same float, and are compared as one value.
const EXACT_INTEGERS_END: f64 = 9_007_199_254_740_992.0;

/// What follows "4% of the values". `example` is a value that meets the condition.
pub(crate) fn predicate(property: Property, condition: Condition, example: Option<&Value<'_>>) -> String {
    let (not, no) = if condition == Condition::Equals(0.0) { ("not ", "no ") } else { ("", "") };
    let text = if let Some(Value::Text(text)) = example { format!("{text:?}") } else { String::new() };
    let such_as = if text.is_empty() { String::new() } else { format!(", such as {text}") };
    let compared = |equals: &str| match condition {
        Condition::Equals(value) => format!("{equals}{}", number(value)),
        Condition::Above(value) => format!("above {}", number(value)),
        Condition::Below(value) => format!("below {}", number(value)),
    };
    match property {
        Property::IsNull => format!("are {not}null"),
        Property::IsNotFinite => format!("have {no}NaN or infinity"),
        Property::IsWhole => format!("other than 0 are {not}whole numbers"),
        Property::HasCharacters(class) => format!("have {no}{}{such_as}", CHARACTER_CLASSES[class]),
        Property::IsUnknown => format!("are {not}new texts{such_as}"),
        Property::Category => format!("are {text}"),
        Property::Number => match (condition, example) {
            (Condition::Equals(value), Some(Value::Integer(exact))) if value.abs() >= EXACT_INTEGERS_END => {
                format!("are about {value:.3e}, such as {exact}")
            }
            _ => format!("are {}", compared("")),
        },
        Property::Length if !not.is_empty() => "are empty".to_owned(),
        Property::Length => format!("have a length {}{such_as}", compared("of ")),
        Property::Norm if !not.is_empty() => "are vectors of zeros".to_owned(),
        Property::Norm => format!("have a norm {}", compared("of ")),
        Property::Direction(_) => "point in one range of directions".to_owned(),
    }
}

/// "since" a time, "at" a time, or "from" one time "to" another.
pub(crate) fn times(interval: Interval) -> String {
    match interval.last_us {
        None => format!("since {}", time(interval.first_us)),
        Some(last_us) if time(last_us) == time(interval.first_us) => format!("at {}", time(last_us)),
        Some(last_us) => format!("from {} to {}", time(interval.first_us), time(last_us)),
    }
}

fn time(time_us: i64) -> String {
    DateTime::from_timestamp_micros(time_us).unwrap_or_default().format("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// A share between 0 and 1 as a percentage, with enough digits to tell the share from none and from all.
pub fn percent(share: f64) -> String {
    let from_end = 100.0 * share.min(1.0 - share);
    let digits = if from_end > 0.0 { (1.0 - from_end.log10().floor()).clamp(0.0, 4.0) as usize } else { 0 };
    format!("{:.digits$}%", 100.0 * share)
}

pub(crate) fn number(value: f64) -> String {
    match value.abs() {
        0.0 | 1e-5..1e7 => (value as f32).to_string(),
        1e7..1e16 => value.to_string(),
        _ => format!("{value:e}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rounded_number_is_not_stated_as_exact() {
        let of_greatest = |condition| predicate(Property::Number, condition, Some(&Value::Integer(i64::MAX)));
        assert_eq!(of_greatest(Condition::Equals(i64::MAX as f64)), "are about 9.223e18, such as 9223372036854775807");
        assert_eq!(of_greatest(Condition::Above(2_f64.powi(60))), "are above 1.152921504606847e18");
    }
}
