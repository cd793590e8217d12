//! Functions of arrays and maps that DataFusion lacks or defines differently.
//!
//! The first element has position 1. Negative positions count from the end.
//!
//! Some functions implement aggregates: `rewrite::aggregates` rewrites `histogram(x)` to
//! `granary_counts(array_agg(x))`.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, DynComparator, Float64Array, Int64Array, ListArray, MapArray, StringArray,
    StructArray, UInt64Array, make_comparator, new_null_array,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{SortOptions, concat, take};
use arrow::datatypes::{DataType, Field, Fields, Float64Type, Int64Type};
use datafusion::error::Result;
use datafusion::logical_expr::ScalarUDF;
use datafusion::logical_expr::binary::comparison_coercion;

use super::floats::{Nan, normalize_floats};
use super::udf::{function, integers, invalid_argument, is_text, strict_cast, texts, unsupported_types};

/// The function for `x[i]` and `m[k]`. Unlike `element_at`, it fails if there is no such element.
pub const SUBSCRIPT: &str = "granary_subscript";
/// Implements `WITH ORDINALITY`: the numbers from 1 to the length of the longest argument.
pub const POSITIONS: &str = "granary_positions";
/// Implements `map_agg`.
pub(crate) const MAP_OF_PAIRS: &str = "granary_map_of_pairs";
/// Implements `multimap_agg`.
pub(crate) const MULTIMAP_OF_PAIRS: &str = "granary_multimap_of_pairs";
/// Implements `histogram`.
pub(crate) const COUNTS: &str = "granary_counts";
/// Implements `map_union`.
pub(crate) const UNION_OF_MAPS: &str = "granary_union_of_maps";
/// Implements the aggregate `skewness`.
pub(crate) const SKEWNESS: &str = "granary_skewness";
/// Implements the aggregate `kurtosis`.
pub(crate) const KURTOSIS: &str = "granary_kurtosis";

/// The longest array that `repeat` returns.
const REPEATED_MAX: i64 = 10_000;

/// The functions of this module.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        function("array_sort", &[1], list_type, sort),
        function("array_max", &[1], element_type, |a| min_or_max(a, Ordering::Greater)),
        function("array_min", &[1], element_type, |a| min_or_max(a, Ordering::Less)),
        function("array_position", &[2], |name, types| search_type(name, types, DataType::Int64), position),
        function("contains", &[2], |name, types| search_type(name, types, DataType::Boolean), contains),
        function("element_at", &[2], member_type, |a| members(a, false)),
        function(SUBSCRIPT, &[2], |_, types| member_type("[]", types), |a| members(a, true)),
        function(POSITIONS, &[1, 2, 3, 4, 5, 6, 7, 8], |_, _| Ok(DataType::new_list(DataType::Int64, true)), positions),
        function("cardinality", &[1], cardinality_type, cardinality),
        function("slice", &[3], list_type, slice),
        function("trim_array", &[2], list_type, trim_array),
        function("reverse", &[1], reverse_type, reverse),
        function("repeat", &[2], |_, types| Ok(DataType::new_list(types[0].clone(), true)), repeat),
        function("map_from_entries", &[1], map_of_pairs_type, |a| map_of_pairs(a, DuplicateKeys::Refuse)),
        function("split_to_map", &[3], |_, _| Ok(map_type(DataType::Utf8, DataType::Utf8)), split_to_map),
        function(
            MAP_OF_PAIRS,
            &[1],
            |_, types| map_of_pairs_type("map_agg", types),
            |a| map_of_pairs(a, DuplicateKeys::KeepFirst),
        ),
        function(MULTIMAP_OF_PAIRS, &[1], |_, types| multimap_type("multimap_agg", types), multimap),
        function(COUNTS, &[1], |_, types| Ok(map_type(element_type("histogram", types)?, DataType::Int64)), counts),
        function(UNION_OF_MAPS, &[1], |_, types| element_type("map_union", types), union_of_maps),
        function(SKEWNESS, &[1], |_, types| for_numbers("skewness", types), |a| statistic(a, skewness)),
        function(KURTOSIS, &[1], |_, types| for_numbers("kurtosis", types), |a| statistic(a, kurtosis)),
    ]
}

