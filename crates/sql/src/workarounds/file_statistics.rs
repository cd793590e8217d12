//! Keeps the statistics of users' Parquet files from changing answers.
//!
//! Parquet's bounds leave NaN out, and writers leave out the bounds of long texts. DataFusion 55 still takes a column whose
//! minimum equals its maximum for a constant, and does not read it. It also skips a row group whose only match is a NaN.
//! The tables of feature groups have no NaN, and their statistics come from Delta's log.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/15812>,
//! <https://github.com/apache/datafusion/issues/25226>.

use arrow::datatypes::Schema;
use datafusion::common::config::{ConfigOptions, TableParquetOptions};
use datafusion::datasource::file_format::parquet::ParquetFormat;

/// Keeps DataFusion from summing up the statistics of a file's row groups.
pub(super) fn distrust(options: &mut ConfigOptions) {
    options.execution.collect_statistics = false;
}

/// The format of a user's table. Row groups and pages are skipped only if no column can hold a NaN.
pub fn parquet_format(schema: &Schema) -> ParquetFormat {
    let has_floats = schema.flattened_fields().iter().any(|field| field.data_type().is_floating());
    let mut options = TableParquetOptions::default();
    options.global.pruning = !has_floats;
    options.global.enable_page_index = !has_floats;
    ParquetFormat::default().with_options(options)
}
