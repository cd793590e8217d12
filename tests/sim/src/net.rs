//! The simulated network: gRPC calls travel as messages between hosts, which can be delayed, lost, duplicated or
//! reordered.
//!
//! A request travels as one message. A response travels in several parts, each with its own delay but in order, like a
//! stream of a connection. When a message is lost, its call fails: either after a while, like a connection whose
//! keepalive probes go unanswered, or immediately, like a connection that is reset. If a response is lost, the call
//! took effect but the caller does not know it. A request may arrive twice, and it may arrive so late that its sender
//! has crashed or its receiver has restarted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use granary_transport::{CallError, CallResult, Channel, Connector, InvalidAddress, Transport};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{ConnectError, Status};
use tower::Service;

use crate::rng::Rng;

const MS: u64 = 1_000_000;
/// How long a connection can be unresponsive before it counts as broken: a probe's interval plus its timeout.
const PROBE_TIMEOUT_NS: u64 = 10_000 * MS;

/// What happens to messages between hosts that are not cut off from each other.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NetworkConditions {
    pub(crate) delay_ms_min: u64,
    pub(crate) delay_ms_max: u64,
    pub(crate) lost_per_mille: u64,
    pub(crate) duplicated_per_mille: u64,
    /// Requests that arrive seconds late, when the caller has given up.
    pub(crate) very_late_per_mille: u64,
}

impl NetworkConditions {
    pub(crate) const NORMAL: Self =
        Self { delay_ms_min: 0, delay_ms_max: 3, lost_per_mille: 0, duplicated_per_mille: 0, very_late_per_mille: 0 };
}

/// A part of a response.
enum ResponsePart {
    Head(http::response::Parts),
    Frame(http_body::Frame<Bytes>),
    End,
    Broken(&'static str),
    /// The host does not accept connections.
    Refused(&'static str),
}

type ResponseSender = mpsc::UnboundedSender<ResponsePart>;

enum Delivery {
    Request { from: String, to: String, parts: http::request::Parts, body: Bytes, caller: ResponseSender },
    ResponsePart { caller: ResponseSender, part: ResponsePart },
}

/// A host that is connected to the network.
struct AttachedHost {
    handle: Handle,
    routes: Option<Routes>,
}

struct State {
    now_ns: u64,
    sequence: u64,
    queue: BTreeMap<(u64, u64), Delivery>,
    hosts: BTreeMap<String, AttachedHost>,
    /// Pairs of sender and receiver between which no message gets through.
    cuts: BTreeSet<(String, String)>,
    /// Until then, the events that nodes forward to views are held back, and arrive twice.
    forwarding_held_until_ns: u64,
    conditions: NetworkConditions,
    rng: Rng,
    counts: Counts,
    /// Requests that arrive twice, by sender.
    duplicated: BTreeMap<String, Vec<Bytes>>,
}

/// Counts of what happened to messages, as evidence that faults were in force.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) sent: u64,
    pub(crate) lost: u64,
    pub(crate) cut: u64,
    pub(crate) duplicated: u64,
    pub(crate) very_late: u64,
}

/// The network. Clones refer to the same network.
#[derive(Clone)]
pub(crate) struct Net(Arc<Mutex<State>>);

impl fmt::Debug for Net {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Net")
    }
}

impl Net {
    pub(crate) fn new(rng: Rng) -> Self {
        Self(Arc::new(Mutex::new(State {
            now_ns: 0,
            sequence: 0,
            queue: BTreeMap::new(),
            hosts: BTreeMap::new(),
            cuts: BTreeSet::new(),
            forwarding_held_until_ns: 0,
            conditions: NetworkConditions::NORMAL,
            rng,
            counts: Counts::default(),
            duplicated: BTreeMap::new(),
        })))
    }

    /// Connects a host, which does not serve anything yet.
    pub(crate) fn attach(&self, name: &str, handle: &Handle) {
        self.0.lock().hosts.insert(name.to_owned(), AttachedHost { handle: handle.clone(), routes: None });
    }

