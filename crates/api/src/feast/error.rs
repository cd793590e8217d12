//! Errors in the formats of Feast's server, so that its clients raise the same exceptions as today.

use axum::body::Body;
use axum::response::IntoResponse;
use granary_proto::convert::outcome_code;
use granary_types::{Error, ErrorKind};
use http::{Response, StatusCode};
use serde_json::json;

use crate::throttling::set_retry_after;

/// An error of a request to Feast's API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FeastError {
    pub(super) error: Error,
    format: BodyFormat,
}

/// The format of the error's body over HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyFormat {
    /// The message.
    Text,
    /// The message and the exception of `feast.errors` that Feast's clients raise for it.
    Exception(&'static str),
    /// A list of what is wrong with the request's body.
    ValidationErrors,
}

impl From<Error> for FeastError {
    fn from(error: Error) -> Self {
        let is_denied = error.kind == ErrorKind::Forbidden;
        Self { error, format: if is_denied { BodyFormat::Exception("FeastPermissionError") } else { BodyFormat::Text } }
    }
}

impl FeastError {
    fn exception(class: &'static str, kind: ErrorKind, message: String) -> Self {
        Self { error: Error::new(kind, message), format: BodyFormat::Exception(class) }
    }

    pub(super) fn no_feature_view(name: &str) -> Self {
        let message = format!("there is no feature view (feature group) {name:?}");
        Self::exception("FeatureViewNotFoundException", ErrorKind::NotFound, message)
    }

    pub(super) fn no_feature_service(name: &str) -> Self {
        let message = format!("there is no feature service {name:?}");
        Self::exception("FeatureServiceNotFoundException", ErrorKind::NotFound, message)
    }

    /// An error for a push source that no feature group names in its `tag`.
    pub(super) fn no_push_source(tag: &str, name: &str) -> Self {
        let message = format!("no feature group has the tag {tag}={name}");
        Self::exception("PushSourceNotFoundException", ErrorKind::NotFound, message)
    }

    pub(super) fn name_collision(name: &str) -> Self {
        let message = format!(
            "two columns of the answer are called {name:?}: ask for full_feature_names, and read a view only once"
        );
        Self::exception("FeatureNameCollisionError", ErrorKind::Invalid, message)
    }

    /// An error for a body that is not JSON or has another shape.
    pub(super) fn invalid_body(error: &serde_json::Error) -> Self {
        Self { error: Error::invalid(error.to_string()), format: BodyFormat::ValidationErrors }
    }

    /// The code in the metrics.
    pub(super) fn code(&self) -> &'static str {
        outcome_code(&self.error)
    }

    /// The HTTP status. Feast itself returns 500 for most of these errors, even when the request is wrong.
    fn status(&self) -> StatusCode {
        match (self.format, self.error.kind) {
            _ if self.error.retry_after_ms > 0 => StatusCode::TOO_MANY_REQUESTS,
            (BodyFormat::ValidationErrors, _) => StatusCode::UNPROCESSABLE_ENTITY,
            (_, ErrorKind::Invalid | ErrorKind::LimitExceeded) => StatusCode::BAD_REQUEST,
            (_, ErrorKind::NotFound) => StatusCode::NOT_FOUND,
            (_, ErrorKind::InUse | ErrorKind::Conflict) => StatusCode::CONFLICT,
            (_, ErrorKind::Forbidden) => StatusCode::FORBIDDEN,
            (_, ErrorKind::Overloaded | ErrorKind::Unavailable | ErrorKind::Unknown) => StatusCode::SERVICE_UNAVAILABLE,
            (_, ErrorKind::Corrupt | ErrorKind::Internal) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

impl IntoResponse for FeastError {
    fn into_response(self) -> Response<Body> {
        let message = &self.error.message;
        let body = match self.format {
            BodyFormat::Text => json!(message),
            // A string that contains JSON, as Feast's clients expect.
            BodyFormat::Exception(class) => {
                json!(json!({ "module": "feast.errors", "class": class, "message": message }).to_string())
            }
            BodyFormat::ValidationErrors => {
                json!({ "detail": [{ "type": "value_error", "loc": ["body"], "msg": message }] })
            }
        };
        let mut response = super::response(self.status(), body.to_string());
        set_retry_after(response.headers_mut(), self.error.retry_after_ms);
        response
    }
}
