//! `granary load`: sends the rows of files to a query service, which writes them directly into the offline store.

mod input;

use std::path::PathBuf;

use arrow::array::RecordBatch;
use clap::Args;
use granary_api::file_columns::{features_of, values_of};
use granary_proto::convert::feature_group_from_wire;
use granary_proto::v1::load_request::Part;
use granary_proto::v1::{DescribeFeatureGroupRequest, InvalidRow, LoadOptions, LoadRequest, LoadResponse};
use granary_runtime::Runtime;
use granary_types::{Error, FeatureGroup};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::input::Input;
use super::Context;
use super::files::{encode, split, unreadable};
use crate::config::Config;
use crate::progress::{Progress, Step};

#[derive(Debug, Args)]
#[command(after_help = "\
Each row is checked as by `granary ingest`. If one is invalid, nothing is loaded. A load that was interrupted can be
repeated, and one that was completed is not made again.

Examples:
  granary load users history/2025.parquet history/2026.parquet
  granary load users s3://lake/export/users/ --online")]
pub(crate) struct LoadArgs {
    /// Name of the feature group
    group: String,
    /// Files that end in .parquet, .arrow or .csv, or directories with such files; local, or s3:// URLs
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Also make the newest row of each record its online value, unless the record has a later event time
    #[arg(long)]
    online: bool,
    /// Id of the load; a feature group loads each id once [default: a hash of the files]
    #[arg(long)]
    id: Option<String>,
}

pub(super) async fn run(context: &Context, args: LoadArgs, config: &Config, runtime: &Runtime) -> anyhow::Result<()> {
    let inputs = input::find(&args.files, config).await?;
    let described = context
        .client
        .store
        .clone()
        .describe_feature_group(DescribeFeatureGroupRequest { name: args.group.clone() })
        .await;
    // A query service alone does not describe groups. It checks the columns too, but cannot name the file.
    if let Ok(group) = described {
        let group = feature_group_from_wire(&group.into_inner())?;
        inputs.iter().try_for_each(|input| check_columns(&group, input))?;
    }
    inputs.iter().try_for_each(Input::check_not_partitioned)?;
    let id = args.id.map_or_else(|| input::hash(&inputs), Ok)?;
    let options = LoadOptions { feature_group: args.group.clone(), load_id: id.clone(), online: args.online };
    let (sender, messages) = mpsc::channel(2);
    sender.try_send(LoadRequest { part: Some(Part::Options(options)) }).expect("the channel is empty");
    let step = Progress::new().count("load", inputs.len(), "files");
    let reader = runtime.blocking(move || (send(&inputs, &sender, &step), inputs, step));
    let mut query = context.client.query.clone();
    let (read, response) = tokio::join!(reader, query.load(ReceiverStream::new(messages)));
    let (rows_by_input, inputs, step) = read?;
    let rows_by_input = rows_by_input?;
    let response = response.map_err(|status| context.client.error(&status))?.into_inner();
    step.finish("done");
    let invalid: Vec<_> = response.first_invalid_rows.iter().map(|row| locate(row, &inputs, &rows_by_input)).collect();
    report(context, &args.group, &id, &response, &invalid)
}

fn check_columns(group: &FeatureGroup, input: &Input) -> Result<(), Error> {
    let schema = input.read()?.schema();
    let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
    let checked = features_of(group, &names).and_then(|_| values_of(group, &RecordBatch::new_empty(schema.clone())));
    checked.map(drop).map_err(|error| Error::invalid(format!("{}: {}", input.name.display(), error.message)))
}

/// Sends all rows and then the commit, or less if the call has ended. Returns the number of rows of each file. Blocks.
fn send(inputs: &[Input], messages: &mpsc::Sender<LoadRequest>, step: &Step) -> Result<Vec<u64>, Error> {
    let send = |part| messages.blocking_send(LoadRequest { part: Some(part) }).is_ok();
    let mut rows_by_input = vec![0; inputs.len()];
    for (input, sent) in inputs.iter().zip(&mut rows_by_input) {
        for batch in input.read()? {
            for rows in split(&batch.map_err(|error| unreadable(&input.name, &error))?) {
                if !send(Part::Ipc(encode(&rows).map_err(|error| unreadable(&input.name, &error))?.into())) {
                    return Ok(Vec::new());
                }
                *sent += rows.num_rows() as u64;
            }
        }
        step.add(1);
    }
    send(Part::Commit(true));
    Ok(rows_by_input)
}

/// The file of an invalid row, its number there, and the reason.
fn locate(invalid: &InvalidRow, inputs: &[Input], rows_by_input: &[u64]) -> (String, u64, String) {
    let (mut row, mut name) = (invalid.row, String::new());
    for (input, rows) in inputs.iter().zip(rows_by_input) {
        name = input.name.display().to_string();
        if row <= *rows {
            break;
        }
        row -= rows;
    }
    (name, row, invalid.reason.clone())
}

fn report(
    context: &Context,
    group: &str,
    id: &str,
    response: &LoadResponse,
    invalid: &[(String, u64, String)],
) -> anyhow::Result<()> {
    let LoadResponse { already_loaded, rows, files, online_records, invalid_rows, .. } = *response;
    let text = || match (already_loaded, online_records) {
        _ if invalid_rows > 0 => {
            invalid.iter().map(|(file, row, reason)| format!("{file}, row {row}: {reason}\n")).collect()
        }
        (true, _) => format!("{group}: load {id} was made before, nothing has changed"),
        (false, 0) => format!("{group}: loaded {rows} rows into {files} files (load {id})"),
        (false, _) => format!(
            "{group}: loaded {rows} rows, of which {online_records} were put as the newest of their records (load {id})"
        ),
    };
    let first: Vec<_> =
        invalid.iter().map(|(file, row, reason)| json!({"file": file, "row": row, "reason": reason})).collect();
    context.output.write_result(text, || {
        json!({
            "feature_group": group, "id": id, "already_loaded": already_loaded, "rows": rows, "files": files,
            "online_records": online_records, "invalid_rows": invalid_rows, "first_invalid_rows": first,
        })
    })?;
    match invalid_rows {
        0 => Ok(()),
        _ => {
            Err(Error::invalid(format!("nothing was loaded, because {invalid_rows} of {rows} rows are invalid")).into())
        }
    }
}
