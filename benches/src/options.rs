//! The options with which every system is started and measured.

use std::path::PathBuf;
use std::time::Duration;

/// The load of a measurement.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    /// The number of concurrent calls.
    pub(crate) in_flight: usize,
    pub(crate) duration: Duration,
}

/// Options for starting the systems.
#[derive(Debug)]
pub(crate) struct SystemOptions {
    pub(crate) directory: PathBuf,
    /// The number of records in each system.
    pub(crate) keys: u64,
    /// The number of records in the large cluster.
    pub(crate) large: u64,
    /// Settings of all Granary clusters, as `KEY=VALUE`.
    pub(crate) settings: Vec<String>,
    /// The number of connections of each gRPC client.
    pub(crate) connections: u16,
    /// Whether Granary is stopped gracefully instead of killed.
    pub(crate) stop_gracefully: bool,
}
