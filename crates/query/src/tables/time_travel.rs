//! Gives each table with `FOR VERSION AS OF` or `FOR TIMESTAMP AS OF` the [name of that version](super::table_name).

use arrow::array::ArrayRef;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::session_state::SessionState;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Ident, ObjectNamePart, Query, TableAlias, TableFactor};
use granary_offline_store::AsOf;
use granary_sql::rewrite::constants::{evaluate, micros_of, unsigned_of};
use granary_sql::rewrite::time_travel::{VERSION, clause_of};
use granary_sql::syntax::ast::folded;
use granary_sql::syntax::visitor::{Rewriter, rewrite_statement};
use granary_sql::type_names::type_name;

use super::table_name::with_version;

/// Replaces the clauses by the names of versions. A table keeps its name as its alias.
///
/// # Errors
/// When a value is no constant of the right type, or a clause follows a name that `WITH` defines.
pub(crate) fn resolve(state: &SessionState, statement: &mut Statement) -> Result<()> {
    let mut names = VersionNames { state, with_tables: Vec::new(), error: None };
    let _ = rewrite_statement(statement, &mut names);
    names.error.map_or(Ok(()), Err)
}

/// The rewriter that gives tables the names of their versions.
struct VersionNames<'a> {
    state: &'a SessionState,
    /// The `WITH` tables of the enclosing queries, the innermost query last.
    with_tables: Vec<Vec<WithTable>>,
    error: Option<DataFusionError>,
}

/// A table that is defined with `WITH`.
struct WithTable {
    name: String,
    /// The address of its query, which does not change during the rewrite.
    query: *const Query,
    /// Until the end of its definition the name means another table, unless the definition is recursive.
    is_defined: bool,
}

impl Rewriter for VersionNames<'_> {
    fn enter_query(&mut self, query: &mut Query) {
        let mut tables = Vec::new();
        if let Some(with) = &query.with {
            for table in &with.cte_tables {
                let (name, query) = (folded(&table.alias.name), std::ptr::from_ref(table.query.as_ref()));
                tables.push(WithTable { name, query, is_defined: with.recursive });
            }
        }
        self.with_tables.push(tables);
    }

    fn leave_query(&mut self, query: &mut Query) {
        self.with_tables.pop();
        for table in self.with_tables.last_mut().into_iter().flatten() {
            table.is_defined |= std::ptr::eq(table.query, query);
        }
    }

    fn leave_table(&mut self, table: &mut TableFactor) {
        if self.error.is_none() {
            self.error = self.rename(table).err();
        }
    }
}

impl VersionNames<'_> {
    fn rename(&self, table: &mut TableFactor) -> Result<()> {
        let TableFactor::Table { name, alias, args, .. } = table else { return Ok(()) };
        let Some((clause, value)) = args.as_ref().and_then(clause_of) else { return Ok(()) };
        let is_bare = name.0.len() == 1;
        let Some(ObjectNamePart::Identifier(last)) = name.0.last_mut() else { return Ok(()) };
        let base = folded(last);
        if is_bare && self.with_tables.iter().flatten().any(|table| table.is_defined && table.name == base) {
            return Err(DataFusionError::Plan(format!("'{base}' is defined by WITH, and has no versions")));
        }
        let versioned = with_version(&base, as_of(clause, &evaluate(self.state, value, "the value after AS OF")?)?);
        let own_name = std::mem::replace(last, Ident::with_quote('"', versioned));
        alias.get_or_insert(TableAlias { explicit: true, name: own_name, columns: Vec::new(), at: None });
        *args = None;
        Ok(())
    }
}

/// The version that the value of a clause selects.
fn as_of(clause: &str, value: &ArrayRef) -> Result<AsOf> {
    let kind = value.data_type();
    let (as_of, expected) = match clause {
        VERSION => (unsigned_of(value).map(AsOf::Version), "an integer from 0 on"),
        _ => (micros_of(value).map(AsOf::TimeMicros), "a time"),
    };
    as_of.ok_or_else(|| {
        let text = arrow::util::display::array_value_to_string(value, 0).unwrap_or_default();
        DataFusionError::Plan(format!("{clause} needs {expected}: type={} value={text}", type_name(kind)))
    })
}
