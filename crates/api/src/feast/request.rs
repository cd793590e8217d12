//! Requests in Feast's JSON. Strings are borrowed from the body unless they contain escapes.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use granary_types::NumberText;
use granary_types::feature_group::FEATURE_COUNT_MAX;
use granary_types::number::FLOAT64_INEXACT_FROM;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The most lists in one request: one for each feature of the largest group, and some that are not features.
const COLUMN_COUNT_MAX: usize = FEATURE_COUNT_MAX + 100;

/// The body of `POST /get-online-features`. Unknown members are ignored, as by Feast.
#[derive(Debug, Deserialize)]
pub(super) struct GetOnlineFeatures<'a> {
    /// The entities' keys, by the name of the join key.
    #[serde(borrow)]
    pub(super) entities: Columns<'a>,
    /// Each is `feature_group:feature`. Ignored if a feature service is named.
    #[serde(borrow, default)]
    pub(super) features: Vec<Text<'a>>,
    #[serde(borrow, default)]
    pub(super) feature_service: Option<Text<'a>>,
    #[serde(default)]
    pub(super) full_feature_names: bool,
    #[serde(default)]
    pub(super) include_feature_view_version_metadata: bool,
}

impl GetOnlineFeatures<'_> {
    /// The name of the feature service. An empty name counts as none, as for Feast.
    pub(super) fn service(&self) -> Option<&str> {
        self.feature_service.as_ref().map(|Text(name)| &**name).filter(|name| !name.is_empty())
    }
}

/// The body of `POST /write-to-online-store`.
#[derive(Debug, Deserialize)]
pub(super) struct WriteToOnlineStore<'a> {
    #[serde(borrow)]
    pub(super) feature_view_name: Text<'a>,
    #[serde(borrow, deserialize_with = "columns::<_, Written>")]
    pub(super) df: Columns<'a>,
}

/// The body of `POST /push`.
#[derive(Debug, Deserialize)]
pub(super) struct Push<'a> {
    #[serde(borrow)]
    pub(super) push_source_name: Text<'a>,
    #[serde(borrow, deserialize_with = "columns::<_, Written>")]
    pub(super) df: Columns<'a>,
    /// By default all stores of each group.
    pub(super) to: Option<PushTo>,
}

/// The stores that a push writes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PushTo {
    Online,
    Offline,
    OnlineAndOffline,
}

/// A string, borrowed where possible.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub(super) struct Text<'a>(#[serde(borrow)] pub(super) Cow<'a, str>);

/// A value of a request.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value<'a> {
    Null,
    Bool(bool),
    Integer(i64),
    /// In a write, with its digits, which a String keeps.
    Number(f64, Option<&'a str>),
    Text(Cow<'a, str>),
    List(Vec<Self>),
}

impl Value<'_> {
    /// The value as an integer: 7, 7.0 and "7" are the same. A float from 2^53 on may have lost digits, and is none.
    pub(super) fn integer(&self) -> Option<i64> {
        match self {
            Self::Integer(number) => Some(*number),
            Self::Text(text) => text.parse().ok(),
            // A double may have lost the fraction.
            Self::Number(_, Some(digits))
                if !digits.contains(['e', 'E']) && !digits.trim_end_matches('0').ends_with('.') =>
            {
                digits.parse().ok()
            }
            Self::Number(number, _) if number.fract() == 0.0 && number.abs() < FLOAT64_INEXACT_FROM => {
                Some(*number as i64)
            }
            _ => None,
        }
    }
}

impl fmt::Display for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(value) => value.fmt(f),
            Self::Integer(value) => value.fmt(f),
            Self::Number(value, _) => f.write_str(NumberText::default().fraction(*value)),
            Self::Text(value) => write!(f, "{value:?}"),
            Self::List(_) => f.write_str("a list"),
        }
    }
}

/// Lists of values by name, in the order of the request.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Columns<'a>(pub(super) Vec<(Cow<'a, str>, Vec<Value<'a>>)>);

impl Columns<'_> {
    /// The number of values in each list, or `None` if the lists differ in length.
    pub(super) fn rows(&self) -> Option<usize> {
        let rows = self.0.first().map_or(0, |(_, values)| values.len());
        self.0.iter().all(|(_, values)| values.len() == rows).then_some(rows)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Columns<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        columns::<D, Value<'de>>(from)
    }
}

