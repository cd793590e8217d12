//! Records and updates of records, checked against the schema of their feature group.

use std::collections::BTreeSet;

use crate::{
    Error, EventTime, Feature, FeatureGroup, FeatureOrdinal, FeatureType, FeatureValue, NumberText, Packed,
    RecordIdentifier, Scalar, Ttl, Value,
};

/// The longest record, in [counted bytes](Scalar::counted_len) of its values. The same as SageMaker's limit.
pub const RECORD_LEN_MAX: usize = 350 * 1_024;
/// The longest part of a record besides the features that a write keeps. Without this lower limit, a caller could
/// measure a hidden value by filling the record up to [`RECORD_LEN_MAX`].
pub const WRITABLE_PART_LEN_MAX: usize = RECORD_LEN_MAX / 2;

/// A record that was checked against the schema of its group.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    /// The value of the record identifier feature.
    pub identifier: RecordIdentifier,
    /// The value of the event time feature.
    pub event_time: EventTime,
    /// The values, sorted by ordinal, including identifier and event time. Features that are absent are null.
    pub values: Vec<(FeatureOrdinal, FeatureValue)>,
    /// The record's own time to live.
    pub ttl: Option<Ttl>,
}

/// A value of a put that was not checked yet. Its text has type `T`.
#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub enum RawValue<T = String> {
    /// A scalar's text.
    Text(T),
    /// A number, which is the same as its canonical text.
    Integral(i64),
    /// A number, which is the same as its canonical text. If it is not finite, the check of the record refuses it.
    Fractional(f64),
    /// The texts of a collection's elements.
    List(Vec<String>),
    /// A scalar of another type, or a collection with typed elements. Boxed, so that the other values stay small.
    Packed(Box<Packed>),
}

impl<T: AsRef<str>> RawValue<T> {
    /// The bytes that count for [`RECORD_LEN_MAX`], if the feature has the value's type.
    pub fn counted_len(&self) -> usize {
        match self {
            Self::Text(text) => text.as_ref().len(),
            Self::Integral(number) => Scalar::Integral(*number).counted_len(),
            Self::Fractional(number) => Scalar::Fractional(*number).counted_len(),
            Self::List(texts) => texts.iter().map(String::len).sum(),
            Self::Packed(packed) => packed.view().counted_len(),
        }
    }

    /// The same value with a borrowed text. Collections and packed values are moved out.
    #[inline]
    pub fn borrow_or_take(&mut self) -> RawValue<&str> {
        match self {
            Self::Text(text) => RawValue::Text((*text).as_ref()),
            Self::Integral(number) => RawValue::Integral(*number),
            Self::Fractional(number) => RawValue::Fractional(*number),
            Self::List(texts) => RawValue::List(std::mem::take(texts)),
            Self::Packed(packed) => std::mem::replace(&mut **packed, Packed::floats(&[])).into(),
        }
    }
}

impl<T> RawValue<T> {
    /// Converts the text of a scalar.
    pub fn map_text<U>(self, change: impl FnOnce(T) -> U) -> RawValue<U> {
        match self {
            Self::Text(text) => RawValue::Text(change(text)),
            Self::Integral(number) => RawValue::Integral(number),
            Self::Fractional(number) => RawValue::Fractional(number),
            Self::List(texts) => RawValue::List(texts),
            Self::Packed(packed) => RawValue::Packed(packed),
        }
    }
}

impl<T: Into<String>> RawValue<T> {
    /// The texts of the elements, or the one text of a scalar.
    pub fn into_texts(self) -> Vec<String> {
        match self {
            Self::Text(text) => vec![text.into()],
            Self::Integral(number) => vec![NumberText::default().integer(number).to_owned()],
            Self::Fractional(number) => vec![NumberText::default().fraction(number).to_owned()],
            Self::List(texts) => texts,
            Self::Packed(packed) => packed.view().elements_as_put().map(Scalar::text).collect(),
        }
    }
}

