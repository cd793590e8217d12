//! AWS's JSON protocol, with which Athena, Glue and Lake Formation are called. In JSON 1.1 requests are `POST /`, with
//! the operation in `X-Amz-Target`.

use axum::body::Body;
use granary_api::aws::Call;
use granary_types::{Error, ErrorKind};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderName, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

const ERROR_TYPE: HeaderName = HeaderName::from_static("x-amzn-errortype");

/// An error as an AWS service returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AwsError {
    pub(crate) status: StatusCode,
    pub(crate) code: &'static str,
    pub(crate) message: String,
    /// Further members of the error, in addition to its message.
    pub(crate) more: Vec<(&'static str, &'static str)>,
    /// 0 unless the caller is throttled.
    pub(crate) retry_after_ms: u32,
}

impl AwsError {
    pub(crate) fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self { status: StatusCode::BAD_REQUEST, code, message: message.into(), more: Vec::new(), retry_after_ms: 0 }
    }

    /// An error of the object store or of this program, with the service's own code for it.
    pub(crate) fn internal(code: &'static str, error: &dyn std::error::Error) -> Self {
        tracing::warn!(error = %error, "aws service failed");
        Self { status: StatusCode::INTERNAL_SERVER_ERROR, ..Self::new(code, granary_types::with_causes(error)) }
    }

    #[must_use]
    pub(crate) fn with(mut self, name: &'static str, value: &'static str) -> Self {
        self.more.push((name, value));
        self
    }

    pub(crate) fn unknown_operation(asked: &str) -> Self {
        Self::new("UnknownOperationException", format!("Granary does not serve the operation {asked}"))
    }
}

impl From<Error> for AwsError {
    /// Converts the error of a permission check.
    fn from(error: Error) -> Self {
        match error.kind {
            ErrorKind::Forbidden => Self::new("AccessDeniedException", error.message),
            _ => Self { status: StatusCode::SERVICE_UNAVAILABLE, ..Self::new("ServiceUnavailable", error.message) },
        }
    }
}

/// The result of an operation.
pub(crate) type JsonResult = Result<Value, AwsError>;

/// The operation in a call's target, without the service's prefix.
pub(crate) fn operation_name(call: &Call) -> &str {
    call.target().and_then(|target| target.split_once('.')).map_or("", |(_, operation)| operation)
}

/// Parses the body; an empty body is an empty object.
pub(crate) fn parse_body<T: DeserializeOwned>(call: &Call) -> Result<T, AwsError> {
    let body: &[u8] = if call.body.is_empty() { b"{}" } else { &call.body };
    serde_json::from_slice(body)
        .map_err(|error| AwsError::new("SerializationException", format!("cannot read the request body: {error}")))
}

/// Parses members that are already JSON.
pub(crate) fn parse_members<T: DeserializeOwned>(members: Map<String, Value>) -> Result<T, AwsError> {
    serde_json::from_value(Value::Object(members))
        .map_err(|error| AwsError::new("SerializationException", format!("cannot read the request: {error}")))
}

/// The response. An error has its code in the header and the body, and its message under both spellings, because SDKs
/// differ in which one they read.
pub(crate) fn to_response(reply: JsonResult) -> Response<Body> {
    let retry_after_ms = reply.as_ref().err().map_or(0, |error| error.retry_after_ms);
    let (status, body, code) = match reply {
        Ok(value) => (StatusCode::OK, without_nulls(value), None),
        Err(error) => {
            let mut body = json!({ "__type": error.code, "Message": error.message, "message": error.message });
            for (name, value) in error.more {
                body[name] = value.into();
            }
            (error.status, body, Some(error.code))
        }
    };
    let mut response = Response::new(Body::from(body.to_string()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-amz-json-1.1"));
    granary_api::set_retry_after(headers, retry_after_ms);
    if let Some(code) = code {
        headers.insert(ERROR_TYPE, HeaderValue::from_static(code));
    }
    response
}

/// Removes members that are null, because not every SDK treats them as missing.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(members) => {
            let kept = members.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(kept.map(|(name, value)| (name, without_nulls(value))).collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(without_nulls).collect()),
        other => other,
    }
}

/// Epoch seconds with a fraction, the format of timestamps in JSON 1.1.
#[expect(clippy::cast_precision_loss, reason = "milliseconds of this age are exact in a double")]
pub(crate) fn epoch_seconds(millis: u64) -> f64 {
    millis as f64 / 1_000.0
}

/// A page of items that are sorted by name: at most `max` items after `token`, and the token of the next page.
pub(crate) fn paginate<'a, T>(
    items: &'a [T],
    name: impl Fn(&T) -> &str,
    token: Option<&str>,
    max: usize,
) -> (&'a [T], Option<String>) {
    let from = token.map_or(0, |token| items.partition_point(|item| name(item) <= token));
    let rest = &items[from..];
    let page = &rest[..max.min(rest.len())];
    let next = page.last().filter(|_| page.len() < rest.len()).map(|last| name(last).to_owned());
    (page, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_continue_after_their_token() {
        let names = ["a", "b", "c"];
        let of = |token, max| {
            let (page, next) = paginate(&names, |name| name, token, max);
            (page.to_vec(), next)
        };
        assert_eq!(of(None, 2), (vec!["a", "b"], Some("b".to_owned())));
        assert_eq!(of(Some("b"), 2), (vec!["c"], None));
        assert_eq!(of(Some("bb"), 1), (vec!["c"], None));
        assert_eq!(of(Some("z"), 1), (vec![], None));
    }

    #[test]
    fn nulls_are_removed_at_every_level() {
        assert_eq!(without_nulls(json!({"a": null, "b": [{"c": null}]})), json!({"b": [{}]}));
    }
}
