//! `regexp_extract`, `regexp_extract_all` and `regexp_replace`, which DataFusion lacks or defines differently.
//!
//! The syntax of expressions is that of the `regex` crate, which supports neither look-around nor backreferences.

use std::fmt::Write;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int64Array, ListBuilder, StringArray, StringBuilder};
use arrow::datatypes::DataType;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::ScalarUDF;
use regex::{Captures, Regex, RegexBuilder};

use super::udf::{function, integers_or_null, invalid_argument, texts};

/// The largest compiled expression, in bytes.
const EXPRESSION_BYTES_MAX: usize = 1 << 20;

/// The functions of this module.
pub(super) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        function("regexp_extract", &[2, 3], |_, _| Ok(DataType::Utf8), regexp_extract),
        function(
            "regexp_extract_all",
            &[2, 3],
            |_, _| Ok(DataType::new_list(DataType::Utf8, true)),
            regexp_extract_all,
        ),
        function("regexp_replace", &[2, 3], |_, _| Ok(DataType::Utf8), regexp_replace),
    ]
}

/// Compiles expressions, and caches the last one. Nearly always all rows have the same.
#[derive(Default)]
struct RegexCache(Option<(String, Regex)>);

impl RegexCache {
    fn get(&mut self, text: &str) -> Result<&Regex> {
        if self.0.as_ref().is_none_or(|(last, _)| last != text) {
            let built = RegexBuilder::new(text).size_limit(EXPRESSION_BYTES_MAX).build();
            let built =
                built.map_err(|error| invalid_argument(format!("{text:?} is not a regular expression: {error}")))?;
            self.0 = Some((text.to_owned(), built));
        }
        match &self.0 {
            Some((_, expression)) => Ok(expression),
            None => Err(DataFusionError::Internal("a compiled expression was lost".to_owned())),
        }
    }
}

/// The capture group of each row: the third argument, or by default the whole match.
fn groups(arguments: &[ArrayRef]) -> Result<Int64Array> {
    match arguments.get(2) {
        Some(groups) => integers_or_null(groups),
        None => Ok(Int64Array::from(vec![0; arguments[0].len()])),
    }
}

fn checked_group(expression: &Regex, group: i64) -> Result<usize> {
    let count = expression.captures_len() - 1;
    usize::try_from(group)
        .ok()
        .filter(|group| *group <= count)
        .ok_or_else(|| invalid_argument(format!("Pattern has {count} groups. Cannot access group {group}")))
}

/// `regexp_extract(text, pattern[, group])` returns a group of the first match.
fn regexp_extract(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (values, patterns, groups) = (texts(&arguments[0])?, texts(&arguments[1])?, groups(arguments)?);
    let mut expressions = RegexCache::default();
    let rows = values.iter().zip(&patterns).zip(&groups);
    let found = rows.map(|row| match row {
        ((Some(text), Some(pattern)), Some(group)) => {
            let expression = expressions.get(pattern)?;
            let group = checked_group(expression, group)?;
            Ok(expression.captures(text).and_then(|found| found.get(group).map(|part| part.as_str().to_owned())))
        }
        _ => Ok(None),
    });
    Ok(Arc::new(found.collect::<Result<StringArray>>()?))
}

/// All matches, as Java finds them. The `regex` crate's own iterator leaves out an empty match at the end of another match.
fn matches<'a>(expression: &'a Regex, text: &'a str) -> impl Iterator<Item = Captures<'a>> {
    std::iter::successors(expression.captures(text), move |last| {
        let last = last.get_match();
        let skipped = if last.is_empty() { text[last.end()..].chars().next()?.len_utf8() } else { 0 };
        expression.captures_at(text, last.end() + skipped)
    })
}

/// `regexp_extract_all(text, pattern[, group])` returns a group of each match.
fn regexp_extract_all(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (values, patterns, groups) = (texts(&arguments[0])?, texts(&arguments[1])?, groups(arguments)?);
    let mut expressions = RegexCache::default();
    let mut lists = ListBuilder::new(StringBuilder::new());
    for row in values.iter().zip(&patterns).zip(&groups) {
        let ((Some(text), Some(pattern)), Some(group)) = row else {
            lists.append_null();
            continue;
        };
        let expression = expressions.get(pattern)?;
        let group = checked_group(expression, group)?;
        for found in matches(expression, text) {
            lists.values().append_option(found.get(group).map(|part| part.as_str()));
        }
        lists.append(true);
    }
    Ok(Arc::new(lists.finish()))
}