impl<T> From<Packed> for RawValue<T> {
    fn from(packed: Packed) -> Self {
        Self::Packed(Box::new(packed))
    }
}

impl<'a, T: From<&'a str>> From<Scalar<'a>> for RawValue<T> {
    #[inline]
    fn from(scalar: Scalar<'a>) -> Self {
        match scalar {
            Scalar::String(text) => Self::Text(text.into()),
            Scalar::Integral(number) => Self::Integral(number),
            Scalar::Fractional(number) => Self::Fractional(number),
            other => Packed::scalar(other).into(),
        }
    }
}

impl From<bool> for RawValue {
    fn from(value: bool) -> Self {
        Scalar::Boolean(value).into()
    }
}

impl From<&[f32]> for RawValue {
    fn from(numbers: &[f32]) -> Self {
        Packed::floats(numbers).into()
    }
}

impl From<&str> for RawValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for RawValue {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<i64> for RawValue {
    fn from(number: i64) -> Self {
        Self::Integral(number)
    }
}

/// For literals such as `7`.
impl From<i32> for RawValue {
    fn from(number: i32) -> Self {
        Self::from(i64::from(number))
    }
}

impl From<f64> for RawValue {
    fn from(number: f64) -> Self {
        Self::Fractional(number)
    }
}

impl From<Vec<String>> for RawValue {
    fn from(elements: Vec<String>) -> Self {
        Self::List(elements)
    }
}

impl RawValue<&str> {
    /// The same value with a text of its own.
    pub fn into_owned(self) -> RawValue {
        match self {
            Self::Text(text) => RawValue::Text(text.to_owned()),
            Self::Integral(number) => RawValue::Integral(number),
            Self::Fractional(number) => RawValue::Fractional(number),
            Self::List(texts) => RawValue::List(texts),
            Self::Packed(packed) => RawValue::Packed(packed),
        }
    }
}

impl FeatureValue {
    /// Checks a value that was put against a feature of the group.
    ///
    /// A Fractional event time such as `1700000000.123456789` has more digits than a double. Its double is rounded up, so that a
    /// delete, a correction or a cut-off with the time that was read is not earlier than the record. Its text stays exact.
    ///
    /// # Errors
    /// `Invalid`, with the feature's name and the expected format.
    pub fn in_group(group: &FeatureGroup, feature: &Feature, raw: RawValue) -> Result<Self, Error> {
        let mut checked = Self::of(feature, raw)?;
        if let Self { value: Value::Fractional(seconds), original: Some(text) } = &mut checked
            && feature.ordinal == group.event_time
            && EventTime::from_seconds(*seconds).is_some_and(|read| Some(read) < EventTime::parse_seconds(text).ok())
        {
            *seconds = seconds.next_up();
        }
        Ok(checked)
    }

