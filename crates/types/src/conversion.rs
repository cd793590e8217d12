//! Converts a value of any type to the type of a feature, or refuses it. No conversion loses a digit.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::IgnoredAny;

use crate::number::{FLOAT32_INEXACT_FROM, FLOAT64_INEXACT_FROM};
use crate::{Error, EventTime, Feature, FeatureType, Scalar};

/// The most characters of a value in an error message.
const SHOWN_LEN_MAX: usize = 200;
/// The most levels of arrays and objects in a Json. The usual parsers of Python, Java, Go and Rust read these.
const JSON_DEPTH_MAX: usize = 100;

/// Converts a scalar for a feature. Returns `None` if the scalar's text must be [parsed](parse) instead.
///
/// # Errors
/// `Invalid`, with the feature's name.
pub(crate) fn convert<'a>(feature: &Feature, given: Scalar<'a>) -> Result<Option<Scalar<'a>>, Error> {
    let (name, kind) = (&feature.name, feature.kind);
    let inexact_from = if given.kind() == FeatureType::Float32 { FLOAT32_INEXACT_FROM } else { FLOAT64_INEXACT_FROM };
    Ok(Some(match (kind, given) {
        // A String takes the text of any number, also `NaN`.
        (FeatureType::String, Scalar::Fractional(_) | Scalar::Float32(_)) => return Ok(None),
        _ if !given.is_valid() => return Err(wrong(feature, &given.text())),
        _ if given.kind() == kind => given,
        (_, Scalar::String(_)) => return Ok(None),
        (FeatureType::Bytes, _) | (_, Scalar::Bytes(_)) => {
            return Err(Error::invalid(format!("feature {name:?} has the type {kind}, got {}", given.kind())));
        }
        (FeatureType::Fractional | FeatureType::Float32, Scalar::Integral(number)) => {
            let (double, float) = (number as f64, number as f32);
            match kind {
                FeatureType::Fractional if double as i128 == i128::from(number) => Scalar::Fractional(double),
                FeatureType::Float32 if float as i128 == i128::from(number) => Scalar::Float32(float),
                _ => return Err(Error::invalid(format!("the {kind} feature {name:?} cannot hold {number} exactly"))),
            }
        }
        (FeatureType::Fractional, Scalar::Float32(number)) => Scalar::Fractional(number.into()),
        (FeatureType::Float32, Scalar::Fractional(number)) => Scalar::Float32(narrow(feature, number)?),
        (FeatureType::Integral, Scalar::Float32(number)) => return check_integer(name, number.into(), inexact_from),
        (FeatureType::Integral, Scalar::Fractional(number)) => return check_integer(name, number, inexact_from),
        (_, Scalar::Boolean(value)) if kind.is_number() => return convert(feature, Scalar::Integral(value.into())),
        _ => return Ok(None),
    }))
}

/// Refuses a float that stands for several integers.
fn check_integer(name: &str, number: f64, inexact_from: f64) -> Result<Option<Scalar<'static>>, Error> {
    if number.abs() < inexact_from {
        return Ok(None);
    }
    Err(Error::invalid(format!("feature {name:?} takes an integer, and the float {number:e} may have lost digits")))
}

/// Parses a text as a scalar of the feature's type. Bytes are decoded into `buffer`.
///
/// # Errors
/// `Invalid`, with the feature's name and the expected format.
pub(crate) fn parse<'a>(feature: &Feature, text: &'a str, buffer: &'a mut Vec<u8>) -> Result<Scalar<'a>, Error> {
    let double = || text.parse().ok().filter(|number: &f64| number.is_finite());
    let parsed = match feature.kind {
        FeatureType::String => Some(Scalar::String(text)),
        FeatureType::Integral => text.parse().ok().map(Scalar::Integral),
        FeatureType::Fractional => double().map(Scalar::Fractional),
        FeatureType::Float32 => double().map(|number| narrow(feature, number)).transpose()?.map(Scalar::Float32),
        FeatureType::Boolean => match text {
            "true" | "True" | "TRUE" | "1" => Some(Scalar::Boolean(true)),
            "false" | "False" | "FALSE" | "0" => Some(Scalar::Boolean(false)),
            _ => None,
        },
        FeatureType::Timestamp => match EventTime::parse_iso(text) {
            Ok(time) if !time.is_whole_micros() => {
                let problem = "is a Timestamp, which has microseconds: round the time, or use a String";
                return Err(Error::invalid(format!("feature {:?} {problem}: value={text}", feature.name)));
            }
            parsed => parsed.ok().map(|time| Scalar::Timestamp(time.micros())),
        },
        FeatureType::Bytes => {
            buffer.clear();
            let decoded = STANDARD.decode_vec(text, buffer);
            decoded.is_ok().then_some(Scalar::Bytes(buffer))
        }
        FeatureType::Json => match serde_json::from_str::<IgnoredAny>(text) {
            Ok(_) if json_depth(text) > JSON_DEPTH_MAX => {
                let name = &feature.name;
                return Err(Error::invalid(format!("feature {name:?} takes JSON of at most {JSON_DEPTH_MAX} levels")));
            }
            parsed => parsed.ok().map(|_| Scalar::String(text)),
        },
    };
    parsed.ok_or_else(|| wrong(feature, text))
}

