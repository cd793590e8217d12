//! Measures a bare Parquet writer.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray};
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::WriterProperties;

use super::repeat;
use crate::closed_loop::Measurement;
use crate::data;

/// The number of rows in each call.
pub(crate) const ROWS: u64 = 10_000;

pub(super) fn measure(duration: Duration) -> anyhow::Result<Measurement> {
    let rows: Vec<Vec<data::Value>> = (0..ROWS).map(|key| data::values(key, 0).collect()).collect();
    let column = |index: usize| -> ArrayRef {
        let values = rows.iter().map(|row| &row[index]);
        match &rows[0][index] {
            data::Value::Fraction(_) => Arc::new(Float64Array::from_iter(values.map(|value| match value {
                data::Value::Fraction(value) => Some(*value),
                _ => None,
            }))),
            data::Value::Integer(_) => Arc::new(Int64Array::from_iter(values.map(|value| match value {
                data::Value::Integer(value) => Some(*value),
                _ => None,
            }))),
            data::Value::Text(_) => Arc::new(StringArray::from_iter_values(values.map(data::Value::to_string))),
        }
    };
    let columns = data::NAMES.iter().enumerate().map(|(index, name)| (name, column(index)));
    let batch = RecordBatch::try_from_iter(columns)?;
    let properties = WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::try_new(1)?)).build();
    repeat(duration, || {
        let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties.clone()))?;
        writer.write(&batch)?;
        writer.into_inner()?;
        Ok(())
    })
}
