//! Converts the columns of a result to types and names that the output formats can hold.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, StringArray, make_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Schema};
use arrow::error::ArrowError;
use granary_query::interval_texts;
use granary_types::Scalar;

/// Converts intervals and bytes for an output in text. Bytes become Base64, which puts and loads read. Arrow would write
/// hex digits, which a load would take for Base64 of other bytes.
pub(in crate::commands) fn for_text(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let batch = with_interval_texts(batch)?;
    let columns = batch.columns().iter().map(with_base64).collect::<Result<Vec<_>, _>>()?;
    with_columns(&batch, batch.schema_ref().fields().iter().zip(&columns).map(field_for).collect(), columns)
}

fn with_base64(column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    if column.data_type().is_binary() {
        let bytes = cast(column, &DataType::LargeBinary)?;
        let texts = bytes.as_binary::<i64>().iter().map(|bytes| Some(Scalar::Bytes(bytes?).text()));
        return Ok(Arc::new(texts.collect::<StringArray>()));
    }
    let data = column.to_data();
    let children = data.child_data().iter().map(|child| with_base64(&make_array(child.clone())));
    let children = children.collect::<Result<Vec<_>, _>>()?;
    let kind = match column.data_type() {
        DataType::List(item) => DataType::List(field_for((item, &children[0]))),
        DataType::LargeList(item) => DataType::LargeList(field_for((item, &children[0]))),
        DataType::Struct(parts) => DataType::Struct(parts.iter().zip(&children).map(field_for).collect()),
        _ => return Ok(Arc::clone(column)),
    };
    Ok(make_array(
        data.into_builder().data_type(kind).child_data(children.iter().map(Array::to_data).collect()).build()?,
    ))
}

fn field_for((field, values): (&FieldRef, &ArrayRef)) -> FieldRef {
    Arc::new(field.as_ref().clone().with_data_type(values.data_type().clone()))
}

/// Formats intervals as Trino does, `2 00:00:00.000`, instead of as ISO 8601 does.
pub(super) fn with_interval_texts(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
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
pub(super) fn for_json(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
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
pub(super) fn with_unique_names(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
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
