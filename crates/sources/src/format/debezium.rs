//! Debezium's envelope, which has a row before and after a change.

use granary_types::Error;
use serde::Deserialize;
use serde_json::value::RawValue as Json;

/// What Debezium sends in place of a large value that an update has not changed: as text, as bytes in Base64, and as a UUID.
/// An array or a map has one such element, and an array of numbers has the bytes of the text.
const UNAVAILABLE: [&str; 3] = [
    "\"__debezium_unavailable_value\"",
    "\"X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==\"",
    "\"b68a35a7-17ad-35b3-af2a-ae46edb4545a\"",
];

/// What a delete lacks in PostgreSQL by default.
pub(crate) const DELETE_HINT: &str = "a delete needs the key and the event time in `before`: set REPLICA IDENTITY FULL, or select debezium.changed_at as the event time";

/// A change of one row.
#[derive(Debug)]
pub(crate) struct Change<'a> {
    pub(crate) is_delete: bool,
    /// The JSON of the new row, or of the old row of a delete.
    pub(crate) row: &'a str,
    /// When the database has made the change, in microseconds since the Unix epoch.
    pub(crate) changed_at_us: Option<i64>,
}

#[derive(Deserialize)]
struct Envelope<'a> {
    op: Option<String>,
    #[serde(borrow)]
    before: Option<&'a Json>,
    #[serde(borrow)]
    after: Option<&'a Json>,
    source: Option<Origin>,
    /// The envelope itself, if the JSON converter has written the schema beside it.
    #[serde(borrow)]
    payload: Option<&'a Json>,
}

#[derive(Deserialize)]
struct Origin {
    ts_ms: Option<i64>,
    ts_us: Option<i64>,
}

impl<'a> Change<'a> {
    /// What a row without an envelope stands for.
    pub(crate) fn put(row: &'a str) -> Self {
        Self { is_delete: false, row, changed_at_us: None }
    }

    pub(crate) fn parse(json: &'a str) -> Result<Self, Error> {
        let parse = |json: &'a str| serde_json::from_str::<Envelope<'a>>(json).map_err(no_envelope);
        let outer = parse(json)?;
        let Envelope { op, before, after, source, .. } =
            outer.payload.filter(|_| outer.op.is_none()).map_or(Ok(outer), |it| parse(it.get()))?;
        let (is_delete, row) = match op.as_deref() {
            Some("c" | "r" | "u") => (false, after.ok_or_else(|| no_envelope("`after` is missing"))?),
            Some("d") => (true, before.ok_or_else(|| Error::invalid(DELETE_HINT))?),
            Some("t") => return Err(Error::invalid("the table was truncated, which deletes no record in Granary")),
            Some(other) => return Err(no_envelope(format!("the operation {other:.20} is not known"))),
            None => return Err(no_envelope("`op` is missing")),
        };
        let changed_at_us = source.and_then(|it| it.ts_us.or(it.ts_ms.and_then(|ms| ms.checked_mul(1_000))));
        Ok(Self { is_delete, row: row.get(), changed_at_us })
    }
}

/// Refuses the JSON of a field that stands for a value which Debezium does not know.
pub(crate) fn check_available(name: &str, json: &str) -> Result<(), Error> {
    let numbers = json.trim_matches(['[', ']']).split(',').map(|it| it.trim().parse::<f64>().ok());
    let has_its_bytes = numbers.eq(UNAVAILABLE[0].trim_matches('"').bytes().map(|byte| Some(byte.into())));
    if has_its_bytes || UNAVAILABLE.iter().any(|it| json.contains(it)) {
        return Err(Error::invalid(format!(
            "Debezium has left out the unchanged value of {name:?}: set REPLICA IDENTITY FULL"
        )));
    }
    Ok(())
}

/// Refuses the JSON of a number if it may be Base64, as which Debezium writes decimals by default: "1234" stands for -2657800.
pub(crate) fn check_not_base64(name: &str, json: &str) -> Result<(), Error> {
    let is_base64 = |text: &str| {
        text.len().is_multiple_of(4) && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"+/=".contains(&it))
    };
    if json.strip_prefix('"').and_then(|it| it.strip_suffix('"')).is_some_and(is_base64) {
        return Err(Error::invalid(format!(
            "{name:?} may be a decimal in Base64: set decimal.handling.mode to double, or cast the field from a String"
        )));
    }
    Ok(())
}

fn no_envelope(reason: impl std::fmt::Display) -> Error {
    Error::invalid(format!("the value is no envelope of Debezium: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_placeholder_is_found_in_arrays_and_maps() {
        let (text, numbers) = ("\"__debezium_unavailable_value\"", format!("{:?}", b"__debezium_unavailable_value"));
        for json in [text, &format!("[{text}]"), &format!("{{{text}: {text}}}"), &numbers] {
            assert!(check_available("field", json).is_err(), "{json}");
        }
        for json in ["\"a text about __debezium_unavailable_value\"", "[95, 95]", "[]"] {
            assert!(check_available("field", json).is_ok(), "{json}");
        }
    }
}
