//! Plain HTTP routes for scripts, below `/-/`. Names of S3 buckets cannot start with a hyphen, so these paths never
//! conflict with the S3 API on the same port.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::{Extensions, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use granary_proto::v1::WaitForOfflineRequest;
use granary_proto::v1::query_server::Query as _;
use granary_query::GuardedQueryService;
use serde::Deserialize;
use serde_json::json;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request};

/// The default timeout.
const TIMEOUT_MS: u32 = 30_000;

/// The route `GET /-/offline/wait`.
pub(crate) fn routes(query: &Arc<GuardedQueryService>) -> axum::Router {
    axum::Router::new().route("/-/offline/wait", get(wait_for_offline)).with_state(Arc::clone(query))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Wait {
    /// Empty for all groups.
    #[serde(default)]
    feature_group: String,
    #[serde(default = "default_timeout")]
    timeout_ms: u32,
}

fn default_timeout() -> u32 {
    TIMEOUT_MS
}

/// Waits until the offline store has all events that were accepted before the call, and then responds with 200. After a
/// timeout it responds with 504 and the number of pending events.
async fn wait_for_offline(
    State(query): State<Arc<GuardedQueryService>>,
    extensions: Extensions,
    Query(wait): Query<Wait>,
) -> Response {
    let request =
        WaitForOfflineRequest { feature_group: wait.feature_group, timeout_ms: wait.timeout_ms, reads: String::new() };
    match query.wait_for_offline(Request::from_parts(MetadataMap::new(), extensions, request)).await {
        Ok(response) => {
            let response = response.into_inner();
            let status = if response.caught_up { StatusCode::OK } else { StatusCode::GATEWAY_TIMEOUT };
            let body = json!({ "caught_up": response.caught_up, "pending_events": response.pending_events });
            (status, Json(body)).into_response()
        }
        Err(status) => {
            let code = match status.code() {
                Code::NotFound => StatusCode::NOT_FOUND,
                Code::PermissionDenied => StatusCode::FORBIDDEN,
                Code::InvalidArgument => StatusCode::BAD_REQUEST,
                Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
                Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
                Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            (code, Json(json!({ "error": status.message() }))).into_response()
        }
    }
}
