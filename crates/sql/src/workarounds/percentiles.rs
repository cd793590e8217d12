//! Computes `percentile_cont` with all digits.
//!
//! DataFusion 55 cuts the weight of its interpolation to six digits, so the 0.7 percentile of 0, 0, 0 and 1,000,000 is 99,999.
//! A call becomes a function of `array_agg`. Both keep all values of a group in memory.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/25266>.

use std::sync::Arc;

use arrow::array::{AsArray, Float64Array};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{Result, exec_err};
use datafusion::execution::FunctionRegistry;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, CastKind, ExactNumberInfo, Expr, Function, FunctionArguments, Ident};

use crate::syntax::ast::{argument, argument_expression, call};
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// Its arguments are the values, the fraction, and whether the order is descending.
const PERCENTILE: &str = "granary_percentile";

pub(super) fn to_arrays(statement: &mut Statement) {
    let _ = rewrite_statement(statement, &mut Percentiles);
}

pub(super) fn register(state: &mut SessionState) -> Result<()> {
    let arguments = vec![DataType::new_list(DataType::Float64, true), DataType::Float64, DataType::Boolean];
    let function = create_udf(PERCENTILE, arguments, DataType::Float64, Volatility::Immutable, Arc::new(percentiles));
    state.register_udf(Arc::new(function)).map(drop)
}

struct Percentiles;

impl Rewriter for Percentiles {
    fn leave_expression(&mut self, expression: &mut Expr) {
        if let Expr::Function(function) = expression
            && ["percentile_cont", "quantile_cont"].contains(&function.name.to_string().to_lowercase().as_str())
            && let Some(replacement) = of_array(function.clone())
        {
            *expression = replacement;
        }
    }
}

/// Keeps `DISTINCT`, `FILTER` and `OVER`. `None` for an invalid call, which DataFusion refuses.
fn of_array(mut function: Function) -> Option<Expr> {
    let FunctionArguments::List(list) = &mut function.args else { return None };
    let arguments: Vec<Expr> = list.args.iter().map(argument_expression).collect::<Option<_>>()?;
    let order = std::mem::take(&mut function.within_group);
    let (value, fraction, is_descending) = match (arguments.as_slice(), order.as_slice()) {
        ([value, fraction], []) if list.clauses.is_empty() => (value, fraction, false),
        ([fraction], [key]) => (&key.expr, fraction, key.options.asc == Some(false)),
        _ => return None,
    };
    let (expr, data_type) = (Box::new(value.clone()), ast::DataType::Double(ExactNumberInfo::None));
    list.args = vec![argument(Expr::Cast { kind: CastKind::Cast, expr, data_type, array: false, format: None })];
    function.name = Ident::new("array_agg").into();
    let is_descending = Expr::value(ast::Value::Boolean(is_descending));
    Some(call(PERCENTILE, vec![Expr::Function(function), fraction.clone(), is_descending]))
}

fn percentiles(arguments: &[ColumnarValue]) -> Result<ColumnarValue> {
    let arguments = ColumnarValue::values_to_arrays(arguments)?;
    let (lists, fractions) = (arguments[0].as_list::<i32>(), arguments[1].as_primitive::<Float64Type>());
    let rows = lists.iter().zip(fractions).zip(arguments[2].as_boolean()).map(|((values, fraction), is_descending)| {
        let Some(fraction) = fraction.filter(|fraction| (0.0..=1.0).contains(fraction)) else {
            return exec_err!("the fraction of a percentile must be between 0 and 1");
        };
        let Some(values) = values else { return Ok(None) };
        let mut values: Vec<f64> = values.as_primitive::<Float64Type>().iter().flatten().collect();
        // A NaN may have either sign.
        values.sort_unstable_by(|one, other| one.is_nan().cmp(&other.is_nan()).then(one.total_cmp(other)));
        if is_descending == Some(true) {
            values.reverse();
        }
        Ok(interpolate(&values, fraction))
    });
    Ok(ColumnarValue::Array(Arc::new(rows.collect::<Result<Float64Array>>()?)))
}

#[expect(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an index")]
fn interpolate(sorted: &[f64], fraction: f64) -> Option<f64> {
    let position = fraction * sorted.len().checked_sub(1)? as f64;
    let (below, above) = (sorted[position.floor() as usize], sorted[position.ceil() as usize]);
    let weight = position.fract();
    Some(if below.total_cmp(&above).is_eq() { below } else { below * (1.0 - weight) + above * weight })
}
