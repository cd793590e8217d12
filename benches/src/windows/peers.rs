//! Redis and PostgreSQL compute the windows from raw events in each read. Each is one server without replicas.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use tempfile::TempDir;
use tokio::process::Command;

use super::events::{READ_BATCH, READERS, WINDOWS, history, now};
use crate::closed_loop::measure_calls;
use crate::data::scattered_keys;
use crate::options::SystemOptions;
use crate::process::{Process, free_ports};
use crate::resp::{Connection, command};

/// A member has the packed time and amount, and the result is packed too, so that Lua converts no number to or from
/// text. The arguments are the cut-off and the tails of the windows. One pass serves all windows.
const FUNCTION: &str = "#!lua name=windows
redis.register_function('windows', function(keys, args)
  local tails, rows, pack, unpack = {}, {}, struct.pack, struct.unpack
  for w = 1, 5 do tails[w] = tonumber(args[w + 1]) end
  for k, key in ipairs(keys) do
    local events, n, sum, r = redis.call('ZREVRANGEBYSCORE', key, args[1], args[6]), 0, 0, {}
    for w = 1, 5 do
      while events[n + 1] do
        local time, amount = unpack('<dd', events[n + 1])
        if time < tails[w] then break end
        n, sum = n + 1, sum + amount
      end
      r[2 * w - 1], r[2 * w] = n, sum
    end
    if n < 25 then error('events are missing') end
    rows[k] = pack('<dddddddddd', r[1], r[2], r[3], r[4], r[5], r[6], r[7], r[8], r[9], r[10])
  end
  return rows
end)";

/// Redis with a sorted set for each entity.
#[derive(Debug)]
pub(super) struct SortedSets {
    _process: Process,
    port: u16,
    entities: u64,
}

impl SortedSets {
    pub(super) async fn start(options: &SystemOptions) -> anyhow::Result<Self> {
        let [port] = free_ports()?;
        let process = crate::redis::server(options, "redis", port, None).await?;
        let (events, mut commands) = (history(options.keys), Vec::new());
        command(&mut commands, ["FUNCTION", "LOAD", FUNCTION].map(str::as_bytes).into_iter());
        for event in &events {
            // Redis stores and compares a whole score faster than a fraction.
            let (key, score) = (event.entity.to_string(), event.time.floor().to_string());
            let member = [event.time.to_le_bytes(), event.amount.to_le_bytes(), event.id.to_le_bytes()].concat();
            command(&mut commands, [b"ZADD", key.as_bytes(), score.as_bytes(), &member].into_iter());
        }
        Connection::open(port).await?.call(&commands, events.len() + 1).await?;
        Ok(Self { _process: process, port, entities: options.keys })
    }

    /// Returns the reads per second.
    pub(super) async fn read(&self, duration: Duration) -> anyhow::Result<f64> {
        let (connections, entities) =
            (try_join_all((0..READERS).map(|_| Connection::open(self.port))).await?, self.entities);
        let measured = measure_calls(connections, duration, move |mut connection, number| async move {
            let mut words = vec!["FCALL".to_owned(), "windows".to_owned(), READ_BATCH.to_string()];
            words.extend(scattered_keys(number, READ_BATCH, entities).map(|key| key.to_string()));
            words.extend([0].into_iter().chain(WINDOWS).map(|length| (now().floor() - length as f64).to_string()));
            let mut request = Vec::new();
            command(&mut request, words.iter().map(String::as_bytes));
            connection.call(&request, 1).await?;
            Ok(connection)
        });
        Ok(measured.await?.per_second)
    }
}

/// PostgreSQL does not run as root, so root starts it as the user `nobody`.
const NOBODY: u32 = 65_534;

/// PostgreSQL with a vacuumed table, which is read by index-only scans. The client is `pgbench`.
#[derive(Debug)]
pub(super) struct Postgres {
    process: Option<Process>,
    programs: PathBuf,
    /// In the system's temporary directory, which any user can reach.
    directory: TempDir,
    is_root: bool,
    port: u16,
    entities: u64,
}

impl Postgres {
    pub(super) async fn start(options: &SystemOptions) -> anyhow::Result<Self> {
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let programs =
            versions.map(|it| it.path().join("bin")).max().context("no PostgreSQL: run benches/peers/install")?;
        let (directory, [port]) = (tempfile::tempdir()?, free_ports()?);
        let is_root = directory.path().metadata()?.uid() == 0;
        chown(&directory, is_root.then_some(NOBODY), None)?;
        let mut postgres = Self { process: None, programs, directory, is_root, port, entities: options.keys };
        postgres.run("initdb", &["-D", "data", "-U", "postgres", "-A", "trust"]).await?;
        let mut server =
            postgres.command("postgres", &["-D", "data", "-k", "", "-c", "shared_buffers=1GB", "-c", "jit=off"]);
        let mut process = Process::start("postgres", postgres.directory.path(), &mut server)?;
        process.stop_gracefully();
        process.wait_until_ready(async || postgres.run("pg_isready", &[]).await.map(drop)).await?;
        postgres.process = Some(process);
        let rows: Vec<_> =
            history(options.keys).iter().map(|it| format!("{},{},{}", it.entity, it.time, it.amount)).collect();
        std::fs::write(postgres.directory.path().join("events.csv"), rows.join("\n"))?;
        for sql in [
            "CREATE TABLE events (entity bigint, at float8, amount float8)",
            "\\copy events FROM 'events.csv' CSV",
            "CREATE INDEX ON events (entity, at) INCLUDE (amount)",
            "VACUUM ANALYZE events",
        ] {
            postgres.run("psql", &["-c", sql]).await?;
        }
        Ok(postgres)
    }

    /// Returns the reads per second.
    pub(super) async fn read(&self, duration: Duration) -> anyhow::Result<f64> {
        let filters = WINDOWS.map(|length| format!("FILTER (WHERE at >= {})", now() - length as f64));
        let features = filters.map(|filter| format!("count(*) {filter}, sum(amount) {filter}")).join(", ");
        let (entities, now, tail) = (self.entities, now(), now() - WINDOWS[4] as f64);
        let script = format!(
            "\\set first random(0, {entities})
             SELECT w.* FROM generate_series(1, {READ_BATCH}) i, LATERAL (SELECT {features} FROM events
             WHERE entity = (:first + i * 7919) % {entities} AND at >= {tail} AND at < {now}) w"
        );
        std::fs::write(self.directory.path().join("read.sql"), script)?;
        let (clients, seconds) = (READERS.to_string(), duration.as_secs().to_string());
        let report =
            self.run("pgbench", &["-n", "-M", "prepared", "-f", "read.sql", "-c", &clients, "-T", &seconds]).await?;
        let rate = report.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
        rate.with_context(|| format!("pgbench reports no rate: {report}"))
    }

    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.args(arguments).current_dir(&self.directory).env("PGPORT", self.port.to_string());
        command.envs([("PGHOST", "127.0.0.1"), ("PGUSER", "postgres")]).kill_on_drop(true);
        if self.is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    async fn run(&self, program: &str, arguments: &[&str]) -> anyhow::Result<String> {
        let output = self.command(program, arguments).output().await?;
        ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }
}
