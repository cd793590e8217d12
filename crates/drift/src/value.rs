//! Sampled values, and the properties that are measured of them.

use std::collections::HashMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::Row;

/// What a sample keeps of a value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Value<'a> {
    /// No value.
    Null,
    /// A whole number.
    Integer(i64),
    /// May be NaN or infinite.
    Number(f64),
    /// A short text or a boolean.
    Text(&'a str),
    /// A text that is not kept.
    LongText {
        /// In bytes.
        length: u32,
        /// See [`character_classes`].
        classes: u32,
    },
    /// The [`character_classes`] of a key. New keys and longer keys are no drift.
    Key(u32),
    /// The length of bytes, or of a collection of texts.
    Collection(u32),
    /// A collection of numbers.
    Vector {
        /// The number of elements.
        length: u32,
        /// The Euclidean norm.
        norm: f32,
        /// The cosines of the angles to two fixed directions.
        directions: [f32; 2],
    },
    /// A value of which nothing is measured.
    Opaque,
    /// The row says nothing about the feature, not even that it is null.
    Unset,
}

impl Value<'_> {
    /// Measures a collection of numbers.
    pub fn vector(elements: impl Iterator<Item = f64>) -> Self {
        let (mut length, mut squares, mut sums) = (0_u32, 0.0, [0.0; 2]);
        for element in elements {
            let sign = if length.count_ones().is_multiple_of(2) { 1.0 } else { -1.0 };
            (length, squares, sums) =
                (length + 1, squares + element * element, [sums[0] + element, sums[1] + sign * element]);
        }
        let directions = sums.map(|sum| (sum / (squares * f64::from(length)).sqrt()) as f32);
        Self::Vector { length, norm: squares.sqrt() as f32, directions }
    }
}

/// The names of the bits of [`character_classes`].
pub(crate) const CHARACTER_CLASSES: [&str; 6] = [
    "lower-case letters",
    "upper-case letters",
    "digits",
    "white space at an end",
    "punctuation",
    "characters beyond ASCII",
];

/// A bit for each class of characters that a text has.
pub fn character_classes(text: &str) -> u32 {
    let class = |byte: u8| match byte {
        b'a'..=b'z' => 1,
        b'A'..=b'Z' => 1 << 1,
        b'0'..=b'9' => 1 << 2,
        b' ' => 0,
        0x80.. => 1 << 5,
        _ => 1 << 4,
    };
    text.bytes().fold(u32::from(text.trim_ascii().len() < text.len()) << 3, |classes, byte| classes | class(byte))
}

/// Something that is measured of a value, as a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Property {
    IsNull,
    IsNotFinite,
    IsWhole,
    /// An index into [`CHARACTER_CLASSES`].
    HasCharacters(usize),
    /// No other record of the reference has the text.
    IsUnknown,
    /// A hash of the text.
    Category,
    Number,
    Length,
    Norm,
    Direction(usize),
}

