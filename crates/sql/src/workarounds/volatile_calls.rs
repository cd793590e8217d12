//! Makes each call of a volatile function, such as `random()`, run once for each row at its place in the query.
//!
//! DataFusion 55 moves `random() < 0.1` below aggregates, windows and joins, because it uses none of their columns. A sample
//! of the newest version of each record would then be the newest versions in a sample. It also simplifies
//! `floor(4 * random()) = 1` and `BETWEEN` to two comparisons, which each get another number. It does neither with a column
//! that a volatile function computes. So this analyzer rule computes such calls as columns.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/25415>,
//! <https://github.com/apache/datafusion/issues/25457>.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{JoinType, Result, plan_err};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{Aggregate, Expr, Filter, LogicalPlan, Projection, Volatility, Window};
use datafusion::optimizer::AnalyzerRule;
use datafusion::prelude::ident;

/// DataFusion would compute the call once for each row of one side, and no filter after the join can take its place.
const VOLATILE_JOIN: &str = "a function such as random() cannot be in the ON of an outer join, or in the WHERE of a correlated \
                             subquery: make its value a column of a subquery";

/// The analyzer rule.
#[derive(Debug)]
pub(crate) struct PinVolatileCalls;

impl AnalyzerRule for PinVolatileCalls {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let pin = |plan: LogicalPlan| match plan {
            LogicalPlan::Filter(filter) if filter.predicate.is_volatile() => {
                if filter.predicate.contains_outer() || !filter.input.all_out_ref_exprs().is_empty() {
                    return plan_err!("{VOLATILE_JOIN}");
                }
                let (stable, volatile) = split(filter.predicate);
                let input = filtered(Arc::unwrap_or_clone(filter.input), stable)?;
                filter_by_columns(input, volatile).map(Transformed::yes)
            }
            LogicalPlan::Join(mut join) if join.filter.as_ref().is_some_and(Expr::is_volatile) => {
                if join.join_type != JoinType::Inner {
                    return plan_err!("{VOLATILE_JOIN}");
                }
                let (stable, volatile) = split(join.filter.take().expect("the guard has seen it"));
                join.filter = conjunction(stable);
                filter_by_columns(LogicalPlan::Join(join), volatile).map(Transformed::yes)
            }
            LogicalPlan::Projection(projection) if needs_columns(&projection.expr, &projection.input) => {
                let (input, exprs) = named_calls_as_columns(Arc::unwrap_or_clone(projection.input), projection.expr)?;
                project(input, exprs).map(Transformed::yes)
            }
            LogicalPlan::Aggregate(Aggregate { input, group_expr, aggr_expr, .. })
                if needs_columns(&group_expr, &input) || needs_columns(&aggr_expr, &input) =>
            {
                let (keys, exprs) = (group_expr.len(), [group_expr, aggr_expr].concat());
                let (input, mut exprs) = named_calls_as_columns(Arc::unwrap_or_clone(input), exprs)?;
                let aggregates = exprs.split_off(keys);
                Ok(Transformed::yes(LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(input), exprs, aggregates)?)))
            }
            LogicalPlan::Window(window) if needs_columns(&window.window_expr, &window.input) => {
                window_of_columns(window).map(Transformed::yes)
            }
            other => Ok(Transformed::no(other)),
        };
        Ok(plan.transform_up_with_subqueries(pin)?.data)
    }

    fn name(&self) -> &'static str {
        "pin_volatile_calls"
    }
}

/// DataFusion could not turn a correlated subquery with a further projection into a join. Grouping sets have no name that
/// could be kept.
fn needs_columns(exprs: &[Expr], input: &LogicalPlan) -> bool {
    exprs.iter().any(is_volatile_with_name) && input.all_out_ref_exprs().is_empty()
}

fn is_volatile_with_name(expr: &Expr) -> bool {
    expr.is_volatile() && !matches!(expr, Expr::GroupingSet(_))
}

/// Like [`calls_as_columns`], for expressions whose names must stay.
fn named_calls_as_columns(input: LogicalPlan, mut exprs: Vec<Expr>) -> Result<(LogicalPlan, Vec<Expr>)> {
    let volatile = exprs.iter().filter(|expr| is_volatile_with_name(expr)).cloned().collect();
    let (input, changed) = calls_as_columns(input, volatile)?;
    for (expr, changed) in exprs.iter_mut().filter(|expr| is_volatile_with_name(expr)).zip(changed) {
        *expr = NamePreserver::new_for_projection().save(expr).restore(changed);
    }
    Ok((input, exprs))
}

/// The parts of a condition between `AND`s: those without a volatile function, and the others.
fn split(condition: Expr) -> (Vec<Expr>, Vec<Expr>) {
    split_conjunction_owned(condition).into_iter().partition(|part| !part.is_volatile())
}

fn filtered(input: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    let Some(condition) = conjunction(conditions) else { return Ok(input) };
    Ok(LogicalPlan::Filter(Filter::try_new(condition, Arc::new(input))?))
}

fn project(input: LogicalPlan, exprs: Vec<Expr>) -> Result<LogicalPlan> {
    Ok(LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(input))?))
}

fn columns_of(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().columns().into_iter().map(Expr::Column).collect()
}

/// Filters a plan by conditions whose volatile calls are first computed as columns.
fn filter_by_columns(input: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    let columns = columns_of(&input);
    let (input, conditions) = calls_as_columns(input, conditions)?;
    project(filtered(input, conditions)?, columns)
}

/// Otherwise the sort and the window would each call the function, and the window's rows would not be in its order.
fn window_of_columns(window: Window) -> Result<LogicalPlan> {
    let columns = window.schema.columns().into_iter().map(Expr::Column).collect();
    let (input, exprs) = named_calls_as_columns(Arc::unwrap_or_clone(window.input), window.window_expr)?;
    project(LogicalPlan::Window(Window::try_new(exprs, Arc::new(input))?), columns)
}

/// Adds a column to a plan for each volatile call in `exprs`, and returns the expressions with these columns in their place.
fn calls_as_columns(input: LogicalPlan, exprs: Vec<Expr>) -> Result<(LogicalPlan, Vec<Expr>)> {
    let mut columns = columns_of(&input);
    let mut to_column = |part: Expr| {
        let is_call = match &part {
            Expr::ScalarFunction(call) => call.func.signature().volatility == Volatility::Volatile,
            // A call in its lambda runs for each element.
            Expr::HigherOrderFunction(_) => part.is_volatile(),
            _ => false,
        };
        if !is_call || part.exists(|part| Ok(is_subquery_or_reference(part)))? {
            return Ok(Transformed::no(part));
        }
        let name = format!("granary_volatile_{}", columns.len());
        columns.push(part.alias(&name));
        Ok(Transformed::yes(ident(name)))
    };
    let exprs = exprs.into_iter().map(|expr| Ok(expr.transform_down(&mut to_column)?.data)).collect::<Result<_>>()?;
    Ok((project(input, columns)?, exprs))
}

/// DataFusion turns subqueries and their references into joins, which it cannot do everywhere.
fn is_subquery_or_reference(expr: &Expr) -> bool {
    matches!(
        expr,
        Expr::Exists(_)
            | Expr::InSubquery(_)
            | Expr::SetComparison(_)
            | Expr::ScalarSubquery(_)
            | Expr::OuterReferenceColumn(..)
    )
}
