//! Maps the columns of a file to features of a group, and converts their values as `granary ingest` and `granary load`
//! do: more leniently than a put.

use std::collections::HashSet;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Field, Schema};
use granary_columns::put_columns;
use granary_row::Cells;
use granary_row::columns::PutColumn;
use granary_types::record::{RawValue, check_identifier_type};
use granary_types::{Error, EventTime, Feature, FeatureGroup, FeatureType, Scalar};

use crate::format::json::{check_column_literals, exact_double};
use crate::{Literal, LocalZone, check_literal, parse_json_list};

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
        let hint = if unknown.len() == columns.len() {
            "a CSV file needs a header, which Spark writes only with header=True"
        } else if is_index {
            "to leave out the index of a pandas frame, write it with index=False"
        } else {
            "remove them, or add the features by `granary feature-group update`"
        };
        let (names, group) = (listed(&unknown), &group.name);
        return Err(Error::invalid(format!("feature group {group:?} has no features for columns {names}: {hint}")));
    }
    let mut seen = HashSet::new();
    if let Some(twice) = columns.iter().find(|name| !seen.insert(**name)) {
        return Err(Error::invalid(format!("column {twice:?} occurs twice")));
    }
    let event_time = group.event_time_feature();
    if group.uses_write_time && columns.contains(&event_time.name.as_str()) {
        return Err(group.needless_event_time());
    }
    for needed in group.key_features().chain((!group.uses_write_time).then_some(event_time)) {
        if !columns.contains(&needed.name.as_str()) {
            let message =
                format!("there is no column {:?}, which every record needs; columns: {}", needed.name, listed(columns));
            return Err(Error::invalid(message));
        }
    }
    Ok(columns.iter().filter_map(|name| group.schema.by_name(name).cloned()).collect())
}

/// The features other than key and event time for which there is no column. Rows without them have nulls.
pub fn missing_features(group: &FeatureGroup, has_column: impl Fn(&str) -> bool) -> impl Iterator<Item = &Feature> {
    group.value_features().filter(move |feature| feature.ordinal != group.event_time && !has_column(&feature.name))
}

/// The first few names in quotes, for a message.
pub fn listed(names: &[&str]) -> String {
    let quoted: Vec<String> = names.iter().take(NAMES_LISTED_MAX).map(|name| format!("{name:?}")).collect();
    let more = names.len().saturating_sub(NAMES_LISTED_MAX);
    if more > 0 { format!("{} and {more} more", quoted.join(", ")) } else { quoted.join(", ") }
}

/// Converts the text of a field to a value of the feature; `None` for no value. A text that does not match the type is
/// not changed; the router refuses it.
fn value_of(group: &FeatureGroup, feature: &Feature, text: String, zone: LocalZone) -> Result<Option<RawValue>, Error> {
    let is_event_time = feature.ordinal == group.event_time;
    let holds_any_text = feature.kind == FeatureType::String && feature.collection.is_none() && !is_event_time;
    let is_number = feature.kind.is_number() && !group.is_key(feature.ordinal);
    Ok(Some(match text.as_str() {
        _ if holds_any_text => text.into(),
        "" if feature.kind == FeatureType::Bytes && feature.collection.is_none() => text.into(),
        "" | "NaN" | "nan" => return Ok(None),
        _ if feature.collection.is_some() => match parse_json_list(&text) {
            Some(texts) => {
                check_literal(feature, || Literal::of(&text)).and_then(|()| list_of(feature, texts, zone))?
            }
            None => text.into(),
        },
        _ if is_event_time || feature.kind == FeatureType::Timestamp => time_of(feature, text, zone)?.into(),
        // Not for identifiers: as the key of a read, such a word finds no number.
        "true" | "True" | "TRUE" if is_number => "1".into(),
        "false" | "False" | "FALSE" if is_number => "0".into(),
        _ => respell_integers(feature, text.into()),
    }))
}

/// Converts a time in any usual format to the text that the feature takes.
fn time_of(feature: &Feature, text: String, zone: LocalZone) -> Result<String, Error> {
    if EventTime::parse(feature.kind, &text).is_ok() {
        return Ok(text);
    }
    Ok(zone.parse_time(&feature.name, &text)?.map_or(text, |time| time.text(feature.kind)))
}

