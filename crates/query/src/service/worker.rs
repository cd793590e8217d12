//! The query service as a worker of distributed joins.

use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use granary_auth::{AccessControl, Caller};
use granary_catalog::watch::own_cluster;
use granary_proto::convert::status_of;
use granary_proto::internal::PartialJoin;
use granary_sql::cancellation::Cancellation;
use granary_transport::ClusterCheck;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use super::{Inner, Outcome, QueryContext, QueryHandle};
use crate::Error;
use crate::joins::{PartialJoinRunner, run_partial, worker};
use crate::permits::Holder;

const METHOD: &str = "partial_join";

impl QueryHandle {
    /// Adds the gRPC service of a worker to `routes`, if the settings name workers. Only the processes of this cluster
    /// may call it, because it checks no permission.
    ///
    /// # Errors
    /// [`Error::Query`], which is a bug.
    pub fn add_worker(&self, routes: Routes, access: AccessControl) -> Result<Routes, Error> {
        if self.0.settings.workers.is_empty() {
            return Ok(routes);
        }
        let only_peers = move |request: Request<()>| {
            let authorized = Caller::of(request.extensions()).and_then(|caller| access.authorize_peer(&caller));
            authorized.map(|()| request).map_err(|error| status_of(&error))
        };
        let check = ClusterCheck::new(&self.0.runtime, own_cluster(&self.0.catalog));
        let service = check.guard(worker(Arc::new(self.clone()))?.into_worker_server());
        Ok(routes.add_service(InterceptedService::new(service, only_peers)))
    }
}

impl PartialJoinRunner for QueryHandle {
    fn start(&self, join: PartialJoin, index: usize, count: usize) -> BoxStream<'static, Result<RecordBatch, Error>> {
        let take = |()| self.0.take_permit(METHOD, &self.0.query_permits, Holder::DistributedJoins);
        let permit = match self.0.check_cluster().and_then(take) {
            Ok(permit) => permit,
            Err(error) => return stream::iter([Err(error.into())]).boxed(),
        };
        let (inner, cancellation) = (Arc::clone(&self.0), Cancellation::default());
        let (sender, batches) = mpsc::channel(1);
        let timeout = inner.settings.query_time_max;
        let context = QueryContext {
            method: METHOD,
            caller: Caller::trusted(),
            permit: Some(permit),
            timeout,
            cancellation: cancellation.clone(),
            sender: sender.clone(),
        };
        let query = Box::pin(async move {
            let (session, memory) =
                (Inner::session(&inner, &Caller::trusted(), cancellation)?, inner.engine.reserve_memory(METHOD));
            for batch in run_partial(&session, &join, (index, count), &memory).await? {
                if sender.send(Ok(batch)).await.is_err() {
                    return Ok(Outcome::Disconnected);
                }
            }
            Ok(Outcome::Completed)
        });
        self.0.spawn_query(context, query, Err);
        ReceiverStream::new(batches).boxed()
    }
}
