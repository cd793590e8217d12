//! Converts change-log events to Arrow columns. Rows are read in place. Rows with the same layout, as most rows of a
//! group have, are read column by column.

use std::collections::HashMap;
use std::fmt::Write;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanBuilder, Float64Builder, Int32Builder, Int64Builder, RecordBatch, StringBuilder,
    TimestampMicrosecondBuilder,
};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use bytes::Bytes;
use granary_ingest::columns::to_array;
use granary_proto::convert::{ordinals_from_wire, u128_from_wire};
use granary_proto::internal::{ChangeEvent, WriteKind};
use granary_row::{RowView, TypedIndex, ValueRef, columns};
use granary_types::ttl::expires_at;
use granary_types::{ApiError, EventTime, Feature, FeatureGroup, FeatureOrdinal, StreamId, WriteId, WriteStamp};

use crate::Error;
use crate::named_features::Named;
use crate::schema::{arrow_schema, feature_type};

/// The `granary_operation` of imported rows of one record and event time whose order another program's `UPDATE` has made unknown.
/// Only tables of version 0.1.0 have it.
pub const UNORDERED: &str = "unordered";

/// The number of rows that are read column by column at a time. This many stay in the processor's cache until the last
/// column.
const CHUNK_ROWS: usize = 256;

/// The effect of an event on its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// The record was replaced or patched.
    Put,
    /// The record was hidden.
    Delete,
    /// The record was removed from the online store.
    Reset,
    /// A marker: the row of an expired put was freed. Joins go by the put's own expiry instead.
    Expire,
    /// A marker: a revert takes back the events with this stamp. For SQL it has the values that stood before, if any did.
    Revert {
        /// The stamp of the events, which have the marker's record and event time.
        stamp: WriteStamp,
        /// Whether the record does not exist at this event time without them.
        is_deleted: bool,
    },
    /// A marker: at its effective stamp, a revert has given the online record the put of which this row is a copy.
    RestorePut,
    /// The same for a soft delete.
    RestoreDelete,
    /// A marker: at its effective stamp, a revert has left the online record without a version.
    RestoreReset,
}

impl Operation {
    /// The markers of the changes that reverts have made to online records.
    pub const RESTORES: [Self; 3] = [Self::RestorePut, Self::RestoreDelete, Self::RestoreReset];

    /// The marker of a revert's write to the online store.
    fn restore(kind: WriteKind) -> Self {
        match kind {
            WriteKind::SoftDelete => Self::RestoreDelete,
            WriteKind::HardDelete => Self::RestoreReset,
            _ => Self::RestorePut,
        }
    }

    /// Whether this value in the table is that of one of [`Self::RESTORES`].
    pub fn names_restore(name: &str) -> bool {
        Self::RESTORES.iter().any(|restore| restore.as_str() == name)
    }

    /// The operation of an event in a change log.
    fn of(kind: WriteKind, reverted_stamp: Option<WriteStamp>) -> Self {
        match (kind, reverted_stamp) {
            (_, Some(stamp)) => Self::Revert { stamp, is_deleted: kind != WriteKind::Put },
            (WriteKind::Put | WriteKind::Update | WriteKind::Patch, None) => Self::Put,
            (WriteKind::SoftDelete, None) => Self::Delete,
            (WriteKind::HardDelete, None) => Self::Reset,
            (WriteKind::Expiry, None) => Self::Expire,
        }
    }

    /// The value in the table.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Reset => "reset",
            Self::Expire => "expire",
            Self::Revert { .. } => "revert",
            Self::RestorePut => "restore-put",
            Self::RestoreDelete => "restore-delete",
            Self::RestoreReset => "restore-reset",
        }
    }

    /// Whether the row has no values of features.
    pub fn is_deleted(self) -> bool {
        !matches!(self, Self::Put | Self::RestorePut | Self::Revert { is_deleted: false, .. })
    }

    /// The stamp of the events that the marker of a revert takes back.
    pub fn reverted_stamp(self) -> Option<WriteStamp> {
        if let Self::Revert { stamp, .. } = self { Some(stamp) } else { None }
    }
}

