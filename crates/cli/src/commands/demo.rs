//! `granary demo`.

use std::path::PathBuf;

use clap::Args;
use granary_runtime::Runtime;
use granary_server::args::SizeArgs;
use granary_server::config::Config;
use granary_server::{launch, roles};

use super::global::Global;
use crate::client::Options;
use crate::demo;
use crate::output::Output;

/// Hides the warnings of processes that do not find each other while the demo's cluster starts, and the audit log. The
/// demo checks its own results.
const LOG_FILTER: &str = "error,openraft=error,audit=off";

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  granary demo --nodes 5 --shards 8")]
pub(crate) struct DemoArgs {
    #[command(flatten)]
    pub(crate) size: SizeArgs,
    /// Directory with flights.parquet and weather.parquet [default: tests/data/nycflights of the repository]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Use a running cluster, such as http://127.0.0.1:7460, instead of starting one
    #[arg(long, value_name = "URL", conflicts_with_all = ["nodes", "shards", "data_dir"])]
    pub(crate) against: Option<String>,
    /// Data directory of the cluster [default: a temporary directory, which is removed at the end]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

pub(super) fn run(args: DemoArgs, config: Config, mut global: Global) -> anyhow::Result<()> {
    launch::start_logging(&config, LOG_FILTER)?;
    launch::with_server_runtime(async |runtime| {
        let endpoint = args.against.clone().unwrap_or_else(|| global.endpoint.clone());
        global.load_credentials(&endpoint, &config, &runtime)?;
        Box::pin(run_on(runtime, args, config, &global)).await
    })
}

async fn run_on(runtime: Runtime, args: DemoArgs, config: Config, global: &Global) -> anyhow::Result<()> {
    let data = demo::find_data(args.data.as_deref())?;
    let summary = match args.against {
        Some(endpoint) => demo::run(&endpoint, &global.client, &data, runtime).await?,
        None => {
            let cluster = roles::dev::start_for_demo(config, args.size.nodes, args.data_dir, runtime.clone()).await?;
            let summary = demo::run(&cluster.endpoint(), &Options::default(), &data, runtime).await;
            cluster.stop().await;
            summary?
        }
    };
    Output::new(global.output).write_result(|| summary.to_string(), || summary.to_json())?;
    summary.verdict()
}
