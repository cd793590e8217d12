//! Parses an Arrow IPC stream, the format of data frames, into columns of records to put.
//!
//! Streams are untrusted and state their own sizes. So [`count_rows`] checks the stated sizes before anything is
//! decoded, and [`parse_columns`] checks names and types before any column is converted.

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type, Int64Type};
use arrow_array::{Array, ArrayRef, BooleanArray, Float64Array, RecordBatch};
use arrow_buffer::Buffer;
use arrow_cast::{CastOptions, cast_with_options};
use arrow_ipc::reader::StreamDecoder;
use arrow_ipc::{Message, root_as_message};
use arrow_schema::{ArrowError, DataType, Field, SchemaRef, TimeUnit};
use arrow_select::concat::concat_batches;
use bytes::Bytes;
use granary_row::columns::{Blobs, PutColumn, Texts, Values};
use granary_types::number::{FLOAT32_INEXACT_FROM, FLOAT64_INEXACT_FROM};
use granary_types::{Error, EventTime, FeatureGroup, FeatureType, MESSAGE_LEN_MAX};

use crate::to_json::{take, to_json};

/// The marker before the length of each message, except in old streams.
const CONTINUATION: [u8; 4] = [0xff; 4];

/// The number of rows that a stream states.
///
/// # Errors
/// `Invalid` for bytes that are not a stream, and for a stream that needs more memory than it has bytes.
pub fn count_rows(stream: &[u8]) -> Result<usize, Error> {
    catch_panics(UNREADABLE, || {
        let (mut rest, mut rows) = (stream, 0_usize);
        while let Some((message, body)) = next_message(&mut rest)? {
            let dictionary = message.header_as_dictionary_batch();
            if dictionary.is_some_and(|dictionary| dictionary.isDelta()) {
                return Err(invalid_stream("it has a dictionary in parts"));
            }
            let rows_of = message.header_as_record_batch();
            let Some(batch) = rows_of.or_else(|| dictionary?.data()) else { continue };
            if batch.compression().is_some() {
                return Err(invalid_stream("it is compressed, so its size is unknown: send it without compression"));
            }
            let parts = batch.buffers().into_iter().flatten();
            if parts.map(|part| u128::from(part.length().cast_unsigned())).sum::<u128>() > body as u128 {
                return Err(invalid_stream("its columns have bytes in common"));
            }
            rows =
                rows.saturating_add(rows_of.map_or(0, |batch| usize::try_from(batch.length()).unwrap_or(usize::MAX)));
        }
        Ok(rows)
    })
}

/// Returns the next message and the length of its body.
fn next_message<'a>(rest: &mut &'a [u8]) -> Result<Option<(Message<'a>, usize)>, ArrowError> {
    let mut next = |len: usize| {
        let (taken, left) = rest.split_at_checked(len).ok_or_else(|| invalid_stream("it is cut short"))?;
        *rest = left;
        Ok::<_, ArrowError>(taken)
    };
    let Ok(mut len) = next(4) else { return Ok(None) };
    if len == CONTINUATION {
        len = next(4)?;
    }
    let len = u32::from_le_bytes(len.try_into().expect("four bytes"));
    if len == 0 {
        return Ok(None);
    }
    let message = root_as_message(next(len as usize)?).map_err(|error| invalid_stream(&error.to_string()))?;
    let body = usize::try_from(message.bodyLength()).unwrap_or(usize::MAX);
    next(body)?;
    Ok(Some((message, body)))
}

/// Decodes the columns of a stream, whose number of [`count_rows`] is checked.
///
/// # Errors
/// Those of [`put_columns`].
pub fn parse_columns(stream: Bytes, group: &FeatureGroup) -> Result<Vec<PutColumn>, Error> {
    let (table, kinds) = read_table(stream, |name| kind_of(group, name))?;
    check_event_times(&table, group)?;
    convert_columns(&table, kinds)
}

