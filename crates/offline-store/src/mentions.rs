//! Searches free text, such as a query or the name of a file, for the identifiers of erased records.

use aho_corasick::AhoCorasick;
use percent_encoding::percent_decode_str;

/// An identifier of this many bytes is found within any word. A shorter one would be found by chance.
const DISTINCTIVE_LEN: usize = 8;

/// Finds identifiers in any case, also if they are quoted for SQL or percent-encoded.
///
/// `42` is found in `id = 42`, `id = 042.0` and `user42.parquet`, but not in `1420`. `ann` is not found in `planned`.
#[derive(Debug)]
pub struct Mentions(AhoCorasick);

impl Mentions {
    /// Prepares the search for identifiers, which may have up to a few megabytes together.
    pub fn of<'a>(identifiers: impl IntoIterator<Item = &'a str>) -> Self {
        let spellings = |identifier: &str| {
            let number = identifier
                .parse::<i64>()
                .map(|it| it.to_string())
                .or(identifier.parse::<f64>().map(|it| it.to_string()));
            [identifier.to_lowercase(), identifier.to_lowercase().replace('\'', "''")].into_iter().chain(number.ok())
        };
        let mut patterns: Vec<String> =
            identifiers.into_iter().flat_map(spellings).filter(|it| !it.is_empty()).collect();
        patterns.sort_unstable();
        patterns.dedup();
        Self(AhoCorasick::new(patterns).expect("an automaton has room for two billion states"))
    }

    /// Whether a text has one of the identifiers.
    pub fn are_in(&self, text: &str) -> bool {
        let decoded = percent_decode_str(text).decode_utf8_lossy();
        self.are_in_plain(&text.to_lowercase()) || (decoded != text && self.are_in_plain(&decoded.to_lowercase()))
    }

    fn are_in_plain(&self, text: &str) -> bool {
        let continues = |one: Option<char>, other: Option<char>| {
            one.zip(other).is_some_and(|(one, other)| {
                (one.is_ascii_digit() && other.is_ascii_digit())
                    || (one.is_ascii_alphabetic() && other.is_ascii_alphabetic())
            })
        };
        self.0.find_overlapping_iter(text).any(|found| {
            let (before, word, after) = (&text[..found.start()], &text[found.range()], &text[found.end()..]);
            // Leading zeros do not make a number another one.
            let before = if word.starts_with(|first: char| first.is_ascii_digit()) {
                before.trim_end_matches('0')
            } else {
                before
            };
            word.len() >= DISTINCTIVE_LEN
                || !(continues(before.chars().next_back(), word.chars().next())
                    || continues(word.chars().next_back(), after.chars().next()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_are_found_in_their_spellings_and_not_within_other_words() {
        let mentions = Mentions::of(["042", "Ann", "o'hara", "jürgen@example.org"]);
        for text in
            ["id = 42", "id=0042.0", "user42.parquet", "'ANN'", "ann2", "'o''hara'", "xJ%C3%9Crgen%40example.org/a"]
        {
            assert!(mentions.are_in(text), "{text}");
        }
        for text in ["1420", "id = 10042", "planned", "hara", ""] {
            assert!(!mentions.are_in(text), "{text}");
        }
    }
}
