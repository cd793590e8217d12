//! Translates the `Condition` of a statement into a clause for each operator and key.
//!
//! As in IAM, a key must match one of its values, or none of them if the operator is negated. A missing key satisfies
//! only negated operators and those with `IfExists`.

use std::net::IpAddr;

use chrono::{DateTime, Datelike, SecondsFormat};
use granary_auth::Action;

use super::Report;
use super::expression::{Clause, any_of, any_of_as_operand, equals, join, like, quote, refuse_variable};
use super::json::Json;
use crate::entities::case_insensitive_tag;

/// Each clause nests the statement one level deeper.
const CONDITION_COUNT_MAX: usize = 16;

pub(super) fn translate(block: &Json, actions: &[Action], report: &mut Report) -> Vec<Clause> {
    let mut clauses = Vec::new();
    let Some(block) = block.object("Condition", report) else { return clauses };
    for (name, keys) in &block.members {
        let operator = Operator::parse(name, report);
        let Some(keys) = keys.object(&format!("the value of {name:?}"), report) else { continue };
        if keys.members.is_empty() {
            report.refuse(format!("condition operator {name:?} has no key"));
        }
        for (name, values) in &keys.members {
            let (key, values) = (Key::parse(name, actions, report), values.values(name, report));
            if let (Some(operator), Some(key), Some(values)) = (&operator, key, values) {
                clauses.push(operator.apply(&key, &values, report));
            }
        }
    }
    if clauses.len() > CONDITION_COUNT_MAX {
        report.refuse(format!("a statement has at most {CONDITION_COUNT_MAX} conditions, got {}", clauses.len()));
    }
    clauses
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ValueType {
    String,
    Address,
    Time,
    Bool,
}

/// A condition key.
struct Key<'a> {
    name: &'a str,
    value_type: ValueType,
    /// The expression for its value.
    value: String,
    /// The expression for whether a request has it; `None` if all do.
    exists: Option<String>,
}

impl<'a> Key<'a> {
    fn parse(name: &'a str, actions: &[Action], report: &mut Report) -> Option<Self> {
        let attribute =
            |value_type, value: &str| Some(Self { name, value_type, value: value.to_owned(), exists: None });
        let (prefix, tag) = name.split_once('/').map_or((name, None), |(prefix, tag)| (prefix, Some(tag)));
        match (prefix.to_ascii_lowercase().as_str(), tag) {
            ("aws:username", None) => attribute(ValueType::String, "principal.name"),
            ("aws:currenttime", None) => attribute(ValueType::Time, "context.time"),
            ("aws:securetransport", None) => attribute(ValueType::Bool, "context.tls"),
            ("aws:sourceip", None) => {
                report
                    .note_once("aws:SourceIp is the peer of the connection, which may be a proxy or a private address");
                attribute(ValueType::Address, "context.source_ip")
            }
            ("aws:resourcetag" | "sagemaker:resourcetag", Some(tag)) if !tag.is_empty() => {
                if actions.contains(&Action::CreateFeatureGroup) {
                    report.note_once("for CreateFeatureGroup, ResourceTag is a tag that the new group will have");
                }
                Some(Self::tag(name, tag, report))
            }
            ("aws:requesttag", Some(tag)) if !tag.is_empty() => {
                // Only there are the tags of the resource those of the request.
                if actions.iter().any(|it| *it != Action::CreateFeatureGroup) {
                    report.refuse(format!("condition key {name:?} needs CreateFeatureGroup as the only action"));
                }
                Some(Self::tag(name, tag, report))
            }
            _ => {
                report.refuse(format!("condition key {name:?} is not supported"));
                None
            }
        }
    }

    fn tag(name: &'a str, tag: &str, report: &mut Report) -> Self {
        refuse_variable(name, report);
        let tag = quote(&case_insensitive_tag(tag));
        let (value, exists) = (format!("resource.getTag({tag})"), Some(format!("resource.hasTag({tag})")));
        Self { name, value_type: ValueType::String, value, exists }
    }
}

/// How a key is compared with one value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equals,
    Like,
    InRange,
    /// With this operator of Cedar.
    Time(&'static str),
    Bool,
    Null,
}

/// A condition operator.
struct Operator<'a> {
    name: &'a str,
    comparison: Comparison,
    is_negated: bool,
    if_exists: bool,
}

