//! Filters the rows of a load, and computes their features, by the SQL of its options.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions, make_array, new_null_array,
};
use arrow::compute::{cast, filter_record_batch, is_null, nullif, prep_null_mask_filter};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Schema};
use granary_auth::Caller;
use granary_ingest::PartitionValues;
use granary_proto::v1::LoadOptions;
use granary_query::{InputZone, QueryHandle};
use granary_types::{ApiError, FeatureGroup};

use super::plan::{ListedFile, in_file};
use crate::Error;

/// Converts the batches of one file after the other.
pub(super) struct Transform<'a> {
    query: &'a QueryHandle,
    caller: &'a Caller,
    group: &'a FeatureGroup,
    options: &'a LoadOptions,
    /// The columns that the present file has had so far.
    file_columns: Vec<FieldRef>,
}

/// Rows whose columns are meant to be features.
pub(super) struct Transformed {
    pub(super) rows: RecordBatch,
    /// With a filter, the index that each row has had before.
    pub(super) origins: Option<Vec<usize>>,
}

impl<'a> Transform<'a> {
    pub(super) fn new(
        query: &'a QueryHandle,
        caller: &'a Caller,
        group: &'a FeatureGroup,
        options: &'a LoadOptions,
    ) -> Self {
        Self { query, caller, group, options, file_columns: Vec::new() }
    }

    pub(super) fn begin_file(&mut self) {
        self.file_columns.clear();
    }

    /// # Errors
    /// `Invalid` for wrong SQL, and if an expression fails for a row.
    pub(super) async fn apply(&mut self, rows: &RecordBatch, file: Option<&ListedFile>) -> Result<Transformed, Error> {
        let (LoadOptions { select, filter, .. }, none) = (self.options, PartitionValues::default());
        let (features, columns) = file.map_or((&none, &none), |file| (&file.partition, &file.sql_partition));
        if select.is_empty() && filter.is_empty() {
            return Ok(Transformed { rows: features.add_to(rows), origins: None });
        }
        let input = columns.add_to(&self.with_earlier_columns(&without_nans(rows)?)?);
        let (mut rows, mut origins) = (if select.is_empty() { features.add_to(rows) } else { input.clone() }, None);
        if !filter.is_empty() {
            let is_kept = self.evaluate_filter(&input).await?;
            (rows, origins) = (filter_record_batch(&rows, &is_kept)?, Some(is_kept.values().set_indices().collect()));
        }
        if !select.is_empty() {
            let selected = self.run("select", select, &rows).await?;
            rows = self.with_feature_names(&selected)?;
        }
        Ok(Transformed { rows, origins })
    }

    /// A batch of JSON lines has only the keys that occur in it. The keys of earlier batches become columns of nulls.
    fn with_earlier_columns(&mut self, rows: &RecordBatch) -> Result<RecordBatch, Error> {
        let (mut fields, mut columns) = (rows.schema_ref().fields().to_vec(), rows.columns().to_vec());
        for earlier in self.file_columns.iter().filter(|field| rows.column_by_name(field.name()).is_none()) {
            fields.push(Arc::new(Field::clone(earlier).with_nullable(true)));
            columns.push(new_null_array(earlier.data_type(), rows.num_rows()));
        }
        self.file_columns.clone_from(&fields);
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)?)
    }

    /// The result has no nulls.
    async fn evaluate_filter(&self, rows: &RecordBatch) -> Result<BooleanArray, Error> {
        let result = self.run("where", &format!("({}\n)", self.options.filter), rows).await?;
        match result.column(0).as_boolean_opt().filter(|_| result.num_columns() == 1) {
            Some(mask) if mask.null_count() > 0 => Ok(prep_null_mask_filter(mask)),
            Some(mask) => Ok(mask.clone()),
            None => Err(ApiError::invalid("where: must be one condition, which is true or false").into()),
        }
    }

    async fn run(&self, clause: &str, list: &str, rows: &RecordBatch) -> Result<RecordBatch, ApiError> {
        let zone = match self.options.time_zone.as_str() {
            "" => InputZone::Unknown,
            "UTC" | "Etc/UTC" | "+00:00" => InputZone::Utc,
            _ => InputZone::Other,
        };
        self.query.select(self.caller, list, rows, zone).await.map_err(|error| in_file(clause, error.into()))
    }

    /// SQL ignores the case of names, and so do the features of a group among each other.
    fn with_feature_names(&self, rows: &RecordBatch) -> Result<RecordBatch, Error> {
        let renamed = |field: &FieldRef| {
            let feature = self.group.schema.features().iter().find(|it| it.name.eq_ignore_ascii_case(field.name()));
            Field::clone(field).with_name(feature.map_or(field.name(), |feature| &feature.name))
        };
        let fields: Vec<Field> = rows.schema_ref().fields().iter().map(renamed).collect();
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), rows.columns().to_vec(), &options)?)
    }
}

/// NaN is a missing value, also for `coalesce` and `IS NULL`.
fn without_nans(rows: &RecordBatch) -> Result<RecordBatch, Error> {
    let columns = rows.columns().iter().map(nans_to_nulls).collect::<Result<Vec<_>, _>>()?;
    let fields: Vec<_> = rows.schema_ref().fields().iter().zip(&columns).map(|(it, new)| field_for(it, new)).collect();
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)?)
}

/// Replaces NaN by null, also inside lists, structs and maps. The fields of a null struct become null too.
fn nans_to_nulls(column: &ArrayRef) -> Result<ArrayRef, Error> {
    if column.data_type().is_floating() {
        let numbers = cast(column, &DataType::Float64)?;
        return Ok(nullif(column, &BooleanArray::from_unary(numbers.as_primitive::<Float64Type>(), f64::is_nan))?);
    }
    let data = column.to_data();
    let children = match column.as_struct_opt() {
        // DataFusion 55 takes a field of a null struct from whatever lies below the null, which is 0 from PyArrow.
        Some(structs) => structs.columns().iter().map(|it| nullif(it, &is_null(column)?)).collect::<Result<_, _>>()?,
        None => data.child_data().iter().cloned().map(make_array).collect::<Vec<_>>(),
    };
    let children = children.iter().map(nans_to_nulls).collect::<Result<Vec<_>, _>>()?;
    let kind = match column.data_type() {
        DataType::List(item) => DataType::List(field_for(item, &children[0])),
        DataType::LargeList(item) => DataType::LargeList(field_for(item, &children[0])),
        DataType::FixedSizeList(item, len) => DataType::FixedSizeList(field_for(item, &children[0]), *len),
        DataType::Map(entries, is_sorted) => DataType::Map(field_for(entries, &children[0]), *is_sorted),
        DataType::Struct(fields) => {
            DataType::Struct(fields.iter().zip(&children).map(|(field, child)| field_for(field, child)).collect())
        }
        DataType::Dictionary(_, values) if values.is_floating() => return nans_to_nulls(&cast(column, values)?),
        _ => return Ok(Arc::clone(column)),
    };
    let children = children.iter().map(Array::to_data).collect();
    Ok(make_array(data.into_builder().data_type(kind).child_data(children).build()?))
}

/// The field with the type of its new values, and nullable if they need that.
fn field_for(field: &Field, values: &ArrayRef) -> FieldRef {
    let is_nullable = field.is_nullable() || values.null_count() > 0;
    Arc::new(field.clone().with_data_type(values.data_type().clone()).with_nullable(is_nullable))
}