/// The type of an array's elements. `None` for other types.
pub(super) fn element_of(kind: &DataType) -> Option<&DataType> {
    match kind {
        DataType::List(field) | DataType::LargeList(field) | DataType::FixedSizeList(field, _) => {
            Some(field.data_type())
        }
        _ => None,
    }
}

/// The list type for results with the same elements as the first argument.
fn list_type(function: &str, types: &[DataType]) -> Result<DataType> {
    let element = element_of(&types[0]).ok_or_else(|| unsupported_types(function, types))?;
    Ok(DataType::new_list(element.clone(), true))
}

/// The type of the first argument's elements.
fn element_type(function: &str, types: &[DataType]) -> Result<DataType> {
    element_of(&types[0]).cloned().ok_or_else(|| unsupported_types(function, types))
}

/// The return type of functions that search for a value in an array. The value and the elements must be comparable.
fn search_type(function: &str, types: &[DataType], result: DataType) -> Result<DataType> {
    match element_of(&types[0]).and_then(|element| common_type(element, &types[1])) {
        Some(_) => Ok(result),
        None => Err(unsupported_types(function, types)),
    }
}

/// The type to which two values are converted for a comparison. `None` if they are not comparable: texts can only be
/// compared with texts.
pub(super) fn common_type(left: &DataType, right: &DataType) -> Option<DataType> {
    let has_null = left.is_null() || right.is_null();
    if !has_null && is_text(left) != is_text(right) {
        return None;
    }
    comparison_coercion(left, right)
}

/// The types of a map's keys and values. `None` for other types.
fn of_map(kind: &DataType) -> Option<(&DataType, &DataType)> {
    match kind {
        DataType::Map(entries, _) => match entries.data_type() {
            DataType::Struct(fields) if fields.len() == 2 => Some((fields[0].data_type(), fields[1].data_type())),
            _ => None,
        },
        _ => None,
    }
}

fn member_type(function: &str, types: &[DataType]) -> Result<DataType> {
    if let Some((key, value)) = of_map(&types[0]) {
        return common_type(key, &types[1]).map(|_| value.clone()).ok_or_else(|| unsupported_types(function, types));
    }
    match element_of(&types[0]) {
        Some(element) if types[1].is_integer() || types[1].is_null() => Ok(element.clone()),
        _ => Err(unsupported_types(function, types)),
    }
}

fn cardinality_type(function: &str, types: &[DataType]) -> Result<DataType> {
    if element_of(&types[0]).is_some() || of_map(&types[0]).is_some() {
        return Ok(DataType::Int64);
    }
    Err(unsupported_types(function, types))
}

pub(super) fn as_list(array: &ArrayRef) -> Result<ListArray> {
    let element = element_of(array.data_type()).cloned().unwrap_or(DataType::Null);
    Ok(strict_cast(array, &DataType::new_list(element, true))?.as_list::<i32>().clone())
}

/// The start and end of each row's elements.
pub(super) fn ranges(offsets: &OffsetBuffer<i32>) -> impl Iterator<Item = (usize, usize)> {
    let index = |offset: i32| usize::try_from(offset).unwrap_or_default();
    offsets.windows(2).map(move |pair| (index(pair[0]), index(pair[1])))
}

/// Builds arrays from elements of existing arrays, given by their indexes.
#[derive(Default)]
pub(super) struct ListSelection {
    elements: Vec<Option<u64>>,
    lengths: Vec<usize>,
    valid: Vec<bool>,
}

impl ListSelection {
    pub(super) fn add(&mut self, elements: impl IntoIterator<Item = usize>) {
        let before = self.elements.len();
        self.elements.extend(elements.into_iter().map(|at| Some(at as u64)));
        self.lengths.push(self.elements.len() - before);
        self.valid.push(true);
    }

    pub(super) fn add_null(&mut self) {
        self.lengths.push(0);
        self.valid.push(false);
    }