    /// Disconnects a host: connections to it are refused.
    pub(crate) fn detach(&self, name: &str) {
        self.0.lock().hosts.remove(name);
    }

    /// Sets the services of a host.
    pub(crate) fn serve(&self, name: &str, routes: Routes) {
        if let Some(host) = self.0.lock().hosts.get_mut(name) {
            host.routes = Some(routes);
        }
    }

    /// The way out of the host called `from`.
    pub(crate) fn connector_from(&self, from: &str) -> Arc<dyn Connector> {
        Arc::new(SimulatedConnector { net: self.clone(), from: from.to_owned() })
    }

    pub(crate) fn set_conditions(&self, conditions: NetworkConditions) {
        self.0.lock().conditions = conditions;
    }

    /// Drops all messages from `from` to `to` from now on.
    pub(crate) fn cut(&self, from: &str, to: &str) {
        self.0.lock().cuts.insert((from.to_owned(), to.to_owned()));
    }

    /// Lets the views fall behind while all other calls work.
    pub(crate) fn hold_forwarding(&self, until_ns: u64) {
        self.0.lock().forwarding_held_until_ns = until_ns;
    }

    /// Removes all cuts.
    pub(crate) fn heal(&self) {
        self.0.lock().cuts.clear();
    }

    pub(crate) fn counts(&self) -> Counts {
        self.0.lock().counts
    }

    /// Whether a request of `from` that contains these bytes arrives twice. The outcome of the first one then says
    /// nothing about the second.
    pub(crate) fn is_duplicated(&self, from: &str, part: &[u8]) -> bool {
        let state = self.0.lock();
        let mut sent = state.duplicated.get(from).into_iter().flatten();
        sent.any(|body| body.windows(part.len()).any(|window| window == part))
    }

    /// Delivers the messages that are due at `now_ns`, in order.
    pub(crate) fn deliver(&self, now_ns: u64) {
        loop {
            let mut state = self.0.lock();
            state.now_ns = now_ns;
            let Some(first) = state.queue.first_entry().filter(|first| first.key().0 <= now_ns) else { return };
            let delivery = first.remove();
            match delivery {
                Delivery::ResponsePart { caller, part } => drop(caller.send(part)),
                Delivery::Request { from, to, parts, body, caller } => {
                    let response = ResponseTransfer {
                        net: self.clone(),
                        from: to.clone(),
                        to: from,
                        caller,
                        last_ns: 0,
                        ended: false,
                    };
                    match state.hosts.get(&to).map(|host| (host.handle.clone(), host.routes.clone())) {
                        Some((handle, Some(routes))) => {
                            drop(state);
                            drop(handle.spawn(response.run(routes, parts, body)));
                        }
                        _ => {
                            drop(state);
                            response.refuse();
                        }
                    }
                }
            }
        }
    }
}

impl State {
    fn push(&mut self, at_ns: u64, delivery: Delivery) {
        self.sequence += 1;
        self.queue.insert((at_ns, self.sequence), delivery);
    }

    fn delay(&mut self) -> u64 {
        let (low, high) = (self.conditions.delay_ms_min, self.conditions.delay_ms_max);
        self.rng.between(low * MS, high * MS)
    }

    fn is_cut(&self, from: &str, to: &str) -> bool {
        self.cuts.contains(&(from.to_owned(), to.to_owned()))
    }

    /// Whether the message is lost.
    fn drops(&mut self, from: &str, to: &str) -> bool {
        self.counts.sent += 1;
        if self.is_cut(from, to) {
            self.counts.cut += 1;
            return true;
        }
        let lost = from != to && self.rng.per_mille(self.conditions.lost_per_mille);
        self.counts.lost += u64::from(lost);
        lost
    }

