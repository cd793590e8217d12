//! An exported snapshot: a snapshot file that refers to no other files, for another replica.
//!
//! It is produced while it is sent, and never lies on the sender's disk. Its bytes depend only on the snapshot, so a
//! transfer resumes by producing them again and skipping those that have arrived.

use std::io::{self, Write};
use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use granary_proto::internal as wire;
use granary_runtime::Runtime;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use crate::snapshot::{FileId, SnapshotFile, SnapshotStore};

const CHUNK_LEN: usize = 1 << 20;

/// A snapshot for another replica. The files that it refers to are kept until the last clone is dropped.
#[derive(Debug, Clone)]
pub(crate) struct Export {
    store: Arc<SnapshotStore>,
    file: Arc<SnapshotFile>,
    pub(crate) id: FileId,
}

impl Export {
    pub(crate) fn new(store: &Arc<SnapshotStore>, file: SnapshotFile) -> io::Result<Self> {
        Ok(Self { id: file.id()?, file: store.pin(file), store: Arc::clone(store) })
    }

    /// The chunks from `first.offset` on; the first one has the header and the vote of `first`. A blocking thread
    /// produces them as fast as they are taken, until the stream is dropped, and holds `slot` for so long.
    pub(crate) fn chunks(
        self,
        first: wire::SnapshotChunk,
        slot: impl Send + 'static,
        runtime: &Runtime,
    ) -> BoxStream<'static, io::Result<wire::SnapshotChunk>> {
        // In a simulation, nothing else runs until blocking work has ended.
        let (sender, chunks) = mpsc::channel(if runtime.is_simulated() { Semaphore::MAX_PERMITS } else { 1 });
        let next = wire::SnapshotChunk { total_bytes: self.id.len, checksum: self.id.checksum, ..first };
        let mut out = ChunkWriter { to_skip: next.offset, next, data: Vec::new(), sender };
        let produce = move || {
            let _slot = slot;
            let produced = self.store.export(&self.file, &mut out).and_then(|()| out.send(true));
            if let Err(error) = &produced
                && !out.sender.is_closed()
            {
                tracing::warn!(path = %self.file.path().display(), %error, "snapshot cannot be exported");
                self.file.mark_unusable();
            }
            produced
        };
        let runtime = runtime.background();
        let failure = async move { futures::stream::iter(runtime.blocking(produce).await.flatten().err().map(Err)) };
        futures::stream::select(ReceiverStream::new(chunks).map(Ok), failure.flatten_stream()).boxed()
    }
}

struct ChunkWriter {
    to_skip: u64,
    /// The next chunk, without its data.
    next: wire::SnapshotChunk,
    data: Vec<u8>,
    sender: mpsc::Sender<wire::SnapshotChunk>,
}

impl ChunkWriter {
    fn send(&mut self, is_last: bool) -> io::Result<()> {
        let data = std::mem::take(&mut self.data);
        let after = wire::SnapshotChunk { offset: self.next.offset + data.len() as u64, ..Default::default() };
        let chunk = std::mem::replace(&mut self.next, after);
        match self.sender.try_send(wire::SnapshotChunk {
            crc: crc32fast::hash(&data),
            data: data.into(),
            is_last,
            ..chunk
        }) {
            Err(mpsc::error::TrySendError::Full(chunk)) => self.sender.blocking_send(chunk).map_err(|_| ended()),
            sent => sent.map_err(|_| ended()),
        }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.sender.is_closed() {
            return Err(ended());
        }
        if self.to_skip > 0 {
            let skipped = bytes.len().min(usize::try_from(self.to_skip).unwrap_or(usize::MAX));
            self.to_skip -= skipped as u64;
            return Ok(skipped);
        }
        if self.data.len() == CHUNK_LEN {
            self.send(false)?;
        }
        let room = CHUNK_LEN - self.data.len();
        self.data.reserve_exact(room);
        self.data.write(&bytes[..bytes.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn ended() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "transfer of the snapshot has ended")
}
