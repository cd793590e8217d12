//! Tells a file that a table has lost from a file that has left the table while a query or a job read an earlier version.

use granary_types::{ApiError, ErrorKind};

use super::Inner;

impl Inner {
    /// Turns the error about a missing file into `Unavailable`, if the newest version of the file's table does not have the
    /// file either: a vacuum or a purge has deleted it, and a repetition will succeed. `reader` is `query` or `job`.
    pub(super) async fn explain_missing_file(&self, error: ApiError, reader: &str) -> ApiError {
        // DataFusion and delta-rs pass on the object store's error only as a text.
        if !error.message.contains("not found") {
            return error;
        }
        let groups: Vec<_> = self.catalog.borrow().groups_with_versions().cloned().collect();
        for group in groups {
            let Ok(directory) = self.warehouse.group_directory(&group) else { continue };
            let Some(file) = file_below(&error.message, &format!("{directory}/data/")) else { continue };
            let Ok(Some(table)) = self.warehouse.existing_table(&group).await else { continue };
            if table.contains_file(file).is_ok_and(|is_in_table| !is_in_table) {
                let message = format!(
                    "a vacuum or a purge of {} has deleted a file of the version that the {reader} was reading: repeat the {reader}",
                    group.name
                );
                return ApiError::new(ErrorKind::Unavailable, message);
            }
        }
        error
    }
}

/// The path of the Parquet file that a message names below a directory.
fn file_below<'a>(message: &'a str, directory: &str) -> Option<&'a str> {
    let (_, rest) = message.split_once(directory)?;
    rest.split_inclusive(".parquet").next()
}
