//! Leaves constants out of `GROUP BY ALL`.
//!
//! DataFusion 55 groups by them, so `SELECT 'all', count(*) … GROUP BY ALL` has no row for an empty table. It does not group by a column
//! that has an aggregate, so each constant gets one.

use datafusion::sql::sqlparser::ast::{Expr, FunctionArguments, GroupByExpr, Ident, Query, Select, SelectItem};

use crate::syntax::ast::{call, case, is_not_null, is_random_call, number};
use crate::syntax::visitor::{Rewriter, rewrite_expression};

/// The rewriter.
pub(super) struct AggregateConstants;

impl Rewriter for AggregateConstants {
    fn leave_select(&mut self, select: &mut Select) {
        if !matches!(select.group_by, GroupByExpr::All(_)) {
            return;
        }
        for item in &mut select.projection {
            let (mut constant, alias) = match &*item {
                SelectItem::UnnamedExpr(expr) => (expr.clone(), Ident::with_quote('"', expr.to_string())),
                SelectItem::ExprWithAlias { expr, alias } => (expr.clone(), alias.clone()),
                _ => continue,
            };
            let mut is_constant = IsConstant(true);
            let _ = rewrite_expression(&mut constant, &mut is_constant);
            if is_constant.0 {
                let expr = case(is_not_null(call("count", vec![number("1")])), constant, None);
                *item = SelectItem::ExprWithAlias { expr, alias };
            }
        }
    }
}

/// Finds out whether an expression has only literals, operators and calls such as `now()`.
struct IsConstant(bool);

impl Rewriter for IsConstant {
    fn enter_query(&mut self, _: &mut Query) {
        self.0 = false;
    }

    fn enter_expression(&mut self, expr: &mut Expr) {
        self.0 &= match &*expr {
            Expr::Function(call) => {
                let has_arguments = matches!(&call.args, FunctionArguments::List(list) if !list.args.is_empty());
                !has_arguments && call.over.is_none() && !is_random_call(expr)
            }
            other => !matches!(other, Expr::Identifier(_) | Expr::CompoundIdentifier(_)),
        };
    }
}
