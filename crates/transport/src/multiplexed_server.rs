//! The server side of [multiplexed calls](crate::multiplexed_client): takes the calls out of a stream and answers each
//! as if it had arrived separately.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::{AbortHandle, AbortRegistration, Abortable, BoxFuture, Ready, ready};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryFutureExt};
use granary_proto::internal::{Call, CallBatch, Reply, Trailer, transport_server};
use granary_proto::{MESSAGE_LEN_MAX, decoder};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Uri};
use http_body_util::{BodyExt, Full};
use prost::Message;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Status, Streaming};
use tower::Service;

use crate::cluster_check::{CLUSTER_HEADER, ClusterCheck};
use crate::coalesce::coalesce;
use crate::method::{Method, decode, encode};
use crate::response_body;

/// The calls in flight of one stream. Its client has at most half as many pending calls, so that none has to wait here.
const IN_FLIGHT_MAX: usize = 2_048;
/// The replies that wait to be sent.
const REPLIES_QUEUED_MAX: usize = 64;

type HandlerResult = Result<http::Response<Body>, Infallible>;

/// Handles one call to a service.
type Handler = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, HandlerResult> + Send + Sync>;

/// Handles one call to a method, given the caller's cluster and the request. Returns the response.
type MethodHandler =
    Arc<dyn Fn(Option<&HeaderValue>, Bytes) -> BoxFuture<'static, Result<Bytes, Status>> + Send + Sync>;

/// Services that accept multiplexed calls in addition to separate ones.
#[derive(Clone, Default)]
pub struct Services {
    routes: Routes,
    /// By the name of the service. Multiplexed calls go directly to their handlers, without a router.
    handlers: HashMap<&'static str, Handler>,
    /// With their paths. There are few.
    methods: Vec<(&'static str, MethodHandler)>,
}

impl Services {
    /// Adds `service`.
    #[must_use]
    pub fn with<S>(mut self, service: S) -> Self
    where
        S: NamedService + Clone + Send + Sync + 'static,
        // The types of the services that tonic generates.
        S: Service<
                Request<Body>,
                Response = http::Response<Body>,
                Error = Infallible,
                Future = BoxFuture<'static, HandlerResult>,
            >,
    {
        self.routes = self.routes.add_service(service.clone());
        self.handlers.insert(S::NAME, Arc::new(move |request| service.clone().call(request)));
        self
    }

    /// Answers the multiplexed calls of a method with `handler`, behind `check` if there is one. Separate calls still go to the
    /// method's service, which must be added too.
    ///
    /// These calls get no task of their own. So `handler` must not block, or compute for long: all calls of its stream
    /// wait meanwhile. With [`granary_runtime::with_deferred_wakes`], the replies that a background thread completes in one turn
    /// share a message.
    #[must_use]
    pub fn with_method<Q, R, F>(
        mut self,
        method: &Method<Q, R>,
        check: Option<ClusterCheck>,
        handler: impl Fn(Q) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        let handle: MethodHandler = Arc::new(move |cluster, request| {
            let (admitted, handler) = (check.as_ref().map_or(Ok(()), |check| check.admit(cluster)), handler.clone());
            Box::pin(async move {
                admitted?;
                let response = handler(decode(request)?).await?;
                encode(&response, MESSAGE_LEN_MAX).ok_or_else(|| Status::out_of_range("the response is too large"))
            })
        });
        self.methods.push((method.path, handle));
        self
    }

    /// The routes to all services, and to the one that receives multiplexed calls for them. After `stop` is cancelled,
    /// a stream ends as soon as all calls that it had brought have a reply.
    pub fn into_routes(self, stop: CancellationToken) -> Routes {
        let Self { routes, handlers, methods } = self;
        routes.add_service(MultiplexedServer { handlers: Arc::new(handlers), methods: methods.into(), stop })
    }
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Services").field("names", &self.handlers.keys()).finish_non_exhaustive()
    }
}

/// The service that receives streams of calls.
#[derive(Clone)]
struct MultiplexedServer {
    handlers: Arc<HashMap<&'static str, Handler>>,
    methods: Arc<[(&'static str, MethodHandler)]>,
    stop: CancellationToken,
}

impl NamedService for MultiplexedServer {
    const NAME: &'static str = transport_server::SERVICE_NAME;
}

/// Not the generated service, which would copy all replies into messages.
impl Service<Request<Body>> for MultiplexedServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<HandlerResult>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    #[expect(clippy::disallowed_methods, reason = "the simulation has a transport of its own")]
    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if !request.uri().path().ends_with("/BatchCommands") {
            return ready(Ok(Status::unimplemented("the service has no such method").into_http()));
        }
        let (replies, queued) = mpsc::channel(REPLIES_QUEUED_MAX);
        let cluster = request.headers().get(CLUSTER_HEADER).cloned();
        let dispatcher = Dispatcher {
            server: self.clone(),
            cluster,
            replies,
            tasks: JoinSet::new(),
            inline: FuturesUnordered::new(),
            in_flight: HashMap::new(),
        };
        tokio::spawn(dispatcher.run(Streaming::new_request(decoder(), request.into_body(), None, None)));
        let mut response = http::Response::new(response_body::body(coalesce(ReceiverStream::new(queued))));
        response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        ready(Ok(response))
    }
}

