//! Writes features as Arrow: converts the router's columns without a copy, and encodes them as one IPC stream.

use std::sync::Arc;

use arrow_array::types::Int8Type;
use arrow_array::{Array, ArrayRef, DictionaryArray, Int8Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, Field, Schema};
use granary_columns::to_array;
use granary_proto::v1;
use granary_router::{EntityStatus, FeatureColumns};
use granary_types::{Error, ErrorKind, EventTime};

use super::messages::entity_failure;

/// The column with each entity's status. No feature may have this name or the next one.
const STATUS: &str = "granary_status";
/// The column with the event time of each entity's record; null without a record. The offline store has a column of the
/// same name and type.
const EVENT_TIME: &str = "granary_event_time";
/// The dictionary whose keys [`status_key`] returns.
const STATUSES: [&str; 4] = ["found", "not_found", "expired", "failed"];

/// Encodes a selection as an IPC stream of one record batch, with a row for each entity.
pub(super) fn feature_columns(read: FeatureColumns) -> Result<v1::FeatureColumns, Error> {
    let names: Vec<String> = (0..read.columns.len()).map(|index| read.column_name(index).to_owned()).collect();
    let FeatureColumns { group, statuses, event_times, columns, failures, .. } = read;
    let mut fields = Vec::with_capacity(columns.len() + 2);
    let mut arrays = Vec::with_capacity(columns.len() + 2);
    let mut add = |name: &str, array: ArrayRef| {
        fields.push(Field::new(name, array.data_type().clone(), true));
        arrays.push(array);
    };
    for (column, name) in columns.into_iter().zip(&names) {
        add(name, to_array(column).map_err(arrow_error)?);
    }
    add(STATUS, status_array(&statuses)?);
    add(EVENT_TIME, event_time_array(&event_times));
    let batch = RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays).map_err(arrow_error)?;
    Ok(v1::FeatureColumns {
        feature_group: group.name.clone(),
        arrow: stream_of(&batch).map_err(arrow_error)?.into(),
        failures: failures.into_iter().map(entity_failure).collect(),
        ..v1::FeatureColumns::default()
    })
}

fn status_array(statuses: &[EntityStatus]) -> Result<ArrayRef, Error> {
    let keys: Vec<i8> = statuses.iter().map(|status| status_key(*status)).collect();
    let texts = Arc::new(StringArray::from_iter_values(STATUSES));
    Ok(Arc::new(DictionaryArray::<Int8Type>::try_new(Int8Array::from(keys), texts).map_err(arrow_error)?))
}

fn status_key(status: EntityStatus) -> i8 {
    match status {
        EntityStatus::Found => 0,
        EntityStatus::NotFound => 1,
        EntityStatus::Expired => 2,
        EntityStatus::Failed => 3,
    }
}

fn event_time_array(times: &[Option<EventTime>]) -> ArrayRef {
    let micros = |time: EventTime| time.seconds() * 1_000_000 + i64::from(time.subsec_nanos() / 1_000);
    let times: TimestampMicrosecondArray = times.iter().map(|time| time.map(micros)).collect();
    Arc::new(times.with_timezone("UTC"))
}

fn stream_of(batch: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let mut writer = StreamWriter::try_new(Vec::new(), &batch.schema())?;
    writer.write(batch)?;
    writer.into_inner()
}

fn arrow_error(error: ArrowError) -> Error {
    match error {
        ArrowError::OffsetOverflowError(_) => {
            Error::invalid("the values of a feature take more than 2 GiB together: ask for fewer entities")
        }
        error => Error::new(ErrorKind::Internal, format!("write features as Arrow: {error}")),
    }
}
