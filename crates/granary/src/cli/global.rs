//! The flags of all commands.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use granary_types::{Error, ErrorKind};

use crate::client::Options;
use crate::config::Config;
use crate::config::units::parse_duration;
use crate::errors;
use crate::output::OutputFormat;

const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:7460";

/// Flags of all commands.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// TOML file with the configuration of the roles (see `granary config --reference`)
    #[arg(long, global = true, env = "GRANARY_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Set a configuration key, such as `--set log.format=json`; can be repeated
    #[arg(long = "set", global = true, value_name = "SECTION.KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// URL of a router, for the client commands
    #[arg(long, global = true, env = "GRANARY_ENDPOINT", default_value = DEFAULT_ENDPOINT, value_name = "URL")]
    pub(crate) endpoint: String,
    /// URL of a query service, for SQL, jobs and waiting for views; by default the endpoint. The variable is ignored after
    /// `--endpoint`
    #[arg(long, global = true, env = "GRANARY_QUERY_ENDPOINT", value_name = "URL")]
    pub(crate) query_endpoint: Option<String>,
    /// Format of results and errors
    #[arg(long, global = true, value_enum, default_value_t, value_name = "FORMAT")]
    pub(crate) output: OutputFormat,
    /// Timeout of the client commands; `training-set` may take 30 minutes in any case, and jobs have no limit
    #[arg(long, global = true, value_parser = parse_duration, default_value = "30s", value_name = "TIME")]
    pub(crate) timeout: Duration,
    /// Delete or restore without the question that is asked on a terminal
    #[arg(long, short, global = true)]
    pub(crate) yes: bool,
    /// Let a server listen on other addresses than loopback without authentication
    #[arg(long, global = true)]
    pub(crate) insecure: bool,
    /// How the endpoint is called.
    #[arg(skip)]
    pub(crate) client: Options,
    /// How nodes are called.
    #[arg(skip)]
    pub(crate) nodes: Options,
}

impl Global {
    /// Runs `work` for at most the time of `--timeout`.
    pub(super) async fn within_timeout<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let result = tokio::time::timeout(self.timeout, work).await;
        result.unwrap_or_else(|_| Err(errors::timed_out(&self.endpoint).into()))
    }

    /// As [`Self::within_timeout`], for the calls of a query service.
    pub(super) async fn query_within_timeout<T>(
        &self,
        query: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let endpoint = self.query_endpoint.as_ref().filter(|it| !it.is_empty()).unwrap_or(&self.endpoint);
        let message = format!("the query on {endpoint} did not end in time: set a longer --timeout");
        let result = tokio::time::timeout(self.timeout, query).await;
        result.unwrap_or_else(|_| Err(Error::new(ErrorKind::Unknown, message).into()))
    }
}

/// The addresses at which a command finds the nodes: those of its flag, the configured ones, or the endpoint.
pub(super) fn seeds<'a>(flag: &'a [String], config: &'a Config, global: &'a Global) -> &'a [String] {
    // The default seeds must not win over an endpoint that was given: they may belong to another cluster.
    let has_only_a_file = global.config.is_some() && global.endpoint == DEFAULT_ENDPOINT;
    let is_configured = has_only_a_file || config.cluster.seeds != Config::default().cluster.seeds;
    match flag {
        [] if is_configured => &config.cluster.seeds,
        [] => std::slice::from_ref(&global.endpoint),
        seeds => seeds,
    }
}
