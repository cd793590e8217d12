//! The sizes of values in Arrow arrays: the bytes that a copy would take, whatever buffers an array shares.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray, OffsetSizeTrait};
use arrow::datatypes::{DataType, Schema};
use datafusion::common::{Result, ScalarValue};

/// The least size of a value. Functions of lists keep an offset or an index even for an element that takes no bytes.
const VALUE_BYTES_MIN: usize = 4;
/// Copies of a value up to this size are not checked.
pub(super) const SMALL_BYTES: usize = 1 << 10;
/// A size above that of the largest record.
pub(super) const STORED_BYTES_MAX: usize = 512 << 10;

/// Whether a value of this type can be large.
pub(super) fn can_be_large(kind: &DataType) -> bool {
    !(kind.is_primitive() || matches!(kind, DataType::Boolean | DataType::Null))
}

pub(super) fn has_large_types(schema: &Schema) -> bool {
    schema.fields().iter().any(|field| can_be_large(field.data_type()))
}

/// The length of a text, the size of another value that can be large, or else 0.
pub(super) fn scalar_bytes(value: &ScalarValue) -> Result<usize> {
    Ok(match value.try_as_str() {
        Some(text) => text.map_or(0, str::len),
        None if can_be_large(&value.data_type()) => total_bytes(value.to_array()?.as_ref()),
        None => 0,
    })
}

/// The size of all values of an array.
pub fn total_bytes(array: &dyn Array) -> usize {
    bytes(array, 0..array.len())
}

pub(super) fn row_bytes(array: &dyn Array, row: usize) -> usize {
    bytes(array, row..row + 1)
}

/// The size of each row, without the values that cannot be large.
pub(super) fn row_sizes(columns: &[ArrayRef], rows: usize) -> Vec<usize> {
    let mut sizes = vec![0_usize; rows];
    for column in columns.iter().filter(|column| can_be_large(column.data_type())) {
        // Texts are the common case, and their offsets are much faster to read.
        if let Some(texts) = column.as_string_opt::<i32>() {
            sizes.iter_mut().zip(texts.offsets().lengths()).for_each(|(size, len)| *size += len + VALUE_BYTES_MIN);
        } else {
            sizes.iter_mut().enumerate().for_each(|(row, size)| *size += row_bytes(column.as_ref(), row));
        }
    }
    sizes
}

/// The size of the largest value, if that is more than `threshold`, and otherwise 0.
pub(super) fn largest_above(array: &dyn Array, threshold: usize) -> usize {
    if !can_be_large(array.data_type()) || total_bytes(array) <= threshold {
        return 0;
    }
    (0..array.len()).map(|row| row_bytes(array, row)).filter(|bytes| *bytes > threshold).max().unwrap_or(0)
}

/// The number of elements in some rows of lists, `depth` levels down, or at the last level if there are fewer.
pub(super) fn element_count(array: &dyn Array, rows: Range<usize>, depth: usize) -> usize {
    match elements(array, &rows).filter(|_| depth > 0) {
        Some((values, range)) => element_count(values, range, depth - 1),
        None => rows.len(),
    }
}

/// The size that even a null of this type has.
pub(super) fn fixed_bytes(kind: &DataType) -> usize {
    match kind {
        DataType::FixedSizeBinary(length) => length.unsigned_abs() as usize,
        DataType::FixedSizeList(field, length) => {
            fixed_bytes(field.data_type()).saturating_mul(length.unsigned_abs() as usize)
        }
        DataType::List(field)
        | DataType::LargeList(field)
        | DataType::ListView(field)
        | DataType::LargeListView(field)
        | DataType::Map(field, _)
        | DataType::RunEndEncoded(_, field) => fixed_bytes(field.data_type()),
        DataType::Dictionary(_, values) => fixed_bytes(values),
        DataType::Struct(fields) => fields.iter().map(|it| fixed_bytes(it.data_type())).fold(0, usize::saturating_add),
        DataType::Union(fields, _) => {
            fields.iter().map(|(_, it)| fixed_bytes(it.data_type())).fold(0, usize::saturating_add)
        }
        _ => kind.primitive_width().unwrap_or(VALUE_BYTES_MIN),
    }
}

fn bytes(array: &dyn Array, rows: Range<usize>) -> usize {
    let count = rows.len();
    if let Some(width) = array.data_type().primitive_width() {
        return count * width.max(VALUE_BYTES_MIN);
    }
    let of_views = |views: &[u128]| views.iter().map(|view| *view as u32 as usize).sum::<usize>();
    let content = match array.data_type() {
        DataType::Null | DataType::Boolean => 0,
        DataType::Utf8 => span(array.as_string::<i32>().value_offsets(), &rows).len(),
        DataType::LargeUtf8 => span(array.as_string::<i64>().value_offsets(), &rows).len(),
        DataType::Binary => span(array.as_binary::<i32>().value_offsets(), &rows).len(),
        DataType::LargeBinary => span(array.as_binary::<i64>().value_offsets(), &rows).len(),
        DataType::Utf8View => of_views(&array.as_string_view().views()[rows]),
        DataType::BinaryView => of_views(&array.as_binary_view().views()[rows]),
        DataType::Struct(_) => array.as_struct().columns().iter().map(|it| bytes(it.as_ref(), rows.clone())).sum(),
        DataType::Dictionary(..) if !array.as_any_dictionary().values().is_empty() => {
            let keys = array.slice(rows.start, count).as_any_dictionary().normalized_keys();
            keys.into_iter().map(|key| row_bytes(array.as_any_dictionary().values().as_ref(), key)).sum()
        }
        _ => match elements(array, &rows) {
            Some((values, range)) => bytes(values, range),
            None => array.get_buffer_memory_size() / array.len().max(1) * count,
        },
    };
    content + count * VALUE_BYTES_MIN
}

/// The elements of some rows; `None` unless the array has lists or maps.
fn elements<'a>(array: &'a dyn Array, rows: &Range<usize>) -> Option<(&'a dyn Array, Range<usize>)> {
    if let Some(lists) = array.as_list_opt::<i32>() {
        return Some((lists.values().as_ref(), span(lists.value_offsets(), rows)));
    }
    if let Some(lists) = array.as_list_opt::<i64>() {
        return Some((lists.values().as_ref(), span(lists.value_offsets(), rows)));
    }
    if let Some(maps) = array.as_map_opt() {
        return Some((maps.entries() as &dyn Array, span(maps.value_offsets(), rows)));
    }
    let lists = array.as_fixed_size_list_opt()?;
    let length = lists.value_length().unsigned_abs() as usize;
    Some((lists.values().as_ref(), rows.start * length..rows.end * length))
}

fn span<T: OffsetSizeTrait>(offsets: &[T], rows: &Range<usize>) -> Range<usize> {
    offsets[rows.start].as_usize()..offsets[rows.end].as_usize()
}
