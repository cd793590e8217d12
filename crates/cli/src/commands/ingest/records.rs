//! Converts the rows of a file, whose columns have the names of features, to records by column.

use std::sync::{Arc, Once};
use std::vec::IntoIter;

use arrow::array::RecordBatch;
use granary_client::{Records, Write};
use granary_ingest::columns::{FeatureValues, features_of, missing_features, values_of};
use granary_ingest::{
    CsvOptions, Format, InputFile, LocalZone, OpenFile, PartitionValues, RowReader, without_later_literals,
};
use granary_types::record::RawValue;
use granary_types::{Error, EventTime, Feature, FeatureGroup, FeatureType, FeatureValue};

use super::columns::column_of;
use super::reader::{Position, Rows};
use crate::commands::files::missing_features_warning;
use crate::progress::Progress;

/// The most rows, and bytes of values, that are sent together. A longer row is sent alone.
const ROWS_MAX: usize = 512;
const BYTES_MAX: usize = 1 << 20;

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
    /// Returns the rows of the file with this index.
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
            self.values_of(&columns)?;
            let missing = missing_features(&self.group, |name| columns.column_by_name(name).is_some());
            if let Some(warning) = missing_features_warning(&missing.map(|it| it.name.as_str()).collect::<Vec<_>>()) {
                self.warning.call_once(|| Progress::new().print(&warning));
            }
        }
        let last = Position { file: index, unit: if format.is_text() { "line" } else { "row" }, number: 0 };
        let (waiting, lines) = (Vec::new(), Vec::new().into_iter());
        Ok(Box::new(FileRecords { reader: self.clone(), batches, partition, waiting, lines, last }))
    }

    fn values_of(&self, batch: &RecordBatch) -> Result<Vec<FeatureValues<'_>>, Error> {
        let columns = values_of(&self.group, batch, self.zone)?;
        for (feature, values) in &columns {
            values.iter().flatten().try_for_each(|value| check_integer_elements(feature, value))?;
        }
        let event_times = columns.iter().filter(|(feature, _)| feature.ordinal == self.group.event_time);
        let seconds = |time: &RawValue| EventTime::parse_seconds(&time.clone().into_texts().concat()).ok();
        EventTime::check_not_months(event_times.flat_map(|(_, times)| times).flatten().map_while(seconds))?;
        Ok(columns)
    }

    /// `None` if the rows cannot be sent together.
    fn to_records(&self, batch: &RecordBatch) -> Result<Option<Records>, Error> {
        let mut values = self.values_of(batch)?;
        values.retain(|(_, values)| values.iter().any(Option::is_some));
        // The router counts the rows by their first column, and refuses those without an identifier.
        if values.is_empty() {
            values.push((self.group.record_identifier_feature(), vec![None; batch.num_rows()]));
        }
        let columns: Option<Vec<_>> = values.iter().map(|(feature, values)| column_of(&feature.name, values)).collect();
        let bytes = columns.iter().flatten().map(|column| column.values.byte_len()).sum::<usize>();
        if batch.num_rows() > 1 && (columns.is_none() || bytes > BYTES_MAX) {
            return Ok(None);
        }
        Ok(Some(Records::new(self.group.name.as_str(), columns.expect("a single value is of one kind"))))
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

struct FileRecords {
    reader: RecordReader,
    batches: RowReader,
    partition: PartitionValues,
    /// Parts of a batch that are not converted yet, the next part last.
    waiting: Vec<RecordBatch>,
    /// The lines of the batch's remaining rows, if the file has lines.
    lines: IntoIter<u64>,
    /// Of the last row that was returned.
    last: Position,
}

impl Iterator for FileRecords {
    type Item = Result<(Vec<Position>, Write), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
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
            let rows = batch.num_rows();
            let records = match rows {
                0 => continue,
                1..=ROWS_MAX => self.reader.to_records(&self.without_traces_of_other_lines(&batch)),
                _ => Ok(None),
            };
            match records {
                Ok(Some(records)) => {
                    return Some(Ok(((0..rows).map(|_| self.next_position()).collect(), records.into())));
                }
                Err(error) if rows == 1 => {
                    let Position { unit, number, .. } = self.next_position();
                    return Some(Err(Error::invalid(format!("{unit} {number}: {}", error.message))));
                }
                // Either one row is invalid, or the rows do not fit together. Smaller batches find the row.
                _ => self.waiting.extend([batch.slice(rows / 2, rows - rows / 2), batch.slice(0, rows / 2)]),
            }
        }
    }
}

impl FileRecords {
    fn next_position(&mut self) -> Position {
        self.last.number = self.lines.next().unwrap_or(self.last.number + 1);
        self.last
    }

    /// A name or a wrong literal in one JSON line belongs to a column of its whole batch. It must not be blamed on the lines before.
    fn without_traces_of_other_lines(&self, batch: &RecordBatch) -> RecordBatch {
        let last_line = self.lines.as_slice().get(batch.num_rows() - 1);
        let batch = &without_later_literals(batch, last_line.copied().unwrap_or(u64::MAX));
        let is_needed = |index: &usize| {
            let is_feature = self.reader.group.schema.by_name(batch.schema_ref().field(*index).name()).is_some();
            is_feature || batch.column(*index).null_count() < batch.num_rows()
        };
        batch.project(&(0..batch.num_columns()).filter(is_needed).collect::<Vec<_>>()).expect("the columns exist")
    }
}
