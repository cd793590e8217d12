//! The fjall storage engine (fjall 3).
//!
//! fjall is a log-structured merge tree with a journal, whose batches have checksums, and immutable tables, whose
//! blocks have checksums. Like every engine here it holds a copy that can be rebuilt, and [`granary_store::disk`]
//! inspects its directory and catches its panics. It differs from sled in these points:
//!
//! - A batch is there completely or not at all. Writes are fsynced at intervals ([`Settings::sync_interval`]).
//! - After a power cut fjall was seen either to come up with an earlier, complete state or to refuse to open
//!   (docs/operations/engines.md). Its trees are therefore offered as [`OpenState::PowerLoss`]. The replica's scan
//!   compares them with its SSTables, and repairs them.
//! - fjall takes a damaged length in the middle of its journal for the end of the journal (fjall issue 311). Later
//!   writes are then lost or, if tables or a later journal already hold them, mixed with older data. The same scan
//!   detects this.
//!
//! One directory holds one fjall database for the whole node, with one keyspace per replica.

use std::path::Path;
use std::time::Duration;

use granary_store::disk;

mod database;
mod open;

pub use granary_store::disk::{Error, OpenState, OpenedEngine};

/// Settings of the fjall engine.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Size of fjall's block cache.
    pub cache_capacity_bytes: u64,
    /// Maximum size of each replica's memtable. Up to five of them can wait to be flushed.
    pub memtable_bytes: u64,
    /// A write is fsynced when this much time has passed since the last fsynced one. A power cut loses about this much.
    pub sync_interval: Duration,
    /// How long opening may take before the directory is quarantined. fjall replays its journals, at most 512 MiB.
    pub open_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cache_capacity_bytes: 256 << 20,
            memtable_bytes: 32 << 20,
            sync_interval: Duration::from_millis(500),
            open_timeout: Duration::from_secs(60),
        }
    }
}

/// Opens the engine in `dir`, which is created if it is missing, and reports the state of its trees.
///
/// # Errors
/// When the directory is already open or the file system returns an error (permission, space, too many open files).
pub fn open(dir: &Path, settings: &Settings) -> Result<OpenedEngine, Error> {
    disk::open(dir, open::FjallFactory(settings.clone()))
}
