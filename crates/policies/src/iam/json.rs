//! A JSON tree that keeps duplicate keys. `serde_json::Value` keeps only the last, which could drop a `Deny`.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::Report;

#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Json {
    Text(String),
    Bool(bool),
    Integer(i64),
    List(Vec<Json>),
    Object(Object),
    Other(IgnoredAny),
}

impl Json {
    pub(super) fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    /// The items of a list. IAM accepts a single item without brackets.
    pub(super) fn items(&self) -> &[Self] {
        if let Self::List(items) = self { items } else { std::slice::from_ref(self) }
    }

    /// Reports any other type, and keys that are equal without regard to case.
    pub(super) fn object(&self, what: &str, report: &mut Report) -> Option<&Object> {
        let Self::Object(object) = self else {
            report.refuse(format!("{what} must be an object"));
            return None;
        };
        let mut seen = BTreeSet::new();
        for (key, _) in &object.members {
            if !seen.insert(key.to_lowercase()) {
                report.refuse(format!("duplicate key {key:?}"));
            }
        }
        Some(object)
    }

    /// At least one string, or reports why not. IAM accepts booleans and numbers without quotes.
    pub(super) fn values(&self, what: &str, report: &mut Report) -> Option<Vec<String>> {
        let values = self.items().iter().map(|item| match item {
            Self::Text(text) => Some(text.clone()),
            Self::Bool(value) => Some(value.to_string()),
            Self::Integer(value) => Some(value.to_string()),
            Self::List(_) | Self::Object(_) | Self::Other(_) => None,
        });
        let values = values.collect::<Option<Vec<_>>>().filter(|values| !values.is_empty());
        if values.is_none() {
            report.refuse(format!("{what:?} must be a string or a non-empty list of strings"));
        }
        values
    }
}

pub(super) struct Object {
    /// In the order of the text.
    pub(super) members: Vec<(String, Json)>,
}

impl Object {
    pub(super) fn get(&self, key: &str) -> Option<&Json> {
        self.members.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = Object;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = map.next_entry()? {
            members.push(member);
        }
        Ok(Object { members })
    }
}
