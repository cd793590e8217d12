//! Event times: timestamps with nanosecond precision in the years 0000 to 9999.

use std::fmt;
use std::time::Duration;

use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime, NaiveTime, Timelike};

use crate::horizon::HORIZON_TAG;
use crate::{Error, FeatureType};

const NANOS_PER_SECOND: i128 = 1_000_000_000;
/// 0000-01-01T00:00:00Z.
const MIN_SECONDS: i64 = -62_167_219_200;
/// 9999-12-31T23:59:59Z.
const MAX_SECONDS: i64 = 253_402_300_799;
/// A larger number of seconds is more likely a number of milliseconds. In milliseconds this is in the year 1973.
const MILLIS_MIN: i64 = 100_000_000_000;
const YEAR_SECONDS: i64 = 31_557_600;

/// The time of a record, given by the caller. Event times are compared as timestamps, never as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventTime {
    seconds: i64,
    nanos: u32,
}

impl EventTime {
    /// The earliest event time.
    pub const MIN: Self = Self { seconds: MIN_SECONDS, nanos: 0 };
    /// The latest event time.
    pub const MAX: Self = Self { seconds: MAX_SECONDS, nanos: 999_999_999 };

    /// How far an event time may be in the future by default, unless its group has a horizon.
    pub const DEFAULT_AHEAD_MAX: Duration = Duration::from_mins(15);

    /// An event time from whole seconds since the Unix epoch and the nanoseconds after them (`0..1_000_000_000`).
    ///
    /// # Errors
    /// `Invalid` outside of the years 0000 to 9999 or for nanoseconds out of range.
    #[inline]
    pub fn from_parts(seconds: i64, nanos: u32) -> Result<Self, Error> {
        if !(MIN_SECONDS..=MAX_SECONDS).contains(&seconds) || nanos >= 1_000_000_000 {
            return Err(Error::invalid(format!(
                "event time is outside of the years 0000 to 9999: seconds={seconds} nanos={nanos}"
            )));
        }
        Ok(Self { seconds, nanos })
    }

    /// Parses the text of an event time feature of type `kind`.
    ///
    /// `String` takes ISO-8601 in UTC, `yyyy-MM-ddTHH:mm:ss[.f]Z` with one to nine fraction digits. `Fractional` takes
    /// Unix seconds as a decimal number, which is parsed exactly and not as a float. `Timestamp` takes the same texts as
    /// `String`; the check of the feature's value refuses digits below the microsecond.
    ///
    /// # Errors
    /// `Invalid`, with the expected format.
    pub fn parse(kind: FeatureType, text: &str) -> Result<Self, Error> {
        match kind {
            FeatureType::String | FeatureType::Timestamp => Self::parse_iso(text),
            FeatureType::Fractional => Self::parse_seconds(text),
            _ => Err(Error::invalid("an event time feature is of type Timestamp, String or Fractional")),
        }
    }

    /// Parses `yyyy-MM-ddTHH:mm:ss[.f]Z`.
    ///
    /// # Errors
    /// `Invalid` for anything else, such as a date only, a missing `Z`, an offset, a space for the `T`, a leap second.
    pub fn parse_iso(text: &str) -> Result<Self, Error> {
        let wrong = || {
            Error::invalid(format!(
                "event time {text:?} is not an ISO-8601 instant in UTC such as 2024-01-31T08:30:00Z or 2024-01-31T08:30:00.123Z"
            ))
        };
        let bytes = text.as_bytes();
        if !text.is_ascii() || bytes.len() < 20 || bytes[bytes.len() - 1] != b'Z' {
            return Err(wrong());
        }
        let shape = b"dddd-dd-ddTdd:dd:dd";
        let fits = shape.iter().zip(bytes).all(|(&want, &got)| match want {
            b'd' => got.is_ascii_digit(),
            _ => want == got,
        });
        if !fits {
            return Err(wrong());
        }
        let number = |from: usize, to: usize| text[from..to].parse::<u32>().map_err(|_| wrong());
        let date =
            NaiveDate::from_ymd_opt(number(0, 4)?.cast_signed(), number(5, 7)?, number(8, 10)?).ok_or_else(wrong)?;
        let time = NaiveTime::from_hms_opt(number(11, 13)?, number(14, 16)?, number(17, 19)?).ok_or_else(wrong)?;
        let nanos = match &bytes[19..bytes.len() - 1] {
            [] => 0,
            [b'.', digits @ ..] => fraction_nanos(digits).ok_or_else(wrong)?,
            _ => return Err(wrong()),
        };
        Self::from_parts(date.and_time(time).and_utc().timestamp(), nanos)
    }

