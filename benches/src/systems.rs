//! All systems that are measured. They are started for a run and stopped with it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

use crate::closed_loop::Measurement;
use crate::echo::{self, Echo};
use crate::etcd::Etcd;
use crate::feast::Feast;
use crate::granary::{Cluster, Granary};
use crate::options::{Load, SystemOptions};
use crate::redis::Redis;
use crate::report::Sample;
use crate::rows::{Op, Row};
use crate::{granary, usage};

/// The servers are idle when, for [`IDLE_PERIOD`], they use less than this share of a core per Granary cluster. Leaders
/// always use some for heartbeats.
const IDLE_CPU_SHARE: f64 = 0.1;
const IDLE_PERIOD: Duration = Duration::from_millis(250);
/// The timeout for becoming idle, twice the longest pause between the compactor's flushes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Another system, or why it was not started.
type Peer<T> = Result<T, &'static str>;

/// The running servers. Only those that a row needs are started.
#[derive(Debug)]
pub(crate) struct Systems {
    options: SystemOptions,
    /// The clusters that rows need. The main one is also needed for the echo server, to find out how large responses
    /// are.
    clusters: Vec<(Cluster, Granary)>,
    echo: Option<Echo>,
    redis: Peer<Redis>,
    etcd: Peer<Etcd>,
    feast: Peer<Feast>,
}

/// Why the rows of another system are skipped.
const NOT_INSTALLED: &str = "not installed, see benches/peers/install";
const NOT_NEEDED: &str = "left out";

