//! Validates the values of a record against its feature group and encodes them as a row, without copying texts first.

use bytes::Bytes;
use granary_row::ValueRef;
use granary_types::record::{self, RawValue};
use granary_types::{
    Error, EventTime, Feature, FeatureGroup, FeatureOrdinal, FeatureType, FeatureValue, NamedFeatures, NumberText,
    RecordIdentifier, Ttl, WriteKind,
};

/// The part of a write in which puts, deletes and updates differ.
pub(crate) struct EncodedRecord {
    pub(crate) kind: WriteKind,
    pub(crate) identifier: RecordIdentifier,
    pub(crate) event_time: EventTime,
    pub(crate) row: Bytes,
    pub(crate) named: Option<Box<NamedFeatures>>,
}

/// A value of its feature's type, which borrows its text. It is small, because it is moved several times.
pub(crate) enum TypedValue<'a> {
    Text(&'a str),
    Integral(i64),
    Fractional(f64),
    /// A packed value, or a value that was converted from another type.
    Converted(Box<FeatureValue>),
}

impl<'a> TypedValue<'a> {
    /// Validates a value for the feature.
    ///
    /// # Errors
    /// As [`FeatureValue::in_group`].
    #[inline]
    pub(crate) fn of(group: &FeatureGroup, feature: &Feature, raw: RawValue<&'a str>) -> Result<Self, Error> {
        let scalar = feature.collection.is_none().then_some(feature.kind);
        Ok(match (scalar, raw) {
            (Some(FeatureType::String), RawValue::Text(text)) => Self::Text(text),
            (Some(FeatureType::Integral), RawValue::Integral(number)) => Self::Integral(number),
            (Some(FeatureType::Fractional), RawValue::Fractional(number)) if number.is_finite() => {
                Self::Fractional(number)
            }
            (_, raw) => Self::Converted(Box::new(FeatureValue::in_group(group, feature, raw.map_text(str::to_owned))?)),
        })
    }

    /// An upper bound of the bytes that count for the record's length.
    fn counted_len_max(&self) -> usize {
        match ValueRef::from(self) {
            ValueRef::Integral { original: None, .. } | ValueRef::Fractional { original: None, .. } => {
                NumberText::LEN_MAX
            }
            ValueRef::Packed(packed) => packed.counted_len_max(),
            other => other.counted_len(),
        }
    }
}

impl<'a> From<&'a TypedValue<'_>> for ValueRef<'a> {
    fn from(value: &'a TypedValue<'_>) -> Self {
        match value {
            TypedValue::Text(text) => Self::String(text),
            TypedValue::Integral(number) => Self::Integral { value: *number, original: None },
            TypedValue::Fractional(number) => Self::Fractional { value: *number, original: None },
            TypedValue::Converted(value) => (&**value).into(),
        }
    }
}

impl EncodedRecord {
    /// Encodes a put, given values by feature name in any order.
    ///
    /// # Errors
    /// `Invalid`, naming the feature: unknown, given twice, of the wrong type, missing, or the record too long.
    pub(crate) fn from_named<T: AsRef<str>>(
        group: &FeatureGroup,
        mut named: Vec<(T, RawValue<T>)>,
        ttl: Option<Ttl>,
    ) -> Result<Self, Error> {
        let named = named.iter_mut().map(|(name, raw)| (&*name, raw.borrow_or_take()));
        let values = record::check_values(group, named, |feature, raw| TypedValue::of(group, feature, raw))?;
        Self::from_typed(group, values, ttl)
    }

    /// Encodes a put, given values in order of their ordinals.
    ///
    /// # Errors
    /// `Invalid` if a value is missing that every record must have, or the record is too long.
    pub(crate) fn from_typed(
        group: &FeatureGroup,
        mut values: Vec<(FeatureOrdinal, TypedValue<'_>)>,
        ttl: Option<Ttl>,
    ) -> Result<Self, Error> {
        let text_of =
            |value: &TypedValue<'_>| ValueRef::from(value).text_in(&mut NumberText::default()).map(str::to_owned);
        record::complete_key(group, &mut values, text_of, |value| TypedValue::Converted(Box::new(value)))?;
        // Numbers are formatted only if their length may matter.
        if values.iter().map(|(_, value)| value.counted_len_max()).sum::<usize>() > record::RECORD_LEN_MAX {
            record::check_len(values.iter().map(|(_, value)| ValueRef::from(value).counted_len()).sum())?;
        }
        let (identifier, event_time) = record::identifier_and_event_time(group, &values, text_of)?;
        let row = granary_row::encode_values(group.schema.version, ttl, &values);
        Ok(Self { kind: WriteKind::Put, identifier, event_time, row, named: None })
    }
}
