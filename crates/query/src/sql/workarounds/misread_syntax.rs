//! Refuses `x ^ 2` and `1_000`.
//!
//! DataFusion 55 computes an exclusive or for `^`, even of doubles, where PostgreSQL and DuckDB compute a power. sqlparser 0.62
//! reads `1_000` as 1 with the alias `_000`, and `0b11` as 0.

use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::Token;

/// An error if the next operator is `^`.
pub(crate) fn refuse_caret(parser: &Parser) -> Option<Result<Expr, ParserError>> {
    let next = parser.peek_token_ref();
    let message = || format!("^ is not supported: write power(x, y) or bitwise_xor(x, y){}", next.span.start);
    (next.token == Token::Caret).then(|| Err(ParserError::ParserError(message())))
}

/// An error if the next token is a number that goes on as a word.
pub(crate) fn refuse_split_number(parser: &Parser) -> Option<Result<Expr, ParserError>> {
    let (first, second) = (parser.peek_token_ref(), parser.peek_nth_token_ref(1));
    let (Token::Number(digits, _), Token::Word(rest)) = (&first.token, &second.token) else { return None };
    let goes_on = first.span.end == second.span.start
        && rest.quote_style.is_none()
        && rest.value.contains(|letter: char| letter.is_ascii_digit());
    let message = || format!("write the number {digits}{rest} in decimal digits alone{}", first.span.start);
    goes_on.then(|| Err(ParserError::ParserError(message())))
}
