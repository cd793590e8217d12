//! Translates statements from Trino's SQL to DataFusion's.
//!
//! The parser is sqlparser's with a small change of its [dialect](crate::parser), so it does not know all of Trino's
//! syntax, and DataFusion understands some expressions differently. The translation has two steps:
//!
//! 1. [`tokens`] changes what the parser would refuse, and converts all names to lower case. Names are lower case in
//!    the AWS data catalog, and Trino ignores their case even if they are quoted.
//! 2. A visitor translates the syntax tree: [`functions`] and [`aggregates`] have the calls, [`expressions`] the rest,
//!    such as casts, `LIKE` and subscripts.
//!
//! [`column_labels`] keeps the names of output columns as the user wrote them.

use std::ops::ControlFlow;

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::parser::{DFParserBuilder, Statement};
use datafusion::sql::sqlparser::ast::{DataType, Expr, Function, Select, SelectItem};
use datafusion::sql::sqlparser::tokenizer::TokenWithSpan;

use crate::functions::dates::TIMESTAMP_LITERAL;
use crate::functions::strings::SUBSTR;
use crate::parser::limits::checked_tokens;
use crate::parser::parse_bounded;
use crate::rewrite::time_travel;
use crate::syntax::ast::{call, null, number};
use crate::syntax::visitor::{Rewriter, rewrite_statement};

mod aggregates;
pub(crate) mod column_labels;
mod expressions;
mod functions;
mod tokens;

use column_labels::ColumnLabels;

/// The most tables in a statement. A table that occurs several times counts each time. Each table is joined with all
/// tables before it, so the plan is as deep as their number, and needs about 25 KiB of stack for each.
const TABLES_MAX: usize = 1_000;

/// A statement for DataFusion, and the names of its output columns.
#[derive(Debug)]
pub struct Translation {
    /// The statement.
    pub statement: Statement,
    pub(crate) labels: ColumnLabels,
}

/// Parses and translates a query.
///
/// # Errors
/// When the text is not exactly one valid statement, or has too many tables.
pub fn rewrite(sql: &str) -> Result<Translation> {
    let tokens = tokens::rewrite(checked_tokens(sql)?);
    let tokens = parse_bounded(tokens, time_travel::to_arguments)?;
    let labels = ColumnLabels::of(&parse(tokens.clone())?);
    let mut statement = parse(tokens.into_iter().map(tokens::to_lower_case).collect())?;
    if rewrite_statement(&mut statement, &mut TrinoRewriter::default()).is_break() {
        return Err(DataFusionError::Plan(format!("a statement names at most {TABLES_MAX} tables")));
    }
    Ok(Translation { statement, labels })
}

/// Translates a call of the native dialect, if Trino has the function and DataFusion does not. Returns an expression that
/// replaces the call, or `None` if the call itself was changed or needs no change.
pub(crate) fn rewrite_missing_function(function: &mut Function) -> Option<Expr> {
    let name = function.name.to_string();
    let is_datafusions = ["concat", "row"].iter().any(|own| name.eq_ignore_ascii_case(own));
    if is_datafusions { None } else { aggregates::rewrite(function).or_else(|| functions::rewrite(function)) }
}

fn parse(tokens: Vec<TokenWithSpan>) -> Result<Statement> {
    let mut statements = parse_bounded(tokens, |tokens, dialect| {
        DFParserBuilder::new(tokens).with_dialect(dialect).build()?.parse_statements()
    })?;
    match (statements.pop_front(), statements.is_empty()) {
        (Some(statement), true) => Ok(statement),
        (Some(_), false) => Err(DataFusionError::Plan("Only one sql statement is allowed".to_owned())),
        (None, _) => Err(DataFusionError::Plan("the statement is empty".to_owned())),
    }
}

/// Translates the syntax tree.
#[derive(Debug, Default)]
struct TrinoRewriter {
    table_count: usize,
}

impl Rewriter for TrinoRewriter {
    fn enter_table(&mut self) -> ControlFlow<()> {
        self.table_count += 1;
        if self.table_count > TABLES_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// The column of a subquery has no name in Trino. DataFusion gives it the inner name, by which `ORDER BY` would find it.
    fn leave_select(&mut self, select: &mut Select) {
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(subquery @ Expr::Subquery(_)) = item {
                *subquery = call("coalesce", vec![std::mem::replace(subquery, null())]);
            }
        }
    }

