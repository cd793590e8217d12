//! Converts the answer of a read to the rows of its serving log: one row for each entity.

use std::sync::Arc;

use granary_row::Cells;
use granary_row::columns::{Column, Validity};
use granary_types::identifier::canonical_key;
use granary_types::record::RawValue;
use granary_types::serving_log::{
    CONSISTENCY, CUT_OFF, LOG_ID, LoggedSelection, SERVED_AT, SERVICE_VERSION, ServingLog,
};
use granary_types::{Error, EventTime, Feature, FeatureGroup, FeatureOrdinal, FeatureValue, RecordIdentifier, Scalar};

use super::LoggedRead;
use crate::write::encoded_record::{EncodedRecord, TypedValue};

/// About what a column or a row takes in memory, in addition to its values.
const OVERHEAD_BYTES: usize = 160;

/// A copy of what a read has returned.
pub(crate) struct Answer {
    pub(crate) read: LoggedRead,
    pub(crate) principal: Option<Arc<str>>,
    pub(crate) cut_off_us: i64,
    /// One for each selection.
    pub(crate) parts: Vec<ReadPart>,
    pub(crate) request_inputs: Vec<Column>,
    pub(crate) computed_features: Vec<Column>,
}

/// What one selection has read. The lists have one element for each key.
pub(crate) struct ReadPart {
    pub(crate) group: Arc<FeatureGroup>,
    pub(crate) keys: Vec<String>,
    /// `None` for a record that could not be read.
    pub(crate) statuses: Vec<Option<&'static str>>,
    pub(crate) event_times: Vec<Option<EventTime>>,
    pub(crate) columns: Vec<Column>,
}

/// Gives random access to the rows of an answer.
pub(super) struct RowEncoder {
    /// Without its columns.
    answer: Answer,
    id: u64,
    /// Each with its feature in the log.
    columns: Vec<(FeatureOrdinal, Validity, Cells)>,
}

type Values<'a> = Vec<(FeatureOrdinal, TypedValue<'a>)>;

impl Answer {
    pub(super) fn row_count(&self) -> usize {
        self.parts.iter().map(|part| part.keys.len()).max().unwrap_or(0)
    }

    /// An estimate for the answer and its encoded rows together.
    pub(super) fn memory_bytes(&self) -> usize {
        let rows = self.row_count();
        let columns =
            self.parts.iter().flat_map(|it| &it.columns).chain(&self.request_inputs).chain(&self.computed_features);
        let of_column = |it: &Column| OVERHEAD_BYTES + 2 * it.values.byte_len() * rows / it.values.len().max(1);
        let of_keys = |it: &ReadPart| 3 * it.keys.iter().map(String::len).sum::<usize>() * rows / it.keys.len().max(1);
        columns.map(of_column).chain(self.parts.iter().map(of_keys)).sum::<usize>()
            + OVERHEAD_BYTES * rows * (2 + self.parts.len())
    }

    /// `id` is the random part of the rows' ids.
    pub(super) fn into_encoder(mut self, id: u64) -> RowEncoder {
        let (layout, mut columns) = (layout_of(&self.read.log), Vec::new());
        for (part, logged) in self.parts.iter_mut().zip(&layout.selections) {
            for (index, column) in part.columns.drain(..).enumerate() {
                // Mostly the model gets the features in the order of the selection.
                let is_it = |(of_group, _): &&(FeatureOrdinal, FeatureOrdinal)| *of_group == column.feature;
                let found = logged.features.get(index).filter(is_it).or_else(|| logged.features.iter().find(is_it));
                if let Some((_, of_log)) = found {
                    columns.push((*of_log, column));
                }
            }
        }
        columns.extend(layout.request_inputs.iter().copied().zip(self.request_inputs.drain(..)));
        columns.extend(layout.computed_features.iter().copied().zip(self.computed_features.drain(..)));
        let with_cells = |(feature, Column { present, values, .. }): (FeatureOrdinal, Column)| {
            (feature, present, Cells::new(values).expect("the router has built the column"))
        };
        RowEncoder { columns: columns.into_iter().map(with_cells).collect(), answer: self, id }
    }
}

impl RowEncoder {
    pub(super) fn log(&self) -> &FeatureGroup {
        &self.answer.read.log
    }

    pub(super) fn principal(&self) -> Option<Arc<str>> {
        self.answer.principal.clone()
    }

