//! Parses arguments of the forms `NAME=TEXT` and `NAME:=JSON`.

use std::str::FromStr;

use granary_proto::v1::{TextList, Value, value};
use granary_types::number::FLOAT64_INEXACT_FROM;

/// A name and its value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Assignment {
    pub(crate) name: String,
    pub(crate) value: AssignedValue,
}

/// The value of an assignment.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum AssignedValue {
    /// The text after `=`, or a single value after `:=`.
    Text(String),
    /// The elements of an array after `:=`, as texts.
    List(Vec<String>),
}

impl Assignment {
    /// The protobuf message.
    pub(crate) fn to_wire(&self) -> Value {
        let kind = match &self.value {
            AssignedValue::Text(text) => value::Kind::Text(text.clone()),
            AssignedValue::List(texts) => value::Kind::List(TextList { texts: texts.clone() }),
        };
        Value { kind: Some(kind) }
    }

    /// The value, if it is not a list.
    pub(crate) fn text(&self) -> Result<&str, String> {
        match &self.value {
            AssignedValue::Text(text) => Ok(text),
            AssignedValue::List(_) => Err(format!("{} must be a single value, not a list", self.name)),
        }
    }
}

impl FromStr for Assignment {
    type Err = String;

    fn from_str(argument: &str) -> Result<Self, String> {
        Self::parse(argument, false)
    }
}

/// The keys of a read, where JSON's null becomes an empty text.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct KeysArg(pub(crate) Assignment);

impl FromStr for KeysArg {
    type Err = String;

    fn from_str(argument: &str) -> Result<Self, String> {
        Assignment::parse(argument, true).map(Self)
    }
}

impl Assignment {
    fn parse(argument: &str, allows_null: bool) -> Result<Self, String> {
        let Some((name, text)) = argument.split_once('=') else {
            return Err("expected NAME=VALUE".to_owned());
        };
        let (name, value) = match name.strip_suffix(':') {
            Some(name) => (name, parse_json(text, allows_null)?),
            None => (name, AssignedValue::Text(text.to_owned())),
        };
        if name.is_empty() {
            return Err("the name before the = is missing".to_owned());
        }
        Ok(Self { name: name.to_owned(), value })
    }
}

fn parse_json(text: &str, allows_null: bool) -> Result<AssignedValue, String> {
    use serde_json::Value as Json;
    let json: Json = serde_json::from_str(text).map_err(|error| format!("expected JSON after :=, {error}"))?;
    let scalar = |value: &Json| match value {
        Json::String(text) => Ok(text.clone()),
        Json::Number(number)
            if number.is_f64() && number.as_f64().is_some_and(|it| it.abs() >= FLOAT64_INEXACT_FROM) =>
        {
            Err(format!("the number {number} may have lost digits: write it in quotes"))
        }
        Json::Number(number) => Ok(number.to_string()),
        Json::Bool(value) if !allows_null => Ok(value.to_string()),
        Json::Null if allows_null => Ok(String::new()),
        other => Err(format!("expected a text, a number, a boolean or an array of these after :=, got {other}")),
    };
    match &json {
        Json::Array(items) => items.iter().map(scalar).collect::<Result<_, _>>().map(AssignedValue::List),
        value => scalar(value).map(AssignedValue::Text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_not_changed() {
        for (argument, name, text) in [
            ("user_id=42", "user_id", "42"),
            ("note=", "note", ""),
            ("formula=a=b", "formula", "a=b"),
            ("event_time=2026-01-01T00:00:00Z", "event_time", "2026-01-01T00:00:00Z"),
            ("x:=15.20", "x", "15.2"),
            ("x=007", "x", "007"),
            ("x:=true", "x", "true"),
        ] {
            let parsed: Assignment = argument.parse().expect(argument);
            assert_eq!(parsed, Assignment { name: name.to_owned(), value: AssignedValue::Text(text.to_owned()) });
        }
    }

    #[test]
    fn lists_are_parsed_as_json() {
        let parsed: Assignment = r#"tags:=["a", 1]"#.parse().expect("a list");
        assert_eq!(parsed.value, AssignedValue::List(vec!["a".to_owned(), "1".to_owned()]));
        assert!(parsed.text().is_err());
    }

    #[test]
    fn malformed_assignments_are_refused() {
        for argument in ["", "name", "=value", ":=1", "x:=[", "x:={}", "x:=[null]", "x:=[[1]]"] {
            assert!(argument.parse::<Assignment>().is_err(), "{argument:?} was accepted");
        }
    }
}
