//! `granary offline verify`.

use clap::Args;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{VerifyTableRequest, VerifyTableResponse};
use granary_types::{Error, ErrorKind};
use indicatif::HumanBytes;
use serde_json::Value;

use crate::client::JobsClient;
use crate::commands::Context;
use crate::commands::job_wait::{DetachArgs, outcome_of};
use crate::output::json_of_group;

#[derive(Debug, Args)]
#[command(after_help = "\
Fails if a file is gone or damaged. To repair the table, restore these files from a copy or from earlier versions in the
bucket, and verify again. Without a copy, `granary offline accept-data-loss` gives up their rows.

Example:
  granary offline verify users")]
pub(crate) struct VerifyArgs {
    /// Name of the feature group
    group: String,
    #[command(flatten)]
    job: DetachArgs,
}

pub(super) async fn run(context: &Context, VerifyArgs { group, job }: VerifyArgs) -> anyhow::Result<()> {
    let started =
        context.client.call(JobsClient::verify_table, VerifyTableRequest { feature_group: group.clone() }).await?;
    let Some(Outcome::Verify(response)) = outcome_of(context, started, job).await? else { return Ok(()) };
    let (text, json) = describe(&group, &response);
    context.output.write_result(|| text, || json)?;
    if response.damaged_count > 0 {
        let message = format!(
            "the table of {group} has damaged files: restore them and verify again, or give up their rows with `granary \
             offline accept-data-loss {group}`"
        );
        return Err(Error::new(ErrorKind::Corrupt, message).into());
    }
    Ok(())
}

pub(in crate::commands) fn describe(group: &str, response: &VerifyTableResponse) -> (String, Value) {
    let VerifyTableResponse { files, bytes, files_without_checksums, damaged_count, damaged_files } = response;
    let mut text = format!("{group}: {files} files ({}), {damaged_count} damaged", HumanBytes(*bytes));
    if *files_without_checksums > 0 {
        text += &format!("; {files_without_checksums} have no checksums, so only their footers were checked");
    }
    text.extend(damaged_files.iter().map(|path| format!("\ndamaged: {path}")));
    (text, json_of_group(group, response))
}
