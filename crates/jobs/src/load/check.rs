//! Checks the rows of a load as puts are checked, and converts them to the columns of the table.
//!
//! Columns that have their feature's type are checked as a whole. All others are converted value by value, by the rules of
//! `granary ingest`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, TimestampMicrosecondArray, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float32Type, Float64Type, SchemaRef, TimeUnit};
use granary_ingest::LocalZone;
use granary_ingest::columns::{
    counted_len_at, event_times_of, features_of, record_keys, scalar_at, to_array, values_of,
};
use granary_offline_store::{LoadRows, arrow_schema};
use granary_proto::MESSAGE_LEN_MAX;
use granary_router::Column;
use granary_statistics::observed;
use granary_types::number::FLOAT64_INEXACT_FROM;
use granary_types::record::{RECORD_LEN_MAX, RawValue, WRITABLE_PART_LEN_MAX, check_len};
use granary_types::{
    ApiError, EventTime, Feature, FeatureGroup, FeatureOrdinal, FeatureType, FeatureValue, NumberText,
    RecordIdentifier, Scalar,
};

use crate::Error;

/// The first reason for each invalid row of a batch, by its index.
pub(crate) type InvalidRows = BTreeMap<usize, String>;

/// Gives all rows one event time, in a group that uses the write time.
fn set_event_times(rows: &mut LoadRows, group: &FeatureGroup, time: EventTime) {
    let column = &mut rows.features[group.schema.index_of(group.event_time)];
    rows.event_times = vec![time; column.len()];
    let times = TimestampMicrosecondArray::from_value(time.micros(), column.len());
    *column = Arc::new(times.with_data_type(column.data_type().clone()));
}

/// The rules for the rows of one load.
#[derive(Clone)]
pub(crate) struct RowChecker {
    pub(crate) group: Arc<FeatureGroup>,
    /// In a merge, the features that the rows hold besides key and event time.
    pub(crate) merged: Option<BTreeSet<FeatureOrdinal>>,
    /// The features that a merge copies and that are protected from its caller, in ascending order.
    pub(crate) kept: Vec<FeatureOrdinal>,
    /// Also the event time of all rows, in a group that uses the write time.
    pub(crate) now_us: i64,
    pub(crate) ahead_max: Duration,
    pub(crate) zone: LocalZone,
}

/// Looks up [`RowChecker::merged`].
///
/// # Errors
/// `Invalid` for a name that is no feature, or is the key or the event time.
pub(super) fn merged_features(
    group: &FeatureGroup,
    names: &[String],
) -> Result<Option<BTreeSet<FeatureOrdinal>>, ApiError> {
    let ordinal = |name: &String| match group.schema.by_name(name) {
        None => Err(group.unknown_feature(name)),
        Some(feature) if group.is_key_or_event_time(feature.ordinal) => {
            Err(ApiError::invalid(format!("the key and the event time cannot be merged: feature={name:?}")))
        }
        Some(feature) => Ok(feature.ordinal),
    };
    (!names.is_empty()).then(|| names.iter().map(ordinal).collect()).transpose()
}

impl RowChecker {
    /// Whether the rows of the load decide about a feature's value. Of the others, a merge has only copies.
    pub(super) fn holds(&self, feature: FeatureOrdinal) -> bool {
        self.merged.as_ref().is_none_or(|merged| merged.contains(&feature)) || self.group.is_key_or_event_time(feature)
    }

    /// # Errors
    /// `Invalid` for a column that is no feature, is not merged or has a type that no feature takes, and for a missing
    /// column that is needed.
    pub(super) fn check_columns(&self, schema: &SchemaRef) -> Result<(), ApiError> {
        let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
        if let Some(Feature { name, .. }) = features_of(&self.group, &names)?.iter().find(|it| !self.holds(it.ordinal))
        {
            let message = format!("column {name:?} is not among the merged features: name it, or leave it out");
            return Err(ApiError::invalid(message));
        }
        values_of(&self.group, &RecordBatch::new_empty(Arc::clone(schema)), self.zone).map(drop)
    }