    /// Parses Unix seconds in decimal, such as `1700000000` or `1700000000.123456789` or `1.7e9`.
    ///
    /// # Errors
    /// `Invalid` when it is not a number, finer than a nanosecond, or out of range.
    pub fn parse_seconds(text: &str) -> Result<Self, Error> {
        let wrong =
            || Error::invalid(format!("event time {text:?} is not a number of Unix seconds such as 1700000000.25"));
        let (negative, rest) = match text.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix('+').unwrap_or(text)),
        };
        let (mantissa, exponent) = match rest.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().map_err(|_| wrong())?),
            None => (rest, 0),
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = [whole, fraction].concat();
        if digits.is_empty() || digits.len() > 64 || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(wrong());
        }
        let significant = digits.trim_start_matches('0');
        let mut nanos: i128 = if significant.is_empty() { 0 } else { significant.parse().map_err(|_| wrong())? };
        // The number is `nanos` times ten to the `shift`, in nanoseconds.
        let shift = 9_i32.saturating_add(exponent).saturating_sub(i32::try_from(fraction.len()).map_err(|_| wrong())?);
        for _ in 0..shift.clamp(0, 64) {
            nanos = nanos.checked_mul(10).ok_or_else(wrong)?;
        }
        for _ in 0..(-shift).clamp(0, 128) {
            // Digits below a nanosecond are cut off. They are mostly rounding errors of a float.
            nanos /= 10;
        }
        Self::from_nanos(if negative { -nanos } else { nanos }).map_err(|_| wrong())
    }

    /// The text of this event time in a feature of type `kind`: Unix seconds for Fractional, else ISO-8601 with nine
    /// digits after the second. SQL sorts such a feature as text, which needs one width. [`Self::parse`] parses the text.
    pub fn text(self, kind: FeatureType) -> String {
        if kind != FeatureType::Fractional {
            return format!("{}.{:09}Z", WholeSeconds(self), self.nanos);
        }
        let (sign, nanos) = (if self.nanos() < 0 { "-" } else { "" }, self.nanos().unsigned_abs());
        let second = NANOS_PER_SECOND.unsigned_abs();
        let (whole, rest) = (nanos / second, nanos % second);
        if rest == 0 {
            return format!("{sign}{whole}");
        }
        format!("{sign}{whole}.{}", format!("{rest:09}").trim_end_matches('0'))
    }

    /// An event time from nanoseconds since the Unix epoch.
    ///
    /// # Errors
    /// `Invalid` outside of the years 0000 to 9999.
    pub fn from_nanos(nanos: i128) -> Result<Self, Error> {
        let seconds = i64::try_from(nanos.div_euclid(NANOS_PER_SECOND))
            .map_err(|_| Error::invalid("event time is outside of the years 0000 to 9999"))?;
        let rest = u32::try_from(nanos.rem_euclid(NANOS_PER_SECOND)).expect("a remainder below 10^9 fits u32");
        Self::from_parts(seconds, rest)
    }

    /// Checks that the event time is at most `ahead_max` later than `now_micros`, which counts from the Unix epoch. An
    /// event time beyond that is a mistake with lasting effects: until then, no later write becomes the record's latest
    /// value.
    ///
    /// # Errors
    /// `Invalid`, with the limit and the likely cause.
    pub fn check_ahead(self, now_micros: i64, ahead_max: Duration) -> Result<(), Error> {
        let ahead_max = i128::try_from(ahead_max.as_nanos()).unwrap_or(i128::MAX);
        let limit = (i128::from(now_micros) * 1_000).saturating_add(ahead_max);
        if self.nanos() <= limit {
            return Ok(());
        }
        let limit = Self::from_nanos(limit)?;
        let mut message =
            format!("event time {self} is too far in the future, the latest is {} now", limit.whole_seconds());
        if self.seconds >= MILLIS_MIN {
            let in_millis = Self::from_nanos(self.nanos() / 1_000)?.whole_seconds();
            message +=
                &format!(": a number of milliseconds may have been taken for seconds, it would mean {in_millis}");
        } else {
            message +=
                &format!(": check its time zone, or for forecasts give the group a tag such as {HORIZON_TAG}=7d");
        }
        Err(Error::invalid(message))
    }

    /// Checks that a time that was given as a number of Unix seconds is no date in digits. `20260601` would be a time in
    /// August 1970. `2026060112`, a date with an hour, would be one in 2034. Dates with hours or minutes are refused only
    /// while they are more than a year ahead of `now_micros`, so that no clock's time is ever refused.
    ///
    /// # Errors
    /// `Invalid`, with the Unix seconds of that date.
    pub fn check_not_a_date(self, now_micros: i64) -> Result<(), Error> {
        let (digits, hour, minute) = match self.seconds {
            _ if self.nanos != 0 => return Ok(()),
            digits @ 19_000_101..=21_991_231 => (digits, 0, 0),
            digits @ 190_001_010_000.. => (digits / 10_000, digits / 100 % 100, digits % 100),
            digits if digits > now_micros / 1_000_000 + YEAR_SECONDS => (digits / 100, digits % 100, 0),
            _ => return Ok(()),
        };
        let date = date_of(digits);
        let Some(meant) =
            date.filter(|date| date.year() < 2_200).and_then(|date| date.and_hms_opt(hour as u32, minute as u32, 0))
        else {
            return Ok(());
        };
        Err(Error::invalid(format!(
            "{} looks like the date {meant}, but as Unix seconds it is {self}: write that date as {}, or as a timestamp",
            self.seconds,
            meant.and_utc().timestamp()
        )))
    }

    /// Checks that a column of times that were given as Unix seconds does not consist of months in digits, such as
    /// `202606`. A single such number among others may be the value of a counter.
    ///
    /// # Errors
    /// `Invalid` if there are times, and all are months from 1990 to 2099.
    pub fn check_not_months(times: impl IntoIterator<Item = Self>) -> Result<(), Error> {
        let mut times = times.into_iter();
        let Some(first) = times.next().filter(|first| first.is_month() && times.all(Self::is_month)) else {
            return Ok(());
        };
        let (seconds, year, month) = (first.seconds, first.seconds / 100, first.seconds % 100);
        Err(Error::invalid(format!(
            "{seconds} looks like the month {year}-{month:02}, but as Unix seconds it is {first}: write dates or timestamps"
        )))
    }

    /// Checks that the whole history of a feature group, given by the least and the greatest Unix seconds of each file, does
    /// not consist of months (`202606`), of dates with a short year (`260601`), or of years (`2026`). A single put of such a
    /// number cannot be refused, because a counter passes through all of them. Years count if the last one is recent.
    ///
    /// # Errors
    /// `Invalid`, with an example.
    pub fn check_not_calendar_numbers(bounds: impl IntoIterator<Item = Self>, now: Self) -> Result<(), Error> {
        let year = i64::from(now.to_utc().year());
        let (mut shapes, mut last) = (vec!["months", "dates", "years"], None);
        for time in bounds {
            let digits = if time.nanos == 0 { time.seconds } else { 0 };
            shapes.retain(|shape| match *shape {
                "months" => time.is_month(),
                "dates" => (100_101..=(year % 100 + 1) * 10_000 + 1_231).contains(&digits) && date_of(digits).is_some(),
                _ => (1_900..=year + 1).contains(&digits),
            });
            if shapes.is_empty() {
                return Ok(());
            }
            last = last.max(Some(time));
        }
        let Some(last) = last.filter(|last| last.seconds >= year - 10) else { return Ok(()) };
        Err(Error::invalid(format!(
            "all event times look like {} in digits, but they are Unix seconds, so that {} is {last}: write the records \
             into a new group with Unix seconds or timestamps",
            shapes[0], last.seconds
        )))
    }

    /// Whether the Unix seconds are the digits of a month from 1990 to 2099.
    fn is_month(self) -> bool {
        self.nanos == 0 && (199_001..=209_912).contains(&self.seconds) && (1..=12).contains(&(self.seconds % 100))
    }

    fn whole_seconds(self) -> Self {
        Self { nanos: 0, ..self }
    }

    /// Whole seconds since the Unix epoch, rounded down.
    pub fn seconds(self) -> i64 {
        self.seconds
    }

    /// Nanoseconds after [`Self::seconds`].
    pub fn subsec_nanos(self) -> u32 {
        self.nanos
    }

    /// Nanoseconds since the Unix epoch; needs 96 bits at the ends of the range.
    pub fn nanos(self) -> i128 {
        i128::from(self.seconds) * NANOS_PER_SECOND + i128::from(self.nanos)
    }

    /// Microseconds since the Unix epoch, rounded down.
    pub fn micros(self) -> i64 {
        self.seconds * 1_000_000 + i64::from(self.nanos / 1_000)
    }

    /// Whether [`Self::micros`] is exact.
    pub fn is_whole_micros(self) -> bool {
        self.nanos.is_multiple_of(1_000)
    }

    /// The calendar date and time in UTC.
    pub fn to_utc(self) -> NaiveDateTime {
        DateTime::from_timestamp(self.seconds, self.nanos).expect("years 0000 to 9999 fit chrono").naive_utc()
    }
}

