//! Case-insensitive column names, for DataFusion's dialect.
//!
//! DataFusion converts names without quotes to lower case and then compares them exactly. So a feature called
//! `CustomerId` could only be written as `"CustomerId"`, but queries for Athena contain `CustomerId`, `customerid` or
//! `CUSTOMERID`. This rewrite replaces such a name by the column's exact name in quotes. If two columns differ only in
//! case, the name must be exact. Column lists after `AS t` are not changed.
//!
//! In the same pass, this module rewrites the functions of Trino that DataFusion lacks, and `-x`, which DataFusion does not support for
//! all intervals.

use std::collections::{BTreeMap, BTreeSet};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Ident, Select, SelectItem};

use crate::functions::arithmetic::rewrite_negation;
use crate::rewrite::duplicate_columns::TableColumns;
use crate::syntax::visitor::{Rewriter, rewrite_statement};
use crate::trino::rewrite_missing_function;

/// The exact names of columns, by their names in lower case.
#[derive(Debug, Default)]
pub(crate) struct Columns(BTreeMap<String, BTreeSet<String>>);

impl Columns {
    /// The columns of all tables in a statement.
    pub(crate) fn of(tables: &TableColumns) -> Self {
        let mut columns = Self::default();
        tables.values().flatten().for_each(|name| columns.add(name));
        columns
    }

    pub(crate) fn add(&mut self, name: &str) {
        self.0.entry(name.to_lowercase()).or_default().insert(name.to_owned());
    }

    fn exact(&self, name: &str) -> Option<&str> {
        let names = self.0.get(&name.to_lowercase())?;
        match names.get(name) {
            Some(exact) => Some(exact),
            None if names.len() == 1 => names.first().map(String::as_str),
            None => None,
        }
    }
}

/// Replaces the names of columns in a statement by their exact names.
pub(crate) fn restore(statement: &mut Statement, columns: &Columns) {
    let _ = rewrite_statement(statement, &mut CaseRewriter { columns });
}

struct CaseRewriter<'a> {
    columns: &'a Columns,
}

impl CaseRewriter<'_> {
    fn restore(&self, name: &mut Ident) {
        if name.quote_style.is_none()
            && let Some(exact) = self.columns.exact(&name.value)
        {
            *name = Ident { value: exact.to_owned(), quote_style: Some('"'), ..name.clone() };
        }
    }
}

impl Rewriter for CaseRewriter<'_> {
    fn enter_expression(&mut self, expr: &mut Expr) {
        match expr {
            Expr::Identifier(name) => self.restore(name),
            Expr::CompoundIdentifier(path) => {
                if let Some(name) = path.last_mut() {
                    self.restore(name);
                }
            }
            _ => {}
        }
    }

    fn leave_expression(&mut self, expr: &mut Expr) {
        rewrite_negation(expr);
        if let Expr::Function(function) = expr
            && let Some(replacement) = rewrite_missing_function(function)
        {
            *expr = replacement;
        }
    }

    /// Aliases are replaced, too, so that equal names stay equal.
    fn enter_select(&mut self, select: &mut Select) {
        for item in &mut select.projection {
            if let SelectItem::ExprWithAlias { alias, .. } = item {
                self.restore(alias);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use datafusion::sql::parser::DFParser;

    use super::*;

    fn restored(sql: &str) -> String {
        let mut columns = Columns::default();
        ["CustomerId", "amount", "Total", "total"].into_iter().for_each(|name| columns.add(name));
        let mut statement = DFParser::parse_sql(sql).expect("SQL").pop_front().expect("a statement");
        restore(&mut statement, &columns);
        statement.to_string()
    }

    #[test]
    fn names_must_match_columns_in_any_case() {
        assert_eq!(
            restored("SELECT CUSTOMERID, t.customerid AS CustomerID FROM t WHERE customerId = 'CUSTOMERID'"),
            r#"SELECT "CustomerId", t."CustomerId" AS "CustomerId" FROM t WHERE "CustomerId" = 'CUSTOMERID'"#
        );
    }

    #[test]
    fn quoted_and_ambiguous_names_must_not_change() {
        assert_eq!(restored(r#"SELECT "CUSTOMERID" FROM t"#), r#"SELECT "CUSTOMERID" FROM t"#);
        assert_eq!(
            restored("SELECT TOTAL, Total, count(customers) FROM t"),
            r#"SELECT TOTAL, "Total", count(customers) FROM t"#
        );
    }

    #[test]
    fn explained_queries_must_be_rewritten() {
        assert_eq!(restored("EXPLAIN SELECT AMOUNT FROM t"), r#"EXPLAIN SELECT "amount" FROM t"#);
    }
}
