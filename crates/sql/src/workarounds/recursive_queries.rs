//! Refuses the recursive queries that DataFusion 55 answers wrongly.
//!
//! It casts the rows of each step to the types of the first rows, so `n + 0.5` stays 0. After `WITH RECURSIVE` it also ignores
//! the `ORDER BY`, `LIMIT` and `WITH` of every union.

use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::binary::comparison_coercion;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, RecursiveQuery};
use datafusion::optimizer::AnalyzerRule;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Query, SetExpr, SetOperator, TableFactor};

use crate::syntax::ast::parse_query;
use crate::syntax::visitor::{Rewriter, rewrite_statement};
use crate::type_names::type_name;

/// Puts each step into a subquery, so that the casts above that subquery are DataFusion's and not the user's.
///
/// # Errors
/// For a clause that DataFusion would ignore.
pub(super) fn wrap_steps(statement: &mut Statement) -> Result<()> {
    let mut steps = Steps { has_ignored_clause: false };
    let _ = rewrite_statement(statement, &mut steps);
    if steps.has_ignored_clause {
        return plan_err!(
            "ORDER BY, LIMIT and WITH of a union after WITH RECURSIVE are not supported: write a subquery"
        );
    }
    Ok(())
}

struct Steps {
    has_ignored_clause: bool,
}

impl Rewriter for Steps {
    fn leave_query(&mut self, query: &mut Query) {
        for table in query.with.iter_mut().filter(|with| with.recursive).flat_map(|with| &mut with.cte_tables) {
            let Query { body, with, order_by, limit_clause, fetch, .. } = table.query.as_mut();
            let SetExpr::SetOperation { op: SetOperator::Union, right, .. } = body.as_mut() else { continue };
            self.has_ignored_clause |=
                with.is_some() || order_by.is_some() || limit_clause.is_some() || fetch.is_some();
            let mut outer = parse_query("SELECT * FROM (SELECT 1) AS granary_step").expect("a valid query");
            let SetExpr::Select(select) = outer.body.as_mut() else { unreachable!("the query is a SELECT") };
            let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation else {
                unreachable!("a subquery")
            };
            std::mem::swap(&mut subquery.body, right);
            *right = outer.body;
        }
    }
}

/// The analyzer rule. It must run after the coercion of types.
#[derive(Debug)]
pub(crate) struct CheckStepTypes;

impl AnalyzerRule for CheckStepTypes {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        plan.apply_with_subqueries(|node| {
            if let LogicalPlan::RecursiveQuery(query) = node {
                check(query)?;
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(plan)
    }

    fn name(&self) -> &'static str {
        "check_step_types"
    }
}

fn check(query: &RecursiveQuery) -> Result<()> {
    let LogicalPlan::Projection(step) = query.recursive_term.as_ref() else { return Ok(()) };
    for (value, first) in step.expr.iter().zip(query.static_term.schema().fields()) {
        let kind = match value.clone().unalias_nested().data {
            Expr::Cast(cast) => cast.expr.get_type(step.input.schema())?,
            other => other.get_type(step.input.schema())?,
        };
        if !fits(&kind, first.data_type()) {
            let (name, first, later) = (first.name(), type_name(first.data_type()), type_name(&kind));
            return plan_err!(
                "column {name} of {} is {first} in the first rows, and {later} later: cast both to one type",
                query.name
            );
        }
    }
    Ok(())
}

/// Whether a cast keeps every value, or fails.
fn fits(from: &DataType, to: &DataType) -> bool {
    from.is_null()
        || (from.is_integer() && to.is_numeric())
        || (from.is_string() == to.is_string()
            && (from.is_string() || comparison_coercion(from, to).as_ref() == Some(to)))
}
