//! Gives `IN (subquery)` its third value, null, and allows `IN` and `EXISTS` among the columns of a SELECT.
//!
//! DataFusion 55 computes only whether there is a match, unless `NOT IN` is a whole condition of `WHERE`. So
//! `n NOT IN (SELECT …) OR …` keeps rows that a null in the subquery excludes. It refuses both outside of conditions.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/21309>,
//! <https://github.com/apache/datafusion/issues/25340>.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::functions_aggregate::expr_fn::count;
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Expr, Filter, LogicalPlan, LogicalPlanBuilder, Operator, Projection, Subquery, lit, not,
};
use datafusion::optimizer::decorrelate_predicate_subquery::DecorrelatePredicateSubquery;
use datafusion::optimizer::{AnalyzerRule, ApplyOrder, OptimizerConfig, OptimizerRule};

/// The most operators of a subquery that is copied to find its nulls. Each level of nested `NOT IN` triples the plan.
const COPIED_NODES_MAX: usize = 500;

/// The analyzer rule that adds null to `IN`.
#[derive(Debug)]
pub(crate) struct ThreeValuedIn;

impl AnalyzerRule for ThreeValuedIn {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |plan: LogicalPlan| {
            let (names, is_filter) = (NamePreserver::new(&plan), matches!(plan, LogicalPlan::Filter(_)));
            plan.map_expressions(|expr| {
                if !expr.exists(|part| Ok(is_predicate(part)))? {
                    return Ok(Transformed::no(expr));
                }
                let name = names.save(&expr);
                let expr = if is_filter { rewrite_condition(expr)? } else { expr.transform_up(rewrite_value)?.data };
                Ok(Transformed::yes(name.restore(expr)))
            })
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "three_valued_in"
    }
}

fn is_predicate(expr: &Expr) -> bool {
    matches!(expr, Expr::InSubquery(_) | Expr::Exists(_))
}

/// Rewrites an expression of which only matters whether it is true.
fn rewrite_condition(expr: Expr) -> Result<Expr> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or, .. }) => {
            Ok(expr.map_children(|side| rewrite_condition(side).map(Transformed::yes))?.data)
        }
        Expr::InSubquery(InSubquery { negated: false, .. }) => {
            Ok(expr.map_children(|value| value.transform_up(rewrite_value))?.data)
        }
        other => Ok(other.transform_up(rewrite_value)?.data),
    }
}

/// Without a match, `x IN (subquery)` is null if the subquery has a null, or if x is null and the subquery has a row.
fn rewrite_value(expr: Expr) -> Result<Transformed<Expr>> {
    let (value, negated) = match expr {
        Expr::Exists(Exists { subquery, negated }) => (exists(subquery)?, negated),
        Expr::InSubquery(InSubquery { expr, subquery, negated }) => {
            check_size(&subquery.subquery)?;
            let column = Expr::Column(subquery.subquery.schema().qualified_field(0).into());
            let nulls = LogicalPlanBuilder::from(Arc::clone(&subquery.subquery)).filter(column.is_null())?.build()?;
            let has_null = exists(subquery.with_plan(Arc::new(nulls)))?;
            let is_unknown = has_null.or(expr.clone().is_null().and(exists(subquery.clone())?));
            let has_match = Expr::InSubquery(InSubquery { expr, subquery, negated: false }).is_true();
            (has_match.or(is_unknown.and(lit(ScalarValue::Boolean(None)))), negated)
        }
        other => return Ok(Transformed::no(other)),
    };
    Ok(Transformed::yes(if negated { not(value) } else { value }))
}

fn check_size(subquery: &LogicalPlan) -> Result<()> {
    let mut nodes = 0;
    subquery.apply_with_subqueries(|_| {
        nodes += 1;
        if nodes > COPIED_NODES_MAX {
            return plan_err!(
                "IN or NOT IN with so large or deep a subquery is not supported: write a join, or EXISTS"
            );
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(())
}

/// A subquery that does not use the outer row is run once, and not joined with each row.
fn exists(subquery: Subquery) -> Result<Expr> {
    if !subquery.outer_ref_columns.is_empty() {
        return Ok(Expr::Exists(Exists { subquery, negated: false }));
    }
    let first = LogicalPlanBuilder::from(Arc::clone(&subquery.subquery)).limit(0, Some(1))?;
    let first = first.aggregate(Vec::<Expr>::new(), [count(lit(1))])?;
    Ok(Expr::ScalarSubquery(subquery.with_plan(Arc::new(first.build()?))).gt(lit(0_i64)))
}

/// The optimizer rule that computes `IN` and `EXISTS` in the columns of a SELECT with joins, as DataFusion does for `WHERE`.
#[derive(Debug)]
pub(crate) struct JoinSubqueriesOfColumns;

impl OptimizerRule for JoinSubqueriesOfColumns {
    fn name(&self) -> &'static str {
        "join_subqueries_of_columns"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let (LogicalPlan::Projection(Projection { input, .. }) | LogicalPlan::Aggregate(Aggregate { input, .. })) =
            &plan
        else {
            return Ok(Transformed::no(plan));
        };
        let mut input = Arc::clone(input);
        let names = NamePreserver::new(&plan);
        let rewritten = plan.map_expressions(|expr| {
            if !expr.exists(|part| Ok(is_predicate(part)))? {
                return Ok(Transformed::no(expr));
            }
            let name = names.save(&expr);
            Ok(expr.transform_up(|part| join(part, &mut input, config))?.update_data(|expr| name.restore(expr)))
        })?;
        if !rewritten.transformed {
            return Ok(rewritten);
        }
        rewritten.data.map_children(|_| Ok(Transformed::yes(LogicalPlan::clone(&input))))
    }
}

/// Joins the input with a subquery, and returns the column that says whether a row has a match. DataFusion's rule does that for
/// a filter, which is then taken apart.
fn join(expr: Expr, input: &mut Arc<LogicalPlan>, config: &dyn OptimizerConfig) -> Result<Transformed<Expr>> {
    if !is_predicate(&expr) {
        return Ok(Transformed::no(expr));
    }
    let filter = LogicalPlan::Filter(Filter::try_new(expr.clone().is_true(), Arc::clone(input))?);
    if let LogicalPlan::Projection(projection) = DecorrelatePredicateSubquery::new().rewrite(filter, config)?.data
        && let LogicalPlan::Filter(filter) = projection.input.as_ref()
        && let Expr::IsTrue(has_match) = &filter.predicate
    {
        *input = Arc::clone(&filter.input);
        return Ok(Transformed::yes(Expr::clone(has_match)));
    }
    Ok(Transformed::no(expr))
}
