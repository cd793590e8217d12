//! Checks a configuration for values that are out of range or contradict each other.

#[cfg(feature = "offline")]
mod offline;

use std::net::SocketAddr;
use std::time::Duration;

use super::keys::Config;
use super::units::ByteCount;
use crate::features::lacks;

/// A longer wait is a mistake: supervisors such as Kubernetes kill a process that takes this long to stop.
const SHUTDOWN_WAIT_MAX: Duration = Duration::from_secs(600);

/// A process that has just started uses about 50 MiB.
const MEMORY_MIN: ByteCount = ByteCount::mib(128);

/// The rules that `config` breaks. Each message starts with the key.
pub(super) fn broken(config: &Config) -> Vec<String> {
    let mut broken = Vec::new();
    let mut rule = |held: bool, mistake: String| {
        if !held {
            broken.push(mistake);
        }
    };
    let (cluster, node) = (&config.cluster, &config.node);
    rule(!cluster.seeds.is_empty(), "cluster.seeds: must have at least one address".to_owned());
    if let Some(shards) = cluster.shards {
        rule((1..=1024).contains(&shards), format!("cluster.shards: must be 1 to 1024, got {shards}"));
    }
    rule(
        matches!(cluster.replicas, 1 | 3 | 5 | 7),
        format!("cluster.replicas: must be 1, 3, 5 or 7, got {}", cluster.replicas),
    );
    rule(
        cluster.max_moves > 0,
        "cluster.max_moves: must be at least 1; `granary cluster pause` stops moves".to_owned(),
    );
    rule(cluster.node_lost_after.as_secs() > 0, "cluster.node_lost_after: must be at least 1s".to_owned());
    rule(
        node.snapshot_bytes_per_second.0 >= 1 << 20,
        "node.snapshot_bytes_per_second: must be at least 1MiB".to_owned(),
    );
    rule(node.served_sample_percent <= 100, "node.served_sample_percent: must be 0 to 100".to_owned());
    let addresses = [
        ("node.advertise", node.advertise.as_ref()),
        ("node.listen", Some(&config.node.listen)),
        ("router.listen", Some(&config.router.listen)),
        #[cfg(feature = "offline")]
        ("query.listen", Some(&config.query.listen)),
        ("metrics.listen", Some(&config.metrics.listen)),
    ];
    let seeds = cluster.seeds.iter().map(|seed| ("cluster.seeds", Some(seed)));
    #[cfg(feature = "offline")]
    let seeds = seeds.chain(config.query.workers.iter().map(|worker| ("query.workers", Some(worker))));
    for (key, address) in addresses.into_iter().chain(seeds) {
        let Some(address) = address else { continue };
        rule(is_address(address), format!("{key}: {address:?} is not host:port"));
    }
    let contacted = node.advertise.iter().map(|address| ("node.advertise", address));
    for (key, address) in contacted.chain(cluster.seeds.iter().map(|seed| ("cluster.seeds", seed))) {
        rule(
            !means_all_interfaces(address),
            format!("{key}: other processes cannot reach {address:?}, set a name or an IP address of the node"),
        );
    }
    let (heartbeat, min, max) =
        (node.raft_heartbeat_interval, node.raft_election_timeout_min, node.raft_election_timeout_max);
    rule(!heartbeat.is_zero(), "node.raft_heartbeat_interval: must be more than 0s".to_owned());
    rule(
        min >= heartbeat * 2,
        "node.raft_election_timeout_min: must be at least twice node.raft_heartbeat_interval".to_owned(),
    );
    rule(max > min, "node.raft_election_timeout_max: must be more than node.raft_election_timeout_min".to_owned());
    let positive = [
        ("node.change_log_seal_bytes", node.change_log_seal_bytes.0),
        ("node.snapshot_after_entries", node.snapshot_after_entries),
        ("router.max_in_flight", u64::from(config.router.max_in_flight)),
    ];
    let sizes =
        [("node.memtable_bytes", node.memtable_bytes), ("node.change_log_budget_bytes", node.change_log_budget_bytes)];
    let sizes = sizes.into_iter().filter_map(|(key, size)| Some((key, size?.0)));
    #[cfg(feature = "offline")]
    let sizes = sizes.chain(offline::positive_numbers(config));
    for (key, value) in positive.into_iter().chain(sizes) {
        rule(value > 0, format!("{key}: must be more than 0"));
    }
    let times = [
        ("node.change_log_seal_interval", node.change_log_seal_interval),
        ("node.expiry_interval", node.expiry_interval),
        ("router.request_timeout", config.router.request_timeout),
        ("auth.reload_interval", config.auth.reload_interval),
        ("tls.reload_interval", config.tls.reload_interval),
    ];
    #[cfg(feature = "offline")]
    let times = times.into_iter().chain(offline::positive_times(config));
    for (key, time) in times {
        rule(!time.is_zero(), format!("{key}: must be more than 0s"));
    }
    rule(
        config.memory.limit.is_none_or(|limit| limit >= MEMORY_MIN),
        format!("memory.limit: must be at least {MEMORY_MIN}, which a process needs without any data"),
    );
    rule(
        config.shutdown.initial_wait <= SHUTDOWN_WAIT_MAX,
        format!("shutdown.initial_wait: must be at most {}m", SHUTDOWN_WAIT_MAX.as_secs() / 60),
    );
    let files = [&config.tls.certificate, &config.tls.key, &config.tls.ca].map(Option::is_some);
    rule(files == [files[0]; 3], "tls.certificate: must be set together with tls.key and tls.ca".to_owned());
    rule(files[0] || !config.auth.client_certificates, "auth.client_certificates: needs tls.certificate".to_owned());
    if let Some(endpoint) = &config.traces.endpoint {
        let is_origin = |url: url::Url| matches!(url.scheme(), "http" | "https") && url.path() == "/";
        rule(
            !endpoint.contains('@') && url::Url::parse(endpoint).is_ok_and(is_origin),
            "traces.endpoint: must be http://host:port or https://host:port, for OTLP over gRPC".to_owned(),
        );
    }
    for host in &config.auth.allowed_hosts {
        let message = format!("auth.allowed_hosts: {host:?} is not a name without scheme and port, *.domain or *");
        rule(granary_auth::AllowedHosts::is_pattern(host), message);
    }
    rule(
        config.encryption.kms_endpoint.as_deref().is_none_or(is_private_endpoint),
        "encryption.kms_endpoint: must be a URL with https, or with http on this machine".to_owned(),
    );
    let account = &config.sagemaker.account_id;
    rule(
        account.len() == 12 && account.bytes().all(|byte| byte.is_ascii_digit()),
        format!("sagemaker.account_id: {account:?} is not 12 digits"),
    );
    let needs_kms = config.encryption.kms_key_id.is_some();
    rule(cfg!(feature = "offline") || !needs_kms, format!("encryption.kms_key_id: {}", lacks("offline")));
    #[cfg(feature = "offline")]
    offline::check(config, rule);
    broken
}

