//! The gRPC service `granary.v1.Sources`.

use granary_proto::convert::status_of;
use granary_proto::v1;
use granary_proto::v1::sources_server::Sources;
use granary_router::GuardedRouter;
use granary_types::Error;
use tonic::{Request, Response, Status};

use super::router_for;

#[derive(Debug)]
pub(crate) struct SourceService(pub(crate) GuardedRouter);

type Reply<T> = Result<Response<T>, Status>;

fn reply<T>(result: Result<T, Error>) -> Reply<T> {
    result.map(Response::new).map_err(|error| status_of(&error))
}

#[tonic::async_trait]
impl Sources for SourceService {
    async fn list_sources(&self, request: Request<v1::ListSourcesRequest>) -> Reply<v1::ListSourcesResponse> {
        reply(
            router_for(&self.0, &request)
                .await?
                .list_sources()
                .await
                .map(|sources| v1::ListSourcesResponse { sources }),
        )
    }

    async fn describe_source(&self, request: Request<v1::SourceRequest>) -> Reply<v1::SourceStatus> {
        reply(router_for(&self.0, &request).await?.describe_source(&request.get_ref().name).await)
    }

    async fn pause_source(&self, request: Request<v1::SourceRequest>) -> Reply<v1::Source> {
        reply(router_for(&self.0, &request).await?.set_source_paused(&request.get_ref().name, true).await)
    }

    async fn resume_source(&self, request: Request<v1::SourceRequest>) -> Reply<v1::Source> {
        reply(router_for(&self.0, &request).await?.set_source_paused(&request.get_ref().name, false).await)
    }

    async fn reset_source(&self, request: Request<v1::ResetSourceRequest>) -> Reply<v1::Source> {
        reply(router_for(&self.0, &request).await?.reset_source(request.into_inner()).await)
    }

    async fn replay_source(&self, request: Request<v1::ReplaySourceRequest>) -> Reply<v1::Source> {
        reply(router_for(&self.0, &request).await?.replay_source(request.into_inner()).await)
    }

    async fn delete_source(&self, request: Request<v1::SourceRequest>) -> Reply<v1::DeleteSourceResponse> {
        let deleted = router_for(&self.0, &request).await?.delete_source(&request.get_ref().name).await;
        reply(deleted.map(|()| v1::DeleteSourceResponse {}))
    }
}
