//! Transfer of [exported](super::export) snapshot files between replicas, in chunks.
//!
//! The sender reads only as fast as the receiver accepts chunks. The receiver checks each chunk, writes a file of its
//! own, verifies the whole file and only then passes it to Raft. It keeps the part that an interrupted transfer has
//! brought, and the next transfer of the same file resumes there. A file that turns out to be damaged is removed.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use granary_encryption::Cipher;
use granary_proto::convert::cluster_to_wire;
use granary_proto::internal as wire;
use granary_runtime::Runtime;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use crate::Error;
use crate::peers::{PeerPool, consensus_client};
use crate::snapshot::{FileId, SnapshotFile, SnapshotStore};
use crate::spec::{GroupSpec, Member};
use crate::stats::Stats;

/// How long a receiver waits for the next chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeouts allow for a replica that exports, verifies and restores a snapshot this slowly.
pub(crate) const BYTES_PER_SECOND_MIN: u64 = 2 << 20;

/// Passes chunks on, no more than `bytes_per_second`, until they end or `to` is closed.
pub(crate) async fn forward(
    mut chunks: impl Stream<Item = io::Result<wire::SnapshotChunk>> + Unpin,
    to: mpsc::Sender<wire::SnapshotChunk>,
    bytes_per_second: u64,
    stats: &Stats,
    runtime: &Runtime,
) -> io::Result<()> {
    let mut due = runtime.instant();
    while let Some(chunk) = chunks.next().await.transpose()? {
        let len = chunk.data.len() as u64;
        due = due.max(runtime.instant());
        tokio::time::sleep_until(due).await;
        due += Duration::from_secs_f64(len as f64 / bytes_per_second.max(1) as f64);
        if to.send(chunk).await.is_err() {
            break;
        }
        stats.snapshot_bytes_sent.add(len);
    }
    Ok(())
}

/// Fetches a snapshot of a peer's state and installs it, before this replica starts. It goes on for as long as chunks
/// arrive, or until shutdown.
///
/// This is for a replica that has its Raft log, but no valid snapshot that covers the purged part of the log
/// ([`Error::SnapshotMissing`]). It does not change votes or the log, because a snapshot contains only committed
/// entries.
///
/// # Errors
/// [`Error::Raft`] if the peer has no snapshot, does not respond or sends a damaged one; [`Error::Io`].
pub async fn fetch_snapshot(
    spec: &GroupSpec,
    peers: &PeerPool,
    from: &Member,
    runtime: &Runtime,
    cipher: Option<Cipher>,
) -> Result<(), Error> {
    let refused = |what: String| Error::Raft(format!("fetch snapshot from {}: {what}", from.address));
    let header = wire::PeerHeader {
        cluster: cluster_to_wire(spec.cluster),
        group: spec.group.0,
        from_replica: spec.replica.0,
        to_replica: from.replica.0,
        ..Default::default()
    };
    let dir = spec.dir.join("snapshots");
    let store =
        SnapshotStore::open(&dir, spec.cluster, spec.group, cipher).map_err(|error| refused(error.to_string()))?;
    let store = Arc::new(store);
    let (id, offset) = store.partial().unwrap_or_default();
    let mut client = consensus_client(peers.channel(&from.address).map_err(|error| refused(error.to_string()))?);
    let (total_bytes, checksum) = (id.len, id.checksum);
    let request = wire::FetchSnapshotRequest { header: Some(header), total_bytes, checksum, offset };
    let fetch = async {
        // The peer produces the part that is here again, before it sends the rest.
        let timeout = CHUNK_TIMEOUT + Duration::from_secs(offset / BYTES_PER_SECOND_MIN);
        let response = tokio::time::timeout(timeout, client.fetch_snapshot(request)).await;
        let mut chunks = response.map_err(|_| Status::deadline_exceeded("peer does not respond"))??.into_inner();
        let first = next_chunk(&mut chunks, timeout).await?;
        receive(&store, &Stats::default(), runtime, first, chunks).await
    };
    let received = tokio::select! {
        received = fetch => received,
        () = runtime.shutdown_begun() => Err(Status::cancelled("node is shutting down")),
    };
    let received = received.map_err(|status| refused(status.to_string()))?;
    let installed = runtime.blocking(move || store.install(&received)).await.flatten();
    installed.map_err(Error::io("install snapshot", dir))?;
    Ok(())
}