/// `regexp_replace(text, pattern[, replacement])` removes all matches, or replaces them by a text, in which `$1` and
/// `${name}` refer to groups.
fn regexp_replace(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (values, patterns) = (texts(&arguments[0])?, texts(&arguments[1])?);
    let replacements = match arguments.get(2) {
        Some(replacements) => texts(replacements)?,
        None => StringArray::from(vec![""; values.len()]),
    };
    let mut expressions = RegexCache::default();
    let rows = values.iter().zip(&patterns).zip(&replacements);
    let replaced = rows.map(|row| match row {
        ((Some(text), Some(pattern)), Some(replacement)) => {
            let expression = expressions.get(pattern)?;
            let replacement = from_java(replacement, expression)?;
            let (mut replaced, mut end) = (String::with_capacity(text.len()), 0);
            for found in matches(expression, text) {
                replaced.push_str(&text[end..found.get_match().start()]);
                found.expand(&replacement, &mut replaced);
                end = found.get_match().end();
            }
            Ok(Some(replaced + &text[end..]))
        }
        _ => Ok(None),
    });
    Ok(Arc::new(replaced.collect::<Result<StringArray>>()?))
}

/// Converts a replacement from Java's syntax to that of the `regex` crate. In Java, the number of a group ends before a
/// digit with which there would be no such group, and a backslash escapes the next character.
fn from_java(replacement: &str, expression: &Regex) -> Result<String> {
    let refused = || invalid_argument(format!("Illegal replacement sequence: {replacement}"));
    let mut out = String::with_capacity(replacement.len());
    let mut rest = replacement;
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        match c {
            '\\' => {
                let literal = rest.chars().next().ok_or_else(refused)?;
                rest = &rest[literal.len_utf8()..];
                if literal == '$' {
                    out.push('$');
                }
                out.push(literal);
            }
            '$' => {
                let name = match rest.strip_prefix('{') {
                    Some(named) => {
                        let (name, after) = named.split_once('}').ok_or_else(refused)?;
                        rest = after;
                        expression.capture_names().flatten().find(|known| *known == name).ok_or_else(refused)?
                    }
                    None => {
                        let is_group = |end: &usize| {
                            let number = rest.get(..*end).filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
                            number
                                .and_then(|text| text.parse().ok())
                                .is_some_and(|at: usize| at < expression.captures_len())
                        };
                        let end = (1..=rest.len()).take_while(is_group).last().ok_or_else(refused)?;
                        let (number, after) = rest.split_at(end);
                        rest = after;
                        number
                    }
                };
                let _ = write!(out, "${{{name}}}");
            }
            c => out.push(c),
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use arrow::array::AsArray;

    use super::*;

    fn replaced(text: &str, pattern: &str, replacement: &str) -> Result<String> {
        let arguments = [text, pattern, replacement].map(|text| Arc::new(StringArray::from(vec![text])) as ArrayRef);
        Ok(regexp_replace(&arguments)?.as_string::<i32>().value(0).to_owned())
    }

    #[test]
    fn replacements_must_have_javas_syntax() {
        // The first two are the examples of Trino's documentation.
        for (text, pattern, replacement, expected) in [
            ("1a 2b 14m", r"\d+[ab] ", "", "14m"),
            ("1a 2b 14m", r"(\d+)([ab]) ", "3c$2 ", "3ca 3cb 14m"),
            ("ab", "(a)", "$12x", "a2xb"),
            ("ab", "(?<first>a)", "<${first}>", "<a>b"),
            ("ab", "a", r"\$1\\", r"$1\b"),
        ] {
            assert_eq!(replaced(text, pattern, replacement).expect("a text"), expected, "{pattern} {replacement}");
        }
        for wrong in ["$", "$x", "$2", "${x}", "${x", "\\"] {
            assert!(replaced("ab", "(a)", wrong).is_err(), "{wrong}");
        }
        assert!(replaced("ab", "(a", "").is_err());
    }
}
