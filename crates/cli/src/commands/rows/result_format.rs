//! The formats of the files that `--to` writes.

use std::path::Path;

use granary_types::Error;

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
