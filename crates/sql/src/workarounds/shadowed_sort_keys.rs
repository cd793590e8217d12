//! Sorts by a column of a table whose name is also an alias of the `SELECT`.
//!
//! DataFusion 55 refuses `round(x) AS x … ORDER BY t.x` and `round(avg(x)) AS x … ORDER BY avg(x)`. Here the `SELECT` becomes a
//! subquery that computes such keys as further columns.

use std::collections::HashSet;

use datafusion::sql::sqlparser::ast::{Expr, Ident, OrderByKind, Query, SelectItem, SetExpr, TableFactor};

use super::ordered_aggregates::is_aggregate;
use crate::syntax::ast::{folded, parse_query};
use crate::syntax::visitor::{Rewriter, rewrite_expression};

/// The rewriter.
pub(super) struct SortOutside;

impl Rewriter for SortOutside {
    fn leave_query(&mut self, query: &mut Query) {
        let (SetExpr::Select(select), Some(order)) = (query.body.as_mut(), &mut query.order_by) else { return };
        let OrderByKind::Expressions(keys) = &mut order.kind else { return };
        let Some(names) = unique_names(&select.projection).filter(|_| select.distinct.is_none()) else { return };
        let aliases: HashSet<String> = select.projection.iter().filter_map(alias_of).map(folded).collect();
        let is_output = |key: &Expr| match key {
            Expr::Identifier(name) => names.iter().any(|other| folded(other) == folded(name)),
            other => matches!(other, Expr::Value(_)),
        };
        let mut inner_keys: Vec<_> = keys.iter_mut().map(|key| &mut key.expr).filter(|key| !is_output(key)).collect();
        let mut uses = Uses { aliases: &aliases, aggregates: 0, of_shadowed_column: false, of_alias: false };
        inner_keys.iter_mut().for_each(|key| _ = rewrite_expression(key, &mut uses));
        if !uses.of_shadowed_column || uses.of_alias {
            return;
        }
        for (at, key) in inner_keys.into_iter().enumerate() {
            let alias = Ident::new(format!("granary_sort_{at}"));
            let expr = std::mem::replace(key, Expr::Identifier(alias.clone()));
            select.projection.push(SelectItem::ExprWithAlias { expr, alias });
        }
        select_from_subquery(&mut query.body, names);
    }
}

fn alias_of(item: &SelectItem) -> Option<&Ident> {
    if let SelectItem::ExprWithAlias { alias, .. } = item { Some(alias) } else { None }
}

/// The names of the columns, if each has a name of its own.
fn unique_names(items: &[SelectItem]) -> Option<Vec<Ident>> {
    let name_of = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(Expr::Identifier(name)) => Some(name.clone()),
        SelectItem::UnnamedExpr(Expr::CompoundIdentifier(path)) => path.last().cloned(),
        other => alias_of(other).cloned(),
    };
    let names: Vec<Ident> = items.iter().map(name_of).collect::<Option<_>>()?;
    (names.iter().map(folded).collect::<HashSet<_>>().len() == names.len()).then_some(names)
}

/// Replaces `body` by `SELECT names FROM (body)`.
fn select_from_subquery(body: &mut SetExpr, names: Vec<Ident>) {
    let mut outer = *parse_query("SELECT 1 FROM (SELECT 1) AS granary_unsorted").expect("a valid query").body;
    let SetExpr::Select(select) = &mut outer else { unreachable!("the query is a SELECT") };
    let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation else { unreachable!("it has a subquery") };
    std::mem::swap(subquery.body.as_mut(), body);
    select.projection = names.into_iter().map(|name| SelectItem::UnnamedExpr(Expr::Identifier(name))).collect();
    *body = outer;
}

/// What the names in sort keys refer to.
struct Uses<'a> {
    aliases: &'a HashSet<String>,
    /// The number of enclosing aggregates, in which a name is that of a table's column.
    aggregates: usize,
    of_shadowed_column: bool,
    /// Also set for a subquery, which may use an alias.
    of_alias: bool,
}

impl Rewriter for Uses<'_> {
    fn enter_query(&mut self, _: &mut Query) {
        self.of_alias = true;
    }

    fn enter_expression(&mut self, expr: &mut Expr) {
        self.aggregates += usize::from(is_aggregate(expr));
        let (first, last) = match &*expr {
            Expr::Identifier(name) => (Some(name), Some(name)),
            Expr::CompoundIdentifier(path) => (path.first(), path.last()),
            _ => return,
        };
        let is_alias = |name: Option<&Ident>| name.is_some_and(|name| self.aliases.contains(&folded(name)));
        self.of_alias |= self.aggregates == 0 && is_alias(first);
        self.of_shadowed_column |= is_alias(last);
    }

    fn leave_expression(&mut self, expr: &mut Expr) {
        self.aggregates -= usize::from(is_aggregate(expr));
    }
}
