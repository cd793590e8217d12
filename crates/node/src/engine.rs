//! Opens the node's storage engine, and replaces it when the settings name another one.
//!
//! The rows in an engine are a copy that every replica can rebuild from its own snapshot and Raft log. That is also how
//! a node changes its engine: the new engine starts empty. The directory of the previous engine is removed first,
//! because the new copy needs the space.

use std::path::Path;
use std::sync::Arc;

use granary_online_store::Recovery;
use granary_store::Engine;
use granary_store::disk::{self, OpenState};
use granary_store::memory::MemoryEngine;

use crate::{EngineKind, Settings};

/// The engines that store rows on disk. Each has a directory of this name in the data directory.
const ON_DISK: [&str; 2] = ["sled", "fjall"];

/// An open engine, and how its trees may be opened.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) recovery: Recovery,
    /// Why the replicas must be rebuilt, for `status`.
    pub(crate) rebuilt_because: Option<String>,
}

/// Opens the node's engine. Blocks during recovery, and while the directory of another engine is removed.
///
/// # Errors
/// When the directory is already in use, or the file system returns an error.
pub(crate) fn open(settings: &Settings) -> Result<Opened, disk::Error> {
    if let Some(simulated) = &settings.simulated {
        let (engine, recovery) = (Arc::clone(&simulated.engine), simulated.recovery);
        return Ok(Opened { engine, recovery, rebuilt_because: None });
    }
    let opened = match settings.engine {
        EngineKind::Memory => return open_memory(&settings.data_dir),
        EngineKind::Sled => {
            let cache_capacity_bytes = settings.sled_cache_bytes;
            let sled = granary_store_sled::Settings { cache_capacity_bytes, ..Default::default() };
            granary_store_sled::open(&settings.data_dir.join("sled"), &sled)?
        }
        EngineKind::Fjall => {
            // fjall has a memtable for each replica, and no limit for their sum.
            let cache_capacity_bytes = settings.fjall_cache_bytes / 2;
            let memtable_bytes = (cache_capacity_bytes / u64::from(settings.shards.max(1))).clamp(128 << 10, 32 << 20);
            let fjall = granary_store_fjall::Settings { cache_capacity_bytes, memtable_bytes, ..Default::default() };
            granary_store_fjall::open(&settings.data_dir.join("fjall"), &fjall)?
        }
    };
    let replaced = remove_others(&settings.data_dir, opened.engine.name())?;
    let (recovery, rebuilt_because) = match opened.state {
        OpenState::CleanShutdown => (Recovery::Clean, None),
        // The engine survives this power loss. The snapshot and the Raft log contain whatever it has lost.
        OpenState::ProcessCrash | OpenState::PowerLoss => (Recovery::Unclean, None),
        OpenState::New => (Recovery::Rebuild, replaced.or_else(|| missing_directory(&settings.data_dir))),
        OpenState::Quarantined { reason: why } => {
            tracing::warn!(%why, "the engine's directory was quarantined, rebuilding the replicas");
            (Recovery::Rebuild, Some(why))
        }
    };
    Ok(Opened { engine: opened.engine, recovery, rebuilt_because })
}

/// Frees the space of a rewrite that was interrupted. The Raft log needs some to be opened.
pub(crate) fn remove_incomplete_copies(data_dir: &Path) -> Result<(), disk::Error> {
    ON_DISK.into_iter().try_for_each(|engine| disk::remove_incomplete_copy(&data_dir.join(engine)))
}

/// The reason for a rebuild if the engine is new but there are replicas: its directory was removed.
fn missing_directory(data_dir: &Path) -> Option<String> {
    let has_replicas = std::fs::read_dir(data_dir.join("shards")).is_ok_and(|mut dirs| dirs.next().is_some());
    has_replicas.then(|| {
        let why = "the engine's directory was missing";
        tracing::warn!(why, "rebuilding the replicas from snapshot and Raft log");
        why.to_owned()
    })
}

fn open_memory(data_dir: &Path) -> Result<Opened, disk::Error> {
    let engine = Arc::new(MemoryEngine::new());
    let rebuilt_because = remove_others(data_dir, engine.name())?;
    Ok(Opened { engine, recovery: Recovery::Rebuild, rebuilt_because })
}

