//! Brings correlated subqueries into the forms that DataFusion turns into correct joins, and refuses the others.
//!
//! DataFusion 55 moves a condition on the outer row up through the subquery, and joins on it. It has these faults:
//!
//! * It moves the condition past windows, `OFFSET`, `DISTINCT ON` and grouping sets, which then see the rows of all outer rows.
//! * An aggregate without `GROUP BY` has a row even if no row matches. It forgets that for `EXISTS`, `IN` and `HAVING`.
//! * For `CAST(t AS date) = outer.day` it groups by `t`, so an outer row is repeated.
//! * It confuses the columns of a subquery that have the same name.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/24960>,
//! <https://github.com/apache/datafusion/issues/25283>,
//! <https://github.com/apache/datafusion/issues/25519>.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    BinaryExpr, Distinct, Expr, FetchType, Filter, LogicalPlan, Operator, Projection, SkipType, Subquery, ident, lit,
    not, when,
};
use datafusion::optimizer::AnalyzerRule;

use crate::errors::ADVICE;

/// The analyzer rule. It must run after the coercion of types, which adds casts.
#[derive(Debug)]
pub(crate) struct PrepareCorrelatedSubqueries;

impl AnalyzerRule for PrepareCorrelatedSubqueries {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let mut keys = Keys { count: 0 };
        let rewrite = |mut plan: LogicalPlan| {
            if let LogicalPlan::Join(join) = &mut plan {
                let right = Arc::unwrap_or_clone(Arc::clone(&join.right));
                join.right = Arc::new(keys.prepare_lateral(right)?);
            }
            if let LogicalPlan::Window(window) = &mut plan {
                window.input = with_fixed_columns(Arc::clone(&window.input))?;
            }
            let names = NamePreserver::new(&plan);
            plan.map_expressions(|expr| {
                if !expr.exists(|part| Ok(is_subquery(part)))? {
                    return Ok(Transformed::no(expr));
                }
                let name = names.save(&expr);
                Ok(expr.transform_up(|expr| keys.prepare_expr(expr))?.update_data(|expr| name.restore(expr)))
            })
            .map(|plan| Transformed::yes(plan.data))
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "prepare_correlated_subqueries"
    }
}

/// DataFusion adds columns to a `LATERAL` join when it removes the correlation, and a window above the join then fails.
fn with_fixed_columns(input: Arc<LogicalPlan>) -> Result<Arc<LogicalPlan>> {
    if !input.exists(|node| Ok(matches!(node, LogicalPlan::Subquery(_))))? {
        return Ok(input);
    }
    project(input.schema().columns().into_iter().map(Expr::Column).collect(), input).map(Arc::new)
}

/// What the outer query takes from a subquery.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    /// Which values it has, however often: `EXISTS`, `IN`, `ANY` and `ALL`.
    Set,
    /// Its only row.
    Scalar,
    /// Its rows: `LATERAL`.
    Rows,
}

/// Names the columns on which subqueries are joined.
struct Keys {
    count: usize,
}

impl Keys {
    fn prepare_expr(&mut self, expr: Expr) -> Result<Transformed<Expr>> {
        let is_correlated = |subquery: &Subquery| has_correlated_filter(&subquery.subquery);
        let negate = |expr: Expr, negated: bool| if negated { not(expr) } else { expr };
        Ok(Transformed::yes(match expr {
            Expr::Exists(Exists { mut subquery, negated }) if is_correlated(&subquery) => {
                subquery.subquery = without_limit(subquery.subquery);
                match self.single_row(&subquery)? {
                    Some(row) => negate(row.exists()?, negated),
                    None => Expr::Exists(Exists { subquery: self.prepare(subquery, Use::Set)?, negated }),
                }
            }
            Expr::InSubquery(InSubquery { expr, subquery, negated }) => match self.single_row(&subquery)? {
                Some(row) => negate(row.exists()?.and((*expr).eq(row.value()?)), negated),
                None => Expr::InSubquery(InSubquery { expr, subquery: self.prepare_values(subquery)?, negated }),
            },
            Expr::ScalarSubquery(subquery) if is_correlated(&subquery) => match self.single_row(&subquery)? {
                Some(row) => row.value()?,
                None => Expr::ScalarSubquery(self.prepare(subquery, Use::Scalar)?),
            },
            Expr::SetComparison(comparison) => {
                Expr::SetComparison(SetComparison { subquery: self.prepare_values(comparison.subquery)?, ..comparison })
            }
            other => return Ok(Transformed::no(other)),
        }))
    }

