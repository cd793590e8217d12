//! Converts structs, maps and lists to the texts of a Json feature.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef};
use arrow_cast::cast;
use arrow_json::writer::{EncoderOptions, make_encoder};
use arrow_schema::{ArrowError, DataType, Field};
use granary_row::columns::Texts;

/// The least bytes of a value and its separator in JSON.
const VALUE_BYTES_MIN: usize = 2;

/// The JSON text of each row, which is empty for a null. NaN becomes null, and times become texts in ISO-8601. The
/// texts take from `bytes_left`.
///
/// # Errors
/// For values that JSON cannot hold, and if the texts need more than `bytes_left`.
pub(crate) fn to_json(array: &ArrayRef, bytes_left: &mut usize) -> Result<Texts, ArrowError> {
    // A small stream can describe a huge text, so its size is estimated before it is written.
    check_values(array, &mut { *bytes_left })?;
    let field = Arc::new(Field::new("", array.data_type().clone(), true));
    let options = EncoderOptions::default().with_explicit_nulls(true);
    let (mut encoder, mut data, mut lengths) = (make_encoder(&field, array, &options)?, Vec::new(), Vec::new());
    for row in 0..array.len() {
        let start = data.len();
        if !encoder.is_null(row) {
            encoder.encode(row, &mut data);
        }
        take(bytes_left, data.len() - start)?;
        lengths.push(u32::try_from(data.len() - start).expect("a message is smaller than 4 GiB"));
    }
    let data = String::from_utf8(data).map_err(|error| ArrowError::JsonError(error.to_string()))?;
    Ok(Texts { data, lengths })
}

/// Checks that JSON can hold all values, and takes about the least length of their texts from `bytes_left`.
fn check_values(array: &ArrayRef, bytes_left: &mut usize) -> Result<(), ArrowError> {
    take(bytes_left, array.len().saturating_mul(VALUE_BYTES_MIN))?;
    match array.data_type() {
        DataType::Struct(fields) => fields.iter().zip(array.as_struct().columns()).try_for_each(|(field, column)| {
            take(bytes_left, array.len().saturating_mul(field.name().len()))?;
            check_values(column, bytes_left)
        }),
        DataType::Map(..) => array.as_map().entries().columns().iter().try_for_each(|it| check_values(it, bytes_left)),
        DataType::List(_) => check_values(array.as_list::<i32>().values(), bytes_left),
        DataType::LargeList(_) => check_values(array.as_list::<i64>().values(), bytes_left),
        DataType::FixedSizeList(..) => check_values(array.as_fixed_size_list().values(), bytes_left),
        kind if kind.is_string() || matches!(kind, DataType::Dictionary(_, values) if values.is_string()) => {
            take(bytes_left, cast(array, &DataType::Utf8View)?.as_string_view().lengths().map(|it| it as usize).sum())
        }
        kind if kind.is_floating() => {
            match cast(array, &DataType::Float64)?.as_primitive::<Float64Type>().iter().flatten().any(f64::is_infinite)
            {
                true => Err(ArrowError::JsonError("JSON has no infinite numbers".to_owned())),
                false => Ok(()),
            }
        }
        DataType::Null | DataType::Boolean | DataType::Date32 | DataType::Timestamp(_, Some(_)) => Ok(()),
        kind if kind.is_numeric() => Ok(()),
        kind => Err(ArrowError::JsonError(format!("JSON has no values of type {kind}: convert them to texts"))),
    }
}

/// Takes `bytes` from those that all texts of a table may have.
pub(crate) fn take(bytes_left: &mut usize, bytes: usize) -> Result<(), ArrowError> {
    let too_long = || ArrowError::InvalidArgumentError("the texts take more bytes than a message may have".to_owned());
    *bytes_left = bytes_left.checked_sub(bytes).ok_or_else(too_long)?;
    Ok(())
}
