//! Replaces large `VALUES` lists of constants by tables in memory, so that they are planned quickly.
//!
//! For DataFusion each value is an expression, which every optimizer rule visits. Planning a spine with 100,000 rows
//! took minutes. A table in memory is a single node of the plan.

use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::{MemTable, provider_as_source};
use datafusion::error::Result;
use datafusion::logical_expr::expr::Cast;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Values};

/// Smaller lists are not changed.
const ROWS_MIN: usize = 100;

/// Replaces large lists of constant rows in a plan by tables.
pub(crate) fn to_tables(plan: LogicalPlan) -> Result<LogicalPlan> {
    let to_table = |plan: LogicalPlan| match &plan {
        LogicalPlan::Values(values) if values.values.len() >= ROWS_MIN => match constants(values) {
            Some(rows) => table(rows, values).map(Transformed::yes),
            None => Ok(Transformed::no(plan)),
        },
        _ => Ok(Transformed::no(plan)),
    };
    Ok(plan.transform_up_with_subqueries(to_table)?.data)
}

/// The rows as a batch. `None` if a value is no constant, or cannot be converted to its type, for which DataFusion then
/// returns an error.
fn constants(values: &Values) -> Option<RecordBatch> {
    let column = |at: usize| {
        let column = values.values.iter().map(|row| constant(row.get(at)?)).collect::<Option<Vec<_>>>()?;
        ScalarValue::iter_to_array(column).ok()
    };
    let columns = (0..values.schema.fields().len()).map(column).collect::<Option<Vec<_>>>()?;
    RecordBatch::try_new(Arc::clone(values.schema.inner()), columns).ok()
}

fn constant(value: &Expr) -> Option<ScalarValue> {
    match value {
        Expr::Literal(value, _) => Some(value.clone()),
        Expr::Cast(Cast { expr, field }) => constant(expr)?.cast_to(field.data_type()).ok(),
        Expr::Negative(value) => constant(value)?.arithmetic_negate().ok(),
        _ => None,
    }
}

fn table(rows: RecordBatch, values: &Values) -> Result<LogicalPlan> {
    let table = MemTable::try_new(rows.schema(), vec![vec![rows]])?;
    let scan = LogicalPlanBuilder::scan("values", provider_as_source(Arc::new(table)), None)?;
    let columns = scan.schema().columns().into_iter().zip(values.schema.fields());
    // The columns of `VALUES` have no table name.
    let columns: Vec<Expr> = columns.map(|(column, field)| Expr::Column(column).alias(field.name())).collect();
    scan.project(columns)?.build()
}