/// Below 2^32 seconds, doubles are less than half a microsecond apart.
const EXACT_MICROS_SECONDS_MAX: f64 = 4_294_967_296.0;

impl EventTime {
    /// The event time of the shortest decimal that parses as these Unix seconds; `None` if that is no event time.
    ///
    /// The exact value of the double `1700000000.123` is slightly less than that decimal, so a join with this cut-off
    /// would not find a record that was put with this event time.
    pub fn from_seconds(seconds: f64) -> Option<Self> {
        if let Some(micros) = Self::whole_micros(seconds) {
            return Self::from_micros(micros).ok();
        }
        // Formatted with an exponent, because the smallest doubles would have hundreds of digits.
        Self::parse_seconds(&format!("{seconds:e}")).ok()
    }

    /// The microseconds of [`Self::from_seconds`], if it has no nanoseconds and lies within 136 years of 1970.
    #[inline]
    pub fn whole_micros(seconds: f64) -> Option<i64> {
        // At most one whole number of microseconds parses as this double. If there is one, it is the shortest decimal.
        let micros = (seconds * 1e6 + 0.5_f64.copysign(seconds)) as i64;
        (seconds.abs() < EXACT_MICROS_SECONDS_MAX && micros as f64 / 1e6 == seconds).then_some(micros)
    }

