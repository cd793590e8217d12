//! Reads Parquet files whose columns have the names of features.

use std::fs::File;
use std::io::{self, Seek};
use std::path::Path;
use std::vec::IntoIter;

use anyhow::Context as _;
use arrow::array::RecordBatch;
use granary_client::{Put, Write};
use granary_types::{Error, FeatureGroup};
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder};

use super::columns::{features_of, values_of};
use super::reader::{Row, RowError, Rows};
use super::source::{BytesRead, Source};

/// The number of rows that are converted at a time.
const BATCH_ROWS: usize = 1_024;

/// Returns a put for each row.
///
/// # Errors
/// `Invalid` if the file is damaged, or its columns do not match the group.
pub(super) fn rows(source: Source, file: &Path, group: FeatureGroup) -> anyhow::Result<Rows> {
    let invalid = |error: &dyn std::fmt::Display| Error::invalid(format!("{}: {error}", file.display()));
    let opened =
        if source.is_plain_file { File::open(file)? } else { copy_to_file(source.input).map_err(|e| invalid(&e))? };
    let reader = ParquetRecordBatchReaderBuilder::try_new(opened)
        .map_err(|error| invalid(&format!("is not a complete Parquet file: {error}")))?;
    let total_rows = u64::try_from(reader.metadata().file_metadata().num_rows()).unwrap_or(0);
    let columns: Vec<&str> = reader.schema().fields().iter().map(|field| field.name().as_str()).collect();
    features_of(&group, &columns)?;
    // Checks the types before anything is sent.
    to_puts(&group, &RecordBatch::new_empty(reader.schema().clone()))?;
    Ok(Box::new(Records {
        reader: reader.with_batch_size(BATCH_ROWS).build().map_err(|error| invalid(&error))?,
        group,
        batches: Vec::new(),
        writes: Vec::new().into_iter(),
        rows: 0,
        total_rows,
        bytes: source.length.unwrap_or(0),
        bytes_read: source.bytes_read,
    }))
}

/// Copies a stream to a temporary file, because the metadata of Parquet is at the end.
fn copy_to_file(mut input: impl io::Read) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    io::copy(&mut input, &mut file)?;
    file.rewind()?;
    Ok(file)
}

struct Records {
    reader: ParquetRecordBatchReader,
    group: FeatureGroup,
    /// Batches that are not converted yet, the next one last.
    batches: Vec<RecordBatch>,
    writes: IntoIter<Write>,
    /// The number of rows that were returned.
    rows: u64,
    total_rows: u64,
    /// The size of the file.
    bytes: u64,
    bytes_read: BytesRead,
}

impl Iterator for Records {
    type Item = Result<Row, RowError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(write) = self.writes.next() {
                self.rows += 1;
                return Some(Ok((self.rows, write)));
            }
            match self.read_more() {
                Ok(true) => {}
                Ok(false) => return None,
                Err(reason) => return Some(Err(RowError { number: self.rows + 1, reason })),
            }
        }
    }
}

impl Records {
    /// Converts the next rows. Returns `false` at the end of the file.
    fn read_more(&mut self) -> anyhow::Result<bool> {
        let share = u128::from(self.bytes) * u128::from(self.rows) / u128::from(self.total_rows.max(1));
        self.bytes_read.set(u64::try_from(share).unwrap_or(u64::MAX));
        let batch = match self.batches.pop() {
            Some(batch) => batch,
            None => match self.reader.next() {
                Some(batch) => batch.context("the file is damaged")?,
                None => return Ok(false),
            },
        };
        match to_puts(&self.group, &batch) {
            Ok(writes) => self.writes = writes.into_iter(),
            Err(error) if batch.num_rows() <= 1 => return Err(error.into()),
            // Either one row is invalid, or the rows are too long together. Smaller batches find the row.
            Err(_) => {
                let half = batch.num_rows() / 2;
                self.batches.push(batch.slice(half, batch.num_rows() - half));
                self.batches.push(batch.slice(0, half));
            }
        }
        Ok(true)
    }
}

