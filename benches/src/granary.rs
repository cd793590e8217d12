//! Measures Granary: starts clusters from the binary to be measured and calls them.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use granary_client::Client as DirectClient;
use granary_loadgen::Histogram;
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use granary_proto::v1::query_client::QueryClient;
use granary_proto::v1::{self, ConsistencyLevel};
use granary_stream_client::StreamClient;
use prost::Message;
use tokio::sync::OnceCell;
use tonic::transport::Channel;

use crate::channels::Channels;
use crate::closed_loop::{Measurement, ResponseGaps, measure_calls};
use crate::data;
use crate::deployment::{Deployment, HAS_OFFLINE_STORE, Launcher, default_shards};
use crate::direct_client;
use crate::http::{self, RestCall};
use crate::open_loop;
use crate::options::{Load, SystemOptions};
use crate::process::Process;
use crate::requests::{Client, Puts, batch_get_record, check, get_features, get_record, write, write_columns};
use crate::stream_client;

/// The write load of [`Writes::Batches`], as a share of the cluster's capacity.
const CAPACITY_SHARE: f64 = 0.2;
const LOADERS: u64 = 4;
const LOAD_BATCH: u64 = 500;
/// The time in which the offline store must make some progress.
const OFFLINE_TIMEOUT_MS: u32 = 60_000;
/// Progress messages while a large cluster is filled, which takes long and may slow down.
const LOAD_PARTS: u64 = 10;

/// The encoded sizes of a request and its response, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sizes {
    pub(crate) request: usize,
    pub(crate) response: usize,
}

/// The clusters that rows use, some of which are compared with each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cluster {
    /// The cluster that is compared with limits and peers: the chart's number of shards, in one process.
    Main,
    /// The same with a process for each role, and two routers.
    Processes,
    /// Like `Main`, for comparison with the following clusters.
    Second,
    /// A cluster with another number of shards.
    Shards(u32),
    /// A cluster that takes a snapshot about every second while it is written to.
    FrequentSnapshots,
    /// A cluster with as many records as `--large` specifies.
    Large,
}

impl Cluster {
    fn name(self) -> String {
        match self {
            Self::Main => "granary".to_owned(),
            Self::Processes => "granary-processes".to_owned(),
            Self::Second => "granary-second".to_owned(),
            Self::Shards(count) => format!("granary-{count}-shards"),
            Self::FrequentSnapshots => "granary-restless".to_owned(),
            Self::Large => "granary-large".to_owned(),
        }
    }

    /// The defaults, then the settings of the run, then the setting that distinguishes this cluster.
    fn settings(self, options: &SystemOptions) -> Vec<String> {
        let own = match self {
            Self::Main | Self::Processes | Self::Second | Self::Large => None,
            Self::Shards(count) => Some(format!("cluster.shards={count}")),
            Self::FrequentSnapshots => Some("node.snapshot_after_entries=50".to_owned()),
        };
        [format!("cluster.shards={}", default_shards())]
            .into_iter()
            .chain(options.settings.clone())
            .chain(own)
            .collect()
    }
}

/// What is written while reads follow a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writes {
    Nothing,
    /// Single puts at a fixed rate, which is the same for every build.
    Puts {
        per_second: u32,
    },
    /// Batches at a fifth of the cluster's capacity. At least one snapshot must be taken meanwhile.
    Batches,
}

/// The operation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    /// `GetRecord` with all features.
    Record {
        level: ConsistencyLevel,
    },
    /// `GetRecord` for only the first `records` records.
    HotRecords {
        records: u64,
    },
    /// `GetRecord` at a fixed rate of 1,000 per second.
    Scheduled(Writes),
    /// `GetRecord` by a single caller.
    LoneGet,
    /// `PutRecord` by a single caller.
    LonePut,
    /// `GetFeatures`, which returns typed columns, with all features or [`data::FIVE_FEATURES`].
    Columns {
        records: u64,
        few: bool,
    },
    /// `BatchGetRecord` with all features.
    Records {
        records: u64,
    },
    Put,
    /// `BatchWriteRecord`.
    PutMany {
        records: u64,
    },
    /// `BatchWriteRecord` with more calls in flight, for a cluster with more shards.
    PutMore {
        records: u64,
    },
    /// `PutRecords`, which takes columns.
    PutColumns {
        records: u64,
    },
    /// The time until all events of previous batch writes are in committed Parquet files.
    #[cfg_attr(not(feature = "offline"), expect(dead_code, reason = "the online server has no row for it"))]
    IntoParquet,
    /// Reads by the direct client: single records or columns.
    Direct {
        records: u64,
        few: bool,
    },
    /// Puts by the direct client: single records or batches.
    DirectPut {
        records: u64,
    },
    /// Puts by the direct client, as columns.
    DirectPutColumns {
        records: u64,
    },
    /// Calls in the public stream.
    Stream(stream_client::Op),
    /// The REST APIs.
    Json {
        shape: RestCall,
        records: u64,
    },
}