    /// Copies the selected elements of `values`.
    pub(super) fn take_from(self, values: &ArrayRef) -> Result<ArrayRef> {
        let field = Arc::new(Field::new_list_field(values.data_type().clone(), true));
        let values = take(values, &UInt64Array::from(self.elements), None)?;
        let (offsets, nulls) = (OffsetBuffer::from_lengths(self.lengths), NullBuffer::from(self.valid));
        Ok(Arc::new(ListArray::try_new(field, offsets, values, Some(nulls))?))
    }
}

pub(super) fn comparator(left: &ArrayRef, right: &ArrayRef) -> Result<DynComparator> {
    Ok(make_comparator(left, right, SortOptions { descending: false, nulls_first: false })?)
}

/// Sorts in ascending order, with nulls last.
fn sort(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let lists = as_list(&arguments[0])?;
    let compare = comparator(lists.values(), lists.values())?;
    let mut selection = ListSelection::default();
    for (row, (from, to)) in ranges(lists.offsets()).enumerate() {
        if lists.is_null(row) {
            selection.add_null();
            continue;
        }
        let mut elements: Vec<usize> = (from..to).collect();
        elements.sort_by(|left, right| compare(*left, *right));
        selection.add(elements);
    }
    selection.take_from(lists.values())
}

/// The largest element for `Ordering::Greater`, the smallest for `Ordering::Less`. Null if an element is null.
fn min_or_max(arguments: &[ArrayRef], wanted: Ordering) -> Result<ArrayRef> {
    let lists = as_list(&arguments[0])?;
    let values = lists.values();
    let compare = comparator(values, values)?;
    let found = ranges(lists.offsets()).enumerate().map(|(row, (from, to))| {
        if lists.is_null(row) || (from..to).any(|at| values.is_null(at)) {
            return None;
        }
        (from..to).reduce(|best, at| if compare(at, best) == wanted { at } else { best }).map(|at| at as u64)
    });
    Ok(take(values, &found.collect::<UInt64Array>(), None)?)
}

/// The arrays, the values to search for, and a comparator between elements and values.
fn search(arguments: &[ArrayRef]) -> Result<(ListArray, ArrayRef, DynComparator)> {
    let lists = as_list(&arguments[0])?;
    let kind = common_type(lists.values().data_type(), arguments[1].data_type()).ok_or_else(|| {
        unsupported_types("contains", &[arguments[0].data_type().clone(), arguments[1].data_type().clone()])
    })?;
    let (values, wanted) = (strict_cast(lists.values(), &kind)?, strict_cast(&arguments[1], &kind)?);
    let compare = comparator(&values, &wanted)?;
    Ok((lists, wanted, compare))
}

fn position(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (lists, wanted, compare) = search(arguments)?;
    let values = lists.values();
    let found = ranges(lists.offsets()).enumerate().map(|(row, (from, to))| {
        if lists.is_null(row) || wanted.is_null(row) {
            return None;
        }
        let at = (from..to).position(|at| values.is_valid(at) && compare(at, row) == Ordering::Equal);
        Some(at.map_or(0, |at| i64::try_from(at + 1).unwrap_or(i64::MAX)))
    });
    Ok(Arc::new(found.collect::<Int64Array>()))
}

/// Null if the value is not found but an element is null.
fn contains(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (lists, wanted, compare) = search(arguments)?;
    let values = lists.values();
    let found = ranges(lists.offsets()).enumerate().map(|(row, (from, to))| {
        if lists.is_null(row) || wanted.is_null(row) {
            return None;
        }
        if (from..to).any(|at| values.is_valid(at) && compare(at, row) == Ordering::Equal) {
            return Some(true);
        }
        (from..to).all(|at| values.is_valid(at)).then_some(false)
    });
    Ok(Arc::new(found.collect::<BooleanArray>()))
}

