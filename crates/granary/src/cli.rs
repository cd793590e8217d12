//! The command line: parses the arguments, loads the configuration and runs the command.

mod access;
mod args;
mod assignment;
mod backup;
mod batch_get;
mod bench;
mod cluster;
mod confirm;
mod consistency;
mod credentials;
mod definitions;
mod delete;
mod feature;
mod feature_group;
mod feature_service;
mod feature_view;
mod files;
mod get;
mod get_features;
mod global;
mod help;
mod hex;
mod import;
mod ingest;
mod job;
mod job_wait;
mod lineage;
mod load;
mod offline;
mod purge;
mod put;
mod quality;
mod question;
mod quota;
mod record;
mod restore;
mod revert;
mod role_args;
mod rows;
mod scan;
mod search;
mod selection;
mod settings;
mod show_config;
mod source;
mod sql;
mod statement;
mod status;
mod tail;
mod training_set;
mod ttl;
mod usage;

use std::process::ExitCode;
use std::time::Duration;

use args::{Cli, Command};
use clap::FromArgMatches;
use feature_group::FeatureGroupCommand;
use global::Global;
use granary_backup::time_text;
use granary_runtime::{Background, Runtime};
use granary_types::Error;
use tokio::runtime::Builder;

use crate::client::{Client, Options};
use crate::config::Config;
use crate::output::{Output, OutputFormat, terminal};
use crate::{demo, errors, roles, telemetry};

/// What the client commands use.
struct Context {
    client: Client,
    output: Output,
}

/// The least timeout of commands whose duration grows with the data. It is the limit of the server.
const LONG_CALL_TIMEOUT: Duration = Duration::from_mins(30);
/// The least timeout of a load, whose call lasts until all rows are sent. The server sets no limit.
const UPLOAD_TIMEOUT: Duration = Duration::from_hours(7 * 24);

impl Context {
    fn new(global: &Global) -> anyhow::Result<Self> {
        Self::with_timeout(global, global.timeout)
    }

    fn for_long_calls(global: &Global) -> anyhow::Result<Self> {
        Self::with_timeout(global, LONG_CALL_TIMEOUT)
    }

    fn with_timeout(global: &Global, least: Duration) -> anyhow::Result<Self> {
        let options = global.client.with_timeout(global.timeout.max(least));
        let mut client = Client::new(&global.endpoint, &options)?;
        if let Some(endpoint) = global.query_endpoint.as_ref().filter(|it| !it.is_empty()) {
            client = client.with_query_service(Client::new(endpoint, &options)?);
        }
        Ok(Self { client, output: Output::new(global.output) })
    }
}

/// Runs the command of this process.
pub(crate) fn main() -> ExitCode {
    // On a usage error the process exits here with code 2, after help and version with 0.
    let matches = help::command().get_matches();
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    cli.global.set = all_settings(std::env::args_os().filter_map(|it| it.into_string().ok()));
    let is_flag = |name| matches.value_source(name) == Some(clap::parser::ValueSource::CommandLine);
    if is_flag("endpoint") && !is_flag("query_endpoint") {
        // The variable may belong to another cluster.
        cli.global.query_endpoint = None;
    }
    let json = cli.global.output == OutputFormat::Json;
    match start(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if !error.is::<errors::Finding>() {
                print_error(&errors::render(&error, json));
            }
            errors::exit(&error)
        }
    }
}

/// The values of all `--set` flags. Of a global flag, clap keeps only the values that follow the last subcommand that has any.
fn all_settings(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let (mut arguments, mut settings) = (arguments.take_while(|it| it != "--"), Vec::new());
    while let Some(argument) = arguments.next() {
        let value =
            if argument == "--set" { arguments.next() } else { argument.strip_prefix("--set=").map(str::to_owned) };
        settings.extend(value);
    }
    settings
}

