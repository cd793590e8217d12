//! `--distinct-on` with `--latest`: of the rows that agree in some columns, only the latest rows are sent.
//!
//! A first pass reads all inputs, including the files that were loaded before. So a row of a new file does not replace
//! a later row of an old file.

use std::collections::HashMap;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{CastOptions, cast_with_options, filter_record_batch};
use arrow::datatypes::{DataType, TimeUnit, TimestampNanosecondType};
use arrow::row::{RowConverter, SortField};
use clap::Args;
use granary_ingest::{CsvOptions, PartitionValues};
use granary_types::{Error, ErrorKind};
use ring::digest::{SHA256, digest};
use tokio::runtime::Handle;

use super::input::Input;

/// A table of this many keys takes 1.7 GB.
const KEYS_MAX: usize = 50_000_000;
const TIME: DataType = DataType::Timestamp(TimeUnit::Nanosecond, None);

/// The hash of a row's values in the columns of `--distinct-on`.
type Key = [u8; 16];

#[derive(Debug, Args)]
pub(super) struct DistinctArgs {
    /// Of the rows that agree in these columns of the files, load only the rows with the latest time in --latest
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', requires = "latest")]
    distinct_on: Vec<String>,
    /// Column of the files with the time that decides for --distinct-on, such as when a row was created
    #[arg(long, value_name = "COLUMN", requires = "distinct_on")]
    latest: Option<String>,
}

/// The latest time of each key.
pub(super) struct LatestRows {
    key_columns: Vec<String>,
    time_column: String,
    latest_nanos: HashMap<Key, i64>,
}

impl LatestRows {
    /// Reads all inputs, and blocks. Returns `None` without the options.
    ///
    /// # Errors
    /// `Invalid` for a missing column and for a value that is no time; `LimitExceeded` above [`KEYS_MAX`].
    pub(super) fn find(
        args: DistinctArgs,
        inputs: &[Input],
        csv: &CsvOptions,
        runtime: &Handle,
    ) -> Result<Option<Self>, Error> {
        let Some(time_column) = args.latest else { return Ok(None) };
        let mut found = Self { key_columns: args.distinct_on, time_column, latest_nanos: HashMap::new() };
        for input in inputs {
            let batches = input.rows(csv, runtime.clone());
            let added = batches.and_then(|mut batches| batches.try_for_each(|rows| found.add(input, &rows?)));
            added.map_err(|error| input.named(error))?;
        }
        Ok(Some(found))
    }

    fn add(&mut self, input: &Input, rows: &RecordBatch) -> Result<(), Error> {
        for (key, nanos) in self.keys_and_times(input, rows)? {
            let latest = self.latest_nanos.entry(key).or_insert(nanos);
            *latest = nanos.max(*latest);
        }
        if self.latest_nanos.len() > KEYS_MAX {
            let message =
                format!("--distinct-on takes at most {KEYS_MAX} distinct rows: load the files of one period at a time");
            return Err(Error::new(ErrorKind::LimitExceeded, message));
        }
        Ok(())
    }

    /// Leaves out each row for whose key there is a later row.
    pub(super) fn filter(&self, input: &Input, rows: &RecordBatch) -> Result<RecordBatch, Error> {
        let entries = self.keys_and_times(input, rows)?;
        let is_latest: Vec<bool> =
            entries.iter().map(|(key, nanos)| self.latest_nanos.get(key) == Some(nanos)).collect();
        Ok(filter_record_batch(rows, &BooleanArray::from(is_latest)).expect("the mask has a value for each row"))
    }

    /// A null is the earliest time.
    fn keys_and_times(&self, input: &Input, rows: &RecordBatch) -> Result<Vec<(Key, i64)>, Error> {
        let rows = match input {
            _ if rows.num_rows() == 0 => return Ok(Vec::new()),
            Input::File(file) => PartitionValues::all(&file.path)?.add_to(rows),
            Input::Table { .. } => rows.clone(),
        };
        let columns = self.key_columns.iter().map(|name| comparable(&rows, name, &DataType::LargeUtf8));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
        let keys = RowConverter::new(fields).and_then(|converter| converter.convert_columns(&columns));
        let keys = keys.expect("texts and times have a row format");
        let hash = |bytes: &[u8]| -> Key { *digest(&SHA256, bytes).as_ref().first_chunk().expect("32 bytes") };
        let times = comparable(&rows, &self.time_column, &TIME)?;
        let nanos = times.as_primitive::<TimestampNanosecondType>().iter().map(|time| time.unwrap_or(i64::MIN));
        Ok(keys.iter().map(|key| hash(key.as_ref())).zip(nanos).collect())
    }
}

/// A column as [`TIME`] if it has times, and otherwise as `kind`, because files may differ in units and widths.
fn comparable(rows: &RecordBatch, name: &str, kind: &DataType) -> Result<ArrayRef, Error> {
    let missing = || Error::invalid(format!("there is no column {name:?} for --distinct-on and --latest"));
    let column = rows.column_by_name(name).ok_or_else(missing)?;
    let kind = if column.data_type().is_temporal() { TIME } else { kind.clone() };
    cast_with_options(column, &kind, &CastOptions { safe: false, ..CastOptions::default() })
        .map_err(|error| Error::invalid(format!("the values of column {name:?} cannot be compared: {error}")))
}