/// Parses lists of `V` by name.
fn columns<'de, D: Deserializer<'de>, V: Deserialize<'de> + Into<Value<'de>>>(
    from: D,
) -> Result<Columns<'de>, D::Error> {
    struct ColumnsVisitor<V>(PhantomData<V>);
    impl<'de, V: Deserialize<'de> + Into<Value<'de>>> Visitor<'de> for ColumnsVisitor<V> {
        type Value = Columns<'de>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("lists of values by name")
        }

        fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Columns<'de>, M::Error> {
            let mut columns: Vec<(Cow<'de, str>, Vec<Value<'de>>)> = Vec::new();
            while let Some((Text(name), values)) = map.next_entry::<_, Vec<V>>()? {
                if columns.iter().any(|(known, _)| *known == name) {
                    return Err(M::Error::custom(format_args!("{name:?} is given twice")));
                }
                if columns.len() == COLUMN_COUNT_MAX {
                    return Err(M::Error::custom(format_args!("more than {COLUMN_COUNT_MAX} lists")));
                }
                columns.push((name, values.into_iter().map(Into::into).collect()));
            }
            Ok(Columns(columns))
        }
    }
    from.deserialize_map(ColumnsVisitor::<V>(PhantomData))
}

/// A value of a write, whose numbers have their digits.
struct Written<'a>(Value<'a>);

impl<'a> From<Written<'a>> for Value<'a> {
    fn from(written: Written<'a>) -> Self {
        written.0
    }
}

impl<'de> Deserialize<'de> for Written<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let scalar = |raw: &'de RawValue| match serde_json::from_str(raw.get())? {
            Value::Number(number, _) => Ok(Value::Number(number, Some(raw.get()))),
            other => Ok(other),
        };
        let value = match <&RawValue>::deserialize(from)? {
            list if list.get().starts_with('[') => serde_json::from_str::<Vec<_>>(list.get())
                .and_then(|elements| elements.into_iter().map(scalar).collect())
                .map(Value::List),
            raw => scalar(raw),
        };
        value.map(Self).map_err(D::Error::custom)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Value<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct ValueVisitor;
        impl<'de> Visitor<'de> for ValueVisitor {
            type Value = Value<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a text, a number, true, false, null or a list of these")
            }

            fn visit_unit<E>(self) -> Result<Value<'de>, E> {
                Ok(Value::Null)
            }

            fn visit_bool<E>(self, value: bool) -> Result<Value<'de>, E> {
                Ok(Value::Bool(value))
            }

            fn visit_i64<E>(self, value: i64) -> Result<Value<'de>, E> {
                Ok(Value::Integer(value))
            }

            fn visit_u64<E: Error>(self, value: u64) -> Result<Value<'de>, E> {
                i64::try_from(value).map(Value::Integer).map_err(|_| E::custom(format_args!("{value} is out of range")))
            }

            fn visit_f64<E>(self, value: f64) -> Result<Value<'de>, E> {
                Ok(Value::Number(value, None))
            }

            fn visit_borrowed_str<E>(self, value: &'de str) -> Result<Value<'de>, E> {
                Ok(Value::Text(Cow::Borrowed(value)))
            }

            fn visit_str<E>(self, value: &str) -> Result<Value<'de>, E> {
                Ok(Value::Text(Cow::Owned(value.to_owned())))
            }

            fn visit_seq<S: SeqAccess<'de>>(self, mut seq: S) -> Result<Value<'de>, S::Error> {
                let mut list = Vec::new();
                while let Some(value) = seq.next_element()? {
                    list.push(value);
                }
                Ok(Value::List(list))
            }
        }
        from.deserialize_any(ValueVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_borrowed_and_columns_keep_their_order() {
        let body = r#"{"entities": {"z": [1, "a", 1.5, "\u0041"], "a": [null, true, [1], "é"]}, "features": ["v:f"], "more": {}}"#;
        let read: GetOnlineFeatures<'_> = serde_json::from_str(body).expect("valid");
        let [(first, z), (second, a)] = &read.entities.0[..] else { panic!("{read:?}") };
        assert_eq!((&**first, &**second), ("z", "a"));
        assert!(matches!(&z[1], Value::Text(Cow::Borrowed("a"))));
        assert_eq!(z[3], Value::Text("A".into()));
        assert_eq!(a[..3], [Value::Null, Value::Bool(true), Value::List(vec![Value::Integer(1)])]);
        assert!(matches!(read.features[0], Text(Cow::Borrowed("v:f"))));
    }

    #[test]
    fn bodies_of_another_shape_are_refused() {
        for body in [
            "{}",
            "null",
            r#"{"entities": {"a": 1}}"#,
            r#"{"entities": {"a": [1], "a": [2]}}"#,
            r#"{"entities": {"a": [9223372036854775808]}}"#,
            r#"{"entities": {"a": [{}]}}"#,
            r#"{"entities": {}, "features": "a"}"#,
            r#"{"entities": {}, "features": [1]}"#,
            r#"{"entities": {}} more"#,
        ] {
            assert!(serde_json::from_str::<GetOnlineFeatures<'_>>(body).is_err(), "{body}");
        }
        assert!(serde_json::from_str::<Push<'_>>(r#"{"push_source_name": "p", "df": {}, "to": "nowhere"}"#).is_err());
    }
}
