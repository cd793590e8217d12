//! `granary source`: the sources that read from Kafka.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::{Args, Subcommand};
use granary_proto::v1::{
    ListSourcesRequest, ReplaySourceRequest, ResetSourceRequest, Source, SourceRequest, SourceStatus,
};
use granary_runtime::Runtime;
use granary_server::config::units::parse_duration;
use granary_types::{Error, ErrorKind};
use serde_json::{Value, json};

use super::{Context, time_text};
use crate::client::SourcesClient;
use crate::output::{self, counted};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a change waits for the consumers. That is enough for the partitions of a dead consumer to move.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const COLUMNS: [&str; 6] = ["source", "topic", "feature group", "state", "lag messages", "lag seconds"];

#[derive(Debug, Subcommand)]
#[command(after_help = "\
A statement creates a source, in `granary define` or in the files of `granary apply`:
  CREATE SOURCE payments_in INTO payments FROM KAFKA (connection 'prod', topic 'payments', format 'json')")]
pub(crate) enum SourceCommand {
    /// List the sources with their states and their lags
    List,
    /// Show a source, why it is stopped or waits, and each of its partitions
    Describe(Named),
    /// Wait until all messages that the topic has now are written, rejected or skipped
    Wait {
        #[command(flatten)]
        source: Named,
        #[command(flatten)]
        limit: Limit,
    },
    /// Stop reading
    Pause(Named),
    /// Continue a paused or stopped source after the last message that it has written
    Resume(Named),
    /// Forget which messages were read, and start again; messages that are read again are written again
    Reset {
        #[command(flatten)]
        source: Named,
        /// `beginning`, `end`, or a time such as 2026-01-31T08:30:00Z
        #[arg(long)]
        start: String,
    },
    /// Try the rejected messages again, with the present definitions
    Replay {
        #[command(flatten)]
        source: Named,
        /// Also write a message that replaces a later write of its record
        #[arg(long)]
        overwrite: bool,
        #[command(flatten)]
        limit: Limit,
    },
    /// Delete a source with its rejected messages; the records that it has written stay
    Delete(Named),
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// Name of the source
    pub(super) name: String,
}

#[derive(Debug, Args)]
pub(crate) struct Limit {
    /// Exit with 4 after this time
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    within: Duration,
}

pub(super) async fn run(context: &Context, command: SourceCommand, runtime: &Runtime) -> anyhow::Result<()> {
    let (Context { client, output }, watch) = (context, Watch { context, runtime });
    let changed = match command {
        SourceCommand::List => {
            let all = client.call(SourcesClient::list_sources, ListSourcesRequest {}).await?.sources;
            let rows: Vec<_> = all.iter().map(row).collect();
            return output.write_result(
                || output.list(&COLUMNS, &rows),
                || json!({ "sources": Value::from_iter(all.iter().map(to_json)) }),
            );
        }
        SourceCommand::Describe(Named { name }) => {
            let status = watch.status(&name).await?;
            return output.write_result(|| description(&status), || to_json(&status));
        }
        SourceCommand::Wait { source, limit } => return watch.wait(&source.name, limit.within).await,
        SourceCommand::Replay { source, overwrite, limit } => {
            let asked = client
                .call(SourcesClient::replay_source, ReplaySourceRequest { name: source.name, overwrites: overwrite })
                .await?;
            return watch.replay(&asked, limit.within).await;
        }
        SourceCommand::Delete(Named { name }) => {
            client.call(SourcesClient::delete_source, SourceRequest { name: name.clone() }).await?;
            return output.write_result(|| format!("the source {name} is deleted"), || json!({ "deleted": name }));
        }
        SourceCommand::Pause(Named { name }) => client.call(SourcesClient::pause_source, SourceRequest { name }).await,
        SourceCommand::Resume(Named { name }) => {
            client.call(SourcesClient::resume_source, SourceRequest { name }).await
        }
        SourceCommand::Reset { source, start } => {
            client.call(SourcesClient::reset_source, ResetSourceRequest { name: source.name, start }).await
        }
    };
    let name = changed?.name;
    let (status, is_settled) = watch.until(&name, SETTLE_TIMEOUT, |status| Ok(status.is_settled)).await?;
    let unconfirmed =
        if is_settled { "" } else { "the change is made, but no consumer has confirmed it for every partition\n" };
    output.write_result(|| format!("{unconfirmed}the source {name} is {}", state_text(&status)), || to_json(&status))
}

struct Watch<'a> {
    context: &'a Context,
    runtime: &'a Runtime,
}

