//! Deletes the manifests of earlier snapshots that name files which are gone, since a name may be an erased identifier.

use super::manifest::decode_manifest;
use super::metadata_dir::MetadataDir;
use crate::{Error, OfflineTable};

impl OfflineTable {
    /// The URIs of all manifests; none unless it is an Iceberg table.
    pub(crate) async fn list_iceberg_manifests(&self) -> Result<Vec<String>, Error> {
        if !self.group.is_iceberg() {
            return Ok(Vec::new());
        }
        MetadataDir::new(&self.warehouse, &self.group, self.url())?.manifests().await
    }

    /// Deletes those of `manifests` that name a file which `is_gone` selects by its path below the table. Their
    /// snapshots could not be read anyway.
    pub(crate) async fn delete_iceberg_manifests(
        &self,
        manifests: Vec<String>,
        is_gone: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), Error> {
        let dir = MetadataDir::new(&self.warehouse, &self.group, self.url())?;
        let table = dir.file_uri("");
        for uri in manifests {
            let entries = match dir.read_avro(&uri).await {
                Err(Error::IcebergFileMissing { .. }) => continue,
                bytes => decode_manifest(&self.group, &bytes?),
            };
            let is_clean = entries.is_ok_and(|all| {
                all.iter().all(|entry| entry.file.uri.strip_prefix(&table).is_some_and(|path| !is_gone(path)))
            });
            if !is_clean {
                dir.delete_avro(&uri).await?;
            }
        }
        Ok(())
    }
}
