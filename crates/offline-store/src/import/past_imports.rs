//! Remembers each file that a table has ever imported, so that the file is not imported a second time.
//!
//! The log forgets a removed file after a week, and at a purge. A backup that is copied over the table would then bring back
//! erased rows, and old rows would win over their corrections. So each import leaves an empty object outside of the table, whose
//! name is a hash of the file's path, size and checksum. Nothing lists these objects until they are deleted.

use futures::{StreamExt, TryStreamExt, stream};
use granary_types::FeatureGroup;
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};
use xxhash_rust::xxh3::xxh3_128;

use super::check_file::ExternalFile;
use crate::{Error, OfflineTable, Warehouse};

const PUTS_IN_FLIGHT: usize = 16;

pub(super) const IMPORTED_BEFORE: &str = "the table has imported a file of this name and content before: if the file is from a \
                                          backup, delete it; to import its rows again, copy it to a new name";

impl OfflineTable {
    /// Must be called after the commit, so that a file whose commit has failed is not refused.
    pub(super) async fn remember_imports(&self, files: &[ExternalFile]) -> Result<(), Error> {
        let store = self.warehouse.object_store();
        let paths: Vec<Path> = files.iter().map(|file| self.past_import_path(file)).collect::<Result<_, _>>()?;
        let puts: Vec<_> = paths.iter().map(|path| store.put(path, PutPayload::new())).collect();
        stream::iter(puts).buffer_unordered(PUTS_IN_FLIGHT).try_collect::<Vec<_>>().await?;
        Ok(())
    }

    pub(super) async fn was_imported(&self, file: &ExternalFile) -> Result<bool, Error> {
        match self.warehouse.object_store().head(&self.past_import_path(file)?).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// A table that is created again, after its log was deleted, has another id.
    fn past_import_path(&self, file: &ExternalFile) -> Result<Path, Error> {
        let table = self.delta.snapshot()?.metadata().id();
        let hash = xxh3_128(format!("{table} {} {} {}", file.meta.size, file.content_crc32, file.path()).as_bytes());
        Ok(self.warehouse.past_imports_directory(&self.group)?.join(format!("{hash:032x}")))
    }
}

impl Warehouse {
    /// For a table that is dropped, or has lost imports which their writer must repeat.
    pub(crate) async fn forget_imports(&self, group: &FeatureGroup) -> Result<(), Error> {
        let store = self.object_store();
        let paths = store.list(Some(&self.past_imports_directory(group)?)).map_ok(|object| object.location);
        let mut deletions = store.delete_stream(paths.boxed());
        while let Some(deleted) = deletions.next().await {
            match deleted {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn past_imports_directory(&self, group: &FeatureGroup) -> Result<Path, Error> {
        Ok(self.private_directory()?.join("imports").join(format!("{}-{}", group.id, group.created_at_ms)))
    }
}
