//! Multiplexed calls over loopback, to a service whose paths are commands.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::routing::post;
use futures::future::BoxFuture;
use granary_proto::convert::never_connected;
use granary_transport::{
    CallError, Channel, ChannelPool, ClusterCheck, Connector, Method, OwnCluster, Services, Settings, TcpConnector,
    other_cluster_of,
};
use granary_types::ClusterId;
use http_body_util::{BodyExt, Full};
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::Runtime;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::{Service, ServiceExt};

/// Generous, because the machine may be busy with other tests.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Signals between the test and the service.
#[derive(Clone)]
struct Signals {
    /// Lets one call to `/test/wait` return.
    release: Arc<Notify>,
    /// Receives `started` when such a call starts, and `ended` when it returns or is cancelled.
    events: mpsc::UnboundedSender<&'static str>,
}

/// Reports the end of a call when it is dropped.
struct ReportEnd(Signals);

impl Drop for ReportEnd {
    fn drop(&mut self) {
        let _ = self.0.events.send("ended");
    }
}

struct Server {
    address: String,
    signals: Signals,
    events: mpsc::UnboundedReceiver<&'static str>,
    stop: CancellationToken,
}

impl Server {
    async fn start() -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").await.expect("a free port"))
    }

    fn on(listener: TcpListener) -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        let signals = Signals { release: Arc::default(), events: sender };
        let (address, stop) = (listener.local_addr().expect("it is bound").to_string(), CancellationToken::new());
        let service = Test(router(&signals));
        let routes = with_methods(Services::default().with(service), None, &signals).into_routes(stop.clone());
        let served = tonic::transport::Server::builder().add_routes(routes);
        tokio::spawn(async move {
            served.serve_with_incoming(TcpListenerStream::new(listener)).await.expect("it serves");
        });
        Self { address, signals, events, stop }
    }

    fn channel(&self) -> Channel {
        TcpConnector.connect(&self.address, &Settings::default()).expect("an address").multiplexed()
    }

    async fn expect_event(&mut self, expected: &str) {
        let event = tokio::time::timeout(TIMEOUT, self.events.recv()).await.expect("an event");
        assert_eq!(event, Some(expected));
    }
}

/// The service with the commands below `/test`.
#[derive(Clone)]
struct Test(Router);

impl NamedService for Test {
    const NAME: &'static str = "test";
}

impl Service<http::Request<Body>> for Test {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let answer = self.0.clone().oneshot(request);
        Box::pin(async move { Ok(answer.await?.map(Body::new)) })
    }
}

fn router(signals: &Signals) -> Router {
    let signals = signals.clone();
    let wait = move |body: Bytes| {
        let signals = signals.clone();
        async move {
            let _ = signals.events.send("started");
            let report_end = ReportEnd(signals);
            report_end.0.release.notified().await;
            body
        }
    };
    let refuse = || async { Status::invalid_argument("requested").into_http::<axum::body::Body>() };
    let panic = || async {
        if true {
            panic!("requested")
        }
    };
    let echo = |body: Bytes| async { body };
    let echo_with_status = |body: Bytes| async {
        let success = http::HeaderMap::from_iter([(Status::GRPC_STATUS, http::HeaderValue::from_static("0"))]);
        axum::body::Body::new(Full::new(body).with_trailers(std::future::ready(Some(Ok(success)))))
    };
    Router::new()
        .route("/test/echo-with-status", post(echo_with_status))
        .route("/test/echo", post(echo).layer(axum::extract::DefaultBodyLimit::disable()))
        .route("/test/wait", post(wait))
        .route("/test/refuse", post(refuse))
        .route("/test/panic", post(panic))
}

/// A method that only its service answers.
const ECHO: Method<Bytes, Bytes> = Method::new("/test/echo-with-status");
/// A method whose calls get no task. Its request is a command.
const COMMAND: Method<String, Bytes> = Method::new("/methods/command");

fn with_methods(services: Services, check: Option<ClusterCheck>, signals: &Signals) -> Services {
    let signals = signals.clone();
    services.with_method(&COMMAND, check, move |command| {
        let signals = signals.clone();
        async move {
            match command.as_str() {
                "refuse" => return Err(Status::invalid_argument("requested")),
                "panic" => panic!("requested"),
                "overflow" => return Ok(vec![0; granary_proto::MESSAGE_LEN_MAX].into()),
                "wait" => {
                    let _ = signals.events.send("started");
                    ReportEnd(signals).0.release.notified().await;
                }
                _ => {}
            }
            Ok(command.into())
        }
    })
}