/// Converts each row to a put. A null means that the feature has no value.
fn to_puts(group: &FeatureGroup, batch: &RecordBatch) -> Result<Vec<Write>, Error> {
    let mut columns = values_of(group, batch)?;
    let puts = (0..batch.num_rows()).map(|row| {
        let values = columns.iter_mut().filter_map(|(feature, values)| Some((&feature.name, values[row].take()?)));
        values.fold(Put::new(group.name.as_str()), |put, (name, value)| put.value(name.as_str(), value)).into()
    });
    Ok(puts.collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{
        ArrayRef, DictionaryArray, Float64Array, Int32Array, ListArray, StringArray, TimestampMicrosecondArray,
        TimestampMillisecondArray,
    };
    use arrow::datatypes::Int32Type;
    use granary_proto::v1::FeatureType;
    use parquet::arrow::ArrowWriter;

    use super::super::columns::tests::group;
    use super::*;

    /// The rows that can be read, and why reading ended.
    fn read(columns: Vec<(&str, ArrayRef)>, event_time: FeatureType) -> anyhow::Result<(Vec<Row>, Option<RowError>)> {
        let batch = RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, all)| (name, all, true)))?;
        let mut file = tempfile::NamedTempFile::new()?;
        let mut writer = ArrowWriter::try_new(&mut file, batch.schema(), None)?;
        writer.write(&batch)?;
        writer.close()?;
        let rows = rows(Source::open(file.path(), None)?, file.path(), group(event_time))?;
        let (mut read, mut end) = (Vec::new(), None);
        for row in rows {
            match row {
                Ok(row) => read.push(row),
                Err(unreadable) => {
                    end = Some(unreadable);
                    break;
                }
            }
        }
        Ok((read, end))
    }

    fn ids(count: usize) -> ArrayRef {
        Arc::new((0..count).map(|id| Some(id.to_string())).collect::<StringArray>())
    }

    #[test]
    fn each_row_is_a_put() {
        let times = TimestampMicrosecondArray::from(vec![1_706_689_800_000_000, 1_706_689_800_250_000]);
        let tags = ListArray::from_iter_primitive::<Int32Type, _, _>(vec![Some(vec![Some(1), Some(2)]), None]);
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("at", Arc::new(times.with_timezone("Europe/Berlin"))),
            ("id", Arc::new(DictionaryArray::<Int32Type>::from_iter(["a", "b"]))),
            ("x", Arc::new(Float64Array::from(vec![None, Some(0.5)]))),
            // What pandas makes of integers where one is missing.
            ("n", Arc::new(Float64Array::from(vec![Some(7.0), None]))),
            ("tags", Arc::new(tags)),
        ];
        let (rows, end) = read(columns, FeatureType::String).expect("a good file");
        let tags = vec!["1".to_owned(), "2".to_owned()];
        let first = Put::new("users").value("at", "2024-01-31T08:30:00Z").value("id", "a");
        let second = Put::new("users").value("at", "2024-01-31T08:30:00.250Z").value("id", "b").value("x", 0.5);
        assert_eq!(rows, [(1, first.value("n", 7.0).value("tags", tags).into()), (2, second.into())]);
        assert!(end.is_none());
    }

    #[test]
    fn event_times_have_the_type_of_the_feature() {
        let times: [ArrayRef; 2] = [
            Arc::new(TimestampMillisecondArray::from(vec![1_706_689_800_500])),
            Arc::new(StringArray::from(vec!["2024-01-31 08:30:00.5"])),
        ];
        for times in times {
            for (kind, text) in
                [(FeatureType::String, "2024-01-31T08:30:00.500Z"), (FeatureType::Fractional, "1706689800.5")]
            {
                let (rows, _) = read(vec![("id", ids(1)), ("at", Arc::clone(&times))], kind).expect("a good file");
                assert_eq!(rows, [(1, Put::new("users").value("id", "0").value("at", text).into())]);
            }
        }
    }

    #[test]
    fn reading_stops_at_an_invalid_row() {
        const BAD: usize = 1_500;
        let lists = (0..2_000).map(|row| Some(vec![(row != BAD).then_some(1)]));
        let tags = ListArray::from_iter_primitive::<Int32Type, _, _>(lists);
        let columns = vec![("id", ids(2_000)), ("at", ids(2_000)), ("tags", Arc::new(tags) as ArrayRef)];
        let (rows, end) = read(columns, FeatureType::Fractional).expect("a good file");
        assert!(rows.iter().map(|(number, _)| *number).eq(1..=BAD as u64), "{}", rows.len());
        let RowError { number, reason } = end.expect("a bad row");
        assert_eq!(number, BAD as u64 + 1);
        assert!(reason.to_string().contains("\"tags\""), "{reason}");
    }

    #[test]
    fn wrong_columns_are_reported_before_any_row_is_read() {
        let lists = ListArray::from_iter_primitive::<Int32Type, _, _>(vec![Some(vec![Some(1)])]);
        let nested = ListArray::new_null(
            Arc::new(arrow::datatypes::Field::new_list_field(arrow::array::Array::data_type(&lists).clone(), true)),
            1,
        );
        let cases: Vec<(Vec<(&str, ArrayRef)>, &str)> = vec![
            (vec![("id", ids(1)), ("at", ids(1)), ("y", ids(1))], "\"y\""),
            (vec![("id", ids(1)), ("n", Arc::new(Int32Array::from(vec![1])))], "no column \"at\""),
            (vec![("id", ids(1)), ("at", ids(1)), ("tags", Arc::new(nested))], "of type List"),
        ];
        for (columns, word) in cases {
            let refused = read(columns, FeatureType::String).expect_err(word);
            assert!(refused.to_string().contains(word), "{refused}");
        }
    }
}
