//! Parses times in ISO 8601, and converts the patterns of MySQL, Teradata and Joda-Time to those of `chrono`.

use chrono::format::{Parsed, StrftimeItems, parse};
use chrono::{NaiveDate, NaiveDateTime, NaiveTime, TimeDelta};
use datafusion::error::Result;

use super::udf::invalid_argument;

/// Microseconds since the Unix epoch.
pub(super) fn to_micros(time: NaiveDateTime) -> i64 {
    time.and_utc().timestamp_micros()
}

/// The time of microseconds since the Unix epoch. `None` if it is out of the range of [`NaiveDateTime`].
pub(super) fn from_micros(micros: i64) -> Option<NaiveDateTime> {
    chrono::DateTime::from_timestamp_micros(micros).map(|time| time.naive_utc())
}

/// Parses a date, optionally followed by `T` or a space, a time with up to nine fractional digits, and a time zone:
/// `Z`, `UTC`, `+01:00`, `+0100` or `+01`. The default time zone is UTC.
pub(super) fn parse_iso(text: &str) -> Option<NaiveDateTime> {
    let (date, rest) = match text.find(['T', 't', ' ']) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    };
    let date = parse_date(date)?;
    let Some(rest) = rest else { return Some(date.and_time(NaiveTime::MIN)) };
    let zone_at = rest.find(|c: char| !c.is_ascii_digit() && c != ':' && c != '.').unwrap_or(rest.len());
    let (time, zone) = rest.split_at(zone_at);
    let offset = parse_zone(zone.trim_start())?;
    date.and_time(parse_time(time)?).checked_sub_signed(TimeDelta::seconds(offset))
}

fn parse_date(text: &str) -> Option<NaiveDate> {
    let (year, rest) = text.split_once('-')?;
    let (month, day) = rest.split_once('-')?;
    (year.len() >= 4 && month.len() == 2 && day.len() == 2).then_some(())?;
    NaiveDate::from_ymd_opt(year.parse().ok()?, digits(month)?, digits(day)?)
}

fn parse_time(text: &str) -> Option<NaiveTime> {
    let mut parts = text.splitn(3, ':');
    let (hour, minute) = (parts.next()?, parts.next()?);
    (hour.len() == 2 && minute.len() == 2).then_some(())?;
    let (second, nanos) = match parts.next() {
        None => (0, 0),
        Some(text) => {
            let (second, fraction) = text.split_once('.').unwrap_or((text, ""));
            (second.len() == 2 && fraction.len() <= 9).then_some(())?;
            (digits(second)?, if fraction.is_empty() { 0 } else { digits(&format!("{fraction:0<9}"))? })
        }
    };
    NaiveTime::from_hms_nano_opt(digits(hour)?, digits(minute)?, second, nanos)
}

/// The offset of a time zone from UTC, in seconds.
fn parse_zone(text: &str) -> Option<i64> {
    if text.is_empty() || ["z", "utc", "gmt"].iter().any(|utc| text.eq_ignore_ascii_case(utc)) {
        return Some(0);
    }
    let (sign, rest) = match text.as_bytes().first()? {
        b'+' => (1, &text[1..]),
        b'-' => (-1, &text[1..]),
        _ => return None,
    };
    let bare = rest.replacen(':', "", 1);
    let (hours, minutes) = match bare.len() {
        2 => (bare.as_str(), "0"),
        4 if bare.is_ascii() => bare.split_at(2),
        _ => return None,
    };
    let (hours, minutes) = (digits(hours)?, digits(minutes)?);
    (hours < 24 && minutes < 60).then(|| sign * i64::from(hours * 3_600 + minutes * 60))
}

fn digits(text: &str) -> Option<u32> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

