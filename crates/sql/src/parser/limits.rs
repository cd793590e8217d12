//! Limits of the size and nesting of statements, checked on tokens before the statement is parsed.
//!
//! Parser and planner recurse over the syntax tree of a statement, and a stack overflow would end the process. The
//! parser limits the depth of parentheses, but chains such as `a OR b OR c` are also as deep as they are long.

use std::sync::Arc;

use datafusion::common::{Result, plan_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::ParserError;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use granary_proto::MESSAGE_LEN_MAX;
use granary_types::{ApiError, ErrorKind};

use super::tokenize;

/// The longest statement, in bytes. A spine may contain all its rows as `VALUES`. Athena's API checks its own lower
/// limit.
pub const SQL_BYTES_MAX: usize = MESSAGE_LEN_MAX / 2;
/// The most operators on a path through the syntax tree. Planning and dropping a statement recurse once for each.
const OPERATORS_MAX: usize = 5_000;
/// The memory that the tokens, the syntax tree and the plan of a long list of values take, for each token.
const PLANNING_BYTES_PER_TOKEN: usize = 384;
/// A statement whose planning takes less memory needs no reservation.
const PLANNING_BYTES_MIN: usize = 16 << 20;
/// Keywords that are operators: between two expressions, queries or tables, or after an expression.
const OPERATOR_WORDS: [&str; 28] = [
    "and",
    "or",
    "xor",
    "not",
    "is",
    "isnull",
    "notnull",
    "in",
    "between",
    "like",
    "ilike",
    "rlike",
    "similar",
    "regexp",
    "overlaps",
    "collate",
    "zone",
    "union",
    "intersect",
    "except",
    "join",
    "minus",
    "apply",
    "member",
    "pivot",
    "unpivot",
    "match_recognize",
    "explain",
];

/// Returns the tokens of a statement.
///
/// # Errors
/// If the statement is too long, has an invalid token, or may be nested too deeply.
pub(crate) fn checked_tokens(sql: &str) -> Result<Vec<TokenWithSpan>> {
    if sql.len() > SQL_BYTES_MAX {
        return plan_err!("a statement has at most {SQL_BYTES_MAX} bytes, got {}", sql.len());
    }
    let tokens = tokenize(sql).map_err(ParserError::from)?;
    let operators = nested_operators(&tokens);
    if operators > OPERATORS_MAX {
        return plan_err!("a statement has at most {OPERATORS_MAX} operators, got {operators}: use IN (...) or a join");
    }
    Ok(tokens)
}

/// The limits on the memory that planning a long statement takes, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct PlanningMemory {
    bytes_max: u64,
    reserved_max: usize,
}

impl PlanningMemory {
    /// For a pool of queries with `pool_bytes`, in a process that may use `process_bytes`, or any amount if that is 0.
    pub fn new(pool_bytes: usize, process_bytes: u64) -> Self {
        Self { bytes_max: if process_bytes == 0 { u64::MAX } else { process_bytes / 2 }, reserved_max: pool_bytes / 2 }
    }

    /// Reserves the memory for planning a statement. At most half of the pool is reserved, because a process without a container has
    /// far more memory than its pool.
    ///
    /// # Errors
    /// `Invalid` if the statement needs more than half of the process's memory; `Overloaded` while the pool has too little.
    pub fn reserve(self, sql: &str, pool: &Arc<dyn MemoryPool>) -> Result<Option<MemoryReservation>, ApiError> {
        let bytes = count_tokens(sql) * PLANNING_BYTES_PER_TOKEN;
        if bytes < PLANNING_BYTES_MIN {
            return Ok(None);
        }
        let refusal = |kind, problem| ApiError::new(kind, format!("{problem}: needed_mib={}", bytes >> 20));
        if bytes as u64 > self.bytes_max {
            let problem = "the statement is too long for the memory of the query service: upload or load long lists";
            return Err(refusal(ErrorKind::Invalid, problem));
        }
        let memory = MemoryConsumer::new("planning").register(pool);
        match memory.try_grow(bytes.min(self.reserved_max)) {
            Ok(()) => Ok(Some(memory)),
            Err(_) => Err(refusal(ErrorKind::Overloaded, "too little memory is free to plan such a long statement")),
        }
    }
}