/// One event of a change log, to be written into its group's table.
#[derive(Debug, Clone)]
pub struct OfflineRow {
    /// The change log of the event.
    pub stream: StreamId,
    /// The sequence number in the stream.
    pub sequence: u64,
    /// The version's stamp.
    pub stamp: WriteStamp,
    /// When the request arrived at the router, in microseconds since the Unix epoch.
    pub invoked_at_us: i64,
    /// The event time that the caller gave.
    pub event_time: EventTime,
    /// The effect on the record.
    pub operation: Operation,
    /// For an update, the stamp of the version from which it has its other values.
    pub merged_stamp: Option<WriteStamp>,
    /// Set for a patch and an update.
    pub named: Option<Box<Named>>,
    /// Whether the write was meant for the online store too.
    pub is_online: bool,
    /// When the event has had its effect on what is served, if not at `stamp`.
    pub effective_stamp: Option<WriteStamp>,
    /// The id of the write.
    pub write_id: WriteId,
    /// Who made the write, if that is known.
    pub principal: Option<Arc<str>>,
    /// The encoded row (`granary-row`).
    pub row: Bytes,
}

impl OfflineRow {
    /// The row of an event of the change log `stream`.
    ///
    /// # Errors
    /// `Invalid` if the event has no valid write.
    pub fn of_event(stream: StreamId, event: ChangeEvent) -> Result<Self, ApiError> {
        let write = event.write.ok_or_else(|| ApiError::invalid("it holds no write"))?;
        let (reverted_stamp, merged_stamp) = (write.reverted_stamp.map(WriteStamp), write.merged_stamp.map(WriteStamp));
        let restored_stamp = write.revert.map(|revert| revert.origin);
        let kind =
            WriteKind::try_from(write.kind).map_err(|_| ApiError::invalid("its kind is from a newer version"))?;
        let (features, is_update) = (ordinals_from_wire(&write.features)?, kind != WriteKind::Patch);
        let principal = str::from_utf8(&write.principal).map_err(|_| ApiError::invalid("principal is not UTF-8"))?;
        Ok(Self {
            stream,
            sequence: event.sequence,
            stamp: WriteStamp(restored_stamp.unwrap_or(event.stamp)),
            invoked_at_us: write.invoked_at_us,
            event_time: EventTime::from_parts(write.event_seconds, write.event_nanos)?,
            operation: if restored_stamp.is_some() {
                Operation::restore(kind)
            } else {
                Operation::of(kind, reverted_stamp)
            },
            merged_stamp,
            named: (!features.is_empty()).then(|| Box::new(Named { features, is_update })),
            is_online: write.online,
            effective_stamp: restored_stamp.and(Some(WriteStamp(event.stamp))),
            write_id: WriteId(u128_from_wire("write id", &write.id)?),
            principal: (!principal.is_empty()).then(|| principal.into()),
            row: write.row,
        })
    }

    pub(crate) fn corrupt(&self, reason: impl Into<String>) -> Error {
        Error::CorruptRow { stream: self.stream.to_string(), sequence: self.sequence, reason: reason.into() }
    }

    /// Opens the encoded row and checks that its schema is known.
    pub(crate) fn open(&self, group: &FeatureGroup) -> Result<RowView<'_>, Error> {
        let view = RowView::open(&self.row).map_err(|error| self.corrupt(error.to_string()))?;
        if view.schema_version() > group.schema.version {
            return Err(Error::NewerSchema { row: view.schema_version().0, known: group.schema.version.0 });
        }
        Ok(view)
    }
}

/// A record identifier by which files are sorted: texts by their bytes, numbers by value.
#[derive(Debug, Clone, Copy)]
enum SortKey<'a> {
    Text(&'a str),
    Integral(i64),
    Fractional(f64),
}

impl SortKey<'_> {
    fn compare(&self, other: &Self) -> std::cmp::Ordering {
        match (self, other) {
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::Integral(a), Self::Integral(b)) => a.cmp(b),
            (Self::Fractional(a), Self::Fractional(b)) => a.total_cmp(b),
            // All identifiers of a group have the same type.
            _ => std::cmp::Ordering::Equal,
        }
    }
}