/// Returns one element of each array, or the value of a key. If there is none, returns null, or fails if `strict`.
fn members(arguments: &[ArrayRef], strict: bool) -> Result<ArrayRef> {
    if let DataType::Map(..) = arguments[0].data_type() {
        return values_of_keys(arguments[0].as_map(), &arguments[1], strict);
    }
    let (lists, positions) = (as_list(&arguments[0])?, integers(&arguments[1])?);
    let rows = ranges(lists.offsets()).zip(&positions).enumerate();
    let found = rows.map(|(row, ((from, to), position))| {
        let Some(position) = position.filter(|_| lists.is_valid(row)) else { return Ok(None) };
        let length = i64::try_from(to - from).unwrap_or(i64::MAX);
        match position {
            0 => Err(invalid_argument("SQL array indices start at 1")),
            1.. if position <= length => Ok(Some((from as u64) + position.unsigned_abs() - 1)),
            _ if strict && position < 0 => Err(invalid_argument("Array subscript is negative")),
            _ if strict => Err(invalid_argument(format!(
                "Array subscript must be less than or equal to array length: {position} > {length}"
            ))),
            ..0 if -position <= length => Ok(Some((to as u64) - position.unsigned_abs())),
            _ => Ok(None),
        }
    });
    Ok(take(lists.values(), &found.collect::<Result<UInt64Array>>()?, None)?)
}

fn values_of_keys(maps: &MapArray, wanted: &ArrayRef, strict: bool) -> Result<ArrayRef> {
    let kind = common_type(maps.keys().data_type(), wanted.data_type())
        .ok_or_else(|| unsupported_types("element_at", &[maps.data_type().clone(), wanted.data_type().clone()]))?;
    let (keys, wanted) = (strict_cast(maps.keys(), &kind)?, strict_cast(wanted, &kind)?);
    let compare = comparator(&normalize_floats(&keys, Nan::Highest)?, &normalize_floats(&wanted, Nan::Highest)?)?;
    let found = ranges(maps.offsets()).enumerate().map(|(row, (from, to))| {
        if maps.is_null(row) || wanted.is_null(row) {
            return Ok(None);
        }
        match (from..to).find(|at| compare(*at, row) == Ordering::Equal) {
            Some(at) => Ok(Some(at as u64)),
            None if strict => Err(invalid_argument("Key not present in map")),
            None => Ok(None),
        }
    });
    Ok(take(maps.values(), &found.collect::<Result<UInt64Array>>()?, None)?)
}

fn positions(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let lists = arguments.iter().map(as_list).collect::<Result<Vec<_>>>()?;
    let longest = |row| lists.iter().filter(|list| list.is_valid(row)).map(|list| list.value_length(row)).max();
    let rows = (0..arguments[0].len()).map(|row| Some((1..=i64::from(longest(row).unwrap_or(0))).map(Some)));
    Ok(Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(rows)))
}

fn cardinality(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (offsets, nulls) = match arguments[0].data_type() {
        DataType::Map(..) => (arguments[0].as_map().offsets().clone(), arguments[0].logical_nulls()),
        _ => (as_list(&arguments[0])?.offsets().clone(), arguments[0].logical_nulls()),
    };
    let lengths = ranges(&offsets).map(|(from, to)| i64::try_from(to - from).unwrap_or(i64::MAX));
    Ok(Arc::new(Int64Array::new(lengths.collect::<Vec<_>>().into(), nulls)))
}

fn slice(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let lists = as_list(&arguments[0])?;
    let (starts, lengths) = (integers(&arguments[1])?, integers(&arguments[2])?);
    let mut selection = ListSelection::default();
    for (row, (from, to)) in ranges(lists.offsets()).enumerate() {
        if lists.is_null(row) || starts.is_null(row) || lengths.is_null(row) {
            selection.add_null();
            continue;
        }
        let count = i64::try_from(to - from).unwrap_or(i64::MAX);
        let start = match starts.value(row) {
            0 => return Err(invalid_argument("SQL array indices start at 1")),
            start @ 1.. => start - 1,
            start => count.saturating_add(start),
        };
        let Ok(length) = usize::try_from(lengths.value(row)) else {
            return Err(invalid_argument("length must be greater than or equal to 0"));
        };
        let elements = (from..to).skip(usize::try_from(start).unwrap_or(usize::MAX)).take(length);
        selection.add(elements);
    }
    selection.take_from(lists.values())
}

