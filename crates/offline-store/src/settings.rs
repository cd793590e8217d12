//! Offline store settings.

use std::collections::BTreeMap;
use std::time::Duration;

use granary_runtime::Runtime;
use granary_types::EventTime;

/// Limits and sizes for writing tables.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The number of files of one flush that are encoded and uploaded at the same time. In addition to its rows, a
    /// flush holds this many encoded files in memory, each smaller than its rows.
    pub files_in_flight: usize,
    /// The most rows in one file. A directory with more rows gets several files.
    pub file_rows_max: usize,
    /// An optimization reads no further file into a new one when the rows take this much memory, and leaves out a file whose
    /// rows take more than half of it.
    pub optimize_memory_bytes: usize,
    /// The memory in which external files are checked. A file is refused if one of its row groups needs more.
    pub import_memory_bytes: usize,
    /// The zstd level of the Parquet pages, 1 to 22. Higher levels hardly make files of numbers smaller.
    pub compression_level: i32,
    /// The number of attempts to commit when other commits come first.
    pub commit_attempts_max: usize,
    /// The number of table versions between two checkpoints of the log, and so the most small commit files that a
    /// reader has to read.
    pub checkpoint_interval: u64,
    /// The number of snapshots of an Iceberg table that are kept. Older ones are deleted. The compactor writes at most
    /// one in five seconds, so 100 last at least eight minutes. Each adds about 500 bytes to every metadata document.
    pub iceberg_snapshots_max: usize,
    /// How far ahead of the clock the event times in external files may be.
    pub event_time_ahead_max: Duration,
    /// The names of feature groups whose KMS key is not used. A key that S3 refuses would stop the change logs for good.
    pub kms_exempt_groups: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            files_in_flight: 4,
            file_rows_max: 1 << 20,
            optimize_memory_bytes: 1 << 30,
            import_memory_bytes: 1 << 30,
            compression_level: 1,
            commit_attempts_max: 16,
            checkpoint_interval: 50,
            iceberg_snapshots_max: 100,
            event_time_ahead_max: EventTime::DEFAULT_AHEAD_MAX,
            kms_exempt_groups: Vec::new(),
        }
    }
}

/// The options of [`crate::Warehouse::open`].
#[derive(Debug, Clone)]
pub struct Options {
    /// The clock and the source of randomness.
    pub runtime: Runtime,
    /// Options of the object store (`aws_endpoint`, `aws_access_key_id`, ...; the names of the `object_store` crate).
    /// They override environment variables of the same names.
    pub store: BTreeMap<String, String>,
    /// Limits and sizes for writing tables.
    pub settings: Settings,
}

impl Default for Options {
    fn default() -> Self {
        Self { runtime: Runtime::system(), store: BTreeMap::new(), settings: Settings::default() }
    }
}