impl Property {
    /// The properties that some of these values have.
    pub(crate) fn of_values<'a>(values: impl Iterator<Item = &'a Value<'a>>) -> Vec<Self> {
        let mut examples: Vec<&Value<'_>> = Vec::new();
        for value in values {
            if !examples.iter().any(|it| std::mem::discriminant(*it) == std::mem::discriminant(value)) {
                examples.push(value);
            }
        }
        let (mut all, characters) = (Vec::new(), (0..CHARACTER_CLASSES.len()).map(Self::HasCharacters));
        for example in examples {
            let properties = match example {
                Value::Null => vec![Self::IsNull],
                Value::Integer(_) => vec![Self::Number],
                Value::Number(_) => vec![Self::IsNotFinite, Self::IsWhole, Self::Number],
                Value::Text(_) => characters.clone().chain([Self::IsUnknown, Self::Category, Self::Length]).collect(),
                Value::LongText { .. } => characters.clone().chain([Self::Length]).collect(),
                Value::Key(_) => characters.clone().collect(),
                Value::Collection(_) => vec![Self::Length],
                Value::Vector { .. } => {
                    vec![Self::IsNotFinite, Self::Length, Self::Norm, Self::Direction(0), Self::Direction(1)]
                }
                Value::Opaque | Value::Unset => Vec::new(),
            };
            all.retain(|property| !properties.contains(property));
            all.extend(properties);
        }
        all
    }

    /// Whether the property is 0 or 1.
    pub(crate) fn is_flag(self) -> bool {
        matches!(self, Self::IsNull | Self::IsNotFinite | Self::IsWhole | Self::HasCharacters(_) | Self::IsUnknown)
    }

    /// The property of each row of the reference and of the current sample. NaN for a value that lacks the property.
    pub(crate) fn measure(self, rows: [&[Row<'_>]; 2], values: [&[Value<'_>]; 2]) -> [Vec<f64>; 2] {
        if self == Self::IsUnknown {
            return unknown_categories(rows, Self::Category.measure(rows, values));
        }
        // The addition makes -0 the same as 0.
        values.map(|values| values.iter().map(|value| self.of(value).map_or(f64::NAN, |it| it + 0.0)).collect())
    }

    /// Doubles are rounded, so that a pipeline may compute them with another precision.
    pub(crate) fn of(self, value: &Value<'_>) -> Option<f64> {
        Some(match (self, *value) {
            (_, Value::Unset) => return None,
            (Self::IsNull, value) => matches!(value, Value::Null).into(),
            (Self::IsNotFinite, Value::Number(number)) => (!number.is_finite()).into(),
            (Self::IsNotFinite, Value::Vector { norm, .. }) => (!norm.is_finite()).into(),
            (Self::IsWhole, Value::Number(number)) if number.is_finite() && number != 0.0 => {
                (single(number).fract() == 0.0).into()
            }
            (Self::HasCharacters(class), Value::Text(text)) => (character_classes(text) >> class & 1).into(),
            (Self::HasCharacters(class), Value::LongText { classes, .. } | Value::Key(classes)) => {
                (classes >> class & 1).into()
            }
            (Self::Category, Value::Text(text)) => (xxh3_64(text.as_bytes()) >> 12) as f64,
            (Self::Number, Value::Integer(number)) => number as f64,
            (Self::Number, Value::Number(number)) if number.is_finite() => single(number),
            (Self::Length, Value::Text(text)) => text.len() as f64,
            (
                Self::Length,
                Value::LongText { length, .. } | Value::Collection(length) | Value::Vector { length, .. },
            ) => length.into(),
            (Self::Norm, Value::Vector { norm, length: 1.., .. }) if norm.is_finite() => {
                f32::from_bits((norm.to_bits() + (1 << 14)) >> 15 << 15).into()
            }
            (Self::Direction(axis), Value::Vector { directions, .. }) => (f64::from(directions[axis]) * 1e3).round(),
            _ => return None,
        })
    }
}

/// Rounds to single precision, unless the number would lose digits before its point.
fn single(number: f64) -> f64 {
    if (1e-30..1e7).contains(&number.abs()) { f64::from(number as f32) } else { number }
}

/// A row of the reference is unknown as often as a further row from the same distribution is, as in a Good-Turing estimate.
fn unknown_categories(rows: [&[Row<'_>]; 2], mut categories: [Vec<f64>; 2]) -> [Vec<f64>; 2] {
    // The record that has each category; `None` if there are several.
    let mut owners = HashMap::new();
    for (row, category) in rows[0].iter().zip(&categories[0]) {
        owners.entry(category.to_bits()).or_insert(Some(row.record)).take_if(|owner| *owner != row.record);
    }
    for (rows, categories) in rows.into_iter().zip(&mut categories) {
        for (row, category) in rows.iter().zip(categories).filter(|(_, category)| !category.is_nan()) {
            *category = owners.get(&category.to_bits()).is_none_or(|owner| *owner == Some(row.record)).into();
        }
    }
    categories
}