    /// Checks a value against the feature's type. Values that are stored come from [`Self::in_group`].
    ///
    /// # Errors
    /// `Invalid`, with the feature's name and the expected format.
    pub fn of(feature: &Feature, raw: RawValue) -> Result<Self, Error> {
        match raw {
            RawValue::Text(text) => Self::parse(feature, text),
            RawValue::Integral(number) => Self::of_scalar(feature, Scalar::Integral(number)),
            RawValue::Fractional(number) => Self::of_scalar(feature, Scalar::Fractional(number)),
            // Readers of JSON take an empty array for a list of texts.
            RawValue::List(texts) if texts.is_empty() && feature.kind == FeatureType::Json => {
                Self::parse(feature, "[]")
            }
            RawValue::List(texts) => Self::parse_collection(feature, &texts),
            RawValue::Packed(packed) => match packed.view().as_scalar() {
                Some(scalar) => Self::of_scalar(feature, scalar),
                None => Self::of_collection(feature, *packed),
            },
        }
    }
}

impl Record {
    /// Checks names and values against the group's schema, and parses identifier and event time.
    ///
    /// # Errors
    /// `Invalid`, with the name of the feature, if one is unknown, given twice, missing or of the wrong type, or if the
    /// record is too long.
    pub fn parse(
        group: &FeatureGroup,
        values: impl IntoIterator<Item = (impl AsRef<str>, RawValue)>,
        ttl: Option<Ttl>,
    ) -> Result<Self, Error> {
        let mut values = parse_values(group, values)?;
        complete_key(group, &mut values, FeatureValue::text, |value| value)?;
        let (identifier, event_time) = identifier_and_event_time(group, &values, FeatureValue::text)?;
        Ok(Self { identifier, event_time, values, ttl })
    }
}

/// Adds what a record lacks of a composite key to its values, which are and stay sorted by ordinal. `text_of` returns the
/// text of a value.
///
/// # Errors
/// As [`FeatureGroup::missing_key_values`].
#[inline]
pub fn complete_key<V>(
    group: &FeatureGroup,
    values: &mut Vec<(FeatureOrdinal, V)>,
    text_of: impl Fn(&V) -> Option<String>,
    convert: impl Fn(FeatureValue) -> V,
) -> Result<(), Error> {
    if group.key_parts.is_empty() {
        return Ok(());
    }
    let missing = group.missing_key_values(|ordinal| text_of(find(values, ordinal)?))?;
    values.extend(missing.into_iter().map(|(ordinal, value)| (ordinal, convert(value))));
    sort_by_ordinal(group, values)
}

/// Finds the record identifier and the event time in a record's values, which are sorted by ordinal. `text_of` returns
/// the text of a value. If the group uses the write time, a missing event time is [`EventTime::MIN`].
///
/// # Errors
/// `Invalid` when one of them is missing or malformed.
pub fn identifier_and_event_time<V>(
    group: &FeatureGroup,
    values: &[(FeatureOrdinal, V)],
    text_of: impl Fn(&V) -> Option<String>,
) -> Result<(RecordIdentifier, EventTime), Error> {
    let text_of =
        |feature: &Feature| find(values, feature.ordinal).and_then(&text_of).ok_or_else(|| feature.missing_in_record());
    let (identifier, event_time) = (group.record_identifier_feature(), group.event_time_feature());
    let identifier = group.parse_identifier(text_of(identifier)?)?;
    if group.uses_write_time && find(values, group.event_time).is_none() {
        return Ok((identifier, EventTime::MIN));
    }
    Ok((identifier, EventTime::parse(event_time.kind, &text_of(event_time)?)?))
}

fn find<V>(sorted: &[(FeatureOrdinal, V)], feature: FeatureOrdinal) -> Option<&V> {
    sorted.binary_search_by_key(&feature, |(ordinal, _)| *ordinal).ok().map(|place| &sorted[place].1)
}

/// Checks the length of a record: the [counted bytes](Scalar::counted_len) of its values.
///
/// # Errors
/// `Invalid` when it exceeds [`RECORD_LEN_MAX`].
pub fn check_len(length: usize) -> Result<(), Error> {
    if length > RECORD_LEN_MAX {
        return Err(Error::invalid(format!("a record has at most {RECORD_LEN_MAX} bytes, got {length}")));
    }
    Ok(())
}

/// New values for some features of a record, checked against the schema of its group. Other features do not change.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordUpdate {
    /// The record to update.
    pub identifier: RecordIdentifier,
    /// The event time, if the caller has given one.
    pub event_time: Option<EventTime>,
    /// The new values, sorted by ordinal. They include the event time if `event_time` is set, and never the identifier.
    pub values: Vec<(FeatureOrdinal, FeatureValue)>,
    /// The features that lose their values, sorted.
    pub nulls: Vec<FeatureOrdinal>,
    /// The new time to live. `None` keeps the record's.
    pub ttl: Option<Ttl>,
}

