//! Typed feature values, which also keep the original text where it differs from the canonical one.

use std::borrow::Cow;
use std::collections::HashSet;

use crate::conversion::{convert, parse};
use crate::{CollectionType, Error, Feature, FeatureType, NumberText, Packed, Scalar};

/// A typed value.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// The UTF-8 text of a String or a Json, possibly empty.
    String(String),
    /// A 64-bit signed integer.
    Integral(i64),
    /// A finite IEEE double.
    Fractional(f64),
    /// A scalar of any other type, or a List, Set or Vector.
    Packed(Packed),
}

impl Value {
    /// The value, unless it is a collection.
    pub fn as_scalar(&self) -> Option<Scalar<'_>> {
        match self {
            Self::String(text) => Some(Scalar::String(text)),
            Self::Integral(number) => Some(Scalar::Integral(*number)),
            Self::Fractional(number) => Some(Scalar::Fractional(*number)),
            Self::Packed(packed) => packed.view().as_scalar(),
        }
    }
}

/// A value that keeps the text that was put, so that reads return it byte for byte ([`FeatureValue::text`]).
#[derive(Debug, Clone, PartialEq)]
pub struct FeatureValue {
    /// The typed value.
    pub value: Value,
    /// The text that was put for an Integral or a Fractional, if it is not the canonical one (`007`, `15.20`).
    pub original: Option<String>,
}

impl From<Scalar<'_>> for FeatureValue {
    fn from(scalar: Scalar<'_>) -> Self {
        let value = match scalar {
            Scalar::String(text) => Value::String(text.to_owned()),
            Scalar::Integral(number) => Value::Integral(number),
            Scalar::Fractional(number) => Value::Fractional(number),
            other => Value::Packed(Packed::scalar(other)),
        };
        Self { value, original: None }
    }
}

impl From<Packed> for FeatureValue {
    fn from(packed: Packed) -> Self {
        Self { value: Value::Packed(packed), original: None }
    }
}

impl FeatureValue {
    /// Parses a scalar of the feature's type from text.
    ///
    /// # Errors
    /// `Invalid`, with the feature's name and the expected format.
    pub fn parse<'a>(feature: &Feature, text: impl Into<Cow<'a, str>>) -> Result<Self, Error> {
        let text = text.into();
        check_is_scalar(feature)?;
        if feature.kind == FeatureType::String {
            return Ok(Self { value: Value::String(text.into_owned()), original: None });
        }
        let mut buffer = Vec::new();
        let scalar = parse(feature, &text, &mut buffer)?;
        Ok(Self { original: must_keep_text(scalar, &text).then(|| text.to_string()), ..scalar.into() })
    }

    /// Converts a scalar to the feature's type.
    pub(crate) fn of_scalar(feature: &Feature, given: Scalar<'_>) -> Result<Self, Error> {
        check_is_scalar(feature)?;
        match convert(feature, given)? {
            Some(converted) => Ok(converted.into()),
            None => Self::parse(feature, given.text_in(&mut NumberText::default())),
        }
    }

    /// Parses the elements of a collection.
    ///
    /// # Errors
    /// `Invalid` when the feature is no collection, an element has the wrong type, a Set has duplicates, or a
    /// Vector has the wrong dimension.
    pub fn parse_collection(feature: &Feature, texts: &[String]) -> Result<Self, Error> {
        let collection = collection_of(feature)?;
        let (mut packed, mut buffer, mut keeps_texts) = (Packed::collection(feature.kind, []), Vec::new(), false);
        for text in texts {
            let element = parse(feature, text, &mut buffer)?;
            keeps_texts = keeps_texts || must_keep_text(element, text);
            packed.push(element);
        }
        // As in SageMaker, `1` and `01` are two elements of a Set.
        let packed = if keeps_texts { Packed::element_texts(feature.kind, texts) } else { packed };
        check_elements(&feature.name, collection, packed.view())?;
        Ok(packed.into())
    }

    /// Converts the elements of a collection to the feature's type.
    pub(crate) fn of_collection(feature: &Feature, given: Packed) -> Result<Self, Error> {
        let collection = collection_of(feature)?;
        let is_ready = given.view().kind() == feature.kind && given.view().is_valid();
        let packed = if is_ready { given } else { convert_elements(feature, given.view())? };
        check_elements(&feature.name, collection, packed.view())?;
        Ok(packed.into())
    }

    /// The text that was put, or the canonical one; `None` for collections.
    pub fn text(&self) -> Option<String> {
        self.original.clone().or_else(|| self.value.as_scalar().map(Scalar::text))
    }

    /// The bytes that count for the limit of a record's length.
    pub fn counted_len(&self) -> usize {
        match (&self.value, &self.original) {
            (_, Some(text)) => text.len(),
            (Value::Packed(packed), None) => packed.view().counted_len(),
            (value, None) => value.as_scalar().map_or(0, Scalar::counted_len),
        }
    }
}

