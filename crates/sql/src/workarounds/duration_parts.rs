//! Makes `extract(hour FROM later - earlier)` the hours beyond the whole days, as in PostgreSQL, DuckDB and Trino.
//!
//! For a difference of timestamps, DataFusion 55 returns all hours. It is right for its other type of intervals, so this
//! analyzer rule converts to that type.

use std::sync::Arc;

use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};
use datafusion::optimizer::AnalyzerRule;

use crate::functions::intervals::month_day_nanos;
use crate::plans::computed_column::derive;
use crate::plans::expressions::rewrite_expressions;

/// The analyzer rule. It must run after the coercion of types.
#[derive(Debug)]
pub(crate) struct SplitDurations;

impl AnalyzerRule for SplitDurations {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let is_part = |expr: &Expr| matches!(expr, Expr::ScalarFunction(call) if ["date_part", "datepart"].contains(&call.name()));
        rewrite_expressions(plan, &is_part, &split)
    }

    fn name(&self) -> &'static str {
        "split_durations"
    }
}

fn split(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    if let Expr::ScalarFunction(call) = &mut expr
        && let [_, value] = call.args.as_mut_slice()
        && let kind @ DataType::Duration(_) = value.get_type(schema)?
    {
        let parts = DataType::Interval(IntervalUnit::MonthDayNano);
        *value = derive("granary_days", value.clone(), kind, parts, |values| Ok(Arc::new(month_day_nanos(values)?)));
        return Ok(Transformed::yes(expr));
    }
    Ok(Transformed::no(expr))
}
