//! The tokens of definitions, which are read in phrases that know their place in the text.

use std::fmt::Display;
use std::ops::Range;

use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Location, Token, TokenWithSpan};
use granary_sql::parser::limits::nested_operators;
use granary_sql::parser::{parse_bounded, tokenize};
use granary_types::Error;

/// Routers and nodes plan and evaluate on threads with a stack of the usual size.
const OPERATORS_MAX: usize = 64;
/// The tokens of an expression, which is copied several times while it is planned.
const TOKENS_MAX: usize = 50_000;

/// How much of a line an error shows, before and after the place.
const CONTEXT_CHARS: usize = 60;
/// The units of durations, with their seconds.
const UNITS: [(char, u64); 5] = [('s', 1), ('m', 60), ('h', 3_600), ('d', 86_400), ('w', 7 * 86_400)];
const DURATION: &str = "expected a duration such as '90s', '5m', '1h', '30d' or '2w'";

/// A text without its spaces and comments.
pub(super) struct Text<'a> {
    /// Empty for statements that are in no file.
    path: &'a str,
    sql: &'a str,
    /// Each with its bytes in `sql`.
    tokens: Vec<(TokenWithSpan, Range<usize>)>,
}

/// Consecutive tokens.
#[derive(Clone, Copy)]
pub(super) struct Phrase<'a> {
    text: &'a Text<'a>,
    start: usize,
    end: usize,
}

impl<'a> Text<'a> {
    pub(super) fn new(path: &'a str, sql: &'a str) -> Result<Self, Error> {
        let sql = sql.trim_start_matches('\u{feff}');
        let tokens =
            tokenize(sql).map_err(|error| pointing_at(path, sql, error.location, Error::invalid(error.message)))?;
        let (mut letters, mut reached) = (sql.char_indices(), Location::new(1, 1));
        let mut offset_of = |place: Location| {
            while reached < place
                && let Some((_, letter)) = letters.next()
            {
                reached = if letter == '\n' {
                    Location::new(reached.line + 1, 1)
                } else {
                    Location::new(reached.line, reached.column + 1)
                };
            }
            letters.offset()
        };
        let with_bytes = |token: TokenWithSpan| {
            let bytes = offset_of(token.span.start)..offset_of(token.span.end);
            (token, bytes)
        };
        Ok(Self {
            path,
            sql,
            tokens: tokens.into_iter().filter(|it| !matches!(it.token, Token::Whitespace(_))).map(with_bytes).collect(),
        })
    }

    pub(super) fn all(&self) -> Phrase<'_> {
        Phrase { text: self, start: 0, end: self.tokens.len() }
    }
}

