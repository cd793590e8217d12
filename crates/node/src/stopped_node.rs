//! Reads the data directory of a node that does not run, to salvage what the backup lacks.

use std::io::Read;
use std::path::{Path, PathBuf};

use futures::stream::BoxStream;
use granary_catalog::CatalogState;
use granary_consensus::SharedLog;
use granary_consensus::snapshot::{SnapshotFile, SnapshotStore};
use granary_encryption::{Cipher, WrappingKeys};
use granary_online_store::ShardStore;
use granary_proto::internal::{BasePart, Catalog, MetaCommand, ReadLogRequest, ReadLogResponse};
use granary_runtime::Runtime;
use granary_types::{ClusterId, Error, ErrorKind, NodeId, ReplicaId, ShardId, with_causes};
use prost::Message;

use crate::base_export::export_base;
use crate::membership::identity::{self, Identity};
use crate::raft_log;

/// A locked data directory, which may be a copy. All methods block.
#[derive(Debug)]
pub struct StoppedNode {
    dir: PathBuf,
    cluster: ClusterId,
    id: NodeId,
    logs: SharedLog,
    identity: Identity,
    cipher: Option<Cipher>,
}

impl StoppedNode {
    /// Opens a directory. As at the start of a node, a torn end of its Raft log is removed.
    ///
    /// # Errors
    /// `InUse` while the node runs, `Invalid` if the directory belongs to no cluster or needs another key, `Corrupt`.
    pub async fn open(dir: &Path, keys: &WrappingKeys) -> Result<Self, Error> {
        let identity = Identity::read(dir).map_err(|error| {
            let kind =
                if matches!(error, identity::Error::InUse { .. }) { ErrorKind::InUse } else { ErrorKind::Invalid };
            Error { kind, ..unreadable(dir, &error) }
        })?;
        let unused = || Error::invalid(format!("the node has never joined a cluster: path={}", dir.display()));
        let (cluster, id) = identity.membership().ok_or_else(unused)?;
        let cipher = identity.cipher(keys).await.map_err(|error| Error::invalid(unreadable(dir, &error).message))?;
        let settings = granary_consensus::Settings { cipher: cipher.clone(), ..Default::default() };
        let logs = SharedLog::open(&raft_log::log_dir(dir), &settings);
        Ok(Self {
            dir: dir.to_owned(),
            cluster,
            id,
            logs: logs.map_err(|error| unreadable(dir, &error))?,
            identity,
            cipher,
        })
    }

    /// The node's cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The node's id in that cluster.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The node's newest replica of a shard.
    pub fn replica_of(&self, shard: ShardId) -> Option<ReplicaId> {
        self.identity.replicas().into_iter().filter(|(own, _)| *own == shard).map(|(_, replica)| replica).max()
    }

    /// The first of the requested entries of the Raft log, committed or not.
    ///
    /// # Errors
    /// `Corrupt`.
    pub fn read_log(&self, request: &ReadLogRequest) -> Result<ReadLogResponse, Error> {
        self.logs.read_commands(request).map_err(|error| unreadable(&self.dir, &error))
    }

    /// The newest snapshot of a replica, or else the empty state, as a base of the backup.
    ///
    /// # Errors
    /// `Corrupt`.
    pub fn read_base(
        &self,
        runtime: &Runtime,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<BoxStream<'static, Result<BasePart, Error>>, Error> {
        let dir = raft_log::replica_dir(&self.dir, shard, replica);
        let store =
            ShardStore::open(&dir.join("sstables"), granary_online_store::Settings::default(), self.cipher.clone());
        let (store, snapshot) = (store.map_err(|error| unreadable(&dir, &error))?, self.snapshot(shard, replica)?);
        if let Some(snapshot) = &snapshot {
            store.restore(snapshot.index(), &mut snapshot.body()).map_err(|error| unreadable(&dir, &error))?;
        }
        Ok(export_base(runtime, store, snapshot.map_or(0, |snapshot| snapshot.index())))
    }

    /// The catalog after all entries of the node's replica of the meta group. `None` unless that continues `known`.
    ///
    /// # Errors
    /// `Corrupt`.
    pub fn catalog_after(&self, known: &Catalog) -> Result<Option<Catalog>, Error> {
        let founding = self.identity.meta_membership().map(|meta| ReplicaId(meta.replica));
        let Some(replica) = self.replica_of(ShardId::META).or(founding) else { return Ok(None) };
        let failed = |error: &dyn std::error::Error| unreadable(&self.dir, error);
        let (mut state, mut index) = (CatalogState::new(self.cluster), 0);
        if let Some(snapshot) = self.snapshot(ShardId::META, replica)? {
            let mut body = Vec::new();
            snapshot.body().read_to_end(&mut body).map_err(|error| failed(&error))?;
            state = CatalogState::from_wire(&Catalog::decode(&body[..]).map_err(|error| failed(&error))?)?;
            index = snapshot.index();
        }
        let request = ReadLogRequest { shard: 0, replica: replica.0, after_index: 0, until_index: u64::MAX };
        while let Some(chunk) = self.read_log(&ReadLogRequest { after_index: index, ..request })?.chunk
            && !chunk.commands.is_empty()
        {
            for command in chunk.commands {
                index += 1;
                if !command.is_empty() {
                    let command = MetaCommand::decode(command).map_err(|error| failed(&error))?;
                    state.apply(index, &command).map_err(|error| failed(&error))?;
                }
                // The last entries of a deposed leader.
                if index == known.version && state.to_wire() != *known {
                    return Ok(None);
                }
            }
        }
        Ok((state.version() > known.version).then(|| state.to_wire()))
    }

    fn snapshot(&self, shard: ShardId, replica: ReplicaId) -> Result<Option<SnapshotFile>, Error> {
        let dir = raft_log::replica_dir(&self.dir, shard, replica).join("snapshots");
        Ok(SnapshotStore::open(&dir, self.cluster, shard, self.cipher.clone())
            .map_err(|error| unreadable(&dir, &error))?
            .newest())
    }
}

fn unreadable(dir: &Path, error: &dyn std::error::Error) -> Error {
    Error::new(ErrorKind::Corrupt, format!("read the data directory {}: {}", dir.display(), with_causes(error)))
}
