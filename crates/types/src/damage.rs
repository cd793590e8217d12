//! The sentence for a file of a table whose bytes are not those that were written.
//!
//! Delta, Parquet and DataFusion turn some errors into text, so the sentence is also found again in a longer message.

const BEGINNING: &str = "a file of the table is damaged: restore it, or see `granary offline verify` path=";
const STATUS: &str = ": the table has damaged files: files=";
/// Ends a path, which may have spaces.
const EXTENSIONS: [&str; 2] = [".parquet", ".json"];

/// The sentence for a data file, a checkpoint or a commit.
pub fn sentence(path: &str) -> String {
    format!("{BEGINNING}{path}")
}

/// The line with which a compactor reports the damaged files of a group's table.
pub fn status_line(group: &str, files: usize) -> String {
    format!("{group}{STATUS}{files}")
}

/// The group of such a line.
pub fn group_of_status_line(line: &str) -> Option<&str> {
    Some(line.split_once(STATUS)?.0)
}

/// The path in the sentence, if a message has one.
pub fn find_path(message: &str) -> Option<&str> {
    let rest = message.split_once(BEGINNING)?.1;
    let rest = rest.split(BEGINNING).next()?;
    EXTENSIONS.iter().filter_map(|it| Some(rest.rfind(it)? + it.len())).max().map(|end| &rest[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_is_found_in_a_message_that_repeats_its_cause() {
        let path = "my lake/a.json/year=2024/b.parquet";
        let message = format!("External(Generic {{ source: \"{0}\" }}): {0}", sentence(path));
        assert_eq!(find_path(&message), Some(path));
        assert_eq!(find_path("read a.parquet"), None);
    }
}
