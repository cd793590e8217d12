//! Several gRPC connections to one server, as it would have from a fleet of clients.

use futures::future::try_join_all;
use tonic::transport::{Channel, Endpoint};

/// Connections to one server, or to several that serve the same.
#[derive(Debug, Clone)]
pub(crate) struct Channels(Vec<Channel>);

impl Channels {
    /// Opens `count` connections, which must be at least one.
    pub(crate) async fn connect(url: String, count: u16) -> anyhow::Result<Self> {
        let endpoint = Endpoint::from_shared(url)?.tcp_nodelay(true);
        Ok(Self(try_join_all((0..count).map(|_| endpoint.connect())).await?))
    }

    /// Opens `count` connections to each of the addresses, which are `host:port`.
    pub(crate) async fn connect_all(addresses: &[String], count: u16) -> anyhow::Result<Self> {
        let each =
            try_join_all(addresses.iter().map(|address| Self::connect(format!("http://{address}"), count))).await?;
        Ok(Self(each.into_iter().flat_map(|channels| channels.0).collect()))
    }

    /// The first connection.
    pub(crate) fn first(&self) -> Channel {
        self.0[0].clone()
    }

    /// Returns a connection for each caller, distributing the callers evenly.
    pub(crate) fn for_callers(&self, callers: usize) -> Vec<Channel> {
        self.0.iter().cycle().take(callers).cloned().collect()
    }
}