/// Converts a batch of records to put.
///
/// # Errors
/// `Invalid` for a column that is no feature, that no feature can hold, or that occurs twice; for event times in floats
/// that may have lost digits; and for values that need more bytes than a message may have.
pub fn put_columns(batch: &RecordBatch, group: &FeatureGroup) -> Result<Vec<PutColumn>, Error> {
    let kinds = feature_types(batch.schema_ref(), |name| kind_of(group, name))?;
    check_event_times(batch, group)?;
    convert_columns(batch, kinds)
}

/// As [`put_columns`], for columns that belong to no group. `batch` has one column for each of the `features`, with its
/// name.
///
/// # Errors
/// As there.
pub fn input_columns(batch: &RecordBatch, features: &[granary_types::Feature]) -> Result<Vec<PutColumn>, Error> {
    let kind_of =
        |name: &str| Ok(features.iter().find(|feature| feature.name == name).expect("a column is a feature").kind);
    convert_columns(batch, feature_types(batch.schema_ref(), kind_of)?)
}

fn kind_of(group: &FeatureGroup, name: &str) -> Result<FeatureType, Error> {
    Ok(group.schema.by_name(name).ok_or_else(|| group.unknown_feature(name))?.kind)
}

/// The rows of a stream, and the type of each column's feature.
fn read_table(
    stream: Bytes,
    kind_of: impl Fn(&str) -> Result<FeatureType, Error>,
) -> Result<(RecordBatch, Vec<FeatureType>), Error> {
    let (schema, batches) = catch_panics(UNREADABLE, || decode(stream))?;
    let kinds = feature_types(&schema, kind_of)?;
    Ok((catch_panics(UNREADABLE, || concat_batches(&schema, &batches))?, kinds))
}

/// Refuses event times in narrow floats. With 32 bits, today's times are off by up to a minute.
fn check_event_times(table: &RecordBatch, group: &FeatureGroup) -> Result<(), Error> {
    let name = &group.event_time_feature().name;
    let Some(times) = table.column_by_name(name) else { return Ok(()) };
    let given = if let DataType::Dictionary(_, values) = times.data_type() { values } else { times.data_type() };
    if !matches!(given, DataType::Float16 | DataType::Float32) {
        return Ok(());
    }
    catch_panics(&format!("column {name:?}"), || check_exact(cast(times, &DataType::Float64)?.as_primitive(), given))
}

/// The type of each column's feature.
fn feature_types(
    schema: &SchemaRef,
    kind_of: impl Fn(&str) -> Result<FeatureType, Error>,
) -> Result<Vec<FeatureType>, Error> {
    let (mut kinds, mut names) = (Vec::with_capacity(schema.fields().len()), HashSet::new());
    for field in schema.fields() {
        let (kind, given) = (kind_of(field.name())?, field.data_type());
        kinds.push(kind);
        if !is_supported(given, kind) {
            let message = format!("column {:?}: no {kind} feature holds values of type {given}", field.name());
            return Err(Error::invalid(message));
        }
        // Periods would be stored as the numbers that pandas keeps for them.
        if let Some(extension) = field.extension_type_name().filter(|name| name.starts_with("pandas.")) {
            let message = format!("column {:?}: no feature holds values of type {extension}", field.name());
            return Err(Error::invalid(message));
        }
        if !names.insert(field.name()) {
            return Err(Error::invalid(format!("column {:?} is there twice", field.name())));
        }
    }
    Ok(kinds)
}

fn convert_columns(table: &RecordBatch, kinds: Vec<FeatureType>) -> Result<Vec<PutColumn>, Error> {
    let mut bytes_left = MESSAGE_LEN_MAX;
    let columns = table.schema_ref().fields().iter().zip(kinds).zip(table.columns()).map(|((field, kind), array)| {
        let values =
            catch_panics(&format!("column {:?}", field.name()), || convert_values(array, kind, &mut bytes_left))?;
        let column = PutColumn::new(field.name(), values);
        Ok(match array.logical_nulls() {
            Some(nulls) => column.present(nulls.iter()),
            None => column,
        })
    });
    columns.collect()
}

