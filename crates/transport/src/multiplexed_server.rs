//! The server side of [multiplexed calls](crate::multiplexed_client): takes the calls out of a stream and answers each
//! as if it had arrived separately.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Ready, ready};
use granary_proto::decoder;
use granary_proto::internal::{Call, CallBatch, Reply, Trailer, transport_server};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Request};
use http_body_util::{BodyExt, Full};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::JoinMap;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Status, Streaming};
use tower::Service;

use crate::cluster_check::CLUSTER_HEADER;
use crate::coalesce::coalesce;
use crate::response_body;

/// The calls in flight of one stream. Its client has at most half as many pending calls, so that none has to wait here.
const IN_FLIGHT_MAX: usize = 2_048;
/// The replies that wait to be sent.
const REPLIES_QUEUED_MAX: usize = 64;

type HandlerResult = Result<http::Response<Body>, Infallible>;

/// Handles one call to a service.
type Handler = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, HandlerResult> + Send + Sync>;

/// Services that accept multiplexed calls in addition to separate ones.
#[derive(Clone, Default)]
pub struct Services {
    routes: Routes,
    /// By the name of the service. Multiplexed calls go directly to their handlers, without a router.
    handlers: HashMap<&'static str, Handler>,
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

    /// The routes to all services, and to the one that receives multiplexed calls for them. After `stop` is cancelled,
    /// a stream ends as soon as all calls that it had brought have a reply.
    pub fn into_routes(self, stop: CancellationToken) -> Routes {
        let Self { routes, handlers } = self;
        routes.add_service(MultiplexedServer { handlers: Arc::new(handlers), stop })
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
        let dispatcher = Dispatcher { server: self.clone(), cluster, replies, in_flight: JoinMap::new() };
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
    /// By the id of the call. When the stream breaks, the remaining calls are dropped with this map.
    in_flight: JoinMap<u64, ()>,
}

impl Dispatcher {
    /// When the node stops, this continues until all calls that were received before have a reply. Later calls are
    /// refused.
    async fn run(mut self, mut batches: Streaming<CallBatch>) {
        let (mut is_stopping, mut is_open) = (false, true);
        while is_open && !is_stopping || !self.in_flight.is_empty() {
            tokio::select! {
                batch = batches.message(), if is_open && self.in_flight.len() < IN_FLIGHT_MAX => match batch {
                    Ok(Some(CallBatch { calls })) => calls.into_iter().for_each(|call| match call.cancelled {
                        true => drop(self.in_flight.abort(&call.id)),
                        false => self.dispatch(call, is_stopping),
                    }),
                    Ok(None) => is_open = false,
                    Err(_) => return,
                },
                Some(_) = self.in_flight.join_next() => {}
                () = self.server.stop.cancelled(), if !is_stopping => is_stopping = true,
            }
        }
    }

    /// Handles the call in a task of its own, because it may wait for a disk, and the other calls of the stream must
    /// not.
    fn dispatch(&mut self, call: Call, is_stopping: bool) {
        let (id, replies, handlers) = (call.id, self.replies.clone(), Arc::clone(&self.server.handlers));
        let cluster = self.cluster.clone();
        self.in_flight.spawn(id, async move {
            // The panic hook reports a panic, which fails only this call.
            let result = async {
                match is_stopping {
                    true => Err(Status::unavailable("the node is stopping")),
                    false => handle(&handlers, call, cluster).await,
                }
            };
            let result = AssertUnwindSafe(result).catch_unwind().await;
            let result = result.unwrap_or_else(|_| Err(Status::internal("the call panicked")));
            let (message, headers) = result.unwrap_or_else(|status| (Bytes::new(), status_headers(&status)));
            // The client may have closed the stream.
            drop(replies.send(Reply { id, message, trailers: trailers(&headers) }).await);
        });
    }
}

/// Returns the message and the trailers of the response, both encoded as for a separate call.
async fn handle(
    handlers: &HashMap<&'static str, Handler>,
    call: Call,
    cluster: Option<HeaderValue>,
) -> Result<(Bytes, HeaderMap), Status> {
    let handler = call.path.split('/').nth(1).and_then(|name| handlers.get(name));
    let handler = handler.ok_or_else(|| Status::unimplemented("the node has no such service"))?;
    let mut request = Request::new(Body::new(Full::new(call.message)));
    *request.method_mut() = Method::POST;
    *request.uri_mut() =
        call.path.try_into().map_err(|_| Status::invalid_argument("the path of the call is invalid"))?;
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