/// Converts a MySQL pattern, such as `%Y-%m-%d %H:%i:%s`, to chrono's syntax. `None` if it is invalid.
pub(super) fn mysql(pattern: &str) -> Option<String> {
    let mut out = String::new();
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        out.push_str(match chars.next()? {
            'Y' => "%Y",
            'y' => "%y",
            'm' => "%m",
            'c' => "%-m",
            'd' => "%d",
            'e' => "%-d",
            'H' => "%H",
            'k' => "%-H",
            'h' | 'I' => "%I",
            'l' => "%-I",
            'i' => "%M",
            's' | 'S' => "%S",
            'f' => "%6f",
            'p' => "%p",
            'T' => "%H:%M:%S",
            'r' => "%I:%M:%S %p",
            'M' => "%B",
            'b' => "%b",
            'W' => "%A",
            'a' => "%a",
            'j' => "%j",
            'v' => "%V",
            'x' => "%G",
            '%' => "%%",
            _ => return None,
        });
    }
    Some(out)
}

/// Converts a Teradata pattern, such as `yyyy-mm-dd hh24:mi:ss`, to chrono's syntax. `None` if it is invalid. Case does
/// not matter: `mm` is the month, and `mi` the minute.
pub(super) fn teradata(pattern: &str) -> Option<String> {
    const CODES: [(&str, &str); 8] = [
        ("yyyy", "%Y"),
        ("hh24", "%H"),
        ("yy", "%y"),
        ("mm", "%m"),
        ("dd", "%d"),
        ("hh", "%I"),
        ("mi", "%M"),
        ("ss", "%S"),
    ];
    let folded = pattern.to_ascii_lowercase();
    let mut rest = folded.as_str();
    let mut out = String::new();
    while let Some(first) = rest.chars().next() {
        if let Some((code, chrono)) = CODES.iter().find(|(code, _)| rest.starts_with(code)) {
            out.push_str(chrono);
            rest = &rest[code.len()..];
        } else if "-/,.;: t".contains(first) {
            out.push(if first == 't' { 'T' } else { first });
            rest = &rest[1..];
        } else {
            return None;
        }
    }
    Some(out)
}

/// Parses a time with a pattern in chrono's syntax. Parts that are not in the pattern are those of 1970-01-01 00:00:00.
pub(super) fn parse_with(text: &str, pattern: &str) -> Option<NaiveDateTime> {
    let mut parsed = Parsed::new();
    parse(&mut parsed, text, StrftimeItems::new(pattern)).ok()?;
    let has_date = parsed.ordinal().is_some() || parsed.isoyear().is_some();
    if !has_date {
        // These functions do not change parts that are already set.
        let _ = if parsed.year_mod_100().is_none() { parsed.set_year(1970).is_ok() } else { false };
        let _ = parsed.set_month(1).is_ok();
        let _ = parsed.set_day(1).is_ok();
    }
    if parsed.hour_mod_12().is_none() {
        let _ = parsed.set_hour(0).is_ok();
    } else if parsed.hour_div_12().is_none() {
        // Without AM or PM, 12 is midnight.
        let _ = parsed.set_ampm(false).is_ok();
    }
    let _ = parsed.set_minute(0).is_ok();
    let _ = parsed.set_second(0).is_ok();
    Some(parsed.to_naive_date().ok()?.and_time(parsed.to_naive_time().ok()?))
}

/// Converts a Joda-Time pattern, such as `yyyy-MM-dd HH:mm:ss`, to chrono's syntax.
///
/// # Errors
/// When the pattern has an unsupported letter, which is in the message.
pub(super) fn joda(pattern: &str) -> Result<String> {
    let mut out = String::new();
    let mut chars = pattern.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '\'' {
            append_quoted(&mut chars, &mut out);
            continue;
        }
        if !c.is_ascii_alphabetic() {
            out.push_str(if c == '%' { "%%" } else { "" });
            out.extend((c != '%').then_some(c));
            continue;
        }
        let mut count = 1;
        while chars.next_if_eq(&c).is_some() {
            count += 1;
        }
        out.push_str(match (c, count) {
            ('y' | 'Y', 2) => "%y",
            ('y' | 'Y', _) => "%Y",
            ('M', 1) => "%-m",
            ('M', 2) => "%m",
            ('M', 3) => "%b",
            ('M', _) => "%B",
            ('d', 1) => "%-d",
            ('d', 2) => "%d",
            ('H', 1) => "%-H",
            ('H', 2) => "%H",
            ('h', 1) => "%-I",
            ('h', 2) => "%I",
            ('m', 1) => "%-M",
            ('m', 2) => "%M",
            ('s', 1) => "%-S",
            ('s', 2) => "%S",
            ('S', 3) => "%3f",
            ('S', 6) => "%6f",
            ('S', 9) => "%9f",
            ('a', _) => "%p",
            ('E', 1..=3) => "%a",
            ('E', _) => "%A",
            ('e', 1) => "%u",
            ('D', 3) => "%j",
            ('w', 2) => "%V",
            ('x', 4) => "%G",
            _ => {
                return Err(invalid_argument(format!(
                    "the format {pattern:?} has {count} times {c:?}, which is not supported"
                )));
            }
        });
    }
    Ok(out)
}

