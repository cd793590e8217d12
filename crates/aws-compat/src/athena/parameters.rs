//! Replaces the question marks in a statement by `ExecutionParameters`.

use super::statement::literal_or_comment_len;

/// Replaces the question marks in order, except those in strings, quoted names and comments.
///
/// # Errors
/// When the number of question marks differs from the number of parameters.
pub(super) fn bind(sql: &str, parameters: &[String]) -> Result<String, String> {
    if parameters.is_empty() {
        return Ok(sql.to_owned());
    }
    let mut out = String::with_capacity(sql.len());
    let mut values = parameters.iter();
    let mut rest = sql;
    let mut marks = 0;
    while let Some(c) = rest.chars().next() {
        let len = literal_or_comment_len(rest).unwrap_or(c.len_utf8());
        let (here, after) = rest.split_at(len);
        if c == '?' {
            marks += 1;
            match values.next() {
                Some(value) if needs_parentheses(value) || (is_number(value) && may_be_sort_key(&out)) => {
                    out.extend(["(", value, ")"])
                }
                value => out.push_str(value.map_or(here, String::as_str)),
            }
        } else {
            out.push_str(here);
        }
        rest = after;
    }
    if marks == parameters.len() {
        return Ok(out);
    }
    Err(format!("SYNTAX_ERROR: Incorrect number of parameters: expected {marks} but found {}", parameters.len()))
}

fn is_number(value: &str) -> bool {
    value.trim().parse::<u64>().is_ok()
}

/// Whether a sort key may follow this text. A number without parentheses would be the position of a column there.
fn may_be_sort_key(before: &str) -> bool {
    let last_word = before.split_whitespace().next_back().unwrap_or_default();
    last_word.ends_with(',') || last_word.eq_ignore_ascii_case("by")
}

/// Whether a value is more than one literal or name, so that an operator beside it could take a part of it. Other values get
/// no parentheses, because `LIMIT` and `INTERVAL` take none.
fn needs_parentheses(value: &str) -> bool {
    let value = value.trim();
    let text = value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
    text.is_none_or(|text| text.replace("''", "").contains('\''))
        && !value.chars().all(|c| c.is_alphanumeric() || "._".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_marks_are_replaced_outside_of_quotes() {
        let of = |parameters: &[&str]| {
            let parameters: Vec<String> = parameters.iter().map(|text| (*text).to_owned()).collect();
            bind("SELECT '?', \"a?\" -- ?\nWHERE x = ? AND y = ?", &parameters)
        };
        assert_eq!(of(&["1", "'b?'"]).as_deref(), Ok("SELECT '?', \"a?\" -- ?\nWHERE x = 1 AND y = 'b?'"));
        let of_expressions = bind("SELECT ? * 2, 1 -?, ? LIMIT ?", &["1 + 1", "-1", "'it''s'", "5"].map(str::to_owned));
        assert_eq!(of_expressions.as_deref(), Ok("SELECT (1 + 1) * 2, 1 -(-1), 'it''s' LIMIT 5"));
        let sorted = bind("ORDER BY ?, x, ? LIMIT ?", &["1", "2", "3"].map(str::to_owned));
        assert_eq!(sorted.as_deref(), Ok("ORDER BY (1), x, (2) LIMIT 3"));
        let commented = bind("SELECT /* ' ? */ ?, 'it''s ?' -- it's ?", &["1".to_owned()]);
        assert_eq!(commented.as_deref(), Ok("SELECT /* ' ? */ 1, 'it''s ?' -- it's ?"));
        assert!(of(&["1"]).is_err() && of(&["1", "2", "3"]).is_err() && of(&[]).is_ok());
    }
}
