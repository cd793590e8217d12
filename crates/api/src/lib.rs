//! The public API on one port: gRPC, the SageMaker Feature Store protocol and Feast's serving API, over HTTP/1.1 and
//! HTTP/2.
//!
//! This crate parses and checks requests and writes responses. `granary-types` defines what a record means,
//! `granary-router` where it goes. Only `sagemaker` knows SageMaker's shapes and error names, only [`grpc`] the public
//! protobuf, and only `feast` Feast's API.
//!
//! | request | handler |
//! |---|---|
//! | `content-type: application/grpc…` | gRPC services, with those added by [`Api::with_grpc`] |
//! | `POST /` with `X-Amz-Target: SageMaker.<Op>` | SageMaker's control plane |
//! | `/FeatureGroup/{name or ARN}…`, `/BatchGetRecord`, `/BatchWriteRecord` | SageMaker's runtime |
//! | `POST /get-online-features`, `/push`, `/write-to-online-store`, `GET /health` | Feast's API |
//! | requests signed for another AWS service | handlers added by [`Api::with_aws`] |
//! | `GET /metrics`, `/livez`, `/readyz` | operators' endpoints |
//!
//! [`Authenticated`] identifies the caller of each request, and the router checks that caller's permissions.

mod authentication;
pub mod aws;
mod feast;
mod flood;
pub mod grpc;
mod json;
mod metrics;
mod oversized;
mod request_id;
mod request_memory;
mod routes;
mod sagemaker;
mod server;
mod throttling;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use granary_auth::AccessControl;
use granary_proto::feast::serving::serving_service_server::ServingServiceServer;
use granary_proto::v1::access_server::AccessServer;
use granary_proto::v1::feature_store_server::FeatureStoreServer;
use granary_proto::v1::quotas_server::QuotasServer;
use granary_proto::v1::sources_server::SourcesServer;
use granary_proto::{DESCRIPTORS, MESSAGE_LEN_MAX};
use granary_router::{GuardedRouter, Router};
use prometheus::Registry;
use tonic::server::NamedService;
use tonic::service::RoutesBuilder;
use tonic_health::server::HealthReporter;

use aws::{AwsHandler, Service};
use feast::{FeastApi, FeatureReader, ServingService};
use grpc::quotas::QuotaService;
use grpc::sources::SourceService;
use grpc::{AccessService, FeatureStoreService};
use metrics::Metrics;
use server::{RequestHandler, Services};

pub use authentication::{Authenticated, CONSOLE_PATH, authorize_route};
pub use flood::FloodDetector;
pub use grpc::access::explain_decision;
pub use oversized::ExplainOversized;
pub use request_id::with_request_id;
pub use routes::is_grpc;
pub use server::{PublicServer, metrics_response};
pub use throttling::set_retry_after;

/// Settings of the public API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The AWS account in ARNs: 12 digits.
    pub account_id: String,
    /// The AWS region in ARNs.
    pub region: String,
    /// The largest body of a REST request, in bytes. A record of 350 KB whose every character is escaped takes 2 MB.
    pub body_bytes_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self { account_id: "000000000000".into(), region: "us-east-1".into(), body_bytes_max: aws::BODY_BYTES_MAX }
    }
}

/// Returns the reason when the process cannot serve requests. Called for every `GET /readyz`.
pub type Readiness = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// Builder of the public API's server.
pub struct Api {
    router: GuardedRouter,
    settings: Settings,
    registry: Registry,
    readiness: Readiness,
    grpc: RoutesBuilder,
    health: HealthReporter,
    aws: BTreeMap<Service, Arc<dyn AwsHandler>>,
    routes: axum::Router,
}