    /// Prepares the right side of a join, if it is a `LATERAL` subquery.
    fn prepare_lateral(&mut self, side: LogicalPlan) -> Result<LogicalPlan> {
        match side {
            LogicalPlan::SubqueryAlias(_) => {
                Ok(side.map_children(|input| self.prepare_lateral(input).map(Transformed::yes))?.data)
            }
            LogicalPlan::Subquery(subquery) if has_correlated_filter(&subquery.subquery) => {
                let (LogicalPlan::Projection(projection), Some(row)) =
                    (&*subquery.subquery, self.single_row(&subquery)?)
                else {
                    return Ok(LogicalPlan::Subquery(self.prepare(subquery, Use::Rows)?));
                };
                if row.having.is_some() || !projection.expr.iter().all(Expr::any_column_refs) {
                    return refuse("HAVING or a constant beside an aggregate in LATERAL");
                }
                let plan = project(projection.expr.clone(), row.aggregate)?;
                Ok(LogicalPlan::Subquery(subquery.with_plan(Arc::new(plan))))
            }
            other => Ok(other),
        }
    }

    fn prepare(&mut self, subquery: Subquery, used: Use) -> Result<Subquery> {
        let plan = self.prepare_plan(LogicalPlan::clone(&subquery.subquery), used)?;
        Ok(subquery.with_plan(Arc::new(plan)))
    }

    /// Prepares a subquery whose values are compared. DataFusion joins on their column, which needs a name of its own.
    fn prepare_values(&mut self, subquery: Subquery) -> Result<Subquery> {
        let subquery = self.prepare(subquery, Use::Set)?;
        let values = subquery.subquery.schema().columns().into_iter().map(|column| self.name(Expr::Column(column)));
        Ok(subquery.with_plan(Arc::new(project(values.collect(), Arc::clone(&subquery.subquery))?)))
    }

    /// Checks the nodes above the correlated conditions, and gives these conditions their keys.
    fn prepare_plan(&mut self, plan: LogicalPlan, mut used: Use) -> Result<LogicalPlan> {
        if !has_correlated_filter(&plan) {
            return Ok(plan);
        }
        match &plan {
            LogicalPlan::Filter(_) | LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) => {}
            LogicalPlan::Distinct(Distinct::All(_)) if used == Use::Set => {}
            LogicalPlan::Distinct(Distinct::All(_)) => check_equalities(&plan)?,
            LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty() => {
                return refuse("a nested aggregate");
            }
            LogicalPlan::Aggregate(aggregate) if matches!(aggregate.group_expr[0], Expr::GroupingSet(_)) => {
                return refuse("grouping sets");
            }
            LogicalPlan::Aggregate(aggregate) if aggregate.aggr_expr.is_empty() && used == Use::Set => {}
            LogicalPlan::Aggregate(_) => {
                check_equalities(&plan)?;
                used = if used == Use::Set { Use::Rows } else { used };
            }
            LogicalPlan::Window(_) => return refuse("a window function"),
            LogicalPlan::Sort(_) | LogicalPlan::Limit(_) => return refuse("ORDER BY, LIMIT or OFFSET"),
            _ => return refuse("a join, a set operation, UNNEST or DISTINCT ON above its condition"),
        }
        match plan.map_children(|input| self.prepare_plan(input, used).map(Transformed::yes))?.data {
            LogicalPlan::Filter(filter) if filter.predicate.contains_outer() => self.with_keys(filter, used),
            other => Ok(other),
        }
    }

    /// Makes the conditions on the outer row use columns with names of their own.
    fn with_keys(&mut self, filter: Filter, used: Use) -> Result<LogicalPlan> {
        let schema = filter.input.schema();
        let mut columns: Vec<Expr> = schema.columns().into_iter().map(Expr::Column).collect();
        let mut to_key = |expr: Expr| match &expr {
            // DataFusion allows `GROUP BY` in a scalar subquery only on the column of the condition.
            Expr::Column(it) if used == Use::Scalar && schema.fields_with_unqualified_name(&it.name).len() == 1 => expr,
            _ => {
                columns.push(self.name(expr));
                ident(self.last_name())
            }
        };
        let mut conditions = Vec::new();
        for condition in split_conjunction_owned(filter.predicate) {
            conditions.push(match sides_of_equality(&condition) {
                _ if !condition.contains_outer() => condition,
                Some((inner, outer)) => to_key(inner.clone()).eq(outer.clone()),
                None => {
                    let replace = |expr| match expr {
                        Expr::Column(_) => Ok(Transformed::yes(to_key(expr))),
                        other => Ok(Transformed::no(other)),
                    };
                    condition.transform_up(replace)?.data
                }
            });
        }
        let input = Arc::new(project(columns, Arc::clone(&filter.input))?);
        Ok(LogicalPlan::Filter(Filter::try_new(conjunction(conditions).unwrap_or_else(|| lit(true)), input)?))
    }

    fn name(&mut self, expr: Expr) -> Expr {
        self.count += 1;
        expr.alias(self.last_name())
    }

    fn last_name(&self) -> String {
        format!("granary_key_{}", self.count)
    }

    /// The parts of a correlated subquery that is an aggregate without `GROUP BY`.
    fn single_row(&mut self, subquery: &Subquery) -> Result<Option<SingleRow>> {
        let LogicalPlan::Projection(projection) = subquery.subquery.as_ref() else { return Ok(None) };
        let (having, plan) = match projection.input.as_ref() {
            LogicalPlan::Filter(filter) => (Some(filter.predicate.clone()), filter.input.as_ref()),
            other => (None, other),
        };
        let is_single = matches!(plan, LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty());
        if !is_single || !has_correlated_filter(plan) {
            return Ok(None);
        }
        check_equalities(plan)?;
        let aggregate = plan.clone().map_children(|input| self.prepare_plan(input, Use::Rows).map(Transformed::yes))?;
        let value = projection.expr.first().cloned().unwrap_or_default().unalias();
        let null = ScalarValue::try_from(projection.schema.field(0).data_type())?;
        Ok(Some(SingleRow { subquery: subquery.clone(), aggregate: Arc::new(aggregate.data), having, value, null }))
    }
}

