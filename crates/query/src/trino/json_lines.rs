//! Converts the lines of a user's JSON table to rows. As in Athena, the names of members may be in any case.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StructArray};
use arrow::datatypes::{Fields, Schema};
use arrow::json::ReaderBuilder;
use datafusion::common::{Result, exec_datafusion_err};
use serde_json::value::RawValue;

/// One struct for each line. A blank line gives nulls, because DataFusion may call this before the filter that removes such lines.
///
/// # Errors
/// For a line that is no JSON object, and for a value that does not have the type of its column.
pub(super) fn parse(lines: &ArrayRef, columns: &Fields) -> Result<ArrayRef> {
    let schema = Arc::new(Schema::new(columns.clone()));
    let mut decoder = ReaderBuilder::new(schema).with_batch_size(lines.len() + 1).build_decoder()?;
    for line in lines.as_string::<i32>() {
        let line = with_names_of(columns, line.filter(|line| !line.trim().is_empty()).unwrap_or("{}"));
        let line =
            line.map_err(|error| exec_datafusion_err!("HIVE_CURSOR_ERROR: a line is no row of the table: {error}"))?;
        decoder.decode(line.as_bytes())?;
    }
    Ok(Arc::new(decoder.flush()?.map_or_else(|| StructArray::new_null(columns.clone(), 0), StructArray::from)))
}

/// An object with the names of its members as `columns` has them. Numbers keep their digits.
fn with_names_of(columns: &Fields, line: &str) -> serde_json::Result<String> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_str(line)?;
    let members: BTreeMap<_, _> = members.into_iter().map(|(name, value)| (name.to_lowercase(), value)).collect();
    let found = columns.iter().filter_map(|column| Some((column.name(), *members.get(&column.name().to_lowercase())?)));
    serde_json::to_string(&found.collect::<BTreeMap<_, _>>())
}
