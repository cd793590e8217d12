//! Reads results in pages. A page's token is the position of its first byte in the result's file.

use arrow::datatypes::DataType;
use bytes::{Buf, BytesMut};
use futures::StreamExt;
use object_store::{GetOptions, GetRange};
use serde_json::{Value, json};

use super::executions::{Column, Execution, FinalState};
use super::{Athena, store_failed, values};
use crate::json::{AwsError, JsonResult};
use crate::object_paths::S3Uri;

/// The most rows of a page, as on AWS.
const ROWS_MAX: usize = 1_000;
/// The approximate size limit of a page, in bytes: a page of long strings has fewer rows.
const PAGE_BYTES_MAX: usize = 8 << 20;

fn invalid(message: impl Into<String>) -> AwsError {
    AwsError::new("InvalidRequestException", message)
}

/// A page of an execution's result, or of its manifest if `kind` is `DATA_MANIFEST`. The first page of a query begins
/// with the names of the columns.
pub(super) async fn read_page(
    athena: &Athena,
    execution: &Execution,
    kind: Option<&str>,
    token: Option<&str>,
    max: Option<usize>,
) -> JsonResult {
    let state = execution.state();
    let Some(ended) = execution.ended.as_ref().filter(|ended| ended.state == FinalState::Succeeded) else {
        let finished = execution.ended.is_some();
        return Err(invalid(if finished {
            format!("Query did not finish successfully. Final query state: {state}")
        } else {
            format!("Query has not yet finished. Current state: {state}")
        }));
    };
    let max = max.unwrap_or(ROWS_MAX);
    if !(1..=ROWS_MAX).contains(&max) {
        return Err(invalid(format!("MaxResults must be 1 to {ROWS_MAX}")));
    }
    let from = match token {
        None => 0,
        Some(token) => offset_of(token, &execution.id).ok_or_else(|| invalid("NextToken is not one of this result"))?,
    };
    let (output, path_column) = (&execution.submission.output, [values::column("path", &DataType::Utf8)]);
    let ((rows, next), columns) = match (kind.unwrap_or("DATA_ROWS"), &ended.manifest) {
        ("DATA_ROWS", _) if output.ends_with(".csv") || output.ends_with(".txt") => {
            (rows(athena, output, output.ends_with(".csv"), from, max).await?, &ended.columns[..])
        }
        // The result was written to a table or to separate files.
        ("DATA_ROWS", _) => ((Vec::new(), None), &ended.columns[..]),
        ("DATA_MANIFEST", Some(manifest)) => (rows(athena, manifest, false, from, max).await?, &path_column[..]),
        ("DATA_MANIFEST", None) => return Err(invalid("Only CREATE TABLE AS and UNLOAD have a manifest")),
        (other, _) => return Err(invalid(format!("QueryResultType is DATA_ROWS or DATA_MANIFEST, not {other}"))),
    };
    Ok(json!({
        "UpdateCount": ended.rows_changed(),
        "ResultSet": {
            "Rows": rows,
            "ResultSetMetadata": { "ColumnInfo": columns.iter().map(column_info).collect::<Vec<_>>() },
        },
        "NextToken": next.map(|at| format!("{at}-{}", execution.id)),
    }))
}

impl super::executions::ExecutionEnd {
    /// The number of rows that a statement wrote into a table.
    fn rows_changed(&self) -> u64 {
        if self.manifest.is_some() { self.rows } else { 0 }
    }
}

fn offset_of(token: &str, id: &str) -> Option<u64> {
    let (offset, of) = token.split_once('-')?;
    (of == id).then(|| offset.parse().ok())?
}

