//! Converts columns to Feast's types. For an Integral or a Fractional, a parameter of the feature can name another type.

use granary_proto::feast::serving::FieldStatus;
use granary_router::{Column, EntityStatus, FeatureColumns, Validity, Values};
use granary_types::{EventTime, Feature, FeatureType, Scalar as Stored};

/// The parameter of a feature that names its type in Feast.
const FEAST_TYPE: &str = "feast_type";

/// Feast's type of a feature's values, or of the elements of its collections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FeastType {
    /// The type that is stored.
    Same,
    /// An Integral, where 0 means false.
    Bool,
    /// An Integral.
    Int32,
    /// An Integral with seconds since 1970.
    UnixTimestamp,
    /// A Fractional, rounded to single precision.
    Float32,
}

impl FeastType {
    /// The type that the feature's parameter names. A type that does not match the stored one is ignored.
    pub(super) fn of(feature: &Feature) -> Self {
        let named = feature.parameters.get(FEAST_TYPE).map(String::as_str);
        match (feature.kind, named) {
            (FeatureType::Integral, Some("Bool")) => Self::Bool,
            (FeatureType::Integral, Some("Int32")) => Self::Int32,
            (FeatureType::Integral, Some("UnixTimestamp")) => Self::UnixTimestamp,
            (FeatureType::Fractional, Some("Float32")) => Self::Float32,
            _ => Self::Same,
        }
    }
}

/// A value that is not a collection.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Scalar<'a> {
    Text(&'a str),
    Int64(i64),
    Int32(i32),
    UnixTimestamp(i64),
    Bool(bool),
    Double(f64),
    Float(f32),
    Bytes(&'a [u8]),
}

/// The scalars of a column, or the elements of its collections. Placeholders of missing values are included.
pub(super) fn scalars(values: &Values, kind: FeastType) -> impl Iterator<Item = Scalar<'_>> {
    values.scalars().map(move |stored| match (stored, kind) {
        (Stored::String(text), _) => Scalar::Text(text),
        (Stored::Fractional(number), FeastType::Float32) => Scalar::Float(to_f32(number)),
        (Stored::Fractional(number), _) => Scalar::Double(number),
        (Stored::Integral(number), FeastType::Bool) => Scalar::Bool(number != 0),
        (Stored::Integral(number), FeastType::UnixTimestamp) => Scalar::UnixTimestamp(number),
        // A number that does not fit keeps its stored type.
        (Stored::Integral(number), FeastType::Int32) => {
            i32::try_from(number).map_or(Scalar::Int64(number), Scalar::Int32)
        }
        (Stored::Integral(number), _) => Scalar::Int64(number),
        (Stored::Float32(number), _) => Scalar::Float(number),
        (Stored::Boolean(value), _) => Scalar::Bool(value),
        (Stored::Timestamp(micros), _) => Scalar::UnixTimestamp(to_seconds(micros)),
        (Stored::Bytes(bytes), _) => Scalar::Bytes(bytes),
    })
}

/// Feast's timestamps have whole seconds.
pub(super) fn to_seconds(micros: i64) -> i64 {
    micros.div_euclid(1_000_000)
}

#[expect(clippy::cast_possible_truncation, reason = "rounding is what single precision means")]
pub(super) fn to_f32(number: f64) -> f32 {
    number as f32
}

/// The status and the event time of a feature for each entity. They are those of the event that sets the feature.
pub(super) fn statuses_and_times(read: &FeatureColumns, column: &Column) -> (Vec<FieldStatus>, Vec<Option<EventTime>>) {
    let (mut statuses, mut times) = (Vec::from_iter(statuses(read, Some(&column.present))), read.event_times.clone());
    for (entity, record) in read.patched.iter().filter(|_| !read.group.is_key_or_event_time(column.feature)) {
        let Some((time, is_served)) = record.setter(column.feature) else { continue };
        times[*entity] = Some(time);
        if !is_served {
            statuses[*entity] = FieldStatus::OutsideMaxAge;
        }
    }
    (statuses, times)
}

/// The status of a feature for each entity without patches. Without `present`, every record has the feature.
pub(super) fn statuses<'a>(
    read: &'a FeatureColumns,
    present: Option<&'a Validity>,
) -> impl Iterator<Item = FieldStatus> + 'a {
    read.statuses.iter().enumerate().map(move |(entity, status)| match status {
        EntityStatus::Found if present.is_none_or(|present| present.get(entity)) => FieldStatus::Present,
        EntityStatus::Found => FieldStatus::NullValue,
        // Only an invalid record identifier, such as an empty string, is left as a failure: all other errors fail the
        // call.
        EntityStatus::NotFound | EntityStatus::Failed => FieldStatus::NotFound,
        EntityStatus::Expired => FieldStatus::OutsideMaxAge,
    })
}
