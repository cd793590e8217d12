//! The middleware in front of every HTTP port: authenticates each request, and puts its [`Caller`] into the extensions.
//!
//! Only probes pass without one, and requests for the console, which also accepts the sessions of browsers and therefore
//! authenticates them itself. A handler that needs a caller and finds none refuses the request.
//!
//! It also keeps browsers safe: it refuses the requests of foreign pages, and sandboxes every response.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures::future::BoxFuture;
use granary_auth::{AccessControl, Action, Caller, Resource};
use granary_proto::convert::{authentication_status, status_of};
use granary_quotas::MemoryKind;
use granary_runtime::trace::{self, Origin, TraceParent};
use granary_tls::ConnectionInfo;
use granary_types::{Error, ErrorKind};
use http::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, WWW_AUTHENTICATE,
    X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{Extensions, HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use tower::ServiceExt;

use crate::aws::error::AwsError;
use crate::aws::signature::{self, SignatureError};
use crate::aws::{self, Call, Service};
use crate::flood::FloodDetector;
use crate::grpc::parse_timeout;
use crate::request_id::{REQUEST_ID, request_id};
use crate::request_memory::{Format, Owner, RequestMemory};
use crate::routes::is_grpc;
use crate::sagemaker::{ErrorModel, is_record_operation};
use crate::throttling;

/// The path of the console. No bucket can have such a name.
pub const CONSOLE_PATH: &str = "/-/console";

const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");
const TRACE_PARENT: HeaderName = HeaderName::from_static("traceparent");
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The name under which requests are metered before their signature is verified.
const UNVERIFIED: &str = "(unverified)";

type ErrorResponse = Box<Response<Body>>;

/// A service behind authentication.
#[derive(Debug, Clone)]
pub struct Authenticated<S> {
    access: AccessControl,
    connection: ConnectionInfo,
    flood: Arc<FloodDetector>,
    /// For the memory of requests.
    budget_bytes: usize,
    service: S,
}

impl<S: Clone> Authenticated<S> {
    /// Puts `service` behind authentication.
    pub fn new(access: AccessControl, service: S) -> Self {
        Self { access, connection: ConnectionInfo::default(), flood: Arc::default(), budget_bytes: usize::MAX, service }
    }

    /// Limits the memory of requests to a part of the memory limit of the process, in bytes.
    #[must_use]
    pub fn with_memory_limit(self, limit_bytes: u64) -> Self {
        Self { budget_bytes: MemoryKind::budget_bytes(limit_bytes).unwrap_or(usize::MAX), ..self }
    }

    /// The same service for the requests of one connection.
    #[must_use]
    pub fn for_connection(&self, connection: ConnectionInfo) -> Self {
        Self { connection, flood: Arc::default(), ..self.clone() }
    }

    /// Says when the connection is part of a flood.
    pub fn flood_detector(&self) -> Arc<FloodDetector> {
        Arc::clone(&self.flood)
    }
}

impl<S> tower::Service<Request<Body>> for Authenticated<S>
where
    S: tower::Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.clone().handle(request)
    }
}

impl<S> Authenticated<S>
where
    S: tower::Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Send + 'static,
    S::Future: Send,
{
    /// Begins the trace of a request, authenticates the request, and passes it on.
    pub fn handle(self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        let Self { access, connection, flood, budget_bytes, service } = self;
        let parent = request.headers().get(TRACE_PARENT).and_then(|header| TraceParent::parse(header.as_bytes()));
        let trace = access.runtime().trace(Origin::new(parent));
        Box::pin(trace.context().scope(async move {
            let (mut parts, body) = request.into_parts();
            let mut body = RequestBody { body, budget_bytes, memory: None };
            let is_grpc = is_grpc(&parts.headers);
            let mut response = match authenticate(&access, &connection, &mut parts, &mut body).await {
                Ok(()) => {
                    let caller = parts.extensions.get::<Caller>().cloned();
                    if let Some(caller) = &caller {
                        flood.note_request(caller.principal().map_or("", |principal| principal.name()));
                    }
                    let timeout = parts.headers.get(GRPC_TIMEOUT).and_then(|it| parse_timeout(it.to_str().ok()?));
                    let request = Request::from_parts(parts, std::mem::take(&mut body.body));
                    let mut response = service.oneshot(request).await?;
                    if let Some(refusal) = body.refusal().filter(|_| !is_grpc) {
                        response = *refusal;
                    }
                    drop(body);
                    // A refusal has no body, or a short one, and must not hold the memory during its delay.
                    let memory = caller.as_ref().and_then(Caller::take_response_memory);
                    if let Some(memory) = memory.filter(|_| !throttling::is_refusal(response.headers())) {
                        response = keep_until_sent(response, memory);
                    }
                    // The delay of a refusal does not make a slow request.
                    drop(trace);
                    let (runtime, max) = (access.runtime(), throttling::delay_max(is_grpc, timeout));
                    let delay = caller.and_then(|it| throttling::delay_of(response.headers(), &it, runtime, max));
                    if let Some(delay) = delay {
                        flood.note_refusal(delay, max, runtime.instant());
                        runtime.sleep_or_shutdown(delay).await;
                    }
                    response
                }
                Err(mut refusal) => {
                    refusal.headers_mut().insert(REQUEST_ID, request_id(&parts.headers, access.runtime()));
                    *refusal
                }
            };
            if !is_grpc {
                sandbox(response.headers_mut());
            }
            Ok(response)
        }))
    }
}

