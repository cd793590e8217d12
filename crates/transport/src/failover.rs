//! TCP connections to an address with several servers behind it, of which some may be dead.
//!
//! Kubernetes keeps sending new connections to the router of a lost machine for a while, and they hang. So another attempt
//! starts every 300 ms, and the first connection is used, as in Happy Eyeballs (RFC 8305). Unlike a short timeout, this
//! also works over a slow network. The kernel watches the open connection, so a busy server is not taken for dead.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tower::ServiceExt;

const ATTEMPT_DELAY: Duration = Duration::from_millis(300);
const ATTEMPTS_MAX: usize = 16;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Connects to any address of `host`. The connection breaks when the other machine acknowledges nothing for `dead_after`.
pub(crate) async fn connect(host: String, port: u16, dead_after: Duration) -> io::Result<TcpStream> {
    let addresses: Vec<_> = lookup_host((host, port)).await?.collect();
    let (mut attempts, mut failures) = (FuturesUnordered::new(), 0);
    for address in addresses.iter().cycle().take(ATTEMPTS_MAX) {
        attempts.push(attempt(*address, dead_after));
        match timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Err(_))) if failures + 1 < addresses.len() || !attempts.is_empty() => failures += 1,
            Ok(Some(result)) => return result,
            Ok(None) | Err(_) => {}
        }
    }
    Err(io::Error::new(io::ErrorKind::HostUnreachable, "no attempt to connect has succeeded"))
}

async fn attempt(address: SocketAddr, dead_after: Duration) -> io::Result<TcpStream> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_keepalive(Some(KEEPALIVE_INTERVAL));
    connector.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
    connector.set_keepalive_retries(Some(dead_after.div_duration_f32(KEEPALIVE_INTERVAL).ceil() as u32));
    #[cfg(target_os = "linux")]
    connector.set_tcp_user_timeout(Some(dead_after));
    let uri: http::Uri = format!("http://{address}").parse().map_err(io::Error::other)?;
    match connector.oneshot(uri).await {
        Ok(connection) => Ok(connection.into_inner()),
        Err(error) => {
            let kind = error.source().and_then(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
            Err(io::Error::new(kind.unwrap_or(io::ErrorKind::Other), error))
        }
    }
}
