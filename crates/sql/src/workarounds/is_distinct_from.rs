//! Parses `IS [NOT] DISTINCT FROM` with its own precedence.
//!
//! sqlparser 0.62 takes the whole rest of the expression for the right side. `a IS DISTINCT FROM b AND c` then means
//! `a IS DISTINCT FROM (b AND c)`.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/23692>.

use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::keywords::Keyword::{DISTINCT, FROM, IS, NOT};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};

/// Parses the operator and its right side. `None` if another operator follows `left`.
pub(crate) fn parse(parser: &mut Parser, left: &Expr, precedence: u8) -> Option<Result<Expr, ParserError>> {
    let operator = if parser.parse_keywords(&[IS, DISTINCT, FROM]) {
        Expr::IsDistinctFrom
    } else if parser.parse_keywords(&[IS, NOT, DISTINCT, FROM]) {
        Expr::IsNotDistinctFrom
    } else {
        return None;
    };
    Some(parser.parse_subexpr(precedence).map(|right| operator(Box::new(left.clone()), Box::new(right))))
}
