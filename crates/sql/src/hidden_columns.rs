//! The names of the columns that `*` does not include. As in Athena, they say in which file a row is.

/// The URL of the file.
pub const PATH: &str = "$path";
/// The size of the file in bytes.
pub const SIZE: &str = "$file_size";
/// When the file was written.
pub const MODIFIED: &str = "$file_modified_time";

/// Whether `*` does not include the column with this name.
pub fn is_hidden(name: &str) -> bool {
    [PATH, SIZE, MODIFIED].contains(&name)
}