/// Checks that the elements satisfy the rules of the collection type.
fn check_elements(feature: &str, collection: CollectionType, elements: Packed<&[u8]>) -> Result<(), Error> {
    let problem = match collection {
        CollectionType::Set if elements.parts().collect::<HashSet<_>>().len() != elements.count() => {
            "is a Set and holds an element twice".to_owned()
        }
        CollectionType::Vector { dimension } if elements.count() != dimension as usize => {
            format!("is a Vector of dimension {dimension}, got {} elements", elements.count())
        }
        _ => return Ok(()),
    };
    Err(Error::invalid(format!("feature {feature:?} {problem}")))
}

fn convert_elements(feature: &Feature, given: Packed<&[u8]>) -> Result<Packed, Error> {
    let (mut packed, mut text, mut bytes) = (Packed::collection(feature.kind, []), NumberText::default(), Vec::new());
    for element in given.elements() {
        packed.push(match convert(feature, element)? {
            Some(converted) => converted,
            None => parse(feature, element.text_in(&mut text), &mut bytes)?,
        });
    }
    Ok(packed)
}

/// Whether `text` is another text than the canonical one of a number of SageMaker's types.
fn must_keep_text(parsed: Scalar<'_>, text: &str) -> bool {
    matches!(parsed, Scalar::Integral(_) | Scalar::Fractional(_)) && parsed.text_in(&mut NumberText::default()) != text
}

fn check_is_scalar(feature: &Feature) -> Result<(), Error> {
    match feature.collection {
        None => Ok(()),
        Some(_) => {
            Err(Error::invalid(format!("feature {:?} is a collection and takes a list of values", feature.name)))
        }
    }
}

