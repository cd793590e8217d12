//! Supports `FOR VERSION AS OF` and `FOR TIMESTAMP AS OF` after the name of a table, as Athena writes them.
//!
//! sqlparser does not know these clauses, and DataFusion ignores the similar ones that it knows. So [`to_arguments`]
//! changes each clause to the arguments of a table function before the statement is parsed. [`resolve`] then computes
//! the value, and gives the table the [name of that version](crate::sql::tables::table_name).

use arrow::array::ArrayRef;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::session_state::SessionState;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, ObjectNamePart, Query, TableAlias, TableFactor, TableFunctionArgs, Value,
};
use datafusion::sql::sqlparser::dialect::Dialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use granary_offline_store::AsOf;

use super::ast::{argument_expression, folded};
use super::constants::{evaluate, micros_of, unsigned_of};
use super::visitor::{Rewriter, rewrite_statement};
use crate::sql::tables::table_name::with_version;
use crate::type_name;

const VERSION: &str = "FOR VERSION AS OF";
const TIMESTAMP: &str = "FOR TIMESTAMP AS OF";

/// Changes `t FOR VERSION AS OF x` to `t('FOR VERSION AS OF', x)`, and likewise for timestamps.
///
/// # Errors
/// When a clause does not follow the name of a table, or has no expression.
pub(crate) fn to_arguments(tokens: Vec<TokenWithSpan>, dialect: &dyn Dialect) -> Result<Vec<TokenWithSpan>> {
    if (0..tokens.len()).all(|at| clause_at(&tokens, at).is_none()) {
        return Ok(tokens);
    }
    // Only the parser knows where an expression ends and the table's alias begins.
    let mut parser = Parser::new(dialect).with_tokens_with_locations(tokens.clone());
    let (mut out, mut at) = (Vec::with_capacity(tokens.len()), 0);
    while at < tokens.len() {
        let Some((clause, start)) = clause_at(&tokens, at) else {
            out.push(tokens[at].clone());
            at += 1;
            continue;
        };
        if !ends_with_table_name(&out) {
            return Err(DataFusionError::Plan(format!("{clause} must follow the name of a table, before its alias")));
        }
        while parser.index() < start {
            parser.next_token_no_skip();
        }
        parser.parse_expr()?;
        let (end, span) = (parser.index().min(tokens.len()), tokens[at].span);
        let added = |token| TokenWithSpan { token, span };
        out.extend([Token::LParen, Token::SingleQuotedString(clause.to_owned()), Token::Comma].map(added));
        out.extend_from_slice(&tokens[start..end]);
        out.push(added(Token::RParen));
        at = end;
    }
    Ok(out)
}

/// The clause that begins at a token, and the index after its keywords.
fn clause_at(tokens: &[TokenWithSpan], at: usize) -> Option<(&'static str, usize)> {
    if keyword(&tokens[at]) != Keyword::FOR {
        return None;
    }
    let mut rest = (at + 1..tokens.len()).filter(|at| !is_blank(&tokens[*at]));
    let words = [rest.next()?, rest.next()?, rest.next()?];
    match words.map(|at| keyword(&tokens[at])) {
        [Keyword::VERSION, Keyword::AS, Keyword::OF] => Some((VERSION, words[2] + 1)),
        [Keyword::TIMESTAMP, Keyword::AS, Keyword::OF] => Some((TIMESTAMP, words[2] + 1)),
        _ => None,
    }
}

fn ends_with_table_name(tokens: &[TokenWithSpan]) -> bool {
    let mut backwards = tokens.iter().rev().filter(|token| !is_blank(token));
    while let (Some(Token::Word(_)), Some(before)) = (backwards.next().map(|name| &name.token), backwards.next()) {
        if before.token != Token::Period {
            return matches!(before.token, Token::Comma | Token::LParen)
                || matches!(keyword(before), Keyword::FROM | Keyword::JOIN);
        }
    }
    false
}

fn keyword(token: &TokenWithSpan) -> Keyword {
    match &token.token {
        Token::Word(word) => word.keyword,
        _ => Keyword::NoKeyword,
    }
}

fn is_blank(token: &TokenWithSpan) -> bool {
    matches!(token.token, Token::Whitespace(_))
}

/// Replaces the arguments from [`to_arguments`] by the names of versions. A table keeps its name as its alias.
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

/// The clause and its value, if [`to_arguments`] made these arguments.
fn clause_of(arguments: &TableFunctionArgs) -> Option<(&'static str, Expr)> {
    let [first, second] = arguments.args.as_slice() else { return None };
    let Expr::Value(first) = argument_expression(first)? else { return None };
    let Value::SingleQuotedString(text) = first.value else { return None };
    Some(([VERSION, TIMESTAMP].into_iter().find(|clause| *clause == text)?, argument_expression(second)?))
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
