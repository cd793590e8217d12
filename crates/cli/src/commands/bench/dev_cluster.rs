//! Runs `granary dev` in its own process and a temporary directory for one benchmark.

use std::fs::File;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::super::global::Global;

/// Slightly longer than `granary dev` itself waits for its shards.
const READY_TIMEOUT: Duration = Duration::from_secs(150);
/// The number of log lines to show if it does not start.
const LOG_LINES: usize = 20;

/// A cluster of its own for a benchmark.
#[derive(Debug)]
pub(super) struct DevCluster {
    process: Child,
    /// Standard output, which must stay open, because the process would exit on a broken pipe.
    output: Lines<BufReader<ChildStdout>>,
    directory: TempDir,
}

impl DevCluster {
    /// Starts the cluster with the configuration of this process, on free ports.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub(super) fn start(global: &Global) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new().prefix("granary-loadgen-").tempdir().context("make a directory")?;
        let log = File::create(directory.path().join("dev.log")).context("make a log file")?;
        let mut command = Command::new(std::env::current_exe().context("find this program")?);
        command.arg("dev").args(["--listen", "127.0.0.1:0"]).arg("--data-dir").arg(directory.path().join("data"));
        command.args(global.settings.set.iter().flat_map(|set| ["--set", set]));
        if let Some(config) = &global.settings.config {
            command.arg("--config").arg(config);
        }
        // It is killed at the end, so its temporary files must go with its data.
        command.env("TMPDIR", directory.path());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).kill_on_drop(true);
        let mut process = command.spawn().context("start granary dev")?;
        let output = process.stdout.take().context("read the output of granary dev")?;
        Ok(Self { process, output: BufReader::new(output).lines(), directory })
    }

    /// Waits until the cluster is ready. Returns its endpoint.
    ///
    /// # Errors
    /// When the process ends or takes too long. The error contains the end of its log.
    pub(super) async fn wait_until_ready(&mut self) -> anyhow::Result<String> {
        let endpoint = async {
            // It prints the URL of its API when every shard has a leader.
            while let Some(line) = self.output.next_line().await? {
                if let Some(endpoint) = line.split_whitespace().find(|word| word.starts_with("http://")) {
                    return anyhow::Ok(endpoint.to_owned());
                }
            }
            bail!("granary dev ended")
        };
        match tokio::time::timeout(READY_TIMEOUT, endpoint).await {
            Ok(Ok(endpoint)) => Ok(endpoint),
            Ok(Err(error)) => bail!("{error}; its log ends with:\n{}", self.log_end()),
            Err(_) => bail!("granary dev is not ready after {READY_TIMEOUT:?}; its log ends with:\n{}", self.log_end()),
        }
    }

    fn log_end(&self) -> String {
        let log = std::fs::read_to_string(self.directory.path().join("dev.log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }

    /// Kills the process, because its data is not needed, and removes the directory.
    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
        self.process.kill().await.context("stop granary dev")?;
        let directory = self.directory.path().to_owned();
        self.directory.close().with_context(|| format!("remove {}", directory.display()))
    }
}