/// The body of a request, with the memory that is reserved for the request.
struct RequestBody {
    body: Body,
    budget_bytes: usize,
    memory: Option<Arc<RequestMemory>>,
}

impl RequestBody {
    fn limit(&mut self, request: &Parts, owner: impl FnOnce() -> Owner) {
        self.memory = RequestMemory::limit(&mut self.body, Format::of(request), self.budget_bytes, owner);
    }

    /// The response if there was no memory for the body. gRPC needs none, because its handlers pass the body's error on.
    fn refusal(&self) -> Option<ErrorResponse> {
        let error = self.memory.as_ref()?.take_refusal()?;
        Some(Box::new(AwsError::from_error(ErrorModel::Runtime, error).into_response()))
    }
}

/// Keeps `guard` until the connection has sent the whole body, or has dropped it. A connection keeps the bytes of a body for as long
/// as its client does not read them.
fn keep_until_sent(mut response: Response<Body>, guard: impl Send + Sync + 'static) -> Response<Body> {
    struct GuardedBytes<T> {
        bytes: Bytes,
        _guard: Arc<T>,
    }

    impl<T> AsRef<[u8]> for GuardedBytes<T> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    // A mapped body does not know its length.
    if let Some(length) = response.body().size_hint().exact().filter(|length| *length > 0) {
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    let guard = Arc::new(guard);
    let guarded = move |bytes| Bytes::from_owner(GuardedBytes { bytes, _guard: Arc::clone(&guard) });
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&guarded))))
}

