//! Converts batches of a source's table to the events of a view. Batches are independent, so this runs in parallel.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{Int32Type, TimestampMicrosecondType};
use granary_ingest::columns::scalar_at;
use granary_offline_store::STREAM;
use granary_types::computed::WindowView;
use granary_types::{EventTime, Scalar, ShardId};
use granary_views::{EventColumns as ViewColumns, TableEvent};
use granary_windows::{Event, EventOrder, Layout, nanos_of_parts};

use crate::error::Error;
use crate::expressions::SqlProgram;
use crate::joins;
use crate::joins::event::{EventColumns, Operation, Source, event_time};
use crate::joins::provenance::{EFFECTIVE_STAMP, EVENT_NANOS, EVENT_TIME, SEQUENCE};
use crate::repeats::record_hashes;

/// The shard of each change log. Without any, events have no positions.
pub(in crate::joins) type Streams = HashMap<String, ShardId, ahash::RandomState>;

/// A view with its planned expressions.
pub(in crate::joins) struct Decoder {
    /// The name of the source's record identifier.
    pub(super) identifier: String,
    pub(super) view: WindowView,
    pub(super) layout: Layout,
    pub(super) program: SqlProgram,
    pub(super) streams: Streams,
}

/// Says of which event a row of a batch is a version.
#[derive(Debug, Clone, Copy)]
pub(super) struct RowKey {
    pub(super) row: usize,
    pub(super) time: i64,
    /// The hash of the record identifier.
    pub(super) record: u64,
}

/// The puts and the deletes of a batch.
pub(super) struct EventBatch {
    rows: Vec<EventRow>,
    /// The entities and the values of all rows, concatenated.
    entities: String,
    values: Vec<u8>,
    identifiers: ArrayRef,
    /// The number of errors of expressions.
    pub(super) errors: u64,
}

pub(super) struct EventRow {
    pub(super) order: EventOrder,
    /// The first cut-off that knows of the row, if the scan has read the effective stamps.
    pub(super) known_from: i64,
    position: Option<(ShardId, u64)>,
    row: usize,
    entity_end: usize,
    values_end: usize,
}

impl Decoder {
    /// The keys of the rows whose event times can be in a window.
    pub(super) fn keys(&self, batch: &RecordBatch) -> Result<Vec<RowKey>, Error> {
        let micros = column(batch, EVENT_TIME).as_primitive::<TimestampMicrosecondType>();
        let nanos = column(batch, EVENT_NANOS).as_primitive::<Int32Type>();
        if micros.null_count() + nanos.null_count() > 0 {
            return Err(joins::Error::Damaged { reason: "an imported row has no valid event time".to_owned() }.into());
        }
        let mut keys = Vec::with_capacity(micros.len());
        for (row, record) in record_hashes(column(batch, &self.identifier)).into_iter().enumerate() {
            match (nanos_of_parts(micros.value(row), nanos.value(row)), record) {
                (Some(time), Some(record)) => keys.push(RowKey { row, time, record }),
                // A damaged time is an error.
                _ => _ = event_time(micros.value(row), nanos.value(row))?,
            }
        }
        Ok(keys)
    }

    /// Evaluates the view's expressions for the rows with these keys.
    pub(super) fn events(&self, batch: RecordBatch, keys: Vec<RowKey>) -> Result<EventBatch, Error> {
        let inputs: Vec<_> = self.program.variables.iter().map(|it| Arc::clone(column(&batch, &it.name))).collect();
        let evaluated = self.program.evaluate_arrays(&inputs, batch.num_rows())?;
        let (computed, position) = (ViewColumns::new(&self.view, &self.layout, &evaluated), self.positions(&batch));
        let events = EventColumns::of(&batch, batch.column_by_name(EFFECTIVE_STAMP).is_some())?;
        let (mut rows, mut entities, mut values) = (Vec::with_capacity(keys.len()), String::new(), Vec::new());
        for RowKey { row, time, record } in keys {
            let stored = events.event(row)?;
            if stored.operation == Operation::Marker || stored.source == Source::Restore {
                continue;
            }
            if stored.operation == Operation::Put && computed.append_entity(row, &mut entities) {
                computed.append_values(row, &mut values);
            }
            rows.push(EventRow {
                order: EventOrder { time, stamp: stored.version.stamp.0, record },
                known_from: events.arrival(row, &stored)?.0.cast_signed(),
                position: position(row),
                row,
                entity_end: entities.len(),
                values_end: values.len(),
            });
        }
        let identifiers = Arc::clone(column(&batch, &self.identifier));
        Ok(EventBatch { rows, entities, values, identifiers, errors: evaluated.errors })
    }

    /// Finds the place of a row in its change log.
    pub(in crate::joins) fn positions<'a>(
        &'a self,
        batch: &'a RecordBatch,
    ) -> impl Fn(usize) -> Option<(ShardId, u64)> + 'a {
        let (streams, sequences) = (batch.column_by_name(STREAM), column(batch, SEQUENCE));
        move |row| {
            let Scalar::String(stream) = scalar_at(streams?, row)? else { return None };
            Some((*self.streams.get(stream)?, number_at(sequences, row)?))
        }
    }
}

impl EventBatch {
    /// Each row with its event. A delete and a row without an entity have no event.
    pub(super) fn rows(&self) -> impl Iterator<Item = (&EventRow, Option<TableEvent<'_>>)> {
        let (mut entity_start, mut values_start) = (0, 0);
        self.rows.iter().map(move |row| {
            let entity = &self.entities[entity_start..row.entity_end];
            let event = Event { order: row.order, values: &self.values[values_start..row.values_end] };
            (entity_start, values_start) = (row.entity_end, row.values_end);
            (row, (!entity.is_empty()).then_some(TableEvent { entity, event, position: row.position }))
        })
    }

    /// The error for a row that differs from another row of its event with the same stamp.
    pub(super) fn tie(&self, row: &EventRow) -> Error {
        let identifier = scalar_at(&self.identifiers, row.row).map(Scalar::text).unwrap_or_default();
        let event_time = EventTime::from_nanos(row.order.time.into()).expect("i64 nanoseconds end in 2262");
        joins::Error::Undecidable(granary_offline_store::Error::RowsTied { identifier, event_time }).into()
    }
}

pub(super) fn column<'a>(batch: &'a RecordBatch, name: &str) -> &'a ArrayRef {
    batch.column_by_name(name).expect("the scan has selected the column")
}

pub(super) fn number_at(numbers: &dyn Array, row: usize) -> Option<u64> {
    if let Scalar::Integral(number) = scalar_at(numbers, row)? { Some(number.cast_unsigned()) } else { None }
}