/// Sorts `indexes` of `rows` by (record identifier, event time, write stamp).
///
/// # Errors
/// [`Error::CorruptRow`] for a row without an identifier, [`Error::NewerSchema`].
pub(crate) fn sort_rows(group: &FeatureGroup, rows: &[OfflineRow], indexes: Vec<usize>) -> Result<Vec<usize>, Error> {
    let mut keyed = Vec::with_capacity(indexes.len());
    for index in indexes {
        let row = &rows[index];
        let key = match row.open(group)?.value(group.record_identifier) {
            Some(ValueRef::String(text)) => SortKey::Text(text),
            Some(ValueRef::Integral { value, .. }) => SortKey::Integral(value),
            Some(ValueRef::Fractional { value, .. }) => SortKey::Fractional(value),
            Some(ValueRef::Packed(_)) | None => return Err(row.corrupt("it has no record identifier")),
        };
        keyed.push((key, index));
    }
    let version = |index: usize| (rows[index].event_time, rows[index].stamp, rows[index].sequence);
    keyed.sort_by(|(a, left), (b, right)| a.compare(b).then_with(|| version(*left).cmp(&version(*right))));
    Ok(keyed.into_iter().map(|(_, index)| index).collect())
}

/// Converts `rows` to a batch with the columns of [`arrow_schema`], in their order.
///
/// # Errors
/// [`Error::CorruptRow`] if a row cannot be decoded, or has a value of another type than its feature.
/// [`Error::NewerSchema`] if it was written under a schema that the group does not have.
pub fn record_batch(group: &FeatureGroup, rows: &[&OfflineRow]) -> Result<RecordBatch, Error> {
    let schema = arrow_schema(group);
    let mut features: Vec<Column> = group.schema.features().iter().map(|f| Column::new(f, rows.len())).collect();
    let mut provenance = Provenance::default();
    for chunk in rows.chunks(CHUNK_ROWS) {
        let views = chunk.iter().map(|row| row.open(group)).collect::<Result<Vec<_>, _>>()?;
        append_rows(group, chunk, &views, &mut features)?;
        chunk.iter().zip(&views).for_each(|(row, view)| provenance.append(group, row, view.ttl_seconds()));
    }
    let columns = features.into_iter().map(Column::finish).chain(provenance.finish().map(Ok));
    Ok(RecordBatch::try_new(schema, columns.collect::<Result<_, _>>()?)?)
}