/// An upper bound of the number of tokens, with each space as a token. Unlike the tokenizer, it allocates nothing.
pub fn count_tokens(sql: &str) -> usize {
    let mut tokens = 0;
    // After these signs, a single quote may neither begin nor end a text.
    let skips_texts = !["--", "/*", "\\", "$", "\"", "`", "q'", "Q'"].iter().any(|sign| sql.contains(sign));
    for code in sql.split('\'').step_by(if skips_texts { 2 } else { 1 }) {
        let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        tokens += 1 + code.as_bytes().chunk_by(|one, next| is_word(one) && is_word(next)).count();
    }
    tokens
}

/// Whether a token can make the tree deeper without a parenthesis. True for all signs except those of lists and names.
fn is_operator(token: &Token) -> bool {
    match token {
        Token::Word(word) => {
            word.quote_style.is_none()
                && OPERATOR_WORDS.iter().any(|operator| word.value.eq_ignore_ascii_case(operator))
        }
        Token::Whitespace(_) | Token::Number(..) | Token::Char(_) => false,
        Token::Comma | Token::Period | Token::SemiColon | Token::LParen | Token::RParen | Token::RBracket => false,
        Token::RBrace | Token::EOF => false,
        // There are many kinds of text literals. All contain a quote.
        other => !other.to_string().contains('\''),
    }
}

/// The tokens between two parentheses, or outside of all parentheses.
#[derive(Default)]
struct Level {
    /// The number of operators since the last comma, including those of nested levels.
    operators: usize,
    /// The largest number of operators in one of the items before that comma.
    item_max: usize,
    /// Whether this is a query, whose parts can depend on each other, so that their operators add up. Otherwise it is a
    /// list of independent items: rows of VALUES, arguments, values after IN.
    is_query: bool,
    /// Whether the current token is after FROM, where a comma is a join.
    in_from: bool,
    /// The periods in the current name. From the third on, each period selects a field, and counts as an operator.
    periods: usize,
    /// The deepest nesting of calls in this level. In a query, each call beyond the second counts as an operator, because each call
    /// can make the type of a column deeper for the queries that read the column.
    nested_calls: usize,
}

impl Level {
    fn add_comma(&mut self) {
        if self.is_query {
            self.operators += usize::from(self.in_from);
        } else {
            self.item_max = self.item_max.max(self.operators);
            self.operators = 0;
        }
    }

    fn add_to_name(&mut self, token: &Token, after_period: bool) {
        match token {
            Token::Period => {
                self.periods += 1;
                self.operators += usize::from(self.periods > 2);
            }
            Token::Word(_) | Token::Comma if !after_period => self.periods = 0,
            _ => {}
        }
    }

    fn add_keyword(&mut self, keyword: Keyword) {
        match keyword {
            Keyword::SELECT | Keyword::WITH => (self.is_query, self.in_from) = (true, false),
            Keyword::FROM => self.in_from = true,
            Keyword::WHERE | Keyword::GROUP | Keyword::HAVING | Keyword::WINDOW | Keyword::ORDER => {
                self.in_from = false
            }
            _ => {}
        }
    }

    fn add_nested(&mut self, nested: &Self) {
        self.operators += nested.depth();
        if !nested.is_query {
            self.nested_calls = self.nested_calls.max(nested.nested_calls + 1);
        }
    }

    fn depth(&self) -> usize {
        self.item_max.max(self.operators) + if self.is_query { self.nested_calls.saturating_sub(2) } else { 0 }
    }
}

/// An upper bound of the number of operators on a path through the syntax tree.
pub fn nested_operators(tokens: &[TokenWithSpan]) -> usize {
    let mut levels = vec![Level::default()];
    // `UNION SELECT` counts as one operator.
    let (mut after_union, mut after_period) = (false, false);
    for TokenWithSpan { token, .. } in tokens {
        let is_nested = levels.len() > 1;
        let Some(level) = levels.last_mut() else { return 0 };
        level.operators += usize::from(is_operator(token));
        if matches!(token, Token::Whitespace(_)) {
            continue;
        }
        level.add_to_name(token, std::mem::replace(&mut after_period, *token == Token::Period));
        match token {
            Token::Comma => level.add_comma(),
            Token::LParen | Token::LBracket => levels.push(Level::default()),
            Token::RParen | Token::RBracket if is_nested => {
                let nested = levels.pop().unwrap_or_default();
                levels.last_mut().into_iter().for_each(|level| level.add_nested(&nested));
            }
            Token::Word(word) => {
                level.operators += usize::from(word.keyword == Keyword::SELECT && !after_union);
                level.add_keyword(word.keyword);
                let is_union = [Keyword::UNION, Keyword::EXCEPT, Keyword::INTERSECT].contains(&word.keyword);
                after_union = is_union || (after_union && [Keyword::ALL, Keyword::DISTINCT].contains(&word.keyword));
                continue;
            }
            _ => {}
        }
        after_union = false;
    }
    // If parentheses do not match, several levels are left. The parser refuses such a statement.
    levels.iter().map(Level::depth).sum()
}

