//! Completes the names of tables and columns in the SQL shell.

use std::collections::{BTreeMap, BTreeSet};

use arrow::util::display::array_value_to_string;

use super::script::{is_blank, is_in_word, tokens};
use crate::client::Client;

const COLUMNS: &str =
    "SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = 'feature_groups'";

/// The tables that the user may read, each with its columns.
#[derive(Debug, Default)]
pub(super) struct Names(BTreeMap<String, Vec<String>>);

impl Names {
    pub(super) async fn load(client: &Client) -> anyhow::Result<Self> {
        let mut names = Self::default();
        for batch in client.sql(COLUMNS).await? {
            for row in 0..batch.num_rows() {
                let text = |column| array_value_to_string(batch.column(column), row);
                names.0.entry(text(0)?).or_default().push(text(1)?);
            }
        }
        Ok(names)
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Returns the byte at which the word before the cursor begins, and the names that can replace the word.
    pub(super) fn candidates(&self, sql: &str, cursor: usize) -> (usize, Vec<String>) {
        let mut before: Vec<_> = tokens(&sql[..cursor]).collect();
        let word = before.pop_if(|last| last.starts_with(['"', '\'']) || last.contains(is_in_word)).unwrap_or_default();
        let previous = before.into_iter().rfind(|token| !is_blank(token)).unwrap_or_default();
        let names: BTreeSet<_> = match previous.to_uppercase().as_str() {
            "FROM" | "JOIN" | "DESCRIBE" | "TABLE" => self.tables().collect(),
            "," => self.columns(sql).chain(self.tables()).collect(),
            _ => self.columns(sql).collect(),
        };
        let prefix = word.trim_start_matches('"').to_lowercase();
        let written = |name: &String| {
            let is_plain = name.chars().all(is_in_word) && !name.starts_with(char::is_numeric);
            if is_plain && !word.starts_with('"') { name.clone() } else { format!("\"{name}\"") }
        };
        let matching = names.into_iter().filter(|name| name.to_lowercase().starts_with(&prefix));
        (cursor - word.len(), matching.map(written).collect())
    }

    /// The columns of the tables that `sql` names, or of all tables if `sql` names no table yet.
    fn columns(&self, sql: &str) -> impl Iterator<Item = &String> {
        let words: BTreeSet<_> = tokens(sql).map(|token| token.trim_matches('"').to_lowercase()).collect();
        let is_named = move |table: &String| words.contains(&table.to_lowercase());
        let takes_all = !self.tables().any(&is_named);
        self.0.iter().filter(move |(table, _)| takes_all || is_named(table)).flat_map(|(_, columns)| columns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_completed_by_their_place() {
        let tables = [("users", ["user_id", "Trips"]), ("taxi-rides", ["tip", "7d"])];
        let names = Names(tables.map(|(table, columns)| (table.to_owned(), columns.map(str::to_owned).into())).into());
        for (before, word, after, expected) in [
            ("SELECT 'ü' from\n", "US", "", "users"),
            ("SELECT * FROM users JOIN ", "", "", "\"taxi-rides\" users"),
            ("DESCRIBE ", "\"taxi-r", "", "\"taxi-rides\""),
            ("SELECT ", "t", "", "Trips tip"),
            ("SELECT max(u.", "t", ") FROM Users u", "Trips"),
            ("SELECT ", "", " FROM \"taxi-rides\"", "\"7d\" tip"),
            ("SELECT ", "\"us", "", "\"user_id\""),
            ("SELECT ", "'a t", "", ""),
        ] {
            let (start, found) = names.candidates(&[before, word, after].concat(), before.len() + word.len());
            assert_eq!((start, found.join(" ").as_str()), (before.len(), expected), "{before}{word}");
        }
    }
}
