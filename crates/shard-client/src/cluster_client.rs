//! The calls to the nodes that change or read a whole cluster: those of backups, restores and administration.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use granary_catalog::{CatalogSync, CatalogView};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::{kind_of_code, stream_to_wire};
use granary_proto::internal::backup_client::BackupClient;
use granary_proto::internal::backup_leader_request::Call;
use granary_proto::internal::erasure_client::ErasureClient;
use granary_proto::internal::meta_client::MetaClient;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{
    BackupLeaderRequest, BackupLeaderResponse, BackupPollRequest, BackupPollResponse, BasePart, MetaCommand, MetaReply,
    ProposeRequest, ReadBaseRequest, ReadLogRequest, ReadLogResponse, RemoveTracesRequest, meta_reply,
};
use granary_runtime::{Backoff, Runtime};
use granary_transport::Channel;
use granary_types::{Error, ErrorKind, NodeId, StreamId};
use tokio::sync::watch;
use tonic::Status;

use crate::{Deadline, ReplicaCallError, ReplicaClient, ReplicaPolicy, Settings, not_leader};

/// Short, because a node that hangs delays the backup of all shards.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A replica writes its memtable before it sends the first cell.
const PART_TIMEOUT: Duration = Duration::from_mins(5);
/// How long a Raft group may be without a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node may take to rewrite its Raft log.
const REWRITE_TIMEOUT: Duration = Duration::from_mins(30);
const SHARDS_IN_FLIGHT: usize = 64;

/// Calls the nodes of one cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ClusterClient {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    replicas: Arc<ReplicaClient>,
    sync: Arc<CatalogSync>,
}

impl ClusterClient {
    /// A client for the nodes in `catalog`, with the credentials of `runtime`.
    pub fn new(runtime: &Runtime, catalog: watch::Receiver<Arc<CatalogView>>) -> Self {
        let settings = Settings { attempt_timeout: CALL_TIMEOUT, ..Default::default() };
        let replicas = Arc::new(ReplicaClient::new(runtime, catalog.clone(), settings, Default::default()));
        Self { runtime: runtime.clone(), replicas, sync: Arc::new(CatalogSync::new(runtime, catalog.clone())), catalog }
    }

    /// The clock and the tasks.
    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// The newest catalog that has arrived.
    pub fn catalog(&self) -> Arc<CatalogView> {
        Arc::clone(&self.catalog.borrow())
    }

    /// A catalog with every change that was acknowledged before.
    ///
    /// # Errors
    /// `Unavailable` if the meta group does not respond within `limit`.
    pub async fn current_catalog(&self, limit: Duration) -> Result<Arc<CatalogView>, Error> {
        self.sync.run(limit).await.map(|()| self.catalog())
    }

    /// Changes the catalog by a command that can be repeated. [`Self::catalog`] has the change afterwards.
    ///
    /// # Errors
    /// The refusal of the meta group; `Unavailable` or `Unknown` if it has no leader for a minute.
    pub async fn propose(&self, command: Command) -> Result<(), Error> {
        let request = ProposeRequest { command: Some(MetaCommand { command: Some(command) }) };
        let (deadline, mut backoff) = (self.runtime.instant() + LEADER_TIMEOUT, backoff());
        let reply = loop {
            match self.propose_once(&request, backoff.failures() as usize).await {
                Err(error) if error.kind.is_temporary() && self.runtime.instant() < deadline => {}
                reply => break reply?,
            }
            self.runtime.sleep(backoff.next_pause(&self.runtime)).await;
        };
        if let Some(meta_reply::Result::Error(refused)) = reply.result {
            return Err(Error::new(kind_of_code(&refused.kind), refused.message));
        }
        let mut catalog = self.catalog.clone();
        granary_catalog::watch::wait_for(&mut catalog, |view| view.version >= reply.version, LEADER_TIMEOUT)
            .await
            .map(drop)
    }

    async fn propose_once(&self, request: &ProposeRequest, turn: usize) -> Result<MetaReply, Error> {
        let node = self.catalog().nodes().iter().cycle().nth(turn).map_or(NodeId(0), |node| node.id);
        let response = within(CALL_TIMEOUT, MetaClient::new(self.channel(node)?).propose(request.clone())).await?;
        Ok(response.into_inner().reply.unwrap_or_default())
    }

    /// Waits until the backup has all that the shards have acknowledged. Returns at once if there is no backup.
    ///
    /// # Errors
    /// `Unavailable` after `timeout`.
    pub async fn wait_for_backup(&self, timeout: Duration) -> Result<(), Error> {
        let wait = |stream| async move {
            let mut awaited = Some(0);
            while let Some(index) = awaited.filter(|_| self.catalog().has_backup()) {
                let response = self.call_leader(stream, Call::WaitForBackup(index)).await?;
                awaited = Some(response.awaited_index).filter(|index| *index > 0);
            }
            Ok(())
        };
        let all = stream::iter(self.streams()).map(wait).buffer_unordered(SHARDS_IN_FLIGHT).try_collect();
        let message = "the backup has not got the newest writes in time: see `granary status`, and check the compactor";
        tokio::time::timeout(timeout, all).await.unwrap_or_else(|_| Err(Error::new(ErrorKind::Unavailable, message)))
    }