/// Whether a key can be sent to this URL.
fn is_private_endpoint(text: &str) -> bool {
    let Ok(url) = url::Url::parse(text) else { return false };
    url.scheme() == "https"
        || url.scheme() == "http" && matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"))
}

/// Whether `text` is a host and a port. `[::1]:80` is one, too.
fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// Whether `address` is one to listen on, such as 0.0.0.0:7461, but not one to connect to.
fn means_all_interfaces(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
}

#[cfg(all(test, feature = "offline"))]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_a_url_are_refused_and_not_printed() {
        let mut config = Config::default();
        config.object_store.url = Some("s3://key:hidden@lake/granary".to_owned());
        let broken_rules = broken(&config);
        assert_eq!(broken_rules.len(), 1, "{broken_rules:?}");
        assert!(broken_rules[0].contains("credentials") && !broken_rules[0].contains("hidden"), "{broken_rules:?}");
        config.object_store.url = Some("s3://lake/some@where".to_owned());
        assert_eq!(broken(&config), Vec::<String>::new());
    }

    #[test]
    fn every_broken_rule_is_reported_with_its_key() {
        let mut config = Config::default();
        config.cluster.seeds = vec!["nowhere".to_owned()];
        config.node.advertise = Some("0.0.0.0:7461".to_owned());
        config.node.raft_election_timeout_max = Duration::from_millis(1);
        config.router.max_in_flight = 0;
        config.shutdown.initial_wait = Duration::from_secs(601);
        config.sagemaker.account_id = "12".to_owned();
        config.object_store.url = Some("ftp://x".to_owned());
        let broken = broken(&config);
        let keys: Vec<_> = broken.iter().filter_map(|mistake| mistake.split(':').next()).collect();
        assert_eq!(
            keys,
            [
                "cluster.seeds",
                "node.advertise",
                "node.raft_election_timeout_max",
                "router.max_in_flight",
                "shutdown.initial_wait",
                "sagemaker.account_id",
                "object_store.url"
            ]
        );
        assert!(
            is_address("[::1]:80") && is_address("node-0.granary:7461") && !is_address(":80") && !is_address("a:b")
        );
    }
}
