//! Stops one of two routers while clients that never retry read through both.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use granary_chaos::{TIMEOUT, eventually};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::processes::{Process, free_address, is_ready, run_command, wait_until_ready};

const RECORD: &str = "/FeatureGroup/users?RecordIdentifierValueAsString=42";
const CLIENTS: usize = 4;

/// Assigns new connections to ready routers in turn, as a load balancer does that probes them now and then.
struct LoadBalancer {
    routers: Vec<(String, AtomicBool)>,
    next: AtomicUsize,
    requests: AtomicU64,
    stop: AtomicBool,
}

impl LoadBalancer {
    fn next_router(&self) -> anyhow::Result<&str> {
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let mut routers = (0..self.routers.len()).map(|offset| &self.routers[(first + offset) % self.routers.len()]);
        let ready = routers.find(|(_, is_ready)| is_ready.load(Ordering::Relaxed));
        ready.map(|(address, _)| address.as_str()).context("no router is ready")
    }

    async fn probe(&self) {
        while !self.stop.load(Ordering::Relaxed) {
            for (address, ready) in &self.routers {
                ready.store(is_ready(address).await, Ordering::Relaxed);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Counts a request, and returns whether the client should go on.
    fn count(&self) -> bool {
        self.requests.fetch_add(1, Ordering::Relaxed);
        !self.stop.load(Ordering::Relaxed)
    }

    async fn serves_more(&self) {
        let expected = self.requests.load(Ordering::Relaxed) + 200;
        let served = async || self.requests.load(Ordering::Relaxed) >= expected;
        eventually(TIMEOUT, "200 more requests are served", served).await.expect("requests go on");
    }
}

/// Reads over kept-alive connections with HTTP/1.1, and opens a new one only if a response says that its connection
/// closes.
async fn read_with_http1(balancer: Arc<LoadBalancer>) -> anyhow::Result<()> {
    loop {
        let address = balancer.next_router()?;
        let mut connection = BufReader::new(TcpStream::connect(address).await?);
        loop {
            let request = format!("GET {RECORD} HTTP/1.1\r\nhost: {address}\r\n\r\n");
            connection.write_all(request.as_bytes()).await?;
            let closes = read_response(&mut connection).await.with_context(|| format!("read from {address}"))?;
            if !balancer.count() {
                return Ok(());
            }
            if closes {
                break;
            }
        }
    }
}

/// Reads a response, which must be a success, and returns whether the connection closes after it.
async fn read_response(connection: &mut BufReader<TcpStream>) -> anyhow::Result<bool> {
    let (mut closes, mut length, mut line) = (false, 0, String::new());
    connection.read_line(&mut line).await?;
    ensure!(line.starts_with("HTTP/1.1 200"), "status line {line:?}");
    loop {
        line.clear();
        connection.read_line(&mut line).await?;
        let header = line.trim_end().to_ascii_lowercase();
        match header.split_once(": ") {
            Some(("connection", value)) => closes = value == "close",
            Some(("content-length", value)) => length = value.parse()?,
            Some(_) => {}
            None => break,
        }
    }
    connection.read_exact(&mut vec![0; length]).await?;
    Ok(closes)
}

/// Reads with HTTP/2. After a `GOAWAY`, requests that were not sent go to a new connection.
async fn read_with_http2(balancer: Arc<LoadBalancer>) -> anyhow::Result<()> {
    let mut connection = connect_with_http2(balancer.next_router()?).await?;
    loop {
        let mut request = Request::get(format!("http://localhost{RECORD}")).body(Body::empty())?;
        let response = loop {
            match connection.try_send_request(request).await {
                Ok(response) => break response,
                Err(mut error) => {
                    let Some(unsent) = error.take_message() else { return Err(error.into_error().into()) };
                    request = unsent;
                    connection = connect_with_http2(balancer.next_router()?).await?;
                }
            }
        };
        ensure!(response.status() == StatusCode::OK, "status {}", response.status());
        axum::body::to_bytes(Body::new(response.into_body()), usize::MAX).await?;
        if !balancer.count() {
            return Ok(());
        }
    }
}

async fn connect_with_http2(address: &str) -> anyhow::Result<http2::SendRequest<Body>> {
    let stream = TcpStream::connect(address).await?;
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_router_that_stops_under_load_must_fail_no_request() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, metrics) = (free_address(), free_address());
    let _node = Process::start_single_node(dir.path(), &node, &metrics);
    let start_router = |listen: &str| {
        Process::start(&["router", "--listen", listen, "--seeds", &node, "--set", "shutdown.initial_wait=2s"])
    };
    let routers = [free_address(), free_address()];
    let (mut stopped, _other) = (start_router(&routers[0]), start_router(&routers[1]));
    for address in routers.iter().chain([&metrics]) {
        wait_until_ready(address).await;
    }
    let endpoint = format!("http://{}", routers[0]);
    let features = ["--feature", "user_id:String", "--feature", "event_time:String"];
    let keys = ["--record-identifier", "user_id", "--event-time", "event_time"];
    run_command(&endpoint, &[&["feature-group", "create", "users"], &keys[..], &features[..]].concat());
    run_command(&endpoint, &["put", "users", "user_id=42", "event_time=2026-01-01T00:00:00Z"]);

    let balancer = Arc::new(LoadBalancer {
        routers: routers.map(|address| (address, AtomicBool::new(true))).into(),
        next: AtomicUsize::new(0),
        requests: AtomicU64::new(0),
        stop: AtomicBool::new(false),
    });
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        clients.spawn(read_with_http1(Arc::clone(&balancer)));
        clients.spawn(read_with_http2(Arc::clone(&balancer)));
    }
    let probes = tokio::spawn({
        let balancer = Arc::clone(&balancer);
        async move { balancer.probe().await }
    });
    balancer.serves_more().await;
    stopped.terminate();
    assert_eq!(stopped.wait_for_exit().await.code(), Some(0));
    balancer.serves_more().await;

    balancer.stop.store(true, Ordering::Relaxed);
    probes.await.expect("the probes end");
    for result in clients.join_all().await {
        result.expect("no request fails");
    }
}