impl<'a> Operator<'a> {
    fn parse(name: &'a str, report: &mut Report) -> Option<Self> {
        let (base, if_exists) = name.strip_suffix("IfExists").map_or((name, false), |base| (base, true));
        let comparison = match base {
            "StringEquals" | "StringNotEquals" => Comparison::Equals,
            "StringLike" | "StringNotLike" => Comparison::Like,
            "IpAddress" | "NotIpAddress" => Comparison::InRange,
            "DateEquals" | "DateNotEquals" => Comparison::Time("=="),
            "DateLessThan" => Comparison::Time("<"),
            "DateLessThanEquals" => Comparison::Time("<="),
            "DateGreaterThan" => Comparison::Time(">"),
            "DateGreaterThanEquals" => Comparison::Time(">="),
            "Bool" => Comparison::Bool,
            "Null" if !if_exists => Comparison::Null,
            _ => {
                report.refuse(format!("condition operator {name:?} is not supported"));
                return None;
            }
        };
        Some(Self { name, comparison, is_negated: base.contains("Not"), if_exists })
    }

    fn apply(&self, key: &Key<'_>, values: &[String], report: &mut Report) -> Clause {
        let value_type = match self.comparison {
            Comparison::Equals | Comparison::Like => ValueType::String,
            Comparison::InRange => ValueType::Address,
            Comparison::Time(_) => ValueType::Time,
            Comparison::Bool => ValueType::Bool,
            Comparison::Null => key.value_type,
        };
        if value_type != key.value_type {
            report.refuse(format!("condition operator {:?} does not fit the type of {:?}", self.name, key.name));
        }
        let mut alternatives = Vec::new();
        for value in values {
            match self.compare(key, value, report) {
                Some(expression) => alternatives.push(expression),
                None => report.refuse(format!("{value:?} is not a valid value for {}", self.name)),
            }
        }
        let clause = match (&key.exists, self.comparison) {
            (None, Comparison::Null) => Clause::Constant(values.iter().any(|it| parse_bool(it) == Some(false))),
            (None, _) | (_, Comparison::Null) => Clause::When(any_of(&alternatives)),
            (Some(exists), _) => {
                let matches = join(&[exists.clone(), any_of_as_operand(&alternatives)], "&&");
                let or_missing = self.if_exists && !self.is_negated;
                Clause::When(if or_missing { any_of(&[format!("!{exists}"), format!("({matches})")]) } else { matches })
            }
        };
        clause.negated_if(self.is_negated)
    }

    /// `None` for a value of the wrong type.
    fn compare(&self, key: &Key<'_>, value: &str, report: &mut Report) -> Option<String> {
        let subject = &key.value;
        let is = |expression: &str, expected: bool| format!("{}{expression}", if expected { "" } else { "!" });
        Some(match self.comparison {
            Comparison::Equals => equals(subject, value, report),
            Comparison::Like => like(subject, value, report),
            Comparison::InRange => format!("{subject}.isInRange(ip({}))", quote(&normalize_range(value)?)),
            Comparison::Time(operator) => format!("{subject} {operator} datetime({})", quote(&normalize_time(value)?)),
            Comparison::Bool => is(subject, parse_bool(value)?),
            Comparison::Null => is(key.exists.as_deref().unwrap_or("true"), !parse_bool(value)?),
        })
    }
}

fn parse_bool(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

/// An address or CIDR range as Cedar reads it. No request comes from an IPv4-mapped address, so these are invalid.
fn normalize_range(text: &str) -> Option<String> {
    let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
    let address = address.parse::<IpAddr>().ok().filter(|it| *it == it.to_canonical())?;
    let bits_max: u8 = if address.is_ipv4() { 32 } else { 128 };
    let bits = bits.map_or(Some(bits_max), |bits| bits.parse().ok())?;
    (bits <= bits_max).then(|| format!("{address}/{bits}"))
}

/// A time in RFC 3339, a date, or Unix seconds, as Cedar reads it. Cedar's times have milliseconds.
fn normalize_time(text: &str) -> Option<String> {
    let rfc3339 = |text: &str| DateTime::parse_from_rfc3339(text).ok().map(|time| time.to_utc());
    let time = match text.parse::<i64>() {
        // A shorter number may be meant as a year or a date.
        Ok(seconds) if text.len() > "YYYYMMDD".len() => DateTime::from_timestamp(seconds, 0)?,
        _ => rfc3339(text).or_else(|| rfc3339(&format!("{text}T00:00:00Z")))?,
    };
    let fits =
        (0..=9_999).contains(&time.year()) && DateTime::from_timestamp_millis(time.timestamp_millis()) == Some(time);
    fits.then(|| time.to_rfc3339_opts(SecondsFormat::AutoSi, true))
}