const UNREADABLE: &str = "the Arrow stream cannot be read";

/// Runs Arrow code on untrusted bytes. Up to version 59 it panics for some invalid streams (apache/arrow-rs#10647).
fn catch_panics<T>(what: &str, work: impl FnOnce() -> Result<T, ArrowError>) -> Result<T, Error> {
    let done = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(invalid_stream("it makes no sense")));
    done.map_err(|error| Error::invalid(format!("{what}: {error}")))
}

fn invalid_stream(what: &str) -> ArrowError {
    ArrowError::InvalidArgumentError(what.to_owned())
}

fn decode(stream: Bytes) -> Result<(SchemaRef, Vec<RecordBatch>), ArrowError> {
    let (mut rest, mut decoder, mut batches) = (Buffer::from(stream), StreamDecoder::new(), Vec::new());
    while !rest.is_empty() {
        batches.extend(decoder.decode(&mut rest)?);
    }
    decoder.finish()?;
    Ok((decoder.schema().ok_or_else(|| invalid_stream("it has no schema"))?, batches))
}

/// Whether a column of the type `given` may have values for a feature, or for its elements, of the type `kind`.
fn is_supported(given: &DataType, kind: FeatureType) -> bool {
    match given {
        _ if kind == FeatureType::Json && is_nested(given) => true,
        DataType::List(of) | DataType::LargeList(of) | DataType::FixedSizeList(of, _) => {
            is_scalar(of.data_type(), kind)
        }
        _ => is_scalar(given, kind),
    }
}

fn is_nested(of: &DataType) -> bool {
    use DataType::{FixedSizeList, LargeList, List, Map, Struct};
    matches!(of, Struct(_) | Map(..) | List(_) | LargeList(_) | FixedSizeList(..))
}

fn is_scalar(of: &DataType, kind: FeatureType) -> bool {
    match of {
        DataType::Dictionary(_, values) => !matches!(**values, DataType::Dictionary(..)) && is_scalar(values, kind),
        _ if of.is_null() || is_text(of) => true,
        _ if kind == FeatureType::Bytes => is_binary(of),
        _ => {
            of.is_numeric()
                || matches!(of, DataType::Boolean | DataType::Date32 | DataType::Date64 | DataType::Timestamp(..))
        }
    }
}

fn is_binary(of: &DataType) -> bool {
    matches!(of, DataType::Binary | DataType::LargeBinary | DataType::BinaryView | DataType::FixedSizeBinary(_))
}

fn has_texts(of: &DataType) -> bool {
    if let DataType::Dictionary(_, values) = of { is_text(values) } else { is_text(of) }
}