/// A running cluster with its clients.
#[derive(Debug)]
pub(crate) struct Granary {
    deployment: Deployment,
    channels: Channels,
    streams: Vec<StreamClient>,
    query: Option<Channel>,
    keys: u64,
    puts: Puts,
    directory: PathBuf,
    /// The capacity in records per second, measured when it is first needed.
    capacity: OnceCell<f64>,
    /// Connected on first use.
    direct: OnceCell<DirectClient>,
}

impl Granary {
    /// Starts `program` as `cluster` and stores all records.
    pub(crate) async fn start(options: &SystemOptions, program: &Path, cluster: Cluster) -> anyhow::Result<Self> {
        let name = cluster.name();
        let launcher = Launcher { options, program, name: &name, settings: cluster.settings(options) };
        let deployment = match cluster {
            Cluster::Processes => launcher.separate_processes().await?,
            _ => launcher.one_process().await?,
        };
        let channels = Channels::connect_all(&deployment.routers, options.connections).await?;
        let streams = stream_client::connect_all(&deployment.routers, options.connections)?;
        let query = match &deployment.query {
            Some(address) => Some(Channels::connect(format!("http://{address}"), 1).await?.first()),
            None => None,
        };
        let keys = if cluster == Cluster::Large { options.large } else { options.keys };
        let second = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
        let puts = Puts::new(keys, second);
        let directory = options.directory.join(&name);
        let granary = Self {
            deployment,
            channels,
            streams,
            query,
            keys,
            puts,
            directory,
            capacity: OnceCell::new(),
            direct: OnceCell::new(),
        };
        let mut group = data::feature_group();
        group.offline = group.offline.filter(|_| HAS_OFFLINE_STORE);
        granary.client().create_feature_group(group).await?;
        let parts = if cluster == Cluster::Large { LOAD_PARTS } else { 1 };
        for part in 0..parts {
            let (from, to) = (keys * part / parts, keys * (part + 1) / parts);
            let (began, gaps) = (Instant::now(), ResponseGaps::start());
            try_join_all((0..LOADERS).map(|loader| granary.load(from..to, loader, &gaps))).await?;
            let (per_second, longest_gap) = ((to - from) as f64 / began.elapsed().as_secs_f64(), gaps.longest());
            eprintln!(
                "{name}: {to} of {keys} records loaded, {per_second:.0} per second, longest gap {longest_gap:.0?}"
            );
        }
        granary.wait_until_offline().await?;
        Ok(granary)
    }

    /// Stores one loader's share of the records.
    async fn load(&self, keys: Range<u64>, loader: u64, gaps: &ResponseGaps) -> anyhow::Result<()> {
        let mut client = self.client();
        let stride = usize::try_from(LOADERS * LOAD_BATCH)?;
        for first in (keys.start + loader * LOAD_BATCH..keys.end).step_by(stride) {
            write(&mut client, self.puts.for_keys(first..keys.end.min(first + LOAD_BATCH))).await?;
            gaps.record_response();
        }
        Ok(())
    }

    pub(crate) fn process_ids(&self) -> Vec<u32> {
        self.deployment.processes.iter().map(Process::id).collect()
    }

    fn client(&self) -> Client {
        client(self.channels.first())
    }

    /// Returns a client for each caller.
    fn clients(&self, callers: usize) -> Vec<Client> {
        self.channels.for_callers(callers).into_iter().map(client).collect()
    }

