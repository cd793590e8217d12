//! The records that every system stores: 50 features (20 fractions, 20 integers, 10 texts) with a total of about 480
//! bytes.
//!
//! Two of the texts are the identifier and the event time. The key and the version determine all values.

use std::fmt::{self, Write};
use std::sync::LazyLock;

use granary_client::v1::{self, FeatureType};
use granary_client::{PutColumn, Texts, Values};

/// The number of features, including the identifier and the event time.
pub(crate) const FEATURES: usize = 50;
const FRACTIONS: usize = 20;
const INTEGERS: usize = 20;
const TEXTS: usize = 8;

/// The name of the feature group, and of its counterpart in other systems.
pub(crate) const GROUP: &str = "bench-wide";
/// The feature with the record identifier.
pub(crate) const IDENTIFIER: &str = "entity";
/// The feature with the event time.
pub(crate) const EVENT_TIME: &str = "at";
/// The features of a read that does not need all of them.
pub(crate) const FIVE_FEATURES: [&str; 5] = ["f1", "f7", "i3", "i11", "s2"];

/// The names of the other features: f0 to f19, i0 to i19, s0 to s7.
pub(crate) static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let names = |letter, count| (0..count).map(move |n| format!("{letter}{n}"));
    names('f', FRACTIONS).chain(names('i', INTEGERS)).chain(names('s', TEXTS)).collect()
});

/// A feature's value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    Fraction(f64),
    Integer(i64),
    Text(String),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fraction(value) => value.fmt(f),
            Self::Integer(value) => value.fmt(f),
            Self::Text(text) => text.fmt(f),
        }
    }
}

pub(crate) fn feature_group() -> v1::CreateFeatureGroupRequest {
    let feature = |name: &str, kind: FeatureType| v1::Feature {
        name: name.to_owned(),
        r#type: kind.into(),
        ..Default::default()
    };
    let own = [feature(IDENTIFIER, FeatureType::String), feature(EVENT_TIME, FeatureType::Fractional)];
    let features = NAMES.iter().zip(values(0, 0)).map(|(name, value)| match value {
        Value::Fraction(_) => feature(name, FeatureType::Fractional),
        Value::Integer(_) => feature(name, FeatureType::Integral),
        Value::Text(_) => feature(name, FeatureType::String),
    });
    v1::CreateFeatureGroupRequest {
        name: GROUP.to_owned(),
        features: own.into_iter().chain(features).collect(),
        record_identifier_feature: IDENTIFIER.to_owned(),
        event_time_feature: EVENT_TIME.to_owned(),
        online: Some(v1::OnlineConfig::default()),
        offline: Some(v1::OfflineConfig::default()),
        ..Default::default()
    }
}

/// The values of [`NAMES`], in that order, for a key and a version.
pub(crate) fn values(key: u64, version: u64) -> impl Iterator<Item = Value> {
    let fractions = (0..FRACTIONS).map(move |n| Value::Fraction(fraction(key, version, n)));
    let integers = (0..INTEGERS).map(move |n| Value::Integer(integer(key, version, n)));
    let texts = (0..TEXTS).map(move |n| Value::Text(text(key, version, n)));
    fractions.chain(integers).chain(texts)
}

fn fraction(key: u64, version: u64, n: usize) -> f64 {
    (mix(key, version, n as u64 + 1) % 1_000_003) as f64 / 1_000.0
}

fn integer(key: u64, version: u64, n: usize) -> i64 {
    (mix(key, version, n as u64 + 3) % 1_000).cast_signed()
}

fn text(key: u64, version: u64, n: usize) -> String {
    format!("v{:07}", mix(key, version, n as u64 + 5) % 5_000)
}

fn mix(key: u64, version: u64, factor: u64) -> u64 {
    key.wrapping_mul(0x9E37_79B9).wrapping_add(version).wrapping_mul(factor)
}

/// Returns records, given by key and version, as columns, including the identifier and the event time.
pub(crate) fn columns(records: &[(u64, u64)], second: u64) -> Vec<PutColumn> {
    let texts = |text: &dyn Fn(u64, u64) -> String| -> Texts {
        records.iter().map(|(key, version)| text(*key, *version)).collect()
    };
    let own = [
        PutColumn::new(IDENTIFIER, texts(&|key, _| identifier(key))),
        PutColumn::new(EVENT_TIME, texts(&|_, version| event_time(second, version))),
    ];
    let numbers = |n: usize| records.iter().map(move |(key, version)| (*key, *version, n));
    let fractions = (0..FRACTIONS)
        .map(|n| Values::Doubles(numbers(n).map(|(key, version, n)| fraction(key, version, n)).collect()));
    let integers =
        (0..INTEGERS).map(|n| Values::Integers(numbers(n).map(|(key, version, n)| integer(key, version, n)).collect()));
    let texts = (0..TEXTS).map(|n| Values::Texts(texts(&|key, version| text(key, version, n))));
    let features = NAMES.iter().zip(fractions.chain(integers).chain(texts));
    own.into_iter().chain(features.map(|(name, values)| PutColumn::new(name, values))).collect()
}

/// The record identifier of a key.
pub(crate) fn identifier(key: u64) -> String {
    // Reserves enough space at once. `format!` starts with less, which cost a tenth of the client's time in batch
    // reads.
    let mut text = String::with_capacity(16);
    write!(text, "entity-{key:08}").expect("writing to a string cannot fail");
    text
}

/// A unique event time for each version. All are within one second, so that the offline store does not write many small
/// files.
pub(crate) fn event_time(second: u64, version: u64) -> String {
    format!("{second}.{version:09}")
}

/// The record as compact bytes, as an application would pack it that knows the schema and stores blobs.
pub(crate) fn packed(key: u64, version: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(480);
    let text = |bytes: &mut Vec<u8>, text: &str| {
        bytes.extend(u32::try_from(text.len()).unwrap_or(0).to_le_bytes());
        bytes.extend(text.as_bytes());
    };
    text(&mut bytes, &identifier(key));
    text(&mut bytes, &event_time(1_000_000_000, version));
    for value in values(key, version) {
        match value {
            Value::Fraction(value) => bytes.extend(value.to_le_bytes()),
            Value::Integer(value) => bytes.extend(value.to_le_bytes()),
            Value::Text(value) => text(&mut bytes, &value),
        }
    }
    bytes
}

/// Returns the keys in a pseudo-random order that is the same in every run.
pub(crate) fn scattered_key(number: u64, keys: u64) -> u64 {
    number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % keys
}

/// The keys of batch `number`, with `count` keys per batch.
pub(crate) fn scattered_keys(number: u64, count: u64, keys: u64) -> impl Iterator<Item = u64> {
    (number * count..(number + 1) * count).map(move |n| scattered_key(n, keys))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_has_the_documented_size() {
        assert_eq!(NAMES.len() + 2, FEATURES);
        assert_eq!(values(7, 1).count(), NAMES.len());
        let bytes = packed(7, 1).len();
        assert!((440..=500).contains(&bytes), "{bytes}");
        assert!(FIVE_FEATURES.iter().all(|name| NAMES.iter().any(|known| known == name)));
    }
}
