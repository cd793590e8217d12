//! The rows of the report, each of which is one measurement. To measure something else, add a row here and an operation
//! to its system.

use granary_proto::v1::ConsistencyLevel::{Eventual, Linearizable};

use crate::granary::Cluster::{self, FrequentSnapshots, Large, Main, Processes, Second, Shards};
use crate::granary::Writes;
use crate::http::RestCall;
use crate::{disk, echo, etcd, feast, granary, redis, stream_client};

/// A system and the operation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    Disk(disk::Op),
    Echo(echo::Op),
    Granary(Cluster, granary::Op),
    Redis(redis::Op),
    Etcd(etcd::Op),
    Feast(feast::Op),
}

/// A measurement.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) op: Op,
    pub(crate) in_flight: usize,
    /// The number of records per call.
    pub(crate) records: u64,
}

const fn row(name: &'static str, op: Op, in_flight: usize, records: u64) -> Row {
    Row { name, op, in_flight, records }
}

const fn beside_puts(name: &'static str, cluster: Cluster, per_second: u32) -> Row {
    row(name, gets_beside(cluster, per_second), SCHEDULED_IN_FLIGHT, 1)
}

const fn gets_beside(cluster: Cluster, puts_per_second: u32) -> Op {
    Op::Granary(cluster, granary::Op::Scheduled(Writes::Puts { per_second: puts_per_second }))
}

const RECORD: granary::Op = granary::Op::Record { level: Linearizable };
const COLUMNS: granary::Op = granary::Op::Columns { records: 100, few: false };

pub(crate) const GET: Op = Op::Granary(Main, RECORD);
pub(crate) const GET_HOT: Op = Op::Granary(Main, granary::Op::HotRecords { records: 1 });
pub(crate) const GET_COLUMNS: Op = Op::Granary(Main, granary::Op::Columns { records: 1, few: false });
pub(crate) const GET_100: Op = Op::Granary(Main, COLUMNS);
pub(crate) const GET_100_FEW: Op = Op::Granary(Main, granary::Op::Columns { records: 100, few: true });
pub(crate) const DIRECT: Op = Op::Granary(Main, granary::Op::Direct { records: 1, few: false });
pub(crate) const DIRECT_100: Op = Op::Granary(Main, granary::Op::Direct { records: 100, few: false });
pub(crate) const PUT: Op = Op::Granary(Main, granary::Op::Put);
pub(crate) const PUT_100: Op = Op::Granary(Main, granary::Op::PutMany { records: 100 });
pub(crate) const PUT_COLUMNS: Op = Op::Granary(Main, granary::Op::PutColumns { records: 100 });
pub(crate) const DIRECT_PUT: Op = Op::Granary(Main, granary::Op::DirectPut { records: 1 });
pub(crate) const DIRECT_PUT_100: Op = Op::Granary(Main, granary::Op::DirectPut { records: 100 });
pub(crate) const DIRECT_PUT_COLUMNS: Op = Op::Granary(Main, granary::Op::DirectPutColumns { records: 100 });
pub(crate) const REST: Op = Op::Granary(Main, granary::Op::Json { shape: RestCall::GetRecord, records: 1 });
pub(crate) const REST_100: Op = Op::Granary(Main, granary::Op::Json { shape: RestCall::BatchGetRecord, records: 100 });
pub(crate) const FEAST_REST: Op = Op::Granary(Main, granary::Op::Json { shape: RestCall::Feast, records: 1 });
pub(crate) const FEAST_REST_100: Op = Op::Granary(Main, granary::Op::Json { shape: RestCall::Feast, records: 100 });

pub(crate) const ECHO: Op = Op::Echo(echo::Op::Like(RECORD));
pub(crate) const ECHO_100: Op = Op::Echo(echo::Op::Like(COLUMNS));
pub(crate) const RELAY: Op = Op::Echo(echo::Op::Relayed(RECORD));
pub(crate) const RELAY_100: Op = Op::Echo(echo::Op::Relayed(COLUMNS));
pub(crate) const RELAY_100_FEW: Op = Op::Echo(echo::Op::Relayed(granary::Op::Columns { records: 100, few: true }));
pub(crate) const RELAY_PUT_100: Op = Op::Echo(echo::Op::Relayed(PUTS));
pub(crate) const ECHO_REST: Op = Op::Echo(echo::Op::Json { shape: RestCall::GetRecord, records: 1 });
pub(crate) const ECHO_REST_100: Op = Op::Echo(echo::Op::Json { shape: RestCall::BatchGetRecord, records: 100 });
pub(crate) const ECHO_FEAST: Op = Op::Echo(echo::Op::Json { shape: RestCall::Feast, records: 1 });
pub(crate) const ECHO_FEAST_100: Op = Op::Echo(echo::Op::Json { shape: RestCall::Feast, records: 100 });
pub(crate) const SYNC: Op = Op::Disk(disk::Op::Sync);
pub(crate) const RAFT_LOGS: Op = Op::Disk(disk::Op::RaftLog { logs: 3, records: 100 });

