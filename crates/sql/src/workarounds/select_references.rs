//! Resolves three kinds of references to the columns of a `SELECT`.
//!
//! In `sum(x) AS x … ORDER BY sum(x) / 2`, DataFusion 55 takes the second `x` for the alias, and fails. It takes the numbers in
//! `ROLLUP (1, 2)` for constants. After `DISTINCT`, it does not find some expressions of `ORDER BY` among the columns.

use datafusion::sql::sqlparser::ast::{
    Distinct, Expr, GroupByExpr, Ident, OrderByKind, Query, Select, SelectItem, SetExpr, Value, ValueWithSpan,
};

use crate::syntax::visitor::{Rewriter, rewrite_expression};

/// The rewriter.
pub(super) struct SelectReferences;

impl Rewriter for SelectReferences {
    fn leave_select(&mut self, select: &mut Select) {
        let GroupByExpr::Expressions(keys, _) = &mut select.group_by else { return };
        let columns: Option<Vec<&Expr>> = select.projection.iter().map(expression_of).collect();
        for key in keys {
            let (Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets)) = key else { continue };
            for key in sets.iter_mut().flatten() {
                if let Some(column) = position(key).and_then(|at| columns.as_ref()?.get(at)) {
                    *key = Expr::clone(column);
                }
            }
        }
    }

    fn leave_query(&mut self, query: &mut Query) {
        let (SetExpr::Select(select), Some(order)) = (query.body.as_ref(), &mut query.order_by) else { return };
        let OrderByKind::Expressions(keys) = &mut order.kind else { return };
        if select.distinct == Some(Distinct::Distinct) {
            keys.iter_mut().for_each(|key| use_alias_of_equal_item(&mut key.expr, select));
        }
        if matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty()) {
            return;
        }
        for item in &select.projection {
            let SelectItem::ExprWithAlias { expr: call @ Expr::Function(_), alias } = item else { continue };
            let is_word = |word: &str| word.eq_ignore_ascii_case(&alias.value);
            if call.to_string().split(|letter: char| !letter.is_alphanumeric() && letter != '_').skip(1).any(is_word) {
                for key in keys.iter_mut() {
                    let _ = rewrite_expression(&mut key.expr, &mut UseAlias { call, alias, depth: 0 });
                }
            }
        }
    }
}

/// A name or a number stays, because it refers to a column of the result.
fn use_alias_of_equal_item(key: &mut Expr, select: &Select) {
    let alias = select.projection.iter().find_map(|item| match item {
        SelectItem::ExprWithAlias { expr: expr @ (Expr::Cast { .. } | Expr::Function(_)), alias } if expr == key => {
            Some(alias)
        }
        _ => None,
    });
    if let Some(alias) = alias {
        *key = Expr::Identifier(alias.clone());
    }
}

fn expression_of(item: &SelectItem) -> Option<&Expr> {
    match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    }
}

/// The index of the column that a number names.
fn position(key: &Expr) -> Option<usize> {
    let Expr::Value(ValueWithSpan { value: Value::Number(digits, _), .. }) = key else { return None };
    digits.parse::<usize>().ok()?.checked_sub(1)
}

/// Replaces a call by its alias, except in subqueries.
struct UseAlias<'a> {
    call: &'a Expr,
    alias: &'a Ident,
    depth: usize,
}

impl Rewriter for UseAlias<'_> {
    fn enter_query(&mut self, _: &mut Query) {
        self.depth += 1;
    }

    fn leave_query(&mut self, _: &mut Query) {
        self.depth -= 1;
    }

    fn enter_expression(&mut self, expr: &mut Expr) {
        if self.depth == 0 && expr == self.call {
            *expr = Expr::Identifier(self.alias.clone());
        }
    }
}
