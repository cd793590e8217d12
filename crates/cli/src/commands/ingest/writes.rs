//! Parses JSON lines that name their feature group, each of which is a put or a delete.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read};
use std::sync::Arc;

use granary_client::{Delete, Put, Write};
use granary_ingest::columns::respell_integers;
use granary_ingest::{Format, JsonMember, Literal, OpenFile, RECORD_BYTES_MAX, check_literal, parse_json_record};
use granary_types::{Error, ErrorKind, FeatureGroup};
use serde::Deserialize;
use serde_json::value::RawValue as Json;

use super::reader::{Position, Rows};

/// The size of the read buffer.
const BUFFER_BYTES: usize = 1 << 20;

/// The most names of feature groups that a file's reader remembers.
const GROUPS_MAX: usize = 10_000;

/// Describes a feature group, and blocks. `None` if the group does not exist, or if the caller may not describe the group.
pub(super) type Describe = Arc<dyn Fn(&str) -> Result<Option<FeatureGroup>, Error> + Send + Sync>;

/// The groups that the lines have named.
struct Groups {
    describe: Describe,
    by_name: HashMap<String, Option<FeatureGroup>>,
}

impl Groups {
    /// The store gets texts, and so cannot tell how a value was written. Makes 7 of 7.0 for an Integral.
    fn check(&mut self, name: &str, members: &mut [JsonMember]) -> Result<(), Error> {
        if !self.by_name.contains_key(name) {
            if self.by_name.len() == GROUPS_MAX {
                self.by_name.clear();
            }
            self.by_name.insert(name.to_owned(), (self.describe)(name)?);
        }
        let Some(group) = &self.by_name[name] else { return Ok(()) };
        for member in members {
            let Some(feature) = group.schema.by_name(&member.name) else { continue };
            check_literal(feature, || member.literal)?;
            member.value = member.value.take().map(|value| respell_integers(feature, value));
        }
        Ok(())
    }
}

/// Returns a write for each line of the file with this index that is not empty.
///
/// # Errors
/// `Invalid` for another format.
pub(super) fn rows(opened: OpenFile, file: usize, describe: Describe) -> Result<Rows, Error> {
    if opened.format != Format::JsonLines {
        return Err(Error::invalid("the feature group is missing, name it by --group"));
    }
    let mut input = BufReader::with_capacity(BUFFER_BYTES, opened.content);
    let lines = (1..).map_while(move |number| Some((number, next_line(&mut input).transpose()?)));
    let lines = lines.filter(|(_, line)| !line.as_ref().is_ok_and(|line| line.trim_ascii().is_empty()));
    let mut groups = Groups { describe, by_name: HashMap::new() };
    Ok(Box::new(lines.map(move |(number, line)| match line.and_then(|line| parse(&line, &mut groups)) {
        Ok(write) => Ok((vec![Position { file, unit: "line", number }], write)),
        Err(reason) => {
            // A group that cannot be described is no mistake of the line.
            let kind = reason.downcast_ref::<Error>().map_or(ErrorKind::Invalid, |error| error.kind);
            Err(Error::new(kind, format!("line {number}: {reason:#}")))
        }
    })))
}

fn next_line(input: &mut impl BufRead) -> anyhow::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let length = input.take(RECORD_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
    anyhow::ensure!(length < RECORD_BYTES_MAX, "a line is longer than {RECORD_BYTES_MAX} bytes");
    Ok((length > 0).then_some(line))
}

/// A line that names its feature group.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    feature_group: String,
    record: Option<Box<Json>>,
    /// The record identifier of a record to delete.
    delete: Option<String>,
    event_time: Option<String>,
    #[serde(default)]
    hard: bool,
}

fn parse(line: &[u8], groups: &mut Groups) -> anyhow::Result<Write> {
    let line: Line =
        serde_json::from_slice(line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line)).map_err(|error| {
            let is_data = error.is_data();
            let error = plain(error);
            if is_data { error.context("if the lines are records, name their feature group by --group") } else { error }
        })?;
    match line {
        Line { feature_group, record: Some(record), delete: None, event_time: None, hard: false } => {
            let mut members = parse_json_record(record.get().as_bytes())?;
            if members.iter().any(|member| member.literal != Literal::Text) {
                groups.check(&feature_group, &mut members)?;
            }
            let values = members.into_iter().filter_map(|member| Some((member.name, member.value?)));
            Ok(values.fold(Put::new(feature_group), |put, (name, value)| put.value(name, value)).into())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_parsed_as_puts_and_deletes() {
        let parse = |line| parse(line, &mut Groups { describe: Arc::new(|_| Ok(None)), by_name: HashMap::new() });
        let expected = Put::new("users").value("id", "7").value("tags", vec!["a".to_owned(), "1".to_owned()]);
        let expected: Write = expected.value("trips", "12.50").into();
        let whole =
            br#"{"feature_group": "users", "record": {"id": "7", "no": null, "tags": ["a", 1], "trips": 12.50}}"#;
        assert_eq!(parse(whole).expect("a record"), expected);
        let delete =
            br#"{"feature_group": "users", "delete": "7", "event_time": "2026-01-01T00:00:00Z", "hard": true}"#;
        let expected: Write = Delete::new("users", "7", "2026-01-01T00:00:00Z").hard().into();
        assert_eq!(parse(delete).expect("a delete"), expected);
        for wrong in [
            &br#"{"feature_group": "users"}"#[..],
            br#"{"feature_group": "users", "delete": "7"}"#,
            br#"{"feature_group": "users", "record": {"id": "7"}, "hard": true}"#,
            br#"{"feature_group": "users", "record": ["7"]}"#,
            br#"{"feature_group": "users", "recrod": {}}"#,
            b"",
            b"\n",
        ] {
            assert!(parse(wrong).is_err(), "{}", String::from_utf8_lossy(wrong));
        }
    }
}
