//! The columns of an offline table: the features in definition order, SageMaker's three, then Granary's provenance.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use deltalake_core::kernel::{ArrayType, DataType as DeltaType, StructField};
pub use granary_ingest::columns::arrow_type as feature_type;
use granary_types::FeatureGroup;

use crate::Error;

/// When the shard leader accepted the write: timestamp in microseconds.
pub const WRITE_TIME: &str = "write_time";
/// The same time as [`WRITE_TIME`]. SageMaker's query for the latest row sorts by this column first, and concurrent
/// requests may arrive at routers in another order than at the leader.
pub const API_INVOCATION_TIME: &str = "api_invocation_time";
/// Whether the row is a delete of either kind.
pub const IS_DELETED: &str = "is_deleted";
/// The event time as a timestamp, rounded down to the microsecond. Time filters and joins compare it.
pub const EVENT_TIME: &str = "granary_event_time";
/// The event time's nanoseconds below the microsecond, 0 to 999.
pub const EVENT_NANOS: &str = "granary_event_nanos";
/// The version's write stamp, nanoseconds.
pub const WRITE_STAMP: &str = "granary_write_stamp";
/// `put`, `delete`, `reset`, `expire` or `revert`.
pub const OPERATION: &str = "granary_operation";
/// The write id as 32 hex digits.
pub const WRITE_ID: &str = "granary_write_id";
/// The stream of the change log.
pub const STREAM: &str = "granary_stream";
/// The event's sequence number in its stream.
pub const SEQUENCE: &str = "granary_sequence";
/// The principal that made the write.
pub const PRINCIPAL: &str = "granary_principal";
/// When a put expires: timestamp in microseconds. Its nanoseconds below that are those of the event time.
pub const EXPIRES_AT: &str = "granary_expires_at";
/// In the marker of a revert: the write stamp of the record's events that it takes back.
pub const REVERTED_STAMP: &str = "granary_reverted_stamp";
/// In a row that has copied values as its own: the write stamp of the newest event from which it has its other values.
pub const MERGED_STAMP: &str = "granary_merged_stamp";
/// The [`MERGED_STAMP`] of such a row whose record did not exist. Only the first release has written it.
pub const NO_ROW_STOOD: i64 = 0;
/// Whether the write was meant for the online store too.
pub const IS_ONLINE: &str = "granary_is_online";
/// The stamp from which the row has had its effect on what is served, if that is not its write stamp.
pub const EFFECTIVE_STAMP: &str = "granary_effective_stamp";
/// In the row of a patch or an update: the features that it names, as [`Named`](crate::Named) reads them.
pub const FEATURES: &str = "granary_features";
/// The [`EFFECTIVE_STAMP`] that a join gives to a loaded row which has not reached the online store.
pub const NOT_SERVED: i64 = i64::MAX;

/// The type of a timestamp column.
pub(crate) fn timestamp() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

/// The columns of a group's table, in order. Every column may be null: a delete has only its identifier and event time,
/// and other programs may add rows without provenance.
pub fn arrow_schema(group: &FeatureGroup) -> SchemaRef {
    let features = group.schema.features().iter().map(|feature| (feature.name.as_str(), feature_type(feature)));
    let added = [
        (WRITE_TIME, timestamp()),
        (API_INVOCATION_TIME, timestamp()),
        (IS_DELETED, DataType::Boolean),
        (EVENT_TIME, timestamp()),
        (EVENT_NANOS, DataType::Int32),
        (WRITE_STAMP, DataType::Int64),
        (OPERATION, DataType::Utf8),
        (WRITE_ID, DataType::Utf8),
        (STREAM, DataType::Utf8),
        (SEQUENCE, DataType::Int64),
        (PRINCIPAL, DataType::Utf8),
        (EXPIRES_AT, timestamp()),
        (REVERTED_STAMP, DataType::Int64),
        (MERGED_STAMP, DataType::Int64),
        (IS_ONLINE, DataType::Boolean),
        (EFFECTIVE_STAMP, DataType::Int64),
        (FEATURES, DataType::Utf8),
    ];
    let fields = features.chain(added).map(|(name, kind)| Field::new(name, kind, true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// The same columns as Delta's types.
pub(crate) fn delta_columns(group: &FeatureGroup) -> Vec<StructField> {
    arrow_schema(group)
        .fields()
        .iter()
        .map(|field| StructField::nullable(field.name(), delta_type(field.data_type())))
        .collect()
}

fn delta_type(kind: &DataType) -> DeltaType {
    match kind {
        DataType::Utf8 => DeltaType::STRING,
        DataType::Int64 => DeltaType::LONG,
        DataType::Int32 => DeltaType::INTEGER,
        DataType::Float64 => DeltaType::DOUBLE,
        DataType::Boolean => DeltaType::BOOLEAN,
        DataType::Timestamp(..) => DeltaType::TIMESTAMP,
        DataType::Float32 => DeltaType::FLOAT,
        DataType::Binary => DeltaType::BINARY,
        DataType::List(element) => ArrayType::new(delta_type(element.data_type()), true).into(),
        other => unreachable!("a table has no column of type {other}"),
    }
}

/// The columns that a table should have, given its present ones, or `None` if it has them all. Features that the table
/// lacks are inserted in definition order. Columns that the group does not know stay at the end.
pub(crate) fn evolved_columns(
    group: &FeatureGroup,
    present: &[StructField],
) -> Result<Option<Vec<StructField>>, Error> {
    let mut wanted = delta_columns(group);
    let mut missing = false;
    for column in &mut wanted {
        match present.iter().find(|field| field.name() == column.name()) {
            Some(field) if field.data_type() == column.data_type() => *column = field.clone(),
            Some(field) => {
                return Err(Error::TableMismatch {
                    group: group.id,
                    reason: format!(
                        "column {:?} has type {:?}, not {:?}",
                        column.name(),
                        field.data_type(),
                        column.data_type()
                    ),
                });
            }
            None => missing = true,
        }
    }
    if !missing {
        return Ok(None);
    }
    let unknown = present.iter().filter(|field| !wanted.iter().any(|column| column.name() == field.name()));
    let unknown: Vec<StructField> = unknown.cloned().collect();
    wanted.extend(unknown);
    Ok(Some(wanted))
}
