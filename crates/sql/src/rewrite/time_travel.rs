//! Supports `FOR VERSION AS OF` and `FOR TIMESTAMP AS OF` after the name of a table, as Athena writes them.
//!
//! sqlparser does not know these clauses, and DataFusion ignores the similar ones that it knows. So `to_arguments`
//! changes each clause to the arguments of a table function before the statement is parsed. Whoever has the tables
//! then finds the clause with [`clause_of`].

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{Expr, TableFunctionArgs, Value};
use datafusion::sql::sqlparser::dialect::Dialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::syntax::ast::argument_expression;

/// The clause that selects a version by its number. The other one selects it by a time.
pub const VERSION: &str = "FOR VERSION AS OF";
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

/// The clause and its value, if `to_arguments` made these arguments.
pub fn clause_of(arguments: &TableFunctionArgs) -> Option<(&'static str, Expr)> {
    let [first, second] = arguments.args.as_slice() else { return None };
    let Expr::Value(first) = argument_expression(first)? else { return None };
    let Value::SingleQuotedString(text) = first.value else { return None };
    Some(([VERSION, TIMESTAMP].into_iter().find(|clause| *clause == text)?, argument_expression(second)?))
}
