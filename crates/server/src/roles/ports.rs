//! Serves ports with HTTP/1.1 and HTTP/2 behind authentication; serves probes and metrics; and waits for the
//! request to stop.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{Extensions, StatusCode, Version};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures::future::BoxFuture;
use granary_api::grpc::Closing;
use granary_api::{Authenticated, ExplainOversized, Readiness, authorize_route, metrics_response};
use granary_auth::Action;
use granary_node::Node;
use granary_runtime::{FINISH_TIMEOUT, Runtime, TaskKind};
use granary_tls::{PeerIdentity, Stream};
use granary_transport::{Credentials, FRAME_BYTES_MAX};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use prometheus::Registry;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::task::{JoinHandle, JoinSet};
use tonic::transport::server::Connected;

use super::corked::Corked;
use super::flood_threads::FloodThreads;
use super::reporter::Reporter;
use super::security::Port;
use crate::channels::Options;
use crate::cluster::ClusterState;

/// How long other nodes may take to report their status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a connection may stay open without any request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The requests in flight on one connection. Beyond hyper's default of 200, a client's puts would wait for a whole commit
/// before they are even sent. The router has its own limit for all connections together.
const STREAMS_MAX: u32 = 1_024;

/// Serves until shutdown, and completes the requests in progress.
pub(crate) fn serve<S>(runtime: &Runtime, port: Port, service: S) -> JoinHandle<()>
where
    S: tower::Service<Request, Response = Response, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send,
{
    let Port { mut listener, access, flooding, memory_limit_bytes, reporter, .. } = port;
    let (own, service) = (runtime.clone(), Authenticated::new(access, service).with_memory_limit(memory_limit_bytes));
    runtime.spawn(TaskKind::Service, "port", async move {
        let (mut connections, flood_threads) = (JoinSet::new(), FloodThreads::new(own.clone(), flooding));
        loop {
            tokio::select! {
                stream = listener.accept() => {
                    let service = service.for_connection(stream.connect_info());
                    let flood = service.flood_detector();
                    let handler = Box::new(move |it| service.clone().handle(it));
                    let connection = serve_connection(own.clone(), stream, handler, reporter.clone());
                    connections.spawn(Arc::clone(&flood_threads).run(flood, Box::pin(connection)));
                }
                Some(_) = connections.join_next() => {}
                () = own.shutdown_begun() => break,
            }
        }
        drop(listener);
        while connections.join_next().await.is_some() {}
    })
}

type Handler = Box<dyn Fn(Request) -> BoxFuture<'static, Result<Response, Infallible>> + Send + Sync>;

/// Closes a connection gracefully at shutdown, when its client's certificate expires, while a router reaches no node, or if
/// the connection is never used. A connection that
/// its client still keeps busy after [`FINISH_TIMEOUT`], such as by a watch of the health service, is cut.
async fn serve_connection(runtime: Runtime, stream: Stream, handler: Handler, reporter: Reporter) {
    let lifetime = match stream.connect_info().identity {
        Some(PeerIdentity::Spiffe { expires_at_ms, .. }) => {
            Duration::from_millis(expires_at_ms.saturating_sub(runtime.now_millis()))
        }
        _ => Duration::MAX,
    };
    let (version, socket) = (Arc::new(OnceLock::new()), Corked::new(ExplainOversized::new(stream)));
    let (first_version, corked) = (Arc::clone(&version), socket.clone());
    let closing = Closing::default();
    let of_requests = closing.clone();
    let service = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        if Closing::is_needed_by(request.uri().path()) {
            request.extensions_mut().insert(of_requests.clone());
        }
        if first_version.set(request.version()).is_ok() && request.version() == Version::HTTP_2 {
            corked.cork();
        }
        handler(request.map(Body::new))
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http2().max_concurrent_streams(STREAMS_MAX).max_frame_size(FRAME_BYTES_MAX);
    // A client may cancel all of its requests before a busy server has seen them. hyper would close the connection after 20.
    builder.http2().max_pending_accept_reset_streams(STREAMS_MAX as usize);
    let mut connection = Box::pin(builder.serve_connection(TokioIo::new(socket.clone()), service));
    let end = async {
        let first = lifetime.min(FIRST_REQUEST_TIMEOUT);
        if !runtime.sleep_or_shutdown(first).await && version.get().is_some() {
            runtime.sleep_or_shutdown(lifetime - first).await;
        }
    };
    let has_ended = tokio::select! {
        () = socket.drive(connection.as_mut()) => true,
        () = end => false,
        () = reporter.clients_should_leave() => false,
    };
    let finish = async {
        if has_ended {
            drop(connection);
        } else {
            connection.as_mut().graceful_shutdown();
            closing.begin();
            socket.drive(connection).await;
        }
        if version.get() == Some(&Version::HTTP_2) {
            linger(socket).await;
        }
    };
    if tokio::time::timeout(FINISH_TIMEOUT, finish).await.is_err() && runtime.is_shutting_down() {
        tracing::warn!("closing connections that clients still keep open");
    }
}

/// Waits until the client has closed the connection too (a lingering close).
///
/// An HTTP/2 client sends window updates and pings while it reads. If they reach a closed socket, the kernel resets the
/// connection and discards the part of the response that it has not sent yet. An HTTP/1.1 client sends nothing while it reads.
async fn linger(mut socket: impl AsyncRead + AsyncWrite + Unpin) {
    if socket.shutdown().await.is_ok() {
        tokio::io::copy(&mut socket, &mut tokio::io::sink()).await.ok();
    }
}

