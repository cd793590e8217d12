//! Refuses a table name that differs only in case from the name of a query in `WITH`.
//!
//! DataFusion takes `Risk` and `"Risk"` for two names, and feature groups are found in any case. So in
//! `WITH Risk AS (…) SELECT * FROM "Risk"`, a group `risk` would be read instead of the query.

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::parser::Statement;
use datafusion::sql::planner::IdentNormalizer;
use datafusion::sql::sqlparser::ast::{Ident, ObjectNamePart, Query, TableFactor};

use super::visitor::{Rewriter, rewrite_statement};

/// # Errors
/// For such a name.
pub(crate) fn check(statement: &mut Statement) -> Result<()> {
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
    /// The number of `names` that can be used. The queries of `WITH` are visited first, and each sees those before it.
    defined: usize,
}

impl Rewriter for WithNames {
    fn enter_query(&mut self, query: &mut Query) {
        let names = query.with.iter().flat_map(|with| &with.cte_tables).map(|cte| cte.alias.name.clone()).collect();
        let defined = usize::from(query.with.as_ref().is_some_and(|with| with.recursive));
        self.scopes.push(Scope { names, defined });
    }

    fn leave_query(&mut self, _: &mut Query) {
        self.scopes.pop();
        if let Some(outer) = self.scopes.last_mut() {
            outer.defined += 1;
        }
    }

    fn leave_table(&mut self, table: &mut TableFactor) {
        let TableFactor::Table { name, .. } = table else { return };
        let [ObjectNamePart::Identifier(name)] = name.0.as_slice() else { return };
        let normalized = |name: &Ident| IdentNormalizer::new(true).normalize(name.clone());
        let visible = self.scopes.iter().flat_map(|scope| scope.names.iter().take(scope.defined));
        let similar: Vec<&Ident> = visible.filter(|other| other.value.eq_ignore_ascii_case(&name.value)).collect();
        if let Some(other) = similar.first()
            && similar.iter().all(|other| normalized(other) != normalized(name))
        {
            let message = format!("table {name} differs only in case from {other} in WITH: write both in the same way");
            self.error.get_or_insert(DataFusionError::Plan(message));
        }
    }
}
