//! Converts the rows of a file, whose columns have the names of features, to puts.

use std::sync::{Arc, Once};
use std::vec::IntoIter;

use arrow::array::RecordBatch;
use granary_client::{Put, Write};
use granary_ingest::columns::{features_of, missing_features, values_of};
use granary_ingest::{CsvOptions, Format, InputFile, LocalZone, OpenFile, PartitionValues, RowReader};
use granary_types::record::RawValue;
use granary_types::{Error, EventTime, Feature, FeatureGroup, FeatureType, FeatureValue};

use super::reader::{Position, Rows};
use crate::commands::files::missing_features_warning;
use crate::progress::Progress;

/// Reads files as records of one feature group.
#[derive(Clone)]
pub(super) struct RecordReader {
    pub(super) group: Arc<FeatureGroup>,
    pub(super) csv: CsvOptions,
    pub(super) zone: LocalZone,
    /// Only the first file that lacks features gets a warning.
    pub(super) warning: Arc<Once>,
}

impl RecordReader {
    /// Returns a put for each row of the file with this index.
    ///
    /// # Errors
    /// `Invalid` if the file is damaged, or its columns do not match the group.
    pub(super) fn rows(&self, file: &InputFile, opened: OpenFile, index: usize) -> Result<Rows, Error> {
        let partition = PartitionValues::of_features(&file.path, &file.directory, &self.group)?;
        let (format, mut batches) = (opened.format, opened.rows(&self.csv)?);
        if format != Format::JsonLines
            && let Some(first) = batches.next()
        {
            let columns = partition.add_to(&first?.batch);
            features_of(
                &self.group,
                &columns.schema_ref().fields().iter().map(|it| it.name().as_str()).collect::<Vec<_>>(),
            )?;
            self.to_puts(&columns)?;
            let missing = missing_features(&self.group, |name| columns.column_by_name(name).is_some());
            if let Some(warning) = missing_features_warning(&missing.map(|it| it.name.as_str()).collect::<Vec<_>>()) {
                self.warning.call_once(|| Progress::new().print(&warning));
            }
        }
        let last = Position { file: index, unit: if format.is_text() { "line" } else { "row" }, number: 0 };
        let (lines, writes) = (Vec::new().into_iter(), Vec::new().into_iter());
        Ok(Box::new(Records { reader: self.clone(), batches, partition, waiting: Vec::new(), writes, lines, last }))
    }

    fn to_puts(&self, batch: &RecordBatch) -> Result<Vec<Write>, Error> {
        let mut columns = values_of(&self.group, batch, self.zone)?;
        for (feature, values) in &columns {
            values.iter().flatten().try_for_each(|value| check_integer_elements(feature, value))?;
        }
        let event_times = columns.iter().filter(|(feature, _)| feature.ordinal == self.group.event_time);
        let seconds = |time: &RawValue| EventTime::parse_seconds(&time.clone().into_texts().concat()).ok();
        EventTime::check_not_months(event_times.flat_map(|(_, times)| times).flatten().map_while(seconds))?;
        let puts = (0..batch.num_rows()).map(|row| {
            let values = columns.iter_mut().filter_map(|(feature, values)| Some((&feature.name, values[row].take()?)));
            values.fold(Put::new(self.group.name.as_str()), |put, (name, value)| put.value(name.as_str(), value)).into()
        });
        Ok(puts.collect())
    }
}

/// A put has a collection of integers as texts, and the store would round a text for a feature of floats.
fn check_integer_elements(feature: &Feature, value: &RawValue) -> Result<(), Error> {
    let has_integers = matches!(value, RawValue::Packed(packed) if packed.view().kind() == FeatureType::Integral);
    if has_integers && matches!(feature.kind, FeatureType::Fractional | FeatureType::Float32) {
        FeatureValue::of(feature, value.clone())?;
    }
    Ok(())
}

struct Records {
    reader: RecordReader,
    batches: RowReader,
    partition: PartitionValues,
    /// Parts of a batch that are not converted yet, the next part last.
    waiting: Vec<RecordBatch>,
    writes: IntoIter<Write>,
    /// The lines of the batch's remaining rows, if the file has lines.
    lines: IntoIter<u64>,
    /// Of the last row that was returned.
    last: Position,
}

impl Iterator for Records {
    type Item = Result<(Position, Write), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(write) = self.writes.next() {
                return Some(Ok((self.next_position(), write)));
            }
            let batch = match self.waiting.pop() {
                Some(batch) => batch,
                None => match self.batches.next()? {
                    Ok(rows) => {
                        self.lines = rows.lines.into_iter();
                        self.partition.add_to(&rows.batch)
                    }
                    Err(error) => return Some(Err(error)),
                },
            };
            if let Err(error) = self.convert(&batch) {
                let Position { unit, number, .. } = self.next_position();
                return Some(Err(Error::invalid(format!("{unit} {number}: {}", error.message))));
            }
        }
    }
}

impl Records {
    fn next_position(&mut self) -> Position {
        self.last.number = self.lines.next().unwrap_or(self.last.number + 1);
        self.last
    }

    /// Converts rows to `writes`, or splits them. Fails only for a single row.
    fn convert(&mut self, batch: &RecordBatch) -> Result<(), Error> {
        match self.reader.to_puts(&self.without_empty_unknown_columns(batch)) {
            Ok(writes) => self.writes = writes.into_iter(),
            Err(error) if batch.num_rows() <= 1 => return Err(error),
            // Either one row is invalid, or the rows are too long together. Smaller batches find the row.
            Err(_) => {
                let half = batch.num_rows() / 2;
                self.waiting.push(batch.slice(half, batch.num_rows() - half));
                self.waiting.push(batch.slice(0, half));
            }
        }
        Ok(())
    }

    /// A name in one JSON line is a column of its whole batch. It must not be blamed on the lines before.
    fn without_empty_unknown_columns(&self, batch: &RecordBatch) -> RecordBatch {
        let is_needed = |index: &usize| {
            let is_feature = self.reader.group.schema.by_name(batch.schema_ref().field(*index).name()).is_some();
            is_feature || batch.column(*index).null_count() < batch.num_rows()
        };
        batch.project(&(0..batch.num_columns()).filter(is_needed).collect::<Vec<_>>()).expect("the columns exist")
    }
}
