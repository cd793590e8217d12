//! Finds values in JSON documents by paths such as `$.a.b[0]["c"]`.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;

/// The scalar at a path, as text. `None` if there is no value, if it is null, a list or an object, or if the document
/// is no JSON.
///
/// # Errors
/// When the path is invalid.
pub(super) fn scalar(document: &str, path: &str) -> Result<Option<String>, String> {
    Ok(find(document, path)?.filter(|json| !json.get().starts_with(['[', '{'])).and_then(unquoted))
}

/// The value at a path, as the text that is cast to an integer.
///
/// # Errors
/// When the path is invalid.
pub(super) fn integer(document: &str, path: &str) -> Result<Option<String>, String> {
    Ok(find(document, path)?.and_then(integer_text))
}

/// As [`unquoted`], but numbers are rounded half away from zero, and truth values are 1 and 0.
pub(crate) fn integer_text(json: &RawValue) -> Option<String> {
    match serde_json::from_str(json.get()) {
        Ok(Value::Bool(value)) => Some(u8::from(value).to_string()),
        Ok(Value::Number(number)) if json.get().contains(['.', 'e', 'E']) => {
            Some(format!("{:.0}", number.as_f64()?.round()))
        }
        _ => unquoted(json),
    }
}

/// The content of a text, or else the JSON as it was written. `None` for null.
pub fn unquoted(json: &RawValue) -> Option<String> {
    serde_json::from_str::<Option<String>>(json.get()).unwrap_or_else(|_| Some(json.get().to_owned()))
}

/// The value at a path, as JSON. `None` if there is none.
///
/// # Errors
/// When the path is invalid.
pub(super) fn value(document: &str, path: &str) -> Result<Option<String>, String> {
    Ok(find(document, path)?.map(canonical))
}

/// A document whose depth is within the limit of the parser; `None` for any other text.
pub(crate) fn parse(document: &str) -> Option<&RawValue> {
    serde_json::from_str::<Value>(document).and_then(|_| serde_json::from_str(document)).ok()
}

/// The elements of an array; `None` for other values.
pub(crate) fn elements(json: &RawValue) -> Option<Vec<&RawValue>> {
    serde_json::from_str(json.get()).ok()
}

fn members(json: &RawValue) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_str(json.get()).ok()
}

/// The JSON with sorted members and without spaces, so that equal values have equal texts. Integers keep all their digits.
pub(super) fn canonical(json: &RawValue) -> String {
    if let Some(members) = members(json) {
        let members = members.into_iter().map(|(name, value)| format!("{}:{}", Value::String(name), canonical(value)));
        format!("{{{}}}", members.collect::<Vec<_>>().join(","))
    } else if let Some(elements) = elements(json) {
        format!("[{}]", elements.into_iter().map(canonical).collect::<Vec<_>>().join(","))
    } else {
        let value =
            serde_json::from_str::<Value>(json.get()).ok().filter(|_| json.get().contains(['"', '.', 'e', 'E']));
        value.map_or_else(|| json.get().to_owned(), |value| value.to_string())
    }
}

fn find<'a>(document: &'a str, path: &str) -> Result<Option<&'a RawValue>, String> {
    let segments = parse_path(path).ok_or_else(|| format!("INVALID_FUNCTION_ARGUMENT: Invalid JSON path: '{path}'"))?;
    let step = |json: &'a RawValue, segment: &Segment| match segment {
        Segment::Member(name) => members(json)?.remove(name),
        Segment::Element(index) => elements(json)?.get(*index).copied(),
    };
    Ok(parse(document).and_then(|json| segments.iter().try_fold(json, step)))
}

/// A part of a path.
enum Segment {
    Member(String),
    Element(usize),
}

fn parse_path(path: &str) -> Option<Vec<Segment>> {
    let mut rest = path.strip_prefix('$')?;
    let mut segments = Vec::new();
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix('.') {
            let end = after.find(['.', '[']).unwrap_or(after.len());
            (end > 0).then_some(())?;
            segments.push(Segment::Member(after[..end].to_owned()));
            rest = &after[end..];
        } else {
            let (inside, after) = rest.strip_prefix('[')?.split_once(']')?;
            let name = ['"', '\''].iter().find_map(|quote| inside.strip_prefix(*quote)?.strip_suffix(*quote));
            segments.push(match name {
                Some(name) => Segment::Member(name.to_owned()),
                None => Segment::Element(inside.parse().ok()?),
            });
            rest = after;
        }
    }
    Some(segments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_must_find_values() {
        let document = r#"{"a":{"b":[1,{"c d":"x"}]},"t":true,"n":null}"#;
        let of = |path| scalar(document, path).expect("a path");
        assert_eq!(of("$.a.b[0]").as_deref(), Some("1"));
        assert_eq!(of(r#"$.a.b[1]["c d"]"#).as_deref(), Some("x"));
        assert_eq!(of("$.t").as_deref(), Some("true"));
        for none in ["$", "$.a", "$.n", "$.z", "$.a.b[9]"] {
            assert_eq!(of(none), None, "{none}");
        }
        assert!(scalar(document, "a.b").is_err() && scalar(document, "$.").is_err());
        assert_eq!(scalar("no json", "$.a"), Ok(None));
        assert_eq!(value(document, "$.a.b").expect("a path").as_deref(), Some(r#"[1,{"c d":"x"}]"#));
        assert_eq!(value(document, r#"$.a.b[1]["c d"]"#).expect("a path").as_deref(), Some(r#""x""#));
        assert_eq!(value(document, "$.n").expect("a path").as_deref(), Some("null"));
        assert_eq!(value(document, "$.z"), Ok(None));
    }
}
