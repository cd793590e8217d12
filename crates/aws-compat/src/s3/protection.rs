//! Protects the files of feature groups' tables: S3 calls can read them, but not replace or delete them.
//!
//! | below the table's directory | protection |
//! |---|---|
//! | `_delta_log/…`; for Iceberg `metadata/…` next to it | always protected |
//! | `metadata/<number>-<uuid>.metadata.json` | none: proposals of Iceberg's clients |
//! | all Parquet files of a scheduled view | always protected |
//! | Parquet files that the compactor wrote, or that the table names | protected if they exist |
//! | Parquet files that do not exist yet | may be written by other writers, and then become part of the table |
//! | everything else, and what is hidden by `_` or `.` | none |

use granary_offline_store::{is_data_file, is_granary_file_name, is_proposed_metadata};
use granary_types::FeatureGroup;
use object_store::path::Path;

use super::{S3, S3Error};

/// How a path is protected.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Protection {
    /// Not protected.
    Unprotected,
    /// Protected, even if the object does not exist.
    Always,
    /// Protected if the object exists.
    IfExists,
    /// Protected if the table names the object, by this path below the table.
    IfNamed(String),
}

/// The protection of the object at `path` by a table in the directory `table`.
fn protection(table: &Path, iceberg: bool, local: bool, path: &Path) -> Protection {
    // On a local disk a file would take the place of the table's directory.
    if path == table || (local && table.prefix_matches(path)) {
        return Protection::Always;
    }
    if iceberg && metadata(table).is_some_and(|metadata| path.prefix_matches(&metadata)) {
        return if path.filename().is_some_and(is_proposed_metadata) {
            Protection::Unprotected
        } else {
            Protection::Always
        };
    }
    let Some(rest) = path.prefix_match(table) else { return Protection::Unprotected };
    let rest: Vec<String> = rest.map(|part| part.as_ref().to_owned()).collect();
    let below = rest.join("/");
    match rest.as_slice() {
        [first, ..] if first == "_delta_log" => Protection::Always,
        _ if !is_data_file(&below) => Protection::Unprotected,
        [.., name] if is_granary_file_name(name) => Protection::IfExists,
        _ => Protection::IfNamed(below),
    }
}

/// The directory of an Iceberg table's metadata, which is next to that of its data.
fn metadata(table: &Path) -> Option<Path> {
    let mut parts: Vec<_> = table.parts().collect();
    parts.pop()?;
    Some(Path::from_iter(parts).join("metadata"))
}

impl S3 {
    /// Refuses to replace or delete a file of a feature group's table.
    ///
    /// # Errors
    /// `AccessDenied` for such a file; errors of the object store and of the table.
    pub(super) async fn check_writable(&self, path: &Path, deleting: bool) -> Result<(), S3Error> {
        let catalog = self.query.catalog();
        let warehouse = self.paths.warehouse();
        let found = catalog.groups_with_versions().find_map(|group| {
            let url = warehouse.table_url(group).ok()?;
            let table = Path::from_url_path(url.path()).ok()?;
            let protection = protection(&table, group.is_iceberg(), warehouse.is_local(), path);
            (protection != Protection::Unprotected).then_some((group, protection))
        });
        let Some((group, protection)) = found else { return Ok(()) };
        let is_protected = match protection {
            Protection::Unprotected => false,
            Protection::Always => true,
            _ if !group.takes_external_files() => true,
            // Copies of SageMaker's history have such names too, and may be written where no object exists.
            Protection::IfExists => deleting || self.exists(path).await?,
            Protection::IfNamed(below) => self.exists(path).await? && self.is_named(group, &below).await?,
        };
        if is_protected {
            return Err(S3Error::new(
                403,
                "AccessDenied",
                format!(
                    "{:?} belongs to the history of feature group {:?}, which S3 calls do not change",
                    path.filename().unwrap_or_default(),
                    group.name
                ),
            ));
        }
        Ok(())
    }

    /// Whether the newest version of a group's table names a file.
    async fn is_named(&self, group: &FeatureGroup, below: &str) -> Result<bool, S3Error> {
        let failed = |error: granary_offline_store::Error| {
            tracing::warn!(%error, group = group.name, "cannot read which files belong to a table");
            S3Error::new(500, "InternalError", error.to_string())
        };
        match self.paths.warehouse().existing_table(group).await.map_err(failed)? {
            Some(table) => table.contains_file(below).map_err(failed),
            None => Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_a_table_are_protected() {
        let table = Path::from("lake/bucket/prefix/fg/data");
        let of = |iceberg, path: &str| protection(&table, iceberg, true, &Path::from(path));
        for own in ["_delta_log/0.json", "_delta_log", "_delta_log/x/y.parquet"] {
            assert_eq!(of(false, &format!("{table}/{own}")), Protection::Always, "{own}");
        }
        let history = format!("{table}/year=2024/20240131T083000Z_0123456789abcdef.parquet");
        assert_eq!(of(false, &history), Protection::IfExists);
        assert_eq!(
            of(false, &format!("{table}/year=2024/part-1.parquet")),
            Protection::IfNamed("year=2024/part-1.parquet".to_owned())
        );
        for free in
            ["data/_temporary/0/part-1.parquet", "data/.x.parquet", "data/notes.txt", "metadata/v1.metadata.json"]
        {
            assert_eq!(of(false, &format!("lake/bucket/prefix/fg/{free}")), Protection::Unprotected, "{free}");
        }
        for own in ["v1.metadata.json", "version-hint.text", "manifest-1-x.avro", ""] {
            assert_eq!(of(true, &format!("lake/bucket/prefix/fg/metadata/{own}")), Protection::Always, "{own}");
        }
        let proposed = "metadata/00000-0f6ad1a9-5a3e-4f5e-8b7e-0a6a4c3f2d1b.metadata.json";
        assert_eq!(of(true, &format!("lake/bucket/prefix/fg/{proposed}")), Protection::Unprotected);
        assert_eq!(of(true, "lake/bucket/prefix/fg/metadata2/x"), Protection::Unprotected);
    }

    #[test]
    fn no_file_can_take_the_place_of_a_table_directory() {
        let table = Path::from("lake/bucket/prefix");
        for path in ["lake/bucket/prefix", "lake/bucket"] {
            assert_eq!(protection(&table, false, true, &Path::from(path)), Protection::Always, "{path}");
        }
        assert_eq!(protection(&table, false, false, &Path::from("lake/bucket")), Protection::Unprotected);
        assert_eq!(protection(&table, false, true, &Path::from("lake/bucket/prefix2")), Protection::Unprotected);
    }
}
