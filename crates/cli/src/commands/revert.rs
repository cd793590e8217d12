//! `granary feature-group revert`: shows what taking back a bad batch would change, and takes it back.

use clap::Args;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{RevertChange, RevertRequest, RevertResponse};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};
use serde_json::json;

use super::Context;
use super::job_wait::{DetachArgs, outcome_of};
use super::quality::TimeArg;
use crate::client::JobsClient;
use crate::output;

#[derive(Debug, Args)]
#[command(after_help = "\
Afterwards models and new training sets get what they would if the selected events had never been written. The command
can be repeated. The exit code is 8 if some records could not be restored.

Example:
  granary feature-group revert users --written-between 2026-01-31T08:00:00Z 2026-01-31T09:00:00Z --by nightly-job --apply")]
pub(crate) struct RevertArgs {
    /// Name of the feature group
    name: String,
    /// The period of write time, without its end. Each is a time in UTC, `now`, or such as 15m for so long ago
    #[arg(long, required = true, num_args = 2, action = clap::ArgAction::Set, value_names = ["FROM", "UNTIL"], value_parser = TimeArg::parse)]
    written_between: Vec<TimeArg>,
    /// Only the events that this principal has written
    #[arg(long, value_name = "PRINCIPAL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    by: Option<String>,
    /// Write the changes. Without this, they are only shown
    #[arg(long)]
    apply: bool,
    #[command(flatten)]
    job: DetachArgs,
}

pub(super) async fn run(context: &Context, args: RevertArgs, runtime: &Runtime) -> anyhow::Result<()> {
    let request = RevertRequest {
        feature_group: args.name,
        written_from_us: args.written_between[0].micros(runtime),
        written_until_us: args.written_between[1].micros(runtime),
        principal: args.by.unwrap_or_default(),
        apply: args.apply,
    };
    let started = context.client.call(JobsClient::revert, request).await?;
    let Some(Outcome::Revert(response)) = outcome_of(context, started, args.job).await? else { return Ok(()) };
    context.output.write_result(|| to_text(&response), || json!(response))?;
    Ok(check_restored(&response)?)
}

/// # Errors
/// `Conflict` if a revert that was applied has left something for the user to do.
pub(super) fn check_restored(response: &RevertResponse) -> Result<(), Error> {
    let unrestored = response.unrestored_records + response.records_beyond_retention;
    if response.applied && unrestored > 0 {
        return Err(Error::new(ErrorKind::Conflict, format!("some records were not restored: records={unrestored}")));
    }
    if response.applied && response.may_miss_removed_events {
        return Err(Error::new(ErrorKind::Conflict, "the retention may have removed events of the period"));
    }
    Ok(())
}

pub(super) fn to_text(response: &RevertResponse) -> String {
    let RevertResponse { events, records, puts, deletes, corrected_events, reverted_events, online_records, .. } =
        response;
    let verb = if response.applied { "written" } else { "to write" };
    let mut text = format!(
        "selected events  {events}, of records: {records}\n\
         of these         corrected since: {corrected_events}, reverted before: {reverted_events}\n\
         {verb:<15}  puts of earlier values: {puts}, deletes: {deletes}, online values: {online_records}\n"
    );
    let value = |value: &Option<String>| value.clone().unwrap_or_else(|| "null".to_owned());
    let row = |change: &RevertChange| {
        let values =
            change.values.iter().map(|it| format!("{}: {} -> {}", it.feature, value(&it.present), value(&it.restored)));
        let what = if change.deletes { "delete".to_owned() } else { values.collect::<Vec<_>>().join(", ") };
        vec![
            change.record.clone(),
            change.event_time.clone(),
            if what.is_empty() { "the same values".to_owned() } else { what },
        ]
    };
    if !response.examples.is_empty() {
        text += "\n";
        text +=
            &output::table(&["record", "event time", "change"], &response.examples.iter().map(row).collect::<Vec<_>>());
        let more = puts + deletes - response.examples.len() as u64;
        text += &if more > 0 { format!("and {more} more\n") } else { String::new() };
    }
    text += &unrestored_text(response);
    if !response.applied && puts + deletes + online_records > 0 {
        text += "\nNothing was written. Add --apply to write these changes.\n";
    }
    text
}

fn unrestored_text(response: &RevertResponse) -> String {
    let RevertResponse { dependent_updates, unrestored_records, unrestored_examples, .. } = response;
    let mut text = String::new();
    if *dependent_updates > 0 {
        text += &format!(
            "\nupdates that have copied values of these events, and keep only their own: {dependent_updates}\n"
        );
    }
    if *unrestored_records > 0 {
        let reason = if response.online_only_records > 0 {
            "have a later write to the online store alone, which may have copied the bad values or hide good ones"
        } else {
            "are being written to"
        };
        let examples = unrestored_examples.join(", ");
        text += &format!(
            "\nrecords that are not restored, because they {reason}: {unrestored_records}, such as {examples}\n"
        );
    }
    if response.records_beyond_retention > 0 {
        text += &format!(
            "\nrecords whose earlier value the retention may have removed, so that it must be put again: {}, such as {}\n",
            response.records_beyond_retention,
            response.examples_beyond_retention.join(", ")
        );
    }
    if response.may_miss_removed_events {
        text += "\nThe retention has removed rows that may be of this period. Such rows are not taken back, although they \
                 may still be served: put or delete their records.\n";
    }
    text
}