fn trim_array(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (lists, sizes) = (as_list(&arguments[0])?, integers(&arguments[1])?);
    let mut selection = ListSelection::default();
    for (row, (from, to)) in ranges(lists.offsets()).enumerate() {
        if lists.is_null(row) || sizes.is_null(row) {
            selection.add_null();
            continue;
        }
        let cut = usize::try_from(sizes.value(row)).ok().filter(|cut| *cut <= to - from);
        selection.add(
            from..to - cut.ok_or_else(|| invalid_argument("size must not be negative or exceed array cardinality"))?,
        );
    }
    selection.take_from(lists.values())
}

fn reverse_type(function: &str, types: &[DataType]) -> Result<DataType> {
    match types[0] {
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View | DataType::Null => Ok(DataType::Utf8),
        _ => list_type(function, types),
    }
}

/// Reverses arrays or texts.
fn reverse(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    if element_of(arguments[0].data_type()).is_none() {
        let texts = texts(&arguments[0])?;
        let reversed = texts.iter().map(|text| text.map(|text| text.chars().rev().collect::<String>()));
        return Ok(Arc::new(reversed.collect::<StringArray>()));
    }
    let lists = as_list(&arguments[0])?;
    let mut selection = ListSelection::default();
    for (row, (from, to)) in ranges(lists.offsets()).enumerate() {
        if lists.is_null(row) { selection.add_null() } else { selection.add((from..to).rev()) }
    }
    selection.take_from(lists.values())
}

fn repeat(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let counts = integers(&arguments[1])?;
    let mut selection = ListSelection::default();
    for (row, count) in counts.iter().enumerate() {
        match count {
            None => selection.add_null(),
            Some(count) if count > REPEATED_MAX => {
                return Err(invalid_argument(format!(
                    "count argument of repeat function must be less than or equal to {REPEATED_MAX}"
                )));
            }
            Some(count) => selection.add(std::iter::repeat_n(row, usize::try_from(count).unwrap_or_default())),
        }
    }
    selection.take_from(&arguments[0])
}

/// The map type for results. DataFusion's maps have the same names of fields.
fn map_type(key: DataType, value: DataType) -> DataType {
    DataType::Map(Arc::new(Field::new("entries", DataType::Struct(entry_fields(key, value)), false)), false)
}

fn entry_fields(key: DataType, value: DataType) -> Fields {
    vec![Field::new("key", key, false), Field::new("value", value, true)].into()
}

/// The map type for an array of rows with two fields.
fn map_of_pairs_type(function: &str, types: &[DataType]) -> Result<DataType> {
    match element_of(&types[0]) {
        Some(DataType::Struct(fields)) if fields.len() == 2 => {
            Ok(map_type(fields[0].data_type().clone(), fields[1].data_type().clone()))
        }
        _ => Err(unsupported_types(function, types)),
    }
}

fn multimap_type(function: &str, types: &[DataType]) -> Result<DataType> {
    let of = map_of_pairs_type(function, types)?;
    let (key, value) = of_map(&of).ok_or_else(|| unsupported_types(function, types))?;
    Ok(map_type(key.clone(), DataType::new_list(value.clone(), true)))
}

/// How duplicate keys are handled.
#[derive(Clone, Copy, PartialEq)]
enum DuplicateKeys {
    Refuse,
    KeepFirst,
}

/// The elements of all rows, grouped by key.
struct Groups {
    /// The index of the first element of each group.
    keys: Vec<u64>,
    /// The indexes of all elements of each group.
    members: Vec<Vec<usize>>,
    /// The number of groups in each row.
    lengths: Vec<usize>,
}

