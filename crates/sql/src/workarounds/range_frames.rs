//! Checks the offsets of `RANGE` frames, and applies them to keys that can hold the result.
//!
//! DataFusion 55 has these faults:
//!
//! * It drops the part of an offset that is finer than the key. On a date, `INTERVAL '1' second PRECEDING` is the current row.
//! * It never moves the bound of a frame back. But a month before 31 March 06:00 is earlier than a month before 30 March 12:00.
//! * If it cannot add the offset to the key, as for the text of an event time, it takes the frame for unbounded.
//! * It reads a number without a unit as an interval.
//! * If a bound overflows the key's type, it ends the frame at the edge of the partition, which includes the rows with a null key.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use arrow::compute::{self, max, min};
use arrow::datatypes::{DataType, Int64Type, TimeUnit};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Expr, ExprSchemable, LogicalPlan, Volatility, Window, WindowFrameBound, WindowFrameUnits, cast,
};
use datafusion::optimizer::AnalyzerRule;

use crate::plans::computed_column::function;
use crate::type_names::type_name;

/// The analyzer rule. It must run before the coercion of types, while offsets are still the texts of the query.
#[derive(Debug)]
pub(crate) struct CheckRangeFrames;

impl AnalyzerRule for CheckRangeFrames {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |plan| match plan {
            LogicalPlan::Window(window) => repair_window(window),
            other => Ok(Transformed::no(other)),
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "check_range_frames"
    }
}

/// The key of frames with offsets, and how far they reach below and above it: in nanoseconds for times.
struct Reach {
    key: Expr,
    below: i128,
    above: i128,
}

