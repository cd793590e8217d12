//! The values of sampled rows.

use arrow::array::{Array, AsArray};
use arrow::datatypes::DataType;
use granary_drift::{Value, character_classes};
use granary_ingest::columns::scalar_at;
use granary_proto::internal::sampled_value::Kind;
use granary_proto::internal::{SampledValue, TextDigest, VectorDigest};
use granary_row::ValueRef;
use granary_types::expectation::Observed;
use granary_types::identifier::canonical_key;
use granary_types::{FeatureGroup, FeatureOrdinal, FeatureType, Scalar};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::HOUR_US;

/// A longer text is no category.
const CATEGORY_LEN_MAX: usize = 128;
/// A sample has about this many values, within the bounds of its rows.
const VALUES_MAX: usize = 1 << 20;
const ROWS_MIN: usize = 1_000;
const ROWS_MAX: usize = 50_000;

/// What statistics keep of a patch's copy of a feature.
pub(crate) const UNSET: SampledValue = SampledValue { kind: Some(Kind::Unset(true)) };

/// What statistics keep of a scalar.
pub(crate) fn sampled(observed: Observed<'_>) -> SampledValue {
    let kind = match observed {
        Observed::Null => return SampledValue::default(),
        Observed::Integer(number) => Kind::Integer(number),
        Observed::Number(number) if number.is_nan() => Kind::Number(f64::NAN),
        // The addition makes -0 the same as 0.
        Observed::Number(number) => Kind::Number(number + 0.0),
        Observed::Text(text) if text.len() <= CATEGORY_LEN_MAX => Kind::Text(text.to_owned()),
        Observed::Text(text) => Kind::LongText(TextDigest {
            hash: xxh3_64(text.as_bytes()),
            length: text.len() as u32,
            classes: character_classes(text),
        }),
        Observed::Opaque => Kind::Opaque(true),
    };
    SampledValue { kind: Some(kind) }
}

/// What statistics keep of a value in a column of the offline table.
pub(crate) fn sampled_at(column: &dyn Array, row: usize) -> SampledValue {
    match (scalar_at(column, row), column.as_list_opt::<i32>().filter(|lists| lists.is_valid(row))) {
        (Some(scalar), _) => sampled_scalar(scalar),
        (None, Some(lists)) => {
            let elements = lists.value(row);
            sampled_collection((0..elements.len()).filter_map(|index| scalar_at(&elements, index)))
        }
        (None, None) => sampled(observed(column, row)),
    }
}

/// The same for a value of an online record.
pub(crate) fn sampled_online(value: &ValueRef<'_>) -> SampledValue {
    match value {
        ValueRef::Packed(packed) if packed.is_collection() => sampled_collection(packed.elements()),
        value => value.as_scalar().map(sampled_scalar).unwrap_or_default(),
    }
}

fn sampled_scalar(scalar: Scalar<'_>) -> SampledValue {
    match scalar {
        Scalar::Bytes(bytes) => SampledValue { kind: Some(Kind::Collection(bytes.len() as u32)) },
        scalar => sampled(scalar.observed()),
    }
}

/// Integers in a collection are usually identifiers, whose sizes mean nothing.
fn sampled_collection<'a>(elements: impl Iterator<Item = Scalar<'a>>) -> SampledValue {
    let mut count = 0;
    let number =
        |element: Scalar<'_>| if let Observed::Number(number) = element.observed() { Some(number) } else { None };
    let kind = match Value::vector(elements.inspect(|_| count += 1).filter_map(number)) {
        Value::Vector { length: length @ 1.., norm, directions: [first_direction, second_direction] } => {
            Kind::Vector(VectorDigest { length, norm, first_direction, second_direction })
        }
        _ => Kind::Collection(count),
    };
    SampledValue { kind: Some(kind) }
}

