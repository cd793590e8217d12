//! The transport between processes: channels that carry gRPC calls to an address.
//!
//! Generated gRPC clients work over a [`Channel`]. A [`ChannelPool`] keeps one channel for each address. It creates
//! channels with a [`Connector`]: [`Credentials`] in a real process, the simulated network in a simulation. Creating
//! a channel never fails because a peer is down: the channel connects on first use, and reconnects after its connection
//! broke.
//!
//! Many small calls are cheaper over [`Channel::multiplexed`], where they share one stream. The server needs
//! [`Services`] for that. The most frequent calls are cheaper still with [`Channel::call_method`].
//!
//! Every call carries the id of the caller's cluster ([`OwnCluster`]), which servers check ([`ClusterCheck`]).
//!
//! This crate does not know the calls, does not retry them, and does not choose which node to call.

mod cluster_check;
mod coalesce;
mod credentials;
mod failover;
mod method;
pub mod methods;
mod multiplexed_client;
mod multiplexed_server;
mod relay;
mod response_body;

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, Either, MapErr, TryFutureExt};
use granary_runtime::Runtime;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::body::Body;
use tonic::transport::{self, Endpoint};
use tower::Service;

use crate::cluster_check::CLUSTER_HEADER;
pub use crate::cluster_check::{ClusterCheck, OwnCluster, SameCluster, other_cluster_of, other_cluster_status};
pub use crate::coalesce::coalesce;
pub use crate::credentials::{Authorization, Credentials, GrpcChannel, InvalidAddress, tls_from_environment};
pub use crate::method::Method;
use crate::multiplexed_client::MultiplexedClient;
pub use crate::multiplexed_server::Services;
pub use crate::relay::Relay;

/// More addresses than any cluster has at a time. A pool that reaches this number drops its channels and starts over.
const CHANNELS_MAX: usize = 1_024;
/// A request with megabytes of entries should not wait for window updates; a snapshot should.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The largest frame of HTTP/2 that a port or channel accepts. Each frame takes a system call, and the default is 16 KiB.
pub const FRAME_BYTES_MAX: u32 = 256 << 10;
/// The prefix of a gRPC message: the compression flag and the length.
const PREFIX_BYTES: usize = 5;
/// Messages above this length are not copied into a batch. The initial buffer of a tonic client has room for twice as
/// much.
const LONG_BYTES: usize = 4 << 10;

/// Why a call failed before there was a response. It becomes the source of the client's status, which distinguishes a
/// broken connection from a response of the server.
pub type CallError = Box<dyn std::error::Error + Send + Sync>;

/// The response to a call, or why there is none.
pub type CallResult = Result<http::Response<Body>, CallError>;

/// The timeouts of a channel's connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// The timeout for opening a connection.
    pub connect_timeout: Duration,
    /// The interval between pings on an open connection.
    pub keep_alive: Duration,
    /// A connection counts as broken if a ping gets no response for this long.
    pub keep_alive_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            // Short, because callers retry, and other calls wait for the connection in the meantime.
            connect_timeout: Duration::from_secs(1),
            keep_alive: Duration::from_secs(5),
            keep_alive_timeout: Duration::from_secs(5),
        }
    }
}

/// Creates channels.
pub trait Connector: Send + Sync + fmt::Debug {
    /// A channel to `address`, which is `host:port`, optionally with a scheme. It connects on first use. Must be called
    /// on a tokio runtime.
    ///
    /// # Errors
    /// If the address is invalid.
    fn connect(&self, address: &str, settings: &Settings) -> Result<Channel, InvalidAddress>;
}

/// Creates channels over TCP and HTTP/2, without credentials.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpConnector;

impl Connector for TcpConnector {
    fn connect(&self, address: &str, settings: &Settings) -> Result<Channel, InvalidAddress> {
        Credentials::default().connect(address, settings)
    }
}

impl Connector for Credentials {
    fn connect(&self, address: &str, settings: &Settings) -> Result<Channel, InvalidAddress> {
        let configure = |endpoint: Endpoint| {
            endpoint
                .connect_timeout(settings.connect_timeout)
                .http2_keep_alive_interval(settings.keep_alive)
                .keep_alive_timeout(settings.keep_alive_timeout)
                .keep_alive_while_idle(true)
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .max_frame_size(FRAME_BYTES_MAX)
        };
        let single = self.channel(address, configure)?;
        let multiplexed = Arc::new(MultiplexedClient::new(self.channel(address, configure)?, single.clone()));
        Ok(Channel { kind: Kind::Tcp { single, multiplexed }, cluster: None })
    }
}

impl Credentials {
    /// Returns the runtime with these credentials for each [`ChannelPool`] that is created with it.
    pub fn attach_to(&self, runtime: Runtime) -> Runtime {
        runtime.with_network(Arc::new(self.clone()) as Arc<dyn Connector>)
    }
}

/// Keeps all connections on one tokio runtime, whichever task uses them first.
#[derive(Debug)]
struct PinnedConnector {
    threads: Handle,
    connector: Arc<dyn Connector>,
}

impl Connector for PinnedConnector {
    fn connect(&self, address: &str, settings: &Settings) -> Result<Channel, InvalidAddress> {
        let _entered = self.threads.enter();
        self.connector.connect(address, settings)
    }
}