impl<'a> Phrase<'a> {
    fn tokens(self) -> &'a [(TokenWithSpan, Range<usize>)] {
        &self.text.tokens[self.start..self.end]
    }

    pub(super) fn is_empty(self) -> bool {
        self.start == self.end
    }

    /// The text from the first to the last token.
    pub(super) fn sql(self) -> &'a str {
        self.tokens()
            .first()
            .zip(self.tokens().last())
            .map_or("", |(first, last)| &self.text.sql[first.1.start..last.1.end])
    }

    pub(super) fn start(self) -> Location {
        let (first, last) = (self.text.tokens.get(self.start), self.text.tokens.last());
        first.map(|it| it.0.span.start).or(last.map(|it| it.0.span.end)).unwrap_or(Location::new(1, 1))
    }

    /// As `path:line`.
    pub(super) fn place(self) -> String {
        match (self.text.path, self.start().line) {
            ("", line) => format!("line {line}"),
            (path, line) => format!("{path}:{line}"),
        }
    }

    /// Adds the phrase's place to an error.
    pub(super) fn locate(self, error: Error) -> Error {
        self.locate_at(self.start(), error)
    }

    /// The phrase from each of its tokens on.
    pub(super) fn tails(self) -> impl Iterator<Item = Self> {
        (self.start..self.end).map(move |start| Self { start, ..self })
    }

    /// The phrase from the first use of a name on, or the whole phrase if it does not have the name.
    pub(super) fn at_name(self, name: &str) -> Self {
        self.tails().find(|&(mut tail)| tail.name().is_ok_and(|it| it.eq_ignore_ascii_case(name))).unwrap_or(self)
    }

    /// What is before `rest`, which is a later state of this phrase.
    pub(super) fn before(self, rest: Self) -> Self {
        Self { end: rest.start, ..self }
    }

    /// Takes one token, if there is one.
    pub(super) fn token(&mut self) -> Self {
        let whole = *self;
        self.start = self.end.min(self.start + 1);
        whole.before(*self)
    }

    /// The phrase as a text in single quotes.
    pub(super) fn string(self) -> Result<String, Error> {
        match self.tokens() {
            [(TokenWithSpan { token: Token::SingleQuotedString(text), .. }, _)] => Ok(text.clone()),
            _ => Err(self.error("expected a text in single quotes")),
        }
    }

    /// The parts of a list, which may be empty or end with a comma.
    pub(super) fn items(self) -> Vec<Self> {
        let mut items = self.split(",");
        items.pop_if(|last| last.is_empty());
        items
    }

    pub(super) fn locate_at(self, place: Location, error: Error) -> Error {
        pointing_at(self.text.path, self.text.sql, place, error)
    }

    pub(super) fn error(self, problem: impl Display) -> Error {
        self.locate(Error::invalid(problem.to_string()))
    }

    /// Takes keywords or signs, which are separated by spaces, if the phrase begins with all of them.
    pub(super) fn eat(&mut self, words: &str) -> bool {
        let mut own = self.tokens().iter().map(|(_, bytes)| &self.text.sql[bytes.clone()]);
        let is_next = words.split(' ').all(|word| own.next().is_some_and(|own| own.eq_ignore_ascii_case(word)));
        self.start += if is_next { words.split(' ').count() } else { 0 };
        is_next
    }

    pub(super) fn expect(&mut self, words: &str) -> Result<(), Error> {
        if self.eat(words) { Ok(()) } else { Err(self.error(format!("expected {words}"))) }
    }

    pub(super) fn expect_end(self, instead: &str) -> Result<(), Error> {
        if self.is_empty() { Ok(()) } else { Err(self.error(format!("expected {instead}"))) }
    }

    /// Takes a name, which keeps its case.
    pub(super) fn name(&mut self) -> Result<String, Error> {
        let Some(Token::Word(word)) = self.tokens().first().map(|it| &it.0.token) else {
            return Err(self.error("expected a name"));
        };
        self.start += 1;
        Ok(word.value.clone())
    }

    /// The phrase as a single name.
    pub(super) fn only_name(mut self) -> Result<String, Error> {
        let name = self.name()?;
        self.expect_end("a comma, or a name in double quotes").map(|()| name)
    }

    /// The phrase as a duration such as `'7d'`, in seconds. It may be 0.
    pub(super) fn seconds(self) -> Result<u64, Error> {
        let text = self.string().unwrap_or_default();
        let seconds = UNITS
            .into_iter()
            .find_map(|(unit, seconds)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds));
        seconds.ok_or_else(|| self.error(DURATION))
    }

    /// As [`Self::seconds`], but above 0 and in the range of `T`.
    pub(super) fn duration<T: TryFrom<u64>>(self) -> Result<T, Error> {
        Some(self.seconds()?).filter(|it| *it > 0).and_then(|it| it.try_into().ok()).ok_or_else(|| self.error(DURATION))
    }

    /// Takes a pair of parentheses, and returns what is between them.
    pub(super) fn parenthesized(&mut self) -> Result<Self, Error> {
        let opening = *self;
        self.expect("(")?;
        let (inside, rest) = self.split_once(")");
        *self = rest.ok_or_else(|| opening.error("this parenthesis is not closed"))?;
        Ok(inside)
    }

    /// Splits at the first occurrence of keywords or signs that is outside of parentheses and brackets.
    pub(super) fn split_once(self, words: &str) -> (Self, Option<Self>) {
        let (mut depth, mut previous) = (0, "");
        for ((token, bytes), start) in self.tokens().iter().zip(self.start..) {
            let mut rest = Self { start, ..self };
            // As in `flights.from` and `a IS DISTINCT FROM b`.
            let is_other_use = previous == "." || previous.eq_ignore_ascii_case("distinct");
            if depth == 0 && !is_other_use && rest.eat(words) {
                return (Self { end: start, ..self }, Some(rest));
            }
            depth += i32::from(matches!(token.token, Token::LParen | Token::LBracket | Token::LBrace));
            depth -= i32::from(matches!(token.token, Token::RParen | Token::RBracket | Token::RBrace));
            previous = &self.text.sql[bytes.clone()];
        }
        (self, None)
    }

    pub(super) fn split(self, words: &str) -> Vec<Self> {
        std::iter::successors(Some(self.split_once(words)), |(_, rest)| Some((*rest)?.split_once(words)))
            .map(|(part, _)| part)
            .collect()
    }

    /// The phrase as an expression.
    pub(super) fn expression(self) -> Result<Expr, Error> {
        if self.tokens().len() > TOKENS_MAX {
            return Err(self.error(format!("an expression has at most {TOKENS_MAX} words, values and signs")));
        }
        let tokens: Vec<_> = self.tokens().iter().map(|(token, _)| token.clone()).collect();
        if nested_operators(&tokens) > OPERATORS_MAX {
            return Err(self.error(format!(
                "an expression has at most {OPERATORS_MAX} operators in a row: group its parts in parentheses"
            )));
        }
        let mut reached = 0;
        let parsed = parse_bounded(tokens, |tokens, dialect| {
            let mut parser = Parser::new(dialect).with_recursion_limit(24).with_tokens_with_locations(tokens);
            let parsed = parser.parse_expr();
            reached = parser.index();
            parsed
        });
        let rest = |back| Self { start: self.end.min(self.start + reached.saturating_sub(back)), ..self };
        let parsed = parsed.map_err(|error| {
            let message = error
                .to_string()
                .replace("sql parser error: ", "")
                .replace("Expected:", "expected")
                .replace(", found: EOF", "");
            rest(1).error(message.split(" at Line:").next().unwrap_or_default())
        })?;
        rest(0).expect_end("an operator, a comma, or AS and a name").map(|()| parsed)
    }
}