    /// The event time of microseconds since the Unix epoch. Faster than [`Self::from_nanos`].
    ///
    /// # Errors
    /// `Invalid` outside of the years 0000 to 9999.
    pub fn from_micros(micros: i64) -> Result<Self, Error> {
        Self::from_parts(micros.div_euclid(1_000_000), micros.rem_euclid(1_000_000) as u32 * 1_000)
    }
}

impl fmt::Display for EventTime {
    /// For people: ISO-8601 in UTC with 0, 3, 6 or 9 fraction digits. Values that are stored come from [`Self::text`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        WholeSeconds(*self).fmt(f)?;
        match self.nanos {
            0 => {}
            n if n % 1_000_000 == 0 => write!(f, ".{:03}", n / 1_000_000)?,
            n if n % 1_000 == 0 => write!(f, ".{:06}", n / 1_000)?,
            n => write!(f, ".{n:09}")?,
        }
        f.write_str("Z")
    }
}

/// Displays `yyyy-MM-ddTHH:mm:ss`.
struct WholeSeconds(EventTime);

impl fmt::Display for WholeSeconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let utc = self.0.to_utc();
        // Written part by part, because interpreting a format pattern would take most of the time.
        write!(f, "{:04}-{:02}-{:02}T", utc.year(), utc.month(), utc.day())?;
        write!(f, "{:02}:{:02}:{:02}", utc.hour(), utc.minute(), utc.second())
    }
}