    /// The streams of all shards.
    pub fn streams(&self) -> Vec<StreamId> {
        self.catalog().shards().iter().map(|shard| shard.stream).collect()
    }

    /// Makes shards refuse writes and loads, or accept them again.
    ///
    /// # Errors
    /// That of a shard which has failed, after all others were called.
    pub async fn set_read_only(&self, streams: Vec<StreamId>, value: bool) -> Result<(), Error> {
        self.catalog().membership().check_formed("read-only shards")?;
        let calls = stream::iter(streams).map(|stream| self.call_leader(stream, Call::SetReadOnly(value)));
        calls.buffer_unordered(SHARDS_IN_FLIGHT).collect::<Vec<_>>().await.into_iter().try_for_each(|it| it.map(drop))
    }

    /// Makes each node rewrite the files that its replicas share, which removes the data of replicas that are gone.
    ///
    /// # Errors
    /// If a node does not respond.
    pub async fn rewrite_shared_files(&self) -> Result<(), Error> {
        for node in self.catalog().nodes() {
            let mut client = ErasureClient::new(self.channel(node.id)?);
            let rewritten = within(REWRITE_TIMEOUT, client.remove_traces(RemoveTracesRequest::default())).await;
            rewritten.map_err(|error| Error::new(error.kind, format!("node {}: {error}", node.id)))?;
        }
        Ok(())
    }

    /// Repeats a call until the leader of a shard answers.
    ///
    /// # Errors
    /// `Unavailable` if there is no leader for a minute, or a restore has replaced the shard; the leader's refusal.
    pub async fn call_leader(&self, stream: StreamId, call: Call) -> Result<BackupLeaderResponse, Error> {
        let request = &BackupLeaderRequest { stream: Some(stream_to_wire(stream)), call: Some(call) };
        let attempt = |channel| async move {
            let response = BackupClient::new(channel).call_leader(request.clone()).await?.into_inner();
            response.not_leader.map_or(Ok(response), |leader| Err(not_leader(leader)))
        };
        let (shard, deadline, mut backoff) =
            (stream.shard, Deadline(self.runtime.instant() + LEADER_TIMEOUT), backoff());
        while self.catalog().shard(shard).is_some_and(|shard| shard.stream == stream) {
            let error = match self.replicas.call(shard, ReplicaPolicy::Leader, deadline, attempt).await {
                Ok(response) => return Ok(response.response),
                Err(failed) => failed.error.into_error(),
            };
            if !error.kind.is_temporary() || self.runtime.instant() >= deadline.0 {
                return Err(Error::new(error.kind, format!("shard {shard}: {error}")));
            }
            self.runtime.sleep(backoff.next_pause(&self.runtime)).await;
        }
        Err(Error::new(ErrorKind::Unavailable, format!("a later restore has replaced shard {shard}")))
    }

    /// Asks a node what its replicas have for the backup.
    pub async fn poll(&self, node: NodeId, request: BackupPollRequest) -> Result<BackupPollResponse, Error> {
        let response = within(POLL_TIMEOUT, self.service(node)?.poll(request)).await;
        Ok(response.inspect_err(|_| self.replicas.suspect(node))?.into_inner())
    }

    /// Reads the Raft log of a replica.
    ///
    /// # Errors
    /// If the node does not respond.
    pub async fn read_log(&self, node: NodeId, request: ReadLogRequest) -> Result<ReadLogResponse, Error> {
        Ok(within(CALL_TIMEOUT, self.service(node)?.read_log(request)).await?.into_inner())
    }

    /// The parts of a base with the present state of a replica.
    ///
    /// # Errors
    /// If the node does not respond, or the replica does not run.
    pub async fn read_base(
        &self,
        node: NodeId,
        stream: StreamId,
    ) -> Result<BoxStream<'static, Result<BasePart, Error>>, Error> {
        let request = ReadBaseRequest { stream: Some(stream_to_wire(stream)) };
        let parts = within(CALL_TIMEOUT, self.service(node)?.read_base(request)).await?.into_inner();
        let next = |mut parts: tonic::Streaming<BasePart>| async move {
            Ok(within(PART_TIMEOUT, parts.message()).await?.map(|part| (part, parts)))
        };
        Ok(stream::try_unfold(parts, next).boxed())
    }

    fn service(&self, node: NodeId) -> Result<BackupClient<Channel>, Error> {
        Ok(BackupClient::new(self.channel(node)?).max_decoding_message_size(MESSAGE_LEN_MAX))
    }

    fn channel(&self, node: NodeId) -> Result<Channel, Error> {
        let unknown = || Error::new(ErrorKind::Unavailable, format!("the catalog has no node {node}"));
        let catalog = self.catalog();
        self.replicas.channel_to(&catalog, node, catalog.node_address(node).ok_or_else(unknown)?)
    }
}

fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(20), Duration::from_millis(500))
}

async fn within<T>(limit: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Error> {
    let result = tokio::time::timeout(limit, call).await.map_err(|_| ReplicaCallError::TimedOut.into_error())?;
    result.map_err(|status| ReplicaCallError::from(status).into_error())
}
