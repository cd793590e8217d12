//! The formats of files, and how the format of a file is detected.

pub(crate) mod csv;
pub(crate) mod json;
pub(crate) mod parquet;
pub(crate) mod text;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use granary_types::Error;
use serde_json::Value;

/// The longest line or CSV record. A record may have 350 KB, which are 2 MB if every character is escaped.
pub const RECORD_BYTES_MAX: usize = 4 << 20;
/// The most rows in a batch.
pub(crate) const BATCH_ROWS: usize = 8_192;
/// The most columns of CSV and JSON lines. A feature group has at most 2,500 features.
const COLUMNS_MAX: usize = 10_000;
/// The number of bytes that determine the format. Every record is longer, so a stream always has them at once.
pub(crate) const HEAD_BYTES: usize = 6;
const UTF8_BOM: &[u8] = &[0xef, 0xbb, 0xbf];
/// The first bytes of an Arrow file. An Arrow stream lacks them.
pub(crate) const ARROW_FILE: &[u8] = b"ARROW1";

/// The first bytes of formats that are not supported.
const UNSUPPORTED_HEADS: [(&[u8], &str); 5] = [
    (b"Obj\x01", "an Avro file"),
    (b"PK\x03\x04", "a ZIP archive or an Excel workbook"),
    (&[0xfd, b'7', b'z', b'X', b'Z'], "compressed by xz"),
    (&[0xff, 0xfe], "text in UTF-16"),
    (&[0xfe, 0xff], "text in UTF-16"),
];
/// The extensions of formats that are not supported, and that their first bytes do not identify.
const UNSUPPORTED_EXTENSIONS: [&str; 6] = ["orc", "deflate", "snappy", "lz4", "br", "tar"];

/// The format of a file with rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Apache Parquet.
    Parquet,
    /// Arrow's IPC format, as a file (Feather) or as a stream.
    Arrow,
    /// With a header.
    Csv,
    /// One JSON object per line.
    JsonLines,
}

/// Some rows of a file.
#[derive(Debug, Clone)]
pub struct Rows {
    /// The columns of CSV and JSON lines are texts, or lists of texts. Those of JSON lines differ between batches.
    pub batch: RecordBatch,
    /// The line on which each row begins, from 1. Empty if the format has no lines.
    pub lines: Vec<u64>,
}

impl Format {
    /// Whether the file has lines of text, and no types.
    pub fn is_text(self) -> bool {
        matches!(self, Self::Csv | Self::JsonLines)
    }

    /// Detects the format of decompressed content by its first bytes, then by `requested`, then by the file's name.
    pub(crate) fn detect(head: &[u8], name: &str, requested: Option<Self>) -> Result<Self, Error> {
        let binary = match head {
            [b'P', b'A', b'R', b'1', ..] => Some((Self::Parquet, "a Parquet file")),
            [0xff, 0xff, 0xff, 0xff, ..] => Some((Self::Arrow, "an Arrow stream")),
            _ => head.starts_with(ARROW_FILE).then_some((Self::Arrow, "an Arrow file")),
        };
        match binary {
            Some((format, _)) if requested.is_none_or(|requested| requested == format) => return Ok(format),
            Some((_, what)) => return Err(Error::invalid(format!("is {what}, but --format is different"))),
            None => refuse_unsupported(head, name)?,
        }
        let first = head.strip_prefix(UTF8_BOM).unwrap_or(head).trim_ascii_start().first();
        let by_content = if matches!(first, Some(b'{' | b'[') | None) { Self::JsonLines } else { Self::Csv };
        match (requested.or_else(|| Self::of_name(name)).unwrap_or(by_content), first) {
            (Self::Parquet, _) => Err(Error::invalid("is not a complete Parquet file")),
            (Self::Arrow, _) => Err(Error::invalid("is not an Arrow file")),
            (Self::JsonLines, Some(b'[')) => Err(Error::invalid(
                "is a JSON array; expected one object per line, as `jq -c '.[]'` and pandas' \
                 to_json(orient=\"records\", lines=True) write it",
            )),
            (format, _) => Ok(format),
        }
    }

