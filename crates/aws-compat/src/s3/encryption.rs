//! Encryption of what clients upload into the table of a feature group, with the group's KMS key.

use std::sync::Arc;

use granary_types::FeatureGroup;
use object_store::ObjectStore;
use object_store::path::Path;

use super::{S3, S3Error};

impl S3 {
    /// The store through which the object at `path`, and its parts, are written.
    pub(super) fn store_for(&self, path: &Path) -> Result<Arc<dyn ObjectStore>, S3Error> {
        let Some(group) = self.encrypting_group(path) else { return Ok(Arc::clone(self.documents.store())) };
        self.paths
            .warehouse()
            .group_store(&group)
            .map_err(|error| S3Error::new(500, "InternalError", error.to_string()))
    }

    /// The group with a KMS key whose table has this path.
    pub(super) fn encrypting_group(&self, path: &Path) -> Option<Arc<FeatureGroup>> {
        let (catalog, warehouse) = (self.query.catalog(), self.paths.warehouse());
        let mut groups = catalog.groups().filter(|it| it.offline.as_ref().is_some_and(|it| it.kms_key_id.is_some()));
        let table = |group| warehouse.table_url(group).ok().and_then(|url| Path::from_url_path(url.path()).ok());
        groups.find(|group| table(group).is_some_and(|table| path.prefix_matches(&table))).cloned()
    }
}