async fn command(channel: Channel, command: &str) -> Result<Bytes, Status> {
    channel.call_method(&COMMAND, &command.to_owned()).await
}

/// Makes a call and returns the body of the response and the status in its trailers.
async fn call(channel: &Channel, path: &str, message: &[u8]) -> Result<(Bytes, Option<Status>), CallError> {
    let request = http::Request::post(path).body(Body::new(Full::new(Bytes::copy_from_slice(message))))?;
    let response = channel.clone().ready().await?.call(request).await?;
    let body = response.into_body().collect().await?;
    let status = body.trailers().and_then(Status::from_header_map);
    Ok((body.to_bytes(), status))
}

/// Starts a call that returns when the test releases it.
async fn start_waiting(
    server: &mut Server,
    channel: Channel,
    message: &'static [u8],
) -> JoinHandle<Result<Bytes, CallError>> {
    let waiting = tokio::spawn(async move { Ok(call(&channel, "/test/wait", message).await?.0) });
    server.expect_event("started").await;
    waiting
}

async fn assert_echo(channel: &Channel, message: &[u8]) {
    let (body, status) = call(channel, "/test/echo", message).await.expect("a response");
    assert_eq!((&body[..], status.map_or(Code::Ok, |status| status.code())), (message, Code::Ok));
}

#[tokio::test]
async fn a_slow_call_does_not_delay_others() {
    let mut server = Server::start().await;
    let channel = server.channel();
    let slow = start_waiting(&mut server, channel.clone(), b"slow").await;
    assert_echo(&channel, b"quick").await;
    assert_echo(&channel, &vec![7; 10_000]).await;
    assert_echo(&channel, &vec![7; 300_000]).await;
    server.signals.release.notify_one();
    assert_eq!(slow.await.expect("no panic").expect("a response"), "slow");
}

#[tokio::test]
async fn a_failed_call_does_not_affect_others() {
    let server = Server::start().await;
    let channel = server.channel();
    let (_, refused) = call(&channel, "/test/refuse", b"x").await.expect("a response");
    let refused = refused.expect("a status");
    assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, "requested"));
    let (_, panicked) = call(&channel, "/test/panic", b"x").await.expect("a response");
    assert_eq!(panicked.expect("a status").code(), Code::Internal);
    assert_echo(&channel, b"next").await;
}

#[tokio::test]
async fn a_call_whose_caller_stops_waiting_is_cancelled_at_the_node() {
    let mut server = Server::start().await;
    let channel = server.channel();
    start_waiting(&mut server, channel, b"x").await.abort();
    server.expect_event("ended").await;
}

#[tokio::test]
async fn calls_of_a_method_wait_fail_and_are_cancelled_independently() {
    let mut server = Server::start().await;
    let channel = server.channel();
    let cancelled = tokio::spawn(command(channel.clone(), "wait"));
    server.expect_event("started").await;
    cancelled.abort();
    server.expect_event("ended").await;
    let slow = tokio::spawn(command(channel.clone(), "wait"));
    server.expect_event("started").await;
    for (failing, code) in
        [("refuse", Code::InvalidArgument), ("panic", Code::Internal), ("overflow", Code::OutOfRange)]
    {
        assert_eq!(command(channel.clone(), failing).await.expect_err(failing).code(), code);
    }
    assert_eq!(command(channel.clone(), "quick").await.expect("a response"), "quick");
    server.stop.cancel();
    // The server may still receive a call before it notices the stop.
    while command(channel.clone(), "late").await.is_ok() {}
    server.signals.release.notify_one();
    assert_eq!(slow.await.expect("no panic").expect("a response"), "wait");
}

#[tokio::test]
async fn a_method_is_called_at_its_service_if_the_request_is_large() {
    let server = Server::start().await;
    for request in [10, 300_000].map(|len| Bytes::from(vec![7; len])) {
        assert_eq!(server.channel().call_method(&ECHO, &request).await.expect("a response"), request);
    }
}

