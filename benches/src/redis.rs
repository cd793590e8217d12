//! Measures Redis: a primary and a replica, both with an append-only file that is always synced.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use tokio::process::Command;

use crate::closed_loop::{Measurement, measure_calls};
use crate::data;
use crate::options::{Load, SystemOptions};
use crate::process::{Process, find, free_ports};
use crate::resp::{Connection, command};

/// The number of prepared requests, which are repeated because the client shares the cores with the servers.
const REQUESTS: u64 = 512;
const LOAD_BATCH: u64 = 200;

/// The operation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    /// Pipelined HGETALL of whole records.
    HashAll { pipelined: u64 },
    /// Pipelined HMGET of five fields.
    HashFew { pipelined: u64 },
    /// Pipelined GET of packed records.
    Packed { pipelined: u64 },
    /// One MGET of packed records.
    PackedMany { records: u64 },
    /// HSET of a whole record, then WAIT for the replica.
    PutHash,
    /// SET of a packed record, then WAIT for the replica.
    PutPacked,
}

/// A running primary with its replica.
#[derive(Debug)]
pub(crate) struct Redis {
    primary: Process,
    replica: Process,
    /// The port of the primary.
    pub(crate) port: u16,
    keys: u64,
}

impl Redis {
    /// The installed program, if there is one.
    pub(crate) fn program() -> Option<PathBuf> {
        find("redis-server")
    }

    /// Starts both servers and stores all records, both as hashes and packed.
    pub(crate) async fn start(options: &SystemOptions) -> anyhow::Result<Self> {
        let [port, replica_port] = free_ports()?;
        let primary = server(options, "redis", port, None).await?;
        let replica = server(options, "redis-replica", replica_port, Some(port)).await?;
        let redis = Self { primary, replica, port, keys: options.keys };
        let mut connection = Connection::open(port).await?;
        for first in (0..redis.keys).step_by(usize::try_from(LOAD_BATCH)?) {
            let mut commands = Vec::new();
            for key in first..redis.keys.min(first + LOAD_BATCH) {
                put_hash(&mut commands, key);
                put_packed(&mut commands, key);
            }
            let count = redis.keys.min(first + LOAD_BATCH) - first;
            connection.call(&commands, usize::try_from(2 * count)?).await?;
        }
        Ok(redis)
    }

    pub(crate) fn process_ids(&self) -> Vec<u32> {
        vec![self.primary.id(), self.replica.id()]
    }

    pub(crate) async fn measure(&self, op: Op, load: Load) -> anyhow::Result<Measurement> {
        let requests: Vec<_> = (0..REQUESTS).map(|number| op.request(number, self.keys)).collect();
        let requests = Arc::new(requests);
        let connections =
            futures::future::try_join_all((0..load.in_flight).map(|_| Connection::open(self.port))).await?;
        measure_calls(connections, load.duration, move |mut connection, number| {
            let requests = Arc::clone(&requests);
            async move {
                let (commands, replies) = &requests[usize::try_from(number % REQUESTS)?];
                connection.call(commands, *replies).await?;
                Ok(connection)
            }
        })
        .await
    }
}

pub(crate) async fn server(
    options: &SystemOptions,
    name: &str,
    port: u16,
    primary: Option<u16>,
) -> anyhow::Result<Process> {
    let directory = options.directory.join(name);
    std::fs::create_dir(&directory)?;
    let mut command = Command::new(Redis::program().context("redis-server is not installed")?);
    command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", "", "--appendonly", "yes"]);
    command.args(["--appendfsync", "always", "--logfile", "redis.log", "--dir"]).arg(&directory);
    if let Some(primary) = primary {
        command.args(["--replicaof", "127.0.0.1", &primary.to_string(), "--repl-diskless-sync-delay", "0"]);
    }
    let mut process = Process::start(name, &options.directory, &mut command)?;
    process
        .wait_until_ready(async || {
            let mut connection = Connection::open(port).await?;
            let mut ping = Vec::new();
            self::command(&mut ping, [b"PING".as_slice()].into_iter());
            connection.call(&ping, 1).await
        })
        .await?;
    Ok(process)
}

fn hash_key(key: u64) -> String {
    format!("h:{}", data::identifier(key))
}

fn packed_key(key: u64) -> String {
    format!("p:{}", data::identifier(key))
}

fn put_hash(out: &mut Vec<u8>, key: u64) {
    let (name, identifier) = (hash_key(key), data::identifier(key));
    let event_time = data::event_time(1_000_000_000, key);
    let values: Vec<_> = data::values(key, 0).map(|value| value.to_string()).collect();
    let mut words = vec!["HSET", &name, data::IDENTIFIER, &identifier, data::EVENT_TIME, &event_time];
    words.extend(data::NAMES.iter().zip(&values).flat_map(|(name, value)| [name.as_str(), value]));
    command(out, words.into_iter().map(str::as_bytes));
}

fn put_packed(out: &mut Vec<u8>, key: u64) {
    let (name, value) = (packed_key(key), data::packed(key, 0));
    command(out, [b"SET".as_slice(), name.as_bytes(), &value].into_iter());
}

impl Op {
    /// Returns the commands of a call and the number of replies to them.
    fn request(self, number: u64, keys: u64) -> (Vec<u8>, usize) {
        let mut out = Vec::new();
        let out = &mut out;
        let one = data::scattered_key(number, keys);
        let replies = match self {
            Self::HashAll { pipelined } => {
                let keys = data::scattered_keys(number, pipelined, keys).map(hash_key);
                keys.map(|key| command(out, [b"HGETALL".as_slice(), key.as_bytes()].into_iter())).count()
            }
            Self::HashFew { pipelined } => {
                let keys = data::scattered_keys(number, pipelined, keys).map(hash_key);
                keys.map(|key| {
                    let words: Vec<_> =
                        ["HMGET", &key].into_iter().chain(data::FIVE_FEATURES).map(str::as_bytes).collect();
                    command(out, words.into_iter());
                })
                .count()
            }
            Self::Packed { pipelined } => {
                let keys = data::scattered_keys(number, pipelined, keys).map(packed_key);
                keys.map(|key| command(out, [b"GET".as_slice(), key.as_bytes()].into_iter())).count()
            }
            Self::PackedMany { records } => {
                let keys: Vec<_> = data::scattered_keys(number, records, keys).map(packed_key).collect();
                let words: Vec<_> = std::iter::once("MGET").chain(keys.iter().map(String::as_str)).collect();
                command(out, words.into_iter().map(str::as_bytes));
                1
            }
            Self::PutHash | Self::PutPacked => {
                if self == Self::PutHash {
                    put_hash(out, one)
                } else {
                    put_packed(out, one)
                }
                // Wait for one replica, without a timeout.
                command(out, [b"WAIT".as_slice(), b"1", b"0"].into_iter());
                2
            }
        };
        (std::mem::take(out), replies)
    }
}