/// Reads rows of the file `output`, starting at byte `from`. Returns them with the start of the next page.
async fn rows(
    athena: &Athena,
    output: &str,
    csv: bool,
    from: u64,
    max: usize,
) -> Result<(Vec<Value>, Option<u64>), AwsError> {
    let gone = || invalid("Could not find results");
    let uri = S3Uri::parse(output).map_err(|_| gone())?;
    let path = athena.paths.object(&uri.bucket, &uri.key).map_err(|_| gone())?;
    let options = GetOptions { range: (from > 0).then_some(GetRange::Offset(from)), ..GetOptions::default() };
    let found = match athena.documents.store().get_opts(&path, options).await {
        Ok(found) => found,
        Err(object_store::Error::NotFound { .. }) => return Err(gone()),
        Err(error) => return Err(store_failed(&error)),
    };
    let size = found.meta.size;
    let mut chunks = found.into_stream();
    let mut buffer = RecordBuffer::default();
    let (mut rows, mut at) = (Vec::new(), from);
    let full = |rows: &Vec<Value>, at: u64| rows.len() == max || at - from >= PAGE_BYTES_MAX as u64;
    loop {
        let chunk = chunks.next().await.transpose().map_err(|error| store_failed(&error))?;
        let ended = chunk.is_none();
        if !buffer.add(&chunk.unwrap_or_default()) && !ended {
            continue;
        }
        while !full(&rows, at) {
            let Some((fields, len)) = buffer.record(csv) else { break };
            rows.push(json!({ "Data": fields.iter().map(datum).collect::<Vec<_>>() }));
            at += len as u64;
        }
        if ended || full(&rows, at) {
            break;
        }
    }
    Ok((rows, (at < size).then_some(at)))
}

/// Buffers the bytes of a result, starting at a record's first byte.
#[derive(Debug, Default)]
struct RecordBuffer {
    bytes: BytesMut,
    /// The number of bytes that were parsed without finding a complete record.
    parsed: usize,
}

impl RecordBuffer {
    /// Adds a chunk; returns whether to parse records now. After an incomplete record it waits for twice as many bytes,
    /// so that a long record is parsed only a few times, whatever the size of the chunks.
    fn add(&mut self, chunk: &[u8]) -> bool {
        self.bytes.extend_from_slice(chunk);
        self.bytes.len() >= self.parsed * 2
    }

    /// Removes the first record and returns it with its length; `None` if it is incomplete.
    fn record(&mut self, csv: bool) -> Option<(Vec<Option<String>>, usize)> {
        let found = parse_one(&self.bytes, csv);
        match &found {
            Some((_, len)) => {
                self.bytes.advance(*len);
                self.parsed = 0;
            }
            None => self.parsed = self.bytes.len(),
        }
        found
    }
}

/// Parses a record of a query's result, or a line of another statement's result, whose fields are separated by tabs.
fn parse_one(text: &[u8], csv: bool) -> Option<(Vec<Option<String>>, usize)> {
    if csv {
        return values::parse_record(text);
    }
    let end = text.iter().position(|byte| *byte == b'\n')?;
    let line = String::from_utf8_lossy(&text[..end]);
    Some((line.split('\t').map(|field| Some(field.to_owned())).collect(), end + 1))
}

fn datum(field: &Option<String>) -> Value {
    match field {
        Some(value) => json!({ "VarCharValue": value }),
        None => json!({}),
    }
}

fn column_info(column: &Column) -> Value {
    json!({
        "CatalogName": "hive",
        "SchemaName": "",
        "TableName": "",
        "Name": column.name,
        "Label": column.name,
        "Type": column.kind,
        "Precision": column.precision,
        "Scale": column.scale,
        "Nullable": "UNKNOWN",
        "CaseSensitive": column.kind == "varchar",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_record_is_parsed_only_a_few_times() {
        let text = format!("\"{}\"\n\"b\"\n", "a".repeat(10_000));
        let mut buffer = RecordBuffer::default();
        let (mut found, mut looks) = (Vec::new(), 0);
        for byte in text.bytes() {
            if buffer.add(&[byte]) {
                looks += 1;
                found.extend(buffer.record(true));
            }
        }
        assert!(looks < 30, "{looks}");
        // At the end of the file the rest is always parsed.
        while let Some(record) = buffer.record(true) {
            found.push(record);
        }
        let lens: Vec<usize> = found.iter().map(|(_, len)| *len).collect();
        assert_eq!(lens, [10_003, 4]);
    }

    #[test]
    fn a_token_is_valid_for_one_result_only() {
        let id = "0190c1a4-0000-7000-8000-000000000000";
        assert_eq!(offset_of(&format!("17-{id}"), id), Some(17));
        for wrong in ["17", "x-0190", &format!("-{id}"), "17-0190c1a4-0000-7000-8000-000000000001"] {
            assert_eq!(offset_of(wrong, id), None, "{wrong}");
        }
    }
}