fn is_text(of: &DataType) -> bool {
    matches!(of, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

/// Converts a column; missing values get any placeholder. Times become strings that a feature of type `kind` accepts.
/// All strings of a table together must fit into `bytes_left` bytes.
fn convert_values(array: &ArrayRef, kind: FeatureType, bytes_left: &mut usize) -> Result<Values, ArrowError> {
    Ok(match array.data_type() {
        nested if kind == FeatureType::Json && is_nested(nested) => Values::Texts(to_json(array, bytes_left)?),
        DataType::Null => Values::Integers(vec![0; array.len()]),
        _ if kind == FeatureType::Bytes && !is_nested(array.data_type()) && !has_texts(array.data_type()) => {
            Values::Blobs(blobs(array, bytes_left)?)
        }
        DataType::Boolean => booleans(array.as_boolean(), kind),
        DataType::Dictionary(_, of) if !is_text(of) => convert_values(&cast(array, of)?, kind, bytes_left)?,
        whole if whole.is_integer() => match cast(array, &DataType::Int64) {
            Ok(numbers) => Values::Integers(numbers.as_primitive::<Int64Type>().values().to_vec()),
            // Some numbers do not fit into 64 bits with a sign. Only their records are refused.
            Err(_) => Values::Texts(texts(&cast(array, &DataType::Utf8)?, bytes_left)?),
        },
        DataType::Float16 | DataType::Float32 if kind == FeatureType::Float32 => {
            Values::Floats(cast(array, &DataType::Float32)?.as_primitive::<Float32Type>().values().to_vec())
        }
        number if number.is_floating() => {
            let doubles = cast(array, &DataType::Float64)?;
            if !matches!(kind, FeatureType::Fractional | FeatureType::Float32) {
                check_exact(doubles.as_primitive(), number)?;
            }
            Values::Doubles(doubles.as_primitive::<Float64Type>().values().to_vec())
        }
        // As text, because a double may not hold all digits.
        decimal if decimal.is_numeric() => Values::Texts(texts(&cast(array, &DataType::Utf8)?, bytes_left)?),
        DataType::Date32 | DataType::Date64 => {
            convert_values(&cast(array, &DataType::Timestamp(TimeUnit::Millisecond, None))?, kind, bytes_left)?
        }
        DataType::Timestamp(unit, _) => Values::Texts(event_times(array, *unit, kind)?),
        DataType::List(of) | DataType::LargeList(of) | DataType::FixedSizeList(of, _) => {
            let list = DataType::List(Field::new_list_field(of.data_type().clone(), true).into());
            lists(&cast(array, &list)?, kind, bytes_left)?
        }
        _ => Values::Texts(texts(array, bytes_left)?),
    })
}

/// Refuses floats of the type `given` that are so large that they stand for several integers.
fn check_exact(numbers: &Float64Array, given: &DataType) -> Result<(), ArrowError> {
    let inexact_from = match given {
        DataType::Float16 => 2_048.0,
        DataType::Float32 => FLOAT32_INEXACT_FROM,
        _ => FLOAT64_INEXACT_FROM,
    };
    match numbers.iter().flatten().find(|number| number.is_finite() && number.abs() >= inexact_from) {
        Some(number) => {
            Err(invalid_stream(&format!("the {given} {number} may have lost digits: give integers or texts")))
        }
        None => Ok(()),
    }
}

/// Converts to 1 and 0 for numbers, as Feast stores them, and to words for texts.
fn booleans(array: &BooleanArray, kind: FeatureType) -> Values {
    let all = array.iter().map(Option::unwrap_or_default);
    match kind {
        FeatureType::Boolean => Values::Booleans(all.collect()),
        _ if kind.is_number() => Values::Integers(all.map(i64::from).collect()),
        _ => Values::Texts(all.map(|value| if value { "true" } else { "false" }).collect()),
    }
}

fn texts(array: &ArrayRef, bytes_left: &mut usize) -> Result<Texts, ArrowError> {
    let views = cast(array, &DataType::Utf8View)?;
    let texts = || views.as_string_view().iter().map(Option::unwrap_or_default);
    // Many rows may share one long string.
    take(bytes_left, texts().map(str::len).sum())?;
    Ok(texts().collect())
}

fn blobs(array: &ArrayRef, bytes_left: &mut usize) -> Result<Blobs, ArrowError> {
    let views = cast(array, &DataType::BinaryView)?;
    let blobs = || views.as_binary_view().iter().map(Option::unwrap_or_default);
    take(bytes_left, blobs().map(<[u8]>::len).sum())?;
    Ok(blobs().collect())
}

fn lists(array: &ArrayRef, kind: FeatureType, bytes_left: &mut usize) -> Result<Values, ArrowError> {
    let (lists, offsets) = (array.as_list::<i32>(), array.as_list::<i32>().value_offsets());
    // A missing list may still have elements in the buffer, which do not count.
    let has_none = |row| lists.is_valid(row) && lists.value(row).logical_null_count() > 0;
    if lists.values().logical_null_count() > 0 && (0..lists.len()).any(has_none) {
        return Err(invalid_stream("a list has an element without a value"));
    }
    let ends = [offsets.first(), offsets.last()].map(|end| end.map_or(0, |end| end.unsigned_abs() as usize));
    let elements = lists.values().slice(ends[0], ends[1] - ends[0]);
    let lengths = offsets.windows(2).map(|pair| pair[0].abs_diff(pair[1]));
    Ok(Values::Lists(lengths.collect(), Box::new(convert_values(&elements, kind, bytes_left)?)))
}

/// Casts to another type, or returns an error if a value cannot be cast.
fn cast(array: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(array, to, &CastOptions { safe: false, ..CastOptions::default() })
}

/// Converts times to the texts of event times. Times without a time zone are in UTC.
fn event_times(array: &ArrayRef, unit: TimeUnit, kind: FeatureType) -> Result<Texts, ArrowError> {
    let nanos = match unit {
        TimeUnit::Second => 1_000_000_000,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1_000,
        TimeUnit::Nanosecond => 1,
    };
    let text = |time: i64| {
        let time = EventTime::from_nanos(i128::from(time) * nanos);
        time.map(|time| time.text(kind)).map_err(|_| invalid_stream("a time is outside of the years 0000 to 9999"))
    };
    let times = cast(array, &DataType::Int64)?;
    times.as_primitive::<Int64Type>().iter().map(|time| time.map_or(Ok(String::new()), text)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{
        BinaryArray, BooleanArray, Date32Array, Decimal128Array, DictionaryArray, DurationSecondArray,
        FixedSizeListArray, Float32Array, Int32Array, Int64Array, LargeStringArray, ListArray, NullArray, StringArray,
        StructArray, TimestampMillisecondArray, UInt64Array,
    };
    use arrow::datatypes::{Int32Type, Schema};
    use arrow::ipc::CompressionType;
    use arrow::ipc::writer::{IpcWriteOptions, StreamWriter};

    use super::*;

    fn stream(columns: Vec<(&str, ArrayRef)>, batches: usize) -> Bytes {
        let fields = columns.iter().map(|(name, array)| Field::new(*name, array.data_type().clone(), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let mut writer = StreamWriter::try_new(Vec::new(), &schema).expect("a stream");
        let batch = RecordBatch::try_new(schema, columns.into_iter().map(|(_, array)| array).collect());
        let batch = batch.expect("a batch");
        (0..batches).for_each(|_| writer.write(&batch).expect("written"));
        writer.into_inner().expect("a stream").into()
    }

    fn parse(stream: Bytes, kind_of: impl Fn(&str) -> Result<FeatureType, Error>) -> Result<Vec<PutColumn>, Error> {
        read_table(stream, kind_of).and_then(|(table, kinds)| convert_columns(&table, kinds))
    }

    /// The column, converted for a Fractional feature.
    fn convert(array: ArrayRef) -> Result<PutColumn, Error> {
        parse(stream(vec![("x", array)], 1), |_| Ok(FeatureType::Fractional)).map(|mut columns| columns.remove(0))
    }

    #[test]
    fn columns_of_every_supported_arrow_type_are_converted() {
        let texts = |texts: &[&str]| Values::Texts(texts.iter().collect());
        let lists = vec![Some(vec![Some(1), Some(2)]), None, Some(vec![])];
        let decimals = Decimal128Array::from(vec![Some(9_007_199_254_740_993), None, Some(700)]);
        let decimals = decimals.with_precision_and_scale(38, 2).expect("decimals");
        let vectors = vec![Some(vec![Some(1.0), Some(2.0)]), None, Some(vec![Some(3.0), Some(4.0)])];
        let vectors = FixedSizeListArray::from_iter_primitive::<Float64Type, _, _>(vectors, 2);
        let cases: Vec<(ArrayRef, Values)> = vec![
            (Arc::new(Int32Array::from(vec![Some(1), None, Some(-3)])), vec![1, 0, -3].into()),
            (Arc::new(Float32Array::from(vec![Some(0.5), None, Some(2.0)])), vec![0.5, 0.0, 2.0].into()),
            (Arc::new(LargeStringArray::from(vec![Some("é"), None, Some("")])), texts(&["é", "", ""])),
            (
                Arc::new(StringArray::from(vec![Some("no"), Some("a"), None, Some("b")]).slice(1, 3)),
                texts(&["a", "", "b"]),
            ),
            (Arc::new(DictionaryArray::<Int32Type>::from_iter([Some("a"), None, Some("a")])), texts(&["a", "", "a"])),
            // A Fractional event time has Unix seconds.
            (
                Arc::new(TimestampMillisecondArray::from(vec![Some(1_500), None, Some(-500)])),
                texts(&["1.5", "", "-0.5"]),
            ),
            (Arc::new(Date32Array::from(vec![Some(1), None, Some(0)])), texts(&["86400", "", "0"])),
            (
                Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(lists)),
                Values::Lists(vec![2, 0, 0], Box::new(vec![1, 2].into())),
            ),
            (
                Arc::new(UInt64Array::from(vec![Some(7), None, Some(u64::MAX)])),
                texts(&["7", "", "18446744073709551615"]),
            ),
            (Arc::new(decimals), texts(&["90071992547409.93", "", "7.00"])),
            // An embedding that is missing has elements without values.
            (Arc::new(vectors), Values::Lists(vec![2, 2, 2], Box::new(vec![1.0, 2.0, 0.0, 0.0, 3.0, 4.0].into()))),
        ];
        for (array, values) in cases {
            let present: Vec<bool> = (0..array.len()).map(|at| array.is_valid(at)).collect();
            let column = convert(Arc::clone(&array)).expect("taken");
            assert_eq!(column, PutColumn::new("x", values).present(present), "{}", array.data_type());
        }
        let none = convert(Arc::new(NullArray::new(2))).expect("taken");
        assert_eq!(none.present, [false, false].into_iter().collect());
    }

    #[test]
    fn booleans_become_numbers_or_words() {
        let column =
            |array: ArrayRef, kind| parse(stream(vec![("x", array)], 1), |_| Ok(kind)).expect("taken").remove(0);
        let flags = || -> ArrayRef { Arc::new(BooleanArray::from(vec![Some(true), None, Some(false)])) };
        let present = [true, false, true];
        for kind in [FeatureType::Integral, FeatureType::Fractional] {
            assert_eq!(column(flags(), kind), PutColumn::new("x", vec![1, 0, 0]).present(present));
        }
        let words = Texts::from(vec!["true", "false", "false"]);
        assert_eq!(column(flags(), FeatureType::String), PutColumn::new("x", words).present(present));
        let whole = flags().slice(0, 1);
        let list = FixedSizeListArray::new(Arc::new(Field::new_list_field(DataType::Boolean, true)), 1, whole, None);
        let lists = Values::Lists(vec![1], Box::new(vec![1].into()));
        assert_eq!(column(Arc::new(list), FeatureType::Integral), PutColumn::new("x", lists));
    }

    #[test]
    fn nested_values_become_json_unless_it_cannot_hold_them() {
        let json = |values: ArrayRef| {
            let field = Arc::new(Field::new("a", values.data_type().clone(), true));
            let structs: ArrayRef = Arc::new(StructArray::from(vec![(field, values)]));
            parse(stream(vec![("x", structs)], 1), |_| Ok(FeatureType::Json)).map(|mut it| it.remove(0).values)
        };
        let numbers = Float64Array::from(vec![Some(0.5), None]);
        assert_eq!(json(Arc::new(numbers)), Ok(Texts::from(vec![r#"{"a":0.5}"#, r#"{"a":null}"#]).into()));
        let long = StringArray::from(vec!["x".repeat(MESSAGE_LEN_MAX / 64)]);
        let cases: [(ArrayRef, &str); 3] = [
            (Arc::new(Float64Array::from(vec![f64::INFINITY])), "infinite"),
            (Arc::new(BinaryArray::from_vec(vec![b"x"])), "Binary"),
            (Arc::new(DictionaryArray::<Int32Type>::new(vec![0; 65].into(), Arc::new(long))), "more bytes than"),
        ];
        for (values, word) in cases {
            let refused = json(values).expect_err(word);
            assert!(refused.message.contains(word), "{refused}");
        }
    }

    #[test]
    fn unsupported_columns_are_refused_with_their_type() {
        let lists = ListArray::from_iter_primitive::<Int32Type, _, _>(vec![Some(vec![None])]);
        let nested = ListArray::new_null(Arc::new(Field::new_list_field(lists.data_type().clone(), true)), 1);
        let long = StringArray::from(vec!["x".repeat(MESSAGE_LEN_MAX / 64)]);
        let same = DictionaryArray::<Int32Type>::new(vec![0; 65].into(), Arc::new(long));
        let cases: Vec<(ArrayRef, &str)> = vec![
            (Arc::new(BinaryArray::from_vec(vec![&b"x"[..]])), "Binary"),
            (Arc::new(DurationSecondArray::from(vec![1])), "Duration"),
            (Arc::new(TimestampMillisecondArray::from(vec![i64::MAX])), "outside of the years"),
            (Arc::new(lists), "without a value"),
            (Arc::new(same), "more bytes than"),
            (Arc::new(nested), "of type List"),
        ];
        for (array, word) in cases {
            let refused = convert(array).expect_err(word);
            assert!(refused.message.contains(word), "{refused}");
        }
    }

    #[test]
    fn batches_are_concatenated_and_damage_does_not_panic() {
        let ids: ArrayRef = Arc::new(StringArray::from(vec!["a", "b"]));
        let whole = stream(vec![("id", ids), ("n", Arc::new(Int64Array::from(vec![1, 2])))], 2);
        let columns_of = |stream: Bytes| count_rows(&stream).and_then(|_| parse(stream, |_| Ok(FeatureType::Integral)));
        assert_eq!(count_rows(&whole), Ok(4));
        assert_eq!(columns_of(whole.clone()).expect("columns")[1], PutColumn::new("n", vec![1, 2, 1, 2]));
        assert!(columns_of(Bytes::from_static(b"no stream at all")).is_err());
        // Damaged streams must return errors and not panic.
        for at in 0..whole.len() {
            let mut damaged = whole.to_vec();
            damaged[at] ^= 0xff;
            drop((columns_of(damaged.into()), columns_of(whole.slice(..at))));
        }
    }

    #[test]
    fn compressed_stream_must_be_refused_before_decoding() {
        let batch =
            RecordBatch::try_from_iter([("x", Arc::new(Int64Array::from(vec![1])) as ArrayRef)]).expect("a batch");
        let options =
            IpcWriteOptions::default().try_with_compression(Some(CompressionType::LZ4_FRAME)).expect("options");
        let mut writer = StreamWriter::try_new_with_options(Vec::new(), batch.schema_ref(), options).expect("a stream");
        writer.write(&batch).expect("written");
        let refused = count_rows(&writer.into_inner().expect("a stream")).expect_err("compressed");
        assert!(refused.message.contains("without compression"), "{refused}");
    }

    #[test]
    fn stated_sizes_are_checked_before_decoding() {
        assert_eq!(count_rows(&stream(vec![("x", Arc::new(NullArray::new(1 << 40)))], 2)), Ok(2 << 40));
        let twice: Vec<(&str, ArrayRef)> = vec![("x", Arc::new(NullArray::new(1))), ("x", Arc::new(NullArray::new(1)))];
        let refused = parse(stream(twice, 1), |_| Ok(FeatureType::String)).expect_err("twice");
        assert!(refused.message.contains("twice"), "{refused}");
        // Each column says that it has more bytes than there are.
        let numbers = || -> ArrayRef { Arc::new(Int64Array::from(vec![7_777])) };
        let mut greedy = stream(vec![("a", numbers()), ("b", numbers())], 1).to_vec();
        for at in 0..greedy.len() - 8 {
            if greedy[at..at + 8] == 8_i64.to_le_bytes() {
                greedy[at..at + 8].copy_from_slice(&4_096_i64.to_le_bytes());
            }
        }
        let refused = count_rows(&greedy).expect_err("too many");
        assert!(refused.message.contains("in common"), "{refused}");
    }
}