/// A duration as statements write it, such as `'90m'` or `'14d'`.
pub fn duration_literal(seconds: u64) -> String {
    let (unit, length) = UNITS[..4].iter().rfind(|(_, length)| seconds.is_multiple_of(*length)).unwrap_or(&UNITS[0]);
    format!("'{}{unit}'", seconds / length)
}

/// A text in single quotes.
pub fn string_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// A text that is equal for SQL which differs only in spaces, in comments, and in the case of words without quotes.
pub(super) fn canonical(sql: &str) -> String {
    let Ok(text) = Text::new("", sql) else { return sql.to_owned() };
    let token = |(token, bytes): &(TokenWithSpan, Range<usize>)| match &token.token {
        Token::Word(word) if word.quote_style.is_none() => word.value.to_lowercase(),
        _ => text.sql[bytes.clone()].to_owned(),
    };
    text.tokens.iter().map(token).collect::<Vec<_>>().join(" ")
}

/// Adds file, line and column to an error, and the line with a mark below the place.
fn pointing_at(path: &str, sql: &str, Location { line, column }: Location, error: Error) -> Error {
    let before = column.saturating_sub(1) as usize;
    let skipped = before.saturating_sub(CONTEXT_CHARS);
    let letters = sql
        .lines()
        .nth(line.saturating_sub(1) as usize)
        .unwrap_or_default()
        .chars()
        .skip(skipped)
        .take(2 * CONTEXT_CHARS);
    let shown: String = letters.map(|letter| if letter.is_control() { ' ' } else { letter }).collect();
    let place =
        if path.is_empty() { format!("line {line}, column {column}") } else { format!("{path}:{line}:{column}") };
    Error::new(error.kind, format!("{place}: {}\n  {shown}\n  {}^", error.message, " ".repeat(before - skipped)))
}