    /// Waits until everything written is in the offline store, so that it does not disturb the next measurement.
    pub(crate) async fn wait_until_offline(&self) -> anyhow::Result<()> {
        let mut pending = u64::MAX;
        loop {
            let response = self.wait_for_offline(OFFLINE_TIMEOUT_MS).await?;
            if response.caught_up {
                return Ok(());
            }
            let left = response.pending_events;
            ensure!(left < pending, "the offline store made no progress on {left} events in {OFFLINE_TIMEOUT_MS} ms");
            pending = left;
        }
    }

    async fn wait_for_offline(&self, timeout_ms: u32) -> anyhow::Result<v1::WaitForOfflineResponse> {
        let Some(query) = self.query.clone() else {
            return Ok(v1::WaitForOfflineResponse { caught_up: true, ..Default::default() });
        };
        let request = v1::WaitForOfflineRequest { feature_group: String::new(), timeout_ms, reads: String::new() };
        Ok(QueryClient::new(query).wait_for_offline(request).await?.into_inner())
    }

    /// Returns the encoded sizes of a read or a batch write.
    ///
    /// # Errors
    /// For any other operation.
    pub(crate) async fn sizes(&self, op: Op) -> anyhow::Result<Sizes> {
        let mut client = self.client();
        Ok(match op {
            Op::Record { level } => {
                let request = get_record(0, level);
                Sizes {
                    request: request.encoded_len(),
                    response: client.get_record(request).await?.get_ref().encoded_len(),
                }
            }
            Op::Columns { records, few } => {
                let request = get_features(0..records, few);
                Sizes {
                    request: request.encoded_len(),
                    response: client.get_features(request).await?.get_ref().encoded_len(),
                }
            }
            Op::PutMany { records } | Op::PutMore { records } => {
                let request = v1::BatchWriteRecordRequest { entries: self.puts.next_puts(records) };
                // The response to a successful write is empty.
                Sizes { request: request.encoded_len(), response: 0 }
            }
            _ => anyhow::bail!("{op:?} has no known size"),
        })
    }

    pub(crate) async fn measure(&self, op: Op, load: Load) -> anyhow::Result<Measurement> {
        let keys = self.keys;
        let Load { in_flight, duration } = load;
        let clients = self.clients(in_flight);
        match op {
            Op::Record { .. } | Op::HotRecords { .. } | Op::LoneGet => {
                let (keys, level) = match op {
                    Op::Record { level } => (keys, level),
                    Op::HotRecords { records } => (keys.min(records), ConsistencyLevel::Linearizable),
                    _ => (keys, ConsistencyLevel::Linearizable),
                };
                measure_calls(clients, duration, move |mut client, number| async move {
                    let response =
                        client.get_record(get_record(data::scattered_key(number, keys), level)).await?.into_inner();
                    ensure!(response.record.len() == data::FEATURES, "a record has {} features", response.record.len());
                    Ok(client)
                })
                .await
            }
            Op::Scheduled(writes) => self.measure_scheduled(writes, load).await,
            Op::Columns { records, few } => {
                measure_calls(clients, duration, move |mut client, number| async move {
                    let request = get_features(data::scattered_keys(number, records, keys), few);
                    check(&client.get_features(request).await?.into_inner(), records, few)?;
                    Ok(client)
                })
                .await
            }
            Op::Records { records } => {
                measure_calls(clients, duration, move |mut client, number| async move {
                    let request = batch_get_record(data::scattered_keys(number, records, keys));
                    let response = client.batch_get_record(request).await?.into_inner();
                    ensure!(
                        response.errors.is_empty() && response.unprocessed.is_empty(),
                        "a batch was not read completely"
                    );
                    Ok(client)
                })
                .await
            }
            Op::Put | Op::LonePut => self.measure_puts(None, load).await,
            Op::PutColumns { records } => {
                let puts = self.puts.clone();
                measure_calls(clients, duration, move |mut client, _| {
                    let columns = puts.next_columns(records);
                    async move {
                        write_columns(&mut client, columns).await?;
                        Ok(client)
                    }
                })
                .await
            }
            Op::PutMany { records } | Op::PutMore { records } => self.measure_puts(Some(records), load).await,
            Op::IntoParquet => self.drain_into_parquet().await,
            Op::Direct { records, few } => direct_client::measure(self.direct().await?, records, few, keys, load).await,
            Op::DirectPut { records } => {
                direct_client::measure_puts(self.direct().await?, self.puts.clone(), records, load).await
            }
            Op::DirectPutColumns { records } => {
                direct_client::measure_put_columns(self.direct().await?, self.puts.clone(), records, load).await
            }
            Op::Stream(op) => stream_client::measure(&self.streams, op, &self.puts, load).await,
            Op::Json { shape, records } => http::measure(&self.deployment.routers[0], shape, records, keys, load).await,
        }
    }

