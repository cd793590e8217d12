//! The formats of the files that `--to` writes.

use std::path::Path;

use arrow::csv::WriterBuilder;
use arrow::datatypes::Schema;
use granary_types::Error;

/// Texts of one width sort as their times do.
const CSV_TIME: &str = "%Y-%m-%dT%H:%M:%S%.9f";

/// The format of a file with rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Parquet,
    /// Arrow's IPC file format, also called Feather.
    Arrow,
    /// With a header, and commas between the fields.
    Csv,
}

impl Format {
    /// The format that the extension of `file` names.
    pub(super) fn of(file: &Path) -> Result<Self, Error> {
        match file.extension().map(|extension| extension.to_string_lossy().to_lowercase()).as_deref() {
            Some("parquet" | "pq") => Ok(Self::Parquet),
            Some("arrow" | "feather" | "ipc") => Ok(Self::Arrow),
            Some("csv") => Ok(Self::Csv),
            _ => Err(Error::invalid(format!("{}: the name must end in .parquet, .arrow or .csv", file.display()))),
        }
    }
}

/// How rows are written as CSV, to a file or to standard output.
///
/// # Errors
/// `Invalid` if a column has collections.
pub(super) fn csv_format(schema: &Schema) -> Result<WriterBuilder, Error> {
    if let Some(field) = schema.fields().iter().find(|field| field.data_type().is_nested()) {
        let name = field.name();
        return Err(Error::invalid(format!("CSV cannot hold the collections in column {name:?}: use Parquet or JSON")));
    }
    let format = WriterBuilder::new().with_timestamp_format(CSV_TIME.to_owned());
    Ok(format.with_timestamp_tz_format(format!("{CSV_TIME}%:z")))
}
