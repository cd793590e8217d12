//! The text of the files that an import writes: statements in wrapped lines, and notes on what is missing.

use std::collections::BTreeMap;

use granary_query::{identifier, string_literal};
use granary_types::feature_group::{TAG_COUNT_MAX, TAG_KEY_LEN_MAX, TAG_VALUE_LEN_MAX};
use granary_types::names::fold_case;

/// Begins each comment on something that was not translated.
pub(super) const MARK: &str = "TODO(feast)";
const LINE_CHARS: usize = 120;

/// A file of SQL or a shell script.
pub(super) struct Document {
    pub(super) name: &'static str,
    /// What begins a comment.
    comment: &'static str,
    pub(super) text: String,
    pub(super) notes: Vec<Note>,
    /// The number of statements that are no comments.
    pub(super) active_count: usize,
}

/// Something that was not translated.
pub(super) struct Note {
    /// Counts from 1.
    pub(super) line: usize,
    pub(super) message: String,
}

impl Document {
    pub(super) fn new(name: &'static str, comment: &'static str, header: String) -> Self {
        Self { name, comment, text: header, notes: Vec::new(), active_count: 0 }
    }

    /// Adds a statement below its notes, each of which continues `subject`. Any obstacle makes the statement a comment.
    pub(super) fn add(&mut self, subject: &str, statement: &str, obstacles: &[String], notes: &[String]) {
        if !self.text.is_empty() {
            self.text.push('\n');
        }
        for note in obstacles.iter().chain(notes) {
            self.add_note(format!("{subject} {note}"));
        }
        if obstacles.is_empty() {
            self.text += &format!("{statement}\n");
            self.active_count += 1;
        } else {
            self.add_comment(statement);
        }
    }

    pub(super) fn add_note(&mut self, message: String) {
        let line = self.text.lines().count() + 1;
        self.add_comment(&format!("{MARK}: {message}"));
        self.notes.push(Note { line, message });
    }

    fn add_comment(&mut self, text: &str) {
        for line in text.split(['\n', '\r']) {
            self.text += &format!("{} {line}\n", self.comment);
        }
    }
}

/// Joins parts by spaces, and begins an indented line before a part that does not fit.
pub(super) fn wrap(parts: &[String]) -> String {
    let mut lines: Vec<String> = Vec::new();
    for part in parts {
        match lines.last_mut() {
            Some(line) if line.len() + part.len() + 1 < LINE_CHARS => *line += &format!(" {part}"),
            Some(_) => lines.push(format!("  {part}")),
            None => lines.push(part.clone()),
        }
    }
    lines.join("\n")
}

/// The parts of a list with commas, between `open` and `close`. A list without items has no parts.
pub(super) fn list(open: &str, items: &[String], close: &str) -> Vec<String> {
    let part = |(index, item): (usize, &String)| {
        format!("{}{item}{}", if index == 0 { open } else { "" }, if index + 1 == items.len() { close } else { "," })
    };
    items.iter().enumerate().map(part).collect()
}

/// The options for a description, an owner and tags, as items of a [`list`]. Adds to `notes` if a tag is left out.
pub(super) fn metadata_options(
    description: &str,
    owner: &str,
    tags: &BTreeMap<String, String>,
    notes: &mut Vec<String>,
) -> Vec<String> {
    let owner = tags.get("owner").filter(|_| owner.is_empty()).map_or(owner, String::as_str);
    let (mut taken, mut kept) = (Vec::from_iter((!owner.is_empty()).then(|| "owner".to_owned())), Vec::new());
    for (key, value) in tags.iter().filter(|(key, value)| *key != "owner" || *value != owner) {
        let fits = (1..=TAG_KEY_LEN_MAX).contains(&key.chars().count()) && value.chars().count() <= TAG_VALUE_LEN_MAX;
        if fits && taken.len() < TAG_COUNT_MAX && !taken.contains(&fold_case(key)) {
            taken.push(fold_case(key));
            kept.push(assignment(key, value));
        } else {
            notes.push(format!("lacks the tag {key:?}, which exceeds the limits of tags or repeats a key"));
        }
    }
    let texts = [("description", description), ("owner", owner)].into_iter().filter(|(_, text)| !text.is_empty());
    let tags = list("tags = (", &kept, ")").into_iter().map(|part| part.trim_end_matches(',').to_owned());
    texts.map(|(option, text)| format!("{option} = {}", string_literal(text))).chain(tags).collect()
}

pub(super) fn assignment(key: &str, value: &str) -> String {
    format!("{} = {}", identifier(key), string_literal(value))
}

/// A name in double quotes.
pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
