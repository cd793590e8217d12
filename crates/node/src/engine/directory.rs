//! Opens and resets the directory of the node's storage engine.
//!
//! Both remove the directory of any other engine. That is how a node changes its engine: the new one starts empty.

use std::sync::Arc;

use granary_store::Engine;
use granary_store::disk::{self, OpenState};
use granary_store::memory::MemoryEngine;

use crate::{EngineKind, Settings};

/// An open engine.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) engine: Arc<dyn Engine>,
    /// Why the engine lacks the rows of replicas that ran here before, for `status`.
    pub(super) empty_because: Option<String>,
}

pub(super) fn is_on_disk(settings: &Settings) -> bool {
    settings.simulated.is_none() && settings.engine != EngineKind::Memory
}

/// Blocks, for minutes if sled has a long log.
pub(super) fn open(settings: &Settings) -> Result<Opened, disk::Error> {
    if let Some(simulated) = &settings.simulated {
        return Ok(Opened { engine: Arc::clone(&simulated.engine), empty_because: None });
    }
    let (dir, changed) = (settings.data_dir.join(settings.engine.name()), remove_others(settings)?);
    let opened = match settings.engine {
        EngineKind::Memory => return Ok(Opened { engine: Arc::new(MemoryEngine::new()), empty_because: changed }),
        EngineKind::Sled => {
            let cache_capacity_bytes = settings.sled_cache_bytes;
            let sled = granary_store_sled::Settings { cache_capacity_bytes, ..Default::default() };
            granary_store_sled::open(&dir, &sled)?
        }
        EngineKind::Fjall => {
            // fjall has a memtable for each replica, and no limit for their sum.
            let cache_capacity_bytes = settings.fjall_cache_bytes / 2;
            let memtable_bytes = (cache_capacity_bytes / u64::from(settings.shards.max(1))).clamp(128 << 10, 32 << 20);
            let fjall = granary_store_fjall::Settings { cache_capacity_bytes, memtable_bytes, ..Default::default() };
            granary_store_fjall::open(&dir, &fjall)?
        }
    };
    let empty_because = match opened.state {
        OpenState::CleanShutdown | OpenState::ProcessCrash | OpenState::PowerLoss => None,
        OpenState::New => changed.or_else(|| Some("the engine's directory was missing".to_owned())),
        OpenState::Quarantined { reason } => Some(reason),
    };
    Ok(Opened { engine: opened.engine, empty_because })
}

/// Deletes the data of all engines, which must be closed.
pub(super) fn reset(settings: &Settings) -> Result<(), disk::Error> {
    remove_others(settings)?;
    disk::reset(&settings.data_dir.join(settings.engine.name()))
}

/// Describes the change of the engine, if there was one.
fn remove_others(settings: &Settings) -> Result<Option<String>, disk::Error> {
    let (used, mut change) = (settings.engine.name(), None);
    for other in [EngineKind::Sled.name(), EngineKind::Fjall.name()] {
        if other != used && disk::remove(&settings.data_dir.join(other))? {
            change = Some(format!("the engine was changed from {other} to {used}"));
        }
    }
    Ok(change)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_the_engine_is_reported_and_removes_the_previous_directory() {
        let dir = tempfile::tempdir().expect("temp dir");
        for (engine, why) in [
            (EngineKind::Sled, Some("the engine's directory was missing")),
            (EngineKind::Fjall, Some("the engine was changed from sled to fjall")),
            (EngineKind::Fjall, None),
            (EngineKind::Sled, Some("the engine was changed from fjall to sled")),
            (EngineKind::Memory, Some("the engine was changed from sled to memory")),
        ] {
            let settings = Settings { engine, ..Settings::new(dir.path().to_owned(), String::new(), Vec::new()) };
            let opened = open(&settings).expect("opens");
            assert_eq!(opened.empty_because.as_deref(), why);
            for name in ["sled", "fjall"] {
                assert_eq!(dir.path().join(name).exists(), name == engine.name());
            }
            opened.engine.close().expect("closes");
        }
    }
}
