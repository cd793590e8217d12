//! Accepts `SELECT sum(amount) AS amount … ORDER BY sum(amount)`.
//!
//! DataFusion 55 takes the name inside of the aggregate for the alias, and fails. So an aggregate in `ORDER BY` that the SELECT
//! has under an alias is replaced by that alias.

use std::collections::HashSet;
use std::sync::LazyLock;

use datafusion::functions_aggregate::all_default_aggregate_functions;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Ident, OrderBy, OrderByKind, Query, SelectItem, SetExpr};

use crate::syntax::visitor::{Rewriter, rewrite_statement};

static AGGREGATES: LazyLock<HashSet<String>> =
    LazyLock::new(|| all_default_aggregate_functions().iter().map(|function| function.name().to_owned()).collect());

pub(super) fn to_aliases(statement: &mut Statement) {
    let _ = rewrite_statement(statement, &mut OrderedAggregates);
}

struct OrderedAggregates;

impl Rewriter for OrderedAggregates {
    fn enter_query(&mut self, query: &mut Query) {
        let (SetExpr::Select(select), Some(OrderBy { kind: OrderByKind::Expressions(keys), .. })) =
            (query.body.as_ref(), &mut query.order_by)
        else {
            return;
        };
        for key in keys.iter_mut().filter(|key| is_aggregate(&key.expr)) {
            if let Some(alias) = alias_of(&key.expr, &select.projection) {
                key.expr = Expr::Identifier(alias.clone());
            }
        }
    }
}

pub(super) fn is_aggregate(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(call) if call.over.is_none() && AGGREGATES.contains(&call.name.to_string().to_lowercase()))
}

/// The alias of an item, if no other item has that name.
fn alias_of<'a>(wanted: &Expr, items: &'a [SelectItem]) -> Option<&'a Ident> {
    let alias = items.iter().find_map(|item| match item {
        SelectItem::ExprWithAlias { expr, alias } if expr == wanted => Some(alias),
        _ => None,
    })?;
    let has_name = |item: &&SelectItem| match item {
        SelectItem::ExprWithAlias { alias: name, .. } | SelectItem::UnnamedExpr(Expr::Identifier(name)) => {
            name.value.eq_ignore_ascii_case(&alias.value)
        }
        _ => false,
    };
    (items.iter().filter(has_name).count() == 1).then_some(alias)
}
