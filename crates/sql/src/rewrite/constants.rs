//! Computes constant expressions of a statement that is not planned yet, such as the version of a table.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Schema, TimeUnit, TimestampMicrosecondType, UInt64Type};
use datafusion::common::DFSchema;
use datafusion::common::tree_node::TreeNode;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::Expr as Planned;
use datafusion::optimizer::simplify_expressions::{ExprSimplifier, SimplifyContext};
use datafusion::sql::sqlparser::ast::{Expr, ExprWithAlias};

use super::interval_literals::IntervalRewriter;
use crate::limits::values::rules::check_constant;
use crate::syntax::visitor::rewrite_expression;

/// Computes an expression without columns. The result has one row. `what` names the value in errors.
pub fn evaluate(state: &SessionState, mut expr: Expr, what: &str) -> Result<ArrayRef> {
    let _ = rewrite_expression(&mut expr, &mut IntervalRewriter);
    let no_columns = DFSchema::empty();
    let planned = state.create_logical_expr_from_sql_expr(ExprWithAlias { expr, alias: None }, &no_columns)?;
    check_constant(planned.clone())?;
    // Only the simplifier computes `current_timestamp`.
    let context = SimplifyContext::builder()
        .with_config_options(Arc::clone(state.config_options()))
        .with_query_execution_start_time(state.execution_props().query_execution_start_time);
    let simplifier = ExprSimplifier::new(context.build());
    let simplified = simplifier.simplify(simplifier.coerce(planned, &no_columns)?)?;
    if simplified.exists(|part| Ok(is_subquery(part)))? {
        return Err(DataFusionError::Plan(format!("{what} must be a constant, not a subquery")));
    }
    let one_row = RecordBatchOptions::new().with_row_count(Some(1));
    let row = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &one_row)?;
    state.create_physical_expr(simplified, &no_columns)?.evaluate(&row)?.into_array(1)
}

fn is_subquery(expr: &Planned) -> bool {
    matches!(expr, Planned::ScalarSubquery(_) | Planned::InSubquery(_) | Planned::Exists(_))
}

/// The value of an integer from 0 on; `None` for any other.
pub fn unsigned_of(value: &ArrayRef) -> Option<u64> {
    Some(converted(value, value.data_type().is_integer(), &DataType::UInt64)?.as_primitive::<UInt64Type>().value(0))
}

/// A timestamp, a date or a text with one, in microseconds since the Unix epoch; `None` for any other value. A time without
/// a zone is in UTC.
pub fn micros_of(value: &ArrayRef) -> Option<i64> {
    let is_time =
        value.data_type().is_string() || matches!(value.data_type(), DataType::Timestamp(..) | DataType::Date32);
    let time = converted(value, is_time, &DataType::Timestamp(TimeUnit::Microsecond, None))?;
    Some(time.as_primitive::<TimestampMicrosecondType>().value(0))
}

/// `None` if the value may not or cannot be converted, or is null.
fn converted(value: &ArrayRef, is_allowed: bool, kind: &DataType) -> Option<ArrayRef> {
    is_allowed.then(|| cast(value, kind).ok()).flatten().filter(|value| value.is_valid(0))
}