impl Watch<'_> {
    async fn status(&self, name: &str) -> Result<SourceStatus, Error> {
        self.context.client.call(SourcesClient::describe_source, SourceRequest { name: name.to_owned() }).await
    }

    /// Returns the last status, and whether it has met the condition in time.
    async fn until(
        &self,
        name: &str,
        limit: Duration,
        is_met: impl Fn(&SourceStatus) -> Result<bool, Error>,
    ) -> Result<(SourceStatus, bool), Error> {
        let began = self.runtime.instant();
        loop {
            match (self.status(name).await, began.elapsed() >= limit) {
                (Ok(status), _) if is_met(&status)? => return Ok((status, true)),
                (Ok(status), true) => return Ok((status, false)),
                (Err(error), is_late) if is_late || !error.kind.is_temporary() => return Err(error),
                _ => self.runtime.sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn wait(&self, name: &str, limit: Duration) -> anyhow::Result<()> {
        let (began, asked_ms) = (self.runtime.instant(), AtomicU64::new(0));
        let is_complete = |status: &SourceStatus| {
            // The status is from after the previous status, and so may be that old.
            let waited_ms = asked_ms.swap(began.elapsed().as_millis() as u64, Ordering::Relaxed);
            match status.complete_age_ms {
                Some(age_ms) if age_ms < waited_ms => Ok(true),
                _ if source_of(status).is_active() || status.lag_messages == Some(0) => Ok(false),
                _ => Err(Error::new(ErrorKind::Conflict, format!("the source {name} is {}", state_text(status)))),
            }
        };
        match self.until(name, limit, is_complete).await? {
            (status, true) => {
                self.context.output.write_result(|| format!("the source {name} has caught up"), || to_json(&status))
            }
            (status, false) => Err(too_late("has not caught up", &status)),
        }
    }

    async fn replay(&self, asked: &Source, limit: Duration) -> anyhow::Result<()> {
        let result = |status: &SourceStatus| {
            source_of(status).replay.filter(|it| it.is_done && it.number >= asked.replay.unwrap_or_default().number)
        };
        let (status, _) = self.until(&asked.name, limit, |status| Ok(result(status).is_some())).await?;
        let replay = result(&status).ok_or_else(|| too_late("has not ended its replay, which goes on", &status))?;
        let (replayed, left) = (counted(replay.replayed as usize, "message"), replay.still_rejected);
        self.context.output.write_result(
            || format!("{replayed} replayed, {left} still rejected in {}", asked.rejected_group),
            || json!(replay),
        )
    }
}

fn too_late(what: &str, status: &SourceStatus) -> anyhow::Error {
    let lag = status.lag_messages.map(|lag| format!(" lag_messages={lag}")).unwrap_or_default();
    Error::new(
        ErrorKind::Unavailable,
        format!("the source {} {what}; it is {}{lag}", source_of(status).name, state_text(status)),
    )
    .into()
}

fn source_of(status: &SourceStatus) -> &Source {
    status.source.as_ref().expect("a status has its source")
}

fn state_text(status: &SourceStatus) -> String {
    if status.problem.is_empty() { status.state.clone() } else { format!("{}: {}", status.state, status.problem) }
}

fn seconds_text(ms: u64) -> String {
    format!("{:.1}", ms as f64 / 1e3)
}

pub(super) fn row(status: &SourceStatus) -> Vec<String> {
    let (source, lag) =
        (source_of(status), [status.lag_messages.map(|it| it.to_string()), status.lag_ms.map(seconds_text)]);
    let names = [&source.name, &source.definition().topic, &source.definition().feature_group, &status.state];
    names.into_iter().cloned().chain(lag.map(Option::unwrap_or_default)).collect()
}

fn description(status: &SourceStatus) -> String {
    let source = source_of(status);
    let mut text = format!("{};\n\nstate: {}\n", source.definition().sql, state_text(status));
    text += &format!("run: {}, from {}\n", source.run().number, source.run().start);
    text += &format!("recently rejected: {}, see `granary scan {}`\n", status.recently_rejected, source.rejected_group);
    if !status.absent_fields.is_empty() {
        text += &format!("fields that no recent message had: {}\n", status.absent_fields.join(", "));
    }
    for range in &source.untrusted_timestamps {
        let times = [range.first_ms, range.last_ms].map(|ms| (ms, time_text(ms.cast_unsigned())));
        let [first, last] = times.map(|(ms, text)| if text.is_empty() { format!("{ms} ms") } else { text });
        text += &format!("a producer's clock was ahead, so timestamps are not trusted from {first} to {last}\n");
    }
    let rows = status.partitions.iter().map(|it| {
        let [end, lag] = [it.end_offset, it.end_offset.map(|end| end - it.next_offset)]
            .map(|it| it.map(|it| it.to_string()).unwrap_or_default());
        vec![
            it.partition.to_string(),
            it.consumer.clone(),
            it.next_offset.to_string(),
            end,
            lag,
            it.end_offset.map(|_| seconds_text(it.lag_ms)).unwrap_or_default(),
        ]
    });
    let header = ["partition", "consumer", "next offset", "end offset", "lag messages", "lag seconds"];
    format!("{text}\n{}", output::table(&header, &rows.collect::<Vec<_>>()))
}

pub(super) fn to_json(status: &SourceStatus) -> Value {
    let (source, definition) = (source_of(status), source_of(status).definition());
    json!({
        "name": source.name,
        "id": source.id,
        "sql": definition.sql,
        "feature_group": definition.feature_group,
        "rejected_group": source.rejected_group,
        "connection": definition.connection,
        "topic": definition.topic,
        "format": definition.format,
        "run": source.run,
        "replay": source.replay,
        "state": status.state,
        "problem": status.problem,
        "is_settled": status.is_settled,
        "lag_messages": status.lag_messages,
        "lag_ms": status.lag_ms,
        "recently_rejected": status.recently_rejected,
        "absent_fields": status.absent_fields,
        "untrusted_timestamps": source.untrusted_timestamps,
        "partitions": status.partitions,
    })
}
