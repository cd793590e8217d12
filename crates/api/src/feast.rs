//! Feast's serving API, for models that read their features through Feast: `POST /get-online-features` and the writes
//! of its Python server over HTTP, `feast.serving.ServingService` over gRPC.
//!
//! A feature view of Feast is a feature group here ([`plan`]). `docs/reference/feast.md` lists what is the same, what
//! differs and what is missing, and `tests/e2e/feast/test_feast.py` compares the responses with those of Feast's own
//! server.

mod error;
mod grpc;
mod json;
mod plan;
mod plan_cache;
mod request;
mod values;
mod write;

use std::sync::Arc;

use axum::body::Body;
use axum::response::IntoResponse;
use bytes::Bytes;
use granary_auth::Caller;
use granary_router::{FeatureColumns, GuardedRouter, Router, ServiceRead};
use granary_runtime::trace;
use granary_types::{Error, ErrorKind};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use serde::Deserialize;

use crate::metrics::Metrics;
use error::FeastError;
use plan::Plan;
use plan_cache::PlanCache;
use request::GetOnlineFeatures;

pub(crate) use grpc::ServingService;

/// The operations over HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    GetOnlineFeatures,
    WriteToOnlineStore,
    Push,
    Health,
}

impl Operation {
    /// Finds the operation of a request. A request that is signed for AWS has none: it may be for a bucket with the
    /// name of a path.
    pub(crate) fn of<B>(request: &Request<B>) -> Option<Self> {
        let operation = match (request.method(), request.uri().path()) {
            (&Method::POST, "/get-online-features") => Self::GetOnlineFeatures,
            (&Method::POST, "/write-to-online-store") => Self::WriteToOnlineStore,
            (&Method::POST, "/push") => Self::Push,
            (&Method::GET, "/health") => Self::Health,
            _ => return None,
        };
        let signed = request.headers().get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"AWS4-"));
        (!signed).then_some(operation)
    }

    /// Whether it reads or writes records.
    pub(crate) fn is_on_records(self) -> bool {
        match self {
            Self::GetOnlineFeatures | Self::WriteToOnlineStore | Self::Push => true,
            Self::Health => false,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::GetOnlineFeatures => "GetOnlineFeatures",
            Self::WriteToOnlineStore => "WriteToOnlineStore",
            Self::Push => "Push",
            Self::Health => "Health",
        }
    }
}

/// Reads features for requests over HTTP and gRPC. Cheap to clone; clones share their plan cache.
#[derive(Debug, Clone)]
pub(crate) struct FeatureReader {
    router: GuardedRouter,
    plan_cache: Arc<PlanCache>,
}

impl FeatureReader {
    pub(crate) fn new(router: GuardedRouter) -> Self {
        Self { router, plan_cache: Arc::default() }
    }

    /// Reads the features that `request` names, and returns them with the plan of the response.
    async fn read(
        &self,
        router: &Router,
        request: &GetOnlineFeatures<'_>,
    ) -> Result<(Arc<Plan>, Vec<FeatureColumns>), FeastError> {
        let plan = router.look_up(|catalog| self.plan_cache.plan(catalog, request)).await?;
        let identifiers = plan.identifiers(&request.entities)?;
        let mut computed = None;
        if let (Some(name), Some((version, statement))) = (request.service(), &plan.statement) {
            let plan = router.plan_service(name, *version, Arc::clone(statement)).await?;
            computed = Some(ServiceRead {
                inputs: write::request_inputs(&plan.service.request_inputs, &request.entities)?,
                plan,
            });
        }
        let read =
            router.get_selected(&identifiers, &plan.selected(), plan.service.clone(), computed).await?.selections;
        // A value that could not be read must fail the call, because a null would mislead a model.
        let failures = read.iter().flat_map(|read| &read.failures);
        match failures.map(|(_, error)| error).find(|error| error.kind != ErrorKind::Invalid) {
            Some(error) => Err(error.clone().into()),
            None => Ok((plan, read)),
        }
    }
}

/// Handles Feast's API over HTTP.
#[derive(Debug)]
pub(crate) struct FeastApi {
    reader: FeatureReader,
    metrics: Arc<Metrics>,
    body_bytes_max: usize,
}

impl FeastApi {
    pub(crate) fn new(reader: FeatureReader, metrics: Arc<Metrics>, body_bytes_max: usize) -> Self {
        Self { reader, metrics, body_bytes_max }
    }

    pub(crate) async fn handle(&self, operation: Operation, request: Request<Body>) -> Response<Body> {
        let began = self.reader.router.runtime().instant();
        trace::begin_operation("feast", operation.name(), began);
        let result = self.run(operation, request).await;
        let code = result.as_ref().map_or_else(FeastError::code, |_| "ok");
        self.metrics.record_request("feast", operation.name(), code, began.elapsed().as_secs_f64());
        result.map_or_else(
            |error| {
                tracing::debug!(operation = operation.name(), message = error.error.message, "feast request refused");
                error.into_response()
            },
            |body| response(StatusCode::OK, body),
        )
    }

    async fn run(&self, operation: Operation, request: Request<Body>) -> Result<Bytes, FeastError> {
        let router = Caller::of(request.extensions()).map(|caller| self.reader.router.for_caller(caller));
        let body = request.into_body();
        match operation {
            Operation::GetOnlineFeatures => self.get_online_features(&router?, &self.read_body(body).await?).await,
            Operation::WriteToOnlineStore => {
                write::to_online_store(&router?, parse(&self.read_body(body).await?)?).await
            }
            Operation::Push => write::push(&router?, parse(&self.read_body(body).await?)?).await,
            Operation::Health => {
                self.reader.router.ready()?;
                Ok(Bytes::new())
            }
        }
    }

    async fn read_body(&self, body: Body) -> Result<Bytes, Error> {
        let most = self.body_bytes_max;
        let read = axum::body::to_bytes(body, most).await;
        read.map_err(|_| Error::invalid(format!("the body cannot be read or has more than {most} bytes")))
    }

    async fn get_online_features(&self, router: &Router, body: &[u8]) -> Result<Bytes, FeastError> {
        let request: GetOnlineFeatures<'_> = parse(body)?;
        let (plan, read) = self.reader.read(router, &request).await?;
        Ok(json::write_response(&request, &plan, &read).into())
    }
}

fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, FeastError> {
    serde_json::from_slice(body).map_err(|error| FeastError::invalid_body(&error))
}

fn response(status: StatusCode, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
