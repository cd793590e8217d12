//! The Arrow type of each feature, and the conversions to and from columns of that type.
//!
//! Online reads and the offline tables both use these types, so a training set has the types that a model is served.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Float32Array, Float64Array, Int64Array, ListArray, StringArray,
    TimestampMicrosecondArray,
};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer};
use arrow_schema::{ArrowError, DataType, Field, FieldRef, TimeUnit};
use granary_row::columns::{Blobs, Column, Texts, Values};
use granary_types::composite_key::join_parts;
use granary_types::identifier::fractional_key;
use granary_types::record::RawValue;
use granary_types::{Error, EventTime, Feature, FeatureType, NumberText, Packed, Scalar};

/// The zone of all timestamps.
const UTC: &str = "UTC";

/// The type of a feature's column. A Vector is a plain list, because Polars 2.2 cannot read Delta tables whose files have
/// lists of a fixed size.
pub fn arrow_type(feature: &Feature) -> DataType {
    let scalar = match feature.kind {
        FeatureType::String | FeatureType::Json => DataType::Utf8,
        FeatureType::Integral => DataType::Int64,
        FeatureType::Fractional => DataType::Float64,
        FeatureType::Float32 => DataType::Float32,
        FeatureType::Boolean => DataType::Boolean,
        FeatureType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())),
        FeatureType::Bytes => DataType::Binary,
    };
    if feature.collection.is_some() { DataType::List(element(scalar)) } else { scalar }
}

/// The record identifiers for the columns of the parts of a composite key, which have the types of their features. Null for a
/// row in which a part is null or empty.
pub fn record_keys(parts: &[ArrayRef]) -> StringArray {
    let key = |row: usize| {
        let text = |part: &ArrayRef| scalar_at(part, row).map(Scalar::text).filter(|text| !text.is_empty());
        parts.iter().map(text).collect::<Option<Vec<_>>>().map(join_parts)
    };
    (0..parts.first().map_or(0, |part| part.len())).map(key).collect()
}

/// The elements have Delta's name, which external Parquet files use too.
fn element(kind: DataType) -> FieldRef {
    Arc::new(Field::new("element", kind, true))
}

/// Converts a column to its feature's [`arrow_type`]. Numbers and texts are not copied.
///
/// # Errors
/// If its texts, bytes or elements exceed Arrow's offsets of 31 bits.
pub fn to_array(Column { present, values, .. }: Column) -> Result<ArrayRef, ArrowError> {
    let (len, bits) = (present.len(), present.into_bits());
    let nulls = (!bits.is_empty()).then(|| NullBuffer::new(BooleanBuffer::new(Buffer::from_vec(bits), 0, len)));
    array_of(values, nulls)
}

fn array_of(values: Values, nulls: Option<NullBuffer>) -> Result<ArrayRef, ArrowError> {
    Ok(match values {
        Values::Doubles(numbers) => Arc::new(Float64Array::try_new(numbers.into(), nulls)?),
        Values::Integers(numbers) => Arc::new(Int64Array::try_new(numbers.into(), nulls)?),
        Values::Floats(numbers) => Arc::new(Float32Array::try_new(numbers.into(), nulls)?),
        Values::Booleans(values) => Arc::new(BooleanArray::new(values.into(), nulls)),
        Values::Timestamps(micros) => {
            Arc::new(TimestampMicrosecondArray::try_new(micros.into(), nulls)?.with_timezone(UTC))
        }
        Values::Texts(Texts { data, lengths }) => {
            Arc::new(StringArray::try_new(offsets_of(&lengths)?, Buffer::from_vec(data.into_bytes()), nulls)?)
        }
        Values::Blobs(Blobs { data, lengths }) => {
            Arc::new(BinaryArray::try_new(offsets_of(&lengths)?, Buffer::from_vec(data), nulls)?)
        }
        Values::Lists(counts, elements) => {
            let elements = array_of(*elements, None)?;
            Arc::new(ListArray::try_new(element(elements.data_type().clone()), offsets_of(&counts)?, elements, nulls)?)
        }
    })
}

