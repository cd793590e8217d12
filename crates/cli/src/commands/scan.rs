//! `granary list-records` and `granary scan`: print what the online store has of a group, page by page.

use clap::Args;
use granary_proto::v1::{ListRecordsRequest, ScanRecordsRequest, ScanRecordsResponse, ScannedRecord};
use serde_json::json;
use tonic::Streaming;

use super::global::Global;
use super::{Context, print_error, record};
use crate::client::StoreClient;
use crate::output::{self, Output, counted};

/// The default of `--limit` for text on a terminal.
const RECORDS_ON_TERMINAL: usize = 20;

#[derive(Debug, Args)]
#[command(after_help = "Prints one identifier per line, not sorted. --timeout applies to each page.")]
pub(crate) struct ListRecordsArgs {
    #[command(flatten)]
    records: RecordsArgs,
    /// Also list the records that were deleted without --hard
    #[arg(long)]
    include_deleted: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The records are not sorted. --timeout applies to each page.

Example:
  granary scan users --output json >users.jsonl")]
pub(crate) struct ScanArgs {
    #[command(flatten)]
    records: RecordsArgs,
    /// Only these features, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "FEATURE,…")]
    features: Vec<String>,
}

// The arguments of both commands. A doc comment would replace the command's help.
#[derive(Debug, Args)]
struct RecordsArgs {
    /// Name of the feature group
    group: String,
    /// Stop after this many records [default: 20 for text on a terminal, otherwise all]
    #[arg(long, value_name = "RECORDS")]
    limit: Option<usize>,
}

pub(super) async fn list_records(Context { client, output }: &Context, args: ListRecordsArgs) -> anyhow::Result<()> {
    let mut printer = Printer::new(*output, args.records.limit);
    let mut request = ListRecordsRequest {
        feature_group: args.records.group,
        include_soft_deleted: args.include_deleted,
        ..ListRecordsRequest::default()
    };
    let line = |identifier: &String| {
        if output.is_json() {
            format!("{}\n", json!({ "record_identifier": identifier }))
        } else if output.is_csv() {
            output::csv(&[vec![identifier.clone()]])
        } else {
            format!("{identifier}\n")
        }
    };
    loop {
        let page = client.call(StoreClient::list_records, request.clone()).await?;
        if output.is_csv() && request.page_token.is_empty() {
            output.line("record_identifier")?;
        }
        if !printer.print(&page.record_identifiers, line)? || page.next_page_token.is_empty() {
            return Ok(());
        }
        request.page_token = page.next_page_token;
    }
}

pub(super) async fn run(context: &Context, mut args: ScanArgs, global: &Global) -> anyhow::Result<()> {
    let Context { client, output } = context;
    let (group, mut printer) = (args.records.group, Printer::new(*output, args.records.limit));
    let columns = record::CsvColumns::choose(context, &group, &mut args.features).await?;
    let request =
        ScanRecordsRequest { feature_group: group.clone(), feature_names: args.features, ..Default::default() };
    let text = |ScannedRecord { record_identifier, record, expires_at }: &ScannedRecord| {
        if let Some(columns) = &columns {
            return columns.line(record);
        }
        if !output.is_json() {
            return record::to_titled_text(&group, record_identifier, record);
        }
        let (record, expires_at) = (record::to_json(record), (!expires_at.is_empty()).then_some(expires_at));
        format!("{}\n", json!({ "record_identifier": record_identifier, "record": record, "expires_at": expires_at }))
    };
    let failed = |status| anyhow::Error::from(client.stream_error(&status));
    let next =
        async |pages: &mut Streaming<_>| global.within_timeout(async { pages.message().await.map_err(failed) }).await;
    // Only the first page can be throttled.
    let start = async || {
        let mut pages = client.call(StoreClient::scan_records, request.clone()).await?;
        Ok((next(&mut pages).await?, pages))
    };
    let (mut page, mut pages) = client.repeat_throttled(start).await?;
    if let Some(columns) = &columns {
        output.line(&columns.header())?;
    }
    while let Some(ScanRecordsResponse { records, .. }) = page
        && printer.print(&records, text)?
    {
        page = next(&mut pages).await?;
    }
    Ok(())
}

/// Prints pages of records up to a limit.
struct Printer {
    output: Output,
    limit: usize,
    printed: usize,
}

impl Printer {
    fn new(output: Output, limit: Option<usize>) -> Self {
        let default = if output.screen().is_some() { RECORDS_ON_TERMINAL } else { usize::MAX };
        Self { output, limit: limit.unwrap_or(default), printed: 0 }
    }

    /// Returns whether the next page is wanted.
    fn print<T>(&mut self, page: &[T], text: impl Fn(&T) -> String) -> anyhow::Result<bool> {
        let (shown, rest) = page.split_at(page.len().min(self.limit - self.printed));
        self.printed += shown.len();
        let has_reader = self.output.part(&shown.iter().map(text).collect::<String>())?;
        if !rest.is_empty() && self.output.screen().is_some() {
            print_error(&format!(
                "{} shown; for more, raise --limit or redirect the output",
                counted(self.limit, "record")
            ));
        }
        Ok(has_reader && rest.is_empty())
    }
}
