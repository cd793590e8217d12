//! The server of the public API: passes gRPC, Feast's, AWS's and operators' requests to the services that handle them.
//!
//! Paths are matched without decoding them. An ARN is one percent-encoded segment, which a decoding router would split.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::routing::future::RouteFuture;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Either, Map};
use granary_auth::{Action, Caller};
use granary_proto::v1::feature_store_server::FeatureStoreServer;
use granary_router::GuardedRouter;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Extensions, Method, Request, Response, StatusCode};
use prometheus::proto::Metric;
use prometheus::{Encoder, Registry, TextEncoder};
use tonic::server::NamedService;

use crate::authentication::{CONSOLE_PATH, authorize_route, is_console_path};
use crate::aws::{self, AwsHandler, Service};
use crate::feast::{FeastApi, Operation};
use crate::grpc::FeatureStoreService;
use crate::metrics::Metrics;
use crate::request_id::with_request_id;
use crate::routes::{is_grpc, is_record_request};
use crate::sagemaker::{AwsError, SageMakerApi};
use crate::{Readiness, Settings};

/// The public API. It refuses every request unless it is served behind [`crate::Authenticated`].
#[derive(Clone)]
pub struct PublicServer(Arc<Services>);

/// The services behind the server.
pub(crate) struct Services {
    /// Most gRPC requests are for this service, so they skip the router.
    pub(crate) feature_store: FeatureStoreServer<FeatureStoreService>,
    /// The other gRPC services.
    pub(crate) grpc: axum::Router,
    /// Most HTTP requests are for records. They skip the router too.
    pub(crate) handler: Arc<RequestHandler>,
    /// All other HTTP requests.
    pub(crate) http: axum::Router,
}

impl PublicServer {
    pub(crate) fn new(services: Services) -> Self {
        Self(Arc::new(services))
    }
}

impl fmt::Debug for PublicServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PublicServer").finish_non_exhaustive()
    }
}

type GrpcResult = Result<Response<tonic::body::Body>, Infallible>;
type HttpResult = Result<Response<Body>, Infallible>;
type GrpcFuture = Map<BoxFuture<'static, GrpcResult>, fn(GrpcResult) -> HttpResult>;
type HttpFuture = Either<BoxFuture<'static, HttpResult>, RouteFuture<Infallible>>;

impl tower::Service<Request<Body>> for PublicServer {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<GrpcFuture, HttpFuture>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Services { feature_store, grpc, handler, http } = &*self.0;
        if !is_grpc(request.headers()) {
            return Either::Right(match is_record_request(&request) {
                true => Either::Left(Box::pin(handle(State(Arc::clone(handler)), request).map(Ok))),
                false => Either::Right(http.clone().call(request)),
            });
        }
        let service = request.uri().path().split('/').nth(1);
        if service != Some(FeatureStoreServer::<FeatureStoreService>::NAME) {
            return Either::Right(Either::Right(grpc.clone().call(request)));
        }
        let to_http: fn(GrpcResult) -> HttpResult = |result| result.map(|response| response.map(Body::new));
        Either::Left(feature_store.clone().call(request).map(to_http))
    }
}

/// Handles HTTP requests that are not gRPC.
pub(crate) struct RequestHandler {
    pub(crate) feast: FeastApi,
    pub(crate) router: GuardedRouter,
    pub(crate) settings: Settings,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) aws: BTreeMap<Service, Arc<dyn AwsHandler>>,
    pub(crate) registry: Registry,
    pub(crate) readiness: Readiness,
}

pub(crate) async fn handle(State(handler): State<Arc<RequestHandler>>, request: Request<Body>) -> Response<Body> {
    with_request_id(handler.router.runtime(), request, async |request| handler.route(request).await).await
}

impl RequestHandler {
    async fn route(&self, request: Request<Body>) -> Response<Body> {
        match (request.method(), request.uri().path()) {
            (&Method::GET, "/metrics") => metrics_response(request.extensions(), &self.registry),
            (&Method::GET, "/livez") => plain(StatusCode::OK, "ok\n"),
            (&Method::GET, "/readyz") => match (self.readiness)() {
                Ok(()) => plain(StatusCode::OK, "ok\n"),
                Err(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
            },
            (_, path) if is_console_path(path) => plain(
                StatusCode::NOT_FOUND,
                format!("the console is at {CONSOLE_PATH} on the port of a query service\n"),
            ),
            _ => match Operation::of(&request) {
                Some(operation) => self.feast.handle(operation, request).await,
                None => self.handle_aws(request).await,
            },
        }
    }

    async fn handle_aws(&self, request: Request<Body>) -> Response<Body> {
        let (service, caller, call) = match aws::read(request, self.settings.body_bytes_max).await {
            Ok(read) => read,
            Err(response) => return *response,
        };
        match self.aws.get(&service) {
            Some(handler) => handler.handle(service, caller, call).await,
            None if service == Service::SageMaker => {
                SageMakerApi::new(self.router.for_caller(caller), &self.settings, &self.metrics).handle(call).await
            }
            None => AwsError::served_elsewhere(service, &call).into_response(),
        }
    }
}

/// The response to `GET /metrics`.
pub fn metrics_response(extensions: &Extensions, registry: &Registry) -> Response<Body> {
    if let Err((status, text)) = authorize_route(extensions, Action::ReadMetrics) {
        return plain(status, text);
    }
    let (mut families, mut text) = (registry.gather(), Vec::new());
    if let Ok(caller) = Caller::of(extensions) {
        families.iter_mut().for_each(|family| family.mut_metric().retain(|series| may_see(&caller, series)));
        for family in families.iter_mut().filter(|family| family.name().starts_with("granary_data_quality_")) {
            family.mut_metric().retain(|series| !counts_hidden_features(&caller, series));
        }
        families.retain(|family| !family.get_metric().is_empty());
    }
    match TextEncoder::new().encode(&families, &mut text) {
        Ok(()) => plain(StatusCode::OK, text),
        Err(error) => plain(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

/// A series with the label `feature` is a statistic of that feature, and needs the same permissions as a profile.
fn may_see(caller: &Caller, series: &Metric) -> bool {
    let label = |name: &str| series.get_label().iter().find(|label| label.name() == name).map(|label| label.value());
    let Some(feature) = label("feature") else { return true };
    let may = |action| caller.may_read_named(action, label("feature_group").unwrap_or_default(), feature);
    may(Action::ReadHistory) && (label("source") != Some("served") || may(Action::GetRecord))
}

/// Whether a count over all features of a group includes features that are hidden from the caller.
fn counts_hidden_features(caller: &Caller, series: &Metric) -> bool {
    series.get_label().iter().any(|label| label.name() == "feature_group" && caller.has_hidden_features(label.value()))
}

fn plain(status: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::from(text.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8"));
    response
}