fn repair_window(window: Window) -> Result<Transformed<LogicalPlan>> {
    let (schema, mut reach) = (window.input.schema(), None);
    for expr in &window.window_expr {
        expr.apply(|expr| {
            if let Expr::WindowFunction(call) = expr {
                check_frame(&call.params, schema, &mut reach)?;
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    let Some(reach) = reach else { return Ok(Transformed::no(LogicalPlan::Window(window))) };
    match reach.safe_key(schema)? {
        Some(safe) => with_key(window, &reach.key, &safe).map(Transformed::yes),
        None => Ok(Transformed::no(LogicalPlan::Window(window))),
    }
}

/// Checks the offsets of a frame, and adds them to `reach`. The functions of one node share a sort, so they have one such key.
fn check_frame(call: &WindowFunctionParams, schema: &DFSchema, reach: &mut Option<Reach>) -> Result<()> {
    let frame = &call.window_frame;
    let (WindowFrameUnits::Range, Some(key)) = (frame.units, call.order_by.first()) else { return Ok(()) };
    for bound in [&frame.start_bound, &frame.end_bound] {
        let (offset, is_below) = match bound {
            WindowFrameBound::Preceding(ScalarValue::Utf8(Some(offset))) => (offset, key.asc),
            WindowFrameBound::Following(ScalarValue::Utf8(Some(offset))) => (offset, !key.asc),
            _ => continue,
        };
        check_offset(offset, &key.expr.get_type(schema)?)?;
        let reach = reach.get_or_insert_with(|| Reach { key: key.expr.clone(), below: 0, above: 0 });
        let side = if is_below { &mut reach.below } else { &mut reach.above };
        *side = length_of(offset).max(*side);
    }
    Ok(())
}

/// An integer, or the nanoseconds of an interval without its months. 0 for other offsets.
fn length_of(offset: &str) -> i128 {
    const DAY_NANOS: i128 = 86_400_000_000_000;
    offset.parse::<i64>().map(i128::from).unwrap_or_else(|_| {
        parse_interval_month_day_nano(offset)
            .map_or(0, |it| i128::from(it.days) * DAY_NANOS + i128::from(it.nanoseconds))
    })
}

fn check_offset(offset: &str, key: &DataType) -> Result<()> {
    let is_number = offset.parse::<f64>().is_ok();
    let problem = match key {
        _ if offset.contains('-') && !is_number => "an offset cannot be negative: swap PRECEDING and FOLLOWING",
        DataType::Decimal128(_, scale) if is_number && decimal_places(offset) > i64::from(*scale) => {
            "the offset has more decimal places than the key: cast the key to a decimal with as many"
        }
        _ if key.is_numeric() && is_number => return Ok(()),
        _ if key.is_numeric() => "write a number, or order by a timestamp, such as to_timestamp(seconds)",
        DataType::Date32 | DataType::Date64 | DataType::Timestamp(..) if is_number => {
            "write INTERVAL '3' day or the like"
        }
        DataType::Timestamp(..) if parse_interval_month_day_nano(offset)?.months != 0 => {
            "months differ in length: write the offset in days, or order by a date"
        }
        DataType::Timestamp(TimeUnit::Nanosecond, _) => return Ok(()),
        DataType::Date32 | DataType::Date64 | DataType::Timestamp(..) if length_of(offset) % 1_000 != 0 => {
            "write the offset in whole microseconds"
        }
        DataType::Date32 | DataType::Date64 | DataType::Timestamp(..) => return Ok(()),
        _ => "order by a number, a date or a timestamp, such as from_iso8601_timestamp(text)",
    };
    plan_err!("RANGE with the offset '{offset}' is not supported on {}: {problem}", type_name(key))
}

/// The places after the point that a number needs: 1 for `2.50` and for `25e-1`.
fn decimal_places(number: &str) -> i64 {
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let places = digits.split_once('.').map_or(0, |(_, fraction)| fraction.trim_end_matches('0').len());
    i64::try_from(places).unwrap_or(i64::MAX).saturating_sub(exponent.parse().unwrap_or(0))
}

impl Reach {
    /// The key in a type that is fine enough for the offsets, and with a check where it may overflow. `None` if it needs no change.
    fn safe_key(&self, schema: &DFSchema) -> Result<Option<Expr>> {
        let key = self.key.clone();
        Ok(match key.get_type(schema)? {
            DataType::Date32 | DataType::Date64 => Some(cast(key, DataType::Timestamp(TimeUnit::Microsecond, None))),
            DataType::Timestamp(TimeUnit::Second | TimeUnit::Millisecond, zone) => {
                Some(cast(key, DataType::Timestamp(TimeUnit::Microsecond, zone)))
            }
            kind @ (DataType::Int64 | DataType::Timestamp(TimeUnit::Nanosecond, _)) => Some(self.checked(key, kind)),
            kind if kind.is_integer() => Some(self.checked(cast(key, DataType::Int64), DataType::Int64)),
            _ => None,
        })
    }

    /// Wraps a key of 64 bits in a function that fails if a bound overflows.
    fn checked(&self, key: Expr, kind: DataType) -> Expr {
        let (below, above) = (self.below, self.above);
        let check = move |keys: &ArrayRef| {
            let numbers = compute::cast(keys, &DataType::Int64)?;
            let numbers = numbers.as_primitive::<Int64Type>();
            let bounds = [min(numbers).map(|it| i128::from(it) - below), max(numbers).map(|it| i128::from(it) + above)];
            if bounds.into_iter().flatten().any(|bound| i64::try_from(bound).is_err()) {
                let kind = type_name(keys.data_type());
                return exec_err!(
                    "a bound of a RANGE frame is out of the range of {kind}: write UNBOUNDED, or a smaller offset"
                );
            }
            Ok(Arc::clone(keys))
        };
        function("granary_range_key", (kind.clone(), kind), Volatility::Immutable, check).call(vec![key])
    }
}

/// Replaces the key in all functions, because the functions of one node share a sort.
fn with_key(window: Window, old: &Expr, new: &Expr) -> Result<LogicalPlan> {
    let names = NamePreserver::new_for_projection();
    let replace = |mut expr: Expr| {
        if let Expr::WindowFunction(call) = &mut expr {
            let WindowFunctionParams { partition_by, order_by, .. } = &mut call.params;
            let keys = partition_by.iter_mut().chain(order_by.iter_mut().map(|key| &mut key.expr));
            keys.filter(|key| *key == old).for_each(|key| key.clone_from(new));
        }
        Ok(Transformed::yes(expr))
    };
    let exprs =
        window.window_expr.into_iter().map(|expr| Ok(names.save(&expr).restore(expr.transform_up(replace)?.data)));
    Ok(LogicalPlan::Window(Window::try_new(exprs.collect::<Result<_>>()?, Arc::clone(&window.input))?))
}