    fn leave_expression(&mut self, expr: &mut Expr) {
        match expr {
            Expr::TypedString(literal) if is_timestamp(&literal.data_type) => {
                let text = Expr::Value(literal.value.clone());
                *expr = call(TIMESTAMP_LITERAL, vec![text]);
            }
            Expr::Substring { expr: text, substring_from, substring_for, .. } => {
                let text = std::mem::replace(text.as_mut(), null());
                let (from, length) = (substring_from.take(), substring_for.take());
                let from = from.unwrap_or_else(|| Box::new(number("1")));
                let arguments = [Some(Box::new(text)), Some(from), length];
                *expr = call(SUBSTR, arguments.into_iter().flatten().map(|argument| *argument).collect());
            }
            Expr::Function(function) => {
                expressions::rewrite_arguments(function);
                if let Some(replacement) = aggregates::rewrite(function).or_else(|| functions::rewrite(function)) {
                    *expr = replacement;
                }
            }
            _ => expressions::rewrite(expr),
        }
    }
}

fn is_timestamp(kind: &DataType) -> bool {
    matches!(kind, DataType::Timestamp(..) | DataType::Datetime(_) | DataType::TimestampNtz(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The translated statement as text.
    pub(super) fn rewritten(sql: &str) -> String {
        rewrite(sql).expect("a query").statement.to_string()
    }

    #[test]
    fn quoted_names_must_be_lower_case_and_texts_unchanged() {
        assert_eq!(
            rewritten(r#"SELECT "Fg.Base", 'Text' FROM "DB"."T-1";"#),
            r#"SELECT "fg.base", 'Text' FROM "db"."t-1""#
        );
    }

    #[test]
    fn rows_of_values_may_lack_parentheses() {
        assert_eq!(rewritten("SELECT * FROM (VALUES 1, 2) AS t(x)"), "SELECT * FROM (VALUES (1), (2)) AS t (x)");
        assert_eq!(rewritten("VALUES 'a', lower('B') ORDER BY 1"), "VALUES ('a'), (lower('B')) ORDER BY 1");
        assert_eq!(rewritten("VALUES nan(), 1 LIMIT 1"), "VALUES (nan()), (1) LIMIT 1");
        assert_eq!(rewritten("VALUES (1, 2), (3, 4)"), "VALUES (1, 2), (3, 4)");
        assert_eq!(rewritten("VALUES ROW(1, 2), NULL;"), "VALUES (named_struct('field0', 1, 'field1', 2)), (NULL)");
        assert_eq!(rewritten("SELECT count(values), t.values FROM t"), "SELECT count(values), t.values FROM t");
    }

    #[test]
    fn cross_join_with_a_condition_must_be_refused() {
        assert!(rewrite("SELECT * FROM a CROSS JOIN b ON a.x = b.x").is_err());
        assert!(rewrite("SELECT * FROM a CROSS JOIN b").is_ok());
        assert!(rewrite("SELECT * FROM (SELECT * FROM a CROSS JOIN b ON a.x = b.x)").is_err());
    }

    #[test]
    fn only_one_statement_must_be_accepted() {
        assert!(rewrite("SELECT 1;").is_ok());
        assert!(rewrite("SELECT 1; SELECT 2").is_err());
        assert!(rewrite(";").is_err());
    }

    #[test]
    fn joined_words_must_be_split() {
        assert_eq!(rewritten("SELECT 1 WHERE NOT is_deletedAND x"), "SELECT 1 WHERE NOT is_deleted AND x");
    }

    #[test]
    fn statement_with_too_many_tables_must_be_refused() {
        let of = |count: usize| format!("SELECT 1 FROM t{}", ", t".repeat(count - 1));
        assert!(rewrite(&of(TABLES_MAX)).is_ok());
        let refused = rewrite(&of(TABLES_MAX + 1)).expect_err("too many").to_string();
        assert!(refused.contains("at most 1000 tables"), "{refused}");
    }
}