impl Api {
    /// The API over `router`: gRPC `FeatureStore`, health and reflection, and the SageMaker protocol. `GET /metrics`
    /// shows the metrics in `registry`; the API registers its own there too.
    pub fn new(router: Router, settings: Settings, registry: Registry, readiness: Readiness) -> Self {
        let (health, health_service) = tonic_health::server::health_reporter();
        let mut grpc = RoutesBuilder::default();
        grpc.add_service(health_service);
        let router = GuardedRouter::new(router);
        Self { router, settings, registry, readiness, grpc, health, aws: BTreeMap::new(), routes: axum::Router::new() }
    }

    /// Adds a gRPC service, such as `granary.v1.Query`, on the same port.
    #[must_use]
    pub fn with_grpc<S>(mut self, service: S) -> Self
    where
        S: tower::Service<http::Request<tonic::body::Body>, Error = Infallible>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
        S::Response: axum::response::IntoResponse,
        S::Future: Send + 'static,
    {
        self.grpc.add_service(service);
        self
    }

    /// Adds `granary.v1.Access`, which manages the policies that `access` applies.
    #[must_use]
    pub fn with_policies(self, access: AccessControl) -> Self {
        let service = AccessService { router: self.router.clone(), access };
        self.with_grpc(AccessServer::new(service))
    }

    /// Adds a handler for other AWS services than SageMaker on the same port.
    #[must_use]
    pub fn with_aws(mut self, services: &[Service], handler: &Arc<dyn AwsHandler>) -> Self {
        self.aws.extend(services.iter().map(|service| (*service, Arc::clone(handler))));
        self
    }

    /// Adds plain HTTP routes. They take precedence over everything else, so their paths must not be used by another
    /// API.
    #[must_use]
    pub fn with_routes(mut self, routes: axum::Router) -> Self {
        self.routes = self.routes.merge(routes);
        self
    }

    /// Reports the gRPC health of the services, which can be changed while the server runs.
    pub fn health(&self) -> HealthReporter {
        self.health.clone()
    }

    /// The service, ready to be served. The future is boxed so that this crate compiles the server once, and not every
    /// caller.
    ///
    /// # Errors
    /// When the protobuf descriptors for reflection cannot be read.
    pub fn into_service(self) -> BoxFuture<'static, Result<PublicServer, tonic_reflection::server::Error>> {
        Box::pin(self.build())
    }

    async fn build(mut self) -> Result<PublicServer, tonic_reflection::server::Error> {
        let metrics = Arc::new(Metrics::register(&self.registry));
        let feature_store =
            FeatureStoreServer::new(FeatureStoreService::new(self.router.clone(), Arc::clone(&metrics)))
                .max_decoding_message_size(MESSAGE_LEN_MAX)
                .max_encoding_message_size(MESSAGE_LEN_MAX);
        let reader = FeatureReader::new(self.router.clone());
        let serving = ServingServiceServer::new(ServingService::new(reader.clone(), Arc::clone(&metrics)))
            .max_decoding_message_size(MESSAGE_LEN_MAX)
            .max_encoding_message_size(MESSAGE_LEN_MAX);
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .build_v1()?;
        self.health.set_serving::<FeatureStoreServer<FeatureStoreService>>().await;
        self.grpc
            .add_service(serving)
            .add_service(QuotasServer::new(QuotaService(self.router.clone())))
            .add_service(SourcesServer::new(SourceService(self.router.clone())))
            .add_service(reflection);
        let grpc = self.grpc.routes().prepare().into_axum_router();
        let handler = Arc::new(RequestHandler {
            aws: self.aws,
            feast: FeastApi::new(reader, Arc::clone(&metrics), self.settings.body_bytes_max),
            router: self.router,
            settings: self.settings,
            metrics,
            registry: self.registry,
            readiness: self.readiness,
        });
        let http = axum::Router::new().fallback(server::handle).with_state(Arc::clone(&handler)).merge(self.routes);
        Ok(PublicServer::new(Services { feature_store, grpc, handler, http }))
    }
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Api").field("settings", &self.settings).finish_non_exhaustive()
    }
}