    fn of_name(name: &str) -> Option<Self> {
        match extension(name).as_str() {
            "jsonl" | "ndjson" | "json" => Some(Self::JsonLines),
            "csv" | "tsv" => Some(Self::Csv),
            "parquet" | "pq" => Some(Self::Parquet),
            "arrow" | "feather" | "ipc" => Some(Self::Arrow),
            _ => None,
        }
    }
}

/// Refuses a file from which a named index of pandas would get lost. pandas writes no column for an index of evenly
/// spaced integers, but describes the index in the metadata.
///
/// # Errors
/// `Invalid`.
pub fn check_pandas_index(schema: &Schema) -> Result<(), Error> {
    let pandas = schema.metadata().get("pandas").and_then(|text| serde_json::from_str::<Value>(text).ok());
    let indexes = pandas.iter().filter_map(|pandas| pandas["index_columns"].as_array()).flatten();
    match indexes.filter_map(|index| index["name"].as_str()).find(|name| schema.index_of(name).is_err()) {
        Some(name) => Err(Error::invalid(format!(
            "has the index {name:?} only in pandas' metadata: call reset_index() before writing"
        ))),
        None => Ok(()),
    }
}

fn refuse_unsupported(head: &[u8], name: &str) -> Result<(), Error> {
    let (extension, by_head) = (extension(name), UNSUPPORTED_HEADS.iter().find(|(first, _)| head.starts_with(first)));
    let what = match by_head {
        Some((_, what)) => (*what).to_owned(),
        None if UNSUPPORTED_EXTENSIONS.contains(&extension.as_str()) => format!("a .{extension} file"),
        None => return Ok(()),
    };
    Err(Error::invalid(format!(
        "is {what}; supported are Parquet, Arrow, and CSV or JSON lines in UTF-8, plain or compressed with gzip, zstd \
         or bzip2"
    )))
}

/// The extension in lower case, without that of a supported compression.
fn extension(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    let plain = [".gz", ".zst", ".bz2"].iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(&name);
    plain.rsplit_once('.').map(|(_, extension)| extension.to_owned()).unwrap_or_default()
}

fn error_in_line(line: u64, reason: &str) -> Error {
    Error::invalid(format!("line {line}: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_are_detected() {
        use Format::{Arrow, Csv, JsonLines, Parquet};
        for (head, name, requested, format) in [
            ("PAR1", "x.csv", None, Some(Parquet)),
            ("PAR1", "000000_0.snappy", None, Some(Parquet)),
            ("PAR1", "-", Some(Parquet), Some(Parquet)),
            ("ARROW1", "x.feather", None, Some(Arrow)),
            ("{\"id\":", "-", None, Some(JsonLines)),
            ("\u{feff}{\"i", "-", None, Some(JsonLines)),
            ("", "-", None, Some(JsonLines)),
            ("", "x.csv", None, Some(Csv)),
            ("id,at", "-", None, Some(Csv)),
            ("{a},b", "x.CSV.gz", None, Some(Csv)),
            ("{a},b", "-", Some(Csv), Some(Csv)),
            ("id\tat", "x.tsv", None, Some(Csv)),
            ("{\"id\":", "x.txt", None, Some(JsonLines)),
            ("PAR1", "x.parquet", Some(Csv), None),
            ("id,at", "x.parquet", None, None),
            ("", "x.parquet", None, None),
            ("[{\"id\"", "x.json", None, None),
            ("[{\"id\"", "-", None, None),
            ("PK\x03\x04..", "x.csv", None, None),
            ("\0\0\x01", "x.csv.snappy", None, None),
        ] {
            let detected = Format::detect(head.as_bytes(), name, requested);
            assert_eq!(detected.as_ref().ok(), format.as_ref(), "{head:?} {name} {detected:?}");
        }
    }
}
