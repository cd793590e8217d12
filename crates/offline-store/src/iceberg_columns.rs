//! The columns of an Iceberg table, with their field ids.
//!
//! Iceberg identifies columns by field id. The first ten columns after the features have 1 to 10, in their order, and
//! further ones count from 200,000. A feature with ordinal `n` has `11 + 2n`, and if it is a collection, its elements
//! have `12 + 2n`. Ordinals are never reused, so an id means the same column in every file and every schema.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use granary_types::FeatureGroup;
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use serde_json::{Value, json};

use crate::schema::{EVENT_TIME, arrow_schema, feature_type};

/// The field id of the first feature.
const FIRST_FEATURE: i32 = 11;
/// The field id of the eleventh column after the features, which no ordinal of 16 bits reaches.
const FIRST_ABOVE_FEATURES: i32 = 200_000;

/// A column and its field id.
#[derive(Debug, Clone)]
pub(crate) struct Column {
    pub(crate) id: i32,
    pub(crate) field: Arc<Field>,
}

impl Column {
    /// The field id of a list's elements.
    fn element_id(&self) -> i32 {
        self.id + 1
    }

    fn json_type(&self) -> Value {
        match self.field.data_type() {
            DataType::List(element) => json!({
                "type": "list",
                "element-id": self.element_id(),
                "element": scalar_type(element.data_type()),
                "element-required": false,
            }),
            scalar => json!(scalar_type(scalar)),
        }
    }
}

fn scalar_type(kind: &DataType) -> &'static str {
    match kind {
        DataType::Utf8 => "string",
        DataType::Int64 => "long",
        DataType::Int32 => "int",
        DataType::Float64 => "double",
        DataType::Float32 => "float",
        DataType::Boolean => "boolean",
        DataType::Timestamp(..) => "timestamptz",
        DataType::Binary => "binary",
        other => unreachable!("a table has no column of type {other}"),
    }
}

/// The columns of a group's table, in order.
pub(crate) fn columns(group: &FeatureGroup) -> Vec<Column> {
    let schema = arrow_schema(group);
    let features = group.schema.features().iter().map(|feature| FIRST_FEATURE + 2 * i32::from(feature.ordinal.0));
    let ids = features.chain(1..FIRST_FEATURE).chain(FIRST_ABOVE_FEATURES..);
    ids.zip(schema.fields()).map(|(id, field)| Column { id, field: field.clone() }).collect()
}

/// The field id of the group's event time feature, by which its table is partitioned.
pub(crate) fn event_time_feature_id(group: &FeatureGroup) -> i32 {
    FIRST_FEATURE + 2 * i32::from(group.event_time.0)
}

/// The field id of the column with the event time as a timestamp.
pub(crate) fn event_time_id(group: &FeatureGroup) -> i32 {
    let found = columns(group).into_iter().find(|column| column.field.name() == EVENT_TIME);
    found.expect("every table has the column").id
}

/// The highest field id in the columns of a group.
pub(crate) fn last_column_id(group: &FeatureGroup) -> i32 {
    columns(group).last().expect("every table has columns").id
}

/// The Arrow schema of a group's files, with the field ids that Parquet stores.
pub(crate) fn schema_with_field_ids(group: &FeatureGroup) -> SchemaRef {
    let metadata = |id: i32| HashMap::from([(PARQUET_FIELD_ID_META_KEY.to_owned(), id.to_string())]);
    let fields = columns(group).into_iter().map(|column| {
        let field = column.field.as_ref().clone().with_metadata(metadata(column.id));
        match column.field.data_type() {
            DataType::List(element) => {
                let element = element.as_ref().clone().with_metadata(metadata(column.element_id()));
                field.with_data_type(DataType::List(Arc::new(element)))
            }
            _ => field,
        }
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// The id of the schema with the group's columns. A schema is only replaced by one with a higher id. Tables of the first
/// release have the version of the features as their id, and one column less.
pub(crate) fn schema_id(group: &FeatureGroup) -> u32 {
    group.schema.version.0 + 1
}

/// The columns as an Iceberg schema.
pub(crate) fn schema_json(group: &FeatureGroup) -> Value {
    let fields = columns(group).into_iter().map(
        |column| json!({ "id": column.id, "name": column.field.name(), "required": false, "type": column.json_type() }),
    );
    json!({ "type": "struct", "schema-id": schema_id(group), "fields": fields.collect::<Vec<_>>() })
}

/// The names by which readers find columns in files without field ids (`schema.name-mapping.default`).
pub(crate) fn name_mapping(group: &FeatureGroup) -> String {
    let mapping = |column: Column| {
        let mut mapped = json!({ "field-id": column.id, "names": [column.field.name()] });
        if let DataType::List(element) = column.field.data_type() {
            mapped["fields"] = json!([{ "field-id": column.element_id(), "names": [element.name()] }]);
        }
        mapped
    };
    // PyIceberg refuses a file that has a column without a mapping.
    let dropped = group.schema.dropped().iter().map(|dropped| &dropped.feature);
    let dropped: BTreeMap<_, _> =
        dropped.filter(|old| group.schema.by_name(&old.name).is_none()).map(|old| (&old.name, old)).collect();
    let dropped = dropped.into_values().map(|old| Column {
        id: FIRST_FEATURE + 2 * i32::from(old.ordinal.0),
        field: Arc::new(Field::new(&old.name, feature_type(old), true)),
    });
    Value::from_iter(columns(group).into_iter().chain(dropped).map(mapping)).to_string()
}

/// The directory of a day's files: `{event time feature}_trunc=2024-01-31`. It is below a directory with a random name.
pub(crate) fn day_directory(group: &FeatureGroup, day: &str) -> String {
    format!("{}_trunc={day}", group.event_time_feature().name)
}

/// The day in a file's path, which all of its event times should have. `feature` is the name of the event time feature.
pub(crate) fn parse_day<'a>(feature: &str, path: &'a str) -> Option<&'a str> {
    let (directory, _) = path.rsplit_once('/')?;
    let directory = directory.rsplit_once('/').map_or(directory, |(_, last)| last);
    let day = directory.strip_prefix(feature)?.strip_prefix("_trunc=")?;
    (day.len() == DAY_LEN).then_some(day)
}

/// The number of characters of an event time's text that give the day.
pub(crate) const DAY_LEN: usize = 10;

/// The name of the partition field. Feature names never end in `_`, so the longer name is free if a feature has the
/// usual one.
pub(crate) fn partition_name(group: &FeatureGroup) -> String {
    let name = format!("{}_trunc", group.event_time_feature().name);
    let taken = group.schema.features().iter().any(|feature| feature.name.eq_ignore_ascii_case(&name));
    if taken { name + "_" } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_parsed_only_from_the_directory_of_the_event_time_feature() {
        assert_eq!(parse_day("at", "x7Kq0b2Z/at_trunc=2024-01-31/f.parquet"), Some("2024-01-31"));
        assert_eq!(parse_day("at", "at_trunc=2024-01-31/f.parquet"), Some("2024-01-31"));
        for other in ["f.parquet", "year=2024/month=01/f.parquet", "x/id_trunc=2024-01-31/f", "x/at_trunc=2024/f"] {
            assert_eq!(parse_day("at", other), None, "{other}");
        }
    }
}
