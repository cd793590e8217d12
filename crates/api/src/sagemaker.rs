//! SageMaker's protocol: JSON 1.1 for the control plane (`POST /`, `X-Amz-Target`), REST-JSON for the runtime.
//!
//! Only this module knows SageMaker's shapes, constraints and error names. Each operation has a file, which parses the
//! request, checks the constraints that botocore leaves to the server (patterns, enums, maxima), and calls the router.
//! Unknown members are ignored, as on AWS.
//!
//! `docs/reference/sagemaker.md` lists what is the same as on AWS, what differs and what is missing.

mod arn;
mod batch_get_record;
mod batch_write_record;
mod constraints;
mod control;
mod create_feature_group;
mod definitions;
mod delete_feature_group;
mod delete_record;
mod describe_feature_group;
mod error;
mod feature_metadata;
mod get_record;
mod list_feature_groups;
mod list_records;
mod names;
mod put_record;
mod query;
mod runtime;
mod search;
mod shapes;
mod tag_operations;
mod tags;
mod update_feature_group;
mod update_record;

use axum::body::Body;
use axum::response::IntoResponse;
use bytes::Bytes;
use granary_router::Router;
use granary_runtime::trace;
use granary_types::WriteId;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use error::{AwsError, ErrorModel};

use crate::Settings;
pub(crate) use crate::aws::Call;
use crate::metrics::Metrics;
use control::ControlOperation;
use runtime::RuntimeOperation;

const TARGET_PREFIX: &str = "SageMaker.";
const INVOCATION_ID: &str = "amz-sdk-invocation-id";

impl Call {
    /// Parses the body; an empty body is an empty object.
    fn parse_body<T: DeserializeOwned>(&self) -> Result<T, AwsError> {
        let body: &[u8] = if self.body.is_empty() { b"{}" } else { &self.body };
        serde_json::from_slice(body).map_err(|error| AwsError::serialization(&error))
    }

    /// The write id of a call: the invocation id, which an AWS SDK keeps when it retries.
    fn write_id(&self) -> Option<WriteId> {
        let text = self.headers.get(INVOCATION_ID)?.to_str().ok()?;
        uuid::Uuid::parse_str(text).ok().map(|id| WriteId(id.as_u128()))
    }
}

/// Whether a request is for an operation on records.
pub(crate) fn is_record_operation(method: &Method, path: &str) -> bool {
    RuntimeOperation::find(method, path).is_some()
}

/// The operations on feature groups and those on records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation<'a> {
    Control(ControlOperation),
    /// With the path segment that names the feature group, not decoded; empty where the path names none.
    Runtime(RuntimeOperation, &'a str),
}

impl<'a> Operation<'a> {
    /// Finds the operation by method, path and target header.
    fn of(call: &'a Call) -> Option<Self> {
        let path = call.uri.path();
        if call.method == Method::POST && path == "/" {
            let name = call.target()?.strip_prefix(TARGET_PREFIX)?;
            return ControlOperation::find(name).map(Self::Control);
        }
        RuntimeOperation::find(&call.method, path).map(|(operation, segment)| Self::Runtime(operation, segment))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Control(operation) => operation.name(),
            Self::Runtime(operation, _) => operation.name(),
        }
    }
}

/// Handles one caller's request to SageMaker.
pub(crate) struct SageMakerApi<'a> {
    router: Router,
    settings: &'a Settings,
    metrics: &'a Metrics,
}

impl<'a> SageMakerApi<'a> {
    pub(crate) fn new(router: Router, settings: &'a Settings, metrics: &'a Metrics) -> Self {
        Self { router, settings, metrics }
    }

    /// Handles any request. An unknown operation gets an error.
    pub(crate) async fn handle(&self, call: Call) -> Response<Body> {
        let began = self.router.runtime().instant();
        let Some(operation) = Operation::of(&call) else {
            self.metrics.record_request("sagemaker", "unknown", "UnknownOperationException", 0.0);
            return AwsError::unknown_operation(&call).into_response();
        };
        trace::begin_operation("sagemaker", operation.name(), began);
        let result = self.run(operation, &call).await;
        let code = result.as_ref().map_or_else(|error| error.code, |_| "ok");
        self.metrics.record_request("sagemaker", operation.name(), code, began.elapsed().as_secs_f64());
        match result {
            Ok(body) => response(operation, body),
            Err(error) => {
                tracing::debug!(
                    operation = operation.name(),
                    code = error.code,
                    message = error.message,
                    "sagemaker request refused"
                );
                error.into_response()
            }
        }
    }

    async fn run(&self, operation: Operation<'_>, call: &Call) -> Result<Bytes, AwsError> {
        match operation {
            Operation::Control(operation) => self.run_control(operation, call).await,
            Operation::Runtime(operation, segment) => self.run_runtime(operation, segment, call).await,
        }
    }
}

/// Writes a response's body.
fn to_body<T: Serialize>(shape: &T) -> Result<Bytes, AwsError> {
    serde_json::to_vec(shape).map(Bytes::from).map_err(|error| AwsError::internal(&error))
}

fn response(operation: Operation<'_>, body: Bytes) -> Response<Body> {
    let kind = match operation {
        Operation::Control(_) => "application/x-amz-json-1.1",
        Operation::Runtime(..) => "application/json",
    };
    let mut response = Response::new(Body::from(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Uri};

    use super::*;

    #[test]
    fn the_invocation_id_of_an_sdk_is_the_write_id() {
        let (uri, body) = (Uri::from_static("/FeatureGroup/a"), Bytes::new());
        let mut put = Call { method: Method::PUT, uri, headers: HeaderMap::new(), body };
        assert_eq!(put.write_id(), None);
        put.headers.insert(INVOCATION_ID, HeaderValue::from_static("00000000-0000-0000-0000-00000000000a"));
        assert_eq!(put.write_id(), Some(WriteId(10)));
        put.headers.insert(INVOCATION_ID, HeaderValue::from_static("no uuid"));
        assert_eq!(put.write_id(), None);
    }
}
