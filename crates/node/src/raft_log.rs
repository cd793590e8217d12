//! Opens the Raft log that all replicas of the node share.

use std::path::{Path, PathBuf};
use std::{fs, io};

use granary_catalog::FOUNDING_NODE_MAX;
use granary_consensus::SharedLog;
use granary_types::{ReplicaId, ShardId, with_causes};

use crate::Settings;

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
    Io(#[from] io::Error),
}

/// Opens the log. Blocks.
///
/// A damaged log is moved aside, and an empty one takes its place. The node's replicas then find their logs missing, stay
/// stopped, and are replaced.
pub(crate) fn open(settings: &Settings) -> Result<SharedLog, Error> {
    let (dir, consensus) = (settings.data_dir.join(DIR), log_settings(settings));
    if let Some(simulated) = &settings.simulated {
        return Ok(SharedLog::simulate(&simulated.logs, &consensus)?);
    }
    let log = match SharedLog::open(&log_dir(&settings.data_dir), &consensus) {
        // A log in another format is not damaged.
        Err(error) if error.is_final() && !matches!(error, granary_consensus::Error::LogOwnerMismatch { .. }) => {
            let aside = settings.data_dir.join(DAMAGED_DIR);
            tracing::error!(why = with_causes(&error), moved_to = %aside.display(), "all replicas of this node must be replaced");
            remove_dir(&aside)?;
            fs::rename(&dir, aside)?;
            SharedLog::open(&log_dir(&settings.data_dir), &consensus)?
        }
        opened => opened?,
    };
    Ok(log)
}

/// Removes the log of a node that has never had a replica.
pub(crate) fn remove(data_dir: &Path) -> io::Result<()> {
    remove_dir(&data_dir.join(DIR))
}

/// The newest file is always in memory. A third of the memory is left for the index.
fn log_settings(settings: &Settings) -> granary_consensus::Settings {
    let (memory, consensus) = (settings.raft_log_memory_bytes, settings.consensus.clone());
    let log_chunk_bytes = (memory / 3).max(FILE_BYTES_MIN).min(consensus.log_chunk_bytes);
    granary_consensus::Settings { log_chunk_bytes, log_cache_bytes: 2 * log_chunk_bytes, ..consensus }
}

/// The directory with the files of the log.
pub(crate) fn log_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(DIR).join("log")
}

/// The directory with the snapshots and SSTables of a replica.
pub(crate) fn replica_dir(data_dir: &Path, shard: ShardId, replica: ReplicaId) -> PathBuf {
    if shard == ShardId::META && replica.0 <= FOUNDING_NODE_MAX {
        return data_dir.join("meta");
    }
    data_dir.join("shards").join(format!("{shard}-{replica}"))
}

/// Removes a directory if it exists.
pub(crate) fn remove_dir(dir: &Path) -> io::Result<()> {
    fs::remove_dir_all(dir).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
