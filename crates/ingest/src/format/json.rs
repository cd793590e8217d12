//! A parser of JSON lines that keeps every digit of a number.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, ListBuilder, RecordBatch, RecordBatchOptions, StringArray, StringBuilder};
use arrow::datatypes::{DataType, Field, Schema};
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

/// Every integer with fewer digits is a double.
const INEXACT_DIGITS_MIN: usize = 16;

/// How a value was written in JSON, which its text no longer shows. A list counts as the greatest of its elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Literal {
    /// A string, an object or null.
    Text,
    /// A number or a Boolean.
    Unquoted,
    /// An integer that no double represents, such as 2^53 + 1.
    InexactInteger,
}

/// The keys in a column's metadata for the first line in which the column has such a literal.
const LITERAL_LINES: [(Literal, &str); 2] =
    [(Literal::Unquoted, "granary.unquoted_line"), (Literal::InexactInteger, "granary.inexact_integer_line")];

/// A member of a JSON object.
#[derive(Debug)]
pub struct JsonMember {
    /// Without escapes.
    pub name: String,
    /// A text or a list of texts; `None` for null.
    pub value: Option<RawValue>,
    /// How the value was written.
    pub literal: Literal,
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
    /// One for each of [`LITERAL_LINES`].
    literal_lines: [Option<u64>; 2],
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
        for JsonMember { name, value, literal } in members {
            let index = *self.indexes.entry(name).or_insert_with_key(|name| {
                self.columns.push(Column {
                    name: name.clone(),
                    is_list: None,
                    literal_lines: [None; 2],
                    values: Vec::new(),
                });
                self.columns.len() - 1
            });
            let column = &mut self.columns[index];
            column.is_list = column.is_list.or(value.as_ref().map(|value| matches!(value, RawValue::List(_))));
            for (first, (least, _)) in column.literal_lines.iter_mut().zip(LITERAL_LINES) {
                *first = first.or((literal >= least).then_some(line));
            }
            column.values.resize(self.lines.len(), None);
            column.values.push(value);
        }
        self.lines.push(line);
    }

    fn finish(self) -> Rows {
        let (mut fields, mut arrays) = (Vec::new(), Vec::new());
        for Column { name, is_list, literal_lines, mut values } in self.columns {
            values.resize(self.lines.len(), None);
            let array: ArrayRef = if is_list == Some(true) {
                let mut lists = ListBuilder::new(StringBuilder::with_capacity(0, 0));
                lists.extend(values.into_iter().map(|value| Some(value?.into_texts().into_iter().map(Some))));
                Arc::new(lists.finish())
            } else {
                Arc::new(values.into_iter().map(|value| value?.into_texts().pop()).collect::<StringArray>())
            };
            let lines = LITERAL_LINES.into_iter().zip(literal_lines);
            let metadata = lines.filter_map(|((_, key), line)| Some((key.to_owned(), line?.to_string()))).collect();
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
        Ok(JsonMember { value: parse_json_value(&name, json.get())?, literal: Literal::of(json.get()), name })
    };
    members.into_iter().map(convert).collect()
}

impl Literal {
    /// Classifies valid JSON.
    pub fn of(json: &str) -> Self {
        match json.trim_start().as_bytes().first() {
            Some(b'[') => {
                let elements = json.split('"').step_by(2).flat_map(|it| it.split(['[', ',', ']'])).map(str::trim);
                elements.filter(|it| !it.is_empty()).map(Self::of_unquoted).max().unwrap_or(Self::Text)
            }
            Some(b'"' | b'n' | b'{') | None => Self::Text,
            Some(_) => Self::of_unquoted(json.trim()),
        }
    }

    /// JavaScript and Go write a large double as an integer, with its shortest digits and then zeros.
    fn of_unquoted(json: &str) -> Self {
        let digits = json.trim_start_matches('-');
        let is_long = digits.len() >= INEXACT_DIGITS_MIN && digits.bytes().all(|it| it.is_ascii_digit());
        let is_double =
            || exact_double(digits).is_some() || digits.parse().is_ok_and(|it: f64| format!("{it:.0}") == digits);
        if is_long && !is_double() { Self::InexactInteger } else { Self::Unquoted }
    }
}

/// Refuses a value whose text a feature would misread: `1234` and `true` would be Base64 for Bytes, and `9007199254740993` would be
/// rounded for a Fractional.
///
/// # Errors
/// `Invalid`.
pub fn check_literal(feature: &Feature, literal: impl FnOnce() -> Literal) -> Result<(), Error> {
    let problem = match feature.kind {
        FeatureType::Bytes => {
            (literal() >= Literal::Unquoted).then_some("takes Base64 in quotes, got a number or a Boolean")
        }
        FeatureType::Fractional | FeatureType::Float32 => (literal() == Literal::InexactInteger)
            .then_some("would round an integer beyond 2^53: make the feature Integral, or put the number in quotes"),
        _ => None,
    };
    problem.map_or(Ok(()), |problem| Err(Error::invalid(format!("feature {:?} {problem}", feature.name))))
}

/// As [`check_literal`], for all values of a column of JSON lines.
pub(crate) fn check_column_literals(feature: &Feature, column: &Field) -> Result<(), Error> {
    for (literal, key) in LITERAL_LINES {
        let Some(line) = column.metadata().get(key) else { continue };
        let in_line = |problem: &str| Error::invalid(format!("{problem} in line {line}"));
        check_literal(feature, || literal).map_err(|error| in_line(&error.message))?;
        // The elements are texts by now, and would be stored as strings.
        if feature.kind == FeatureType::Json && matches!(column.data_type(), DataType::List(_)) {
            let problem = "takes a list of numbers or Booleans only in quotes, such as \"[1, 2]\", got one without";
            return Err(in_line(&format!("feature {:?} {problem}", feature.name)));
        }
    }
    Ok(())
}

/// For the first rows of a batch of JSON lines, which end with `last_line`: forgets how later lines have written their values.
pub fn without_later_literals(rows: &RecordBatch, last_line: u64) -> RecordBatch {
    let is_later = |key: &String, line: &String| {
        LITERAL_LINES.iter().any(|(_, known)| known == key) && line.parse().is_ok_and(|line: u64| line > last_line)
    };
    let fields = rows.schema_ref().fields().iter().map(|field| {
        let mut field = Field::clone(field);
        field.metadata_mut().retain(|key, line| !is_later(key, line));
        field
    });
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    RecordBatch::try_new_with_options(schema, rows.columns().to_vec(), &options).expect("the types are the same")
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
        _ => Some(json.to_owned()),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_is_inexact_unless_it_is_a_text_of_a_double() {
        // 2^53, 2^60, 2^60 as JavaScript writes it, and numbers that are no integers.
        for json in ["9007199254740992", "1152921504606846976", "-1152921504606847000", "9007199254740993.5", "1e300"] {
            assert_eq!(Literal::of(json), Literal::Unquoted, "{json}");
        }
        for json in ["9007199254740993", "-1152921504606846977", r#"["a", 9007199254740993 ,1]"#] {
            assert_eq!(Literal::of(json), Literal::InexactInteger, "{json}");
        }
        for json in [r#""9007199254740993""#, r#"[ "9007199254740993", "1" ]"#, "[]"] {
            assert_eq!(Literal::of(json), Literal::Text, "{json}");
        }
    }
}