fn list_of(feature: &Feature, texts: Vec<String>, zone: LocalZone) -> Result<RawValue, Error> {
    if feature.kind != FeatureType::Timestamp {
        return Ok(respell_integers(feature, texts.into()));
    }
    texts.into_iter().map(|text| time_of(feature, text, zone)).collect::<Result<_, _>>().map(RawValue::List)
}

/// Data frames write the integer 7 as `7.0` if its column has missing values, and Java writes a large one as `1.0E7`.
pub fn respell_integers(feature: &Feature, mut value: RawValue) -> RawValue {
    let texts = match &mut value {
        _ if !matches!(feature.kind, FeatureType::Integral | FeatureType::Boolean) => &mut [][..],
        RawValue::Text(text) => std::slice::from_mut(text),
        RawValue::List(texts) => &mut texts[..],
        _ => &mut [][..],
    };
    for text in texts {
        // With `E+`, a spreadsheet shows a number whose last digits it has cut.
        let is_scientific = text.contains(['e', 'E']) && !text.contains("E+");
        if let Some(number) = is_scientific.then(|| exact_double(text)).flatten().filter(|it| it.abs() < 1e15) {
            *text = number.to_string();
        }
        let parts = text.split_once('.').filter(|(_, zeros)| !zeros.is_empty() && zeros.bytes().all(|it| it == b'0'));
        text.truncate(parts.map_or(text.len(), |(whole, _)| whole.len()));
    }
    value
}

/// Converts one value for a feature; `None` for no value, which NaN is too. Times without a zone are in `zone`.
///
/// # Errors
/// `Invalid` for a float as a text key, and those of [`LocalZone`].
pub fn convert_value(
    group: &FeatureGroup,
    feature: &Feature,
    value: RawValue,
    zone: LocalZone,
) -> Result<Option<RawValue>, Error> {
    match value {
        RawValue::Text(text) => value_of(group, feature, text, zone),
        RawValue::List(texts) => list_of(feature, texts, zone).map(Some),
        value if is_nan(&value) => Ok(None),
        value => check_identifier_type(group, feature, &value).map(|()| Some(value)),
    }
}

/// The values of one feature, by row. `None` for a row without one.
pub type FeatureValues<'a> = (&'a Feature, Vec<Option<RawValue>>);

/// Converts each column of a batch to the values of its feature. NaN is no value. Times without a zone are in `zone`.
///
/// # Errors
/// Those of [`put_columns`], of [`check_literal`] and of [`LocalZone`].
pub fn values_of<'a>(
    group: &'a FeatureGroup,
    batch: &RecordBatch,
    zone: LocalZone,
) -> Result<Vec<FeatureValues<'a>>, Error> {
    let feature_of = |name: &str| group.schema.by_name(name).ok_or_else(|| group.unknown_feature(name));
    for column in batch.schema_ref().fields() {
        check_column_literals(feature_of(column.name())?, column)?;
    }
    let convert = |PutColumn { feature, present, values }| {
        let feature = feature_of(&feature)?;
        let cells = Cells::new(values).expect("the lengths are those of the Arrow column");
        let given = (0..batch.num_rows()).map(|row| present.get(row).then(|| cells.get(row).map_text(str::to_owned)));
        let values = given.map(|value| value.map_or(Ok(None), |value| convert_value(group, feature, value, zone)));
        Ok((feature, values.collect::<Result<_, Error>>()?))
    };
    let columns = put_columns(&with_instants(group, batch, zone)?, group)?;
    columns.into_iter().map(convert).collect()
}

/// Gives all timestamps a zone.
fn with_instants(group: &FeatureGroup, batch: &RecordBatch, zone: LocalZone) -> Result<RecordBatch, Error> {
    let (mut fields, mut columns) = (Vec::new(), Vec::<ArrayRef>::new());
    for (field, column) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        let column = match *field.name() == group.event_time_feature().name {
            true => zone.to_event_times(field.name(), column)?,
            false => zone.to_instants(field.name(), column)?,
        };
        fields.push(Field::clone(field).with_data_type(column.data_type().clone()));
        columns.push(column);
    }
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Schema::new(fields).into(), columns, &options)
        .map_err(|error| Error::invalid(error.to_string()))
}

