//! Names a subquery that has no alias and stands in another such subquery.
//!
//! DataFusion 55 leaves out a projection that equals the projection below it, so `n * 2 AS n` in two levels is computed once. With
//! an alias between them, the columns that they use differ.
//!
//! Upstream: <https://github.com/apache/datafusion/pull/24686>.

use datafusion::sql::sqlparser::ast::{Ident, SetExpr, TableAlias, TableFactor};

use crate::syntax::visitor::Rewriter;

/// The rewriter.
#[derive(Default)]
pub(super) struct NameSubqueries {
    count: usize,
}

impl Rewriter for NameSubqueries {
    fn leave_table(&mut self, table: &mut TableFactor) {
        let TableFactor::Derived { subquery, alias: None, .. } = table else { return };
        let mut bodies = vec![subquery.body.as_mut()];
        while let Some(body) = bodies.pop() {
            match body {
                SetExpr::Query(query) => bodies.push(query.body.as_mut()),
                SetExpr::SetOperation { left, right, .. } => bodies.extend([left.as_mut(), right.as_mut()]),
                SetExpr::Select(select) => {
                    for from in &mut select.from {
                        self.name(&mut from.relation);
                        from.joins.iter_mut().for_each(|join| self.name(&mut join.relation));
                    }
                }
                _ => {}
            }
        }
    }
}

impl NameSubqueries {
    fn name(&mut self, table: &mut TableFactor) {
        if let TableFactor::Derived { alias: alias @ None, .. } = table {
            self.count += 1;
            let name = Ident::new(format!("granary_subquery_{}", self.count));
            *alias = Some(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
        }
    }
}
