//! Errors in the JSON format of AWS's services.

use axum::body::Body;
use axum::response::IntoResponse;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderName, Response, StatusCode};
use serde_json::json;

use super::{Call, Service};
use crate::throttling::set_retry_after;

const ERROR_TYPE: HeaderName = HeaderName::from_static("x-amzn-errortype");

/// An error as an AWS service returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AwsError {
    pub(crate) status: StatusCode,
    pub(crate) code: &'static str,
    pub(crate) message: String,
    /// 0 unless the caller is throttled.
    pub(crate) retry_after_ms: u32,
}

impl AwsError {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into(), retry_after_ms: 0 }
    }

    /// An error for a body that is not JSON or has a member of a wrong type.
    pub(crate) fn serialization(error: &serde_json::Error) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "SerializationException", format!("cannot read the request body: {error}"))
    }

    pub(crate) fn body_too_large(most: usize) -> Self {
        let message = format!("the request body could not be read or has more than {most} bytes");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "RequestEntityTooLargeException", message)
    }

    pub(crate) fn unknown_operation(call: &Call) -> Self {
        let asked = call.target().map_or_else(|| format!("{} {}", call.method, call.uri.path()), ToOwned::to_owned);
        let message = format!("Granary does not serve the operation {asked}");
        Self::new(StatusCode::BAD_REQUEST, "UnknownOperationException", message)
    }

    /// An error for a service that this process does not serve, but a query service does.
    pub(crate) fn served_elsewhere(service: Service, call: &Call) -> Self {
        let asked = call.target().map_or_else(|| format!("{} {}", call.method, call.uri.path()), ToOwned::to_owned);
        let message = format!(
            "this process serves no {service:?} calls such as {asked}; a query service does, at its query.listen: point \
             AWS_ENDPOINT_URL_{} there",
            service.environment_name()
        );
        Self::new(StatusCode::BAD_REQUEST, "UnknownOperationException", message)
    }

    /// The body of the response. The message is there under both spellings, because SDKs differ in which one they read.
    pub(crate) fn body(&self) -> String {
        json!({ "__type": self.code, "Message": self.message, "message": self.message }).to_string()
    }

    pub(crate) fn internal(error: &serde_json::Error) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "InternalFailure", format!("cannot write the answer: {error}"))
    }
}

impl IntoResponse for AwsError {
    /// Puts the code into the header and the body.
    fn into_response(self) -> Response<Body> {
        let mut response = Response::new(Body::from(self.body()));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(ERROR_TYPE, HeaderValue::from_static(self.code));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        set_retry_after(headers, self.retry_after_ms);
        response
    }
}
