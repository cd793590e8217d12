//! Writes rows as CSV. A null is an empty field and an empty text is `""`, which Arrow's writer cannot tell apart.

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use granary_types::Error;

/// Texts of one width sort as their times do.
const TIME: &str = "%Y-%m-%dT%H:%M:%S%.9f";
const TIME_WITH_ZONE: &str = "%Y-%m-%dT%H:%M:%S%.9f%:z";

/// # Errors
/// `Invalid` if a column has collections.
fn check_columns(schema: &Schema) -> Result<(), Error> {
    let Some(field) = schema.fields().iter().find(|field| field.data_type().is_nested()) else { return Ok(()) };
    Err(Error::invalid(format!("CSV cannot hold the collections in column {:?}: use Parquet or JSON", field.name())))
}

/// The lines of a batch.
pub(super) fn lines(batch: &RecordBatch, with_header: bool) -> anyhow::Result<String> {
    check_columns(batch.schema_ref())?;
    let options = FormatOptions::new().with_timestamp_format(Some(TIME)).with_timestamp_tz_format(Some(TIME_WITH_ZONE));
    let formatters = batch.columns().iter().map(|it| Ok((ArrayFormatter::try_new(it, &options)?, it.logical_nulls())));
    let (columns, mut out, mut text) = (formatters.collect::<anyhow::Result<Vec<_>>>()?, String::new(), String::new());
    for (index, field) in batch.schema_ref().fields().iter().enumerate().filter(|_| with_header) {
        push_field(&mut out, Some(field.name()), index + 1 == columns.len());
    }
    for row in 0..batch.num_rows() {
        for (index, (formatter, nulls)) in columns.iter().enumerate() {
            text.clear();
            formatter.value(row).write(&mut text)?;
            // Readers skip an empty line.
            let is_null = columns.len() > 1 && nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
            push_field(&mut out, (!is_null).then_some(&text), index + 1 == columns.len());
        }
    }
    Ok(out)
}

fn push_field(out: &mut String, text: Option<&String>, is_last: bool) {
    match text {
        Some(text) if text.is_empty() || text.contains([',', '"', '\n', '\r']) => {
            out.extend(["\"", &text.replace('"', "\"\""), "\""]);
        }
        text => out.extend(text.map(String::as_str)),
    }
    out.push(if is_last { '\n' } else { ',' });
}