fn offsets_of(lengths: &[u32]) -> Result<OffsetBuffer<i32>, ArrowError> {
    let total: usize = lengths.iter().map(|length| *length as usize).sum();
    i32::try_from(total).map_err(|_| ArrowError::OffsetOverflowError(total))?;
    Ok(OffsetBuffer::from_lengths(lengths.iter().map(|length| *length as usize)))
}

/// The scalar in a row of a column of an [`arrow_type`], or of its view. `None` for a null and for a collection.
pub fn scalar_at(column: &dyn Array, row: usize) -> Option<Scalar<'_>> {
    Some(match column.data_type() {
        _ if column.is_null(row) => return None,
        DataType::Utf8 => Scalar::String(column.as_string::<i32>().value(row)),
        DataType::Utf8View => Scalar::String(column.as_string_view().value(row)),
        DataType::Int64 => Scalar::Integral(column.as_primitive::<Int64Type>().value(row)),
        DataType::Float64 => Scalar::Fractional(column.as_primitive::<Float64Type>().value(row)),
        DataType::Float32 => Scalar::Float32(column.as_primitive::<Float32Type>().value(row)),
        DataType::Boolean => Scalar::Boolean(column.as_boolean().value(row)),
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            Scalar::Timestamp(column.as_primitive::<TimestampMicrosecondType>().value(row))
        }
        DataType::Binary => Scalar::Bytes(column.as_binary::<i32>().value(row)),
        DataType::BinaryView => Scalar::Bytes(column.as_binary_view().value(row)),
        _ => return None,
    })
}

/// The canonical text of the record identifier in a row, by which the online store knows the record.
pub fn identifier_at<'a>(column: &'a dyn Array, row: usize, buffer: &'a mut NumberText) -> Option<&'a str> {
    match scalar_at(column, row)? {
        Scalar::String(text) => Some(text),
        Scalar::Integral(number) => Some(buffer.integer(number)),
        Scalar::Fractional(number) => Some(buffer.fraction(fractional_key(number)?)),
        _ => None,
    }
}

/// The value in a row of a column of the feature's [`arrow_type`], not yet checked; `None` for a null.
///
/// # Errors
/// `Invalid` for a collection with a null element.
pub fn value_at(feature: &Feature, column: &dyn Array, row: usize) -> Result<Option<RawValue>, Error> {
    let Some(lists) = column.as_list_opt::<i32>().filter(|lists| lists.is_valid(row)) else {
        return Ok(scalar_at(column, row).map(RawValue::from));
    };
    let elements = lists.value(row);
    if elements.null_count() > 0 {
        return Err(Error::invalid(format!("feature {:?} has a null element", feature.name)));
    }
    Ok(Some(Packed::collection(feature.kind, scalars_of(&elements)).into()))
}

/// The bytes of a value that count for the limit of a record's length. The column has an [`arrow_type`].
pub fn counted_len_at(column: &dyn Array, row: usize) -> usize {
    match column.as_list_opt::<i32>().filter(|lists| lists.is_valid(row)).map(|lists| lists.value(row)) {
        Some(floats) if *floats.data_type() == DataType::Float32 => floats.len() * size_of::<f32>(),
        Some(elements) => scalars_of(&elements).map(Scalar::counted_len).sum(),
        None => scalar_at(column, row).map_or(0, Scalar::counted_len),
    }
}

/// The times in a column of the event time feature's [`arrow_type`]; `None` for values that are no event time.
pub fn event_times_of(column: &dyn Array) -> Vec<Option<EventTime>> {
    let time = |row| match scalar_at(column, row)? {
        Scalar::Timestamp(micros) => EventTime::from_micros(micros).ok(),
        Scalar::Fractional(seconds) => EventTime::from_seconds(seconds),
        Scalar::String(text) => EventTime::parse_iso(text).ok(),
        _ => None,
    };
    (0..column.len()).map(time).collect()
}

fn scalars_of(column: &dyn Array) -> impl Iterator<Item = Scalar<'_>> {
    (0..column.len()).filter_map(|row| scalar_at(column, row))
}
