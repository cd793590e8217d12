//! Functions of JSON. JSON values are texts here, because Arrow has no type for them.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, Int64Array, StringArray};
use arrow::datatypes::DataType;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::ScalarUDF;
use serde_json::Value;

use super::json_path;
use super::udf::{for_text, function, integers, invalid_argument, is_text, texts};

/// `json_extract_scalar` for a cast to an integer.
pub(crate) const JSON_INTEGER: &str = "granary_json_integer";

/// The functions of this module.
pub(super) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        function("json_extract", &[2], |_, _| Ok(DataType::Utf8), |a| extract(a, json_path::value)),
        function("json_extract_scalar", &[2], |_, _| Ok(DataType::Utf8), |a| extract(a, json_path::scalar)),
        function(JSON_INTEGER, &[2], |_, _| Ok(DataType::Utf8), |a| extract(a, json_path::integer)),
        function("json_parse", &[1], |name, types| for_text(name, types, DataType::Utf8), json_parse),
        function(
            "json_format",
            &[1],
            |name, types| for_text(name, types, DataType::Utf8),
            |a| Ok(Arc::new(texts(&a[0])?)),
        ),
        function("json_array_length", &[1], |name, types| for_text(name, types, DataType::Int64), json_array_length),
        function("json_array_get", &[2], |name, types| for_text(name, types, DataType::Utf8), json_array_get),
        function(
            "json_array_contains",
            &[2],
            |name, types| for_text(name, types, DataType::Boolean),
            json_array_contains,
        ),
    ]
}

/// Sorts the members of objects, as Trino does, so that equal values have equal texts.
fn json_parse(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let values = texts(&arguments[0])?;
    let parsed = values.iter().map(|text| match text {
        Some(text) => match json_path::parse(text) {
            Some(json) => Ok(Some(json_path::canonical(json))),
            None => Err(invalid_argument(format!("Cannot convert value to JSON: '{text}'"))),
        },
        None => Ok(None),
    });
    Ok(Arc::new(parsed.collect::<Result<StringArray>>()?))
}

fn json_array(text: Option<&str>) -> Option<Vec<Value>> {
    match serde_json::from_str(text?).ok()? {
        Value::Array(values) => Some(values),
        _ => None,
    }
}

fn json_array_length(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let values = texts(&arguments[0])?;
    let lengths = values.iter().map(|text| i64::try_from(json_array(text)?.len()).ok());
    Ok(Arc::new(lengths.collect::<Int64Array>()))
}

/// The first element has index 0. A negative index counts from the end.
fn json_array_get(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (values, at) = (texts(&arguments[0])?, integers(&arguments[1])?);
    let found = values.iter().zip(&at).map(|(text, at)| {
        let (values, at) = (json_path::elements(json_path::parse(text?)?)?, at?);
        let from = if at < 0 { i64::try_from(values.len()).ok()? + at } else { at };
        let found = values.get(usize::try_from(from).ok()?)?;
        if found.get().starts_with(['"', 'n']) { json_path::unquoted(found) } else { Some(json_path::canonical(found)) }
    });
    Ok(Arc::new(found.collect::<StringArray>()))
}

fn json_array_contains(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (values, wanted) = (texts(&arguments[0])?, texts(&arguments[1])?);
    let kind = arguments[1].data_type();
    let is = |value: &Value, wanted: &str| match value {
        Value::String(text) => (is_text(kind) || kind.is_null()) && text == wanted,
        Value::Bool(value) => *kind == DataType::Boolean && value.to_string() == wanted,
        Value::Number(number) => kind.is_numeric() && number.as_f64() == wanted.parse().ok(),
        _ => false,
    };
    let found = values.iter().zip(&wanted).map(|(text, wanted)| {
        let (values, wanted) = (json_array(text)?, wanted?);
        Some(values.iter().any(|value| is(value, wanted)))
    });
    Ok(Arc::new(found.collect::<BooleanArray>()))
}

/// Returns the part of a JSON document at a path.
type Extract = fn(&str, &str) -> std::result::Result<Option<String>, String>;

fn extract(arguments: &[ArrayRef], extract: Extract) -> Result<ArrayRef> {
    let (documents, paths) = (texts(&arguments[0])?, texts(&arguments[1])?);
    let values = documents.iter().zip(&paths).map(|row| match row {
        (Some(document), Some(path)) => extract(document, path).map_err(DataFusionError::Execution),
        _ => Ok(None),
    });
    Ok(Arc::new(values.collect::<Result<StringArray>>()?))
}
