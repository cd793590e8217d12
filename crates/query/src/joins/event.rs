//! The events of a history without their features, read from the columns of an offline table ([`provenance`]).
//!
//! Imported rows have these columns, too: `sql::tables::imported_rows` adds them when the table is read.

use arrow::array::{
    Array, AsArray, BooleanArray, Int32Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
};
use arrow::buffer::NullBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int32Type, Int64Type, TimeUnit, TimestampMicrosecondType};
use granary_offline_store::{NOT_SERVED, UNORDERED, ttl_of};
use granary_types::ttl::expires_at;
use granary_types::{EventTime, Version, WriteStamp};

use super::spine::column_index;
use super::{Error, HISTORY, provenance};

/// One row of an offline table, without its key and features.
#[derive(Debug, Clone, Copy)]
pub(super) struct Event {
    pub(super) version: Version,
    pub(super) operation: Operation,
    pub(super) source: Source,
    /// The time to live of a put in seconds, little endian; 0 for none. It fits into the padding, and a join keeps an
    /// event for each row of its block.
    ttl_seconds: [u8; 6],
}

impl Event {
    /// Whether the row is in no change log.
    pub(super) fn is_imported(&self) -> bool {
        matches!(self.source, Source::File | Source::NotServed)
    }

    /// Whether the online store has taken the row also after a hard delete with a newer event time.
    pub(super) fn outlives_earlier_resets(&self) -> bool {
        matches!(self.source, Source::ChangeLog | Source::Backdated | Source::Restore)
    }

    /// Whether the row has arrived after the stamp of its version.
    pub(super) fn is_backdated(&self) -> bool {
        matches!(self.source, Source::Loaded | Source::Backdated | Source::Restore)
    }

    /// When the event expires, if it has a time to live.
    pub(super) fn expires_at(&self) -> Option<EventTime> {
        let [a, b, c, d, e, f] = self.ttl_seconds;
        let seconds = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
        (seconds > 0).then(|| expires_at(self.version.event_time, seconds))
    }
}

/// How a row has come into the table. Only a join with `only_written_by_cut_off` knows more than the first three ways.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    ChangeLog,
    /// A write through a change log that was not meant for the online store.
    OfflineOnly,
    /// A load or an external file.
    File,
    /// A load or a run that has not brought the row to the online store yet.
    NotServed,
    /// A load or a run, which has brought the row to the online store after its stamp.
    Loaded,
    /// The same for a row of a change log.
    Backdated,
    /// A revert, which has made the row the online version.
    Restore,
}

/// The operation of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Put,
    /// Only [`super::feature_classes`] tells it from a put.
    Patch,
    Delete,
    /// A hard delete.
    Reset,
    /// A marker that is no version of its record.
    Marker,
}

/// The columns of a batch that describe its events.
#[derive(Debug)]
pub(super) struct EventColumns {
    micros: TimestampMicrosecondArray,
    nanos: Int32Array,
    stamps: Int64Array,
    operations: StringArray,
    sequences: Option<NullBuffer>,
    expiries: TimestampMicrosecondArray,
    effective_stamps: Option<Int64Array>,
    is_online: Option<BooleanArray>,
}

impl EventColumns {
    /// Finds the columns of [`provenance`] in a batch.
    pub(super) fn of(batch: &RecordBatch, only_written_by_cut_off: bool) -> Result<Self, Error> {
        let find = |name: &str| column_index(HISTORY, batch.schema_ref(), name).map(|index| batch.column(index));
        let column = |name: &str, kind: &DataType| Ok::<_, Error>(cast(find(name)?, kind)?);
        let microseconds = DataType::Timestamp(TimeUnit::Microsecond, None);
        let effective = only_written_by_cut_off.then(|| column(provenance::EFFECTIVE_STAMP, &DataType::Int64));
        Ok(Self {
            effective_stamps: effective.transpose()?.map(|stamps| stamps.as_primitive::<Int64Type>().clone()),
            is_online: batch.column_by_name(provenance::IS_ONLINE).map(|column| column.as_boolean().clone()),
            micros: column(provenance::EVENT_TIME, &microseconds)?.as_primitive::<TimestampMicrosecondType>().clone(),
            nanos: column(provenance::EVENT_NANOS, &DataType::Int32)?.as_primitive::<Int32Type>().clone(),
            stamps: column(provenance::WRITE_STAMP, &DataType::Int64)?.as_primitive::<Int64Type>().clone(),
            operations: column(provenance::OPERATION, &DataType::Utf8)?.as_string::<i32>().clone(),
            sequences: find(provenance::SEQUENCE)?.logical_nulls(),
            expiries: column(provenance::EXPIRES_AT, &microseconds)?.as_primitive::<TimestampMicrosecondType>().clone(),
        })
    }