    async fn direct(&self) -> anyhow::Result<DirectClient> {
        self.direct.get_or_try_init(|| direct_client::connect(&self.directory)).await.cloned()
    }

    /// Measures single puts, or batches of the given size.
    async fn measure_puts(&self, batch: Option<u64>, load: Load) -> anyhow::Result<Measurement> {
        let clients = self.clients(load.in_flight).into_iter().map(|client| (client, self.puts.clone())).collect();
        measure_calls(clients, load.duration, move |(mut client, puts), _| async move {
            match batch {
                None => drop(client.put_record(puts.next_put()).await?),
                Some(records) => write(&mut client, puts.next_puts(records)).await?,
            }
            Ok((client, puts))
        })
        .await
    }

    async fn measure_scheduled(&self, writes: Writes, load: Load) -> anyhow::Result<Measurement> {
        let started = SystemTime::now();
        let (records, batch) = match writes {
            Writes::Nothing => (0.0, 1),
            Writes::Puts { per_second } => (per_second.into(), 1),
            Writes::Batches => {
                (CAPACITY_SHARE * self.capacity.get_or_try_init(|| self.measure_capacity()).await?, open_loop::BATCH)
            }
        };
        let measurement = open_loop::measure(self.client(), self.puts.clone(), records, batch, load).await?;
        let snapshots = open_loop::count_snapshots_since(&self.directory, started);
        ensure!(
            writes != Writes::Batches || snapshots > 0,
            "no snapshot was taken during the measurement: --seconds is too short"
        );
        Ok(measurement)
    }

    /// The number of records per second that the cluster can store in batches.
    async fn measure_capacity(&self) -> anyhow::Result<f64> {
        let load = Load { in_flight: 8, duration: Duration::from_secs(2) };
        let measurement = self.measure_puts(Some(open_loop::BATCH), load).await?;
        self.wait_until_offline().await?;
        Ok(measurement.per_second * open_loop::BATCH as f64)
    }

    /// Writes the events that [`Op::IntoParquet`] waits for.
    pub(crate) async fn fill_change_log(&self, duration: Duration) -> anyhow::Result<()> {
        self.measure_puts(Some(open_loop::BATCH), Load { in_flight: 8, duration }).await.map(drop)
    }

    /// Counts each event as a call. The time includes the few seconds for which the compactor waits for more events
    /// before it writes a small file.
    async fn drain_into_parquet(&self) -> anyhow::Result<Measurement> {
        // The shards need a moment to report their last events.
        let events = self.wait_for_offline(100).await?.pending_events;
        let start = Instant::now();
        ensure!(events > 0, "the offline store is already up to date");
        self.wait_until_offline().await?;
        let per_second = events as f64 / start.elapsed().as_secs_f64();
        Ok(Measurement { per_second, calls: events, latencies: Histogram::default(), longest_gap: Duration::ZERO })
    }
}

/// The binary in the directory of this program.
pub(crate) fn default_program() -> anyhow::Result<PathBuf> {
    let name = if HAS_OFFLINE_STORE { "granary" } else { "granary-server" };
    let program = std::env::current_exe().context("find this program")?.with_file_name(name);
    ensure!(program.is_file(), "{} does not exist: build it, or use --granary", program.display());
    Ok(program)
}

fn client(channel: Channel) -> Client {
    FeatureStoreClient::new(channel).max_decoding_message_size(granary_proto::MESSAGE_LEN_MAX)
}