impl RecordUpdate {
    /// Checks identifier, names and values against the group's schema, and parses the event time.
    ///
    /// # Errors
    /// `Invalid`, with the name of the feature, if one is unknown, given twice or of the wrong type. Also if
    /// there are no values, if they contain a different identifier, or if the values are too long for a record.
    pub fn parse(
        group: &FeatureGroup,
        identifier: &str,
        values: impl IntoIterator<Item = (impl AsRef<str>, RawValue)>,
        nulls: &[String],
        ttl: Option<Ttl>,
    ) -> Result<Self, Error> {
        let identifier = group.parse_identifier(identifier.to_owned())?;
        let mut parsed = parse_values(group, values)?;
        check_same_key(group, &identifier, &parsed)?;
        parsed.retain(|(ordinal, _)| !group.is_key(*ordinal));
        let nulls = parse_nulls(group, nulls, &parsed)?;
        if parsed.is_empty() && nulls.is_empty() {
            return Err(Error::invalid("an update needs a feature to change"));
        }
        let event_time_feature = group.event_time_feature();
        let event_time = match find(&parsed, group.event_time).and_then(FeatureValue::text) {
            Some(text) => Some(EventTime::parse(event_time_feature.kind, &text)?),
            None => None,
        };
        Ok(Self { identifier, event_time, values: parsed, nulls, ttl })
    }
}

/// Looks up the features that an update sets to null. `values` are its other changes.
fn parse_nulls(
    group: &FeatureGroup,
    names: &[String],
    values: &[(FeatureOrdinal, FeatureValue)],
) -> Result<Vec<FeatureOrdinal>, Error> {
    let ordinal = |name: &String| match group.schema.by_name(name).ok_or_else(|| group.unknown_feature(name))? {
        feature if group.is_key_or_event_time(feature.ordinal) => Err(feature.missing_in_record()),
        feature if find(values, feature.ordinal).is_some() => {
            Err(Error::invalid(format!("feature {name:?} is given twice")))
        }
        feature => Ok(feature.ordinal),
    };
    Ok(names.iter().map(ordinal).collect::<Result<BTreeSet<_>, _>>()?.into_iter().collect())
}

/// Checks that the new values of an update have no other key than its record.
fn check_same_key(
    group: &FeatureGroup,
    record: &RecordIdentifier,
    values: &[(FeatureOrdinal, FeatureValue)],
) -> Result<(), Error> {
    let refuse = |feature: FeatureOrdinal| {
        let name = group.schema.by_ordinal(feature).map_or("", |feature| &feature.name);
        Err(Error::invalid(format!("an update cannot change the record identifier feature {name:?}")))
    };
    if let Some(given) = find(values, group.record_identifier)
        && group.parse_identifier(given.text().unwrap_or_default())? != *record
    {
        return refuse(group.record_identifier);
    }
    let differs = |(part, own): &(_, FeatureValue)| find(values, *part).is_some_and(|given| given.value != own.value);
    group.key_part_values(record)?.into_iter().find(differs).map_or(Ok(()), |(part, _)| refuse(part))
}

/// Parses the values of a record and returns them sorted by ordinal.
fn parse_values(
    group: &FeatureGroup,
    values: impl IntoIterator<Item = (impl AsRef<str>, RawValue)>,
) -> Result<Vec<(FeatureOrdinal, FeatureValue)>, Error> {
    let parsed = check_values(group, values, |feature, raw| FeatureValue::in_group(group, feature, raw))?;
    let len_max = |value: &FeatureValue| match value {
        FeatureValue { value: Value::Integral(_) | Value::Fractional(_), original: None } => NumberText::LEN_MAX,
        FeatureValue { value: Value::Packed(packed), .. } => packed.view().counted_len_max(),
        text => text.counted_len(),
    };
    // The exact length is only computed if the upper bound exceeds the limit, because that formats all numbers.
    if parsed.iter().map(|(_, value)| len_max(value)).sum::<usize>() > RECORD_LEN_MAX {
        check_len(parsed.iter().map(|(_, value)| value.counted_len()).sum())?;
    }
    Ok(parsed)
}