    /// Opens the connection with the first call to a host; `false` if one of the two directions is cut.
    fn open(&mut self, from: &str, to: &str, timeout: Duration, caller: &ResponseSender) -> bool {
        let is_cut = self.is_cut(from, to) || self.is_cut(to, from);
        if is_cut {
            let at_ns = self.now_ns + u64::try_from(timeout.as_nanos()).expect("seconds");
            let part = ResponsePart::Refused("connecting took too long");
            self.push(at_ns, Delivery::ResponsePart { caller: caller.clone(), part });
        }
        !is_cut
    }

    /// Fails the call of a lost message: after the probe timeout or, if the request's direction is not cut, possibly
    /// soon.
    fn break_call(&mut self, caller: ResponseSender, is_cut: bool) {
        let soon = !is_cut && self.rng.per_mille(500);
        let at_ns = self.now_ns + if soon { self.delay() } else { PROBE_TIMEOUT_NS };
        self.push(at_ns, Delivery::ResponsePart { caller, part: ResponsePart::Broken("connection broke") });
    }

    fn send_request(
        &mut self,
        from: &str,
        to: &str,
        parts: &http::request::Parts,
        body: &Bytes,
        caller: ResponseSender,
    ) {
        let is_cut = self.is_cut(from, to);
        if self.drops(from, to) {
            self.break_call(caller, is_cut);
            return;
        }
        let is_held = self.now_ns < self.forwarding_held_until_ns
            && from.starts_with("node")
            && parts.uri.path().ends_with("Views/Call");
        let copies = if is_held || self.rng.per_mille(self.conditions.duplicated_per_mille) { 2 } else { 1 };
        if copies == 2 {
            self.counts.duplicated += 1;
            self.duplicated.entry(from.to_owned()).or_default().push(body.clone());
        }
        for copy in 0..copies {
            let mut at_ns = if is_held { self.forwarding_held_until_ns } else { self.now_ns } + self.delay();
            if self.rng.per_mille(self.conditions.very_late_per_mille) {
                self.counts.very_late += 1;
                at_ns += self.rng.between(1_000 * MS, 20_000 * MS);
            }
            // The response to the duplicate is not received by anyone.
            let caller = if copy == 0 { caller.clone() } else { mpsc::unbounded_channel().0 };
            let (from, to, parts, body) = (from.to_owned(), to.to_owned(), parts.clone(), body.clone());
            self.push(at_ns, Delivery::Request { from, to, parts, body, caller });
        }
    }
}

/// Sends a response to the caller.
struct ResponseTransfer {
    net: Net,
    from: String,
    to: String,
    caller: ResponseSender,
    /// When the previous part arrives: the next one must not overtake it.
    last_ns: u64,
    ended: bool,
}

impl ResponseTransfer {
    async fn run(mut self, mut routes: Routes, parts: http::request::Parts, body: Bytes) {
        let request = http::Request::from_parts(parts, Full::new(body));
        let Ok(response) = routes.call(request).await;
        let (head, mut body) = response.into_parts();
        if !self.send(ResponsePart::Head(head)) {
            return;
        }
        while let Some(frame) = body.frame().await {
            match frame {
                Ok(frame) => {
                    if self.caller.is_closed() || !self.send(ResponsePart::Frame(frame)) {
                        return;
                    }
                }
                Err(_) => return,
            }
        }
        self.send(ResponsePart::End);
        self.ended = true;
    }

    /// Returns `false` if the part was lost, and with it the rest of the response.
    fn send(&mut self, part: ResponsePart) -> bool {
        let mut state = self.net.0.lock();
        let is_cut = state.is_cut(&self.from, &self.to);
        if state.drops(&self.from, &self.to) {
            self.ended = true;
            state.break_call(self.caller.clone(), is_cut);
            return false;
        }
        let at_ns = (state.now_ns + state.delay()).max(self.last_ns);
        self.last_ns = at_ns;
        state.push(at_ns, Delivery::ResponsePart { caller: self.caller.clone(), part });
        true
    }

    fn refuse(mut self) {
        self.ended = true;
        let mut state = self.net.0.lock();
        let at_ns = state.now_ns + state.delay();
        let part = ResponsePart::Refused("connection refused");
        state.push(at_ns, Delivery::ResponsePart { caller: self.caller.clone(), part });
    }
}

