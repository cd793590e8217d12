//! The bars: ratios that Granary should reach compared to a limit or a peer, measured in the same round.

use crate::rows::{self, Op};

/// What is compared. A better result has a higher ratio, whether it means more records per second or less time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    Rate,
    P50,
    P99,
}

/// A ratio that should be reached.
#[derive(Debug)]
pub(crate) struct Bar {
    pub(crate) what: &'static str,
    pub(crate) measured: Op,
    pub(crate) against: Op,
    pub(crate) by: Metric,
    pub(crate) at_least: f64,
}

const fn bar(what: &'static str, measured: Op, against: Op, at_least: f64) -> Bar {
    Bar { what, measured, against, by: Metric::Rate, at_least }
}

const fn latency(what: &'static str, measured: Op, against: Op, by: Metric, at_least: f64) -> Bar {
    Bar { what, measured, against, by, at_least }
}

/// Batch writes should reach 100,000 records per second on a machine whose disk completes 4,546 syncs per second, and
/// proportionally more or less on others.
const RECORDS_PER_SYNC: f64 = 100_000.0 / 4_546.0;

/// The ratio that counts as unchanged performance when a cluster grows.
const FLAT: f64 = 0.9;

/// All bars. The first six are the least that the default cluster should do; the others are goals.
pub(crate) const BARS: &[Bar] = &[
    bar("default cluster: put / etcd put", rows::PUT, rows::ETCD_PUT, 1.3),
    bar("default cluster: get / etcd get", rows::GET, rows::ETCD_GET, 1.8),
    bar("default cluster: get 100 x 50 / Redis HGETALL by 100", rows::GET_100, rows::REDIS_ALL, 2.5),
    bar("separate processes: put / etcd put", rows::PROCESSES_PUT, rows::ETCD_PUT, 1.3),
    bar("separate processes: get / etcd get", rows::PROCESSES_GET, rows::ETCD_GET, 2.2),
    bar("separate processes: get 100 x 50 / Redis HGETALL by 100", rows::PROCESSES_GET_100, rows::REDIS_ALL, 2.5),
    bar("separate processes: put 100 / three bare Raft logs", rows::PROCESSES_PUT_100, rows::RAFT_LOGS, 0.4),
    latency(
        "separate processes: p99 of gets alone / beside 500 puts",
        rows::PROCESSES_GETS_BESIDE_PUTS,
        rows::PROCESSES_QUIET_GETS,
        Metric::P99,
        0.5,
    ),
    bar("stream: get / Redis HGETALL", rows::STREAM_GET, rows::REDIS_ONE, 1.0),
    bar("stream: get 100 x 50 / Redis HGETALL by 100", rows::STREAM_GET_100, rows::REDIS_ALL, 4.0),
    bar("stream: put / etcd put", rows::STREAM_PUT, rows::ETCD_PUT, 3.0),
    bar("get 1 x 50 through the router / gRPC echo", rows::GET, rows::ECHO, 0.6),
    bar("get 1 x 50 through the router / gRPC echo through a relay", rows::GET, rows::RELAY, 1.0),
    bar("get 1 x 50 by column through the router / gRPC echo", rows::GET_COLUMNS, rows::ECHO, 0.6),
    bar("get 1 x 50 through the router / etcd's linearizable get", rows::GET, rows::ETCD_GET, 2.0),
    bar("get 1 x 50 by the direct client / gRPC echo", rows::DIRECT, rows::ECHO, 0.8),
    bar("get of always the same record / of all", rows::GET_HOT, rows::GET, FLAT),
    bar("get 100 x 50 by column / Redis HGETALL by 100", rows::GET_100, rows::REDIS_ALL, 5.0),
    bar("get 100 x 50 by the direct client / Redis MGET of 100 packed", rows::DIRECT_100, rows::REDIS_PACKED_100, 1.0),
    bar("get 100 x 50 by column / gRPC echo", rows::GET_100, rows::ECHO_100, 0.25),
    bar("get 100 x 50 by column / gRPC echo through a relay", rows::GET_100, rows::RELAY_100, 0.5),
    bar("get 100 x 50 by column / Feast SDK", rows::GET_100, rows::FEAST_SDK_100, 100.0),
    bar("get 100 x 5 by column / Redis HMGET of 5 by 100", rows::GET_100_FEW, rows::REDIS_FEW, 2.0),
    bar("REST GetRecord 1 x 50 / JSON echo", rows::REST, rows::ECHO_REST, 0.5),
    bar("REST BatchGetRecord 100 x 50 / JSON echo", rows::REST_100, rows::ECHO_REST_100, 0.5),
    bar("REST in Feast's shape 1 x 50 / JSON echo", rows::FEAST_REST, rows::ECHO_FEAST, 0.5),
    bar("REST in Feast's shape 100 x 50 / JSON echo", rows::FEAST_REST_100, rows::ECHO_FEAST_100, 0.5),
    bar("REST GetRecord 1 x 50 / Feast server", rows::REST, rows::FEAST_SERVER, 40.0),
    bar("REST BatchGetRecord 100 x 50 / Feast server", rows::REST_100, rows::FEAST_SERVER_100, 40.0),
    bar("REST in Feast's shape 1 x 50 / Feast server", rows::FEAST_REST, rows::FEAST_SERVER, 40.0),
    bar("REST in Feast's shape 100 x 50 / Feast server", rows::FEAST_REST_100, rows::FEAST_SERVER_100, 40.0),
    bar("put / etcd put", rows::PUT, rows::ETCD_PUT, 3.0),
    bar("put / Redis SET packed, always synced, WAIT 1", rows::PUT, rows::REDIS_PUT_PACKED, 1.0),
    bar("put / Redis HSET, always synced, WAIT 1", rows::PUT, rows::REDIS_PUT, 1.0),
    bar("put by the direct client / etcd put", rows::DIRECT_PUT, rows::ETCD_PUT, 3.0),
    bar(
        "put by the direct client / Redis SET packed, always synced, WAIT 1",
        rows::DIRECT_PUT,
        rows::REDIS_PUT_PACKED,
        1.0,
    ),
    bar("put by the direct client / Redis HSET, always synced, WAIT 1", rows::DIRECT_PUT, rows::REDIS_PUT, 1.0),
    bar("records put by 100 / syncs of the disk", rows::PUT_100, rows::SYNC, RECORDS_PER_SYNC),
    bar("records put by 100 / three bare Raft logs", rows::PUT_100, rows::RAFT_LOGS, 0.5),
    bar("records put by 100 by column / three bare Raft logs", rows::PUT_COLUMNS, rows::RAFT_LOGS, 0.5),
    bar(
        "records put by 100 by the direct client / syncs of the disk",
        rows::DIRECT_PUT_100,
        rows::SYNC,
        RECORDS_PER_SYNC,
    ),
    bar("records put by 100 by the direct client / three bare Raft logs", rows::DIRECT_PUT_100, rows::RAFT_LOGS, 0.5),
    bar(
        "records put by 100 by column by the direct client / three bare Raft logs",
        rows::DIRECT_PUT_COLUMNS,
        rows::RAFT_LOGS,
        0.5,
    ),
    latency(
        "p99 of gets: quiet / while written and snapshotted",
        rows::STORM_READS,
        rows::QUIET_READS,
        Metric::P99,
        0.5,
    ),
    bar("get from --large: all records / a thousand", rows::GET_UNIFORM, rows::GET_CACHED, 0.5),
    latency("p50 of gets: few records / --large", rows::LARGE_READS, rows::SMALL_READS, Metric::P50, FLAT),
    bar("get 100 x 50: default shards / three", rows::GET_DEFAULT_SHARDS, rows::GET_3_SHARDS, FLAT),
    bar("put 100: default shards / three", rows::PUT_DEFAULT_SHARDS, rows::PUT_3_SHARDS, FLAT),
    bar(
        "put 100: default shards with four times the calls / three",
        rows::PUT_MORE_DEFAULT_SHARDS,
        rows::PUT_3_SHARDS,
        FLAT,
    ),
    bar("put 100: 64 shards / three", rows::PUT_64_SHARDS, rows::PUT_3_SHARDS, 0.6),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_compare_existing_rows() {
        let has_row = |op| rows::ROWS.iter().filter(|row| row.op == op).count() == 1;
        for bar in BARS {
            assert!(has_row(bar.against) && has_row(bar.measured), "{}", bar.what);
        }
    }
}
