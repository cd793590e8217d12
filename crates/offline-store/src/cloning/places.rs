//! Where a clone has its tables: below its own root, and apart from everything of its source.

use std::path::PathBuf;

use granary_types::FeatureGroup;
use object_store::path::Path;
use url::Url;

use crate::layout::store_path;
use crate::{Error, Warehouse};

impl Warehouse {
    /// A group of `source` as its clone in this warehouse has it: `s3://bucket/key` lies in `<root>/bucket/key`.
    ///
    /// On S3 the group gets that URI. With the old one, a clone in the source's bucket would reach the source's table,
    /// and so would other programs. Elsewhere the URI stays, because it is only a name in Granary's S3 API.
    ///
    /// # Errors
    /// [`Error::Location`] if this warehouse is, contains or lies in the source or the group's directory there.
    pub fn relocate_for_clone(&self, source: &Self, group: &FeatureGroup) -> Result<FeatureGroup, Error> {
        self.check_apart(source)?;
        let mut relocated = group.clone();
        let Some(offline) = &mut relocated.offline else { return Ok(relocated) };
        if self.root().scheme() == "s3" {
            let root = format!("s3://{}/{}", self.root().host_str().unwrap_or_default(), store_path(self.root())?);
            for uri in [&mut offline.s3_uri, &mut offline.resolved_uri] {
                let bucket_and_key = uri.split_once("://").map_or(uri.as_str(), |(_, rest)| rest);
                *uri = format!("{}/{bucket_and_key}", root.trim_end_matches('/'));
            }
        }
        self.check_tables_apart(source, group, &relocated)?;
        Ok(relocated)
    }

    /// Refuses equal and nested warehouses.
    pub(super) fn check_apart(&self, source: &Self) -> Result<(), Error> {
        self.check_outside(source, &store_path(source.root())?)
    }

    /// Checks that nothing of the source is touched by a write to the directory of `group`.
    pub(super) fn check_tables_apart(
        &self,
        source: &Self,
        source_group: &FeatureGroup,
        group: &FeatureGroup,
    ) -> Result<(), Error> {
        self.check_outside(source, &source.group_directory(source_group)?)?;
        let root = place(self.root(), &store_path(self.root())?);
        if place(self.root(), &self.group_directory(group)?).starts_with(root) {
            return Ok(());
        }
        let reason = "the table of a clone must be below the clone's warehouse".to_owned();
        Err(Error::Location { location: self.table_url(group)?.to_string(), reason })
    }

    fn check_outside(&self, source: &Self, directory: &Path) -> Result<(), Error> {
        let (own, other) = (place(self.root(), &store_path(self.root())?), place(source.root(), directory));
        if !own.starts_with(&other) && !other.starts_with(&own) {
            return Ok(());
        }
        let reason = format!(
            "the warehouse of a clone must not be, contain or lie in a directory of its source: directory=/{directory}"
        );
        Err(Error::Location { location: self.root().to_string(), reason })
    }
}

/// A directory in the store of `root`, in a form that is the same for all of its URLs.
fn place(root: &Url, directory: &Path) -> PathBuf {
    let service = match root.scheme() {
        "file" => return without_links(PathBuf::from(format!("/{directory}"))),
        "s3a" => "s3",
        "azure" | "abfs" | "abfss" | "adl" => "az",
        scheme => scheme,
    };
    // Azure's `abfss://container@account`.
    let bucket = if root.username().is_empty() { root.host_str().unwrap_or_default() } else { root.username() };
    PathBuf::from(format!("{service}:{bucket}/{directory}"))
}

/// Resolves the symbolic links in the part of a path that exists.
fn without_links(path: PathBuf) -> PathBuf {
    let resolved =
        path.ancestors().find_map(|above| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?)));
    resolved.unwrap_or(path)
}
