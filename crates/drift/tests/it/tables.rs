//! The flights, the weather and the planes of `tests/data/nycflights`.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type};
use chrono::DateTime;
use granary_drift::{Detector, Row, Value};
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;

/// The columns that only repeat the time.
const CALENDAR: [&str; 3] = ["month", "day", "time_hour"];

pub(crate) struct Table {
    pub(crate) name: &'static str,
    pub(crate) rows: Vec<Row<'static>>,
    pub(crate) columns: Vec<(String, Vec<Value<'static>>)>,
}

impl Table {
    pub(crate) fn read(name: &'static str, key: &str) -> Self {
        let file = std::fs::File::open(format!("../../tests/data/nycflights/{name}.parquet")).expect("the file exists");
        let batch: RecordBatch =
            ParquetRecordBatchReader::try_new(file, 1 << 20).expect("Parquet").next().expect("rows").expect("valid");
        let (keys, times) = (values(&batch[key]), batch.column_by_name("time_hour").map(values));
        let row = |index: usize| {
            let time_us = match times.as_ref().map(|times| times[index]) {
                Some(Value::Text(time)) => DateTime::parse_from_rfc3339(time).expect("a time").timestamp_micros(),
                _ => 0,
            };
            let record = if let Value::Text(key) = keys[index] {
                xxhash_rust::xxh3::xxh3_64(key.as_bytes())
            } else {
                index as u64
            };
            Row { record, version: time_us, time_us, ..Row::default() }
        };
        let names = batch.schema_ref().fields().iter().map(|field| field.name());
        let columns =
            names.filter(|it| !CALENDAR.contains(&it.as_str())).map(|it| (it.clone(), values(&batch[it.as_str()])));
        let columns = columns.filter(|(_, values)| values.iter().any(|value| *value != values[0])).collect();
        Self { name, rows: (0..batch.num_rows()).map(row).collect(), columns }
    }

    /// For each column, whether the `current` rows have drifted.
    pub(crate) fn drifted(&self, reference: &mut [usize], current: &[usize]) -> Vec<bool> {
        fn take<T: Copy>(all: &[T], indexes: &[usize]) -> Vec<T> {
            indexes.iter().map(|index| all[*index]).collect()
        }
        reference.sort_by_key(|index| self.rows[*index].time_us);
        let rows = [take(&self.rows, reference), take(&self.rows, current)];
        let detector = Detector::new(&rows[0], &rows[1], &[0]).expect("enough rows");
        self.columns
            .iter()
            .map(|(_, all)| detector.judge(&take(all, reference), &take(all, current)).change.is_some())
            .collect()
    }
}

fn values(column: &ArrayRef) -> Vec<Value<'static>> {
    if column.data_type().is_numeric() {
        let numbers = cast(column, &DataType::Float64).expect("numbers");
        return numbers.as_primitive::<Float64Type>().iter().map(|it| it.map_or(Value::Null, Value::Number)).collect();
    }
    let texts: &'static ArrayRef = Box::leak(Box::new(cast(column, &DataType::Utf8).expect("texts")));
    texts.as_string::<i32>().iter().map(|it| it.map_or(Value::Null, Value::Text)).collect()
}
