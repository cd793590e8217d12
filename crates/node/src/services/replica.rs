//! The service with which replicas are checked: digests of their state, and a scrub of their rows.

use std::sync::Arc;

use granary_proto::convert::status_of;
use granary_proto::internal::{self, replica_server::Replica as ReplicaRpc};
use granary_types::{Error, ErrorKind, ShardId};
use tonic::{Request, Response, Status};

use super::no_replica;
use crate::replica::Replica;
use crate::replica::registry::Replicas;
use crate::state_digest::digest_to_wire;

/// The service.
#[derive(Debug, Clone)]
pub struct ReplicaService {
    pub(crate) replicas: Arc<Replicas>,
}

impl ReplicaService {
    fn replica(&self, shard: u32) -> Result<Arc<Replica>, Status> {
        let shard = ShardId(shard);
        self.replicas.get(shard).ok_or_else(|| no_replica(&self.replicas, shard))
    }
}

#[tonic::async_trait]
impl ReplicaRpc for ReplicaService {
    async fn state_digests(
        &self,
        request: Request<internal::StateDigestsRequest>,
    ) -> Result<Response<internal::StateDigestsResponse>, Status> {
        let replica = self.replica(request.into_inner().shard)?;
        let digests = replica.store().digests().iter().map(digest_to_wire).collect();
        Ok(Response::new(internal::StateDigestsResponse { replica: replica.group().spec().replica.0, digests }))
    }

    async fn scrub(
        &self,
        request: Request<internal::ScrubRequest>,
    ) -> Result<Response<internal::ScrubResponse>, Status> {
        let replica = self.replica(request.into_inner().shard)?;
        let (shard, runtime) = (replica.shard(), replica.runtime().clone());
        // Serialized, because each scrub keeps a processor and the disk busy.
        let scrubbed = runtime.blocking_serialized(move || replica.store().scrub()).await;
        match scrubbed {
            Ok(Ok((index, cells))) => {
                tracing::info!(%shard, index, cells, "scrub finished: every row is intact");
                Ok(Response::new(internal::ScrubResponse { index, cells }))
            }
            Ok(Err(error)) => Err(status_of(&Error::new(error.kind(), format!("scrub shard {shard}: {error}")))),
            Err(error) => Err(status_of(&Error::new(ErrorKind::Internal, format!("scrub shard {shard}: {error}")))),
        }
    }
}