fn is_nan(value: &RawValue) -> bool {
    match value {
        RawValue::Fractional(number) => number.is_nan(),
        RawValue::Packed(packed) => matches!(packed.view().as_scalar(), Some(Scalar::Float32(it)) if it.is_nan()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use granary_proto::convert::feature_group_from_wire;
    use granary_proto::v1;

    use super::*;

    /// A group with a feature of each type.
    fn group(event_time: v1::FeatureType) -> FeatureGroup {
        let feature = |name: &str, kind: v1::FeatureType, collection: v1::CollectionType| v1::Feature {
            name: name.to_owned(),
            r#type: kind.into(),
            collection: collection.into(),
            ..v1::Feature::default()
        };
        use v1::CollectionType::{List, Unspecified as Scalar};
        use v1::FeatureType::{Fractional, Integral, String};
        feature_group_from_wire(&v1::FeatureGroup {
            id: 1,
            name: "users".to_owned(),
            features: vec![
                feature("id", String, Scalar),
                feature("at", event_time, Scalar),
                feature("n", Integral, Scalar),
                feature("x", Fractional, Scalar),
                feature("tags", String, List),
            ],
            record_identifier_feature: "id".to_owned(),
            event_time_feature: "at".to_owned(),
            online: Some(v1::OnlineConfig::default()),
            ..v1::FeatureGroup::default()
        })
        .expect("a group")
    }

    #[test]
    fn unknown_and_missing_columns_are_refused() {
        let group = group(v1::FeatureType::String);
        let names = |columns: &[&str]| {
            let features = features_of(&group, columns).map_err(|error| error.message)?;
            Ok::<_, String>(features.into_iter().map(|feature| feature.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&["x", "at", "id"]).expect("known"), ["x", "at", "id"]);
        for (columns, word) in [
            (&["id", "at", "y"][..], "columns \"y\": remove them, or add the features"),
            (&["a", "2024-01-31"], "header=True"),
            (&["", "id", "at"], "index=False"),
            (&["id", "at", "__index_level_0__"], "index=False"),
            (&["id", "at", "id"], "\"id\" occurs twice"),
            (&["id", "x"], "no column \"at\""),
            (&["at"], "no column \"id\""),
        ] {
            let refused = names(columns).expect_err(word);
            assert!(refused.contains(word), "{refused}");
        }
    }

    #[test]
    fn texts_are_converted_to_the_type_of_the_feature() {
        let text = |kind, name: &str, text: &str| {
            let group = group(kind);
            let utc = LocalZone::parse("UTC").expect("a zone");
            value_of(&group, group.schema.by_name(name).expect("a feature"), text.to_owned(), utc).expect("no error")
        };
        let (iso, seconds) = (v1::FeatureType::String, v1::FeatureType::Fractional);
        for (kind, name, given, taken) in [
            (iso, "at", "2024-01-31T08:30:00Z", "2024-01-31T08:30:00Z"),
            (iso, "at", "2024-01-31 08:30:00", "2024-01-31T08:30:00.000000000Z"),
            (iso, "at", "2024-01-31 08:30:00.25+02:00", "2024-01-31T06:30:00.250000000Z"),
            (iso, "at", "2024-01-31", "2024-01-31T00:00:00.000000000Z"),
            (iso, "at", "31.01.2024", "31.01.2024"),
            (iso, "at", "1706689800", "1706689800"),
            (seconds, "at", "1706689800.5", "1706689800.5"),
            (seconds, "at", "2024-01-31 08:30:00", "1706689800"),
            (iso, "n", "7.0", "7"),
            (iso, "n", "7.5", "7.5"),
            (iso, "n", "007", "007"),
            (iso, "n", "7.", "7."),
            (iso, "n", "True", "1"),
            (iso, "x", "7.0", "7.0"),
            (iso, "id", "True", "True"),
            (iso, "id", "NaN", "NaN"),
            (iso, "tags", "a", "a"),
        ] {
            assert_eq!(text(kind, name, given), Some(taken.into()), "{name} {given}");
        }
        let list = RawValue::List(vec!["a".to_owned(), "1".to_owned()]);
        assert_eq!(text(iso, "tags", r#"["a", 1]"#), Some(list));
        for (name, given) in [("x", "NaN"), ("n", "nan"), ("n", ""), ("tags", "")] {
            assert_eq!(text(iso, name, given), None, "{name} {given}");
        }
    }
}