    /// The event in a row.
    #[inline]
    pub(super) fn event(&self, row: usize) -> Result<Event, Error> {
        let Self { micros, nanos, stamps, operations, sequences, expiries, .. } = self;
        let is_imported = sequences.as_ref().is_some_and(|sequences| sequences.is_null(row));
        let nulls = [micros.is_null(row), nanos.is_null(row), stamps.is_null(row), operations.is_null(row)];
        if let Some(index) = nulls.iter().position(|null| *null) {
            let reason = match is_imported {
                true => "an imported row has no valid event time".to_owned(),
                false => format!("column {:?} is null", provenance::ALL[index]),
            };
            return Err(Error::Damaged { reason });
        }
        let event_time = event_time(micros.value(row), nanos.value(row))?;
        let version = Version { event_time, stamp: stamp(stamps.value(row))? };
        let seconds = if expiries.is_valid(row) { ttl_of(micros.value(row), expiries.value(row)) } else { 0 };
        let ttl_seconds = *seconds.to_le_bytes().first_chunk().expect("the seconds of i64 microseconds have 45 bits");
        let (mut operation, restored) = operation(operations.value(row))?;
        let source = match (is_imported, self.effective(row), restored) {
            (true, Some(NOT_SERVED), _) => Source::NotServed,
            (true, Some(_), _) => Source::Loaded,
            (true, None, _) => Source::File,
            (false, None, _) if self.is_online.as_ref().is_some_and(|it| !it.value(row)) => Source::OfflineOnly,
            (false, None, _) => Source::ChangeLog,
            (false, Some(_), None) => Source::Backdated,
            (false, Some(_), Some(restored)) => {
                operation = restored;
                Source::Restore
            }
        };
        Ok(Event { version, operation, source, ttl_seconds })
    }

    /// When the [`Self::event`] in a row has had its effect on what is served.
    #[inline]
    pub(super) fn arrival(&self, row: usize, event: &Event) -> Result<WriteStamp, Error> {
        self.effective(row).filter(|_| event.is_backdated()).map_or(Ok(event.version.stamp), stamp)
    }

    #[inline]
    fn effective(&self, row: usize) -> Option<i64> {
        self.effective_stamps.as_ref().filter(|stamps| stamps.is_valid(row)).map(|stamps| stamps.value(row))
    }
}

#[inline]
pub(super) fn event_time(micros: i64, nanos: i32) -> Result<EventTime, Error> {
    if !(0..=999).contains(&nanos) {
        return Err(Error::Damaged { reason: format!("event nanoseconds are out of range: value={nanos}") });
    }
    let subsec_nanos = micros.rem_euclid(1_000_000) as u32 * 1_000 + nanos.cast_unsigned();
    EventTime::from_parts(micros.div_euclid(1_000_000), subsec_nanos)
        .map_err(|error| Error::Damaged { reason: error.message })
}

pub(super) fn stamp(value: i64) -> Result<WriteStamp, Error> {
    u64::try_from(value)
        .map(WriteStamp)
        .map_err(|_| Error::Damaged { reason: format!("write stamp is negative: value={value}") })
}

/// The operation, and for the marker of a restore the operation of the version that the record has got.
fn operation(text: &str) -> Result<(Operation, Option<Operation>), Error> {
    match text {
        "put" => Ok((Operation::Put, None)),
        "delete" => Ok((Operation::Delete, None)),
        "reset" => Ok((Operation::Reset, None)),
        "expire" | "revert" => Ok((Operation::Marker, None)),
        "restore-put" => Ok((Operation::Marker, Some(Operation::Put))),
        "restore-delete" => Ok((Operation::Marker, Some(Operation::Delete))),
        "restore-reset" => Ok((Operation::Marker, Some(Operation::Marker))),
        UNORDERED => Err(Error::Damaged { reason: granary_offline_store::Error::RowsUnordered.to_string() }),
        other => Err(Error::Damaged { reason: format!("unknown operation {other:?}") }),
    }
}