#[cfg(test)]
mod tests {
    use datafusion::execution::memory_pool::GreedyMemoryPool;

    use super::*;

    #[test]
    fn a_long_statement_needs_memory_of_the_process_and_of_the_pool() {
        let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(64 << 20));
        let reserve = |values| PlanningMemory::new(64 << 20, 128 << 20).reserve(&"1,".repeat(values), &pool);
        assert_eq!(reserve(100_000).err().map(|error| error.kind), Some(ErrorKind::Invalid));
        let held = [reserve(50_000), reserve(50_000)];
        assert!(held.iter().all(Result::is_ok) && reserve(1_000).is_ok());
        assert_eq!(reserve(50_000).err().map(|error| error.kind), Some(ErrorKind::Overloaded));
    }

    #[test]
    fn deeply_nested_statements_must_be_refused() {
        let chain = |terms: usize| format!("SELECT 1 WHERE 1=1{}", " or 1=1".repeat(terms));
        assert!(checked_tokens(&chain(2_000)).is_ok());
        assert!(checked_tokens(&chain(20_000)).is_err());
        for more in ["+1", "=1", "<1", "::int", "[1]", "||'a'", " is null", " union select 1", " not in (1)"] {
            assert!(checked_tokens(&format!("SELECT 1{}", more.repeat(5_001))).is_err(), "{more}");
        }
    }

    #[test]
    fn fields_and_deep_calls_count_as_operators() {
        let operators = |sql| nested_operators(&tokenize(sql).expect("tokens"));
        assert_eq!(["CASE WHEN s.t.a THEN s.t.b END", "s.t.a.b.c", "a MINUS b"].map(operators), [0, 2, 1]);
        assert_eq!(["SELECT f(g(a)), f(g(b))", "SELECT f(g(h(i(a)))), f(g(h(b)))"].map(operators), [1, 3]);
    }

    #[test]
    fn a_text_is_one_token_unless_its_quote_may_be_in_a_comment() {
        assert_eq!(count_tokens("VALUES (12, 'a - b')"), 9);
        assert_eq!(count_tokens("--'\n1,2"), 8);
    }

    #[test]
    fn texts_and_names_must_not_count_as_operators() {
        let values = ["'2024-01-01T00:00:00+01:00 or not'", "\"a-b\"", "x.y", "(1)", "-- or +\n1"].join(", ");
        assert!(checked_tokens(&format!("SELECT {}1", format!("{values}, ").repeat(3_000))).is_ok());
        assert!(checked_tokens(&"x".repeat(SQL_BYTES_MAX + 1)).is_err());
    }

    #[test]
    fn operators_in_separate_rows_must_not_add_up() {
        let rows = "(1, -73.9, '2024-01-01'::timestamp), ".repeat(20_000);
        for spine in [
            format!("SELECT * FROM (VALUES {rows} (1, -1, now())) AS t"),
            format!("WITH t AS (VALUES {rows} (1, -1, now())) SELECT * FROM t WHERE x IN ({}-1)", "-1, ".repeat(9_000)),
            format!("VALUES {rows} (1, -1, now())"),
        ] {
            assert!(checked_tokens(&spine).is_ok(), "{}", &spine[..40]);
        }
    }

    #[test]
    fn operators_in_dependent_parts_must_add_up() {
        let names =
            |count: usize| (1..count).map(|n| format!(", t{n} AS (SELECT x FROM t{})", n - 1)).collect::<String>();
        assert!(checked_tokens(&format!("WITH t0 AS (SELECT 1 AS x){} SELECT 1", names(1_000))).is_ok());
        assert!(checked_tokens(&format!("WITH t0 AS (SELECT 1 AS x){} SELECT 1", names(6_000))).is_err());
        assert!(checked_tokens(&format!("SELECT 1 FROM t{} WHERE true", ", t".repeat(6_000))).is_err());
        assert!(checked_tokens(&format!("SELECT f((1+1){})", "+(2)".repeat(5_001))).is_err());
        assert!(checked_tokens(&format!("SELECT 1{}", " UNION ALL SELECT 1".repeat(4_000))).is_ok());
    }
}
