//! Writes results to standard output: text for people, or JSON or CSV for programs.

pub(crate) mod preview;
pub(crate) mod terminal;

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use clap::ValueEnum;

use terminal::Screen;

/// The format of results and errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Tables and text, for people
    #[default]
    #[value(alias = "table")]
    Text,
    /// JSON, for programs: one document, or one per row for queries
    Json,
    /// CSV with a header, for queries, training sets, records and lists
    Csv,
}

/// Standard output in the requested format.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Output {
    format: OutputFormat,
}

impl Output {
    /// Output in `format`.
    pub(crate) fn new(format: OutputFormat) -> Self {
        Self { format }
    }

    /// Whether the format is JSON.
    pub(crate) fn is_json(self) -> bool {
        self.format == OutputFormat::Json
    }

    /// Whether the format is CSV.
    pub(crate) fn is_csv(self) -> bool {
        self.format == OutputFormat::Csv
    }

    /// The size to which a result may be shortened. `None` unless the output is text on a terminal.
    pub(crate) fn screen(self) -> Option<Screen> {
        Screen::of_stdout().filter(|_| self.format == OutputFormat::Text)
    }

    /// Formats a list as CSV if that is the format, and otherwise as a [`table`].
    pub(crate) fn list(self, header: &[&str], rows: &[Vec<String>]) -> String {
        if !self.is_csv() {
            return table(header, rows);
        }
        csv(&[header.iter().map(|name| name.replace(' ', "_")).collect()]) + &csv(rows)
    }

    /// Writes the result as text or JSON. Calls only the function for the requested format.
    pub(crate) fn write_result(
        self,
        text: impl FnOnce() -> String,
        json: impl FnOnce() -> serde_json::Value,
    ) -> anyhow::Result<()> {
        if self.is_json() { self.line(&json().to_string()) } else { self.line(&text()) }
    }

    /// Writes one or more lines.
    pub(crate) fn line(self, text: &str) -> anyhow::Result<()> {
        self.write(text.trim_end_matches('\n'), "\n").map(|_| ())
    }

    /// Writes a part of a long result. Returns false if the reader, such as `head`, needs no more output.
    pub(crate) fn part(self, text: &str) -> anyhow::Result<bool> {
        self.write(text, "")
    }

    #[expect(clippy::unused_self, reason = "all output goes through this type")]
    fn write(self, text: &str, end: &str) -> anyhow::Result<bool> {
        let mut out = io::stdout().lock();
        let text = if out.is_terminal() { &terminal::escape_lines(text) } else { text };
        match write!(out, "{text}{end}").and_then(|()| out.flush()) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// The fields of a response, and the name of the feature group that the response is about.
pub(crate) fn json_of_group(group: &str, response: &impl serde::Serialize) -> serde_json::Value {
    let mut json = serde_json::json!(response);
    json["feature_group"] = group.into();
    json
}

/// A longer cell does not widen its column. The formatter panics at a width above 65,535.
const ALIGNED_CHARS_MAX: usize = 1_000;

/// Formats a table with a header and aligned columns.
pub(crate) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<usize> = header.iter().map(|cell| cell.chars().count()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count().min(ALIGNED_CHARS_MAX));
        }
    }
    let mut text = String::new();
    let header: Vec<String> = header.iter().map(|cell| cell.to_uppercase()).collect();
    for row in std::iter::once(&header).chain(rows) {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:<width$}")).collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

/// Formats rows of equal length as lines of CSV, without a header.
pub(crate) fn csv(rows: &[Vec<String>]) -> String {
    let Some(first) = rows.first() else { return String::new() };
    let column = |at: usize| Arc::new(StringArray::from_iter_values(rows.iter().map(|row| &row[at]))) as ArrayRef;
    let batch = RecordBatch::try_from_iter((0..first.len()).map(|at| ("", column(at)))).expect("a row has cells");
    let mut writer = arrow::csv::WriterBuilder::new().with_header(false).build(Vec::new());
    writer.write(&batch).expect("texts can be written to memory");
    String::from_utf8(writer.into_inner()).expect("the cells are texts")
}

/// A number with its noun, such as `1 row` or `2 rows`.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A text as one argument in a shell.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain =
        !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-./:,".contains(&byte));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows = [vec!["a".to_owned(), "1".to_owned()], vec!["Zürich".to_owned(), "22".to_owned()]];
        assert_eq!(table(&["name", "n"], &rows), "NAME    N\na       1\nZürich  22\n");
    }

    #[test]
    fn a_list_as_csv_has_a_header_and_quoted_cells() {
        let list = |rows: &[Vec<String>]| Output::new(OutputFormat::Csv).list(&["name", "feature groups"], rows);
        assert_eq!(list(&[]), "name,feature_groups\n");
        assert_eq!(list(&[vec!["a\"b".to_owned(), "c, d".to_owned()]]), "name,feature_groups\n\"a\"\"b\",\"c, d\"\n");
    }

    #[test]
    fn a_very_long_cell_must_be_printed_whole() {
        let long = "x".repeat(70_000);
        assert!(table(&["reason", "file"], &[vec![long.clone(), "a".to_owned()]]).ends_with(&format!("{long}  a\n")));
    }
}
