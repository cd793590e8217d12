//! SQL arguments: the statement itself, or the name of a file that contains it, which may be longer than an argument.

use granary_types::Error;
use tokio::io::AsyncReadExt;

/// Returns the statement: `argument` itself, or for `@FILE` the content of the file. `@-` is standard input.
///
/// # Errors
/// `Invalid` when the file cannot be read as text.
pub(super) async fn read(argument: &str) -> Result<String, Error> {
    let Some(file) = argument.strip_prefix('@') else { return Ok(argument.to_owned()) };
    let mut text = String::new();
    let read = match file {
        "-" => tokio::io::stdin().read_to_string(&mut text).await.map(|_| text),
        file => tokio::fs::read_to_string(file).await,
    };
    read.map_err(|error| Error::invalid(format!("read SQL from {file}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_statement_can_be_read_from_a_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("spine.sql");
        std::fs::write(&file, "SELECT 1").expect("a file");
        assert_eq!(read("SELECT '@'").await.expect("a text"), "SELECT '@'");
        assert_eq!(read(&format!("@{}", file.display())).await.expect("a text"), "SELECT 1");
        let refused = read("@nowhere.sql").await.expect_err("no such file");
        assert!(refused.message.contains("nowhere.sql"), "{refused}");
    }
}
