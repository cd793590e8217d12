//! Reads the change logs of the shards, and acknowledges how far they are committed.

use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::acknowledge_response::Result as Acknowledged;
use granary_proto::internal::change_log_client::ChangeLogClient;
use granary_proto::internal::{AcknowledgeRequest, ReadSegmentsRequest, ReadSegmentsResponse};
use granary_runtime::Runtime;
use granary_shard_client::{
    Deadline, Hedging, Metrics, ReplicaCallError, ReplicaClient, ReplicaPolicy, Settings, not_leader,
};
use granary_transport::Channel;
use granary_types::{Error, ErrorKind, ShardId};
use tokio::sync::watch;

/// Calls the change-log services of the nodes.
#[derive(Debug)]
pub(crate) struct ChangeLogReader {
    replicas: ReplicaClient,
    runtime: Runtime,
    call_timeout: Duration,
}

impl ChangeLogReader {
    /// A reader for the shards in `catalog`. After a fifth of `call_timeout` a read is sent to a second replica too: a
    /// host that hangs must not delay the streams that are read together with this one.
    pub(crate) fn new(runtime: &Runtime, catalog: watch::Receiver<Arc<CatalogView>>, call_timeout: Duration) -> Self {
        let hedge_after = call_timeout / 5;
        let settings = Settings {
            attempt_timeout: call_timeout,
            connect_timeout: call_timeout,
            hedging: Some(Hedging { after_min: hedge_after, after_max: hedge_after }),
            ..Settings::default()
        };
        let replicas = ReplicaClient::new(runtime, catalog, settings, Metrics::default());
        Self { replicas, runtime: runtime.clone(), call_timeout }
    }

    /// Reads sealed segments from a replica of the shard. With `Any` the replicas take turns, because one that is cut
    /// off from the others never has new events.
    ///
    /// # Errors
    /// The error of the last replica, if none responded.
    pub(crate) async fn read_segments(
        &self,
        request: ReadSegmentsRequest,
        policy: ReplicaPolicy,
    ) -> Result<ReadSegmentsResponse, Error> {
        // Short, because buffered events of all streams wait for the reads. A second replica is called in time anyway.
        let deadline = Deadline(self.runtime.instant() + self.call_timeout);
        let response = self.replicas.call(ShardId(request.shard), policy, deadline, |channel| {
            let request = request.clone();
            async move { Ok(change_log(channel).read_segments(request).await?.into_inner()) }
        });
        response.await.map(|response| response.response).map_err(|failed| failed.error.into_error())
    }

    /// Reports to the shard's leader how far its stream is committed.
    ///
    /// # Errors
    /// The error of the last replica, if no leader responded.
    pub(crate) async fn acknowledge(&self, shard: ShardId, request: AcknowledgeRequest) -> Result<(), Error> {
        // Leaves time for a second and a third replica if the first one hangs.
        let deadline = Deadline(self.runtime.instant() + 3 * self.call_timeout);
        let response = self.replicas.call(shard, ReplicaPolicy::Leader, deadline, |channel| {
            let request = request.clone();
            async move {
                match change_log(channel).acknowledge(request).await?.into_inner().result {
                    Some(Acknowledged::TrimmedSequence(_)) => Ok(()),
                    Some(Acknowledged::NotLeader(hint)) => Err(not_leader(hint.leader_node)),
                    None => {
                        let message = "the response to an acknowledgement is empty";
                        Err(ReplicaCallError::Lost(Error::new(ErrorKind::Internal, message)))
                    }
                }
            }
        });
        response.await.map(|_| ()).map_err(|failed| failed.error.into_error())
    }
}

fn change_log(channel: Channel) -> ChangeLogClient<Channel> {
    ChangeLogClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX)
}