pub(crate) const REDIS_ONE: Op = Op::Redis(redis::Op::HashAll { pipelined: 1 });
pub(crate) const REDIS_ALL: Op = Op::Redis(redis::Op::HashAll { pipelined: 100 });
pub(crate) const REDIS_FEW: Op = Op::Redis(redis::Op::HashFew { pipelined: 100 });
pub(crate) const REDIS_PACKED_100: Op = Op::Redis(redis::Op::PackedMany { records: 100 });
pub(crate) const REDIS_PUT: Op = Op::Redis(redis::Op::PutHash);
pub(crate) const REDIS_PUT_PACKED: Op = Op::Redis(redis::Op::PutPacked);
pub(crate) const ETCD_GET: Op = Op::Etcd(etcd::Op::Get);
pub(crate) const ETCD_PUT: Op = Op::Etcd(etcd::Op::Put);
pub(crate) const FEAST_SDK_100: Op = Op::Feast(feast::Op::Sdk { records: 100 });
pub(crate) const FEAST_SERVER: Op = Op::Feast(feast::Op::Server { records: 1 });
pub(crate) const FEAST_SERVER_100: Op = Op::Feast(feast::Op::Server { records: 100 });

const PUTS: granary::Op = granary::Op::PutMany { records: 100 };
pub(crate) const PROCESSES_GET: Op = Op::Granary(Processes, RECORD);
pub(crate) const PROCESSES_GET_100: Op = Op::Granary(Processes, COLUMNS);
pub(crate) const PROCESSES_PUT: Op = Op::Granary(Processes, granary::Op::Put);
pub(crate) const PROCESSES_PUT_100: Op = Op::Granary(Processes, PUTS);
pub(crate) const PROCESSES_QUIET_GETS: Op = gets_beside(Processes, 0);
pub(crate) const PROCESSES_GETS_BESIDE_PUTS: Op = gets_beside(Processes, 500);
pub(crate) const STREAM_GET: Op = Op::Granary(Processes, granary::Op::Stream(stream_client::Op::Record));
pub(crate) const STREAM_GET_100: Op =
    Op::Granary(Processes, granary::Op::Stream(stream_client::Op::Columns { records: 100 }));
pub(crate) const STREAM_PUT: Op = Op::Granary(Processes, granary::Op::Stream(stream_client::Op::Put));

pub(crate) const GET_3_SHARDS: Op = Op::Granary(Shards(3), COLUMNS);
pub(crate) const GET_DEFAULT_SHARDS: Op = Op::Granary(Second, COLUMNS);
pub(crate) const PUT_3_SHARDS: Op = Op::Granary(Shards(3), PUTS);
pub(crate) const PUT_DEFAULT_SHARDS: Op = Op::Granary(Second, PUTS);
pub(crate) const PUT_64_SHARDS: Op = Op::Granary(Shards(64), PUTS);
pub(crate) const PUT_MORE_DEFAULT_SHARDS: Op = Op::Granary(Second, granary::Op::PutMore { records: 100 });
pub(crate) const QUIET_READS: Op = Op::Granary(FrequentSnapshots, granary::Op::Scheduled(Writes::Nothing));
pub(crate) const STORM_READS: Op = Op::Granary(FrequentSnapshots, granary::Op::Scheduled(Writes::Batches));
pub(crate) const SMALL_READS: Op = Op::Granary(Second, granary::Op::Scheduled(Writes::Nothing));
pub(crate) const LARGE_READS: Op = Op::Granary(Large, granary::Op::Scheduled(Writes::Nothing));
pub(crate) const GET_CACHED: Op = Op::Granary(Large, granary::Op::HotRecords { records: 1_000 });
pub(crate) const GET_UNIFORM: Op = Op::Granary(Large, RECORD);