/// Receives the rest of a file, of which `first` is the next chunk, and verifies the whole file.
///
/// # Errors
/// `InvalidArgument` if the chunks do not follow each other or the part that is already here, `DataLoss` if a chunk or
/// the file is damaged or foreign, `Internal` if the file cannot be written.
pub(crate) async fn receive(
    store: &Arc<SnapshotStore>,
    stats: &Stats,
    runtime: &Runtime,
    first: wire::SnapshotChunk,
    mut rest: Streaming<wire::SnapshotChunk>,
) -> Result<SnapshotFile, Status> {
    let id = FileId { len: first.total_bytes, checksum: first.checksum };
    let mut offset = first.offset;
    let here = Arc::clone(store);
    let opened = runtime.blocking(move || here.open_partial(id, offset)).await.flatten();
    let (path, mut file) = opened.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => Status::invalid_argument(error.to_string()),
        _ => internal(&error),
    })?;
    if offset > 0 {
        stats.snapshots_resumed.add(1);
    }
    let mut chunk = first;
    loop {
        if runtime.is_shutting_down() {
            return Err(Status::unavailable("replica has stopped"));
        }
        if chunk.offset != offset {
            return Err(Status::invalid_argument("snapshot chunks do not follow each other"));
        }
        if crc32fast::hash(&chunk.data) != chunk.crc {
            stats.snapshot_chunks_refused.add(1);
            tracing::warn!(path = %path.display(), offset, "refusing a damaged chunk of a snapshot");
            return Err(Status::data_loss(format!("snapshot chunk is damaged: offset={offset}")));
        }
        let (len, data, store) = (chunk.data.len() as u64, chunk.data, Arc::clone(store));
        // A part that has filled the disk must not keep it full.
        let write = move || file.write_all(&data).map(|()| file).inspect_err(|_| drop(store.remove_partial()));
        file = runtime.blocking(write).await.flatten().map_err(|error| internal(&error))?;
        offset += len;
        stats.snapshot_bytes_received.add(len);
        if chunk.is_last {
            break;
        }
        chunk = next_chunk(&mut rest, CHUNK_TIMEOUT).await?;
    }
    runtime.blocking(move || file.finish().map(drop)).await.flatten().map_err(|error| internal(&error))?;
    let store = Arc::clone(store);
    let received = runtime.blocking(move || verify_received(&store, &path)).await.flatten();
    received.map_err(|error| Status::data_loss(format!("snapshot is refused: {error}")))
}

async fn next_chunk(
    chunks: &mut Streaming<wire::SnapshotChunk>,
    timeout: Duration,
) -> Result<wire::SnapshotChunk, Status> {
    let chunk = tokio::time::timeout(timeout, chunks.message()).await;
    let chunk = chunk.map_err(|_| Status::deadline_exceeded("no chunk of the snapshot arrives"))??;
    chunk.ok_or_else(|| Status::invalid_argument("snapshot ended early"))
}

/// Verifies the complete file. If that fails, the file is removed, because a transfer could not resume from it.
fn verify_received(store: &SnapshotStore, path: &Path) -> io::Result<SnapshotFile> {
    // Under its own name, neither another transfer nor a compaction touches it while it waits to be installed.
    let complete = store.temporary_path();
    std::fs::rename(path, &complete)?;
    let received = store.receive(&complete);
    if received.is_err() {
        std::fs::remove_file(complete)?;
    }
    Ok(received?)
}

fn internal(error: &io::Error) -> Status {
    Status::internal(format!("write snapshot: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn chunks_are_sent_no_faster_than_the_given_rate() {
        let (runtime, chunk) =
            (Runtime::system(), wire::SnapshotChunk { data: vec![0; 100].into(), ..Default::default() });
        let began = runtime.instant();
        let ((to, received), stats) = (mpsc::channel(3), Stats::default());
        forward(futures::stream::repeat(chunk).take(3).map(Ok), to, 2_000, &stats, &runtime).await.expect("no error");
        assert_eq!((received.len(), stats.snapshot_bytes_sent.get()), (3, 300));
        assert!(began.elapsed() >= Duration::from_millis(99));
    }
}
