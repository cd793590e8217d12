//! `granary sql`, and the output of Arrow rows for all commands.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Schema};
use arrow::error::ArrowError;
use clap::Args;
use granary_proto::v1::WaitForOfflineRequest;
use granary_query::interval_texts;
use granary_types::{Error, ErrorKind};

use super::{Context, statement};
use crate::output::Output;

/// Part of the timeout that is reserved for the network.
const ANSWER_MARGIN: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(after_help = "\
Each feature group is a table with its features, write_time, api_invocation_time, is_deleted, and the origin of the row
(granary_…). Every accepted version is a row.

Example:
  granary sql 'SELECT origin, avg(dep_delay) FROM flights GROUP BY origin' --wait")]
pub(crate) struct SqlArgs {
    /// A SELECT, or @FILE to read it from a file, @- from standard input
    sql: String,
    /// First wait until the offline store has all writes that were acknowledged before
    #[arg(long)]
    wait: bool,
}

pub(super) async fn run(context: &Context, args: SqlArgs, timeout: Duration) -> anyhow::Result<()> {
    if args.wait {
        wait_for_offline(context, timeout).await?;
    }
    let batches = context.client.sql(&statement::read(&args.sql).await?).await?;
    write(context.output, &batches)
}

/// Waits until the offline store has all writes that were acknowledged before. Leaves a part of `timeout` for the
/// response.
///
/// # Errors
/// `Unavailable` if this takes too long, with the number of pending events.
pub(super) async fn wait_for_offline(context: &Context, timeout: Duration) -> anyhow::Result<()> {
    let time = timeout.saturating_sub((timeout / 5).min(ANSWER_MARGIN));
    let timeout_ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX).max(1);
    let request = WaitForOfflineRequest { feature_group: String::new(), timeout_ms };
    let response = context.client.query.clone().wait_for_offline(request).await;
    let waited = response.map_err(|status| context.client.error(&status))?.into_inner();
    if waited.caught_up {
        return Ok(());
    }
    let shards = waited.pending_shards.iter().map(|pending| format!("shard {}: {}", pending.shard, pending.events));
    let (events, shards) = (waited.pending_events, shards.collect::<Vec<_>>().join(", "));
    let message = format!(
        "the offline store has not caught up within {time:?}: {events} events are pending ({shards}); set a longer \
         --timeout, or check `granary status` for failing tables"
    );
    Err(Error::new(ErrorKind::Unavailable, message).into())
}

/// Writes the rows as a table, or as one JSON object per line.
pub(super) fn write(output: Output, batches: &[RecordBatch]) -> anyhow::Result<()> {
    let batches = batches.iter().map(with_interval_texts).collect::<Result<Vec<_>, _>>().context("format intervals")?;
    if output.is_json() {
        let batches = batches.iter().map(for_json).collect::<Result<Vec<_>, _>>().context("name columns")?;
        let mut writer = arrow::json::LineDelimitedWriter::new(Vec::new());
        writer.write_batches(&batches.iter().collect::<Vec<_>>()).context("write rows as JSON")?;
        writer.finish().context("write rows as JSON")?;
        let lines = String::from_utf8(writer.into_inner()).context("write rows as JSON")?;
        return if lines.is_empty() { Ok(()) } else { output.line(&lines) };
    }
    let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
    let table = arrow::util::pretty::pretty_format_batches(&batches).context("format rows")?;
    output.line(&format!("{table}\n{rows} row{}", if rows == 1 { "" } else { "s" }))
}

/// Formats intervals as Trino does, `2 00:00:00.000`, instead of as ISO 8601 does.
fn with_interval_texts(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let (mut fields, mut columns) = (Vec::new(), Vec::new());
    for (field, column) in batch.schema().fields().iter().zip(batch.columns()) {
        match interval_texts(column)? {
            Some(texts) => {
                fields.push(Arc::new(field.as_ref().clone().with_data_type(DataType::Utf8)));
                columns.push(Arc::new(texts) as ArrayRef);
            }
            None => {
                fields.push(Arc::clone(field));
                columns.push(Arc::clone(column));
            }
        }
    }
    with_columns(batch, fields, columns)
}

/// Converts the columns to types that Arrow can write as JSON.
fn for_json(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let (mut fields, mut columns) = (Vec::new(), Vec::new());
    for (field, column) in batch.schema().fields().iter().zip(batch.columns()) {
        let field = with_text_keys(field);
        columns.push(cast(column, field.data_type())?);
        fields.push(field);
    }
    with_unique_names(&with_columns(batch, fields, columns)?)
}

/// The field with text keys in its maps, at any depth, because the keys of JSON objects are texts.
fn with_text_keys(field: &FieldRef) -> FieldRef {
    let kind = match field.data_type() {
        DataType::Map(entries, sorted) => {
            let DataType::Struct(parts) = entries.data_type() else { return Arc::clone(field) };
            let [key, value] = parts.as_ref() else { return Arc::clone(field) };
            let key = Arc::new(key.as_ref().clone().with_data_type(DataType::Utf8));
            let parts = DataType::Struct(vec![key, with_text_keys(value)].into());
            DataType::Map(Arc::new(entries.as_ref().clone().with_data_type(parts)), *sorted)
        }
        DataType::List(element) => DataType::List(with_text_keys(element)),
        DataType::Struct(parts) => DataType::Struct(parts.iter().map(with_text_keys).collect()),
        _ => return Arc::clone(field),
    };
    Arc::new(field.as_ref().clone().with_data_type(kind))
}

/// Gives columns with equal names different ones, because a JSON object has one value for each name: the second column
/// `id` becomes `id_1`.
fn with_unique_names(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let schema = batch.schema();
    let mut taken: HashSet<String> = HashSet::new();
    let own: HashSet<&String> = schema.fields().iter().map(|field| field.name()).collect();
    let fields = schema.fields().iter().map(|field| {
        if taken.insert(field.name().clone()) {
            return Arc::clone(field);
        }
        let others = (1..).map(|count| format!("{}_{count}", field.name()));
        let name = others.into_iter().find(|name| !own.contains(name) && taken.insert(name.clone()));
        Arc::new(field.as_ref().clone().with_name(name.unwrap_or_default()))
    });
    with_columns(batch, fields.collect(), batch.columns().to_vec())
}

fn with_columns(batch: &RecordBatch, fields: Vec<FieldRef>, columns: Vec<ArrayRef>) -> Result<RecordBatch, ArrowError> {
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int64Builder, MapBuilder};

    use super::*;

    #[test]
    fn keys_of_maps_are_texts_in_json() {
        let mut maps = MapBuilder::new(None, Int64Builder::new(), Int64Builder::new());
        maps.keys().append_value(5);
        maps.values().append_value(2);
        maps.append(true).expect("a map");
        let batch = RecordBatch::try_from_iter([("h", Arc::new(maps.finish()) as ArrayRef)]).expect("a batch");
        let mut writer = arrow::json::LineDelimitedWriter::new(Vec::new());
        writer.write(&for_json(&batch).expect("text keys")).expect("JSON");
        assert_eq!(writer.into_inner(), b"{\"h\":{\"5\":2}}\n");
    }
}
