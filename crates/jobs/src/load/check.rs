//! Checks the rows of a load as puts are checked, and converts them to the columns of the table.
//!
//! Columns that have their feature's type are checked as a whole. All others are converted value by value, by the rules of
//! `granary ingest`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{
    Array, ArrayRef, AsArray, Float64Array, Int64Array, ListBuilder, RecordBatch, StringArray, StringBuilder,
    new_null_array,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type, SchemaRef};
use granary_ingest::LocalZone;
use granary_ingest::columns::{features_of, values_of};
use granary_offline_store::arrow_schema;
use granary_proto::MESSAGE_LEN_MAX;
use granary_statistics::observed;
use granary_types::identifier::FLOAT64_INEXACT_FROM;
use granary_types::record::{RECORD_LEN_MAX, RawValue, check_len};
use granary_types::{
    ApiError, EventTime, Feature, FeatureGroup, FeatureType, FeatureValue, NumberText, RecordIdentifier, Value,
};

use crate::Error;

/// The first reason for each invalid row of a batch, by its index.
pub(super) type InvalidRows = BTreeMap<usize, String>;

/// Valid rows.
pub(super) struct CheckedRows {
    /// A column for each feature of the group.
    pub(super) features: Vec<ArrayRef>,
    pub(super) event_times: Vec<EventTime>,
}

/// The rules for the rows of one load.
pub(super) struct RowChecker {
    pub(super) group: Arc<FeatureGroup>,
    pub(super) now_us: i64,
    pub(super) ahead_max: Duration,
    pub(super) zone: LocalZone,
}

impl RowChecker {
    /// # Errors
    /// `Invalid` for a column that is no feature or has a type that none takes, and for a missing one that is needed.
    pub(super) fn check_columns(&self, schema: &SchemaRef) -> Result<(), ApiError> {
        features_of(&self.group, &schema.fields().iter().map(|field| field.name().as_str()).collect::<Vec<_>>())?;
        values_of(&self.group, &RecordBatch::new_empty(Arc::clone(schema)), self.zone).map(drop)
    }

    /// Converts a batch whose columns were checked.
    pub(super) fn check(&self, batch: &RecordBatch) -> Result<Result<CheckedRows, InvalidRows>, Error> {
        let (mut invalid, mut features, mut event_times) = (InvalidRows::new(), Vec::new(), Vec::new());
        let table = arrow_schema(&self.group);
        for (feature, field) in self.group.schema.features().iter().zip(table.fields()) {
            let (kind, is_event_time) = (field.data_type(), feature.ordinal == self.group.event_time);
            let Ok(index) = batch.schema_ref().index_of(&feature.name) else {
                features.push(new_null_array(kind, batch.num_rows()));
                continue;
            };
            self.zone.check_known(&feature.name, batch.column(index))?;
            let is_narrow = matches!(batch.column(index).data_type(), DataType::Float16 | DataType::Float32);
            let whole = as_a_whole(batch.column(index), kind)?.filter(|_| !(is_event_time && is_narrow));
            let times = whole.as_ref().filter(|_| is_event_time).and_then(parse_event_times);
            if let Some(column) = whole.filter(|_| !is_event_time || times.is_some()) {
                event_times.extend(times.into_iter().flatten());
                features.push(column);
                continue;
            }
            let values = self.parse_values(feature, &batch.project(&[index])?, &mut invalid);
            if is_event_time {
                let parse = |value: &Option<FeatureValue>| {
                    EventTime::parse(
                        feature.kind,
                        &value.as_ref().and_then(FeatureValue::text).ok_or_else(|| missing(feature))?,
                    )
                };
                event_times = (0..)
                    .zip(&values)
                    .map(|(row, value)| note(&mut invalid, row, parse(value)).unwrap_or(EventTime::MIN))
                    .collect();
            }
            features.push(to_column(values, kind));
        }
        self.check_records(&features, &event_times, &mut invalid);
        Ok(if invalid.is_empty() { Ok(CheckedRows { features, event_times }) } else { Err(invalid) })
    }

    /// Parses a batch with one column. Invalid values become `None`.
    fn parse_values(
        &self,
        feature: &Feature,
        column: &RecordBatch,
        invalid: &mut InvalidRows,
    ) -> Vec<Option<FeatureValue>> {
        let raw_values =
            |rows: &RecordBatch| values_of(&self.group, rows, self.zone).map(|mut columns| columns.remove(0).1);
        let raw: Vec<Option<RawValue>> = raw_values(column).unwrap_or_else(|_| {
            // One value spoils the conversion of all, so each is tried alone. Many rows may share one long text.
            let mut bytes = 0;
            let alone = |row| {
                let too_long = || {
                    Err(ApiError::invalid("with the rows before it, its texts have more bytes than a message may have"))
                };
                let value = note(
                    invalid,
                    row,
                    if bytes > MESSAGE_LEN_MAX { too_long() } else { raw_values(&column.slice(row, 1)) },
                )?
                .pop()??;
                bytes += value.text_len();
                Some(value)
            };
            (0..column.num_rows()).map(alone).collect()
        });
        raw.into_iter()
            .enumerate()
            .map(|(row, raw)| note(invalid, row, FeatureValue::in_group(&self.group, feature, raw?)))
            .collect()
    }