/// Removes the directories of engines other than `used`. Returns the reason for a rebuild if there was one.
fn remove_others(data_dir: &Path, used: &str) -> Result<Option<String>, disk::Error> {
    let mut reason = None;
    for other in ON_DISK.into_iter().filter(|other| *other != used) {
        if disk::remove(&data_dir.join(other))? {
            let why = format!("the engine was changed from {other} to {used}");
            tracing::info!(why, "removed the previous engine's copy of the rows, rebuilding the replicas");
            reason = Some(why);
        }
    }
    Ok(reason)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use granary_online_store::ShardStore;
    use granary_proto::internal::{self, shard_command::Command};
    use prost::Message;

    use super::*;

    const SLOT: u32 = 3;
    const EPOCH: u64 = 1;

    fn entry(index: u64) -> Bytes {
        let command = if index == 1 {
            let stream = internal::StreamId { cluster: vec![1; 16].into(), shard: 1, incarnation: 1 };
            Command::OpenSlots(internal::OpenSlots { slots: vec![SLOT], epoch: EPOCH, stream: Some(stream) })
        } else {
            let write = internal::Write {
                id: Bytes::copy_from_slice(&u128::from(index).to_be_bytes()),
                slot: SLOT,
                epoch: EPOCH,
                feature_group: 1,
                record: Bytes::from(format!("record {}", index % 7)),
                event_seconds: 1,
                online: true,
                offline: true,
                row: Bytes::from(format!("row {index}")),
                ..internal::Write::default()
            };
            Command::Write(internal::WriteBatch { stamp: index, writes: vec![write], change_log_budget: 0 })
        };
        internal::ShardCommand { command: Some(command) }.encode_to_vec().into()
    }

    /// Starts a replica as the supervisor does: restores its own snapshot, then applies the entries after it.
    fn start(opened: &Opened, snapshot: Option<&(u64, Vec<u8>)>, until: u64) -> Arc<ShardStore> {
        let tree = opened.engine.tree("shard-1-replica-1").expect("opens");
        let store = ShardStore::open(tree, opened.recovery, granary_online_store::Settings::default()).expect("opens");
        if let Some((index, body)) = snapshot {
            store.restore(*index, true, &mut &body[..]).expect("is restored");
        }
        for index in snapshot.map_or(1, |(index, _)| index + 1)..=until {
            store.apply(index, &entry(index)).expect("is applied");
        }
        store
    }

    fn open_as(data_dir: &Path, engine: EngineKind) -> Opened {
        let settings = Settings { engine, ..Settings::new(data_dir.to_owned(), String::new(), Vec::new()) };
        open(&settings).expect("opens")
    }

    #[test]
    fn replica_reaches_the_same_state_after_an_engine_change() {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut snapshot = None;
        let (mut until, mut expected) = (0, None);
        for (engine, change) in [
            (EngineKind::Sled, None),
            (EngineKind::Fjall, Some("from sled to fjall")),
            (EngineKind::Fjall, None),
            (EngineKind::Sled, Some("from fjall to sled")),
            (EngineKind::Memory, Some("from sled to memory")),
        ] {
            let opened = open_as(dir.path(), engine);
            assert_eq!(opened.rebuilt_because.is_some(), change.is_some(), "{:?}", opened.rebuilt_because);
            assert!(opened.rebuilt_because.as_deref().unwrap_or_default().contains(change.unwrap_or_default()));
            let others = ON_DISK.into_iter().filter(|other| *other != opened.engine.name());
            others.for_each(|other| assert!(!dir.path().join(other).exists(), "{other} was left behind"));

            let store = start(&opened, snapshot.as_ref(), until);
            assert_eq!(store.status().state_hash, expected.or(store.status().state_hash));
            for index in until + 1..=until + 20 {
                store.apply(index, &entry(index)).expect("is applied");
                if index == until + 10 {
                    let mut body = Vec::new();
                    store.pin_snapshot().and_then(|pinned| pinned.write_to(&mut body)).expect("is written");
                    snapshot = Some((index, body));
                }
            }
            until += 20;
            expected = store.status().state_hash;
            assert!(expected.is_some());
            store.close().expect("closes");
            drop(store);
            opened.engine.close().expect("closes");
        }
    }
}