/// Carries calls by other means than TCP.
pub trait Transport: Send + Sync + fmt::Debug {
    /// Sends a call and returns its response.
    fn call(&self, request: http::Request<Body>) -> BoxFuture<'static, CallResult>;
}

/// A channel to one address. Cheap to clone; clones share the connection.
#[derive(Debug, Clone)]
pub struct Channel {
    kind: Kind,
    /// The id of the caller's cluster.
    cluster: Option<http::HeaderValue>,
}

#[derive(Debug, Clone)]
enum Kind {
    Tcp { single: GrpcChannel, multiplexed: Arc<MultiplexedClient> },
    Multiplexed(Arc<MultiplexedClient>),
    Custom(Arc<dyn Transport>),
}

impl Channel {
    /// A channel over `transport`.
    pub fn over(transport: Arc<dyn Transport>) -> Self {
        Self { kind: Kind::Custom(transport), cluster: None }
    }

    /// The same channel for a call to a node that belongs to no cluster yet.
    #[must_use]
    pub fn without_cluster_id(self) -> Self {
        Self { cluster: None, ..self }
    }

    /// The same channel for small calls, which share one stream. The calls must be unary and have no metadata of their
    /// own. A caller that needs a timeout stops waiting, which cancels the call.
    #[must_use]
    pub fn multiplexed(&self) -> Self {
        let kind = match &self.kind {
            Kind::Tcp { multiplexed, .. } => Kind::Multiplexed(Arc::clone(multiplexed)),
            other => other.clone(),
        };
        Self { kind, cluster: self.cluster.clone() }
    }
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = CallError;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), CallError>> {
        match &mut self.kind {
            Kind::Tcp { single, .. } => single.poll_ready(context).map_err(CallError::from),
            Kind::Multiplexed(_) | Kind::Custom(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, mut request: http::Request<Body>) -> ResponseFuture {
        if let Some(cluster) = &self.cluster {
            request.headers_mut().insert(CLUSTER_HEADER, cluster.clone());
        }
        ResponseFuture(match &mut self.kind {
            Kind::Tcp { single, .. } => Either::Left(single.call(request).map_err(boxed as _)),
            Kind::Multiplexed(client) => Either::Right(Arc::clone(client).call(request)),
            Kind::Custom(transport) => Either::Right(transport.call(request)),
        })
    }
}

fn boxed(error: transport::Error) -> CallError {
    error.into()
}

type OverTcp = MapErr<transport::channel::ResponseFuture, fn(transport::Error) -> CallError>;

/// The response to a call in flight.
pub struct ResponseFuture(Either<OverTcp, BoxFuture<'static, CallResult>>);

impl Future for ResponseFuture {
    type Output = CallResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CallResult> {
        Pin::new(&mut self.0).poll(context)
    }
}

impl fmt::Debug for ResponseFuture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ResponseFuture")
    }
}

/// A pool with one channel for each address, shared by all callers in the process.
#[derive(Debug)]
pub struct ChannelPool {
    connector: Arc<dyn Connector>,
    settings: Settings,
    cluster: OwnCluster,
    channels: Mutex<HashMap<String, Channel>>,
}

impl ChannelPool {
    /// An empty pool, whose connections live on the threads of `runtime`. They go through its network if it has
    /// one, which must be an `Arc<dyn Connector>`. Its channels send the id of `cluster`, if that is known when they
    /// are taken from the pool.
    pub fn new(runtime: &Runtime, settings: Settings, cluster: OwnCluster) -> Self {
        let connector = runtime.network::<Arc<dyn Connector>>().cloned();
        let connector = connector.unwrap_or_else(|| Arc::new(TcpConnector));
        let connector = match runtime.dedicated_threads() {
            Some(threads) => Arc::new(PinnedConnector { threads: threads.clone(), connector }),
            None => connector,
        };
        Self { cluster, ..Self::with_connector(connector, settings) }
    }

    /// An empty pool, which creates its channels with `connector`. They send no cluster id.
    pub fn with_connector(connector: Arc<dyn Connector>, settings: Settings) -> Self {
        Self { connector, settings, cluster: OwnCluster::none(), channels: Mutex::default() }
    }

    /// The channel to `address`.
    ///
    /// # Errors
    /// If the address is invalid.
    pub fn get(&self, address: &str) -> Result<Channel, InvalidAddress> {
        let (cluster, mut channels) = (self.cluster.header(), self.channels.lock());
        if let Some(channel) = channels.get(address) {
            return Ok(Channel { kind: channel.kind.clone(), cluster });
        }
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        let channel = self.connector.connect(address, &self.settings)?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(Channel { cluster, ..channel })
    }

    /// A new channel to `address`, which the pool does not keep. It has a connection of its own.
    ///
    /// # Errors
    /// If the address is invalid.
    pub fn new_channel(&self, address: &str) -> Result<Channel, InvalidAddress> {
        Ok(Channel { cluster: self.cluster.header(), ..self.connector.connect(address, &self.settings)? })
    }

    /// Removes the channel to a node that has left the cluster.
    pub fn remove(&self, address: &str) {
        self.channels.lock().remove(address);
    }
}
