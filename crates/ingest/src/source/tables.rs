//! Recognises the directories of Delta, Iceberg and Hudi tables, and of Spark's streams. Only the log says which
//! files count, so reading the files themselves would bring deleted rows back.

use std::fs;
use std::path::Path;

use futures::{StreamExt, TryStreamExt};
use object_store::ObjectStore;
use object_store::path::Path as Key;

/// The most entries of a log's directory that are looked at.
const ENTRIES_MAX: usize = 1_000;

/// A format of tables with a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableFormat {
    /// Delta Lake.
    Delta,
    /// Apache Iceberg.
    Iceberg,
    /// Apache Hudi.
    Hudi,
    /// The output of Spark's Structured Streaming, whose log leaves out the files of failed attempts.
    SparkStreaming,
}

impl TableFormat {
    const ALL: [Self; 4] = [Self::Delta, Self::Iceberg, Self::Hudi, Self::SparkStreaming];

    /// The directory of the log, directly below the table.
    fn log_directory(self) -> &'static str {
        match self {
            Self::Delta => "_delta_log",
            Self::Iceberg => "metadata",
            Self::Hudi => ".hoodie",
            Self::SparkStreaming => "_spark_metadata",
        }
    }

    /// Whether an entry of the log's directory shows that this is a table. Any directory may be called `metadata`.
    fn is_log_entry(self, name: &str) -> bool {
        let is_numbered = name.trim_start_matches('v').starts_with(|first: char| first.is_ascii_digit());
        let is_manifest = name.ends_with(".avro") && (name.starts_with("snap-") || name.contains("-m"));
        self != Self::Iceberg || is_manifest || (is_numbered && name.contains(".metadata.json"))
    }

    /// The format of the table to whose log a file belongs.
    pub(super) fn of_log_file(path: &str) -> Option<Self> {
        let parts: Vec<&str> = path.split('/').collect();
        let is_in_log = |format: &Self| {
            parts.windows(2).any(|pair| pair[0] == format.log_directory() && format.is_log_entry(pair[1]))
        };
        Self::ALL.into_iter().find(is_in_log)
    }
}

/// The format of the table that has this directory as its root.
pub(super) fn table_on_disk(directory: &Path) -> Option<TableFormat> {
    TableFormat::ALL.into_iter().find(|format| {
        let entries = fs::read_dir(directory.join(format.log_directory())).into_iter().flatten().flatten();
        entries.take(ENTRIES_MAX).any(|entry| format.is_log_entry(&entry.file_name().to_string_lossy()))
    })
}

/// The format of the table that has this prefix as its root. Costs four listings.
///
/// # Errors
/// Those of the object store.
pub async fn table_in_store(store: &dyn ObjectStore, prefix: &Key) -> object_store::Result<Option<TableFormat>> {
    for format in TableFormat::ALL {
        let mut entries = store.list(Some(&prefix.clone().join(format.log_directory()))).take(ENTRIES_MAX);
        while let Some(entry) = entries.try_next().await? {
            if format.is_log_entry(entry.location.filename().unwrap_or_default()) {
                return Ok(Some(format));
            }
        }
    }
    Ok(None)
}
