//! A parser of JSON lines that keeps every digit of a number.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, ListBuilder, RecordBatch, RecordBatchOptions, StringArray, StringBuilder};
use arrow::datatypes::{Field, Schema};
use granary_types::record::RawValue;
use granary_types::{Error, Feature, FeatureType, NumberText};
use serde::Deserializer;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue as Json;

use super::{BATCH_ROWS, COLUMNS_MAX, RECORD_BYTES_MAX, Rows, error_in_line};

/// The most values in a batch, nulls included. Each line may bring new columns.
const BATCH_VALUES: usize = 1 << 20;
/// The most characters of a value in an error message.
const SHOWN_LEN_MAX: usize = 100;

/// The key in a column's metadata for the first line in which the column has a number or a Boolean.
const UNQUOTED_LINE: &str = "granary.unquoted_line";

/// A member of a JSON object.
#[derive(Debug)]
pub struct JsonMember {
    /// Without escapes.
    pub name: String,
    /// A text or a list of texts; `None` for null.
    pub value: Option<RawValue>,
    /// Whether a text is that of a number or of a Boolean.
    pub is_unquoted: bool,
}

type Members = Vec<JsonMember>;

/// The state between two batches of a file.
#[derive(Debug, Default)]
pub(super) struct JsonParser {
    lines_read: u64,
}

/// The columns of a batch, in the order in which they appeared.
#[derive(Default)]
struct Columns {
    columns: Vec<Column>,
    indexes: HashMap<String, usize>,
    lines: Vec<u64>,
}

struct Column {
    name: String,
    /// `None` while all values are null.
    is_list: Option<bool>,
    unquoted_line: Option<u64>,
    /// Up to the last row that has the column.
    values: Vec<Option<RawValue>>,
}

impl JsonParser {
    /// Parses complete lines from the beginning of `input`, and removes them. `is_end` says that no bytes follow.
    pub(super) fn next_rows(&mut self, input: &mut &[u8], is_end: bool) -> Result<Option<Rows>, Error> {
        let mut columns = Columns::default();
        while let Some(line) = next_line(input, is_end) {
            if line.len() > RECORD_BYTES_MAX || !line.trim_ascii().is_empty() {
                match parse_line(line) {
                    Ok(members) if columns.has_room_for(&members) => columns.add(self.lines_read + 1, members),
                    Err(error) if columns.lines.is_empty() => {
                        return Err(error_in_line(self.lines_read + 1, &error.message));
                    }
                    // The next call parses this line again.
                    _ => break,
                }
            }
            (*input, self.lines_read) = (&input[line.len()..], self.lines_read + 1);
        }
        Ok((!columns.lines.is_empty()).then(|| columns.finish()))
    }
}

/// The first line with its end, if it is complete or too long.
fn next_line(input: &[u8], is_end: bool) -> Option<&[u8]> {
    match input.iter().position(|byte| *byte == b'\n') {
        Some(end) => Some(&input[..=end]),
        None => (input.len() > RECORD_BYTES_MAX || (is_end && !input.is_empty())).then_some(input),
    }
}

fn parse_line(line: &[u8]) -> Result<Members, Error> {
    if line.len() > RECORD_BYTES_MAX {
        return Err(Error::invalid(format!("a line is longer than {RECORD_BYTES_MAX} bytes")));
    }
    parse_json_record(line)
}

impl Columns {
    fn has_room_for(&self, members: &Members) -> bool {
        let fits = |JsonMember { name, value, .. }: &JsonMember| {
            let is_list = self.indexes.get(name).and_then(|index| self.columns[*index].is_list);
            is_list.zip(value.as_ref()).is_none_or(|(is_list, value)| is_list == matches!(value, RawValue::List(_)))
        };
        let (rows, columns) = (self.lines.len(), self.columns.len() + members.len());
        rows < BATCH_ROWS && rows * columns <= BATCH_VALUES && members.iter().all(fits)
    }

    fn add(&mut self, line: u64, members: Members) {
        for JsonMember { name, value, is_unquoted } in members {
            let index = *self.indexes.entry(name).or_insert_with_key(|name| {
                self.columns.push(Column {
                    name: name.clone(),
                    is_list: None,
                    unquoted_line: None,
                    values: Vec::new(),
                });
                self.columns.len() - 1
            });
            let column = &mut self.columns[index];
            column.is_list = column.is_list.or(value.as_ref().map(|value| matches!(value, RawValue::List(_))));
            column.unquoted_line = column.unquoted_line.or(is_unquoted.then_some(line));
            column.values.resize(self.lines.len(), None);
            column.values.push(value);
        }
        self.lines.push(line);
    }

    fn finish(self) -> Rows {
        let (mut fields, mut arrays) = (Vec::new(), Vec::new());
        for Column { name, is_list, unquoted_line, mut values } in self.columns {
            values.resize(self.lines.len(), None);
            let array: ArrayRef = if is_list == Some(true) {
                let mut lists = ListBuilder::new(StringBuilder::with_capacity(0, 0));
                lists.extend(values.into_iter().map(|value| Some(value?.into_texts().into_iter().map(Some))));
                Arc::new(lists.finish())
            } else {
                Arc::new(values.into_iter().map(|value| value?.into_texts().pop()).collect::<StringArray>())
            };
            let metadata = unquoted_line.map(|line| (UNQUOTED_LINE.to_owned(), line.to_string())).into_iter().collect();
            fields.push(Field::new(name, array.data_type().clone(), true).with_metadata(metadata));
            arrays.push(array);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(self.lines.len()));
        let batch = RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options);
        Rows { batch: batch.expect("each column has a value for each row"), lines: self.lines }
    }
}

