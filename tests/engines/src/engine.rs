//! The engine under test.

use std::path::Path;
use std::time::Duration;

use granary_store_sled::{Error, OpenedEngine};

/// Opens sled in a directory, with a cache that cannot hold everything and with frequent flushes.
///
/// # Errors
/// As [`granary_store_sled::open`].
pub fn open(dir: &Path) -> Result<OpenedEngine, Error> {
    let settings = granary_store_sled::Settings {
        cache_capacity_bytes: 1 << 20,
        flush_interval: Duration::from_millis(20),
        open_timeout: Duration::from_secs(20),
    };
    granary_store_sled::open(dir, &settings)
}