/// The maximum number of concurrent calls when calls follow a schedule.
const SCHEDULED_IN_FLIGHT: usize = 1_024;

/// All rows in the order of a round: rows that are compared are next to each other, and writes come last.
pub(crate) const ROWS: &[Row] = &[
    row("echo: gRPC call as large as a get", ECHO, 64, 1),
    row("echo: the same through a bare relay", RELAY, 64, 1),
    row("granary: get 1 x 50, linearizable", GET, 64, 1),
    row("separate processes: get 1 x 50", PROCESSES_GET, 64, 1),
    row("separate processes, stream: get 1 x 50", STREAM_GET, 64, 1),
    row("granary: get 1 x 50, eventual", Op::Granary(Main, granary::Op::Record { level: Eventual }), 64, 1),
    row("granary: get 1 x 50, always the same record", GET_HOT, 64, 1),
    row("granary: get 1 x 50 by column", GET_COLUMNS, 64, 1),
    row("direct client: get 1 x 50, linearizable", DIRECT, 64, 1),
    row("etcd: get, linearizable", ETCD_GET, 64, 1),
    row("redis: HGETALL", REDIS_ONE, 64, 1),
    row("redis: HMGET of 5", Op::Redis(redis::Op::HashFew { pipelined: 1 }), 64, 1),
    row("redis: GET packed", Op::Redis(redis::Op::Packed { pipelined: 1 }), 64, 1),
    row("feast: SDK, 1 x 50", Op::Feast(feast::Op::Sdk { records: 1 }), 1, 1),
    //
    row("echo: gRPC call as large as 100 x 50 by column", ECHO_100, 16, 100),
    row("echo: the same 100 x 50 through a bare relay", RELAY_100, 16, 100),
    row("granary: get 100 x 50 by column", GET_100, 16, 100),
    row("separate processes: get 100 x 50 by column", PROCESSES_GET_100, 16, 100),
    row("separate processes, stream: get 100 x 50 by column", STREAM_GET_100, 16, 100),
    row("granary: get 100 x 50 by record", Op::Granary(Main, granary::Op::Records { records: 100 }), 16, 100),
    row("direct client: get 100 x 50 by column", DIRECT_100, 16, 100),
    row(
        "direct client: get 100 x 5 by column",
        Op::Granary(Main, granary::Op::Direct { records: 100, few: true }),
        16,
        100,
    ),
    row("redis: 100 HGETALL pipelined", REDIS_ALL, 16, 100),
    row("redis: 100 GET packed pipelined", Op::Redis(redis::Op::Packed { pipelined: 100 }), 16, 100),
    row("redis: MGET of 100 packed", REDIS_PACKED_100, 16, 100),
    row("feast: SDK, 100 x 50", FEAST_SDK_100, 1, 100),
    row("echo: 100 x 5 by column through a bare relay", RELAY_100_FEW, 16, 100),
    row("granary: get 100 x 5 by column", GET_100_FEW, 16, 100),
    row("redis: 100 HMGET of 5 pipelined", REDIS_FEW, 16, 100),
    //
    row("echo: JSON of GetRecord", ECHO_REST, 64, 1),
    row("granary: REST GetRecord 1 x 50", REST, 64, 1),
    row("echo: JSON of Feast, 1 x 50", ECHO_FEAST, 64, 1),
    row("granary: REST in Feast's shape, 1 x 50", FEAST_REST, 64, 1),
    row("feast: server, 1 x 50", FEAST_SERVER, 64, 1),
    row("echo: JSON of BatchGetRecord", ECHO_REST_100, 16, 100),
    row("granary: REST BatchGetRecord 100 x 50", REST_100, 16, 100),
    row("echo: JSON of Feast, 100 x 50", ECHO_FEAST_100, 16, 100),
    row("granary: REST in Feast's shape, 100 x 50", FEAST_REST_100, 16, 100),
    row("feast: server, 100 x 50", FEAST_SERVER_100, 4, 100),
    //
    row("granary: lone get", Op::Granary(Main, granary::Op::LoneGet), 1, 1),
    row("separate processes: lone get", Op::Granary(Processes, granary::Op::LoneGet), 1, 1),
    row("granary: lone put", Op::Granary(Main, granary::Op::LonePut), 1, 1),
    row("separate processes: lone put", Op::Granary(Processes, granary::Op::LonePut), 1, 1),
    beside_puts("granary: 1000 gets a second beside 0 puts", Main, 0),
    beside_puts("separate processes: 1000 gets a second beside 0 puts", Processes, 0),
    beside_puts("granary: 1000 gets a second beside 500 puts", Main, 500),
    beside_puts("separate processes: 1000 gets a second beside 500 puts", Processes, 500),
    beside_puts("granary: 1000 gets a second beside 2000 puts", Main, 2_000),
    beside_puts("separate processes: 1000 gets a second beside 2000 puts", Processes, 2_000),
    //
    row("disk: append 4 KiB and fdatasync", SYNC, 1, 1),
    row("etcd: put", ETCD_PUT, 256, 1),
    row("redis: SET packed, always synced, WAIT 1", REDIS_PUT_PACKED, 256, 1),
    row("redis: HSET, always synced, WAIT 1", REDIS_PUT, 256, 1),
    row("granary: put", PUT, 256, 1),
    row("separate processes: put", PROCESSES_PUT, 256, 1),
    row("separate processes, stream: put", STREAM_PUT, 256, 1),
    row("direct client: put", DIRECT_PUT, 256, 1),
    row("disk: Raft log, 100 records an entry", Op::Disk(disk::Op::RaftLog { logs: 1, records: 100 }), 8, 100),
    row("disk: three Raft logs, 100 records an entry", RAFT_LOGS, 8, 100),
    row("echo: gRPC call as large as a put of 100 through a bare relay", RELAY_PUT_100, 8, 100),
    row("granary: put 100", PUT_100, 8, 100),
    row("separate processes: put 100", PROCESSES_PUT_100, 8, 100),
    row("granary: put 100 by column", PUT_COLUMNS, 8, 100),
    row("direct client: put 100", DIRECT_PUT_100, 8, 100),
    row("direct client: put 100 by column", DIRECT_PUT_COLUMNS, 8, 100),
    #[cfg(feature = "offline")]
    row("granary: into Parquet, the compactor's wait included", Op::Granary(Main, granary::Op::IntoParquet), 1, 1),
    #[cfg(feature = "offline")]
    row("disk: bare Parquet writer", Op::Disk(disk::Op::Parquet), 1, disk::parquet_writer::ROWS),
    //
    // Comparisons between clusters of Granary, which run after the other systems have stopped.
    row("3 shards: get 100 x 50 by column", GET_3_SHARDS, 16, 100),
    row("default shards: get 100 x 50 by column", GET_DEFAULT_SHARDS, 16, 100),
    row("64 shards: get 100 x 50 by column", Op::Granary(Shards(64), COLUMNS), 16, 100),
    // Enough calls that one of many shards also gets several writes per entry.
    row("3 shards: put 100", PUT_3_SHARDS, 32, 100),
    row("default shards: put 100", PUT_DEFAULT_SHARDS, 32, 100),
    row("64 shards: put 100", PUT_64_SHARDS, 32, 100),
    // A larger cluster has a higher load: each of twelve shards gets as much as one of three.
    row("default shards: put 100, four times as many calls", PUT_MORE_DEFAULT_SHARDS, 128, 100),
    row("1000 gets a second, nothing is written", QUIET_READS, SCHEDULED_IN_FLIGHT, 1),
    row("1000 gets a second, a fifth of what can be written is", STORM_READS, SCHEDULED_IN_FLIGHT, 1),
    row("1000 gets a second, few records", SMALL_READS, SCHEDULED_IN_FLIGHT, 1),
    row("1000 gets a second, all the records of --large", LARGE_READS, SCHEDULED_IN_FLIGHT, 1),
    row("get 1 x 50, always the same thousand of --large", GET_CACHED, 64, 1),
    row("get 1 x 50, all the records of --large", GET_UNIFORM, 64, 1),
    row("put 100, all the records of --large", Op::Granary(Large, PUTS), 8, 100),
];

impl Row {
    pub(crate) fn is_of_granary(&self) -> bool {
        matches!(self.op, Op::Granary(..))
    }

    /// Whether the row compares Granary clusters with each other rather than Granary with another system.
    pub(crate) fn is_of_clusters(&self) -> bool {
        matches!(self.op, Op::Granary(cluster, _) if !matches!(cluster, Main | Processes))
    }

    /// Whether the row needs the large cluster, which takes long to load.
    pub(crate) fn is_large(&self) -> bool {
        matches!(self.op, Op::Granary(Large, _))
    }
}
