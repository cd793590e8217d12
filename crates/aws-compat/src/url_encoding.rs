//! Decodes percent-encoded paths and parameters.

use percent_encoding::percent_decode_str;

/// Decodes a path; `None` if it is not UTF-8.
pub(crate) fn percent_decoded(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(std::borrow::Cow::into_owned)
}

/// The decoded pairs of a query or a form. Pairs that are not UTF-8 are omitted.
pub(crate) fn parse_form(text: &str) -> impl Iterator<Item = (String, String)> + '_ {
    let plus = |text: &str| percent_decoded(&text.replace('+', " "));
    text.split('&').filter(|pair| !pair.is_empty()).filter_map(move |pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Some((plus(name)?, plus(value)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_are_decoded() {
        let pairs: Vec<_> = parse_form("prefix=a%2Bb+c&uploads&x=%FF&list-type=2").collect();
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(pairs, [pair("prefix", "a+b c"), pair("uploads", ""), pair("list-type", "2")]);
    }
}
