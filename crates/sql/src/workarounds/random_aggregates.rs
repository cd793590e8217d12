//! Refuses `SELECT sum(random()), sum(random())`.
//!
//! DataFusion 55 computes equal calls of an aggregate or a window function once, so that two samples would be the same.

use std::collections::HashSet;

use datafusion::common::{Result, plan_err};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Select, SelectItem};

use super::ordered_aggregates::is_aggregate;
use crate::syntax::ast::is_random_call;
use crate::syntax::visitor::{Rewriter, rewrite_expression, rewrite_statement};

/// # Errors
/// If the columns of a SELECT have such a call twice.
pub(super) fn check(statement: &mut Statement) -> Result<()> {
    let mut selects = Selects::default();
    let _ = rewrite_statement(statement, &mut selects);
    match selects.repeated {
        Some(call) => plan_err!("{call} would have one value twice: select the random values as columns of a subquery"),
        None => Ok(()),
    }
}

#[derive(Default)]
struct Selects {
    random_calls: usize,
    /// For each open SELECT, the number of random calls before it.
    before: Vec<usize>,
    repeated: Option<String>,
}

impl Rewriter for Selects {
    fn enter_select(&mut self, _: &mut Select) {
        self.before.push(self.random_calls);
    }

    fn enter_expression(&mut self, expression: &mut Expr) {
        self.random_calls += usize::from(is_random_call(expression));
    }

    fn leave_select(&mut self, select: &mut Select) {
        if self.before.pop() == Some(self.random_calls) {
            return;
        }
        let mut calls = Calls::default();
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item {
                let _ = rewrite_expression(expr, &mut calls);
            }
        }
        let mut seen = HashSet::new();
        self.repeated =
            self.repeated.take().or(calls.random.into_iter().find(|call| !seen.insert(call.to_lowercase())));
    }
}

/// Collects the calls of aggregates and window functions that have a random call in them.
#[derive(Default)]
struct Calls {
    /// For each open expression, whether it has a random call so far.
    open: Vec<bool>,
    random: Vec<String>,
}

impl Rewriter for Calls {
    fn enter_expression(&mut self, expression: &mut Expr) {
        self.open.push(is_random_call(expression));
    }

    fn leave_expression(&mut self, expression: &mut Expr) {
        if self.open.pop() != Some(true) {
            return;
        }
        if let Some(outer) = self.open.last_mut() {
            *outer = true;
        }
        if is_aggregate(expression) || matches!(expression, Expr::Function(call) if call.over.is_some()) {
            self.random.push(expression.to_string());
        }
    }
}