    /// Checks what [`Self::check`] could not know about the rows of a merge. Values that were copied are not held to
    /// expectations again. `stood` is null for each row whose record did not exist.
    ///
    /// # Errors
    /// `Invalid`, with the first record that is too long, or whose nulls violate an expectation.
    pub(super) fn check_merged(
        &self,
        LoadRows { features, event_times }: &LoadRows,
        stood: &dyn Array,
    ) -> Result<(), ApiError> {
        let may_be_long = features.iter().map(|column| counted_len_max(column)).sum::<usize>() > WRITABLE_PART_LEN_MAX;
        let check = |row| {
            if stood.is_null(row) {
                self.group
                    .expectations
                    .enforce(|feature| Some(observed(&features[self.group.schema.index_of(feature)], row)))?;
            }
            if may_be_long { self.check_merged_len(features, row) } else { Ok(()) }
        };
        for (row, time) in event_times.iter().enumerate() {
            check(row).map_err(|ApiError { message, .. }| {
                let identifiers = &features[self.group.schema.index_of(self.group.record_identifier)];
                let record = scalar_at(identifiers, row).map(Scalar::text).unwrap_or_default();
                ApiError::invalid(format!("after the merge, {message}: record={record:?} event_time={time}"))
            })?;
        }
        Ok(())
    }

    /// The error does not tell the length of the kept features.
    fn check_merged_len(&self, features: &[ArrayRef], row: usize) -> Result<(), ApiError> {
        let len: usize = features.iter().map(|column| counted_len_at(column, row)).sum();
        if self.kept.is_empty() {
            return check_len(len);
        }
        let kept: usize =
            self.kept.iter().map(|it| counted_len_at(&features[self.group.schema.index_of(*it)], row)).sum();
        if len > RECORD_LEN_MAX || len - kept > WRITABLE_PART_LEN_MAX {
            return Err(ApiError::invalid(format!(
                "a record has at most {RECORD_LEN_MAX} bytes, and at most {WRITABLE_PART_LEN_MAX} besides the features \
                 that the caller may not read or write"
            )));
        }
        Ok(())
    }

    /// Converts a batch whose columns were checked.
    pub(crate) fn check(&self, batch: &RecordBatch) -> Result<Result<LoadRows, InvalidRows>, Error> {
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
            let whole = as_a_whole(batch.column(index), feature.kind, kind)?.filter(|_| !(is_event_time && is_narrow));
            let times = whole
                .as_ref()
                .filter(|_| is_event_time)
                .and_then(|column| event_times_of(column).into_iter().collect::<Option<Vec<_>>>());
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
                        &value.as_ref().and_then(FeatureValue::text).ok_or_else(|| feature.missing_in_record())?,
                    )
                };
                event_times = (0..)
                    .zip(&values)
                    .map(|(row, value)| note(&mut invalid, row, parse(value)).unwrap_or(EventTime::MIN))
                    .collect();
            }
            features.push(to_column(feature, &values)?);
        }
        let mut rows = LoadRows { features, event_times };
        if self.group.uses_write_time {
            set_event_times(&mut rows, &self.group, EventTime::from_nanos(i128::from(self.now_us) * 1_000)?);
        }
        if !self.group.key_parts.is_empty() {
            self.compute_record_keys(&mut rows.features, &mut invalid);
        }
        self.check_records(&rows.features, &rows.event_times, &mut invalid);
        Ok(if invalid.is_empty() { Ok(rows) } else { Err(invalid) })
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
                bytes += value.counted_len();
                Some(value)
            };
            (0..column.num_rows()).map(alone).collect()
        });
        raw.into_iter()
            .enumerate()
            .map(|(row, raw)| note(invalid, row, FeatureValue::in_group(&self.group, feature, raw?)))
            .collect()
    }

    /// Sets the record identifiers of a composite key. Those that the rows have already must be the same.
    fn compute_record_keys(&self, features: &mut [ArrayRef], invalid: &mut InvalidRows) {
        let column = |ordinal: FeatureOrdinal| &features[self.group.schema.index_of(ordinal)];
        let keys = record_keys(&self.group.key_parts.iter().map(|part| Arc::clone(column(*part))).collect::<Vec<_>>());
        let given = column(self.group.record_identifier).as_string::<i32>();
        for row in (0..keys.len()).filter(|row| keys.is_null(*row) || given.is_valid(*row)) {
            let text_of = |ordinal| scalar_at(column(ordinal), row).map(Scalar::text);
            let is_missing = |part: &&Feature| column(part.ordinal).is_null(row);
            let missing = self.group.key_features().find(is_missing).map(Feature::missing_in_record);
            note(invalid, row, missing.map_or_else(|| self.group.missing_key_values(text_of), Err));
        }
        features[self.group.schema.index_of(self.group.record_identifier)] = Arc::new(keys);
    }

    /// Checks what concerns a record as a whole.
    fn check_records(&self, features: &[ArrayRef], event_times: &[EventTime], invalid: &mut InvalidRows) {
        let feature = self.group.record_identifier_feature();
        let identifiers = &features[self.group.schema.index_of(feature.ordinal)];
        let (texts, fractions) = (identifiers.as_string_opt::<i32>(), identifiers.as_primitive_opt::<Float64Type>());
        let latest = event_times.iter().max().map_or(Ok(()), |time| time.check_ahead(self.now_us, self.ahead_max));
        let is_number = self.group.event_time_feature().kind == FeatureType::Fractional;
        let months = EventTime::check_not_months(event_times.iter().copied());
        let may_be_long = features.iter().map(|column| counted_len_max(column)).sum::<usize>() > RECORD_LEN_MAX;
        for (row, time) in event_times.iter().enumerate() {
            let check = || {
                if identifiers.is_null(row) {
                    return Err(feature.missing_in_record());
                }
                texts.map_or(Ok(()), |texts| RecordIdentifier::check(texts.value(row).as_bytes()))?;
                fractions.map_or(Ok(()), |numbers| RecordIdentifier::check_fractional(feature, numbers.value(row)))?;
                if latest.is_err() {
                    time.check_ahead(self.now_us, self.ahead_max)?;
                }
                if is_number {
                    time.check_not_a_date(self.now_us).and_then(|()| months.clone())?;
                }
                let value = |it: FeatureOrdinal| {
                    self.holds(it).then(|| observed(&features[self.group.schema.index_of(it)], row))
                };
                self.group.expectations.enforce(value)?;
                if may_be_long {
                    check_len(features.iter().map(|column| counted_len_at(column, row)).sum())
                } else {
                    Ok(())
                }
            };
            note(invalid, row, check());
        }
    }
}

