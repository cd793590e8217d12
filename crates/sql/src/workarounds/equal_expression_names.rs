//! Gives different expressions different names.
//!
//! The names of DataFusion 55 have neither parentheses nor the bodies of subqueries. It computes each aggregate and each key as a
//! column, and so refuses `sum((a + b) * 2)` beside `sum(a + b * 2)`, also if they have aliases. It names a scalar subquery
//! after the subquery's column, and so refuses `(SELECT count(*) FROM a), (SELECT count(*) FROM b)`.

use std::collections::HashMap;

use datafusion::sql::sqlparser::ast::{Expr, GroupByExpr, Ident, OrderByKind, Query, Select, SelectItem, SetExpr};

use crate::functions::casts::NAMED_CAST;
use crate::syntax::ast::{call, null, text};
use crate::syntax::visitor::{Rewriter, rewrite_expression};

/// The rewriter that names a scalar subquery by its text, if it stands beside other columns and its own column has no alias.
pub(super) struct NameScalarSubqueries;

impl Rewriter for NameScalarSubqueries {
    fn enter_select(&mut self, select: &mut Select) {
        if select.projection.len() < 2 {
            return;
        }
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr @ Expr::Subquery(query)) = &*item
                && let SetExpr::Select(inner) = query.body.as_ref()
                && matches!(inner.projection.as_slice(), [SelectItem::UnnamedExpr(_)])
            {
                let alias = Ident::with_quote('"', expr.to_string());
                *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
            }
        }
    }
}

/// The rewriter for operations.
#[derive(Default)]
pub(super) struct NameForms {
    /// The different expressions that have one name, in the order in which they were found.
    forms: HashMap<String, Vec<String>>,
}

impl Rewriter for NameForms {
    fn leave_select(&mut self, select: &mut Select) {
        let is_grouped = is_grouped(select);
        let items = select.projection.iter_mut().filter_map(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
            _ => None,
        });
        let keys =
            if let GroupByExpr::Expressions(keys, _) = &mut select.group_by { keys.as_mut_slice() } else { &mut [] };
        for expr in items.chain(keys).chain(&mut select.having).chain(&mut select.qualify) {
            self.name_parts(expr, is_grouped);
        }
    }

    fn leave_query(&mut self, query: &mut Query) {
        if let (SetExpr::Select(select), Some(order)) = (query.body.as_ref(), &mut query.order_by)
            && let OrderByKind::Expressions(keys) = &mut order.kind
        {
            keys.iter_mut().for_each(|key| self.name_parts(&mut key.expr, is_grouped(select)));
        }
    }
}

impl NameForms {
    fn name_parts(&mut self, expr: &mut Expr, is_grouped: bool) {
        let mut parts = Parts { forms: &mut self.forms, is_grouped, enclosing: Vec::new(), queries: 0 };
        let _ = rewrite_expression(expr, &mut parts);
    }
}

fn is_grouped(select: &Select) -> bool {
    !matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Operation,
    Call,
    Other,
}

fn kind_of(expr: &Expr) -> Kind {
    match expr {
        Expr::BinaryOp { .. } | Expr::UnaryOp { .. } | Expr::Nested(_) => Kind::Operation,
        Expr::IsNull(_) | Expr::IsNotNull(_) | Expr::IsTrue(_) | Expr::IsNotTrue(_) | Expr::IsFalse(_) => {
            Kind::Operation
        }
        Expr::InSubquery { .. } | Expr::Exists { .. } | Expr::Subquery(_) => Kind::Operation,
        // Their subquery must stay their direct operand.
        Expr::AnyOp { .. } | Expr::AllOp { .. } => Kind::Operation,
        Expr::Function(_) => Kind::Call,
        _ => Kind::Other,
    }
}

/// Visits the outermost operations that can become a column or a part of a column: those in calls, and all in a grouped query.
struct Parts<'a> {
    forms: &'a mut HashMap<String, Vec<String>>,
    is_grouped: bool,
    enclosing: Vec<Kind>,
    /// The number of enclosing subqueries, which are named on their own.
    queries: usize,
}

impl Rewriter for Parts<'_> {
    fn enter_query(&mut self, _: &mut Query) {
        self.queries += 1;
    }

    fn leave_query(&mut self, _: &mut Query) {
        self.queries -= 1;
    }

    fn enter_expression(&mut self, expr: &mut Expr) {
        self.enclosing.push(kind_of(expr));
    }

    fn leave_expression(&mut self, expr: &mut Expr) {
        let is_outermost =
            self.enclosing.pop() == Some(Kind::Operation) && self.enclosing.last() != Some(&Kind::Operation);
        if !is_outermost || self.queries > 0 || !(self.is_grouped || self.enclosing.contains(&Kind::Call)) {
            return;
        }
        let (forms, form) = (self.forms.entry(describe(expr, false)).or_default(), describe(expr, true));
        let number = forms.iter().position(|other| *other == form).unwrap_or_else(|| {
            forms.push(form);
            forms.len() - 1
        });
        if number > 0 {
            *expr = call(NAMED_CAST, vec![std::mem::replace(expr, null()), text(&format!("form {number}"))]);
        }
    }
}

/// The text of an expression without the names of tables. If it `is_exact`, each operation has parentheses. Otherwise none has, and
/// all subqueries are equal.
fn describe(expr: &Expr, is_exact: bool) -> String {
    struct Describe(bool);
    impl Rewriter for Describe {
        fn leave_expression(&mut self, expr: &mut Expr) {
            *expr = match std::mem::replace(expr, null()) {
                Expr::Nested(inner) => *inner,
                Expr::CompoundIdentifier(mut path) => path.pop().map_or_else(null, Expr::Identifier),
                operation @ (Expr::BinaryOp { .. } | Expr::UnaryOp { .. }) if self.0 => {
                    Expr::Nested(Box::new(operation))
                }
                Expr::InSubquery { .. } | Expr::Exists { .. } | Expr::Subquery(_) if !self.0 => null(),
                other => other,
            };
        }
    }
    let mut expr = expr.clone();
    let _ = rewrite_expression(&mut expr, &mut Describe(is_exact));
    expr.to_string().to_lowercase()
}
