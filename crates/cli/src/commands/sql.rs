//! `granary sql`: runs one statement, the statements of a pipe, or a shell.

mod completion;
mod editor;
mod script;
mod shell;

use std::io::{IsTerminal, stdin};
use std::time::Duration;

use clap::Args;
use granary_proto::v1::{SqlRequest, WaitForOfflineRequest};
use granary_server::config::Config;
use granary_types::{Error, ErrorKind};

use super::global::Global;
use super::rows::{self, Origin, ResultArgs};
use super::{Context, statement};
use crate::client::QueryClient;

/// Part of the timeout that is reserved for the network.
const ANSWER_MARGIN: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(after_help = "\
Each feature group is a table with its features and with system columns: write_time, api_invocation_time, is_deleted,
and the origin of the row (granary_…). Every accepted version is a row. --timeout applies to each statement.

The shell keeps its history in ~/.granary_history, or in GRANARY_HISTORY_FILE; an empty value turns the file off.

Examples:
  granary sql
  granary sql 'SELECT origin, avg(dep_delay) FROM flights GROUP BY origin'
  granary sql 'SELECT * FROM flights' --to flights.parquet --timeout 10m
  granary sql --output csv <report.sql")]
pub(crate) struct SqlArgs {
    /// A SELECT, or @FILE to read it from a file, @- from standard input [default: a shell, or the statements of a
    /// pipe]
    sql: Option<String>,
    /// Wait also if the statement has no `FROM`, such as `SELECT 1`, and then for the writes of all groups
    #[arg(long, overrides_with = "no_wait")]
    wait: bool,
    /// Read the offline store as it is
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    pub(super) result: ResultArgs,
}

/// What the statements of one command share.
struct Runner<'a> {
    context: Context,
    args: SqlArgs,
    config: &'a Config,
    global: &'a Global,
}

pub(super) async fn run(args: SqlArgs, config: &Config, global: &Global) -> anyhow::Result<()> {
    let runner = Runner { context: Context::new(global)?, args, config, global };
    match &runner.args.sql {
        Some(argument) => runner.execute(&statement::read(argument).await?).await,
        None if runner.args.result.to.is_some() => {
            Err(Error::invalid("--to needs one statement: give it as an argument, as @FILE, or as @-").into())
        }
        None if stdin().is_terminal() => Box::pin(shell::run(runner)).await,
        None => {
            let text = statement::read("@-").await?;
            let statements = script::split(&text).statements;
            if statements.is_empty() {
                return Err(Error::invalid("no statement was given, as an argument or on standard input").into());
            }
            for sql in statements {
                runner.execute(sql).await?;
            }
            Ok(())
        }
    }
}

impl Runner<'_> {
    /// Runs one statement and writes its rows. Dropping the future cancels the query.
    async fn execute(&self, sql: &str) -> anyhow::Result<()> {
        let Self { context, args, config, global } = self;
        let start = async || {
            if !args.no_wait {
                let has_tables = sql.split(|it: char| !it.is_alphanumeric()).any(|it| it.eq_ignore_ascii_case("from"));
                wait_for_offline(context, if args.wait && !has_tables { "" } else { sql }, global.timeout).await?;
            }
            Ok((context.client.query.clone().sql(SqlRequest { sql: sql.to_owned(), no_wait: true }).await, None))
        };
        let result = ResultArgs { full: args.result.full || script::describes(sql), ..args.result.clone() };
        global.query_within_timeout(Box::pin(rows::write(context, &result, config, Origin::Query(sql), start))).await
    }
}

/// Waits until the offline store has all writes that were acknowledged before. Leaves a part of `timeout` for the
/// response. `reads` mentions all that will be read.
///
/// # Errors
/// `Unavailable` if this takes too long, with the number of pending events.
pub(super) async fn wait_for_offline(context: &Context, reads: &str, timeout: Duration) -> anyhow::Result<()> {
    let time = timeout.saturating_sub((timeout / 5).min(ANSWER_MARGIN));
    let timeout_ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX).max(1);
    let request = WaitForOfflineRequest { feature_group: String::new(), timeout_ms, reads: reads.to_owned() };
    let waited = context.client.call(QueryClient::wait_for_offline, request).await?;
    if waited.caught_up {
        return Ok(());
    }
    let shards = waited.pending_shards.iter().map(|pending| format!("shard {}: {}", pending.shard, pending.events));
    let (events, shards) = (waited.pending_events, shards.collect::<Vec<_>>().join(", "));
    let message = format!(
        "the offline store has not caught up within {time:?}: {events} events are pending ({shards}) in all \
         feature groups; set a longer --timeout, pass --no-wait, or check `granary status` for failing tables"
    );
    Err(Error::new(ErrorKind::Unavailable, message).into())
}