    /// Checks what concerns a record as a whole.
    fn check_records(&self, features: &[ArrayRef], event_times: &[EventTime], invalid: &mut InvalidRows) {
        let feature = self.group.record_identifier_feature();
        let identifiers = &features[usize::from(feature.ordinal.0)];
        let (texts, fractions) = (identifiers.as_string_opt::<i32>(), identifiers.as_primitive_opt::<Float64Type>());
        let latest = event_times.iter().max().map_or(Ok(()), |time| time.check_ahead(self.now_us, self.ahead_max));
        let is_number = self.group.event_time_feature().kind == FeatureType::Fractional;
        let months = EventTime::check_not_months(event_times.iter().copied());
        let may_be_long = features.iter().map(|column| text_len_max(column)).sum::<usize>() > RECORD_LEN_MAX;
        for (row, time) in event_times.iter().enumerate() {
            let check = || {
                if identifiers.is_null(row) {
                    return Err(missing(feature));
                }
                texts.map_or(Ok(()), |texts| RecordIdentifier::check(texts.value(row).as_bytes()))?;
                fractions.map_or(Ok(()), |numbers| RecordIdentifier::check_fractional(feature, numbers.value(row)))?;
                if latest.is_err() {
                    time.check_ahead(self.now_us, self.ahead_max)?;
                }
                if is_number {
                    time.check_not_a_date(self.now_us).and_then(|()| months.clone())?;
                }
                self.group.expectations.enforce(|feature| Some(observed(&features[usize::from(feature.0)], row)))?;
                if may_be_long { check_len(features.iter().map(|column| text_len(column, row)).sum()) } else { Ok(()) }
            };
            note(invalid, row, check());
        }
    }
}

/// Records the reason why a row is invalid, unless it has one.
fn note<T>(invalid: &mut InvalidRows, row: usize, result: Result<T, ApiError>) -> Option<T> {
    result.map_err(|error| _ = invalid.entry(row).or_insert(error.message)).ok()
}

fn missing(feature: &Feature) -> ApiError {
    ApiError::invalid(format!("the record lacks feature {:?}, which every record must have", feature.name))
}

/// The column in the table's type, if all its values are valid as they are.
fn as_a_whole(column: &ArrayRef, kind: &DataType) -> Result<Option<ArrayRef>, Error> {
    let fits = match (column.data_type(), kind) {
        (DataType::Utf8 | DataType::LargeUtf8, DataType::Utf8) => true,
        (given, DataType::Int64) => given.is_integer() && *given != DataType::UInt64,
        (given, DataType::Float64) => given.is_floating() || (given.is_integer() && *given != DataType::UInt64),
        _ => false,
    };
    // An integer from 2^53 on may have been rounded.
    let limit = if column.data_type().is_integer() { FLOAT64_INEXACT_FROM } else { f64::INFINITY };
    let is_valid = |column: &ArrayRef| {
        let numbers = column.as_primitive_opt::<Float64Type>();
        numbers.is_none_or(|numbers| numbers.iter().flatten().all(|number| number.abs() < limit))
    };
    Ok(fits.then(|| cast(column, kind)).transpose()?.filter(is_valid))
}

/// The times in a column of the event time feature, if each row has one in the feature's format.
fn parse_event_times(column: &ArrayRef) -> Option<Vec<EventTime>> {
    match column.as_primitive_opt::<Float64Type>() {
        Some(seconds) => seconds.iter().map(|seconds| EventTime::from_seconds(seconds?)).collect(),
        None => column.as_string::<i32>().iter().map(|text| EventTime::parse_iso(text?).ok()).collect(),
    }
}

fn to_column(values: Vec<Option<FeatureValue>>, kind: &DataType) -> ArrayRef {
    let values = values.into_iter().map(|value| Some(value?.value));
    match kind {
        DataType::Int64 => Arc::new(
            values
                .map(|value| if let Value::Integral(number) = value? { Some(number) } else { None })
                .collect::<Int64Array>(),
        ),
        DataType::Float64 => Arc::new(
            values
                .map(|value| if let Value::Fractional(number) = value? { Some(number) } else { None })
                .collect::<Float64Array>(),
        ),
        DataType::List(element) => {
            let mut lists = ListBuilder::new(StringBuilder::new()).with_field(Arc::clone(element));
            lists.extend(values.map(|value| {
                if let Value::Collection(texts) = value? { Some(texts.into_iter().map(Some)) } else { None }
            }));
            Arc::new(lists.finish())
        }
        _ => Arc::new(
            values
                .map(|value| if let Value::String(text) = value? { Some(text) } else { None })
                .collect::<StringArray>(),
        ),
    }
}

/// An upper bound of [`text_len`] in a column.
fn text_len_max(column: &dyn Array) -> usize {
    match column.data_type() {
        DataType::Int64 | DataType::Float64 => NumberText::LEN_MAX,
        _ => (0..column.len()).map(|row| text_len(column, row)).max().unwrap_or(0),
    }
}

/// The length of a value as a put counts it.
fn text_len(column: &dyn Array, row: usize) -> usize {
    match column.data_type() {
        _ if column.is_null(row) => 0,
        DataType::Int64 => NumberText::default().integer(column.as_primitive::<Int64Type>().value(row)).len(),
        DataType::Float64 => NumberText::default().fraction(column.as_primitive::<Float64Type>().value(row)).len(),
        DataType::List(_) => column.as_list::<i32>().value(row).as_string::<i32>().iter().flatten().map(str::len).sum(),
        _ => column.as_string::<i32>().value(row).len(),
    }
}
