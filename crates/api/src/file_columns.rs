//! Maps the columns of a file to features of a group, and converts their values as `granary ingest` and `granary load`
//! do: more leniently than a put.

use std::collections::HashSet;

use arrow::array::RecordBatch;
use arrow::array::timezone::Tz;
use arrow::compute::kernels::cast_utils::string_to_datetime;
use granary_router::{PutColumn, Values};
use granary_types::record::RawValue;
use granary_types::{Error, EventTime, Feature, FeatureGroup, FeatureType, NumberText};
use serde_json::Value as Json;

use crate::grpc::put_columns;

/// The number of names in an error message.
const NAMES_LISTED_MAX: usize = 10;

/// Returns the feature of each column.
///
/// # Errors
/// `Invalid` if the group has no feature for a column, if a column occurs twice, or if the record identifier or the
/// event time is missing.
pub fn features_of(group: &FeatureGroup, columns: &[&str]) -> Result<Vec<Feature>, Error> {
    let unknown: Vec<&str> = columns.iter().copied().filter(|name| group.schema.by_name(name).is_none()).collect();
    if !unknown.is_empty() {
        let is_index = unknown.iter().any(|name| name.is_empty() || name.starts_with("__index_level_"));
        let hint = match is_index {
            true => "to leave out the index of a pandas frame, write it with index=False",
            false => "remove them, or add the features by `granary feature-group update`",
        };
        let (names, group) = (listed(&unknown), &group.name);
        return Err(Error::invalid(format!("feature group {group:?} has no features for columns {names}: {hint}")));
    }
    let mut seen = HashSet::new();
    if let Some(twice) = columns.iter().find(|name| !seen.insert(**name)) {
        return Err(Error::invalid(format!("column {twice:?} occurs twice")));
    }
    for needed in [group.record_identifier_feature(), group.event_time_feature()] {
        if !columns.contains(&needed.name.as_str()) {
            let message =
                format!("there is no column {:?}, which every record needs; columns: {}", needed.name, listed(columns));
            return Err(Error::invalid(message));
        }
    }
    Ok(columns.iter().filter_map(|name| group.schema.by_name(name).cloned()).collect())
}

fn listed(names: &[&str]) -> String {
    let quoted: Vec<String> = names.iter().take(NAMES_LISTED_MAX).map(|name| format!("{name:?}")).collect();
    let more = names.len().saturating_sub(NAMES_LISTED_MAX);
    if more > 0 { format!("{} and {more} more", quoted.join(", ")) } else { quoted.join(", ") }
}

/// Converts the text of a field to a value of the feature. A text that does not match the type is not changed; the
/// router refuses it.
pub fn value_of(group: &FeatureGroup, feature: &Feature, text: &str) -> RawValue {
    if feature.collection.is_some() {
        let elements = serde_json::from_str::<Vec<Json>>(text).ok();
        let texts = elements.and_then(|elements| elements.iter().map(json_text).collect());
        return texts.map_or_else(|| text.into(), RawValue::List);
    }
    if feature.ordinal == group.event_time {
        return event_time(feature.kind, text).into();
    }
    match feature.kind {
        FeatureType::Integral => integer(text).into(),
        FeatureType::String | FeatureType::Fractional => text.into(),
    }
}

/// Converts a usual timestamp such as `2024-01-31 08:30:00+01:00` to the format of the event time feature. Without a
/// time zone it is in UTC.
fn event_time(kind: FeatureType, text: &str) -> String {
    if EventTime::parse(kind, text).is_ok() {
        return text.to_owned();
    }
    let utc: Tz = "+00:00".parse().expect("an offset");
    let time = string_to_datetime(&utc, text).ok();
    let time = time.and_then(|time| EventTime::from_parts(time.timestamp(), time.timestamp_subsec_nanos()).ok());
    time.map_or_else(|| text.to_owned(), |time| time.text(kind))
}

/// Converts what data frames write for integers: `True`, and `7.0` if the column has missing values.
fn integer(text: &str) -> &str {
    match text {
        "true" | "True" | "TRUE" => "1",
        "false" | "False" | "FALSE" => "0",
        _ => match text.split_once('.') {
            Some((whole, zeros)) if !zeros.is_empty() && zeros.bytes().all(|digit| digit == b'0') => whole,
            _ => text,
        },
    }
}

/// The text of a JSON value that a feature can take; `None` for null, arrays and objects.
pub fn json_text(value: &Json) -> Option<String> {
    match value {
        Json::String(text) => Some(text.clone()),
        // Data frames write integers as 7.0 if the column has missing values.
        Json::Number(number) if number.is_f64() => Some(NumberText::default().fraction(number.as_f64()?).to_owned()),
        Json::Number(_) | Json::Bool(_) => Some(value.to_string()),
        Json::Null | Json::Array(_) | Json::Object(_) => None,
    }
}

/// The values of one feature, by row. `None` for a row without one.
pub type FeatureValues<'a> = (&'a Feature, Vec<Option<RawValue>>);

/// Converts each column of a batch to the values of its feature.
///
/// # Errors
/// Those of [`put_columns`].
pub fn values_of<'a>(group: &'a FeatureGroup, batch: &RecordBatch) -> Result<Vec<FeatureValues<'a>>, Error> {
    let feature_of = |name: &str| group.schema.by_name(name).ok_or_else(|| group.unknown_feature(name));
    let convert = |PutColumn { feature, present, values }| {
        let feature = feature_of(&feature)?;
        let values = raw_values(values).into_iter().enumerate().map(|(row, value)| match value {
            _ if !present.get(row) => None,
            RawValue::Text(text) => Some(value_of(group, feature, &text)),
            value => Some(value),
        });
        Ok((feature, values.collect()))
    };
    put_columns(batch, |name| Ok(feature_of(name)?.kind))?.into_iter().map(convert).collect()
}

/// The values of a column, by row.
fn raw_values(values: Values) -> Vec<RawValue> {
    match values {
        Values::Doubles(numbers) => numbers.into_iter().map(RawValue::Fractional).collect(),
        Values::Integers(numbers) => numbers.into_iter().map(RawValue::Integral).collect(),
        Values::Texts(texts) => {
            let mut rest = texts.data.as_str();
            let next = |length: &u32| {
                let (text, others) = rest.split_at(*length as usize);
                rest = others;
                RawValue::Text(text.to_owned())
            };
            texts.lengths.iter().map(next).collect()
        }
        Values::Lists(lengths, elements) => {
            let mut elements = raw_values(*elements).into_iter();
            let mut next =
                |length: u32| elements.by_ref().take(length as usize).flat_map(RawValue::into_texts).collect();
            lengths.into_iter().map(|length| RawValue::List(next(length))).collect()
        }
    }
}
