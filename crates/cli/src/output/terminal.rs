//! The size of the terminal, and text that is safe to print there.
//!
//! Other people write the values of records. With a control character, a value could move the cursor, overwrite other
//! rows or fill the clipboard.

use console::Term;

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Screen {
    pub(crate) width: usize,
    pub(crate) height: usize,
}

impl Screen {
    /// The present size, or `None` if standard output is redirected.
    pub(super) fn of_stdout() -> Option<Self> {
        let terminal = Term::stdout();
        let (height, width) = terminal.size();
        terminal.is_term().then(|| Self { width: width.into(), height: height.into() })
    }
}

/// Replaces the control characters of `text`, except for line feeds and tabs.
pub(crate) fn escape_lines(text: &str) -> String {
    escape(text, &['\n', '\t'])
}

/// Replaces all control characters, so that `text` takes one line.
pub(super) fn escape_cell(text: &str) -> String {
    escape(text, &[])
}

/// Uses the escapes of JSON, so that JSON keeps its meaning.
fn escape(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        let changes_direction = matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match letter {
            _ if kept.contains(&letter) || !(letter.is_control() || changes_direction) => escaped.push(letter),
            '\n' | '\r' | '\t' => escaped.extend(letter.escape_default()),
            _ => escaped.push_str(&format!("\\u{:04x}", u32::from(letter))),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        let text = "ü\u{1b}[2J\u{9b}\u{202e}\r\n\t";
        assert_eq!(escape_cell(text), r"ü\u001b[2J\u009b\u202e\r\n\t");
        assert_eq!(escape_lines(text), "ü\\u001b[2J\\u009b\\u202e\\r\n\t");
        let json = escape_lines(&serde_json::json!(text).to_string());
        assert_eq!(serde_json::from_str::<String>(&json).expect("JSON"), text);
    }
}
