//! Opens the files of a Raft log: reads the recovery point, recovers the last file, and checks that no file is missing
//! or misplaced.
//!
//! A file does not contain its own position. But each file begins with the state of the log at that point, which must
//! be the state at the end of the file before it. That reveals a file that was removed, swapped or overwritten with
//! another.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use codeq::Decode;
use raft_log::chunked_wal;
use raft_log::{RaftLog, RaftLogRecord, WALRecord};

use crate::log::recovery;
use crate::log::recovery_point::{RecoveryPoint, RecoveryPointFile};
use crate::log::sync::LogTypes;
use crate::{Error, Settings, fsync};

const READ_BUFFER_BYTES: usize = 4 << 20;
const FLUSH_QUEUE_BYTES: usize = 16 << 20;

/// Opens the log in `dir`, or creates it, with its recovery point. Blocks. When this returns, everything in the log is
/// durable and the recovery point says so.
pub(crate) fn open(dir: &Path, settings: &Settings) -> Result<(RaftLog<LogTypes>, RecoveryPointFile), Error> {
    fsync::create_synced(dir).map_err(Error::io("create raft log directory", dir))?;
    let (recovery_point, saved) = match RecoveryPointFile::open(dir)? {
        Some((recovery_point, saved)) => (Some(recovery_point), saved),
        None => (None, RecoveryPoint::default()),
    };
    let config = config(dir, settings);
    recovery::truncate_torn_tail(&config.wal, saved)?;
    let log = RaftLog::open(Arc::new(config)).map_err(|error| unreadable(dir, error))?;
    check_continuity(dir, &log)?;
    sync_open_file(&log)?;
    let recovery_point = match recovery_point {
        Some(recovery_point) => recovery_point,
        // Early logs had no recovery point, but neither had they an incarnation history.
        None if log.log_state().user_data.is_none() => RecoveryPointFile::create(dir)?,
        None => return Err(Error::RecoveryPointMissing { path: RecoveryPointFile::path(dir) }),
    };
    recovery_point.save(RecoveryPoint { end: end_position(&log), clean: false })?;
    Ok((log, recovery_point))
}

/// `raft-log` does not sync the first record of a file that it creates, but the recovery point will cover that record.
fn sync_open_file(log: &RaftLog<LogTypes>) -> Result<(), Error> {
    let path = PathBuf::from(log.config().wal.chunk_path(log.stat().open_chunk.chunk_id));
    File::open(&path).and_then(|file| file.sync_all()).map_err(Error::io("sync raft log", &path))
}

/// The position at which the next record will be written.
pub(crate) fn end_position(log: &RaftLog<LogTypes>) -> u64 {
    log.stat().open_chunk.global_end
}

fn config(dir: &Path, settings: &Settings) -> raft_log::Config {
    raft_log::Config {
        wal: chunked_wal::Config {
            dir: dir.to_string_lossy().into_owned(),
            read_buffer_size: Some(READ_BUFFER_BYTES),
            chunk_max_records: None,
            chunk_max_size: Some(settings.log_chunk_bytes),
            // `recovery` decides what may be truncated.
            truncate_incomplete_record: Some(false),
            // The shared log requests one sync at a time, for all that is waiting.
            flush_batch_wait: Some(Duration::ZERO),
            flush_batch_max_items: None,
            flush_queue_max_bytes: Some(FLUSH_QUEUE_BYTES),
        },
        log_cache_max_items: Some(settings.log_cache_entries),
        log_cache_capacity: Some(settings.log_cache_bytes),
    }
}

/// Errors of the disk may be temporary. Data that was read and is invalid stays invalid.
pub(crate) fn unreadable(dir: &Path, error: io::Error) -> Error {
    match error.kind() {
        ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::UnexpectedEof | ErrorKind::Other => {
            Error::LogUnreadable { path: dir.to_owned(), source: error }
        }
        _ => Error::io("open raft log", dir)(error),
    }
}

fn check_continuity(dir: &Path, log: &RaftLog<LogTypes>) -> Result<(), Error> {
    let stat = log.stat();
    let starts = stat.closed_chunks.iter().skip(1).map(|chunk| chunk.chunk_id);
    for (before, start) in stat.closed_chunks.iter().zip(starts.chain([stat.open_chunk.chunk_id])) {
        let path = PathBuf::from(log.config().wal.chunk_path(start));
        let first = first_record(&path).map_err(|error| unreadable(&path, error))?;
        if first != WALRecord::Checkpoint(before.log_state.clone()) {
            return Err(Error::LogFileMisplaced { path });
        }
    }
    // Files are removed from the front, once all of their entries are purged.
    let state = log.log_state();
    let first_file = stat.closed_chunks.first().unwrap_or(&stat.open_chunk).chunk_id;
    let purged = state.purged().map(|id| id.0);
    let first = purged.map_or(0, |id| id.index + 1);
    if first_file.offset() > 0 && state.last().map(|id| id.0) > purged && log.read(first, first + 1).next().is_none() {
        return Err(Error::LogFileMisplaced { path: dir.to_owned() });
    }
    Ok(())
}

fn first_record(path: &Path) -> io::Result<RaftLogRecord<LogTypes>> {
    RaftLogRecord::decode(BufReader::new(File::open(path)?))
}
