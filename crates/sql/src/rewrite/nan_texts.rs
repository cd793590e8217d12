//! Casts the text `NaN` to null instead of a float, because NaN is a missing value in the input of a load.

use arrow::array::{ArrayRef, AsArray, BooleanArray};
use arrow::compute::{cast, nullif};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable, LogicalPlan, TryCast};

use crate::plans::conversion::prepare;
use crate::plans::expressions::rewrite_expressions;

/// Makes each cast of the text `NaN` in a plan give null.
pub fn to_nulls(plan: LogicalPlan) -> Result<LogicalPlan> {
    rewrite_expressions(plan, &|expr| matches!(expr, Expr::Cast(_) | Expr::TryCast(_)), &rewrite_cast)
}

fn rewrite_cast(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    if let Expr::Cast(Cast { expr: text, field }) | Expr::TryCast(TryCast { expr: text, field }) = &mut expr
        && field.data_type().is_floating()
        && text.get_type(schema).is_ok_and(|kind| kind.is_string())
    {
        **text = prepare("granary_without_nan", std::mem::take(text), DataType::Utf8, without_nans);
        return Ok(Transformed::yes(expr));
    }
    Ok(Transformed::no(expr))
}

fn without_nans(texts: &ArrayRef, kind: &DataType) -> Result<ArrayRef> {
    let texts = cast(texts, kind)?;
    let is_nan = |text: &str| text.trim().trim_start_matches(['+', '-']).eq_ignore_ascii_case("nan");
    Ok(nullif(&texts, &BooleanArray::from_unary(texts.as_string::<i32>(), is_nan))?)
}
