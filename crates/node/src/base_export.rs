//! Streams the state of a store as a base of the backup, without a copy on disk.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use granary_online_store::ShardStore;
use granary_proto::internal::BasePart;
use granary_runtime::Runtime;
use granary_types::{Error, with_causes};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::reclaim::unavailable;

const PART_BYTES: usize = 1 << 20;
const QUEUED_PARTS: usize = 2;
/// An export keeps obsolete SSTables on disk, so it ends when its reader takes nothing for this time.
const READER_TIMEOUT: Duration = Duration::from_mins(2);

/// The parts of the store's present state, which has at least the entries up to `applied`. Only a complete base has a
/// last part.
pub(crate) fn export_base(
    runtime: &Runtime,
    store: Arc<ShardStore>,
    applied: u64,
) -> BoxStream<'static, Result<BasePart, Error>> {
    let ((sender, parts), own) = (mpsc::channel(QUEUED_PARTS), runtime.clone());
    let mut writer = PartWriter { sender: sender.clone(), runtime: runtime.clone(), tokio: Handle::current() };
    runtime.spawn_until_shutdown("export-base", async move {
        let exported = own.blocking(move || writer.export(&store, applied)).await.flatten();
        let last = exported.map(|()| BasePart { is_last: true, ..BasePart::default() });
        drop(sender.send(last.map_err(|error| unavailable("export a base", with_causes(&error)))).await);
    });
    ReceiverStream::new(parts).boxed()
}

struct PartWriter {
    sender: mpsc::Sender<Result<BasePart, Error>>,
    runtime: Runtime,
    tokio: Handle,
}

impl PartWriter {
    fn export(&mut self, store: &ShardStore, applied: u64) -> io::Result<()> {
        let pinned = store.pin_snapshot().map_err(io::Error::other)?;
        let taken_at_ms = self.runtime.now_millis() + 1;
        self.send(BasePart { index: pinned.index().max(applied), taken_at_ms, ..BasePart::default() })?;
        pinned.export_to(self).map_err(io::Error::other)
    }

    fn send(&self, part: BasePart) -> io::Result<()> {
        let (send, shutdown) = (self.sender.send_timeout(Ok(part), READER_TIMEOUT), self.runtime.shutdown_token());
        match self.tokio.block_on(shutdown.run_until_cancelled(send)) {
            Some(Ok(())) => Ok(()),
            _ => Err(io::Error::other("the reader has gone, or the replica stops")),
        }
    }
}

impl Write for PartWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let body = Bytes::copy_from_slice(&bytes[..bytes.len().min(PART_BYTES)]);
        self.send(BasePart { body: body.clone(), ..BasePart::default() }).map(|()| body.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
