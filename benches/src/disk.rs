//! Measures what the disk and the processor can do without a server: syncs, a bare Raft log, and a Parquet writer.

#[cfg(feature = "offline")]
pub(crate) mod parquet_writer;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use granary_loadgen::Histogram;
use parking_lot::Mutex;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::{Config, RaftLog, chunked_wal};
use tokio::sync::oneshot;

use crate::closed_loop::{Measurement, measure_calls};
use crate::data;
use crate::options::Load;

/// The operation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    /// Append 4 KiB and sync, repeatedly.
    Sync,
    /// Append a batch of records to several Raft logs at once and wait until all are synced.
    RaftLog { logs: usize, records: u64 },
    /// Write rows as Parquet to memory.
    #[cfg(feature = "offline")]
    Parquet,
}

impl Op {
    /// Measures the operation in `directory`, which is on the same disk as the servers' data.
    pub(crate) async fn measure(self, directory: &Path, load: Load) -> anyhow::Result<Measurement> {
        let directory = tempfile::tempdir_in(directory).context("create a directory")?;
        let path = directory.path().to_owned();
        match self {
            Self::Sync => tokio::task::spawn_blocking(move || syncs(&path, load.duration)).await?,
            #[cfg(feature = "offline")]
            Self::Parquet => tokio::task::spawn_blocking(move || parquet_writer::measure(load.duration)).await?,
            Self::RaftLog { logs, records } => raft_logs(&path, logs, records, load).await,
        }
    }
}

/// Calls `work` repeatedly on this thread.
fn repeat(duration: Duration, mut work: impl FnMut() -> anyhow::Result<()>) -> anyhow::Result<Measurement> {
    let (start, mut latencies) = (Instant::now(), Histogram::default());
    while start.elapsed() < duration {
        let begun = Instant::now();
        work()?;
        latencies.record(begun.elapsed());
    }
    let (calls, seconds) = (latencies.len(), start.elapsed().as_secs_f64());
    Ok(Measurement { per_second: calls as f64 / seconds, calls, latencies, longest_gap: Duration::ZERO })
}

fn syncs(directory: &Path, duration: Duration) -> anyhow::Result<Measurement> {
    let mut file = File::create(directory.join("sync"))?;
    repeat(duration, || {
        file.write_all(&[7; 4_096])?;
        Ok(file.sync_data()?)
    })
}

/// The types of a Raft log whose entries are bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct ByteEntries;

impl raft_log::Types for ByteEntries {
    type LogId = (u64, u64);
    type LogPayload = Vec<u8>;
    type Vote = u64;
    type Callback = SyncCallback;
    type UserData = String;

    fn log_index(id: &(u64, u64)) -> u64 {
        id.1
    }

    fn payload_size(payload: &Vec<u8>) -> u64 {
        payload.len() as u64
    }
}

struct SyncCallback(oneshot::Sender<std::io::Result<()>>);

impl raft_log::Callback for SyncCallback {
    fn send(self, result: std::io::Result<()>) {
        // The receiver may have stopped waiting.
        drop(self.0.send(result));
    }
}

/// A log with the index of its next entry.
struct Log(RaftLog<ByteEntries>, u64);

impl Log {
    /// Opens a log with the settings that `granary-consensus` uses.
    fn open(directory: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir(directory)?;
        let wal = chunked_wal::Config {
            dir: directory.to_string_lossy().into_owned(),
            read_buffer_size: None,
            chunk_max_records: None,
            chunk_max_size: Some(64 << 20),
            truncate_incomplete_record: Some(false),
            flush_batch_wait: Some(Duration::from_micros(5)),
            flush_batch_max_items: None,
            flush_queue_max_bytes: Some(64 << 20),
        };
        let config = Config { wal, log_cache_max_items: Some(1_024), log_cache_capacity: Some(8 << 20) };
        Ok(Self(RaftLog::open(Arc::new(config))?, 0))
    }

    fn append(&mut self, entry: Vec<u8>) -> anyhow::Result<oneshot::Receiver<std::io::Result<()>>> {
        let (sender, synced) = oneshot::channel();
        self.0.append([((1, self.1), entry)])?;
        self.1 += 1;
        self.0.flush(true, Some(SyncCallback(sender)))?;
        Ok(synced)
    }
}

async fn raft_logs(directory: &Path, logs: usize, records: u64, load: Load) -> anyhow::Result<Measurement> {
    let logs: anyhow::Result<Vec<_>> =
        (0..logs).map(|n| Ok(Mutex::new(Log::open(&directory.join(n.to_string()))?))).collect();
    let logs = Arc::new(logs?);
    let entry: Vec<u8> = (0..records).flat_map(|key| data::packed(key, 0)).collect();
    let callers = vec![(logs, entry); load.in_flight];
    measure_calls(callers, load.duration, |(logs, entry), _| async move {
        let synced: anyhow::Result<Vec<_>> = logs.iter().map(|log| log.lock().append(entry.clone())).collect();
        for synced in synced? {
            synced.await??;
        }
        Ok((logs, entry))
    })
    .await
}
