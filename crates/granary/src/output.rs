//! Writes results to standard output: text for people, or JSON for programs.

use std::io::{self, Write};

use clap::ValueEnum;

/// The format of results and errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Tables and text, for people
    #[default]
    #[value(alias = "table")]
    Text,
    /// JSON, for programs: one document, or one per row for queries
    Json,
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

    /// Writes the result as text or JSON. Calls only the function for the requested format.
    pub(crate) fn write_result(
        self,
        text: impl FnOnce() -> String,
        json: impl FnOnce() -> serde_json::Value,
    ) -> anyhow::Result<()> {
        if self.is_json() { self.line(&json().to_string()) } else { self.line(&text()) }
    }

    /// Writes one or more lines.
    #[expect(clippy::unused_self, reason = "all output goes through this type")]
    pub(crate) fn line(self, text: &str) -> anyhow::Result<()> {
        let mut out = io::stdout().lock();
        match writeln!(out, "{}", text.trim_end_matches('\n')).and_then(|()| out.flush()) {
            // The reader, such as `head`, needs no more output.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            other => Ok(other?),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows = [vec!["a".to_owned(), "1".to_owned()], vec!["Zürich".to_owned(), "22".to_owned()]];
        assert_eq!(table(&["name", "n"], &rows), "NAME    N\na       1\nZürich  22\n");
    }

    #[test]
    fn a_very_long_cell_must_be_printed_whole() {
        let long = "x".repeat(70_000);
        assert!(table(&["reason", "file"], &[vec![long.clone(), "a".to_owned()]]).ends_with(&format!("{long}  a\n")));
    }
}
