//! Tells whether an imported file was overwritten.
//!
//! A listing shows a file's size, modification time and ETag. If all three are as at the import, the file is the same.
//! A copy of a warehouse changes the last two, so if only they differ, the checksum of the content decides. A file with
//! the same content keeps its import stamp and time to live. With a new stamp, its rows would win over later puts.

use deltalake_core::kernel::LogicalFileView;
use deltalake_core::logstore::ObjectStoreRef;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};

use crate::file_tags::FileTags;
use crate::parquet_reader::{ReadError, content_crc32};
use crate::{Error, OfflineTable};

/// Some stores list milliseconds, but give whole seconds for a single object. So the log's time may be this much later.
const LATER_MS_MAX: i64 = 999;

/// A file as the log describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CommittedFile {
    pub(super) size: i64,
    pub(super) modified_ms: i64,
    pub(super) tags: FileTags,
    /// `false` for files that Granary wrote, and for files that another program committed.
    pub(super) is_imported: bool,
}

impl CommittedFile {
    pub(super) fn of(view: &LogicalFileView) -> Self {
        let tags = FileTags::of(view);
        Self { size: view.size(), modified_ms: view.modification_time(), tags, is_imported: tags.imported_at.is_some() }
    }

    /// Whether the listed file of the same path may not be the imported file. The modification times of files that Granary
    /// wrote come from other clocks, so they are not compared. A file that was moved into place can be older.
    pub(super) fn may_differ_from(&self, meta: &ObjectMeta) -> bool {
        let same_e_tag = self.tags.e_tag_crc32.zip(e_tag_crc32(meta)).is_none_or(|(then, now)| then == now);
        self.is_imported && !(self.has_size_of(meta) && self.has_time_of(meta) && same_e_tag)
    }

    /// Whether the listed file of the same path has other content. Reads the file if the listing does not tell.
    pub(super) async fn is_overwritten_by(&self, store: &ObjectStoreRef, meta: &ObjectMeta) -> Result<bool, ReadError> {
        match self.tags.content_crc32 {
            _ if !self.may_differ_from(meta) => Ok(false),
            Some(imported) if self.has_size_of(meta) => Ok(content_crc32(store, meta).await? != imported),
            _ => Ok(true),
        }
    }

    /// Whether this file's content is no longer at its path.
    pub(super) async fn is_lost(&self, store: &ObjectStoreRef, found: &ObjectMeta) -> Result<bool, Error> {
        match self.is_overwritten_by(store, found).await {
            Ok(is_overwritten) => Ok(is_overwritten),
            Err(ReadError::Changed | ReadError::Invalid(_)) => Ok(true),
            Err(ReadError::Store(error)) => Err(error),
        }
    }

    /// The modification time with which the log names the next file of this path. It is never this file's time, because
    /// readers cache footers by path, size and time.
    pub(super) fn next_modified_ms(&self, meta: &ObjectMeta) -> i64 {
        if self.has_time_of(meta) { self.modified_ms + 1 } else { meta.last_modified.timestamp_millis() }
    }

    fn has_size_of(&self, meta: &ObjectMeta) -> bool {
        u64::try_from(self.size) == Ok(meta.size)
    }

    fn has_time_of(&self, meta: &ObjectMeta) -> bool {
        (0..=LATER_MS_MAX).contains(&self.modified_ms.saturating_sub(meta.last_modified.timestamp_millis()))
    }
}

/// Tells a reader whether an imported file still has the content that a version of the table has imported.
#[derive(Debug, Clone)]
pub struct ImportedContent {
    store: ObjectStoreRef,
    path: Path,
    file: CommittedFile,
}

impl ImportedContent {
    /// The file's path below the table.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes one request, and reads the whole file if only its modification time or its ETag has changed. A deleted file passes,
    /// because its readers fail by themselves.
    ///
    /// # Errors
    /// [`Error::ImportOverwritten`], [`Error::ObjectStore`].
    pub async fn check(&self) -> Result<(), Error> {
        let meta = match self.store.head(&self.path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(()),
            // A store with a prefix returns the whole path, but expects the path below the prefix.
            found => ObjectMeta { location: self.path.clone(), ..found? },
        };
        if self.file.is_lost(&self.store, &meta).await? {
            return Err(Error::ImportOverwritten { path: self.path.to_string() });
        }
        Ok(())
    }
}

impl OfflineTable {
    /// The files of other programs in the loaded version, as far as the log has their checksums or imports.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn imported_contents(&self) -> Result<Vec<ImportedContent>, Error> {
        let (store, views) = (self.delta.object_store(), self.delta.snapshot()?.log_data());
        let contents = views.iter().map(|view| ImportedContent {
            store: store.clone(),
            path: view.object_store_path(),
            file: CommittedFile::of(&view),
        });
        Ok(contents.filter(|content| content.file.is_imported || content.file.tags.content_crc32.is_some()).collect())
    }
}

/// Some stores put an ETag in quotes in a header, but not in a listing.
pub(super) fn e_tag_crc32(meta: &ObjectMeta) -> Option<u32> {
    meta.e_tag.as_ref().map(|e_tag| crc32fast::hash(e_tag.trim_matches('"').as_bytes()))
}

#[cfg(test)]
mod tests {
    use chrono::DateTime;

    use super::*;

    fn listed(modified_ms: i64, e_tag: &str) -> ObjectMeta {
        let last_modified = DateTime::from_timestamp_millis(modified_ms).expect("a time");
        ObjectMeta { location: "a.parquet".into(), last_modified, size: 7, e_tag: Some(e_tag.into()), version: None }
    }

    #[test]
    fn a_file_of_the_same_size_may_differ_if_it_has_another_time_or_e_tag() {
        let tags = FileTags { e_tag_crc32: e_tag_crc32(&listed(0, "a")), ..FileTags::default() };
        let committed = CommittedFile { size: 7, modified_ms: 60_500, tags, is_imported: true };
        for (modified_ms, e_tag, may_differ) in [
            (60_501, "a", true),
            (60_500, "a", false),
            (60_000, "\"a\"", false),
            (59_000, "a", true),
            (60_500, "b", true),
        ] {
            assert_eq!(committed.may_differ_from(&listed(modified_ms, e_tag)), may_differ, "{modified_ms} {e_tag}");
        }
    }
}
