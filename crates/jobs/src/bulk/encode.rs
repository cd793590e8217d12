//! Encodes the checked columns of a table as the rows that puts of the same values would have.

use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use bytes::Bytes;
use granary_ingest::columns::{identifier_at, scalar_at, value_at};
use granary_placement::slot_of;
use granary_proto::internal::LoadedRow;
use granary_row::ValueRef;
use granary_types::{
    ApiError, ErrorKind, EventTime, Feature, FeatureGroup, FeatureOrdinal, FeatureValue, NumberText, Ttl,
};

/// The columns of one batch, whose types are looked up once.
pub(crate) struct RowEncoder<'a> {
    group: &'a FeatureGroup,
    identifiers: &'a dyn Array,
    columns: Vec<(&'a Feature, Option<&'a NullBuffer>, Column<'a>)>,
    /// Of the last row, kept for its capacity.
    values: Vec<(FeatureOrdinal, Value<'a>)>,
}

enum Column<'a> {
    Texts(&'a StringArray),
    Integers(&'a [i64]),
    Doubles(&'a [f64]),
    /// A Fractional event time, whose double cannot hold the nanoseconds.
    EventSeconds,
    Packed(&'a dyn Array),
}

enum Value<'a> {
    Borrowed(ValueRef<'a>),
    Owned(FeatureValue),
}

impl<'a> From<&'a Value<'_>> for ValueRef<'a> {
    #[inline]
    fn from(value: &'a Value<'_>) -> Self {
        match value {
            Value::Borrowed(value) => *value,
            Value::Owned(value) => value.into(),
        }
    }
}

impl<'a> RowEncoder<'a> {
    /// `features` has a column of the table's type for each feature.
    pub(crate) fn new(group: &'a FeatureGroup, features: &'a [ArrayRef]) -> Self {
        let column = |(feature, array): (&'a Feature, &'a ArrayRef)| {
            let column = match array.data_type() {
                DataType::Utf8 => Column::Texts(array.as_string()),
                DataType::Int64 => Column::Integers(array.as_primitive::<Int64Type>().values()),
                DataType::Float64 if feature.ordinal == group.event_time => Column::EventSeconds,
                DataType::Float64 => Column::Doubles(array.as_primitive::<Float64Type>().values()),
                _ => Column::Packed(array.as_ref()),
            };
            (feature, array.nulls(), column)
        };
        let identifiers = features[group.schema.index_of(group.record_identifier)].as_ref();
        let columns = group.schema.features().iter().zip(features).map(column).collect();
        Self { group, identifiers, columns, values: Vec::new() }
    }

    /// Leaves out the other features, of which a patch has only copies.
    pub(crate) fn only(mut self, is_set: impl Fn(FeatureOrdinal) -> bool) -> Self {
        self.columns.retain(|(feature, ..)| is_set(feature.ordinal));
        self
    }

    /// # Errors
    /// `Invalid` for a collection that a put would refuse.
    pub(crate) fn encode(
        &mut self,
        row: usize,
        time: EventTime,
        stamp: i64,
        ttl_seconds: Option<u64>,
    ) -> Result<LoadedRow, ApiError> {
        let loaded = without_values(self.identifiers, row, time, stamp)?;
        self.read_values(row, time).map_err(|ApiError { message, .. }| {
            ApiError::invalid(format!("{message}: record={:?}", String::from_utf8_lossy(&loaded.record)))
        })?;
        let row = granary_row::encode_values(self.group.schema.version, ttl_seconds.map(Ttl::at_least), &self.values);
        Ok(LoadedRow { row, ..loaded })
    }

    fn read_values(&mut self, row: usize, time: EventTime) -> Result<(), ApiError> {
        self.values.clear();
        for (feature, _, column) in self.columns.iter().filter(|(_, nulls, _)| nulls.is_none_or(|it| it.is_valid(row)))
        {
            let checked = |raw| FeatureValue::in_group(self.group, feature, raw);
            let value = match *column {
                Column::Texts(texts) => Value::Borrowed(ValueRef::String(texts.value(row))),
                Column::Integers(numbers) => {
                    Value::Borrowed(ValueRef::Integral { value: numbers[row], original: None })
                }
                Column::Doubles(numbers) => {
                    Value::Borrowed(ValueRef::Fractional { value: numbers[row], original: None })
                }
                Column::EventSeconds => Value::Owned(checked(time.text(feature.kind).into())?),
                Column::Packed(array) => Value::Owned(match scalar_at(array, row) {
                    Some(scalar) => scalar.into(),
                    None => checked(value_at(feature, array, row)?.expect("the column has the table's type"))?,
                }),
            };
            self.values.push((feature.ordinal, value));
        }
        Ok(())
    }
}

/// The record and the version of a row.
pub(crate) fn without_values(
    identifiers: &dyn Array,
    row: usize,
    time: EventTime,
    stamp: i64,
) -> Result<LoadedRow, ApiError> {
    let mut buffer = NumberText::default();
    let record = identifier_at(identifiers, row, &mut buffer)
        .ok_or_else(|| ApiError::new(ErrorKind::Corrupt, "a row of the history has no valid identifier"))?;
    Ok(LoadedRow {
        slot: slot_of(record.as_bytes()).0.into(),
        record: Bytes::copy_from_slice(record.as_bytes()),
        event_seconds: time.seconds(),
        event_nanos: time.subsec_nanos(),
        stamp: stamp.cast_unsigned(),
        ..LoadedRow::default()
    })
}

#[cfg(test)]
mod tests {
    use arrow::array::Float64Array;

    use super::*;

    #[test]
    fn both_zeros_are_one_record() {
        let zeros = Float64Array::from(vec![0.0, -0.0]);
        let [one, other] = [0, 1].map(|row| without_values(&zeros, row, EventTime::MIN, 1).expect("a row"));
        assert_eq!(one, other);
    }
}
