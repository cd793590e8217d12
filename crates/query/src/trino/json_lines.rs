//! Splits the lines of a user's JSON table into the texts of its columns. As in Athena, the names of members may be in any case.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, ListBuilder, StringBuilder};
use datafusion::common::{Result, exec_datafusion_err};
use granary_sql::functions::json_path::unquoted;
use serde_json::value::RawValue;

/// For each line, a list with the text of each of the columns `names`, which are in lower case.
///
/// # Errors
/// For a line that is no JSON object.
pub(super) fn split(lines: &ArrayRef, names: &[String]) -> Result<ArrayRef> {
    let mut rows = ListBuilder::new(StringBuilder::new());
    for line in lines.as_string::<i32>() {
        // DataFusion may call this before the filter that removes blank lines.
        let line = line.filter(|line| !line.trim().is_empty()).unwrap_or("{}");
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(line)
            .map_err(|error| exec_datafusion_err!("HIVE_CURSOR_ERROR: a line is no JSON object: {error}"))?;
        let members: BTreeMap<_, _> = members.into_iter().map(|(name, value)| (name.to_lowercase(), value)).collect();
        rows.append_value(names.iter().map(|name| unquoted(members.get(name)?)));
    }
    Ok(Arc::new(rows.finish()))
}