/// A response may contain anything that a user has stored. With these headers a browser runs no script in it, gives it
/// an origin of its own, and lets no other site embed it. Only the console's pages bring a policy of their own.
fn sandbox(headers: &mut HeaderMap) {
    const POLICY: HeaderValue = HeaderValue::from_static("sandbox; default-src 'none'; frame-ancestors 'none'");
    headers.entry(CONTENT_SECURITY_POLICY).or_insert(POLICY);
    headers.insert(X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
    headers.insert(RESOURCE_POLICY, const { HeaderValue::from_static("same-origin") });
}

async fn authenticate(
    access: &AccessControl,
    connection: &ConnectionInfo,
    parts: &mut Parts,
    body: &mut RequestBody,
) -> Result<(), ErrorResponse> {
    access.check_origin(parts, connection).map_err(|error| forbidden(parts, &error))?;
    let caller = if access.is_enabled() && signature::is_signed(&parts.headers, &parts.uri) {
        // Boxed, so that the futures of other requests stay small.
        Box::pin(verify_signature(access, connection, parts, body)).await?
    } else if is_probe(parts) {
        return Ok(());
    } else if is_console_path(parts.uri.path()) && !is_grpc(&parts.headers) {
        parts.extensions.insert(connection.clone());
        return Ok(());
    } else {
        access.authenticate(&parts.headers, connection).await.map_err(|error| unauthenticated(parts, &error))?
    };
    if let Some(principal) = caller.principal() {
        trace::set_principal(principal.name());
    }
    // The processes of the cluster have no meter.
    if let Some(meter) = caller.meter() {
        let reservation = || access.meters().reservation(MemoryKind::Requests, Arc::clone(meter.name()));
        body.limit(parts, || Owner { reservation: reservation(), meter: Arc::clone(meter) });
    }
    parts.extensions.insert(caller);
    Ok(())
}

/// Whether a path is [`CONSOLE_PATH`] or below it.
pub(crate) fn is_console_path(path: &str) -> bool {
    path.strip_prefix(CONSOLE_PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// A signed request for such a path is for a bucket of that name.
fn is_probe(parts: &Parts) -> bool {
    let is_path = match parts.uri.path() {
        "/livez" | "/readyz" | "/health" => parts.method == Method::GET,
        path => path.starts_with("/grpc.health.v1.Health/") && is_grpc(&parts.headers),
    };
    is_path && !signature::is_signed(&parts.headers, &parts.uri)
}

/// Reads the body, which is part of the signature, and puts it back.
async fn verify_signature(
    access: &AccessControl,
    connection: &ConnectionInfo,
    parts: &Parts,
    body: &mut RequestBody,
) -> Result<Caller, ErrorResponse> {
    let mut call = Call {
        method: parts.method.clone(),
        uri: parts.uri.clone(),
        headers: parts.headers.clone(),
        body: Bytes::new(),
    };
    let (service, now) = (Service::of(&call), access.runtime().now_micros() / 1_000_000);
    // Whoever does not even know the id of a key gets no memory for a body.
    if let Some(id) = signature::key_id(&call).filter(|id| access.keys().get(id).is_some()) {
        // The id of a key is no secret, so a sender at another address must not use up the share of the key's owner.
        let sender = || format!("{id} {}", connection.source_ip).into();
        let reservation = || access.meters().reservation(MemoryKind::UnverifiedRequests, sender());
        body.limit(parts, || Owner { reservation: reservation(), meter: access.meters().of_principal(UNVERIFIED) });
        let read = aws::read_body(std::mem::take(&mut body.body), aws::BODY_BYTES_MAX).await;
        call.body = read.map_err(|unreadable| body.refusal().unwrap_or(unreadable))?;
        body.body = Body::from(call.body.clone());
    } else if let Some(headers) = other_credentials(access, &call) {
        return access.authenticate(&headers, connection).await.map_err(|error| unauthenticated(parts, &error));
    } else {
        // The key may be added before it is looked up again, and then a signature over no body must not carry one.
        body.body = Body::empty();
    }
    let verified = access.authenticate_signed(
        connection,
        |keys| signature::verify(keys, service, &call, now),
        SignatureError::EndedKey,
    );
    verified.map_err(|error| match is_grpc(&parts.headers) {
        true => unauthenticated(parts, &Error::new(ErrorKind::Forbidden, error.message())),
        false => Box::new(error.into_response(service)),
    })
}

/// AWS's SDKs sign every request, even if the caller has a token, a certificate or no credentials instead of a key.
/// Returns the headers that another client would have sent.
fn other_credentials(access: &AccessControl, call: &Call) -> Option<HeaderMap> {
    match signature::key_id(call) {
        Some("token") => {
            let bearer = [b"Bearer ", call.headers.get("x-amz-security-token")?.as_bytes()].concat();
            Some(HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_bytes(&bearer).ok()?)]))
        }
        id => (id == Some("certificate") || access.allows_anonymous()).then(HeaderMap::new),
    }
}

fn forbidden(parts: &Parts, error: &Error) -> ErrorResponse {
    Box::new(match is_grpc(&parts.headers) {
        true => status_of(error).into_http(),
        false => AwsError::new(StatusCode::FORBIDDEN, "AccessDeniedException", &error.message).into_response(),
    })
}

/// The response to missing or wrong credentials, in the format that the client expects.
fn unauthenticated(parts: &Parts, error: &Error) -> ErrorResponse {
    if is_grpc(&parts.headers) {
        return Box::new(authentication_status(error).into_http());
    }
    let has = |name: &str| parts.headers.contains_key(name);
    let is_for_aws =
        has(aws::TARGET) || has("amz-sdk-invocation-id") || is_record_operation(&parts.method, parts.uri.path());
    if is_for_aws && !parts.headers.contains_key(AUTHORIZATION) {
        return Box::new(SignatureError::NotSigned.into_response(Service::SageMaker));
    }
    let (status, code) = match error.kind {
        ErrorKind::Forbidden => (StatusCode::UNAUTHORIZED, "UnrecognizedClientException"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable"),
    };
    let mut response = AwsError::new(status, code, &error.message).into_response();
    // Not Basic: a browser would remember the key, and send it with the requests of other sites.
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"granary\""));
    Box::new(response)
}

/// Checks a permission on the cluster, for a plain HTTP route.
///
/// # Errors
/// The status and the text of the response.
pub fn authorize_route(extensions: &Extensions, action: Action) -> Result<(), (StatusCode, String)> {
    Caller::of(extensions).and_then(|caller| caller.authorize(action, Resource::Cluster)).map_err(|error| {
        let status =
            if error.kind == ErrorKind::Forbidden { StatusCode::FORBIDDEN } else { StatusCode::SERVICE_UNAVAILABLE };
        (status, format!("{error}\n"))
    })
}
