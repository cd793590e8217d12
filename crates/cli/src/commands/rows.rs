//! Writes the rows of a query or a training set: to the terminal, to redirected output, or to files.

mod convert;
mod csv;
mod result_file;
mod result_format;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use arrow::array::RecordBatch;
use clap::Args;
use granary_server::config::Config;
use granary_types::Error;
use serde_json::json;

use super::Context;
use crate::client::{Client, RowStream, arrow_batches};
use crate::output::preview::Preview;
use crate::output::{Output, counted};
use crate::progress::{Progress, Step};
pub(super) use convert::for_text;
use convert::{for_json, with_interval_texts, with_unique_names};
use result_file::ResultFile;

// Where the rows go. A doc comment would replace the command's help.
#[derive(Debug, Clone, Args)]
pub(crate) struct ResultArgs {
    /// Write the rows to this file or s3:// URL instead of printing them: .parquet, .arrow or .csv
    #[arg(long, value_name = "FILE")]
    pub(super) to: Option<PathBuf>,
    /// Make --to a new directory of files with at most this many rows each
    #[arg(long, requires = "to", value_name = "ROWS")]
    pub(super) rows_per_file: Option<NonZeroUsize>,
    /// On a terminal, show up to this many rows; redirected output has all rows [default: what fits, at most 40]
    #[arg(long, conflicts_with_all = ["to", "full"], value_name = "ROWS")]
    pub(super) max_rows: Option<NonZeroUsize>,
    /// On a terminal, show all rows, all columns and whole values, as redirected output does
    #[arg(long, conflicts_with = "to")]
    pub(super) full: bool,
    /// Whether the user changes these settings with the commands of the SQL shell.
    #[arg(skip)]
    pub(super) in_shell: bool,
}

/// What has made the rows, with the SQL of the query or of the join's spine.
#[derive(Debug, Clone, Copy)]
pub(super) enum Origin<'a> {
    Query(&'a str),
    Join(&'a str),
}

/// Prints rows, or writes them to files. `start` is called once it is certain that the files can be created, and
/// returns the response and, if known, the number of rows. `start` is called again if the query is throttled.
pub(super) async fn write(
    context: &Context,
    args: &ResultArgs,
    config: &Config,
    origin: Origin<'_>,
    start: impl AsyncFn() -> anyhow::Result<(RowStream, Option<usize>)>,
) -> anyhow::Result<()> {
    let Some(path) = &args.to else {
        let attempt = async || print(context, args, origin, start().await?.0).await;
        return context.client.repeat_throttled(attempt).await;
    };
    let mut file = ResultFile::create(path, args.rows_per_file, config).await?;
    let attempt = async || write_to_file(context, &mut file, origin, start().await?).await;
    let (rows, step) = context.client.repeat_throttled(attempt).await?;
    let files = file.finish().await?;
    step.finish("done");
    report(context.output, path, rows, args.rows_per_file.map(|_| files))
}

/// Returns the number of rows, and the step that shows the progress.
async fn write_to_file(
    context: &Context,
    file: &mut ResultFile<'_>,
    origin: Origin<'_>,
    (stream, expected): (RowStream, Option<usize>),
) -> anyhow::Result<(usize, Step)> {
    let progress = Progress::new();
    let name = if matches!(origin, Origin::Query(_)) { "query" } else { "join" };
    let step = expected.map_or_else(|| progress.wait(name), |rows| progress.count(name, rows, "rows"));
    let mut rows = 0;
    let add = |batch: &RecordBatch| {
        match origin {
            Origin::Query(_) => file.write(&with_unique_names(&with_interval_texts(batch)?)?)?,
            Origin::Join(_) => file.write(batch)?,
        }
        step.add(batch.num_rows());
        rows += batch.num_rows();
        Ok(true)
    };
    read_while(&context.client, stream, add).await?;
    Ok((rows, step))
}

fn report(output: Output, path: &Path, rows: usize, files: Option<usize>) -> anyhow::Result<()> {
    let mut json = json!({ "file": path.to_string_lossy(), "rows": rows });
    if let Some(files) = files {
        json["files"] = files.into();
    }
    output.write_result(|| format!("wrote {} to {}", counted(rows, "row"), path.display()), || json)
}

async fn print(context: &Context, args: &ResultArgs, origin: Origin<'_>, stream: RowStream) -> anyhow::Result<()> {
    let Context { client, output } = context;
    if output.is_csv() {
        return print_csv(context, stream).await;
    }
    let Some(screen) = output.screen().filter(|_| !args.full) else {
        return print_all(*output, &client.batches(stream).await?);
    };
    let mut preview = Preview::new(screen, args.max_rows);
    let add = |batch: &RecordBatch| {
        preview.add(&for_text(batch)?).context("format rows")?;
        Ok(true)
    };
    read_while(client, stream, add).await?;
    let (Origin::Query(sql) | Origin::Join(sql)) = origin;
    preview.hide_system_columns(sql);
    output.line(&preview.render(if args.in_shell {
        "`.mode full` shows everything"
    } else {
        "--full shows everything"
    }))
}

/// Prints the rows as they arrive.
async fn print_csv(context: &Context, stream: RowStream) -> anyhow::Result<()> {
    let mut is_first = true;
    let print = |batch: &RecordBatch| context.output.part(&csv_lines(batch, std::mem::take(&mut is_first))?);
    read_while(&context.client, stream, print).await
}

pub(super) fn csv_lines(batch: &RecordBatch, with_header: bool) -> anyhow::Result<String> {
    csv::lines(&for_text(batch)?, with_header)
}

/// One JSON object for each row.
pub(super) fn json_lines(batch: &RecordBatch) -> anyhow::Result<String> {
    let batch = for_json(&for_text(batch).context("format rows")?).context("name columns")?;
    let mut writer = arrow::json::LineDelimitedWriter::new(Vec::new());
    writer.write(&batch).and_then(|()| writer.finish()).context("write rows as JSON")?;
    String::from_utf8(writer.into_inner()).context("write rows as JSON")
}

/// Prints the rows as a table, or as one JSON object per line.
fn print_all(output: Output, batches: &[RecordBatch]) -> anyhow::Result<()> {
    if output.is_json() {
        let lines = batches.iter().map(json_lines).collect::<anyhow::Result<String>>()?;
        return if lines.is_empty() { Ok(()) } else { output.line(&lines) };
    }
    let batches = batches.iter().map(for_text).collect::<Result<Vec<_>, _>>().context("format rows")?;
    let rows = batches.iter().map(RecordBatch::num_rows).sum();
    let table = arrow::util::pretty::pretty_format_batches(&batches).context("format rows")?;
    output.line(&format!("{table}\n{}", counted(rows, "row")))
}

/// Passes each batch to `consume`, until the rows end or `consume` returns false.
async fn read_while(
    client: &Client,
    stream: RowStream,
    mut consume: impl FnMut(&RecordBatch) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let mut messages = stream.map_err(|status| client.error(&status))?.into_inner();
    let mut next = messages.message().await.map_err(|status| client.stream_error(&status))?;
    while let Some(message) = next {
        for batch in arrow_batches(&message.ipc)? {
            if !consume(&batch)? {
                return Ok(());
            }
        }
        // If the next message is always ready, Ctrl-C and the timeout would otherwise never be noticed.
        tokio::task::yield_now().await;
        // A retry would now write some rows twice.
        next =
            messages.message().await.map_err(|status| Error { retry_after_ms: 0, ..client.stream_error(&status) })?;
    }
    Ok(())
}