/// Dispatches the calls of one stream.
struct Dispatcher {
    server: MultiplexedServer,
    /// The id of the caller's cluster, which each call gets as its own.
    cluster: Option<HeaderValue>,
    replies: mpsc::Sender<Reply>,
    /// The calls to services, and those to methods. Each returns its id. When the stream breaks, the remaining calls are dropped.
    tasks: JoinSet<u64>,
    inline: FuturesUnordered<BoxFuture<'static, u64>>,
    /// Cancels a call, by its id.
    in_flight: HashMap<u64, AbortHandle>,
}

impl Dispatcher {
    /// When the node stops, this continues until all calls that were received before have a reply. Later calls are
    /// refused.
    async fn run(mut self, mut batches: Streaming<CallBatch>) {
        let (mut is_stopping, mut is_open) = (false, true);
        let mut stopped = pin!(self.server.stop.clone().cancelled_owned());
        while is_open && !is_stopping || self.running() > 0 {
            tokio::select! {
                biased;
                () = &mut stopped, if !is_stopping => is_stopping = true,
                Some(id) = self.inline.next() => drop(self.in_flight.remove(&id)),
                Some(Ok(id)) = self.tasks.join_next() => drop(self.in_flight.remove(&id)),
                batch = batches.message(), if is_open && self.running() < IN_FLIGHT_MAX => match batch {
                    Ok(Some(CallBatch { calls })) => calls.into_iter().for_each(|call| match call.cancelled {
                        true => self.in_flight.get(&call.id).into_iter().for_each(AbortHandle::abort),
                        false => self.dispatch(call, is_stopping),
                    }),
                    Ok(None) => is_open = false,
                    Err(_) => return,
                },
                // The runtime has cancelled the tasks.
                else => return,
            }
        }
    }

    fn running(&self) -> usize {
        self.tasks.len() + self.inline.len()
    }

    /// A call to a service gets a task of its own, because it may wait for a disk, and the other calls of the stream must not.
    fn dispatch(&mut self, call: Call, is_stopping: bool) {
        let (id, replies, (cancel, cancelled)) = (call.id, self.replies.clone(), AbortHandle::new_pair());
        self.in_flight.insert(id, cancel);
        if is_stopping {
            let refusal = ready(Err(Status::unavailable("the node is stopping")));
            self.inline.push(Box::pin(reply(id, refusal, cancelled, replies)));
        } else if let Some((_, handler)) = self.server.methods.iter().find(|(path, _)| call.path == path) {
            let response = handler(self.cluster.as_ref(), call.message).map_ok(|message| (message, HeaderMap::new()));
            self.inline.push(Box::pin(reply(id, response, cancelled, replies)));
        } else {
            let (handlers, cluster) = (Arc::clone(&self.server.handlers), self.cluster.clone());
            self.tasks.spawn(reply(id, async move { handle(&handlers, call, cluster).await }, cancelled, replies));
        }
    }
}

/// Sends the reply to a call unless the call is cancelled, and returns its id.
async fn reply(
    id: u64,
    response: impl Future<Output = Result<(Bytes, HeaderMap), Status>>,
    cancelled: AbortRegistration,
    replies: mpsc::Sender<Reply>,
) -> u64 {
    // The panic hook reports a panic, which fails only this call.
    let Ok(result) = Abortable::new(AssertUnwindSafe(response).catch_unwind(), cancelled).await else { return id };
    let result = result.unwrap_or_else(|_| Err(Status::internal("the call panicked")));
    let (message, headers) = result.unwrap_or_else(|status| (Bytes::new(), status_headers(&status)));
    // The client may have closed the stream.
    drop(replies.send(Reply { id, message, trailers: trailers(&headers) }).await);
    id
}

/// Returns the message and the trailers of the response, both encoded as for a separate call.
async fn handle(
    handlers: &HashMap<&'static str, Handler>,
    call: Call,
    cluster: Option<HeaderValue>,
) -> Result<(Bytes, HeaderMap), Status> {
    let uri =
        Uri::from_maybe_shared(call.path).map_err(|_| Status::invalid_argument("the path of the call is invalid"))?;
    let handler = uri.path().split('/').nth(1).and_then(|name| handlers.get(name));
    let handler = handler.ok_or_else(|| Status::unimplemented("the node has no such service"))?;
    let mut request = Request::new(Body::new(Full::new(call.message)));
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = uri;
    request.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    if let Some(cluster) = cluster {
        request.headers_mut().insert(CLUSTER_HEADER, cluster);
    }
    let Ok(response) = handler(request).await;
    let (head, body) = response.into_parts();
    let body = body.collect().await?;
    let mut trailers = head.headers;
    trailers.remove(CONTENT_TYPE);
    trailers.extend(body.trailers().cloned().unwrap_or_default());
    Ok((body.to_bytes(), trailers))
}

fn status_headers(status: &Status) -> HeaderMap {
    let mut headers = HeaderMap::new();
    // If the message cannot be a header, only the code is sent.
    if status.add_header(&mut headers).is_err() {
        headers.insert(Status::GRPC_STATUS, HeaderValue::from(status.code() as i32));
    }
    headers
}

/// The trailers of a reply, which are empty for success.
fn trailers(headers: &HeaderMap) -> Vec<Trailer> {
    if headers.len() == 1 && headers.get(Status::GRPC_STATUS).is_some_and(|code| code == "0") {
        return Vec::new();
    }
    let trailer = |(name, value): (&http::HeaderName, &HeaderValue)| Trailer {
        name: name.as_str().to_owned(),
        value: Bytes::copy_from_slice(value.as_bytes()),
    };
    headers.iter().map(trailer).collect()
}