/// Groups the elements of each row by their keys, in order of occurrence. Elements without a key are ignored.
fn group_by_key(lists: &ListArray, keys: &ArrayRef) -> Result<Groups> {
    let rows = arrow::row::RowConverter::new(vec![arrow::row::SortField::new(keys.data_type().clone())])?
        .convert_columns(&[normalize_floats(keys, Nan::Highest)?])?;
    let mut found = Groups { keys: Vec::new(), members: Vec::new(), lengths: Vec::new() };
    for (row, (from, to)) in ranges(lists.offsets()).enumerate() {
        let before = found.keys.len();
        let mut seen = std::collections::HashMap::new();
        for at in from..to {
            if lists.is_null(row) || keys.is_null(at) || lists.values().is_null(at) {
                continue;
            }
            let group = *seen.entry(rows.row(at)).or_insert_with(|| {
                found.keys.push(at as u64);
                found.members.push(Vec::new());
                found.members.len() - 1
            });
            found.members[group].push(at);
        }
        found.lengths.push(found.keys.len() - before);
    }
    Ok(found)
}

/// Builds maps. `lengths` are their numbers of entries.
fn map_array(keys: ArrayRef, values: ArrayRef, lengths: Vec<usize>, nulls: Option<NullBuffer>) -> Result<ArrayRef> {
    let fields = entry_fields(keys.data_type().clone(), values.data_type().clone());
    let entries = StructArray::try_new(fields.clone(), vec![keys, values], None)?;
    let field = Arc::new(Field::new("entries", DataType::Struct(fields), false));
    Ok(Arc::new(MapArray::try_new(field, OffsetBuffer::from_lengths(lengths), entries, nulls, false)?))
}

fn map_of_pairs(arguments: &[ArrayRef], duplicates: DuplicateKeys) -> Result<ArrayRef> {
    let lists = as_list(&arguments[0])?;
    let entries = lists.values().as_struct();
    let [keys, values] = [0, 1].map(|at| entries.column(at));
    let found = group_by_key(&lists, keys)?;
    if duplicates == DuplicateKeys::Refuse && found.members.iter().any(|members| members.len() > 1) {
        return Err(invalid_argument("Duplicate keys are not allowed"));
    }
    let first = UInt64Array::from(found.keys);
    let (keys, values) = (take(keys, &first, None)?, take(values, &first, None)?);
    map_array(keys, values, found.lengths, lists.nulls().cloned())
}

fn multimap(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let lists = as_list(&arguments[0])?;
    let entries = lists.values().as_struct();
    let found = group_by_key(&lists, entries.column(0))?;
    let mut values = ListSelection::default();
    found.members.into_iter().for_each(|members| values.add(members));
    let keys = take(entries.column(0), &UInt64Array::from(found.keys), None)?;
    map_array(keys, values.take_from(entries.column(1))?, found.lengths, lists.nulls().cloned())
}

fn counts(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let lists = as_list(&arguments[0])?;
    let found = group_by_key(&lists, lists.values())?;
    let counts = found.members.iter().map(|members| i64::try_from(members.len()).unwrap_or(i64::MAX));
    let counts = Arc::new(Int64Array::from_iter_values(counts));
    let keys = take(lists.values(), &UInt64Array::from(found.keys), None)?;
    // If all elements are null, the result is null.
    let valid: Vec<bool> = found.lengths.iter().map(|length| *length > 0).collect();
    let nulls = NullBuffer::union(lists.nulls(), Some(&NullBuffer::from(valid)));
    map_array(keys, counts, found.lengths, nulls)
}

fn union_of_maps(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let lists = as_list(&arguments[0])?;
    let maps = lists.values().as_map();
    let mut rows = Vec::with_capacity(lists.len());
    for (row, (from, to)) in ranges(lists.offsets()).enumerate() {
        let parts: Vec<ArrayRef> =
            (from..to).filter(|at| maps.is_valid(*at)).map(|at| Arc::new(maps.value(at)) as ArrayRef).collect();
        if lists.is_null(row) || parts.is_empty() {
            rows.push(new_null_array(maps.data_type(), 1));
            continue;
        }
        let entries = concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<_>>())?;
        let field = Arc::new(Field::new_list_field(entries.data_type().clone(), true));
        let offsets = OffsetBuffer::from_lengths([entries.len()]);
        let all: ArrayRef = Arc::new(ListArray::try_new(field, offsets, entries, None)?);
        rows.push(strict_cast(&map_of_pairs(&[all], DuplicateKeys::KeepFirst)?, maps.data_type())?);
    }
    if rows.is_empty() {
        return Ok(new_null_array(maps.data_type(), 0));
    }
    Ok(concat(&rows.iter().map(AsRef::as_ref).collect::<Vec<_>>())?)
}