impl Systems {
    /// Starts the systems that `rows` need and prints progress, because it takes a while.
    ///
    /// # Errors
    /// When an installed system does not start.
    pub(crate) async fn start(options: SystemOptions, program: &Path, rows: &[&'static Row]) -> anyhow::Result<Self> {
        let needs = |needs: fn(Op) -> bool| rows.iter().any(|row| needs(row.op));
        let feast = match needs(|op| matches!(op, Op::Feast(_))) {
            true => Feast::directory().map(drop).ok_or(NOT_INSTALLED),
            false => Err(NOT_NEEDED),
        };
        let redis = match feast.is_ok() || needs(|op| matches!(op, Op::Redis(_))) {
            true => Redis::program().map(drop).ok_or(NOT_INSTALLED),
            false => Err(NOT_NEEDED),
        };
        let etcd = match needs(|op| matches!(op, Op::Etcd(_))) {
            true => Etcd::program().map(drop).ok_or(NOT_INSTALLED),
            false => Err(NOT_NEEDED),
        };
        for (name, peer) in [("Redis", redis), ("etcd", etcd), ("Feast", feast)] {
            if let Err(NOT_INSTALLED) = peer {
                eprintln!("{name} is {NOT_INSTALLED}: its rows are skipped");
            }
        }
        let started = |name: &str, since: Instant| eprintln!("started {name} in {:.1?}", since.elapsed());
        let since = Instant::now();
        let mut clusters = Vec::new();
        for row in rows {
            let cluster = match row.op {
                Op::Granary(cluster, _) => cluster,
                Op::Echo(_) => Cluster::Main,
                _ => continue,
            };
            if clusters.iter().all(|(running, _)| *running != cluster) {
                clusters.push((cluster, Granary::start(&options, program, cluster).await?));
            }
        }
        started("Granary", since);
        let echo = match needs(|op| matches!(op, Op::Echo(_))) {
            true => Some(Echo::start(&options).await?),
            false => None,
        };
        let since = Instant::now();
        if redis.is_ok() || etcd.is_ok() {
            eprintln!("loading {} records into each of the other systems", options.keys);
        }
        let redis = match redis {
            Ok(()) => Ok(Redis::start(&options).await?),
            Err(missing) => Err(missing),
        };
        let etcd = match etcd {
            Ok(()) => Ok(Etcd::start(&options).await?),
            Err(missing) => Err(missing),
        };
        let feast = match (feast, &redis) {
            (Ok(()), Ok(redis)) => Ok(Feast::start(&options, redis.port).await?),
            (Ok(()), Err(_)) => Err("needs Redis"),
            (Err(missing), _) => Err(missing),
        };
        if redis.is_ok() || etcd.is_ok() {
            started("the other systems", since);
        }
        Ok(Self { options, clusters, echo, redis, etcd, feast })
    }

    fn cluster(&self, cluster: Cluster) -> anyhow::Result<&Granary> {
        let running = self.clusters.iter().find(|(of, _)| *of == cluster);
        running.map(|(_, granary)| granary).with_context(|| format!("the cluster {cluster:?} was not started"))
    }

    /// The processes that serve a row with this operation.
    fn process_ids(&self, op: Op) -> Vec<u32> {
        let redis = || self.redis.iter().flat_map(Redis::process_ids);
        match op {
            Op::Disk(_) => Vec::new(),
            Op::Echo(_) => self.echo.iter().flat_map(Echo::process_ids).collect(),
            Op::Granary(cluster, _) => self.cluster(cluster).map(Granary::process_ids).unwrap_or_default(),
            Op::Redis(_) => redis().collect(),
            Op::Etcd(_) => self.etcd.iter().flat_map(Etcd::process_ids).collect(),
            Op::Feast(_) => self.feast.iter().flat_map(Feast::process_ids).chain(redis()).collect(),
        }
    }

    fn all_process_ids(&self) -> Vec<u32> {
        let redis = self.redis.iter().flat_map(Redis::process_ids);
        let etcd = self.etcd.iter().flat_map(Etcd::process_ids);
        let feast = self.feast.iter().flat_map(Feast::process_ids);
        let clusters = self.clusters.iter().flat_map(|(_, granary)| granary.process_ids());
        let echo = self.echo.iter().flat_map(Echo::process_ids);
        clusters.chain(echo).chain(redis).chain(etcd).chain(feast).collect()
    }

    /// Waits until the servers have finished all work caused by earlier rows. After [`IDLE_TIMEOUT`] it prints a
    /// warning and returns.
    pub(crate) async fn wait_until_idle(&self) -> anyhow::Result<()> {
        for (_, granary) in &self.clusters {
            granary.wait_until_offline().await?;
        }
        let (start, process_ids) = (Instant::now(), self.all_process_ids());
        let idle = IDLE_PERIOD.mul_f64(IDLE_CPU_SHARE * self.clusters.len().max(1) as f64);
        while start.elapsed() < IDLE_TIMEOUT {
            let before = usage::cpu_of(&process_ids);
            tokio::time::sleep(IDLE_PERIOD).await;
            if usage::cpu_of(&process_ids).saturating_sub(before) < idle {
                return Ok(());
            }
        }
        eprintln!("the servers are still busy after {IDLE_TIMEOUT:?}");
        Ok(())
    }

    /// Measures `row` once.
    ///
    /// # Errors
    /// When the row cannot be measured or a call fails.
    pub(crate) async fn measure(&self, row: &Row, duration: Duration) -> anyhow::Result<Sample> {
        self.wait_until_idle().await?;
        if let Op::Granary(cluster, granary::Op::IntoParquet) = row.op {
            self.cluster(cluster)?.fill_change_log(duration).await?;
        }
        let servers = self.process_ids(row.op);
        let times = || (Instant::now(), usage::machine_cpu(), usage::cpu_of(&servers), usage::own_cpu());
        let before = times();
        let measurement = self.run(row.op, Load { in_flight: row.in_flight, duration }).await?;
        let after = times();
        let (wall, machine) = (after.0 - before.0, after.1.saturating_sub(before.1));
        let (server, client) = (after.2.saturating_sub(before.2), after.3.saturating_sub(before.3));
        let cores = std::thread::available_parallelism()?.get() as f64;
        let records = (measurement.calls * row.records).max(1) as f64;
        Ok(Sample {
            per_second: measurement.per_second * row.records as f64,
            p50: measurement.latencies.quantile(0.5).unwrap_or_default(),
            p99: measurement.latencies.quantile(0.99).unwrap_or_default(),
            longest_gap: measurement.longest_gap,
            client_cpu: client.div_f64(records),
            server_cpu: server.div_f64(records),
            server_memory: usage::memory_of(&servers),
            others_share: machine.saturating_sub(server + client).as_secs_f64() / (wall.as_secs_f64() * cores),
        })
    }

    async fn run(&self, op: Op, load: Load) -> anyhow::Result<Measurement> {
        let peer = |missing: &&'static str| anyhow::anyhow!(*missing);
        match op {
            Op::Disk(op) => op.measure(&self.options.directory, load).await,
            Op::Echo(op) => {
                let sizes = match op {
                    echo::Op::Like(op) | echo::Op::Relayed(op) => {
                        self.cluster(Cluster::Main)?.sizes(op).await.context("find out how large a response is")?
                    }
                    echo::Op::Json { .. } => Default::default(),
                };
                let echo = self.echo.as_ref().context("the echo was not started")?;
                echo.measure(op, sizes, self.options.keys, load).await
            }
            Op::Granary(cluster, op) => self.cluster(cluster)?.measure(op, load).await,
            Op::Redis(op) => self.redis.as_ref().map_err(peer)?.measure(op, load).await,
            Op::Etcd(op) => self.etcd.as_ref().map_err(peer)?.measure(op, load).await,
            Op::Feast(op) => self.feast.as_ref().map_err(peer)?.measure(op, load).await,
        }
    }
}
