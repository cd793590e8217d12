//! `granary tail`: prints the changes of a feature group as they happen.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::SchemaRef;
use arrow::util::display::array_value_to_string;
use clap::Args;
use granary_offline_store::{API_INVOCATION_TIME, IS_DELETED, IS_ONLINE, OPERATION, WRITE_TIME};
use granary_proto::v1::subscribe_request::Start;
use granary_proto::v1::{Changes, SubscribeRequest};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};
use tokio::time::Instant;

use super::Context;
use super::rows::{csv_lines, for_text, json_lines};
use crate::client::{QueryClient, arrow_batches};
use crate::output::shell_word;

/// The pause before the command subscribes again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(after_help = "\
Prints puts, updates, deletes, expiries and reverts, in order for each record, and the rows of loads. With
--output json or csv, an event has all columns of `GROUP$raw` in SQL. After a fault the command continues by itself, unless
it gets nothing for --timeout.

Examples:
  granary tail users
  granary tail users --from-beginning --position-file users.position --until-caught-up --output json")]
pub(crate) struct TailArgs {
    /// Name of the feature group
    group: String,
    /// Start with the oldest event of the history [default: with the next event]
    #[arg(long)]
    from_beginning: bool,
    /// Continue at the position in this file if the file exists, and keep the file up to date
    #[arg(long, value_name = "FILE")]
    position_file: Option<PathBuf>,
    /// End when all events from before the command are printed
    #[arg(long)]
    until_caught_up: bool,
    /// Print only these features, with the key and the event time
    #[arg(long, value_delimiter = ',', value_name = "FEATURE,...")]
    features: Vec<String>,
}

/// The state of the command, which outlasts its calls.
struct Tail<'a> {
    context: &'a Context,
    runtime: &'a Runtime,
    args: TailArgs,
    start: Option<Start>,
    /// When the first call failed that no progress has followed.
    failing_since: Option<Instant>,
    table_changed_at_us: Option<i64>,
    csv_columns: Option<SchemaRef>,
}

pub(super) async fn run(context: &Context, args: TailArgs, runtime: &Runtime, timeout: Duration) -> anyhow::Result<()> {
    let stored = args.position_file.as_deref().map(read_position).transpose()?.flatten();
    let start = stored.map(Start::Position).or(Some(Start::FromBeginning(args.from_beginning)));
    let mut tail =
        Tail { context, runtime, args, start, failing_since: None, table_changed_at_us: None, csv_columns: None };
    loop {
        let Err(error) = tail.follow().await else { return Ok(()) };
        let failing_for = runtime.instant() - *tail.failing_since.get_or_insert(runtime.instant());
        let is_temporary =
            |it: &&Error| matches!(it.kind, ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::Unknown);
        // A command that has never got a message reports the error at once.
        let may_retry = tail.table_changed_at_us.is_some() && failing_for < timeout;
        let Some(temporary) = error.downcast_ref::<Error>().filter(is_temporary).filter(|_| may_retry) else {
            return Err(error);
        };
        tracing::warn!(error = %temporary, "the subscription has ended, subscribing again");
        runtime.sleep(temporary.retry_after().unwrap_or(RETRY_PAUSE)).await;
    }
}

impl Tail<'_> {
    /// Makes one call. Returns when the command is done.
    async fn follow(&mut self) -> anyhow::Result<()> {
        let client = &self.context.client;
        let (feature_group, feature_names) = (self.args.group.clone(), self.args.features.clone());
        let request = SubscribeRequest { feature_group, start: self.start.clone(), feature_names };
        let mut messages = client.call(QueryClient::subscribe, request).await?;
        while let Some(changes) = messages.message().await.map_err(|status| client.stream_error(&status))? {
            let is_done = changes.is_caught_up && self.args.until_caught_up;
            if !self.print(changes).await? || is_done {
                return Ok(());
            }
        }
        Err(Error::new(ErrorKind::Unavailable, "the server has ended the subscription").into())
    }

    /// Prints a message and then stores its position. Returns false if the reader needs no more output.
    async fn print(&mut self, changes: Changes) -> anyhow::Result<bool> {
        let mut has_progress = changes.is_caught_up;
        for rows in arrow_batches(&changes.ipc)?.iter().filter(|rows| rows.num_rows() > 0) {
            has_progress = true;
            let text = self.format(rows)?;
            if !self.context.output.part(&text)? {
                return Ok(false);
            }
        }
        self.failing_since.take_if(|_| has_progress);
        if self
            .table_changed_at_us
            .replace(changes.table_changed_at_us)
            .is_some_and(|it| it != changes.table_changed_at_us)
        {
            tracing::warn!("the table has changed: unless that was a load, the group may have changed without events");
        }
        if let Some(file) = self.args.position_file.clone() {
            let position = changes.position.clone();
            self.runtime.blocking(move || write_position(&file, &position)).await??;
        }
        self.start = Some(Start::Position(changes.position));
        Ok(true)
    }

    fn format(&mut self, rows: &RecordBatch) -> anyhow::Result<String> {
        if self.context.output.is_json() {
            return json_lines(rows);
        } else if !self.context.output.is_csv() {
            return text_lines(&for_text(rows)?);
        }
        match self.csv_columns.replace(rows.schema()) {
            Some(columns) if columns != rows.schema() => Err(Error::new(
                ErrorKind::Conflict,
                "the features have changed, which the header of the CSV cannot show",
            )
            .into()),
            before => csv_lines(rows, before.is_none()),
        }
    }
}

/// For each event a line with its write time, its operation, the features that have a value, and a mark if it is only offline.
fn text_lines(rows: &RecordBatch) -> anyhow::Result<String> {
    let is_feature =
        |name: &str| !name.starts_with("granary_") && ![WRITE_TIME, API_INVOCATION_TIME, IS_DELETED].contains(&name);
    let columns = || rows.schema_ref().fields().iter().map(|field| field.name().as_str()).zip(rows.columns());
    let mut text = String::new();
    for row in 0..rows.num_rows() {
        let mut words = Vec::new();
        for (_, column) in columns().filter(|(name, _)| [WRITE_TIME, OPERATION].contains(name)) {
            words.push(array_value_to_string(column, row)?);
        }
        for (name, column) in columns().filter(|(name, column)| is_feature(name) && column.is_valid(row)) {
            words.push(format!("{name}={}", shell_word(&array_value_to_string(column, row)?)));
        }
        let is_online = rows.column_by_name(IS_ONLINE).and_then(|column| column.as_boolean_opt());
        words.extend(is_online.filter(|it| it.is_valid(row) && !it.value(row)).map(|_| format!("{IS_ONLINE}=false")));
        text += &(words.join(" ") + "\n");
    }
    Ok(text)
}

/// `None` if the file does not exist.
fn read_position(file: &Path) -> Result<Option<String>, Error> {
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::invalid(format!("cannot read the position in {}: {error}", file.display()))),
    }
}

/// Replaces the file in one step.
fn write_position(file: &Path, position: &str) -> anyhow::Result<()> {
    let replace = || {
        let directory = file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut new = tempfile::NamedTempFile::new_in(directory)?;
        writeln!(new, "{position}")?;
        new.as_file().sync_data()?;
        new.persist(file).map(drop).map_err(|failed| failed.error)
    };
    replace().with_context(|| format!("write the position to {}", file.display()))
}
