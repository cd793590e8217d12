//! Refuses two uses of `WITH` in the native dialect, which would silently mean something else.
//!
//! DataFusion takes `Risk` and `"Risk"` for two names, and feature groups are found in any case. So in
//! `WITH Risk AS (…) SELECT * FROM "Risk"`, a group `risk` would be read instead of the query.
//!
//! DataFusion computes a query of `WITH` again for each use. If it calls `random()`, the two halves of a split into training
//! and test rows would overlap. PostgreSQL and DuckDB compute it once. Trino does not, so its dialect has no such refusal.

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Ident, ObjectNamePart, Query, TableFactor};

use crate::syntax::ast::{folded, is_random_call};
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// Checks the uses of the names that `WITH` defines.
///
/// # Errors
/// For a name that differs only in case, and for a second use of a random query.
pub fn check(statement: &mut Statement) -> Result<()> {
    let mut names = WithNames::default();
    let _ = rewrite_statement(statement, &mut names);
    names.error.map_or(Ok(()), Err)
}

#[derive(Default)]
struct WithNames {
    /// One for each query that is being visited, the outermost first.
    scopes: Vec<Scope>,
    /// The first error.
    error: Option<DataFusionError>,
}

struct Scope {
    names: Vec<Ident>,
    /// The number of its queries that were visited. Those of `WITH` come first, and each sees those before it.
    visited: usize,
    is_recursive: bool,
    /// For each name, whether its query is random, and whether it was used.
    uses: Vec<(bool, bool)>,
}

impl WithNames {
    /// Notes that the queries of `WITH` that are being visited are random.
    fn mark_random(&mut self) {
        for scope in &mut self.scopes {
            if let Some((is_random, _)) = scope.uses.get_mut(scope.visited) {
                *is_random = true;
            }
        }
    }

    fn note_use(&mut self, name: &Ident) {
        let named = self.scopes.iter_mut().rev().find_map(|scope| {
            let at = scope.names.iter().take(scope.visited).position(|other| folded(other) == folded(name))?;
            scope.uses.get_mut(at)
        });
        let Some((true, was_used)) = named else { return };
        if std::mem::replace(was_used, true) {
            let message = format!(
                "{name} in WITH is random, and would have other rows in each use: use it once, or use a hash such as \
                 crc32(to_utf8(id)) % 100"
            );
            self.error.get_or_insert(DataFusionError::Plan(message));
        }
        self.mark_random();
    }
}

impl Rewriter for WithNames {
    fn enter_query(&mut self, query: &mut Query) {
        let names: Vec<Ident> =
            query.with.iter().flat_map(|with| &with.cte_tables).map(|cte| cte.alias.name.clone()).collect();
        let is_recursive = query.with.as_ref().is_some_and(|with| with.recursive);
        self.scopes.push(Scope { uses: vec![(false, false); names.len()], names, visited: 0, is_recursive });
    }

    fn enter_expression(&mut self, expression: &mut Expr) {
        if is_random_call(expression) {
            self.mark_random();
        }
    }

    fn leave_query(&mut self, _: &mut Query) {
        self.scopes.pop();
        if let Some(outer) = self.scopes.last_mut() {
            outer.visited += 1;
        }
    }

    fn leave_table(&mut self, table: &mut TableFactor) {
        let TableFactor::Table { name, .. } = table else { return };
        let [ObjectNamePart::Identifier(name)] = name.0.as_slice() else { return };
        self.note_use(name);
        let visible = self
            .scopes
            .iter()
            .flat_map(|scope| scope.names.iter().take(scope.visited + usize::from(scope.is_recursive)));
        let similar: Vec<&Ident> = visible.filter(|other| other.value.eq_ignore_ascii_case(&name.value)).collect();
        if let Some(other) = similar.first()
            && similar.iter().all(|other| folded(other) != folded(name))
        {
            let message = format!("table {name} differs only in case from {other} in WITH: write both in the same way");
            self.error.get_or_insert(DataFusionError::Plan(message));
        }
    }
}