/// Parses a JSON object. Objects, and lists of objects or lists, stay JSON text.
///
/// # Errors
/// `Invalid` for other JSON, for a name that occurs twice, and for other lists that have more than scalars.
pub fn parse_json_record(json: &[u8]) -> Result<Vec<JsonMember>, Error> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    let members = parser.deserialize_map(MemberVisitor).and_then(|members| parser.end().map(|()| members));
    let members = members.map_err(|error| {
        // The parser counts lines from this one.
        let (text, column) = (error.to_string(), error.column());
        let what = text.split(" at line ").next().unwrap_or(&text);
        Error::invalid(format!("expected one JSON object per line, got an error at column {column}: {what}"))
    })?;
    let mut names = HashSet::new();
    if let Some((twice, _)) = members.iter().find(|(name, _)| !names.insert(name)) {
        return Err(Error::invalid(format!("{twice:?} occurs twice")));
    }
    let convert = |(name, json): (String, &Json)| {
        Ok(JsonMember { value: parse_json_value(&name, json.get())?, is_unquoted: is_unquoted(json.get()), name })
    };
    members.into_iter().map(convert).collect()
}

/// Whether valid JSON is a number or a Boolean, or a list with such an element.
pub fn is_unquoted(json: &str) -> bool {
    match json.trim_start().as_bytes().first() {
        Some(b'[') => json.split('"').step_by(2).any(|it| it.contains(|it: char| it.is_ascii_alphanumeric())),
        Some(b'"' | b'n' | b'{') | None => false,
        Some(_) => true,
    }
}

/// Refuses a number or a Boolean for Bytes, because `1234` and `true` would be read as Base64.
///
/// # Errors
/// `Invalid`.
pub fn check_quoted(feature: &Feature, is_unquoted: impl FnOnce() -> bool) -> Result<(), Error> {
    match feature.kind == FeatureType::Bytes && is_unquoted() {
        true => {
            Err(Error::invalid(format!("feature {:?} takes Base64 in quotes, got a number or a Boolean", feature.name)))
        }
        false => Ok(()),
    }
}

/// As [`check_quoted`], for all values of a column of JSON lines.
pub(crate) fn check_column_quoted(feature: &Feature, column: &Field) -> Result<(), Error> {
    let Some(line) = column.metadata().get(UNQUOTED_LINE) else { return Ok(()) };
    check_quoted(feature, || true).map_err(|error| Error::invalid(format!("{} in line {line}", error.message)))
}

/// Converts the valid JSON of the member `name` as [`parse_json_record`] does.
///
/// # Errors
/// `Invalid` for a list of scalars that also has something else, such as null.
pub fn parse_json_value(name: &str, json: &str) -> Result<Option<RawValue>, Error> {
    let value = match json {
        "null" => return Ok(None),
        nested if is_nested(nested) => Some(nested.into()),
        list if list.starts_with('[') => parse_json_list(list).map(RawValue::List),
        scalar => scalar_text(scalar).map(RawValue::Text),
    };
    value.map(Some).ok_or_else(|| Error::invalid(format!("{name:?} cannot take {json:.SHOWN_LEN_MAX$}")))
}

fn is_nested(json: &str) -> bool {
    json.starts_with('{') || json.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with(['{', '[']))
}

/// The texts of the elements of a JSON array; `None` unless it has only strings, numbers and booleans.
pub fn parse_json_list(json: &str) -> Option<Vec<String>> {
    serde_json::from_str::<Vec<&Json>>(json).ok()?.into_iter().map(|element| scalar_text(element.get())).collect()
}

fn scalar_text(json: &str) -> Option<String> {
    match json.as_bytes().first()? {
        b'"' => serde_json::from_str(json).ok(),
        b'n' | b'[' | b'{' => None,
        // Data frames write integers as 7.0 if the column has missing values.
        _ => match exact_double(json).filter(|_| json.contains(['.', 'e', 'E'])) {
            Some(number) => Some(NumberText::default().fraction(number).to_owned()),
            None => Some(json.to_owned()),
        },
    }
}

/// The double whose shortest decimal has all digits of this number.
pub(crate) fn exact_double(number: &str) -> Option<f64> {
    let digits = |number: &str| {
        let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
        mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
    };
    number.parse().ok().filter(|double| digits(NumberText::default().fraction(*double)) == digits(number))
}

/// Collects the members of an object, also those with equal names.
struct MemberVisitor;

impl<'de> Visitor<'de> for MemberVisitor {
    type Value = Vec<(String, &'de Json)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = map.next_entry()? {
            if members.len() == COLUMNS_MAX {
                return Err(serde::de::Error::custom(format!("the object has more than {COLUMNS_MAX} members")));
            }
            members.push(member);
        }
        Ok(members)
    }
}