/// Records the reason why a row is invalid, unless it has one.
fn note<T>(invalid: &mut InvalidRows, row: usize, result: Result<T, ApiError>) -> Option<T> {
    result.map_err(|error| _ = invalid.entry(row).or_insert(error.message)).ok()
}

/// The column in the table's type `stored`, if all its values are valid as they are for a feature of type `kind`.
fn as_a_whole(column: &ArrayRef, kind: FeatureType, stored: &DataType) -> Result<Option<ArrayRef>, Error> {
    let given = column.data_type();
    let is_integer = given.is_integer() && *given != DataType::UInt64;
    let fits = match stored {
        DataType::Utf8 => kind == FeatureType::String && matches!(given, DataType::Utf8 | DataType::LargeUtf8),
        DataType::Int64 => is_integer,
        DataType::Float64 => given.is_floating() || is_integer,
        DataType::Timestamp(..) => matches!(given, DataType::Timestamp(TimeUnit::Microsecond, Some(_))),
        DataType::Float32 | DataType::Boolean | DataType::Binary => given == stored,
        _ => false,
    };
    // An integer from 2^53 on may have been rounded.
    let limit = if is_integer { FLOAT64_INEXACT_FROM } else { f64::INFINITY };
    let is_valid = |column: &ArrayRef| match stored {
        DataType::Float64 => column.as_primitive::<Float64Type>().iter().flatten().all(|number| number.abs() < limit),
        DataType::Float32 => column.as_primitive::<Float32Type>().iter().flatten().all(f32::is_finite),
        DataType::Timestamp(..) => (0..column.len()).filter_map(|row| scalar_at(column, row)).all(Scalar::is_valid),
        _ => true,
    };
    Ok(fits.then(|| cast(column, stored)).transpose()?.filter(is_valid))
}

fn to_column(feature: &Feature, values: &[Option<FeatureValue>]) -> Result<ArrayRef, Error> {
    let mut column = Column::new(feature, values.len());
    for value in values {
        match value {
            Some(value) => assert!(column.push(value.into()), "the value was converted to the feature's type"),
            None => column.push_none(),
        }
    }
    Ok(to_array(column)?)
}

/// An upper bound of the bytes that each value of a column counts.
fn counted_len_max(column: &dyn Array) -> usize {
    match column.data_type() {
        kind if kind.is_primitive() => NumberText::LEN_MAX,
        _ => (0..column.len()).map(|row| counted_len_at(column, row)).max().unwrap_or(0),
    }
}
