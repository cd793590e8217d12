//! The rules of the sections that need the feature `offline`.

use std::time::Duration;

use crate::config::keys::Config;

/// The numbers that must be more than 0, with their keys.
pub(super) fn positive_numbers(config: &Config) -> impl Iterator<Item = (&'static str, u64)> {
    let counts = [
        ("compactor.iceberg_snapshots_max", u64::from(config.compactor.iceberg_snapshots_max)),
        ("query.max_in_flight", u64::from(config.query.max_in_flight)),
        ("query.max_subscriptions", u64::from(config.query.max_subscriptions)),
        ("query.max_jobs", u64::from(config.query.max_jobs)),
        ("athena.max_queued", u64::from(config.athena.max_queued)),
    ];
    let sizes =
        [("compactor.flush_bytes", config.compactor.flush_bytes), ("query.memory_limit", config.query.memory_limit)];
    counts.into_iter().chain(sizes.into_iter().filter_map(|(key, size)| Some((key, size?.0))))
}

/// The times that must be more than 0s, with their keys.
pub(super) fn positive_times(config: &Config) -> [(&'static str, Duration); 6] {
    [
        ("compactor.flush_interval", config.compactor.flush_interval),
        ("compactor.poll_interval", config.compactor.poll_interval),
        ("compactor.iceberg_interval", config.compactor.iceberg_interval),
        ("query.stall_timeout", config.query.stall_timeout),
        ("backup.retention", config.backup.retention),
        ("backup.base_interval", config.backup.base_interval),
    ]
}

/// Calls `rule` with whether each rule about a location holds, and its message.
pub(super) fn check(config: &Config, mut rule: impl FnMut(bool, String)) {
    if let Some(url) = &config.backup.url {
        let error = granary_offline_store::Warehouse::location_of(url).err();
        rule(error.is_none(), format!("backup.url: {}", error.map(|error| error.to_string()).unwrap_or_default()));
        rule(
            url.starts_with("s3") || config.backup.kms_key_id.is_none(),
            "backup.kms_key_id: needs a backup.url on S3".to_owned(),
        );
    }
    if let Some(location) = &config.athena.output_location {
        let bucket = location.strip_prefix("s3://").and_then(|rest| rest.split('/').next());
        let known = bucket.is_some_and(|bucket| !bucket.is_empty());
        rule(known, format!("athena.output_location: {location:?} is not s3://bucket/prefix/"));
    }
    let is_plain = config.object_store.s3_endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
    rule(
        !is_plain || config.object_store.s3_allow_http,
        "object_store.s3_endpoint: uses plain http, which object_store.s3_allow_http has to allow".to_owned(),
    );
    if let Some(url) = &config.object_store.url {
        let error = granary_offline_store::Warehouse::location_of(url).err();
        rule(
            error.is_none(),
            format!("object_store.url: {}", error.map(|error| error.to_string()).unwrap_or_default()),
        );
    }
}