/// Of a key, only a hash and the classes of its characters are kept.
pub(crate) fn sampled_key(hash: u64, key: Observed<'_>) -> SampledValue {
    let classes = if let Observed::Text(text) = key { character_classes(text) } else { 0 };
    SampledValue { kind: Some(Kind::Key(TextDigest { hash, length: 0, classes })) }
}

/// A sampled value as drift detection takes it.
pub(crate) fn compared(value: Option<&SampledValue>, is_key: bool) -> Value<'_> {
    let Some(kind) = value.and_then(|value| value.kind.as_ref()) else { return Value::Null };
    match kind {
        Kind::Integer(number) => Value::Integer(*number),
        Kind::Number(number) => Value::Number(*number),
        Kind::Text(text) if is_key => Value::Key(character_classes(text)),
        Kind::Text(text) => Value::Text(text),
        Kind::LongText(text) if !is_key => Value::LongText { length: text.length, classes: text.classes },
        Kind::LongText(text) | Kind::Key(text) => Value::Key(text.classes),
        Kind::Collection(length) => Value::Collection(*length),
        Kind::Vector(it) => {
            Value::Vector { length: it.length, norm: it.norm, directions: [it.first_direction, it.second_direction] }
        }
        Kind::EventHour(_) | Kind::Opaque(_) => Value::Opaque,
        Kind::Unset(_) => Value::Unset,
    }
}

/// Of an event time, only the hour is kept.
pub(crate) fn sampled_event_time(micros: i64) -> SampledValue {
    SampledValue { kind: Some(Kind::EventHour(micros.div_euclid(HOUR_US))) }
}

/// The hash by which distinct values are counted. `None` for those that are not counted.
pub(crate) fn hash_of(value: &SampledValue) -> Option<u64> {
    match value.kind.as_ref()? {
        Kind::Integer(number) => Some(xxh3_64(&number.to_le_bytes())),
        Kind::Number(number) => Some(xxh3_64(&number.to_le_bytes())),
        Kind::Text(text) => Some(xxh3_64(text.as_bytes())),
        Kind::LongText(text) | Kind::Key(text) => Some(text.hash),
        Kind::EventHour(_) | Kind::Collection(_) | Kind::Vector(_) | Kind::Opaque(_) | Kind::Unset(_) => None,
    }
}

/// The value in a row of a feature's column, which has the type that it has in the offline table.
pub fn observed(column: &dyn Array, row: usize) -> Observed<'_> {
    let other = if column.is_null(row) { Observed::Null } else { Observed::Opaque };
    scalar_at(column, row).map_or(other, Scalar::observed)
}

/// The [`record_hash`] of each identifier in a column of any type.
pub(crate) fn record_hashes(kind: FeatureType, identifiers: &dyn Array) -> Result<Vec<u64>, arrow::error::ArrowError> {
    let texts = arrow::compute::cast(identifiers, &DataType::Utf8)?;
    Ok(texts.as_string::<i32>().iter().map(|text| record_hash(kind, text.unwrap_or_default())).collect())
}

/// A hash of an identifier of a feature of this type. All spellings of a number have the same hash.
pub(crate) fn record_hash(kind: FeatureType, text: &str) -> u64 {
    xxh3_64(canonical_key(kind, text).unwrap_or(text.into()).as_bytes())
}

/// Whether a feature has a distribution that can drift.
pub(crate) fn is_measured(group: &FeatureGroup, feature: FeatureOrdinal) -> bool {
    !group.is_key_or_event_time(feature)
}

/// The most rows in a sample of this many features.
pub(crate) fn rows_max(features: usize) -> usize {
    (VALUES_MAX / features.max(1)).clamp(ROWS_MIN, ROWS_MAX)
}

/// A number that is as good as random for each row. One in `n` rows is sampled if it is a multiple of `n`.
pub(crate) fn draw(seed: u64, row: u64) -> u64 {
    xxh3_64_with_seed(&row.to_le_bytes(), seed)
}