fn append_rows(
    group: &FeatureGroup,
    rows: &[&OfflineRow],
    views: &[RowView<'_>],
    columns: &mut [Column],
) -> Result<(), Error> {
    let Some(layout) = views.first().map(RowView::layout) else { return Ok(()) };
    let indexes = layout.indexes.iter().filter(|(ordinal, _)| !is_dropped(group, *ordinal));
    let fitting = indexes.map(|(ordinal, index)| {
        group.schema.find_index(*ordinal).filter(|at| columns[*at].accepts(*index)).map(|at| (at, *index))
    });
    if let Some(indexes) = fitting.collect::<Option<Vec<_>>>()
        && views.iter().all(|view| view.has_layout(&layout))
    {
        return append_columns(&indexes, views, columns).map_err(|(row, column)| wrong_type(group, rows[row], column));
    }
    rows.iter().zip(views).try_for_each(|(row, view)| append_values(group, row, view, columns))
}

fn is_dropped(group: &FeatureGroup, ordinal: FeatureOrdinal) -> bool {
    usize::from(ordinal.0) < group.schema.ordinal_count() && group.schema.find_index(ordinal).is_none()
}

/// Appends rows of the same layout column by column. `indexes` has the columns with values in their order, each with an
/// index that the column accepts.
///
/// # Errors
/// The row and the column of a packed value of another type.
fn append_columns(
    indexes: &[(usize, TypedIndex)],
    views: &[RowView<'_>],
    columns: &mut [Column],
) -> Result<(), (usize, usize)> {
    let mut indexes = indexes.iter().peekable();
    for (at, column) in columns.iter_mut().enumerate() {
        match indexes.next_if(|(next, _)| *next == at) {
            Some((_, index)) => column.append_all(*index, views).map_err(|row| (row, at))?,
            None => views.iter().for_each(|_| column.append_null()),
        }
    }
    Ok(())
}

fn wrong_type(group: &FeatureGroup, row: &OfflineRow, column: usize) -> Error {
    row.corrupt(format!("the value of feature {:?} is of another type", group.schema.features()[column].name))
}

/// Appends one row value by value.
fn append_values(
    group: &FeatureGroup,
    row: &OfflineRow,
    view: &RowView<'_>,
    columns: &mut [Column],
) -> Result<(), Error> {
    let mut filled = 0;
    for (ordinal, value) in view.values().filter(|(ordinal, _)| !is_dropped(group, *ordinal)) {
        let Some(column) = group.schema.find_index(ordinal) else {
            let count = group.schema.ordinal_count();
            return Err(row.corrupt(format!("it has a feature {ordinal}, the group has {count}")));
        };
        columns[filled..column].iter_mut().for_each(Column::append_null);
        if !columns[column].append(value) {
            return Err(wrong_type(group, row, column));
        }
        filled = column + 1;
    }
    columns[filled..].iter_mut().for_each(Column::append_null);
    Ok(())
}

/// The builder of one feature's column.
enum Column {
    Text(StringBuilder),
    Integral(Int64Builder),
    Fractional(Float64Builder),
    /// Any other type, and collections.
    Packed(columns::Column),
}

impl Column {
    fn new(feature: &Feature, rows: usize) -> Self {
        match feature_type(feature) {
            DataType::Utf8 => Self::Text(StringBuilder::new()),
            DataType::Int64 => Self::Integral(Int64Builder::with_capacity(rows)),
            DataType::Float64 => Self::Fractional(Float64Builder::with_capacity(rows)),
            _ => Self::Packed(columns::Column::new(feature, rows)),
        }
    }

    /// Whether the values of the column have such an index.
    fn accepts(&self, index: TypedIndex) -> bool {
        matches!(
            (self, index),
            (Self::Text(_), TypedIndex::String(_))
                | (Self::Integral(_), TypedIndex::Integral(_))
                | (Self::Fractional(_), TypedIndex::Fractional(_))
                | (Self::Packed(_), TypedIndex::Packed(_))
        )
    }

    /// Appends the value with this index from each of `views`. The column must [accept](Self::accepts) it.
    ///
    /// # Errors
    /// The first of `views` whose packed value has another type.
    fn append_all(&mut self, index: TypedIndex, views: &[RowView<'_>]) -> Result<(), usize> {
        match (self, index) {
            (Self::Text(column), TypedIndex::String(index)) => {
                views.iter().for_each(|view| column.append_option(view.string(index)));
            }
            (Self::Integral(column), TypedIndex::Integral(index)) => {
                views.iter().for_each(|view| column.append_option(view.integer(index)));
            }
            (Self::Fractional(column), TypedIndex::Fractional(index)) => {
                views.iter().for_each(|view| column.append_option(view.fraction(index)));
            }
            (Self::Packed(column), TypedIndex::Packed(index)) => {
                let is_refused =
                    |view: &RowView<'_>| !view.packed(index).is_some_and(|it| column.push(ValueRef::Packed(it)));
                return views.iter().position(is_refused).map_or(Ok(()), Err);
            }
            _ => unreachable!("the column does not accept such an index"),
        }
        Ok(())
    }

    /// Appends a value. Returns `false` if it does not have the column's type.
    fn append(&mut self, value: ValueRef<'_>) -> bool {
        match (self, value) {
            (Self::Text(column), ValueRef::String(text)) => column.append_value(text),
            (Self::Integral(column), ValueRef::Integral { value, .. }) => column.append_value(value),
            (Self::Fractional(column), ValueRef::Fractional { value, .. }) => column.append_value(value),
            (Self::Packed(column), value) => return column.push(value),
            _ => return false,
        }
        true
    }

    fn append_null(&mut self) {
        match self {
            Self::Text(column) => column.append_null(),
            Self::Integral(column) => column.append_null(),
            Self::Fractional(column) => column.append_null(),
            Self::Packed(column) => column.push_none(),
        }
    }

    fn finish(self) -> Result<ArrayRef, ArrowError> {
        Ok(match self {
            Self::Text(mut column) => Arc::new(column.finish()),
            Self::Integral(mut column) => Arc::new(column.finish()),
            Self::Fractional(mut column) => Arc::new(column.finish()),
            Self::Packed(column) => to_array(column)?,
        })
    }
}

/// The builders of the columns that every table has.
#[derive(Default)]
struct Provenance {
    write_time: TimestampMicrosecondBuilder,
    is_deleted: BooleanBuilder,
    event_time: TimestampMicrosecondBuilder,
    event_nanos: Int32Builder,
    stamp: Int64Builder,
    operation: StringBuilder,
    write_id: StringBuilder,
    stream: StringBuilder,
    sequence: Int64Builder,
    principal: StringBuilder,
    expires_at: TimestampMicrosecondBuilder,
    reverted_stamp: Int64Builder,
    merged_stamp: Int64Builder,
    is_online: BooleanBuilder,
    effective_stamp: Int64Builder,
    features: StringBuilder,
    /// The streams as text. There are few of them.
    streams: HashMap<StreamId, String>,
}

impl Provenance {
    fn append(&mut self, group: &FeatureGroup, row: &OfflineRow, ttl_seconds: Option<u64>) {
        let below_micros = row.event_time.subsec_nanos() % 1_000;
        self.write_time.append_value(row.stamp.micros());
        self.is_deleted.append_value(row.operation.is_deleted());
        self.event_time.append_value(row.event_time.micros());
        self.event_nanos.append_value(i32::try_from(below_micros).expect("below 1000"));
        // Stamps are nanoseconds since 1970: they fit until the year 2262.
        self.stamp.append_value(i64::try_from(row.stamp.0).unwrap_or(i64::MAX));
        self.operation.append_value(row.operation.as_str());
        write!(self.write_id, "{:032x}", row.write_id.0).expect("a column in memory takes any text");
        self.write_id.append_value("");
        self.stream.append_value(self.streams.entry(row.stream).or_insert_with(|| row.stream.to_string()));
        self.sequence.append_value(i64::try_from(row.sequence).expect("a stream never has 2^63 events"));
        self.principal.append_option(row.principal.as_deref());
        self.expires_at.append_option(ttl_seconds.map(|seconds| expires_at(row.event_time, seconds).micros()));
        self.reverted_stamp.append_option(row.operation.reverted_stamp().map(|stamp| stamp.0.cast_signed()));
        self.merged_stamp.append_option(row.merged_stamp.map(|stamp| stamp.0.cast_signed()));
        self.is_online.append_value(row.is_online);
        self.effective_stamp.append_option(row.effective_stamp.map(|stamp| stamp.0.cast_signed()));
        self.features.append_option(row.named.as_ref().map(|named| named.text(group)));
    }

    fn finish(mut self) -> [ArrayRef; 17] {
        let timestamps = |column: TimestampMicrosecondBuilder| column.with_timezone("UTC").finish();
        let write_time: ArrayRef = Arc::new(timestamps(self.write_time));
        [
            Arc::clone(&write_time),
            write_time,
            Arc::new(self.is_deleted.finish()),
            Arc::new(timestamps(self.event_time)),
            Arc::new(self.event_nanos.finish()),
            Arc::new(self.stamp.finish()),
            Arc::new(self.operation.finish()),
            Arc::new(self.write_id.finish()),
            Arc::new(self.stream.finish()),
            Arc::new(self.sequence.finish()),
            Arc::new(self.principal.finish()),
            Arc::new(timestamps(self.expires_at)),
            Arc::new(self.reverted_stamp.finish()),
            Arc::new(self.merged_stamp.finish()),
            Arc::new(self.is_online.finish()),
            Arc::new(self.effective_stamp.finish()),
            Arc::new(self.features.finish()),
        ]
    }
}
