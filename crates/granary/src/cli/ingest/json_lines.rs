//! Parses JSON lines, each of which is a record, a put or a delete.

use std::io::{BufRead, BufReader, Read};

use granary_client::{Delete, Put, RawValue, Write};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::reader::{RowError, Rows};
use super::source::Input;

/// The size of the read buffer.
const BUFFER_BYTES: usize = 1 << 20;
/// The maximum length of a line. A record may have 350 KB, which are 2 MB if every character is escaped.
pub(super) const LINE_BYTES_MAX: u64 = 4 << 20;

/// Returns a write for each line that is not empty.
pub(super) fn rows(input: Input, group: Option<String>) -> Rows {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, input);
    let lines = (1..).map_while(move |number| Some((number, next_line(&mut input).transpose()?)));
    let lines = lines.filter(|(_, line)| !line.as_ref().is_ok_and(|line| line.trim_ascii().is_empty()));
    Box::new(lines.map(move |(number, line)| {
        let write = line.and_then(|line| parse(&line, group.as_deref()));
        write.map(|write| (number, write)).map_err(|reason| RowError { number, reason })
    }))
}

fn next_line(input: &mut impl BufRead) -> anyhow::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let length = input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    anyhow::ensure!((length as u64) < LINE_BYTES_MAX, "a line is longer than {LINE_BYTES_MAX} bytes");
    Ok((length > 0).then_some(line))
}

/// A line that names its feature group.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    feature_group: String,
    record: Option<Map<String, Json>>,
    /// The record identifier of a record to delete.
    delete: Option<String>,
    event_time: Option<String>,
    #[serde(default)]
    hard: bool,
}

fn parse(line: &[u8], group: Option<&str>) -> anyhow::Result<Write> {
    if let Some(group) = group {
        return Ok(put(group, serde_json::from_slice(line).map_err(plain)?)?.into());
    }
    let line: Line = serde_json::from_slice(line).map_err(|error| {
        let is_data = error.is_data();
        let error = plain(error);
        if is_data { error.context("if the lines are records, name their feature group by --group") } else { error }
    })?;
    match line {
        Line { feature_group, record: Some(record), delete: None, event_time: None, hard: false } => {
            Ok(put(&feature_group, record)?.into())
        }
        Line { feature_group, record: None, delete: Some(record), event_time: Some(event_time), hard } => {
            let delete = Delete::new(feature_group, record, event_time);
            Ok(if hard { delete.hard() } else { delete }.into())
        }
        _ => anyhow::bail!("expected \"feature_group\" with \"record\", or with \"delete\" and \"event_time\""),
    }
}

/// The error without its line number, which the parser counts from this line.
#[expect(clippy::needless_pass_by_value, reason = "it maps errors")]
fn plain(error: serde_json::Error) -> anyhow::Error {
    let text = error.to_string();
    let what = text.split(" at line ").next().unwrap_or(&text);
    match error.is_data() {
        true => anyhow::anyhow!("{what}"),
        false => {
            anyhow::anyhow!("expected one JSON object per line, got an error at column {}: {what}", error.column())
        }
    }
}

/// Builds a put. A null means that the feature has no value.
fn put(group: &str, record: Map<String, Json>) -> anyhow::Result<Put> {
    let mut put = Put::new(group);
    for (name, value) in record {
        let value = match value {
            Json::Null => continue,
            Json::Array(elements) => RawValue::List(texts(&name, &elements)?),
            scalar => RawValue::Text(text(&name, &scalar)?),
        };
        put = put.value(name, value);
    }
    Ok(put)
}

/// The texts of a list's elements.
fn texts(name: &str, elements: &[Json]) -> anyhow::Result<Vec<String>> {
    elements.iter().map(|element| text(name, element)).collect()
}

fn text(name: &str, value: &Json) -> anyhow::Result<String> {
    granary_api::file_columns::json_text(value).ok_or_else(|| anyhow::anyhow!("feature {name:?} cannot take {value}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_floats_become_integers() {
        for (json, taken) in
            [("7.0", "7"), ("-1e3", "-1000"), ("7", "7"), ("0.5", "0.5"), ("9007199254740993", "9007199254740993")]
        {
            let number: Json = serde_json::from_str(json).expect("a number");
            assert_eq!(text("n", &number).expect("a text"), taken);
        }
    }

    #[test]
    fn lines_are_parsed_as_puts_and_deletes() {
        let expected = Put::new("users").value("id", "7").value("tags", vec!["a".to_owned(), "1".to_owned()]);
        let expected: Write = expected.value("trips", "12.5").into();
        let record = br#"{"id": "7", "nothing": null, "tags": ["a", 1], "trips": 12.50}"#;
        assert_eq!(parse(record, Some("users")).expect("a record"), expected);
        let whole = br#"{"feature_group": "users", "record": {"id": "7", "tags": ["a", "1"], "trips": "12.5"}}"#;
        assert_eq!(parse(whole, None).expect("a record"), expected);
        let delete =
            br#"{"feature_group": "users", "delete": "7", "event_time": "2026-01-01T00:00:00Z", "hard": true}"#;
        let expected: Write = Delete::new("users", "7", "2026-01-01T00:00:00Z").hard().into();
        assert_eq!(parse(delete, None).expect("a delete"), expected);
        for wrong in [
            &br#"{"feature_group": "users"}"#[..],
            br#"{"feature_group": "users", "delete": "7"}"#,
            br#"{"feature_group": "users", "record": {"id": "7"}, "hard": true}"#,
            br#"{"feature_group": "users", "record": {"id": {"a": 1}}}"#,
            br#"{"feature_group": "users", "recrod": {}}"#,
            b"",
            b"\n",
        ] {
            assert!(parse(wrong, None).is_err(), "{}", String::from_utf8_lossy(wrong));
        }
    }
}
