//! Refuses `x ^ 2` and `1_000`, and takes `float` for a double.
//!
//! DataFusion 55 computes an exclusive or for `^`, even of doubles, where PostgreSQL and DuckDB compute a power. sqlparser 0.62
//! reads `1_000` as 1 with the alias `_000`, `0b11` as 0, and `0x10` as a binary value. A `float` of DataFusion has 32 bits, which cannot hold
//! a time in seconds; that of PostgreSQL has 64.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/22252>.

use datafusion::sql::sqlparser::ast::{DataType, ExactNumberInfo, Expr};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::syntax::visitor::Rewriter;

/// Makes a cast to `float` a cast to `double`, unless it asks for at most 24 bits of precision.
pub(super) struct WideFloats;

impl Rewriter for WideFloats {
    fn leave_expression(&mut self, expr: &mut Expr) {
        if let Expr::Cast { data_type, .. } = expr
            && matches!(data_type, DataType::Float(ExactNumberInfo::None | ExactNumberInfo::Precision(25..)))
        {
            *data_type = DataType::DoublePrecision;
        }
    }
}

/// An error if the next operator is `^`.
pub(crate) fn refuse_caret(parser: &Parser) -> Option<Result<Expr, ParserError>> {
    let next = parser.peek_token_ref();
    let message = || format!("^ is not supported: write power(x, y) or bitwise_xor(x, y){}", next.span.start);
    (next.token == Token::Caret).then(|| Err(ParserError::ParserError(message())))
}

/// An error if the next token begins a number that has more than decimal digits.
pub(crate) fn refuse_other_number(parser: &Parser) -> Option<Result<Expr, ParserError>> {
    let (first, second) = (parser.peek_token_ref(), parser.peek_nth_token_ref(1));
    if let Token::HexStringLiteral(digits) = &first.token {
        // The token of `X'10'` is the same, but longer.
        let is_number = first.span.end.column.checked_sub(first.span.start.column) == Some(digits.len() as u64 + 2);
        return is_number.then(|| Err(not_decimal(&format!("0x{digits}"), first)));
    }
    let (Token::Number(digits, _), Token::Word(rest)) = (&first.token, &second.token) else { return None };
    let goes_on = first.span.end == second.span.start
        && rest.quote_style.is_none()
        && rest.value.contains(|letter: char| letter.is_ascii_digit());
    goes_on.then(|| Err(not_decimal(&format!("{digits}{rest}"), first)))
}

fn not_decimal(number: &str, token: &TokenWithSpan) -> ParserError {
    ParserError::ParserError(format!("write the number {number} in decimal digits alone{}", token.span.start))
}