/// `/metrics`, `/livez` and `/readyz` for roles without a public API.
#[derive(Clone)]
pub(crate) struct Probes {
    registry: Registry,
    readiness: Readiness,
}

impl Probes {
    pub(crate) fn new(registry: Registry, readiness: Readiness) -> Self {
        Self { registry, readiness }
    }

    pub(crate) fn into_service(self) -> axum::Router {
        axum::Router::new()
            .route("/livez", get(|| async { "ok\n" }))
            .route("/readyz", get(ready))
            .route("/metrics", get(metrics))
            .with_state(self)
    }
}

async fn ready(State(probes): State<Probes>) -> impl IntoResponse {
    match (probes.readiness)() {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}

async fn metrics(State(probes): State<Probes>, extensions: Extensions) -> Response {
    metrics_response(&extensions, &probes.registry)
}

/// `/can-stop`: whether every shard would keep a majority without this node.
pub(crate) fn can_stop(node: Arc<OnceLock<Arc<Node>>>, seeds: Vec<String>, credentials: Credentials) -> axum::Router {
    let options = Options { credentials, timeout: STATUS_TIMEOUT };
    let handle = move |extensions: Extensions| {
        let node = node.get().map(|node| node.id());
        async move {
            if let Err(refused) = authorize_route(&extensions, Action::DescribeCluster) {
                return refused;
            }
            // Without a cluster it has no replicas that others could miss.
            let Some(node) = node else { return (StatusCode::OK, "ok\n".to_owned()) };
            let reasons = match ClusterState::fetch(&seeds, &options).await {
                Ok(state) => state.reasons_not_to_stop(node.0),
                Err(error) => vec![format!("the state of the cluster is unknown: {error:#}")],
            };
            match reasons.is_empty() {
                true => (StatusCode::OK, "ok\n".to_owned()),
                false => (StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n") + "\n"),
            }
        }
    };
    axum::Router::new().route("/can-stop", get(handle))
}

/// Waits until the process is asked to stop, or cannot continue.
///
/// # Errors
/// The reason that [`Runtime::fail`] was called with. The caller stops the role and exits with this error.
pub(crate) async fn wait_for_stop(runtime: &Runtime) -> anyhow::Result<()> {
    tokio::select! {
        () = runtime.stop_requested() => Ok(()),
        why = runtime.failed() => Err(anyhow::anyhow!("the process cannot continue: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use granary_tls::Listener;
    use hyper::client::conn::http2;
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpSocket, TcpStream};

    use super::*;

    #[tokio::test]
    async fn many_cancelled_requests_do_not_close_the_connection() -> anyhow::Result<()> {
        const HEADERS: u8 = 1;
        const GO_AWAY: u8 = 7;
        const LAST_STREAM: u32 = 401;
        let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
            [&[0, 0, payload.len() as u8, kind, flags], &stream.to_be_bytes()[..], payload].concat()
        };
        // `GET http://g/`, and the reset with which a client cancels it.
        let request = |stream| frame(HEADERS, 5, stream, &[0x82, 0x86, 0x84, 1, 1, b'g']);
        let cancelled = |stream| [request(stream), frame(3, 0, stream, &[0, 0, 0, 8])].concat();
        let mut sent = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[])].concat();
        sent.extend((1..LAST_STREAM).step_by(2).flat_map(cancelled).chain(request(LAST_STREAM)));
        let mut listener = Listener::new(TcpListener::bind("127.0.0.1:0").await?, None);
        let mut client = TcpStream::connect(listener.local_addr()?).await?;
        client.write_all(&sent).await?;
        let handler: Handler = Box::new(|_| Box::pin(async { Ok(().into_response()) }));
        let mut tasks = JoinSet::new();
        tasks.spawn(serve_connection(Runtime::system(), listener.accept().await, handler, Reporter::default()));

        loop {
            let [len @ .., kind] = client.read_u32().await?.to_be_bytes();
            let (_flags, stream) = (client.read_u8().await?, client.read_u32().await?);
            assert_ne!(kind, GO_AWAY);
            if (kind, stream) == (HEADERS, LAST_STREAM) {
                return Ok(());
            }
            client.read_exact(&mut vec![0; u16::from_be_bytes([len[1], len[2]]).into()]).await?;
        }
    }

    #[tokio::test]
    async fn a_slow_http2_client_gets_its_whole_response_at_shutdown() -> anyhow::Result<()> {
        const RESPONSE_BYTES: usize = 2 << 20;
        let mut listener = Listener::new(TcpListener::bind("127.0.0.1:0").await?, None);
        // With a small receive buffer and a large window, the end of the response waits in the server's send buffer.
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(4 << 10)?;
        let tcp = socket.connect(listener.local_addr()?).await?;
        tcp.set_nodelay(true)?;
        let runtime = Runtime::system();
        let handler: Handler = Box::new(|_| Box::pin(async { Ok(vec![7_u8; RESPONSE_BYTES].into_response()) }));
        let mut tasks = JoinSet::new();
        tasks.spawn(serve_connection(runtime.clone(), listener.accept().await, handler, Reporter::default()));
        let mut builder = http2::Builder::new(TokioExecutor::new());
        let (mut client, connection) =
            builder.initial_stream_window_size(256 << 10).handshake(TokioIo::new(tcp)).await?;
        tasks.spawn(async { drop(connection.await) });

        let response = client.send_request(Request::get("http://granary/").body(Body::empty())?).await?;
        runtime.begin_shutdown();
        let body = axum::body::to_bytes(Body::new(response.into_body()), usize::MAX).await?;
        assert_eq!(body.len(), RESPONSE_BYTES);
        tasks.join_all().await;
        Ok(())
    }
}
