//! Checks the offsets of `RANGE` frames, and applies them to times with microseconds.
//!
//! DataFusion 55 has these faults:
//!
//! * It drops the part of an offset that is finer than the key. On a date, `INTERVAL '1' second PRECEDING` is the current row.
//! * It never moves the bound of a frame back. But a month before 31 March 06:00 is earlier than a month before 30 March 12:00.
//! * If it cannot add the offset to the key, as for the text of an event time, it takes the frame for unbounded.
//! * It reads a number without a unit as an interval.

use std::sync::Arc;

use arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue, plan_err};
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Window, WindowFrameBound, WindowFrameUnits, cast};
use datafusion::optimizer::AnalyzerRule;

use crate::sql::type_names::type_name;

/// The analyzer rule. It must run before the coercion of types, while offsets are still the texts of the query.
#[derive(Debug)]
pub(super) struct CheckRangeFrames;

impl AnalyzerRule for CheckRangeFrames {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |plan| match plan {
            LogicalPlan::Window(window) if check_window(&window)? => with_microseconds(window).map(Transformed::yes),
            other => Ok(Transformed::no(other)),
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "check_range_frames"
    }
}

/// Returns whether a frame has an offset on a key that is coarser than microseconds.
fn check_window(window: &Window) -> Result<bool> {
    let mut is_coarse = false;
    for expr in &window.window_expr {
        expr.apply(|expr| {
            if let Expr::WindowFunction(call) = expr {
                is_coarse |= check_frame(&call.params, window.input.schema())?;
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    Ok(is_coarse)
}

fn check_frame(call: &WindowFunctionParams, schema: &DFSchema) -> Result<bool> {
    let (frame, mut is_coarse) = (&call.window_frame, false);
    let (WindowFrameUnits::Range, Some(key)) = (frame.units, call.order_by.first()) else { return Ok(false) };
    for bound in [&frame.start_bound, &frame.end_bound] {
        if let WindowFrameBound::Preceding(ScalarValue::Utf8(Some(offset)))
        | WindowFrameBound::Following(ScalarValue::Utf8(Some(offset))) = bound
        {
            let key = key.expr.get_type(schema)?;
            check_offset(offset, &key)?;
            is_coarse = finer_type(&key).is_some();
        }
    }
    Ok(is_coarse)
}

fn check_offset(offset: &str, key: &DataType) -> Result<()> {
    let is_number = offset.parse::<f64>().is_ok();
    let problem = match key {
        _ if offset.contains('-') && !is_number => "an offset cannot be negative: swap PRECEDING and FOLLOWING",
        _ if key.is_numeric() && is_number => return Ok(()),
        _ if key.is_numeric() => "write a number, or order by a timestamp, such as to_timestamp(seconds)",
        DataType::Date32 | DataType::Date64 | DataType::Timestamp(..) if is_number => {
            "write INTERVAL '3' day or the like"
        }
        DataType::Timestamp(..) if parse_interval_month_day_nano(offset)?.months != 0 => {
            "months differ in length: write the offset in days, or order by a date"
        }
        DataType::Date32 | DataType::Date64 | DataType::Timestamp(..) => return Ok(()),
        _ => "order by a number, a date or a timestamp, such as from_iso8601_timestamp(text)",
    };
    plan_err!("RANGE with the offset '{offset}' is not supported on {}: {problem}", type_name(key))
}

fn finer_type(key: &DataType) -> Option<DataType> {
    match key {
        DataType::Date32 | DataType::Date64 => Some(DataType::Timestamp(TimeUnit::Microsecond, None)),
        DataType::Timestamp(TimeUnit::Second | TimeUnit::Millisecond, zone) => {
            Some(DataType::Timestamp(TimeUnit::Microsecond, zone.clone()))
        }
        _ => None,
    }
}

/// Converts the key of all functions, because the functions of one node share a sort.
fn with_microseconds(window: Window) -> Result<LogicalPlan> {
    let (schema, names) = (window.input.schema(), NamePreserver::new_for_projection());
    let convert = |mut expr: Expr| {
        if let Expr::WindowFunction(call) = &mut expr
            && let Some(key) = call.params.order_by.first_mut()
            && let Some(finer) = finer_type(&key.expr.get_type(schema)?)
        {
            key.expr = cast(std::mem::take(&mut key.expr), finer);
        }
        Ok(Transformed::yes(expr))
    };
    let exprs =
        window.window_expr.into_iter().map(|expr| Ok(names.save(&expr).restore(expr.transform_up(convert)?.data)));
    Ok(LogicalPlan::Window(Window::try_new(exprs.collect::<Result<_>>()?, Arc::clone(&window.input))?))
}
