//! Sends a leader's snapshot to a member.
//!
//! openraft repeats a failed transfer with the newest snapshot, which under load is another one each time. So an
//! interrupted transfer is resumed here, for as long as it advances.

use std::io;
use std::time::Duration;

use granary_proto::internal as wire;
use openraft::errors::{Timeout, Unreachable};
use openraft::network::RPCTypes;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::{PeerClient, RpcError};
use crate::codec::vote_to_wire;
use crate::peers::consensus_client;
use crate::snapshot::export::Export;
use crate::snapshot::{FileId, SnapshotFile, transfer};
use crate::type_config::Vote;

/// How long, and at which interval, the receiver of an interrupted transfer is asked until it responds again.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
const RESUME_INTERVAL: Duration = Duration::from_millis(500);

/// The permissions to send a snapshot to a node, and to export one.
pub(super) type Slots = (OwnedSemaphorePermit, OwnedSemaphorePermit);

impl PeerClient {
    pub(super) async fn send_snapshot(
        &mut self,
        vote: &Vote,
        file: SnapshotFile,
        timeout: Duration,
    ) -> Result<wire::SnapshotResponse, RpcError> {
        let unusable = |error: io::Error| Unreachable::new(&error);
        let mut slots = self.first_slots(&file).await?;
        let export = Export::new(&self.snapshots, file).map_err(unusable)?;
        let slowest = transfer::BYTES_PER_SECOND_MIN.min(self.snapshot_bytes_per_second / 2).max(1);
        let timeout = timeout + Duration::from_secs(self.snapshots.state_bytes() / slowest);
        let mut offset = self.received_bytes(export.id).await?;
        loop {
            let (header, vote) = (Some(self.header()), Some(vote_to_wire(vote)));
            let first = wire::SnapshotChunk { header, vote, offset, ..Default::default() };
            // The export ends with this future, even if the connection keeps the request's stream.
            let ((to, request), mut client) = (mpsc::channel(1), consensus_client(self.channel()?));
            let chunks = export.clone().chunks(first, slots.1, &self.runtime);
            let forward = transfer::forward(chunks, to, self.snapshot_bytes_per_second, &self.stats, &self.runtime);
            let install = client.install_snapshot(ReceiverStream::new(request));
            let response = tokio::select! {
                biased;
                Err(error) = forward => return Err(unusable(error).into()),
                response = self.with_timeout(RPCTypes::InstallSnapshot, timeout, install) => response,
            };
            let Err(error) = response else { return response };
            drop(slots.0);
            offset = self.wait_for_receiver(export.id).await.filter(|received| *received > offset).ok_or(error)?;
            slots = self.slots().await;
        }
    }

    /// Waits for the slots. If there is a newer snapshot than `file` by then, it keeps them for that one, and returns the
    /// error after which openraft tries again at once.
    async fn first_slots(&mut self, file: &SnapshotFile) -> Result<Slots, RpcError> {
        if let Some(slots) = self.reserved_slots.take() {
            return Ok(slots);
        }
        // A peer that does not respond must not take the slots of others.
        self.received_bytes(FileId::default()).await?;
        let (began, slots) = (self.runtime.instant(), self.slots().await);
        if self.snapshots.newest().is_some_and(|newest| newest.id().ok() == file.id().ok()) {
            return Ok(slots);
        }
        self.reserved_slots = Some(slots);
        let (id, target, timeout) = (self.header.from_replica, self.header.to_replica, began.elapsed());
        Err(Timeout { action: RPCTypes::InstallSnapshot, id, target, timeout }.into())
    }

    async fn slots(&self) -> Slots {
        (self.peers.snapshot_slot(&self.peer).await, self.peers.export_slot().await)
    }

    /// How much of the exported file the peer has from an interrupted transfer.
    async fn received_bytes(&self, id: FileId) -> Result<u64, RpcError> {
        let request =
            wire::SnapshotProgressRequest { header: Some(self.header()), total_bytes: id.len, checksum: id.checksum };
        let mut client = consensus_client(self.channel()?);
        Ok(self
            .with_timeout(RPCTypes::InstallSnapshot, self.append_timeout, client.snapshot_progress(request))
            .await?
            .offset)
    }

    async fn wait_for_receiver(&self, id: FileId) -> Option<u64> {
        let began = self.runtime.instant();
        while began.elapsed() < RESUME_TIMEOUT && !self.runtime.sleep_or_shutdown(RESUME_INTERVAL).await {
            if let Ok(received) = self.received_bytes(id).await {
                return Some(received);
            }
        }
        None
    }
}