/// Writes a line to standard error. If that fails, there is no other place for it.
fn print_error(line: &str) {
    use std::io::{IsTerminal, Write};
    let line = if std::io::stderr().is_terminal() { &terminal::escape_lines(line) } else { line };
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Hides the warnings of processes that do not find each other while the demo's cluster starts, and the audit log. The
/// demo checks its own results.
const DEMO_FILTER: &str = "error,openraft=error,audit=off,granary::cli::settings=warn";
/// Hides the warnings of openraft, which are only about nodes that have not started yet.
const DEV_FILTER: &str = "info,openraft=error";

fn start(cli: Cli) -> anyhow::Result<()> {
    if cli.global.output == OutputFormat::Csv && !cli.command.prints_rows() {
        let message =
            "--output csv is for commands that print one table: records, lists, and sql and training-set without --to";
        return Err(Error::invalid(message).into());
    }
    if let Command::Completions { shell } = cli.command {
        return Output::new(cli.global.output).line(&help::completions(shell));
    }
    let config = settings::load(&cli.global, &cli.command)?;
    // No timeout has begun yet, so the user may think for any time.
    confirm::ask(&cli)?;
    // By default, log lines do not interrupt progress bars and results.
    let is_default = config.log.filter == Config::default().log.filter;
    let filter = match &cli.command {
        Command::Demo(_) if is_default => DEMO_FILTER,
        Command::Dev(_) if is_default => DEV_FILTER,
        command if is_default && !serves(command) => "warn",
        _ => config.log.filter.as_str(),
    };
    telemetry::init(filter, config.log.format)?;
    let tokio_runtime = Builder::new_multi_thread().enable_all().build()?;
    if !(serves(&cli.command) || matches!(cli.command, Command::Demo(_))) {
        return tokio_runtime.block_on(run(cli, config, Runtime::system()));
    }
    allow_many_files();
    let background = Background::start()?;
    tokio_runtime.block_on(async {
        let runtime = Runtime::system().with_background(&background);
        run(cli, config, runtime).await
    })
}

/// Raises the limit of open files. A node keeps each file of its Raft log open, and each
/// connection needs one, too. The initial limit is often 1,024, although the system allows many more.
fn allow_many_files() {
    const ENOUGH: u64 = 16_384;
    match rlimit::increase_nofile_limit(u64::MAX) {
        Ok(ENOUGH..) => {}
        Ok(most) => tracing::warn!(most, enough = ENOUGH, "the system allows few open files"),
        Err(error) => tracing::warn!(%error, "cannot raise the limit of open files"),
    }
}

/// Whether the command runs until it is asked to stop.
fn serves(command: &Command) -> bool {
    matches!(
        command,
        Command::Dev(_)
            | Command::Node(_)
            | Command::Router(_)
            | Command::Compactor(_)
            | Command::Query(_)
            | Command::Consumer(_)
            | Command::Controller { .. }
    )
}

async fn run(cli: Cli, config: Config, runtime: Runtime) -> anyhow::Result<()> {
    let Cli { mut global, command } = cli;
    if !serves(&command) && !matches!(command, Command::Config(_)) {
        let against = if let Command::Demo(args) = &command { args.against.as_ref() } else { None };
        let loaded = credentials::load(against.unwrap_or(&global.endpoint), &config, &runtime)?;
        [global.client, global.nodes] = loaded.map(|credentials| Options { credentials, timeout: global.timeout });
    }
    match command {
        Command::Demo(args) => Box::pin(run_demo(args, config, runtime, &global)).await,
        Command::Dev(args) => {
            let options = roles::dev::Options { nodes: args.size.nodes, flush_on_wait: args.flush_on_wait };
            Box::pin(roles::dev::serve_until_stopped(config, options, runtime)).await
        }
        Command::Node(_) => Box::pin(roles::node(config, runtime)).await,
        Command::Router(_) => Box::pin(roles::router(config, runtime)).await,
        Command::Compactor(_) => Box::pin(roles::compactor(config, runtime)).await,
        Command::Query(_) => Box::pin(roles::query(config, runtime)).await,
        Command::Consumer(_) => Box::pin(roles::consumer(config, runtime)).await,
        Command::Controller { stateful_set } => Box::pin(roles::controller(config, stateful_set, runtime)).await,
        Command::KubernetesZone { machine, label, file } => {
            granary_controller::write_zone(&machine, &label, &file).await
        }
        Command::Bench(args) => Box::pin(bench::run(*args, runtime, &global)).await,
        Command::Config(args) => show_config::run(&args, &config, Output::new(global.output)),
        Command::Offline(command) => Box::pin(offline::run(command, &config, &runtime, &global)).await,
        Command::Backup(args) => Box::pin(backup::run(args, &config, &runtime, &global)).await,
        Command::Restore(args) => Box::pin(restore::run(args, &config, &runtime, &global)).await,
        Command::Status(args) => status::run(&args, &config, &global).await,
        Command::Cluster(args) => Box::pin(cluster::run(args, &config, &runtime, &global)).await,
        Command::Ingest(args) => Box::pin(ingest::run(args, &config, &global)).await,
        Command::Load(args) => {
            Box::pin(load::run(&Context::with_timeout(&global, UPLOAD_TIMEOUT)?, args, &config, &runtime)).await
        }
        Command::Import(command) => import::run(command, Output::new(global.output)),
        Command::Init(args) => definitions::init(Output::new(global.output), &args),
        Command::Apply(args) => {
            Box::pin(definitions::apply(&Context::with_timeout(&global, UPLOAD_TIMEOUT)?, args, &global)).await
        }
        Command::Backfill(args) => {
            feature_view::runs::backfill(&Context::for_long_calls(&global)?, args, &runtime).await
        }
        Command::Define(args) => feature_view::define(&Context::with_timeout(&global, UPLOAD_TIMEOUT)?, args).await,
        Command::FeatureView(command) => {
            Box::pin(feature_view::run(&Context::with_timeout(&global, UPLOAD_TIMEOUT)?, command, &runtime)).await
        }
        Command::Source(command) => Box::pin(source::run(&Context::new(&global)?, command, &runtime)).await,
        Command::Job(command) => job::run(&Context::for_long_calls(&global)?, command).await,
        Command::Purge(args) => purge::run(&Context::for_long_calls(&global)?, args).await,
        Command::FeatureGroup(FeatureGroupCommand::Check(args)) => {
            quality::check(&Context::for_long_calls(&global)?, args, &runtime, global.timeout).await
        }
        Command::FeatureGroup(FeatureGroupCommand::Revert(args)) => {
            revert::run(&Context::for_long_calls(&global)?, args, &runtime).await
        }
        Command::TrainingSet(args) => {
            Box::pin(training_set::run(&Context::for_long_calls(&global)?, *args, &config, global.timeout)).await
        }
        Command::Sql(args) => Box::pin(sql::run(args, &config, &global)).await,
        Command::Tail(args) => {
            Box::pin(tail::run(&Context::with_timeout(&global, UPLOAD_TIMEOUT)?, args, &runtime, global.timeout)).await
        }
        Command::ListRecords(args) => scan::list_records(&Context::new(&global)?, args).await,
        Command::Scan(args) => scan::run(&Context::new(&global)?, args, &global).await,
        Command::FeatureService(command @ feature_service::FeatureServiceCommand::Skew(_)) => {
            Box::pin(feature_service::run(&Context::for_long_calls(&global)?, command, &runtime)).await
        }
        command => global.within_timeout(Box::pin(client_command(&Context::new(&global)?, command, &runtime))).await,
    }
}

async fn client_command(context: &Context, command: Command, runtime: &Runtime) -> anyhow::Result<()> {
    match command {
        Command::Access(command) => access::run(context, command, runtime).await,
        Command::Quota(command) => quota::run(context, command).await,
        Command::FeatureGroup(command) => feature_group::run(context, command).await,
        Command::FeatureService(command) => feature_service::run(context, command, runtime).await,
        Command::Plan(args) => definitions::plan(context, args).await,
        Command::Export(args) => definitions::export(context, args).await,
        Command::Put(args) => put::run(context, args).await,
        Command::Get(args) => get::run(context, args).await,
        Command::BatchGet(args) => batch_get::run(context, args).await,
        Command::GetFeatures(args) => get_features::run(context, args).await,
        Command::Delete(args) => delete::run(context, args).await,
        Command::Update(args) => put::update(context, args).await,
        Command::Lineage(args) => lineage::run(context, args).await,
        Command::Search(args) => search::run(context, args).await,
        _ => unreachable!("the other commands ran above"),
    }
}

async fn run_demo(args: role_args::DemoArgs, config: Config, runtime: Runtime, global: &Global) -> anyhow::Result<()> {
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
