//! Parses a caller's SQL with a bounded stack and in bounded time. All such SQL is parsed through [`parse_bounded`].
//!
//! sqlparser 0.62 limits only some kinds of recursion, and the others can overflow the stack. It also tries one reading of a
//! phrase after the other, so that its time can double with each level of nesting. It cannot be interrupted.

mod budget;
mod dialect;
pub mod limits;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use datafusion::sql::sqlparser::dialect::Dialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::ParserError;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use budget::{Exhausted, ParserBudget};
use dialect::ParserDialect;
pub use dialect::tokenize;

/// The most levels of brackets, and of operands within operands. The parser's own limits are lower.
const DEPTH_MAX: usize = 100;
/// A statement that is read once takes about three steps for each token. A short statement may be read many times.
const STEPS_PER_TOKEN: usize = 30;
const SPARE_STEPS_PER_TOKEN: usize = 1_000;
const SPARE_STEPS_MAX: usize = 500_000;

/// Calls `parse` with the tokens, and with the dialect for its parser.
///
/// # Errors
/// Those of `parse`, and a `ParserError` if the tokens are nested too deeply or take too many steps.
pub fn parse_bounded<T, E: From<ParserError>>(
    tokens: Vec<TokenWithSpan>,
    parse: impl FnOnce(Vec<TokenWithSpan>, &dyn Dialect) -> Result<T, E>,
) -> Result<T, E> {
    if bracket_depth(&tokens) > DEPTH_MAX {
        return Err(ParserError::ParserError(format!("brackets and types have at most {DEPTH_MAX} levels")).into());
    }
    let steps = STEPS_PER_TOKEN * tokens.len() + SPARE_STEPS_MAX.min(SPARE_STEPS_PER_TOKEN * tokens.len());
    within(ParserBudget::new(steps, DEPTH_MAX), |dialect| parse(tokens, dialect))
}

fn within<T, E: From<ParserError>>(
    budget: ParserBudget,
    parse: impl FnOnce(&dyn Dialect) -> Result<T, E>,
) -> Result<T, E> {
    let dialect = ParserDialect::with(budget);
    catch_unwind(AssertUnwindSafe(|| parse(&dialect))).unwrap_or_else(|payload| {
        if !payload.is::<Exhausted>() {
            resume_unwind(payload);
        }
        Err(ParserError::ParserError("the SQL is nested too deeply to be parsed: simplify it".to_owned()).into())
    })
}

/// The most brackets that are open at once, also those of a type such as `ARRAY<int>`.
fn bracket_depth(tokens: &[TokenWithSpan]) -> usize {
    let (mut open, mut most, mut follows_type) = (Vec::<&Token>::new(), 0, false);
    for TokenWithSpan { token, .. } in tokens.iter().filter(|it| !matches!(it.token, Token::Whitespace(_))) {
        match token {
            Token::LParen | Token::LBracket | Token::LBrace => open.push(token),
            Token::Lt if follows_type => open.push(token),
            Token::RParen | Token::RBracket | Token::RBrace => while open.pop() == Some(&Token::Lt) {},
            Token::Gt => _ = open.pop_if(|it| **it == Token::Lt),
            Token::ShiftRight => (0..2).for_each(|_| _ = open.pop_if(|it| **it == Token::Lt)),
            _ => {}
        }
        let types = [Keyword::ARRAY, Keyword::STRUCT, Keyword::MAP];
        follows_type = matches!(token, Token::Word(word) if types.contains(&word.keyword));
        most = most.max(open.len());
    }
    most
}

#[cfg(test)]
mod tests {
    use datafusion::sql::sqlparser::parser::Parser;

    use super::*;

    fn parses(sql: &str, steps: usize, depth: usize) -> bool {
        let parse = |dialect: &dyn Dialect| Parser::new(dialect).try_with_sql(sql)?.parse_statements();
        within(ParserBudget::new(steps, depth), parse).is_ok()
    }

    #[test]
    fn a_parser_stops_when_its_steps_or_its_depth_are_used_up() {
        assert!(parses("SELECT f(g(1)), 2", 1_000, 3));
        assert!(!parses("SELECT f(g(1)), 2", 1_000, 2));
        let tables = format!("SELECT * FROM t{}", " CROSS JOIN t".repeat(100));
        assert!(parses(&tables, 2_000, 1) && !parses(&tables, 100, 1));
    }

    #[test]
    fn long_statements_need_few_of_their_steps() {
        for part in [", (1)", ", CAST(a AS int)", ", CASE WHEN a > 1 THEN f(b) END", ", (SELECT * FROM t JOIN u ON a)"]
        {
            let sql = format!("SELECT 1{}", part.repeat(100));
            assert!(parses(&sql, tokenize(&sql).expect("tokens").len() * STEPS_PER_TOKEN / 4, DEPTH_MAX), "{part}");
        }
    }

    #[test]
    fn brackets_of_types_count_and_comparisons_do_not() {
        let depth = |sql| bracket_depth(&tokenize(sql).expect("tokens"));
        assert_eq!(depth("CAST(a AS STRUCT<b int, c ARRAY<int>>), [{d: 1}]"), 3);
        assert_eq!(depth("(a < 1 AND b < 2), (map < 3), (a > 4)"), 2);
        let nested = tokenize(&format!("{}1{}", "(".repeat(DEPTH_MAX + 1), ")".repeat(DEPTH_MAX + 1))).expect("tokens");
        assert!(parse_bounded(nested, |_, _| Ok::<_, ParserError>(())).is_err());
    }
}