fn collection_of(feature: &Feature) -> Result<CollectionType, Error> {
    feature.collection.ok_or_else(|| Error::invalid(format!("feature {:?} takes one value, not a list", feature.name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FeatureOrdinal;

    fn feature(kind: FeatureType) -> Feature {
        Feature::new(FeatureOrdinal(0), "f", kind)
    }

    #[test]
    fn original_text_must_be_kept_only_if_it_is_not_canonical() {
        let cases = [
            (FeatureType::Integral, "25", false),
            (FeatureType::Integral, "007", true),
            (FeatureType::Integral, "+5", true),
            (FeatureType::Fractional, "15.2", false),
            (FeatureType::Fractional, "15.20", true),
            (FeatureType::Fractional, "25", false),
            (FeatureType::Fractional, "1e3", true),
            // Both parse as the same number.
            (FeatureType::Fractional, "8388608.000976562", false),
            (FeatureType::Fractional, "8388608.000976563", true),
            (FeatureType::String, "007", false),
            (FeatureType::String, "", false),
        ];
        for (kind, text, keeps) in cases {
            let value = FeatureValue::parse(&feature(kind), text).expect(text);
            assert_eq!(value.text().as_deref(), Some(text));
            assert_eq!(value.original.is_some(), keeps, "{kind:?} {text}");
        }
    }

    #[test]
    fn texts_of_other_types_must_become_canonical() {
        for (kind, text, canonical) in [
            (FeatureType::Float32, "0.100000001", "0.1"),
            (FeatureType::Boolean, "True", "true"),
            (FeatureType::Boolean, "0", "false"),
            (FeatureType::Timestamp, "1969-12-31T23:59:59.999999000Z", "1969-12-31T23:59:59.999999Z"),
            (FeatureType::Bytes, "AP8=", "AP8="),
            (FeatureType::Json, "{\"a\": [1.50]}", "{\"a\": [1.50]}"),
        ] {
            assert_eq!(FeatureValue::parse(&feature(kind), text).expect(text).text().as_deref(), Some(canonical));
        }
    }

    #[test]
    fn elements_must_be_typed_and_keep_their_texts() {
        let set = Feature { collection: Some(CollectionType::Set), ..feature(FeatureType::Integral) };
        for texts in [["7", "10"], ["007", "10"]] {
            let parsed = FeatureValue::parse_collection(&set, &texts.map(String::from)).expect("integers");
            let Value::Packed(packed) = parsed.value else { panic!("{parsed:?}") };
            assert_eq!(packed.view().elements().collect::<Vec<_>>(), [Scalar::Integral(7), Scalar::Integral(10)]);
            assert_eq!(packed.view().elements_as_put().map(Scalar::text).collect::<Vec<_>>(), texts);
        }
        assert!(FeatureValue::parse_collection(&set, &["7", "007"].map(String::from)).is_ok(), "two texts");
        assert!(FeatureValue::parse_collection(&set, &["007", "007"].map(String::from)).is_err(), "one text twice");
    }

    #[test]
    fn scalars_must_be_converted_without_loss_or_be_refused() {
        for (kind, given, expected) in [
            (FeatureType::Fractional, Scalar::Float32(0.1), Some("0.10000000149011612")),
            (FeatureType::Float32, Scalar::Integral(1 << 30), Some("1073741800")),
            (FeatureType::Float32, Scalar::Integral(123_456_790), None),
            (FeatureType::Float32, Scalar::Float32(f32::INFINITY), None),
            (FeatureType::Integral, Scalar::Float32(16_777_216.0), None),
            (FeatureType::Integral, Scalar::Boolean(true), Some("1")),
            (FeatureType::Boolean, Scalar::Fractional(1.0), Some("true")),
            (FeatureType::Boolean, Scalar::Integral(2), None),
            (FeatureType::Timestamp, Scalar::Integral(1_700_000_000), None),
            (FeatureType::Timestamp, Scalar::Timestamp(i64::MAX), None),
            (FeatureType::String, Scalar::Timestamp(i64::MAX), None),
            // These texts would be valid Base64.
            (FeatureType::Bytes, Scalar::Integral(1_234), None),
            (FeatureType::Bytes, Scalar::Boolean(true), None),
            (FeatureType::String, Scalar::Bytes(b"abc"), None),
        ] {
            let text = FeatureValue::of_scalar(&feature(kind), given).ok().and_then(|value| value.text());
            assert_eq!(text.as_deref(), expected, "{given:?} as {kind}");
        }
    }

    #[test]
    fn json_has_at_most_100_levels() {
        let parse = |levels: usize| {
            let json = format!(r#"{}{{"[\"[\\": "{{"}}{}"#, "[".repeat(levels - 1), "]".repeat(levels - 1));
            FeatureValue::parse(&feature(FeatureType::Json), &json).map_err(|error| error.message)
        };
        assert!(parse(100).is_ok());
        for levels in [101, 100_000] {
            assert!(parse(levels).is_err_and(|message| message.contains("at most 100 levels")));
        }
    }

    #[test]
    fn text_of_another_type_must_be_refused() {
        for text in ["", "1.0", "abc", "9223372036854775808", " 1"] {
            assert!(FeatureValue::parse(&feature(FeatureType::Integral), text).is_err(), "{text:?}");
        }
        for text in ["", "NaN", "inf", "1,5", "-infinity"] {
            assert!(FeatureValue::parse(&feature(FeatureType::Fractional), text).is_err(), "{text:?}");
        }
        for (kind, text) in [
            (FeatureType::Boolean, "yes"),
            (FeatureType::Timestamp, "2024-01-31T08:30:00.000000001Z"),
            (FeatureType::Timestamp, "2024-01-31 08:30:00"),
            (FeatureType::Bytes, "abc"),
            (FeatureType::Json, "{'a': 1}"),
            (FeatureType::Json, "NaN"),
        ] {
            assert!(FeatureValue::parse(&feature(kind), text).is_err(), "{text:?}");
        }
    }
}
