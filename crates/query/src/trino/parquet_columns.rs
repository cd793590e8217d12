//! Finds the columns of a user's table in a Parquet file as Athena does: without regard to case, and without losing fractions.
//!
//! Glue keeps names in lower case. DataFusion would take the file's `customerId` for another column, and return nulls.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Result, exec_err};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr_adapter::{
    DefaultPhysicalExprAdapterFactory, PhysicalExprAdapter, PhysicalExprAdapterFactory,
};
use granary_sql::type_names::type_name;

/// Makes a [`ColumnsOfFile`] for each file.
#[derive(Debug)]
pub(super) struct MatchColumns;

#[derive(Debug)]
struct ColumnsOfFile {
    table: SchemaRef,
    file: SchemaRef,
    /// For the table's columns under the names that the file has.
    inner: Arc<dyn PhysicalExprAdapter>,
}

impl PhysicalExprAdapterFactory for MatchColumns {
    fn create(&self, table: SchemaRef, file: SchemaRef) -> Result<Arc<dyn PhysicalExprAdapter>> {
        let as_in_file = |field: &Field| field.clone().with_name(find(file.fields(), field).unwrap_or(field).name());
        let renamed: Fields = table.fields().iter().map(|field| as_in_file(field)).collect();
        let inner = DefaultPhysicalExprAdapterFactory.create(Arc::new(Schema::new(renamed)), Arc::clone(&file))?;
        Ok(Arc::new(ColumnsOfFile { table, file, inner }))
    }
}

impl PhysicalExprAdapter for ColumnsOfFile {
    fn rewrite(&self, expr: Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
        let rename = |expr: Arc<dyn PhysicalExpr>| {
            let Some(column) = expr.downcast_ref::<Column>() else { return Ok(Transformed::no(expr)) };
            let declared = self.table.field_with_name(column.name()).ok();
            let Some((declared, stored)) = declared.and_then(|it| Some((it, find(self.file.fields(), it)?))) else {
                return Ok(Transformed::no(expr));
            };
            check_type(declared.name(), declared.data_type(), stored.data_type())?;
            Ok(Transformed::yes(Arc::new(Column::new(stored.name(), column.index())) as _))
        };
        self.inner.rewrite(expr.transform_up(rename)?.data)
    }
}

/// The field with the name of `wanted`, or else one whose name differs in case.
fn find<'a>(fields: &'a Fields, wanted: &Field) -> Option<&'a Field> {
    let in_other_case = || fields.iter().find(|field| field.name().to_lowercase() == wanted.name().to_lowercase());
    fields.find(wanted.name()).map(|(_, field)| field).or_else(in_other_case).map(AsRef::as_ref)
}

/// Refuses a conversion that would cut off fractions, or would guess the unit of a time.
fn check_type(column: &str, declared: &DataType, stored: &DataType) -> Result<()> {
    use DataType::{Decimal128, LargeList, List};
    let scale =
        |kind: &DataType| if let Decimal128(_, scale) = kind { Some(*scale) } else { kind.is_integer().then_some(0) };
    let loses_digits = scale(declared).is_some_and(|digits| stored.is_floating() || scale(stored) > Some(digits));
    match (declared, stored) {
        (List(declared), List(stored) | LargeList(stored)) => {
            check_type(column, declared.data_type(), stored.data_type())
        }
        _ if loses_digits || (declared.is_temporal() && stored.is_numeric()) => {
            let (declared, stored) = (type_name(declared), type_name(stored));
            exec_err!("HIVE_BAD_DATA: column {column} is {stored} in a file, but {declared} in the table")
        }
        _ => Ok(()),
    }
}
