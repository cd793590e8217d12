//! Compares or combines a date with a timestamp in the timestamp's own unit.
//!
//! DataFusion 55 converts both to nanoseconds, which end in the year 2262. So `valid_to > t` fails for the usual open end,
//! December 31, 9999.

use std::sync::Arc;

use arrow::array::{AsArray, TimestampNanosecondArray};
use arrow::compute;
use arrow::datatypes::{DataType, Date32Type, TimeUnit, TimestampNanosecondType};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Between, BinaryExpr, Expr, ExprSchemable, LogicalPlan, cast};
use datafusion::optimizer::AnalyzerRule;

use crate::plans::computed_column::derive;
use crate::plans::expressions::rewrite_expressions;
use crate::refusals::comparison_check::COMPARING;

/// The most days from 1970 on, in both directions, whose midnight is in the range of nanoseconds.
const DAYS_MAX: i32 = 106_751;

/// The analyzer rule. It must run before the coercion of types.
#[derive(Debug)]
pub(crate) struct CompareFarDates;

impl AnalyzerRule for CompareFarDates {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let compares = |expr: &Expr| match expr {
            Expr::BinaryExpr(BinaryExpr { op, .. }) => COMPARING.contains(op),
            Expr::ScalarFunction(call) => ["coalesce", "greatest", "least", "nvl"].contains(&call.name()),
            other => matches!(other, Expr::Between(_)),
        };
        rewrite_expressions(plan, &compares, &|expr, schema| Ok(cast_dates(expr, schema)))
    }

    fn name(&self) -> &'static str {
        "compare_far_dates"
    }
}

fn cast_dates(mut comparison: Expr, schema: &DFSchema) -> Transformed<Expr> {
    let is_call = matches!(comparison, Expr::ScalarFunction(_));
    let operands: Vec<&mut Expr> = match &mut comparison {
        Expr::BinaryExpr(BinaryExpr { left, right, .. }) => vec![left, right],
        Expr::Between(Between { expr, low, high, .. }) => vec![expr, low, high],
        Expr::ScalarFunction(call) => call.args.iter_mut().collect(),
        _ => Vec::new(),
    };
    // The result of an operator is no time here, and determining the types of long chains would be slow.
    let kind = |operand: &Expr| (!matches!(operand, Expr::BinaryExpr(_))).then(|| operand.get_type(schema).ok())?;
    let kinds: Vec<Option<DataType>> = operands.iter().map(|operand| kind(operand)).collect();
    let time = kinds.iter().flatten().find(|kind| matches!(kind, DataType::Timestamp(..)));
    // A function would return the nanosecond that stands for a far date.
    let time = time.filter(|kind| !is_call || !matches!(kind, DataType::Timestamp(TimeUnit::Nanosecond, _)));
    let mut is_changed = false;
    for (operand, kind) in operands.into_iter().zip(&kinds) {
        if let (Some(DataType::Date32), Some(time)) = (kind, time) {
            *operand = to_timestamp(std::mem::take(operand), time.clone());
            is_changed = true;
        }
    }
    Transformed::new_transformed(comparison, is_changed)
}

/// A date that nanoseconds cannot hold becomes the first or the last of them, and so compares as it should.
fn to_timestamp(date: Expr, kind: DataType) -> Expr {
    if !matches!(kind, DataType::Timestamp(TimeUnit::Nanosecond, _)) {
        return cast(date, kind);
    }
    derive("granary_midnight", date, DataType::Date32, kind.clone(), move |dates| {
        let dates = dates.as_primitive::<Date32Type>();
        let near = compute::cast(&dates.unary::<_, Date32Type>(|day| day.clamp(-DAYS_MAX, DAYS_MAX)), &kind)?;
        let near = near.as_primitive::<TimestampNanosecondType>();
        let saturate = |day: i32, nanos| {
            if day.unsigned_abs() > DAYS_MAX.unsigned_abs() { i64::MAX * i64::from(day.signum()) } else { nanos }
        };
        let times: TimestampNanosecondArray = compute::binary(dates, near, saturate)?;
        Ok(Arc::new(times.with_data_type(kind.clone())))
    })
}