/// The deepest nesting of arrays and objects in valid JSON.
fn json_depth(json: &str) -> usize {
    let (mut bytes, mut is_in_text, mut depth, mut deepest) = (json.bytes(), false, 0, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_text = !is_in_text,
            b'[' | b'{' if !is_in_text => (depth, deepest) = (depth + 1, deepest.max(depth + 1)),
            b']' | b'}' if !is_in_text => depth -= 1,
            _ => {}
        }
    }
    deepest
}

/// The float of 32 bits that has all digits of a double.
///
/// `0.1` is accepted, because it is how such a float is printed and read from JSON. So is `0.100000001`, the same float with
/// more digits. `0.123456789012` is refused.
fn narrow(feature: &Feature, number: f64) -> Result<f32, Error> {
    if f64::from(number as f32) == number {
        return Ok(number as f32);
    }
    // By way of the decimal, because its double can lie exactly between two floats.
    let decimal = format!("{number:e}");
    let digits = decimal.bytes().take_while(|byte| *byte != b'e').filter(u8::is_ascii_digit).count();
    let has_all_digits = |float: &f32| format!("{float:e}") == decimal || format!("{float:.*e}", digits - 1) == decimal;
    decimal.parse().ok().filter(has_all_digits).ok_or_else(|| {
        let problem = "has floats of 32 bits, which would round the value: convert it to float32 first";
        Error::invalid(format!("feature {:?} {problem}: value={number:?}", feature.name))
    })
}

fn wrong(feature: &Feature, text: &str) -> Error {
    let wanted = match feature.kind {
        FeatureType::String => "a text",
        FeatureType::Integral => "an integer of 64 bits",
        FeatureType::Fractional | FeatureType::Float32 => "a finite decimal number",
        FeatureType::Boolean => "true or false",
        FeatureType::Timestamp => "a time in the years 0000 to 9999, in ISO-8601 and UTC such as 2024-01-31T08:30:00Z",
        FeatureType::Bytes => "bytes, or their text in Base64",
        FeatureType::Json => "the text of a JSON value",
    };
    let shown: String = text.chars().take(SHOWN_LEN_MAX).collect();
    Error::invalid(format!("feature {:?} takes {wanted}, got {shown:?}", feature.name))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::FeatureOrdinal;

    fn float_of(text: &str) -> Option<f32> {
        let feature = Feature::new(FeatureOrdinal(0), "f", FeatureType::Float32);
        match parse(&feature, text, &mut Vec::new()) {
            Ok(Scalar::Float32(number)) => Some(number),
            _ => None,
        }
    }

    proptest! {
        #[test]
        fn every_usual_text_of_a_float_gives_that_float(bits: u32) {
            let float = f32::from_bits(bits);
            prop_assume!(float.is_finite());
            for text in [format!("{float}"), format!("{float:.8e}"), format!("{:e}", f64::from(float))] {
                prop_assert_eq!(float_of(&text).map(f32::to_bits), Some(bits), "{}", text);
            }
        }
    }

    #[test]
    fn numbers_that_a_float_would_round_are_refused() {
        for text in ["0.123456789012", "16777217", "1e39", "1e-46", "0.30000000000000004", "NaN"] {
            assert_eq!(float_of(text), None, "{text}");
        }
        // By way of a double, this decimal would become the neighbouring float.
        assert_eq!(float_of("7.038531e-26"), "7.038531e-26".parse().ok());
    }
}
