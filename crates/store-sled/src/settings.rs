//! Settings of the sled engine.

use std::time::Duration;

/// Settings of the sled engine.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Size of sled's page cache. Reads become about four times slower when it is smaller than twice the raw size of
    /// the node's rows.
    pub cache_capacity_bytes: u64,
    /// How often sled's thread writes out and fsyncs buffered data. After the process is killed, about this much is
    /// repaired from the SSTables.
    pub flush_interval: Duration,
    /// How long opening a small directory may take before it is quarantined. A large one gets more time, because sled
    /// reads the log written since it was last opened, at about 0.7 s per GB.
    pub open_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cache_capacity_bytes: 256 << 20,
            flush_interval: Duration::from_millis(500),
            open_timeout: Duration::from_secs(60),
        }
    }
}