impl Drop for ResponseTransfer {
    /// Fails the call if the host crashed during it, or dropped it.
    fn drop(&mut self) {
        if !self.ended {
            let mut state = self.net.0.lock();
            state.break_call(self.caller.clone(), false);
        }
    }
}

#[derive(Debug)]
struct SimulatedConnector {
    net: Net,
    from: String,
}

impl Connector for SimulatedConnector {
    fn connect(&self, address: &str, settings: &granary_transport::Settings) -> Result<Channel, InvalidAddress> {
        let to = address.strip_prefix("http://").unwrap_or(address).to_owned();
        let (net, from, connect_timeout) = (self.net.clone(), self.from.clone(), settings.connect_timeout);
        Ok(Channel::over(Arc::new(SimulatedChannel {
            net,
            from,
            to,
            connect_timeout,
            is_open: AtomicBool::new(false),
        })))
    }
}

/// The channel from one host to another.
#[derive(Debug)]
struct SimulatedChannel {
    net: Net,
    from: String,
    to: String,
    connect_timeout: Duration,
    /// Whether a call got through before.
    is_open: AtomicBool,
}

impl Transport for SimulatedChannel {
    fn call(&self, request: http::Request<Body>) -> BoxFuture<'static, CallResult> {
        let (net, from, to) = (self.net.clone(), self.from.clone(), self.to.clone());
        let (caller, mut parts_received) = mpsc::unbounded_channel();
        if !self.is_open.load(Ordering::Relaxed) {
            let is_open = net.0.lock().open(&from, &to, self.connect_timeout, &caller);
            self.is_open.store(is_open, Ordering::Relaxed);
        }
        let is_open = self.is_open.load(Ordering::Relaxed);
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let timeout = timeout(&parts.headers);
            let call = async {
                let body = body.collect().await.map_err(CallError::from)?.to_bytes();
                if is_open {
                    net.0.lock().send_request(&from, &to, &parts, &body, caller);
                }
                match parts_received.recv().await {
                    Some(ResponsePart::Head(head)) => {
                        Ok(http::Response::from_parts(head, Body::new(response_body(parts_received))))
                    }
                    Some(ResponsePart::Broken(why)) => Err(broken(why)),
                    Some(ResponsePart::Refused(why)) => Err(CallError::from(ConnectError(why.into()))),
                    _ => Err(broken("connection reset")),
                }
            };
            match timeout {
                None => call.await,
                Some(timeout) => tokio::time::timeout(timeout, call)
                    .await
                    .unwrap_or_else(|_| Err(Box::new(Status::cancelled("Timeout expired")))),
            }
        })
    }
}

fn broken(why: &'static str) -> CallError {
    Box::new(std::io::Error::new(std::io::ErrorKind::ConnectionReset, why))
}

/// The rest of a response after its head.
fn response_body(parts_received: mpsc::UnboundedReceiver<ResponsePart>) -> UnsyncBoxBody<Bytes, Status> {
    let frames = futures::stream::unfold(Some(parts_received), |parts_received| async move {
        let mut parts_received = parts_received?;
        match parts_received.recv().await {
            Some(ResponsePart::Frame(frame)) => Some((Ok(frame), Some(parts_received))),
            Some(ResponsePart::End) => None,
            _ => {
                let mut status = Status::unavailable("connection broke");
                status.set_source(Arc::new(std::io::Error::from(std::io::ErrorKind::ConnectionReset)));
                Some((Err(status), None))
            }
        }
    });
    UnsyncBoxBody::new(StreamBody::new(frames))
}

/// The deadline that the client sent with its call, in gRPC's format: digits and a unit.
fn timeout(headers: &http::HeaderMap) -> Option<Duration> {
    let value = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = value.split_at_checked(value.len().checked_sub(1)?)?;
    let count: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(count * 3_600),
        "M" => Duration::from_secs(count * 60),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        _ => Duration::from_nanos(count),
    })
}