/// Appends a text in quotes without changes. Two quotes are one quote.
fn append_quoted(chars: &mut std::iter::Peekable<std::str::Chars<'_>>, out: &mut String) {
    if chars.next_if_eq(&'\'').is_some() {
        out.push('\'');
        return;
    }
    while let Some(c) = chars.next() {
        match c {
            '\'' if chars.next_if_eq(&'\'').is_none() => return,
            '%' => out.push_str("%%"),
            c => out.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> NaiveDateTime {
        NaiveDateTime::parse_from_str(text, "%Y-%m-%d %H:%M:%S%.f").expect("a time")
    }

    #[test]
    fn iso_8601_must_be_parsed_with_any_precision_and_zone() {
        for (text, expected) in [
            ("2023-01-02", "2023-01-02 00:00:00"),
            ("2023-01-02T03:04", "2023-01-02 03:04:00"),
            ("2023-01-02T03:04:05Z", "2023-01-02 03:04:05"),
            ("2023-01-02T03:04:05.678Z", "2023-01-02 03:04:05.678"),
            ("2023-01-02T03:04:05.123456789Z", "2023-01-02 03:04:05.123456789"),
            ("2023-01-02 03:04:05 UTC", "2023-01-02 03:04:05"),
            ("2023-01-02T03:04:05+01:30", "2023-01-02 01:34:05"),
            ("2023-01-01T23:00:00-0200", "2023-01-02 01:00:00"),
            ("9999-12-31T23:59:59.999Z", "9999-12-31 23:59:59.999"),
        ] {
            assert_eq!(parse_iso(text), Some(at(expected)), "{text}");
        }
        for wrong in ["", "2023", "2023-1-2", "2023-13-01", "2023-01-02T25:00", "2023-01-02T03:04:05 CEST", "x-y-z"] {
            assert_eq!(parse_iso(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn teradata_patterns_must_distinguish_minutes_and_months() {
        let pattern = teradata("yyyy-mm-dd hh24:mi:ss").expect("a pattern");
        assert_eq!(parse_with("2023-05-06 17:08:09", &pattern), Some(at("2023-05-06 17:08:09")));
        assert_eq!(teradata("YYYY/MM/DD").as_deref(), Some("%Y/%m/%d"));
        assert_eq!(teradata("quarter"), None);
    }

    #[test]
    fn mysql_patterns_must_parse_what_they_format() {
        let pattern = mysql("%Y-%m-%d %H:%i:%s.%f").expect("a pattern");
        let text = at("2023-05-06 17:08:09.25").format(&pattern).to_string();
        assert_eq!(text, "2023-05-06 17:08:09.250000");
        let date = mysql("%d/%m/%Y").expect("a pattern");
        assert_eq!(parse_with("06/05/2023", &date), Some(at("2023-05-06 00:00:00")));
        let twelve = mysql("%Y-%m-%d %h:%i %p").expect("a pattern");
        assert_eq!(parse_with("2023-05-06 12:30 AM", &twelve), Some(at("2023-05-06 00:30:00")));
        assert_eq!(mysql("%Q"), None);
    }
}
