//! gRPC channels to an address that a user or the configuration names.

use std::time::Duration;

use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::meta_client::MetaClient;
use granary_transport::{Credentials, GrpcChannel};
use granary_types::Error;
use tonic::transport::Endpoint;

/// How long the machine of a router may acknowledge nothing before its connection is given up.
const ROUTER_DEAD_AFTER: Duration = Duration::from_secs(1);
/// The same for queries, uploads and calls of nodes, which should outlast a short fault of the network.
const DEAD_AFTER: Duration = Duration::from_secs(10);
/// A router's process gets more time than its machine to answer a ping, because the process may only be busy.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// How a client connects.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// What it presents, and whom it trusts.
    pub credentials: Credentials,
    /// Applies to each call.
    pub timeout: Duration,
}

impl Options {
    /// The same credentials with another timeout.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { credentials: self.credentials.clone(), timeout }
    }
}

/// Creates a channel to `endpoint`.
///
/// # Errors
/// `Invalid` for an endpoint that is not a URL.
pub fn channel(endpoint: &str, options: &Options) -> anyhow::Result<GrpcChannel> {
    failover_channel(endpoint, options, DEAD_AFTER, |endpoint| endpoint)
}

/// As [`channel`], but gives up a silent machine or process soon, because another router can take the next call.
pub fn router_channel(endpoint: &str, options: &Options) -> anyhow::Result<GrpcChannel> {
    let with_pings = |it: Endpoint| it.http2_keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
    failover_channel(endpoint, options, ROUTER_DEAD_AFTER, with_pings)
}

fn failover_channel(
    endpoint: &str,
    options: &Options,
    dead_after: Duration,
    configure: fn(Endpoint) -> Endpoint,
) -> anyhow::Result<GrpcChannel> {
    let connect_timeout = options.timeout.min(Duration::from_secs(5));
    let channel = options.credentials.failover_channel(endpoint, dead_after, |it| {
        configure(it).connect_timeout(connect_timeout).timeout(options.timeout)
    });
    Ok(channel.map_err(|error| Error::invalid(format!("endpoint {endpoint:?} is not a URL: {}", error.reason)))?)
}

/// Creates a client for the internal services of a node, for `status`.
///
/// # Errors
/// `Invalid` for an endpoint that is not a URL.
pub(crate) fn meta(endpoint: &str, options: &Options) -> anyhow::Result<MetaClient<GrpcChannel>> {
    Ok(MetaClient::new(channel(endpoint, options)?).max_decoding_message_size(MESSAGE_LEN_MAX))
}
