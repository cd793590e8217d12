//! Transfer of snapshot files between replicas, in chunks of the file as it is on the sender's disk.
//!
//! The sender reads only as fast as the receiver accepts chunks. The receiver checks each chunk, writes a file of its
//! own, verifies the whole file and only then passes it to Raft. It keeps the part that an interrupted transfer has
//! brought, and the next transfer of the same file resumes there. A file that turns out to be damaged is removed.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt};
use granary_proto::convert::cluster_to_wire;
use granary_proto::internal as wire;
use granary_runtime::Runtime;
use tonic::{Status, Streaming};

use crate::Error;
use crate::codec::vote_to_wire;
use crate::network::peers::{PeerPool, consensus_client};
use crate::snapshot::{FileId, SnapshotFile, SnapshotStore};
use crate::spec::{GroupSpec, Member};
use crate::stats::Stats;
use crate::type_config::Vote;

const CHUNK_LEN: u64 = 1 << 20;

/// The chunks of the file from `offset` on. Each is read when the one before it was accepted. If the file cannot be
/// read, the stream ends early, and the receiver refuses the file as incomplete.
pub(crate) fn chunks(
    file: SnapshotFile,
    id: FileId,
    offset: u64,
    header: wire::PeerHeader,
    vote: Option<&Vote>,
    runtime: Runtime,
) -> impl Stream<Item = wire::SnapshotChunk> + Send + 'static {
    let first = Some((header, vote.map(vote_to_wire)));
    futures::stream::unfold((file, runtime, offset, first), move |(file, runtime, offset, mut first)| async move {
        if offset >= id.len {
            return None;
        }
        let source = file.clone();
        let data = match runtime.blocking(move || read_chunk(&source, offset)).await.flatten() {
            Ok(data) => data,
            Err(error) => {
                tracing::error!(path = %file.path().display(), %error, "snapshot cannot be read");
                return None;
            }
        };
        let next = offset + data.len() as u64;
        let crc = crc32fast::hash(&data);
        let (total_bytes, checksum) = if first.is_some() { (id.len, id.checksum) } else { (0, 0) };
        let (header, vote) = first.take().unzip();
        let data = data.into();
        let chunk = wire::SnapshotChunk { header, vote: vote.flatten(), total_bytes, offset, data, crc, checksum };
        Some((chunk, (file, runtime, next, first)))
    })
}

/// Delays chunks so that no more than `bytes_per_second` are sent on average.
pub(crate) fn rate_limited<S: Stream<Item = wire::SnapshotChunk>>(
    chunks: S,
    bytes_per_second: u64,
    runtime: &Runtime,
) -> impl Stream<Item = wire::SnapshotChunk> + use<S> {
    let mut due = runtime.instant();
    chunks.then(move |chunk| {
        let wait = tokio::time::sleep_until(due);
        due += Duration::from_secs_f64(chunk.data.len() as f64 / bytes_per_second.max(1) as f64);
        wait.map(|()| chunk)
    })
}

fn read_chunk(file: &SnapshotFile, offset: u64) -> io::Result<Vec<u8>> {
    let len = CHUNK_LEN.min(file.file_len() - offset);
    let mut data = vec![0; usize::try_from(len).expect("a chunk is a mebibyte at most")];
    file.read_at(&mut data, offset)?;
    Ok(data)
}

/// Fetches the newest snapshot of a peer and installs it, before this replica starts.
///
/// This is for a replica that has its Raft log, but no valid snapshot that covers the purged part of the log
/// ([`Error::SnapshotMissing`]). It does not change votes or the log, because a snapshot contains only committed
/// entries.
///
/// # Errors
/// [`Error::Raft`] if the peer has no snapshot, does not respond or sends a damaged one; [`Error::Io`].
pub async fn fetch_snapshot(spec: &GroupSpec, peers: &PeerPool, from: &Member, runtime: &Runtime) -> Result<(), Error> {
    let refused = |what: String| Error::Raft(format!("fetch snapshot from {}: {what}", from.address));
    let header = wire::PeerHeader {
        cluster: cluster_to_wire(spec.cluster),
        group: spec.group.0,
        from_replica: spec.replica.0,
        to_replica: from.replica.0,
        ..Default::default()
    };
    let dir = spec.dir.join("snapshots");
    let store = SnapshotStore::open(&dir, spec.cluster, spec.group).map_err(|error| refused(error.to_string()))?;
    let store = Arc::new(store);
    let (id, offset) = store.partial().unwrap_or((FileId { len: 0, checksum: 0 }, 0));
    let mut client = consensus_client(peers.channel(&from.address).map_err(|error| refused(error.to_string()))?);
    let (total_bytes, checksum) = (id.len, id.checksum);
    let request = wire::FetchSnapshotRequest { header: Some(header), total_bytes, checksum, offset };
    let mut chunks = client.fetch_snapshot(request).await.map_err(|status| refused(status.to_string()))?.into_inner();
    let first = chunks.message().await.map_err(|status| refused(status.to_string()))?;
    let first = first.ok_or_else(|| refused("peer has no snapshot".to_owned()))?;
    let received = receive(&store, &Stats::default(), runtime, first, chunks).await;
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
    let mut next = Some(first);
    while let Some(chunk) = next {
        if chunk.offset != offset || chunk.data.is_empty() || offset + chunk.data.len() as u64 > id.len {
            return Err(Status::invalid_argument("snapshot chunks do not follow each other"));
        }
        if crc32fast::hash(&chunk.data) != chunk.crc {
            stats.snapshot_chunks_refused.add(1);
            tracing::warn!(path = %path.display(), offset, "refusing a damaged chunk of a snapshot");
            return Err(Status::data_loss(format!("snapshot chunk is damaged: offset={offset}")));
        }
        let len = chunk.data.len() as u64;
        let write = move || file.write_all(&chunk.data).map(|()| file);
        file = runtime.blocking(write).await.flatten().map_err(|error| internal(&error))?;
        offset += len;
        stats.snapshot_bytes_received.add(len);
        next = rest.next().await.transpose()?;
    }
    if offset != id.len {
        return Err(Status::invalid_argument("snapshot ended early"));
    }
    drop(file);
    let store = Arc::clone(store);
    let received = runtime.blocking(move || verify_received(&store, &path)).await.flatten();
    received.map_err(|error| Status::data_loss(format!("snapshot is refused: {error}")))
}

/// Verifies the complete file. If that fails, the file is removed, because a transfer could not resume from it.
fn verify_received(store: &SnapshotStore, path: &Path) -> io::Result<SnapshotFile> {
    let received = store.receive(path);
    if received.is_err() {
        std::fs::remove_file(path)?;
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
        let sent = rate_limited(futures::stream::repeat(chunk).take(3), 2_000, &runtime);
        assert_eq!(sent.count().await, 3);
        assert!(began.elapsed() >= Duration::from_millis(99));
    }
}