#[tokio::test]
async fn a_call_to_a_server_that_is_no_node_counts_as_unsent() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let server = tonic::transport::Server::builder().add_routes(Routes::default());
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let channel = TcpConnector.connect(&address, &Settings::default()).expect("an address");
    let status = channel.call_method(&ECHO, &Bytes::new()).await.expect_err("it has no such service");
    assert!(never_connected(&status), "{status:?}");
}

#[tokio::test]
async fn a_stopping_node_completes_the_calls_in_flight_and_refuses_new_ones() {
    let mut server = Server::start().await;
    let channel = server.channel();
    let waiting = start_waiting(&mut server, channel.clone(), b"last").await;
    server.stop.cancel();
    // The server may still receive a call before it notices the stop.
    loop {
        let (_, status) = call(&channel, "/test/echo", b"x").await.expect("a response");
        if status.is_some_and(|status| status.code() == Code::Unavailable) {
            break;
        }
    }
    server.signals.release.notify_one();
    assert_eq!(waiting.await.expect("no panic").expect("a response"), "last");
}

fn bound(address: SocketAddr) -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("it is a socket");
    socket.bind(address).expect("a free port");
    socket
}

#[tokio::test]
async fn an_unsent_call_is_distinguished_from_a_lost_one_and_the_channel_reconnects() {
    // Bound but never listens, so that no other process gets the port while no server uses it.
    let port = bound("127.0.0.1:0".parse().expect("an address"));
    let address = port.local_addr().expect("it is bound");
    let channel = TcpConnector.connect(&address.to_string(), &Settings::default()).expect("an address").multiplexed();
    let unsent = call(&channel, "/test/echo", b"x").await.expect_err("no server listens");
    let unsent = Status::from_error(unsent);
    assert!(never_connected(&unsent), "{unsent:?}");
    assert!(never_connected(&command(channel.clone(), "x").await.expect_err("no server listens")));

    // A separate runtime, whose end looks like the end of a process to the connection.
    let process = Runtime::new().expect("threads");
    let serve = async move { Server::on(bound(address).listen(16).expect("it is bound")) };
    let mut server = process.spawn(serve).await.expect("no panic");
    assert_echo(&channel, b"now").await;
    let waiting = start_waiting(&mut server, channel.clone(), b"x").await;
    let ended = tokio::task::spawn_blocking(move || process.shutdown_timeout(TIMEOUT));
    let lost = Status::from_error(waiting.await.expect("no panic").expect_err("the process is gone"));
    assert!(!never_connected(&lost), "{lost:?}");

    // The port is free only after the runtime has ended.
    ended.await.expect("no panic");
    let _again = Server::on(bound(address).listen(16).expect("it is bound"));
    assert_echo(&channel, b"reconnected").await;
}

#[tokio::test]
async fn a_call_of_another_cluster_is_refused_alone_and_on_a_stream() {
    let (runtime, member_of) = (granary_runtime::Runtime::system(), |id| OwnCluster::new(move || Some(ClusterId(id))));
    let check = ClusterCheck::new(&runtime, member_of(1));
    let signals = Signals { release: Arc::default(), events: mpsc::unbounded_channel().0 };
    let routes = Services::default().with(check.guard(Test(router(&signals))));
    let routes = with_methods(routes, Some(check.clone()), &signals).into_routes(CancellationToken::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let server = tonic::transport::Server::builder().add_routes(routes);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));

    for (caller, is_refused) in [(member_of(1), false), (OwnCluster::none(), false), (member_of(2), true)] {
        let channel = ChannelPool::new(&runtime, Settings::default(), caller).get(&address).expect("an address");
        let refusal = command(channel.clone(), "hello").await.err();
        assert_eq!(refusal.as_ref().and_then(other_cluster_of), is_refused.then_some(ClusterId(1)), "{refusal:?}");
        for channel in [channel.multiplexed(), channel] {
            let request = http::Request::post("/test/echo").body(Body::new(Full::new(Bytes::from("hello"))));
            let response = channel.oneshot(request.expect("a request")).await.expect("a response");
            let (head, body) = response.into_parts();
            let body = body.collect().await.expect("a body");
            let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
            assert_eq!(status.as_ref().and_then(other_cluster_of), is_refused.then_some(ClusterId(1)), "{status:?}");
            assert_eq!(body.to_bytes().is_empty(), is_refused);
        }
    }
    assert_eq!(check.calling_clusters(), [ClusterId(2)]);
}
