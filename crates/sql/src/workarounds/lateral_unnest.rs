//! Runs `UNNEST` of a column, as in `FROM t CROSS JOIN UNNEST(t.words) WITH ORDINALITY AS u (word, position)`.
//!
//! DataFusion 55 plans it as a lateral subquery over one empty row, and cannot execute that. This analyzer rule puts the left
//! side of the join in place of the empty row. DataFusion also lacks `WITH ORDINALITY` and `UNNEST` of a map, so
//! [`add_arrays`] writes these as further arrays.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/10048>.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema, JoinType, NullHandling, Result, ScalarValue, plan_err};
use datafusion::logical_expr::{Expr, Join, LogicalPlan, LogicalPlanBuilder, Projection, Unnest, ident};
use datafusion::optimizer::AnalyzerRule;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::TableFactor;

use crate::functions::arrays::POSITIONS;
use crate::syntax::ast::call;
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// Replaces a map by its keys and its values, and `WITH ORDINALITY` by an array of positions.
pub(super) fn add_arrays(statement: &mut Statement) {
    struct Arrays;
    impl Rewriter for Arrays {
        fn leave_table(&mut self, table: &mut TableFactor) {
            let TableFactor::UNNEST { alias, array_exprs, with_ordinality, .. } = table else { return };
            let names = alias.as_ref().map_or(0, |alias| alias.columns.len());
            if array_exprs.len() == 1 && names == 2 + usize::from(*with_ordinality) {
                *array_exprs = ["map_keys", "map_values"].map(|part| call(part, array_exprs.clone())).into();
            }
            if std::mem::take(with_ordinality) {
                array_exprs.push(call(POSITIONS, array_exprs.clone()));
            }
        }
    }
    let _ = rewrite_statement(statement, &mut Arrays);
}

/// The analyzer rule. It must run before the rules for `unnest` and for correlated subqueries.
#[derive(Debug)]
pub(crate) struct UnnestLeftSide;

impl AnalyzerRule for UnnestLeftSide {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |plan: LogicalPlan| match plan {
            LogicalPlan::Join(join) if unnests_left_side(&join) => unnest_left_side(join).map(Transformed::yes),
            other => Ok(Transformed::no(other)),
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "unnest_left_side"
    }
}

/// The nodes of a plan from the top down, if they only compute columns and unnest them, beginning with one empty row.
fn steps(mut plan: &LogicalPlan) -> Option<Vec<&LogicalPlan>> {
    let mut steps = Vec::new();
    loop {
        steps.push(plan);
        plan = match plan {
            LogicalPlan::Projection(Projection { input, .. }) | LogicalPlan::Unnest(Unnest { input, .. }) => input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            LogicalPlan::Subquery(subquery) => &subquery.subquery,
            LogicalPlan::EmptyRelation(empty) if empty.produce_one_row => return Some(steps),
            _ => return None,
        };
    }
}

fn unnests_left_side(join: &Join) -> bool {
    steps(&join.right).is_some_and(|steps| {
        steps.iter().any(|step| matches!(step, LogicalPlan::Unnest(_)))
            && steps.iter().any(|step| matches!(step, LogicalPlan::Subquery(_)))
    })
}

fn unnest_left_side(join: Join) -> Result<LogicalPlan> {
    let steps = steps(&join.right).expect("the join was checked");
    let keeps_rows = join.join_type == JoinType::Left;
    if !(join.join_type == JoinType::Inner || (keeps_rows && can_keep_rows(&join, &steps))) || !join.on.is_empty() {
        return plan_err!("UNNEST of a column needs CROSS JOIN, JOIN ... ON, or LEFT JOIN UNNEST(...) ON true");
    }
    // The names of the left side could collide with those of the steps.
    let left = join.left.schema();
    let renamed = left.columns().into_iter().enumerate().map(|(at, column)| Expr::Column(column).alias(carried(at)));
    let mut rows = project(Arc::clone(&join.left), renamed.collect())?;
    for step in steps.into_iter().rev() {
        rows = match step {
            LogicalPlan::Projection(projection) => project(Arc::new(rows), with_left_side(projection, left)?)?,
            LogicalPlan::Unnest(Unnest { exec_columns, options, .. }) => {
                let nulls = if keeps_rows { NullHandling::PreserveAndExpandEmpty } else { options.null_handling };
                let options = options.clone().with_null_handling(nulls);
                LogicalPlanBuilder::new(rows).unnest_columns_with_options(exec_columns.clone(), options)?.build()?
            }
            LogicalPlan::SubqueryAlias(alias) => LogicalPlanBuilder::new(rows).alias(alias.alias.clone())?.build()?,
            _ => rows,
        };
    }
    let columns = rows.schema().columns().into_iter().zip(join.schema.columns());
    let restored = columns.map(|(column, name)| Expr::Column(column).alias_qualified(name.relation, name.name));
    let restored = restored.collect();
    let rows = LogicalPlanBuilder::new(project(Arc::new(rows), restored)?);
    match join.filter {
        Some(condition) => rows.filter(condition)?.build(),
        None => rows.build(),
    }
}

/// Whether a left join can be an `unnest` that makes one row of nulls of an empty array.
fn can_keep_rows(join: &Join, steps: &[&LogicalPlan]) -> bool {
    let is_true = |condition: &Expr| matches!(condition, Expr::Literal(ScalarValue::Boolean(Some(true)), _));
    let only_renames = |step: &&LogicalPlan| match step {
        LogicalPlan::Projection(projection) => {
            projection.expr.iter().all(|expr| matches!(expr.clone().unalias_nested().data, Expr::Column(_)))
        }
        _ => true,
    };
    let mut parts = steps.split(|step| matches!(step, LogicalPlan::Unnest(_)));
    join.filter.as_ref().is_none_or(is_true)
        && parts.next().is_some_and(|above| above.iter().all(only_renames))
        && parts.count() == 1
        && steps.iter().all(|step| match step {
            // A column beside the arrays would keep its value in the row of nulls.
            LogicalPlan::Unnest(unnest) => unnest.list_type_columns.len() == unnest.schema.fields().len(),
            _ => true,
        })
}

/// The columns of the left side, and then those of a projection, which now refers to them directly.
fn with_left_side(projection: &Projection, left: &DFSchema) -> Result<Vec<Expr>> {
    let resolve = |expr: Expr| match &expr {
        Expr::OuterReferenceColumn(_, column) => match left.maybe_index_of_column(column) {
            Some(at) => Ok(Transformed::yes(ident(carried(at)))),
            None => plan_err!("UNNEST takes only columns of the tables before it in the same FROM: column={column}"),
        },
        _ => Ok(Transformed::no(expr)),
    };
    let own = projection.expr.iter().zip(projection.schema.columns()).map(|(expr, Column { relation, name, .. })| {
        Ok(expr.clone().unalias().transform_up(resolve)?.data.alias_qualified(relation, name))
    });
    (0..left.fields().len()).map(|at| Ok(ident(carried(at)))).chain(own).collect()
}

fn carried(index: usize) -> String {
    format!("granary_left_{index}")
}

fn project(input: Arc<LogicalPlan>, columns: Vec<Expr>) -> Result<LogicalPlan> {
    Projection::try_new(columns, input).map(LogicalPlan::Projection)
}
