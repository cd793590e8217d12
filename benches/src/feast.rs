//! Measures Feast with Redis as its store: the Python SDK in one process, and the server with one worker per core.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use granary_loadgen::Histogram;
use serde::Deserialize;
use tokio::process::Command;
use tokio::sync::Mutex;

use crate::closed_loop::Measurement;
use crate::data;
use crate::http::{self, Http, JsonRequest, RestCall};
use crate::options::{Load, SystemOptions};
use crate::process::{Process, free_ports};

/// A script that fills the store and calls the SDK.
const SCRIPT: &str = include_str!("../peers/feast_peer.py");

/// The operation to measure. It reads all features of the given number of entities.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    /// `get_online_features(…).to_dict()`, one call at a time.
    Sdk { records: u64 },
    /// `POST /get-online-features` to `feast serve`.
    Server { records: u64 },
}

/// The SDK's process and the server.
#[derive(Debug)]
pub(crate) struct Feast {
    sdk: Mutex<Process>,
    /// Its process id.
    sdk_id: u32,
    server: Process,
    address: String,
    keys: u64,
}

#[derive(Debug, Deserialize)]
struct Measured {
    seconds: f64,
    /// Includes the calls of the warm-up.
    calls: u64,
    latencies_us: Vec<u64>,
}

impl Feast {
    /// The directory where `benches/peers/install` installed Feast, if it did.
    pub(crate) fn directory() -> Option<PathBuf> {
        let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| PathBuf::from("target"), PathBuf::from);
        let programs = std::path::absolute(target.join("peers/feast/bin")).ok()?;
        programs.join("feast").is_file().then_some(programs)
    }

    /// Fills the Redis server at `redis_port` and starts the Feast server.
    pub(crate) async fn start(options: &SystemOptions, redis_port: u16) -> anyhow::Result<Self> {
        let programs = Self::directory().context("feast is not installed")?;
        let (script, records) = (options.directory.join("feast_peer.py"), options.directory.join("records.csv"));
        std::fs::write(&script, SCRIPT)?;
        std::fs::write(&records, csv(options.keys)?)?;
        let mut command = Command::new(programs.join("python"));
        command.arg(script).arg("feast").arg(redis_port.to_string()).arg(records);
        let mut sdk = Process::start("feast-sdk", &options.directory, &mut command)?;
        sdk.wait_for_line(|line| (line == "ready").then_some(())).await?;

        let [port] = free_ports()?;
        let workers = std::thread::available_parallelism()?.to_string();
        let mut command = Command::new(programs.join("feast"));
        command.args(["--chdir", "feast", "serve", "--host", "127.0.0.1", "--port", &port.to_string()]);
        // No request log, and no restart of a worker during a measurement.
        command.args(["--workers", &workers, "--no-access-log", "--max-requests", "1000000000"]);
        command.args(["--keep-alive-timeout", "3600", "--registry_ttl_sec", "3600"]);
        let mut server = Process::start("feast-server", &options.directory, &mut command)?;
        let address = format!("127.0.0.1:{port}");
        let request = JsonRequest::get_online_features(0..1);
        server.wait_until_ready(async || Http::connect(&address).await?.call(&request).await.map(drop)).await?;
        Ok(Self { sdk_id: sdk.id(), sdk: Mutex::new(sdk), server, address, keys: options.keys })
    }

    /// The process ids, without those of Redis.
    pub(crate) fn process_ids(&self) -> Vec<u32> {
        vec![self.sdk_id, self.server.id()]
    }

    pub(crate) async fn measure(&self, op: Op, load: Load) -> anyhow::Result<Measurement> {
        match op {
            Op::Server { records } => http::measure(&self.address, RestCall::Feast, records, self.keys, load).await,
            Op::Sdk { records } => {
                let mut sdk = self.sdk.lock().await;
                sdk.write_line(&format!("{records} {}", load.duration.as_secs_f64())).await?;
                let measured: Measured = sdk.wait_for_line(|line| serde_json::from_str(line).ok()).await?;
                let mut latencies = Histogram::default();
                measured.latencies_us.iter().for_each(|micros| latencies.record(Duration::from_micros(*micros)));
                let per_second = latencies.len() as f64 / measured.seconds;
                Ok(Measurement { per_second, calls: measured.calls, latencies, longest_gap: Duration::ZERO })
            }
        }
    }
}

/// All records as CSV.
fn csv(keys: u64) -> anyhow::Result<String> {
    let mut text = format!("{},{},{}\n", data::IDENTIFIER, data::EVENT_TIME, data::NAMES.join(","));
    for key in 0..keys {
        write!(text, "{},1000000000", data::identifier(key))?;
        for value in data::values(key, 0) {
            write!(text, ",{value}")?;
        }
        text.push('\n');
    }
    Ok(text)
}
