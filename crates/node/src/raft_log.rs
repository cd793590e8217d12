//! Opens the Raft log that all replicas of the node share, and takes over the separate logs of older builds.

use std::path::{Path, PathBuf};
use std::{fs, io};

use granary_catalog::FOUNDING_NODE_MAX;
use granary_consensus::{LogBackend, SharedLog, log_exists};
use granary_types::{ReplicaId, ShardId, with_causes};

use crate::Settings;
use crate::membership::identity::{self, Identity};

const DIR: &str = "raft";
/// The last log that was found damaged is kept here for an operator.
pub(crate) const DAMAGED_DIR: &str = "raft.damaged";
const FILE_BYTES_MIN: usize = 1 << 20;

/// Why the Raft log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Log(#[from] granary_consensus::Error),
    #[error(transparent)]
    Identity(#[from] identity::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Opens the log. Blocks.
///
/// A damaged log is moved aside, and an empty one takes its place. The node's replicas then find their logs missing, stay
/// stopped, and are replaced.
pub(crate) fn open(settings: &Settings, identity: &mut Identity) -> Result<LogBackend, Error> {
    if let Some(simulated) = &settings.simulated {
        return Ok(simulated.logs.clone());
    }
    let (dir, consensus) = (settings.data_dir.join(DIR), log_settings(settings));
    if identity.has_separate_logs() {
        // An earlier attempt was interrupted, and an older build may have run since.
        remove_dir(&dir)?;
    }
    let log = match SharedLog::open(&dir.join("log"), &consensus) {
        // A log in another format is not damaged.
        Err(error) if error.is_final() && !matches!(error, granary_consensus::Error::LogOwnerMismatch { .. }) => {
            let aside = settings.data_dir.join(DAMAGED_DIR);
            tracing::error!(why = with_causes(&error), moved_to = %aside.display(), "all replicas of this node must be replaced");
            remove_dir(&aside)?;
            fs::rename(&dir, aside)?;
            SharedLog::open(&dir.join("log"), &consensus)?
        }
        opened => opened?,
    };
    take_over(&log, settings, identity)?;
    Ok(LogBackend::Shared(log))
}

/// Copies the separate logs into the shared one. The new format of the identity makes the copy valid in one step.
fn take_over(log: &SharedLog, settings: &Settings, identity: &mut Identity) -> Result<(), Error> {
    let former_log = |shard, replica| replica_dir(&settings.data_dir, shard, replica).join("log");
    if identity.has_separate_logs() {
        for (shard, replica) in identity.replicas() {
            let dir = former_log(shard, replica);
            match log_exists(&dir)?.then(|| log.import(shard, replica, &dir, &settings.consensus)) {
                Some(Err(error)) if error.is_final() => tracing::error!(%shard, %error, "the replica must be replaced"),
                imported => imported.unwrap_or(Ok(()))?,
            }
        }
        identity.switch_to_shared_log()?;
        tracing::info!("the replicas now share one raft log, and older builds refuse this data directory");
    }
    for (shard, replica) in identity.replicas().into_iter().filter(|(shard, replica)| log.contains(*shard, *replica)) {
        let dir = former_log(shard, replica);
        remove_dir(&dir)?;
        unless_missing(fs::remove_file(dir.with_extension("recovery-point")))?;
    }
    Ok(())
}

/// The newest file is always in memory. A third of the memory is left for the index.
fn log_settings(settings: &Settings) -> granary_consensus::Settings {
    let (memory, consensus) = (settings.raft_log_memory_bytes, settings.consensus.clone());
    let log_chunk_bytes = (memory / 3).max(FILE_BYTES_MIN).min(consensus.log_chunk_bytes);
    granary_consensus::Settings { log_chunk_bytes, log_cache_bytes: 2 * log_chunk_bytes, ..consensus }
}

/// The directory with the snapshots of a replica.
pub(crate) fn replica_dir(data_dir: &Path, shard: ShardId, replica: ReplicaId) -> PathBuf {
    if shard == ShardId::META && replica.0 <= FOUNDING_NODE_MAX {
        return data_dir.join("meta");
    }
    data_dir.join("shards").join(format!("{shard}-{replica}"))
}

/// Removes a directory if it exists.
pub(crate) fn remove_dir(dir: &Path) -> io::Result<()> {
    unless_missing(fs::remove_dir_all(dir))
}

fn unless_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
