//! Reads the external files as Arrow batches, by the rules of `docs/reference/files.md`.
//!
//! `granary ingest`, `granary load` and the label files of `granary training-set` all use this one reader: [`find_files`]
//! lists the files, and [`InputFile::open`] reads one. The Python client sends CSV and JSON lines to the query service,
//! which parses them with the same [`TextDecoder`], and which applies [`PartitionValues`] and [`LocalZone`] to every load.
//!
//! A file that can be read in two ways is refused, and the error names the option that decides.
//!
//! [`columns`] converts the batches, and the Arrow streams of clients, to the values of features.

pub mod columns;
mod format;
mod labels;
mod partition;
mod source;
mod time;

pub use format::csv::{CsvEscape, CsvOptions};
pub use format::json::{
    JsonMember, Literal, check_literal, parse_json_list, parse_json_record, parse_json_value, without_later_literals,
};
pub use format::parquet::{check_calendar, is_int96, object_has_old_calendar, with_arrow_schema, with_exact_int96};
pub use format::text::TextDecoder;
pub use format::{Format, RECORD_BYTES_MAX, Rows, check_pandas_index};
pub use labels::{FLOATS_FROM_TEXTS, LabelFiles};
pub use partition::{PartitionValues, TIME_DIRECTORIES, partition_columns};
pub use source::bucket::{BucketOpener, BucketPath};
pub use source::file::{BytesRead, InputFile, OpenFile, RowReader};
pub use source::tables::{TableFormat, table_in_store};
pub use source::{TableLocation, find_delta_table, find_files};
pub use time::LocalZone;
