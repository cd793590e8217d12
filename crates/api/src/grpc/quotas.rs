//! The gRPC service `granary.v1.Quotas`.

use granary_proto::convert::status_of;
use granary_proto::v1;
use granary_proto::v1::quotas_server::Quotas;
use granary_router::GuardedRouter;
use tonic::{Request, Response, Status};

use super::router_for;

#[derive(Debug)]
pub(crate) struct QuotaService(pub(crate) GuardedRouter);

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Quotas for QuotaService {
    async fn set_quota(&self, request: Request<v1::Quota>) -> Reply<v1::SetQuotaResponse> {
        let router = router_for(&self.0, &request).await?;
        router.set_quota(request.into_inner()).await.map_err(|error| status_of(&error))?;
        Ok(Response::new(v1::SetQuotaResponse {}))
    }

    async fn delete_quota(&self, request: Request<v1::DeleteQuotaRequest>) -> Reply<v1::DeleteQuotaResponse> {
        let router = router_for(&self.0, &request).await?;
        router.delete_quota(request.into_inner()).await.map_err(|error| status_of(&error))?;
        Ok(Response::new(v1::DeleteQuotaResponse {}))
    }

    async fn list_quotas(&self, request: Request<v1::ListQuotasRequest>) -> Reply<v1::ListQuotasResponse> {
        let quotas = router_for(&self.0, &request).await?.quotas().map_err(|error| status_of(&error))?;
        Ok(Response::new(v1::ListQuotasResponse { quotas }))
    }

    async fn get_usage(&self, request: Request<v1::GetUsageRequest>) -> Reply<v1::GetUsageResponse> {
        let usage = router_for(&self.0, &request).await?.usage().await.map_err(|error| status_of(&error))?;
        Ok(Response::new(v1::GetUsageResponse { usage }))
    }
}
