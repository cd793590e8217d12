//! Opens sled databases.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use granary_store::disk::{EngineFactory, OpenError, is_environment_error};

use crate::Settings;
use crate::database::{SledBackend, wait_until_released};

/// Opens sled databases with the given settings.
pub(crate) struct SledFactory(pub(crate) Settings);

impl EngineFactory for SledFactory {
    type Backend = SledBackend;

    const NAME: &'static str = "sled";

    fn open_timeout(&self) -> Duration {
        self.0.open_timeout
    }

    fn opener(&self, database: &Path) -> Box<dyn FnOnce() -> Result<SledBackend, OpenError> + Send> {
        // No compression: sled 0.34 links a version of zstd that conflicts with the one Parquet needs.
        let config = sled::Config::new()
            .path(database)
            .mode(sled::Mode::LowSpace)
            .cache_capacity(self.0.cache_capacity_bytes)
            .flush_every_ms(Some(millis(self.0.flush_interval)));
        let database = database.to_owned();
        Box::new(move || {
            let opened = wait_until_released(&database.join("db"))
                .and_then(|()| Ok(remove_half_written_snapshots(&database)?))
                .and_then(|()| config.open());
            opened.map(|db| SledBackend::new(db, &database)).map_err(|error| match error {
                sled::Error::Io(error) if is_environment_error(&error) => OpenError::Environment(error),
                error => OpenError::Damaged(format!("sled cannot open it: {error}")),
            })
        })
    }
}

/// Removes unfinished snapshots. A process that is killed while sled opens leaves `snap.<n>.generating`. sled would
/// take this file for its newest snapshot and refuse to open from then on (sled issues 1527 and 1533).
fn remove_half_written_snapshots(database: &Path) -> io::Result<()> {
    for entry in fs::read_dir(database)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).max(1)
}