fn split_to_map(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let [values, entry_delimiters, key_delimiters] = [0, 1, 2].map(|at: usize| texts(&arguments[at]));
    let (values, entry_delimiters, key_delimiters) = (values?, entry_delimiters?, key_delimiters?);
    let (mut keys, mut members, mut lengths, mut valid) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for row in 0..values.len() {
        let (before, mut seen) = (keys.len(), BTreeSet::new());
        let is_valid = values.is_valid(row) && entry_delimiters.is_valid(row) && key_delimiters.is_valid(row);
        if is_valid && !values.value(row).is_empty() {
            for entry in values.value(row).split(entry_delimiters.value(row)).filter(|entry| !entry.is_empty()) {
                let (key, value) = entry.split_once(key_delimiters.value(row)).ok_or_else(|| {
                    invalid_argument(format!(
                        "Key-value delimiter must appear exactly once in each entry. Bad input: '{entry}'"
                    ))
                })?;
                if !seen.insert(key) {
                    return Err(invalid_argument(format!("Duplicate keys ({key}) are not allowed")));
                }
                keys.push(key);
                members.push(value);
            }
        }
        lengths.push(keys.len() - before);
        valid.push(is_valid);
    }
    let column = |texts: Vec<&str>| Arc::new(StringArray::from(texts)) as ArrayRef;
    map_array(column(keys), column(members), lengths, Some(NullBuffer::from(valid)))
}

/// The return type of statistics, whose argument must be an array of numbers.
fn for_numbers(function: &str, types: &[DataType]) -> Result<DataType> {
    match element_of(&types[0]) {
        Some(kind) if kind.is_numeric() || kind.is_null() => Ok(DataType::Float64),
        _ => Err(unsupported_types(function, types)),
    }
}

/// Computes a statistic from the count, and from the sums of squares, cubes and fourth powers of the differences from
/// the mean.
type Statistic = fn(f64, f64, f64, f64) -> Option<f64>;

fn statistic(arguments: &[ArrayRef], compute: Statistic) -> Result<ArrayRef> {
    let lists = strict_cast(&arguments[0], &DataType::new_list(DataType::Float64, true))?;
    let values = lists.as_list::<i32>().iter().map(|values| {
        let mut values: Vec<f64> = values?.as_primitive::<Float64Type>().iter().flatten().collect();
        // Otherwise the mean of equal values would be rounded, and differ from them.
        let first = values.first().copied().unwrap_or_default();
        values.iter_mut().for_each(|value| *value -= first);
        #[expect(clippy::cast_precision_loss, reason = "arrays are much shorter")]
        let count = values.len() as f64;
        let mean = values.iter().sum::<f64>() / count;
        let sum = |power: i32| values.iter().map(|value| (value - mean).powi(power)).sum::<f64>();
        compute(count, sum(2), sum(3), sum(4))
    });
    Ok(Arc::new(values.collect::<Float64Array>()))
}

fn skewness(count: f64, squares: f64, cubes: f64, _: f64) -> Option<f64> {
    (count >= 3.0).then(|| count.sqrt() * cubes / squares.powf(1.5))
}

fn kurtosis(count: f64, squares: f64, _: f64, fourths: f64) -> Option<f64> {
    let rest = (count - 2.0) * (count - 3.0);
    let weight = (count - 1.0) * count * (count + 1.0) / rest;
    (count >= 4.0).then(|| weight * fourths / squares.powi(2) - 3.0 * (count - 1.0).powi(2) / rest)
}
