//! Opens and resets the directory of the node's storage engine.
//!
//! Both remove the directory of fjall, which release 0.1 could use instead of sled. It is only a copy of the SSTables.

use std::sync::Arc;

use granary_store::Engine;
use granary_store::memory::MemoryEngine;
use granary_store_sled::{Error, OpenState};

use crate::Settings;

const SLED: &str = "sled";
const FJALL: &str = "fjall";

/// An open engine.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) engine: Arc<dyn Engine>,
    /// Why the engine lacks the rows of replicas that ran here before, for `status`.
    pub(super) empty_because: Option<String>,
}

pub(super) fn is_on_disk(settings: &Settings) -> bool {
    settings.simulated.is_none() && !settings.is_engine_in_memory
}

/// Blocks, for minutes if sled has a long log.
pub(super) fn open(settings: &Settings) -> Result<Opened, Error> {
    if let Some(simulated) = &settings.simulated {
        return Ok(Opened { engine: Arc::clone(&simulated.engine), empty_because: None });
    }
    if settings.is_engine_in_memory {
        return Ok(Opened { engine: Arc::new(MemoryEngine::new()), empty_because: None });
    }
    let had_fjall = granary_store_sled::remove(&settings.data_dir.join(FJALL))?;
    let sled = granary_store_sled::Settings { cache_capacity_bytes: settings.sled_cache_bytes, ..Default::default() };
    let opened = granary_store_sled::open(&settings.data_dir.join(SLED), &sled)?;
    let empty_because = match opened.state {
        OpenState::CleanShutdown | OpenState::ProcessCrash => None,
        OpenState::New if had_fjall => Some("the engine was changed from fjall to sled".to_owned()),
        OpenState::New => Some("the engine's directory was missing".to_owned()),
        OpenState::Quarantined { reason } => Some(reason),
    };
    Ok(Opened { engine: opened.engine, empty_because })
}

/// Deletes all data of the engine, which must be closed.
pub(super) fn reset(settings: &Settings) -> Result<(), Error> {
    // A purge can come before the first open, and must leave no copy of a record.
    granary_store_sled::remove(&settings.data_dir.join(FJALL))?;
    granary_store_sled::reset(&settings.data_dir.join(SLED))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    fn settings(dir: &Path) -> Settings {
        Settings::new(dir.to_owned(), String::new(), Vec::new())
    }

    fn write_files_of_fjall(dir: &Path) {
        for database in ["fjall/db-2", "fjall.untrusted-1/db-1"] {
            fs::create_dir_all(dir.join(database)).expect("creates");
            fs::write(dir.join(database).join("0.jnl"), "rows").expect("writes");
        }
        fs::write(dir.join("fjall.lock"), "").expect("writes");
    }

    fn names_in(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).expect("lists");
        let mut names: Vec<_> = entries.map(|it| it.expect("lists").file_name().display().to_string()).collect();
        names.sort();
        names
    }

    fn why_empty(dir: &Path) -> Option<String> {
        let opened = open(&settings(dir)).expect("opens");
        opened.engine.close().expect("closes");
        opened.empty_because
    }

    #[test]
    fn a_missing_directory_is_reported_once() {
        let dir = tempfile::tempdir().expect("temp dir");
        assert_eq!(why_empty(dir.path()).as_deref(), Some("the engine's directory was missing"));
        assert_eq!(why_empty(dir.path()), None);
    }

    #[test]
    fn sled_replaces_the_files_of_fjall() {
        let dir = tempfile::tempdir().expect("temp dir");
        write_files_of_fjall(dir.path());
        assert_eq!(why_empty(dir.path()).as_deref(), Some("the engine was changed from fjall to sled"));
        assert_eq!(names_in(dir.path()), ["sled", "sled.lock"]);
        assert_eq!(why_empty(dir.path()), None);
    }

    #[test]
    fn a_reset_before_the_first_open_removes_the_files_of_fjall() {
        let dir = tempfile::tempdir().expect("temp dir");
        write_files_of_fjall(dir.path());
        reset(&settings(dir.path())).expect("resets");
        assert_eq!(names_in(dir.path()), ["sled", "sled.lock"]);
    }
}
