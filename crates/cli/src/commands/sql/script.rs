//! Splits SQL into statements, at the semicolons outside of quotes and comments. Only the server parses a statement.

/// The statements of a text.
#[derive(Debug)]
pub(super) struct Script<'a> {
    /// Each begins at its first word, and has no final semicolon.
    pub(super) statements: Vec<&'a str>,
    /// False if the last statement lacks its semicolon, or if a quote or a comment is still open.
    pub(super) is_complete: bool,
}

pub(super) fn split(text: &str) -> Script<'_> {
    let (mut statements, mut start, mut at) = (Vec::new(), None, 0);
    for token in tokens(text) {
        if token == ";" {
            statements.extend(start.take().map(|start| &text[start..at]));
        } else if !is_blank(token) {
            start.get_or_insert(at);
        }
        at += token.len();
    }
    statements.extend(start.map(|start| &text[start..]));
    Script { statements, is_complete: start.is_none() }
}

/// Whether the statement describes tables or a plan. A part of such a result is of little use.
pub(super) fn describes(statement: &str) -> bool {
    let first = tokens(statement).find(|token| !is_blank(token)).unwrap_or_default();
    ["DESC", "DESCRIBE", "EXPLAIN", "SHOW"].contains(&first.to_uppercase().as_str())
}

/// Cuts all of `text` into words, quoted texts, comments and single characters. An open quote or comment takes the
/// rest.
pub(super) fn tokens(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (token, rest) = text.split_at(token_len(text).unwrap_or(text.len()));
        text = rest;
        (!token.is_empty()).then_some(token)
    })
}

/// Whether the token is white space, a byte order mark or a closed comment.
pub(super) fn is_blank(token: &str) -> bool {
    let is_comment = token.starts_with("--") || (token.starts_with("/*") && comment_len(token).is_some());
    is_comment || token.trim().is_empty() || token == "\u{feff}"
}

pub(super) fn is_in_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// The bytes of the first token, or `None` if nothing ends the token.
fn token_len(text: &str) -> Option<usize> {
    let first = text.chars().next()?;
    let quoted = |quote_len: usize| Some(text[quote_len..].find(&text[..quote_len])? + 2 * quote_len);
    match text.as_bytes() {
        [b'-', b'-', ..] => text.find('\n'),
        [b'/', b'*', ..] => comment_len(text),
        // A doubled quote ends one token and begins the next, which hides the same semicolons.
        [b'\'' | b'"' | b'`', ..] => quoted(1),
        [b'e' | b'E', b'\'', ..] => escaped_text_len(text),
        [b'$', ..] => match text[1..].trim_start_matches(is_in_word).strip_prefix('$') {
            Some(after_tag) => quoted(text.len() - after_tag.len()),
            None => Some(1),
        },
        _ if is_in_word(first) => text.find(|letter| !is_in_word(letter) && letter != '$'),
        _ => Some(first.len_utf8()),
    }
}

/// The bytes of `/* … */`. Such comments can be nested.
fn comment_len(text: &str) -> Option<usize> {
    let (mut depth, mut at) = (1, 2);
    while depth > 0 {
        (depth, at) = match text.as_bytes().get(at..at + 2)? {
            b"/*" => (depth + 1, at + 2),
            b"*/" => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
    }
    Some(at)
}

/// The bytes of `E'…'`, in which a backslash escapes the next character.
fn escaped_text_len(text: &str) -> Option<usize> {
    let mut at = 2;
    loop {
        at += match text.as_bytes().get(at..)? {
            [b'\\', ..] | [b'\'', b'\'', ..] => 2,
            [b'\'', ..] => return Some(at + 1),
            _ => 1,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_semicolon_in_a_quote_or_comment_ends_no_statement() {
        let quotes = ["'ü;''b;'", r"'\'", r"LIKE'\'", r"E'''\';\ü'", "\"a;'\"", "`;`", "$$;$$", "$a$;$$;$a$"];
        for part in quotes.into_iter().chain(["$1", "a$b$", "-- it's;\n", "/* ; /* ü */ ; */"]) {
            let first = format!("SELECT {part}");
            let text = format!("\u{feff}/**/ {first};;\nSELECT 2; -- the end");
            assert_eq!(split(&text).statements, [first.as_str(), "SELECT 2"]);
            assert!(split(&text).is_complete, "{text}");
            for (end, _) in first.char_indices().skip(1) {
                assert!(!split(&first[..end]).is_complete, "{}", &first[..end]);
            }
        }
    }

    #[test]
    fn an_open_comment_must_not_swallow_statements_silently() {
        assert_eq!(split("SELECT 1; /* SELECT 2;").statements, ["SELECT 1", "/* SELECT 2;"]);
    }

    #[test]
    fn the_first_word_says_whether_a_statement_describes() {
        assert!(describes("-- why\n explain SELECT 1"));
        assert!(!describes("SELECT show FROM t ORDER BY 1 DESC"));
    }
}
