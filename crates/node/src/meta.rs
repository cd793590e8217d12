//! The state machine of the meta group: the catalog, which is pushed to its watchers at every change.
//!
//! The catalog is small (a few kilobytes per feature group), so each change pushes all of it, and a watcher that missed
//! changes has lost nothing. The meta group never decides which shard owns a slot: the shards do, at apply.

use std::future::Future;
use std::io::{self, Read, Write};
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use granary_catalog::CatalogState;
use granary_consensus::{SnapshotSource, StateMachine};
use granary_proto::internal;
use granary_types::ClusterId;
use parking_lot::Mutex;
use prost::Message;

use crate::local_catalog::LocalCatalog;

/// The catalog as a replicated state machine.
#[derive(Debug)]
pub struct MetaMachine {
    state: Mutex<CatalogState>,
    published: Arc<LocalCatalog>,
}

impl MetaMachine {
    /// Creates an empty catalog for `cluster`.
    pub(crate) fn new(cluster: ClusterId, published: Arc<LocalCatalog>) -> Self {
        Self { state: Mutex::new(CatalogState::new(cluster)), published }
    }

    fn publish(&self, state: &CatalogState) {
        if state.version() > self.published.view().version {
            self.published.offer(state.cluster(), Arc::new(state.to_wire()));
        }
    }
}

impl StateMachine for MetaMachine {
    fn apply(&self, index: u64, command: &Bytes) -> io::Result<Bytes> {
        let command = internal::MetaCommand::decode(command.clone()).map_err(io::Error::other)?;
        let mut state = self.state.lock();
        let reply = state.apply(index, &command).map_err(io::Error::other)?;
        self.publish(&state);
        Ok(Bytes::from(reply.encode_to_vec()))
    }

    fn wait_for_capacity(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::ready(()))
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotSource>> {
        let catalog = self.state.lock().to_wire();
        Ok(Box::new(CatalogSnapshot(catalog.encode_to_vec())))
    }

    fn restore(&self, _index: u64, body: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        body.read_to_end(&mut bytes)?;
        let catalog = internal::Catalog::decode(Bytes::from(bytes)).map_err(io::Error::other)?;
        let restored = CatalogState::from_wire(&catalog).map_err(io::Error::other)?;
        let mut state = self.state.lock();
        *state = restored;
        self.publish(&state);
        Ok(())
    }
}

struct CatalogSnapshot(Vec<u8>);

impl SnapshotSource for CatalogSnapshot {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.0)
    }
}
