//! Finds the address at which other processes reach a node that listens on all interfaces.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::bail;
use tokio::net::{UdpSocket, lookup_host};

use crate::host::hostname;

/// An address for documentation (RFC 5737), which is never contacted. The way there is that of the default route.
const ANY_REMOTE_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Returns the address to advertise for a node that listens on `listen`: that address, or, if it means all interfaces,
/// the seed that is this machine, or the IP address from which this machine reaches the seeds.
///
/// # Errors
/// When there is none.
pub(super) async fn find_address(listen: SocketAddr, seeds: &[String]) -> anyhow::Result<String> {
    if !listen.ip().is_unspecified() {
        return Ok(listen.to_string());
    }
    let candidates = seeds.iter().filter_map(|seed| Some((seed, split(seed)?)));
    let candidates: Vec<_> = candidates.filter(|(_, (_, port))| *port == listen.port()).collect();
    let hostname = hostname();
    let mut named = candidates.iter().filter(|(_, (host, _))| is_named(host, &hostname));
    // Two seeds may have the same first label in different domains.
    if let (Some((seed, _)), None) = (named.next(), named.next()) {
        return Ok((*seed).clone());
    }
    for (seed, _) in candidates {
        if resolve(seed).await.iter().any(|address| is_own(address.ip())) {
            return Ok(seed.clone());
        }
    }
    let mut remotes = Vec::new();
    for seed in seeds {
        remotes.extend(resolve(seed).await);
    }
    remotes.push(ANY_REMOTE_ADDRESS);
    for remote in remotes {
        if let Some(ip) = source_address(remote).await {
            return Ok(SocketAddr::new(ip, listen.port()).to_string());
        }
    }
    bail!("cannot find an address at which other processes reach this node: set node.advertise listen={listen}")
}

/// The host and the port of an address.
fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// Whether `host` is the name of this machine, with or without a domain. In Kubernetes, a pod's name does not resolve
/// before the pod is ready.
fn is_named(host: &str, hostname: &str) -> bool {
    let without_domain = host.split('.').next().unwrap_or(host);
    let is_name = host.parse::<IpAddr>().is_err() && !hostname.is_empty();
    is_name && (host.eq_ignore_ascii_case(hostname) || without_domain.eq_ignore_ascii_case(hostname))
}

async fn resolve(address: &str) -> Vec<SocketAddr> {
    lookup_host(address).await.map(Iterator::collect).unwrap_or_default()
}

/// Whether `ip` belongs to this machine: only then can it be bound.
fn is_own(ip: IpAddr) -> bool {
    !ip.is_unspecified() && std::net::UdpSocket::bind((ip, 0)).is_ok()
}

/// The IP address from which this machine sends to `remote`; `None` if it has no route, or if other machines could not
/// reach it there. Sends nothing.
async fn source_address(remote: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(remote).await.ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_unspecified() && ip.is_loopback() == remote.ip().is_loopback()).then_some(ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn find(listen: &str, seeds: &[&str]) -> String {
        let seeds: Vec<String> = seeds.iter().map(|seed| (*seed).to_owned()).collect();
        find_address(listen.parse().expect("an address"), &seeds).await.expect("found")
    }

    #[tokio::test]
    async fn a_node_on_all_interfaces_must_advertise_the_seed_that_it_is() {
        assert_eq!(find("127.0.0.1:7461", &["a:7461"]).await, "127.0.0.1:7461");
        let own_name = format!("{}.granary:7461", hostname());
        assert_eq!(find("0.0.0.0:7461", &["127.0.0.1:7471", &own_name]).await, own_name);
        assert_eq!(find("0.0.0.0:7471", &["127.0.0.1:7461", "127.0.0.1:7471"]).await, "127.0.0.1:7471");
        assert_eq!(find("[::]:7461", &["localhost:7461"]).await, "localhost:7461");
    }

    #[test]
    fn a_host_is_this_machine_if_its_first_label_is_the_hostname() {
        assert!(is_named("node-0", "node-0") && is_named("Node-0.granary.default.svc", "node-0"));
        assert!(is_named("node-0.example.org", "node-0.example.org"));
        assert!(!is_named("node-1.granary", "node-0") && !is_named("node-0", "") && !is_named("10.0.0.1", "10"));
    }
}