    /// The indexes of the rows that the model has got: without the entities that could not be read.
    pub(super) fn rows_of_answer(&self) -> Vec<usize> {
        let is_read =
            |part: &ReadPart, row| entity_of(row, part.keys.len()).is_none_or(|it| part.statuses[it].is_some());
        (0..self.answer.row_count()).filter(|row| self.answer.parts.iter().all(|part| is_read(part, *row))).collect()
    }

    /// # Errors
    /// `Invalid` for a row that is too long for a record, or that lacks the request input which identifies it.
    pub(super) fn row(&self, row: usize) -> Result<EncodedRecord, Error> {
        let (Answer { read, cut_off_us, parts, .. }, layout) = (&self.answer, layout_of(self.log()));
        let id = format!("{:016x}-{row}", self.id);
        let mut values = vec![
            (LOG_ID, TypedValue::Text(&id)),
            self.typed(SERVED_AT, Scalar::Timestamp(read.began_at_us).into())?,
            self.typed(CUT_OFF, Scalar::Timestamp(*cut_off_us).into())?,
            (SERVICE_VERSION, TypedValue::Integral(layout.version.into())),
            (CONSISTENCY, TypedValue::Text(read.consistency)),
        ];
        for (feature, present, cells) in &self.columns {
            if let Some(entity) = entity_of(row, present.len()).filter(|entity| present.get(*entity)) {
                values.push(self.typed(*feature, cells.get(entity))?);
            }
        }
        for (part, logged) in parts.iter().zip(&layout.selections) {
            if let Some(entity) = entity_of(row, part.keys.len()) {
                self.add_record(&mut values, (part, logged), entity)?;
            }
        }
        values.sort_by_key(|(feature, _)| *feature);
        // Selections share keys.
        values.dedup_by_key(|(feature, _)| *feature);
        EncodedRecord::from_typed(self.log(), values, None)
    }

    fn add_record(
        &self,
        values: &mut Values<'_>,
        (part, logged): (&ReadPart, &LoggedSelection),
        entity: usize,
    ) -> Result<(), Error> {
        values.extend(part.statuses[entity].map(|status| (logged.status(), TypedValue::Text(status))));
        if let Some(time) = part.event_times[entity].filter(|_| part.group.view.is_none()) {
            values.push(self.typed(logged.event_time(), Scalar::Timestamp(time.micros()).into())?);
        }
        let Some(identifier) = identifier_of(&part.group, &part.keys[entity]) else { return Ok(()) };
        let mut keys: Vec<_> = part.group.key_part_values(&identifier)?.into_iter().map(|(_, value)| value).collect();
        if keys.is_empty() {
            keys.push(FeatureValue::parse(part.group.record_identifier_feature(), identifier.text())?);
        }
        keys.push(FeatureValue::parse(self.feature(logged.record), identifier.text())?);
        let features = logged.keys.iter().chain([&logged.record]);
        values.extend(features.zip(keys).map(|(feature, value)| (*feature, TypedValue::Converted(Box::new(value)))));
        Ok(())
    }

    fn typed<'a>(
        &self,
        feature: FeatureOrdinal,
        raw: RawValue<&'a str>,
    ) -> Result<(FeatureOrdinal, TypedValue<'a>), Error> {
        Ok((feature, TypedValue::of(self.log(), self.feature(feature), raw)?))
    }

    fn feature(&self, ordinal: FeatureOrdinal) -> &Feature {
        &self.log().schema.features()[usize::from(ordinal.0)]
    }
}

/// The record that a read of this key looks for; `None` if no record can have the key.
fn identifier_of(group: &FeatureGroup, key: &str) -> Option<RecordIdentifier> {
    let canonical = match group.key_parts.is_empty() {
        true => canonical_key(group.record_identifier_feature().kind, key)?.into_owned(),
        false => group.canonical_composite_key(key).ok()?,
    };
    group.parse_identifier(canonical).ok()
}

fn layout_of(log: &FeatureGroup) -> &ServingLog {
    log.serving_log.as_deref().expect("the catalog lets a service log only to a serving log")
}

/// The index of a row's entity in a list of keys with this length. A single key stands for all rows.
fn entity_of(row: usize, length: usize) -> Option<usize> {
    if length == 1 { Some(0) } else { (row < length).then_some(row) }
}
