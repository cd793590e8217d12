//! The parameters of prepared statements: `?`, or `$1`, `$2` and so on.
//!
//! Each is replaced by a literal before the statement is parsed. So a parameter can stand wherever a constant can, also
//! after `LIMIT` and `AS OF`, and all rewrites and checks see an ordinary statement.

use std::ops::Range;

use arrow::array::{Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};
use arrow::util::display::array_value_to_string;
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::tokenizer::{Location, Token, Tokenizer};
use granary_sql::parser::limits::{SQL_BYTES_MAX, count_tokens};
use granary_sql::type_names::type_name;
use granary_types::Error;

/// The most parameters of a statement.
const PARAMETERS_MAX: usize = 1_000;
/// The most tokens of a statement that may have parameters. They are read before the statement has reserved its memory.
const TOKENS_MAX: usize = 500_000;

/// A place in a statement where a parameter is used.
struct Placeholder {
    bytes: Range<usize>,
    /// The index of the parameter, from 0.
    parameter: usize,
}

/// The number of parameters of a statement.
pub(super) fn count(sql: &str) -> Result<usize, Error> {
    Ok(count_of(&placeholders(sql)?))
}

fn count_of(placeholders: &[Placeholder]) -> usize {
    placeholders.iter().map(|placeholder| placeholder.parameter + 1).max().unwrap_or(0)
}

/// The schema of parameters. The type null means any type.
pub(super) fn schema(count: usize) -> Schema {
    Schema::new((0..count).map(|at| Field::new(at.to_string(), DataType::Null, true)).collect::<Vec<_>>())
}

/// Replaces the parameters of a statement by literals.
///
/// # Errors
/// `Invalid` for a wrong number of literals, or if the statement becomes too long.
pub(super) fn bind(sql: String, literals: &[String]) -> Result<String, Error> {
    let placeholders = placeholders(&sql)?;
    let (expected, got) = (count_of(&placeholders), literals.len());
    if expected != got {
        return Err(Error::invalid(format!("wrong number of parameters: expected={expected} got={got}")));
    }
    if placeholders.is_empty() {
        return Ok(sql);
    }
    let (mut bound, mut copied) = (String::new(), 0);
    for Placeholder { bytes, parameter } in placeholders {
        // Without parentheses, `1-?` with a negative number would begin a comment.
        bound.extend([&sql[copied..bytes.start], "(", &literals[parameter], ")"]);
        copied = bytes.end;
        check_len(&bound)?;
    }
    Ok(bound + &sql[copied..])
}

fn check_len(sql: &str) -> Result<(), Error> {
    if sql.len() > SQL_BYTES_MAX {
        return Err(Error::invalid(format!("a statement with its parameters has at most {SQL_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn placeholders(sql: &str) -> Result<Vec<Placeholder>, Error> {
    if !sql.contains(['?', '$']) {
        return Ok(Vec::new());
    }
    check_len(sql)?;
    if count_tokens(sql) > TOKENS_MAX {
        return Err(Error::invalid(format!("a statement with ? or $ has at most {TOKENS_MAX} tokens")));
    }
    // If the text cannot be tokenized, the parser returns a better error.
    let tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize_with_location().unwrap_or_default();
    let (mut found, mut offsets, mut marks) = (Vec::new(), offsets(sql), 0);
    for token in tokens {
        let Token::Placeholder(text) = token.token else { continue };
        marks += usize::from(text == "?");
        let number = if text == "?" { Some(marks) } else { text[1..].parse().ok() };
        let is_mixed = marks != 0 && marks != found.len() + 1;
        let Some(number) = number.filter(|number| (1..=PARAMETERS_MAX).contains(number) && !is_mixed) else {
            return Err(Error::invalid(format!("parameters are either all ?, or all of $1 to ${PARAMETERS_MAX}")));
        };
        // The tokenizer's locations are wrong inside of `/*! … */`.
        let start =
            offsets.find(|(at, _)| *at == token.span.start).filter(|(_, start)| sql[*start..].starts_with(&text));
        let (_, start) = start.ok_or_else(|| Error::invalid("a parameter must not be inside of a comment"))?;
        found.push(Placeholder { bytes: start..start + text.len(), parameter: number - 1 });
    }
    Ok(found)
}

/// The location of each character as the tokenizer counts it, and its offset in bytes.
fn offsets(sql: &str) -> impl Iterator<Item = (Location, usize)> {
    let mut next = Location::new(1, 1);
    sql.char_indices().map(move |(offset, character)| {
        let at = next;
        next = if character == '\n' { Location::new(at.line + 1, 1) } else { Location::new(at.line, at.column + 1) };
        (at, offset)
    })
}

/// The values of the only row as SQL.
///
/// # Errors
/// `Invalid` for several rows, or a value without a literal.
pub(super) fn literals(batches: &[RecordBatch]) -> Result<Vec<String>, Error> {
    let mut batches = batches.iter().filter(|batch| batch.num_rows() > 0);
    match (batches.next(), batches.next()) {
        (None, _) => Ok(Vec::new()),
        (Some(row), None) if row.num_rows() == 1 => row.columns().iter().map(|value| literal(value.as_ref())).collect(),
        _ => Err(Error::invalid("a query takes one row of parameters")),
    }
}

fn literal(value: &dyn Array) -> Result<String, Error> {
    let kind = value.data_type();
    let unsupported = || Error::invalid(format!("a parameter cannot have this type: type={}", type_name(kind)));
    let text = || array_value_to_string(value, 0).map_err(|_| unsupported());
    let quoted = |text: String| format!("'{}'", text.replace('\'', "''"));
    match kind {
        DataType::Null => Ok("NULL".to_owned()),
        _ if value.is_null(0) => Ok("NULL".to_owned()),
        _ if kind.is_integer() || *kind == DataType::Boolean => text(),
        _ if kind.is_string() => text().map(quoted),
        DataType::Binary | DataType::LargeBinary => Ok(format!("X'{}'", text()?)),
        _ if kind.is_numeric() || matches!(kind, DataType::Timestamp(..) | DataType::Date32 | DataType::Time64(_)) => {
            Ok(format!("arrow_cast({}, {})", quoted(text()?), quoted(kind.to_string())))
        }
        _ => Err(unsupported()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(sql: &str, literals: &[&str]) -> Option<String> {
        bind(sql.to_owned(), &literals.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>()).ok()
    }

    #[test]
    fn parameters_must_be_replaced_outside_of_quotes_and_comments() {
        let sql = "SELECT 'é?', \"$1\" -- ?\r\n/* ? */ 1-?, ?";
        assert_eq!(bound(sql, &["-1", "'?'"]).as_deref(), Some("SELECT 'é?', \"$1\" -- ?\r\n/* ? */ 1-(-1), ('?')"));
        assert_eq!(bound("SELECT $2, $1, $2 x", &["1", "2"]).as_deref(), Some("SELECT (2), (1), (2) x"));
    }

    #[test]
    fn wrong_parameters_must_be_refused() {
        for sql in ["SELECT 1", "SELECT ?, ?", "SELECT ?, $1", "SELECT $1, ?", "SELECT $0", "SELECT $x", "SELECT $9999"]
        {
            assert_eq!(bound(sql, &["1"]), None, "{sql}");
        }
        assert_eq!(bound(&"$1,".repeat(40), &[&"1".repeat(1 << 20)]), None);
    }
}