/// Looks up the feature of each value, applies `check` to both, and returns the results sorted by ordinal.
///
/// # Errors
/// `Invalid` for a feature that is unknown or given twice, and the errors of `check`.
pub fn check_values<T, V>(
    group: &FeatureGroup,
    named: impl IntoIterator<Item = (impl AsRef<str>, RawValue<T>)>,
    mut check: impl FnMut(&Feature, RawValue<T>) -> Result<V, Error>,
) -> Result<Vec<(FeatureOrdinal, V)>, Error> {
    let mut values: Vec<(FeatureOrdinal, V)> = Vec::with_capacity(group.schema.features().len());
    for (name, raw) in named {
        let (last, name) = (values.last().map(|(last, _)| *last), name.as_ref());
        let feature = group.schema.by_name_after(last, name).ok_or_else(|| group.unknown_feature(name))?;
        check_identifier_type(group, feature, &raw)?;
        values.push((feature.ordinal, check(feature, raw)?));
    }
    sort_by_ordinal(group, &mut values)?;
    Ok(values)
}

/// Checks that a value is no float for a record identifier of type String. The float 5 would be stored as `5.0`, but as
/// the key of a read it finds the record `5`.
///
/// # Errors
/// `Invalid`.
#[inline]
pub fn check_identifier_type<T>(group: &FeatureGroup, feature: &Feature, raw: &RawValue<T>) -> Result<(), Error> {
    match raw {
        RawValue::Fractional(number) if feature.kind == FeatureType::String && group.is_key(feature.ordinal) => {
            Err(Error::invalid(format!(
                "the String record identifier {:?} is given as a float: give texts or integers: value={number:?}",
                feature.name
            )))
        }
        _ => Ok(()),
    }
}

/// Sorts values by ordinal.
///
/// # Errors
/// `Invalid` when a feature is given twice.
pub fn sort_by_ordinal<V>(group: &FeatureGroup, values: &mut [(FeatureOrdinal, V)]) -> Result<(), Error> {
    values.sort_by_key(|(ordinal, _)| *ordinal);
    if let Some(pair) = values.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        let name = group.schema.by_ordinal(pair[0].0).map_or("", |feature| feature.name.as_str());
        return Err(Error::invalid(format!("feature {name:?} is given twice")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::number::FLOAT64_INEXACT_FROM;

    #[test]
    fn numbers_must_equal_their_canonical_texts() {
        let numbers =
            [RawValue::Integral(-7), RawValue::Fractional(-0.0), RawValue::Fractional(1e15), RawValue::Fractional(2.5)];
        let feature = |kind| Feature::new(FeatureOrdinal(0), "f", kind);
        for kind in [FeatureType::String, FeatureType::Integral, FeatureType::Fractional] {
            let feature = feature(kind);
            for number in &numbers {
                let text = match number {
                    RawValue::Integral(number) => number.to_string(),
                    RawValue::Fractional(number) => number.to_string(),
                    _ => unreachable!("numbers"),
                };
                assert_eq!(number.counted_len(), text.len());
                assert_eq!(FeatureValue::of(&feature, number.clone()), FeatureValue::parse(&feature, text));
            }
        }
        assert!(FeatureValue::of(&feature(FeatureType::Fractional), RawValue::Fractional(f64::NAN)).is_err());
    }

    #[test]
    fn a_number_is_refused_where_it_would_become_another_integer() {
        let is_accepted = |kind, raw| FeatureValue::of(&Feature::new(FeatureOrdinal(0), "f", kind), raw).is_ok();
        assert!(is_accepted(FeatureType::Integral, RawValue::Fractional(FLOAT64_INEXACT_FROM - 1.0)));
        assert!(!is_accepted(FeatureType::Integral, RawValue::Fractional(FLOAT64_INEXACT_FROM)));
        assert!(is_accepted(FeatureType::Fractional, RawValue::Integral(1 << 60)));
        assert!(!is_accepted(FeatureType::Fractional, RawValue::Integral((1 << 60) + 1)));
        assert!(!is_accepted(FeatureType::Fractional, RawValue::Integral(i64::MAX)));
    }
}
