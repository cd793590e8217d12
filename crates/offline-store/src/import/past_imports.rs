//! Remembers each file that a table has ever imported, so that the file is not imported a second time.
//!
//! The log forgets a removed file after a week, and at a purge. A backup that is copied over the table would then bring back
//! erased rows, and old rows would win over their corrections. So each import leaves an empty object outside of the table, whose
//! name is a hash of the file's path, size and checksum. Nothing lists these objects until they are deleted.
//!
//! A writer may go back to the earlier content of a file that it has overwritten. So the object of the overwritten content gets the
//! table's version, and that content is only refused after a later erasure. It also gets the import stamp and the time to live, which the
//! content then has again: a backup's file must not win over later corrections.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt, stream};
use granary_types::{FeatureGroup, WriteStamp};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::check_file::ExternalFile;
use super::fingerprint::CommittedFile;
use crate::file_tags::FileTags;
use crate::{Error, OfflineTable, Warehouse};

const PUTS_IN_FLIGHT: usize = 16;

pub(super) const IMPORTED_BEFORE: &str = "the table has imported a file of this name and content before: if the file is from a \
                                          backup, delete it; to import its rows again, copy it to a new name";

/// The import of a content that was overwritten later.
#[derive(Debug, Serialize, Deserialize)]
struct EarlierImport {
    /// The table's version after the content was overwritten.
    overwritten_in: u64,
    imported_at: u64,
    ttl_seconds: Option<u64>,
}

/// Whether the table has imported a file's path and content before.
#[derive(Debug)]
pub(super) enum PastImport {
    None,
    /// The content was overwritten, and may come back.
    Overwritten {
        imported_at: WriteStamp,
        ttl_seconds: Option<u64>,
    },
    /// The table has the file's rows already, or has erased some of them.
    Final,
}

impl OfflineTable {
    /// Must be called after the commit, so that a file whose commit has failed is not refused. `before` has the table's files
    /// before that commit.
    pub(super) async fn remember_imports(
        &self,
        files: &[ExternalFile],
        before: &BTreeMap<String, CommittedFile>,
    ) -> Result<(), Error> {
        let (store, mut objects) = (self.warehouse.object_store(), Vec::new());
        for file in files {
            objects.push((self.past_import_path(file.path(), file.meta.size, file.content_crc32)?, Vec::new()));
            if let Some(overwritten) = before.get(file.path()).filter(|committed| !file.is_same(committed))
                && let FileTags { content_crc32: Some(crc32), imported_at: Some(stamp), ttl_seconds, .. } =
                    overwritten.tags
            {
                let earlier = EarlierImport { overwritten_in: self.version(), imported_at: stamp.0, ttl_seconds };
                let path = self.past_import_path(file.path(), overwritten.size.cast_unsigned(), crc32)?;
                objects.push((path, serde_json::to_vec(&earlier).expect("it is JSON")));
            }
        }
        let puts: Vec<_> = objects.iter().map(|(path, content)| store.put(path, content.clone().into())).collect();
        stream::iter(puts).buffer_unordered(PUTS_IN_FLIGHT).try_collect::<Vec<_>>().await?;
        Ok(())
    }

    pub(super) async fn past_import(&self, file: &ExternalFile) -> Result<PastImport, Error> {
        let path = self.past_import_path(file.path(), file.meta.size, file.content_crc32)?;
        let content = match self.warehouse.object_store().get(&path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(PastImport::None),
            found => found?.bytes().await?,
        };
        Ok(match serde_json::from_slice::<EarlierImport>(&content) {
            Ok(earlier) if self.last_erasure().await? <= Some(earlier.overwritten_in) => PastImport::Overwritten {
                imported_at: WriteStamp(earlier.imported_at),
                ttl_seconds: earlier.ttl_seconds,
            },
            _ => PastImport::Final,
        })
    }

    fn past_import_path(&self, path: &str, size: u64, crc32: u32) -> Result<Path, Error> {
        self.note_of_file(&format!("{size} {crc32} {path}"))
    }

    /// The object that remembers the file with this description. A table that is created again, after its log was deleted, has another id.
    pub(super) fn note_of_file(&self, file: &str) -> Result<Path, Error> {
        let hash = xxh3_128(format!("{} {file}", self.delta.snapshot()?.metadata().id()).as_bytes());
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

    pub(crate) fn past_imports_directory(&self, group: &FeatureGroup) -> Result<Path, Error> {
        Ok(self.private_directory()?.join("imports").join(format!("{}-{}", group.id, group.created_at_ms)))
    }
}
