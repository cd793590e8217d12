//! Formats numbers, times and types for people.

use granary_proto::v1::Distribution;
use granary_types::EventTime;
use maud::{Markup, html};

/// The longest value that is shown, in characters.
const VALUE_LEN_MAX: usize = 200;

/// The indexes of some quantiles of a [`Distribution`].
pub(crate) const MIN: usize = 0;
pub(crate) const P05: usize = 2;
pub(crate) const MEDIAN: usize = 20;
pub(crate) const P95: usize = 38;
pub(crate) const MAX: usize = 40;

/// What the mark before a figure means.
pub const ESTIMATE_LEGEND: &str = "≈ marks an estimate, from a sample or from a sketch of many distinct values.";

/// With commas between the thousands.
pub(crate) fn count(number: u64) -> String {
    if number < 1_000 { number.to_string() } else { format!("{},{:03}", count(number / 1_000), number % 1_000) }
}

/// Such as `1 node` and `2 nodes`.
pub(crate) fn counted(number: usize, thing: &str) -> String {
    format!("{} {thing}{}", count(number as u64), if number == 1 { "" } else { "s" })
}

/// With four significant digits, or all before the point.
pub(crate) fn number(value: f64) -> String {
    if value != 0.0 && !(1e-4..1e12).contains(&value.abs()) {
        return format!("{value:.3e}");
    }
    let decimals = if value == 0.0 { 0.0 } else { (3.0 - value.abs().log10().floor()).max(0.0) };
    let text = format!("{value:.*}", decimals as usize);
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text }
}

/// A share that is not 0 or 1 is never shown as one of them.
pub(crate) fn percent(share: f64) -> String {
    match 100.0 * share {
        percent if percent > 0.0 && percent < 0.05 => "<0.1%".to_owned(),
        percent if percent > 99.95 && percent < 100.0 => ">99.9%".to_owned(),
        percent => format!("{percent:.1}%").replace(".0%", "%"),
    }
}

pub(crate) fn bytes(bytes: u64) -> String {
    let mib = bytes as f64 / f64::from(1 << 20);
    if mib < 1_024.0 { format!("{mib:.0} MiB") } else { format!("{:.1} GiB", mib / 1_024.0) }
}

/// A length of time in its largest unit of which it has at least two.
pub(crate) fn duration(seconds: u64) -> String {
    let units = [(365 * 86_400, "years"), (86_400, "days"), (3_600, "h"), (60, "min")];
    let (unit, name) = units.into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, "s"));
    format!("{} {name}", seconds / unit)
}

/// A length of time as a definition has it, such as `90m`.
pub(crate) fn exact_duration(seconds: u32) -> String {
    let divides = |(unit, _): &(u32, &str)| seconds > 0 && seconds.is_multiple_of(*unit);
    let (unit, name) = [(86_400, "d"), (3_600, "h"), (60, "m")].into_iter().find(divides).unwrap_or((1, "s"));
    format!("{}{name}", seconds / unit)
}

/// A time in UTC, from microseconds since the Unix epoch.
pub(crate) fn time(micros: i64) -> String {
    EventTime::from_micros(micros).map(|time| time.to_string()).unwrap_or_default()
}

/// How long ago a time is, or how far ahead.
pub(crate) fn age(time_us: i64, now_us: i64) -> Markup {
    let length = duration(now_us.abs_diff(time_us) / 1_000_000);
    html! { time.nowrap datetime=(time(time_us)) title=(time(time_us)) { @if time_us <= now_us { (length) " ago" } @else { "in " (length) } } }
}

pub(crate) fn shortened(text: &str) -> String {
    text.char_indices().nth(VALUE_LEN_MAX).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// The share of nulls, marked if it is from a sample.
pub fn null_share(distribution: &Distribution) -> String {
    format!("{}{}", if distribution.is_sample { "≈ " } else { "" }, percent(distribution.null_share))
}

/// One of the 41 quantiles of a distribution of numbers, with all its digits: a rounded one would not be in the data.
pub(crate) fn quantile(distribution: &Distribution, step: usize) -> Option<String> {
    let number = *distribution.quantiles.get(step)?;
    Some(match distribution.integer_quantiles.get(step) {
        Some(integer) => integer.to_string(),
        None if number == 0.0 || (1e-4..1e15).contains(&number.abs()) => number.to_string(),
        None => format!("{number:e}"),
    })
}

/// The quantiles 0.05, 0.5 and 0.95 of numbers, or the three most frequent texts, marked if they are estimates. Empty
/// if neither is known.
pub fn typical_values(distribution: &Distribution) -> String {
    let shortened = |text: &str| {
        text.char_indices().nth(16).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
    };
    let frequent = distribution.frequent_values.iter().take(3);
    let frequent: Vec<_> =
        frequent.map(|it| format!("{} {}", shortened(&it.value).escape_debug(), percent(it.share))).collect();
    let numbers: Vec<_> = [P05, MEDIAN, P95].into_iter().filter_map(|step| quantile(distribution, step)).collect();
    let text = numbers.join(" · ") + &frequent.join(", ");
    if distribution.is_estimate && !text.is_empty() { format!("≈ {text}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_short_and_not_misleading() {
        let numbers = [0.0, -0.012_345_6, 1_013.27, 1_000.0, 123_456.7, 2.5, 1e300].map(number);
        assert_eq!(numbers, ["0", "-0.01235", "1013", "1000", "123457", "2.5", "1.000e300"]);
        assert_eq!(
            [0.0, 1e-9, 0.125, 0.2, 0.999_9, 1.0].map(percent),
            ["0%", "<0.1%", "12.5%", "20%", ">99.9%", "100%"]
        );
        assert_eq!([7, 1_000, 12_034_005].map(count), ["7", "1,000", "12,034,005"]);
        assert_eq!([119, 120, 172_800].map(duration), ["119 s", "2 min", "2 days"]);
    }
}