/// A subquery `SELECT value FROM … HAVING having`. DataFusion gets only a scalar subquery without `HAVING` right.
struct SingleRow {
    subquery: Subquery,
    aggregate: Arc<LogicalPlan>,
    having: Option<Expr>,
    value: Expr,
    /// Null in the type of the value.
    null: ScalarValue,
}

impl SingleRow {
    fn exists(&self) -> Result<Expr> {
        self.having.clone().map_or(Ok(lit(true)), |having| Ok(self.scalar(having)?.is_true()))
    }

    fn value(&self) -> Result<Expr> {
        match self.having.clone() {
            Some(having) => self.scalar(when(having, self.value.clone()).otherwise(lit(self.null.clone()))?),
            None => self.scalar(self.value.clone()),
        }
    }

    fn scalar(&self, value: Expr) -> Result<Expr> {
        if !value.any_column_refs() && !value.contains_outer() {
            return Ok(value);
        }
        let plan = project(vec![value.alias("granary_value")], Arc::clone(&self.aggregate))?;
        let outer_ref_columns = plan.all_out_ref_exprs();
        Ok(Expr::ScalarSubquery(Subquery { outer_ref_columns, ..self.subquery.with_plan(Arc::new(plan)) }))
    }
}

fn is_subquery(expr: &Expr) -> bool {
    matches!(expr, Expr::Exists(_) | Expr::InSubquery(_) | Expr::ScalarSubquery(_) | Expr::SetComparison(_))
}

fn project(exprs: Vec<Expr>, input: Arc<LogicalPlan>) -> Result<LogicalPlan> {
    Projection::try_new(exprs, input).map(LogicalPlan::Projection)
}

fn refuse<T>(what: &str) -> Result<T> {
    plan_err!("a correlated subquery with {what} is not supported: {ADVICE}")
}

/// The conditions on the outer row. Those of a `LATERAL` subquery in the plan belong to that subquery.
fn correlated_conditions(plan: &LogicalPlan) -> Vec<&Expr> {
    let mut conditions = match plan {
        LogicalPlan::Subquery(_) => return Vec::new(),
        LogicalPlan::Filter(filter) => split_conjunction(&filter.predicate),
        _ => Vec::new(),
    };
    conditions.retain(|condition| condition.contains_outer());
    conditions.extend(plan.inputs().into_iter().flat_map(correlated_conditions));
    conditions
}

/// DataFusion refuses a subquery that uses the outer row elsewhere.
fn has_correlated_filter(plan: &LogicalPlan) -> bool {
    !correlated_conditions(plan).is_empty()
}

/// Only for equalities are the rows of one outer row a group.
fn check_equalities(plan: &LogicalPlan) -> Result<()> {
    if correlated_conditions(plan).into_iter().all(|condition| sides_of_equality(condition).is_some()) {
        return Ok(());
    }
    refuse("an aggregate or DISTINCT, and a condition on the outer row other than =,")
}

/// The sides of `inner = outer`, in this order.
fn sides_of_equality(condition: &Expr) -> Option<(&Expr, &Expr)> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = condition else { return None };
    let fits = |(inner, outer): &(&Expr, &Expr)| !inner.contains_outer() && !outer.any_column_refs();
    [(&**left, &**right), (&**right, &**left)].into_iter().find(fits)
}

/// Removes the order and a limit of at least one row, which do not change whether a row exists.
fn without_limit(plan: Arc<LogicalPlan>) -> Arc<LogicalPlan> {
    match plan.as_ref() {
        LogicalPlan::Limit(limit)
            if matches!(limit.get_skip_type(), Ok(SkipType::Literal(0)))
                && matches!(limit.get_fetch_type(), Ok(FetchType::Literal(None | Some(1..)))) =>
        {
            without_limit(Arc::clone(&limit.input))
        }
        LogicalPlan::Sort(sort) => Arc::clone(&sort.input),
        _ => plan,
    }
}
