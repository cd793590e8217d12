//! The codes, HTTP statuses and messages of SageMaker's errors.

use granary_types::{Error, ErrorKind, Subject};
use http::StatusCode;

pub(crate) use crate::aws::error::AwsError;

/// Which errors AWS's service model declares for an operation. It decides the code and the status of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorModel {
    /// Operations on feature groups.
    ControlPlane,
    /// Reads, updates and batches of records, which declare `ResourceNotFound`.
    Runtime,
    /// PutRecord and DeleteRecord, which do not.
    RuntimeWithoutNotFound,
}

impl ErrorModel {
    /// Every model, for tests.
    #[cfg(test)]
    const ALL: [Self; 3] = [Self::ControlPlane, Self::Runtime, Self::RuntimeWithoutNotFound];

    /// The code of an invalid request.
    pub(crate) fn validation(self) -> &'static str {
        match self {
            Self::ControlPlane => "ValidationException",
            Self::Runtime | Self::RuntimeWithoutNotFound => "ValidationError",
        }
    }
}

impl AwsError {
    /// Maps the kind of an error to the code and status of `model`.
    pub(crate) fn from_error(model: ErrorModel, error: Error) -> Self {
        let (status, code) = match (error.kind, model) {
            _ if error.retry_after_ms > 0 => (StatusCode::TOO_MANY_REQUESTS, "ThrottlingException"),
            (ErrorKind::NotFound, ErrorModel::Runtime) => (StatusCode::NOT_FOUND, "ResourceNotFound"),
            // The API reference gives 400 for it on the control plane.
            (ErrorKind::NotFound, ErrorModel::ControlPlane) => (StatusCode::BAD_REQUEST, "ResourceNotFound"),
            (ErrorKind::InUse | ErrorKind::Conflict, ErrorModel::ControlPlane) => {
                (StatusCode::BAD_REQUEST, "ResourceInUse")
            }
            (ErrorKind::InUse | ErrorKind::Conflict, _) => (StatusCode::CONFLICT, "ConflictException"),
            (ErrorKind::LimitExceeded, ErrorModel::ControlPlane) => (StatusCode::BAD_REQUEST, "ResourceLimitExceeded"),
            (ErrorKind::NotFound, ErrorModel::RuntimeWithoutNotFound)
            | (ErrorKind::Invalid | ErrorKind::LimitExceeded, _) => (StatusCode::BAD_REQUEST, model.validation()),
            (ErrorKind::Forbidden, ErrorModel::ControlPlane) => (StatusCode::FORBIDDEN, "AccessDeniedException"),
            (ErrorKind::Forbidden, _) => (StatusCode::FORBIDDEN, "AccessForbidden"),
            (ErrorKind::Overloaded | ErrorKind::Unavailable | ErrorKind::Unknown, _) => {
                (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable")
            }
            (ErrorKind::Corrupt | ErrorKind::Internal, _) => (StatusCode::INTERNAL_SERVER_ERROR, "InternalFailure"),
        };
        Self { retry_after_ms: error.retry_after_ms, ..Self::new(status, code, message_of(model, error)) }
    }

    /// An error for a request that breaks a rule of one operation.
    pub(crate) fn invalid(model: ErrorModel, message: impl Into<String>) -> Self {
        Self::from_error(model, Error::invalid(message))
    }

    /// A validation error whose message has AWS's format for violated constraints.
    pub(crate) fn constraints(model: ErrorModel, message: String) -> Self {
        Self::new(StatusCode::BAD_REQUEST, model.validation(), message)
    }
}

/// The error's message, in AWS's words where they are known.
pub(super) fn message_of(model: ErrorModel, error: Error) -> String {
    match (error.kind, error.subject.as_deref()) {
        (ErrorKind::NotFound, Some(Subject::FeatureGroup { name })) => {
            format!("Resource Not Found: Amazon SageMaker can't find a FeatureGroup with name {name}")
        }
        (ErrorKind::NotFound, Some(Subject::Feature { group, name })) => {
            format!("Resource Not Found: FeatureGroup {group} has no feature with name {name}")
        }
        (ErrorKind::InUse, Some(Subject::FeatureGroup { name })) => format!(
            "Resource Already Exists: FeatureGroup with name {name} already exists. Choose a different name.\n\
             Info: Feature Group '{name}' already exists."
        ),
        (ErrorKind::LimitExceeded, _) if model == ErrorModel::ControlPlane => {
            format!("Resource Limit Exceeded: {}", error.message)
        }
        (ErrorKind::Invalid, _) => format!("Validation Error: {}", error.message),
        _ => error.message,
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;

    /// The code and status of every kind in every model.
    fn expected(kind: ErrorKind, model: ErrorModel) -> (u16, &'static str) {
        let invalid = if model == ErrorModel::ControlPlane { "ValidationException" } else { "ValidationError" };
        match kind {
            ErrorKind::Invalid => (400, invalid),
            ErrorKind::NotFound => match model {
                ErrorModel::ControlPlane => (400, "ResourceNotFound"),
                ErrorModel::Runtime => (404, "ResourceNotFound"),
                ErrorModel::RuntimeWithoutNotFound => (400, "ValidationError"),
            },
            ErrorKind::InUse | ErrorKind::Conflict if model == ErrorModel::ControlPlane => (400, "ResourceInUse"),
            ErrorKind::InUse | ErrorKind::Conflict => (409, "ConflictException"),
            ErrorKind::LimitExceeded if model == ErrorModel::ControlPlane => (400, "ResourceLimitExceeded"),
            ErrorKind::LimitExceeded => (400, "ValidationError"),
            ErrorKind::Forbidden if model == ErrorModel::ControlPlane => (403, "AccessDeniedException"),
            ErrorKind::Forbidden => (403, "AccessForbidden"),
            ErrorKind::Overloaded | ErrorKind::Unavailable | ErrorKind::Unknown => (503, "ServiceUnavailable"),
            ErrorKind::Corrupt | ErrorKind::Internal => (500, "InternalFailure"),
        }
    }

    #[tokio::test]
    async fn every_kind_has_its_code_and_status_in_every_model() {
        for model in ErrorModel::ALL {
            for kind in ErrorKind::ALL {
                let response = AwsError::from_error(model, Error::new(kind, "why")).into_response();
                let (status, code) = expected(kind, model);
                assert_eq!(response.status().as_u16(), status, "{kind:?} {model:?}");
                assert_eq!(response.headers()["x-amzn-errortype"], code, "{kind:?} {model:?}");
                let body = axum::body::to_bytes(response.into_body(), 1 << 16).await.expect("a body");
                let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
                assert_eq!(body["__type"], code);
                assert!(body["Message"].as_str().is_some_and(|message| message.ends_with("why")));
                assert_eq!(body["Message"], body["message"]);
            }
        }
    }
}