/// The date whose year, month and day are these digits.
fn date_of(digits: i64) -> Option<NaiveDate> {
    NaiveDate::from_ymd_opt((digits / 10_000) as i32, (digits / 100 % 100) as u32, (digits % 100) as u32)
}

fn fraction_nanos(digits: &[u8]) -> Option<u32> {
    if digits.is_empty() || digits.len() > 9 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let value = digits.iter().fold(0, |sum, digit| sum * 10 + u32::from(digit - b'0'));
    Some(value * 10_u32.pow(9 - u32::try_from(digits.len()).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_each_type_must_parse_as_the_same_time() {
        for (nanos, iso, seconds) in [
            (0, "1970-01-01T00:00:00.000000000Z", "0"),
            (1_700_000_000_250_000_000, "2023-11-14T22:13:20.250000000Z", "1700000000.25"),
            (-1_500_000_001, "1969-12-31T23:59:58.499999999Z", "-1.500000001"),
        ] {
            let time = EventTime::from_nanos(nanos).expect("in range");
            assert_eq!(time.text(FeatureType::String), iso);
            assert_eq!(time.text(FeatureType::Fractional), seconds);
            for kind in [FeatureType::String, FeatureType::Fractional] {
                assert_eq!(EventTime::parse(kind, &time.text(kind)), Ok(time));
            }
        }
    }

    #[test]
    fn event_times_must_compare_as_timestamps() {
        let early = EventTime::parse_iso("2024-01-01T00:00:00.099999999Z").expect("nine digits");
        let late = EventTime::parse_iso("2024-01-01T00:00:00.1Z").expect("one digit");
        assert!(early < late);
        assert_eq!(late.to_string(), "2024-01-01T00:00:00.100Z");
    }

    #[test]
    fn years_0000_to_9999_must_be_supported() {
        assert_eq!(EventTime::parse_iso("0000-01-01T00:00:00Z").expect("first"), EventTime::MIN);
        assert_eq!(EventTime::parse_iso("9999-12-31T23:59:59.999999999Z").expect("last"), EventTime::MAX);
        assert!(EventTime::MAX.nanos() > i128::from(i64::MAX));
    }

    #[test]
    fn malformed_texts_must_be_refused() {
        for text in [
            "2024-01-31",
            "2024-01-31T08:30:00",
            "2024-01-31 08:30:00Z",
            "2024-01-31T08:30:00+00:00",
            "1700000000",
            "2024-02-30T00:00:00Z",
            "2024-01-31T24:00:00Z",
            "2024-01-31T08:30:00.Z",
            "2024-01-31T08:30:00.1234567890Z",
            "",
        ] {
            assert!(EventTime::parse_iso(text).is_err(), "{text:?} was accepted");
        }
        for text in ["", ".", "1e", "abc", "1_0", "1e40", "-1e12", "NaN", "inf", "0x10"] {
            assert!(EventTime::parse_seconds(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn event_times_too_far_in_the_future_must_be_refused() {
        let now = EventTime::parse_iso("2026-01-01T00:00:00Z").expect("a time");
        let year = Duration::from_hours(24 * 365);
        let check =
            |text: &str, ahead_max| EventTime::parse_iso(text).expect(text).check_ahead(now.micros(), ahead_max);
        for text in ["0000-01-01T00:00:00Z", "2026-01-01T00:00:00Z", "2027-01-01T00:00:00Z"] {
            assert_eq!(check(text, year), Ok(()), "{text}");
        }
        for text in ["2027-01-01T00:00:00.000000001Z", "2113-01-31T08:30:00Z", "9999-12-31T23:59:59.999999999Z"] {
            let refused = check(text, year).expect_err(text);
            assert!(refused.message.contains(text) && refused.message.contains("2027-01-01T00:00:00Z"), "{refused}");
            assert_eq!(check(text, Duration::MAX), Ok(()), "{text}");
        }
        // 160,000,000,000 milliseconds after 1970.
        let refused = EventTime::parse_seconds("160000000000").expect("the year 7040").check_ahead(now.micros(), year);
        let refused = refused.expect_err("too far ahead");
        assert!(refused.message.contains("7040-") && refused.message.contains("1975-01-26T20:26:40Z"), "{refused}");
    }

    #[test]
    fn dates_in_digits_must_not_pass_for_unix_seconds() {
        let check = |number: &str, now: &str| {
            let now = EventTime::parse_iso(now).expect("a time").micros();
            EventTime::parse_seconds(number).expect("a number").check_not_a_date(now)
        };
        let today = "2026-06-01T00:00:00Z";
        for (number, meant) in [
            ("20260601", "1780272000"),
            ("19991231.0", "946598400"),
            ("2026060112", "1780315200"),
            ("202606011230", "1780317000"),
        ] {
            let refused = check(number, today).expect_err(number);
            assert!(refused.message.contains(meant), "{refused}");
        }
        for number in
            ["0", "-20260601", "20260601.5", "20260230", "20261301", "1780272000", "2026060124", "253402300799"]
        {
            assert_eq!(check(number, today), Ok(()), "{number}");
        }
        assert_eq!(check("2026060112", "2034-01-01T00:00:00Z"), Ok(()), "by then it is a clock's time");
    }

    #[test]
    fn months_in_digits_must_be_refused_but_not_a_counter() {
        let check = |numbers: &[&str]| {
            EventTime::check_not_months(numbers.iter().map(|it| EventTime::parse_seconds(it).expect("a number")))
        };
        let refused = check(&["202606", "199912"]).expect_err("months");
        assert!(refused.message.contains("2026-06,"), "{refused}");
        for numbers in [&[][..], &["202612", "202613"], &["202600", "202601"], &["202606.5"], &["100001"]] {
            assert_eq!(check(numbers), Ok(()), "{numbers:?}");
        }
    }

    #[test]
    fn a_history_of_calendar_numbers_must_be_refused_but_not_a_counter() {
        let now = EventTime::parse_iso("2026-06-01T00:00:00Z").expect("a time");
        let check = |numbers: &[&str]| {
            let bounds = numbers.iter().map(|number| EventTime::parse_seconds(number).expect("a number"));
            EventTime::check_not_calendar_numbers(bounds, now)
        };
        for (numbers, shape) in
            [(["199912", "202606"], "months"), (["240229", "260601"], "dates"), (["1995", "2025"], "years")]
        {
            let refused = check(&numbers).expect_err(shape);
            assert!(refused.message.contains(shape) && refused.message.contains(numbers[1]), "{refused}");
        }
        for numbers in [&[][..], &["1", "202606"], &["2000", "2001"], &["2026", "202606"], &["260631"], &["2026.5"]] {
            assert_eq!(check(numbers), Ok(()), "{numbers:?}");
        }
    }

    #[test]
    fn decimal_seconds_must_be_parsed_exactly() {
        let time = EventTime::parse_seconds("1700000000.123456789").expect("a number");
        assert_eq!((time.seconds(), time.subsec_nanos()), (1_700_000_000, 123_456_789));
        assert_eq!(EventTime::parse_seconds("1.7e9").expect("scientific").seconds(), 1_700_000_000);
        let before = EventTime::parse_seconds("-0.5").expect("negative");
        assert_eq!((before.seconds(), before.subsec_nanos()), (-1, 500_000_000));
    }
}
