//! The gRPC service `granary.v1.Jobs`.

use std::sync::Arc;

use futures::future::BoxFuture;
use granary_auth::Caller;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::status_of;
use granary_proto::v1::jobs_server::{Jobs, JobsServer};
use granary_proto::v1::{
    DropFeatureGroupRequest, DropFeatureGroupResponse, LoadRequest, LoadResponse, PurgeReceipt, PurgeRequest,
    RevertRequest, RevertResponse, SetRetentionRequest, SetRetentionResponse,
};
use granary_runtime::TaskKind;
use granary_types::{Error as Refusal, ErrorKind};
use tokio::sync::{Semaphore, oneshot};
use tonic::{Request, Response, Status, Streaming};

use crate::{Context, Error};

/// The most calls at a time.
const CALLS_MAX: usize = 16;

/// Implements `granary.v1.Jobs`.
#[derive(Debug)]
pub struct JobService {
    context: Arc<Context>,
    permits: Semaphore,
}

impl JobService {
    /// The gRPC server. It accepts requests of up to [`MESSAGE_LEN_MAX`] bytes.
    pub fn server(context: Context) -> JobsServer<Self> {
        let service = Self { context: Arc::new(context), permits: Semaphore::new(CALLS_MAX) };
        JobsServer::new(service).max_decoding_message_size(MESSAGE_LEN_MAX)
    }

    /// Runs an operation on the threads of queries, until its caller disconnects.
    async fn call<M, T: Send + 'static>(
        &self,
        request: Request<M>,
        operation: fn(Arc<Context>, Caller, M) -> BoxFuture<'static, Result<T, Error>>,
    ) -> Result<Response<T>, Status> {
        let run = async {
            let caller = Caller::of(request.extensions())?;
            self.context.query.check_cluster()?;
            let too_many = |_| Refusal::new(ErrorKind::Overloaded, format!("too many jobs: limit={CALLS_MAX}"));
            let _permit = self.permits.try_acquire().map_err(too_many)?;
            let operation = operation(Arc::clone(&self.context), caller, request.into_inner());
            let (mut sender, result) = oneshot::channel();
            self.context.query.runtime().spawn(TaskKind::Request, "job", async move {
                tokio::select! {
                    result = operation => drop(sender.send(result)),
                    () = sender.closed() => {}
                }
            });
            Ok(result.await.map_err(|_| Refusal::new(ErrorKind::Internal, "the job ended early, which is a bug"))??)
        };
        run.await.map(Response::new).map_err(|error: Refusal| status_of(&error))
    }
}

#[tonic::async_trait]
impl Jobs for JobService {
    async fn load(&self, request: Request<Streaming<LoadRequest>>) -> Result<Response<LoadResponse>, Status> {
        self.call(request, Context::load).await
    }

    async fn purge(&self, request: Request<PurgeRequest>) -> Result<Response<PurgeReceipt>, Status> {
        self.call(request, Context::purge).await
    }

    async fn drop_feature_group(
        &self,
        request: Request<DropFeatureGroupRequest>,
    ) -> Result<Response<DropFeatureGroupResponse>, Status> {
        self.call(request, Context::drop_groups).await
    }

    async fn set_retention(
        &self,
        request: Request<SetRetentionRequest>,
    ) -> Result<Response<SetRetentionResponse>, Status> {
        self.call(request, Context::set_retention).await
    }

    async fn revert(&self, request: Request<RevertRequest>) -> Result<Response<RevertResponse>, Status> {
        self.call(request, Context::revert).await
    }
}
