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
mod demo;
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
use granary_runtime::Runtime;
use granary_server::config::Config;
use granary_server::launch;
use granary_types::Error;
use tokio::runtime::Builder;

use crate::client::Client;
use crate::errors;
use crate::output::{Output, OutputFormat, terminal};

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
pub fn main() -> ExitCode {
    granary_server::allocator::use_small_pages();
    // On a usage error the process exits here with code 2, after help and version with 0.
    let matches = help::command().get_matches();
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    cli.global.settings.collect_set_flags();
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

/// Writes a line to standard error. If that fails, there is no other place for it.
fn print_error(line: &str) {
    use std::io::{IsTerminal, Write};
    let line = if std::io::stderr().is_terminal() { &terminal::escape_lines(line) } else { line };
    let _ = writeln!(std::io::stderr(), "{line}");
}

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
    let Cli { mut global, command } = cli;
    match command {
        Command::Role(role) => launch::run(role, config),
        Command::Demo(args) => demo::run(args, config, global),
        Command::Config(args) => show_config::run(&args, &config, Output::new(global.output)),
        command => {
            // Log lines must not interrupt progress bars and results.
            launch::start_logging(&config, "warn")?;
            Builder::new_multi_thread().enable_all().build()?.block_on(async {
                let (runtime, endpoint) = (Runtime::system(), global.endpoint.clone());
                global.load_credentials(&endpoint, &config, &runtime)?;
                run(command, global, config, runtime).await
            })
        }
    }
}

async fn run(command: Command, global: Global, config: Config, runtime: Runtime) -> anyhow::Result<()> {
    match command {
        Command::KubernetesZone { machine, label, file } => {
            granary_controller::write_zone(&machine, &label, &file).await
        }
        Command::Bench(args) => Box::pin(bench::run(*args, runtime, &global)).await,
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
