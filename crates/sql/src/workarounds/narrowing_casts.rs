//! Hides the casts that can change a value from the optimizer.
//!
//! DataFusion 55 turns `CAST(x AS t) = 3` into `x = 3` if the constant fits the type of `x`. That is wrong if the cast rounds
//! `x`, or if `TRY_CAST` makes it null. It also takes the times of day of sorted timestamps for sorted.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/23095>,
//! <https://github.com/apache/datafusion/issues/24702>.

use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable, LogicalPlan, TryCast};
use datafusion::optimizer::AnalyzerRule;

use crate::plans::conversion::convert;
use crate::plans::expressions::rewrite_expressions;

/// The analyzer rule. It must run after the coercion of types.
#[derive(Debug)]
pub(crate) struct HideNarrowingCasts;

impl AnalyzerRule for HideNarrowingCasts {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        rewrite_expressions(plan, &|expr| matches!(expr, Expr::Cast(_) | Expr::TryCast(_)), &hide)
    }

    fn name(&self) -> &'static str {
        "hide_narrowing_casts"
    }
}

fn hide(mut cast: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let is_safe = matches!(cast, Expr::TryCast(_));
    let (Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field })) = &mut cast else {
        return Ok(Transformed::no(cast));
    };
    let to = field.data_type().clone();
    let may_narrow = value.as_literal().is_none()
        && (digits(&to).is_some() || matches!(to, DataType::Timestamp(..) | DataType::Time32(_) | DataType::Time64(_)));
    if !may_narrow || !value.get_type(schema).is_ok_and(|from| narrows(&from, &to)) {
        return Ok(Transformed::no(cast));
    }
    let value = std::mem::take(&mut **value);
    Ok(Transformed::yes(match is_safe {
        true => convert("granary_try_narrow", value, to, |values, to| Ok(arrow::compute::cast(values, to)?)),
        false => convert("granary_narrow", value, to, |values, to| {
            Ok(cast_with_options(values, to, &CastOptions { safe: false, ..CastOptions::default() })?)
        }),
    }))
}

/// The digits of an exact number before and after the point.
fn digits(kind: &DataType) -> Option<(i16, i16)> {
    Some(match kind {
        DataType::Int8 => (3, 0),
        DataType::Int16 => (5, 0),
        DataType::Int32 => (10, 0),
        DataType::Int64 => (19, 0),
        DataType::Decimal128(precision, scale) => (i16::from(*precision) - i16::from(*scale), i16::from(*scale)),
        _ => return None,
    })
}

fn narrows(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::Timestamp(from, _), DataType::Timestamp(to, _)) => return to < from,
        (DataType::Timestamp(..), DataType::Time32(_) | DataType::Time64(_)) => return true,
        _ => {}
    }
    let (Some(has), Some(keeps)) = (digits(from), digits(to)) else { return false };
    keeps.0 < has.0 || keeps.1 < has.1 || (keeps.0 == has.0 && from.is_decimal() && to.is_integer())
}
