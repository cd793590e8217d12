//! Stores the attributes of S3 objects that a local disk cannot store: MD5, checksum, type and user metadata.
//!
//! The attributes of an object are a document under `_granary/s3/notes/`, written after the object. It contains the
//! size and modification time of the object that it describes. If these differ, because someone else has written the
//! object or the process died in between, the document is ignored. Without attributes, an object's ETag is made of its
//! size and time; its hyphen shows that it is not an MD5.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::S3;
use crate::documents::Documents;

/// Keeps documents and directories apart.
const SUFFIX: &str = "~note";

/// The attributes of an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ObjectAttributes {
    /// Without quotes.
    pub(super) etag: String,
    /// CRC-32 of the bytes in base64, if it is known.
    pub(super) crc32: Option<String>,
    pub(super) content_type: Option<String>,
    /// The headers `x-amz-meta-…`, without this prefix.
    pub(super) metadata: BTreeMap<String, String>,
    /// The size of the object that this describes.
    pub(super) size: u64,
    pub(super) modified_micros: i64,
}

/// Locks that let one request of this process write an object at a time. Otherwise another object of the same size
/// could be written before the attributes, and would get the first object's MD5. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct WriteLocks(Arc<Mutex<BTreeMap<Path, Weak<AsyncMutex<()>>>>>);

impl WriteLocks {
    /// Waits for the object's lock, which is held until the guard is dropped.
    pub(super) async fn lock(&self, path: &Path) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.0.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            locks.get(path).and_then(Weak::upgrade).unwrap_or_else(|| {
                let lock = Arc::default();
                locks.insert(path.clone(), Arc::downgrade(&lock));
                lock
            })
        };
        lock.lock_owned().await
    }
}

/// Deletes the attributes of the objects below `directory` that no longer exist. Returns the directory of their
/// documents.
pub(crate) async fn delete_orphaned_attributes(documents: &Documents, directory: &Path) -> object_store::Result<Path> {
    let root = documents.path(&["s3", "notes"]);
    let notes = Path::from_iter(root.parts().chain(directory.parts()));
    for note in documents.list(&notes).await? {
        let object = note.location.as_ref()[root.as_ref().len()..].strip_suffix(SUFFIX).map(Path::parse);
        let Some(Ok(object)) = object else { continue };
        match documents.store().head(&object).await {
            Err(object_store::Error::NotFound { .. }) => drop(documents.delete(&note.location).await?),
            found => drop(found?),
        }
    }
    Ok(notes)
}

impl S3 {
    /// The document with an object's attributes.
    fn attributes_path(&self, path: &Path) -> Path {
        let directory = self.documents.path(&["s3", "notes"]);
        Path::parse(format!("{directory}/{path}{SUFFIX}")).expect("a path below a path")
    }

    /// Stores the attributes of the object that was just written, while its lock is held. `written` is the store's ETag
    /// for that object, if it returned one: if another process has replaced the object in the meantime, nothing is
    /// stored. An error loses only the attributes.
    pub(super) async fn save_attributes(&self, path: &Path, attributes: ObjectAttributes, written: Option<&str>) {
        let kept = async {
            let meta = self.documents.store().head(path).await?;
            if written.is_some() && meta.e_tag.as_deref() != written {
                return Ok(());
            }
            let attributes = ObjectAttributes {
                size: meta.size,
                modified_micros: meta.last_modified.timestamp_micros(),
                ..attributes
            };
            self.documents.put(&self.attributes_path(path), &attributes).await
        };
        if let Err(error) = kept.await {
            tracing::debug!(%error, %path, "cannot store object attributes");
        }
    }

    pub(super) async fn delete_attributes(&self, path: &Path) {
        if let Err(error) = self.documents.delete(&self.attributes_path(path)).await {
            tracing::debug!(%error, %path, "cannot delete object attributes");
        }
    }

    /// The attributes of an object, or what is known without the document.
    pub(super) async fn attributes(&self, meta: &ObjectMeta) -> ObjectAttributes {
        let kept = self.documents.get::<ObjectAttributes>(&self.attributes_path(&meta.location)).await;
        let modified = meta.last_modified.timestamp_micros();
        match kept {
            Ok(Some(attributes)) if attributes.size == meta.size && attributes.modified_micros == modified => {
                attributes
            }
            _ => {
                // A real S3 has its own ETag. A local disk's ETag changes with the file's inode.
                let theirs = meta.e_tag.as_ref().filter(|_| !self.paths.warehouse().is_local());
                let etag = match theirs {
                    Some(etag) => etag.trim_matches('"').to_owned(),
                    None => format!("{modified:x}-{:x}", meta.size),
                };
                ObjectAttributes { etag, ..ObjectAttributes::default() }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{call, s3};
    use super::*;

    #[tokio::test]
    async fn late_attributes_do_not_replace_those_of_a_newer_object() {
        let s3 = s3().await;
        let path = s3.paths.object("bucket", "a").expect("a place");
        let attributes = |etag: &str| ObjectAttributes { etag: etag.to_owned(), ..ObjectAttributes::default() };
        let store = s3.documents.store();
        let first = store.put(&path, "one".into()).await.expect("put");
        let second = store.put(&path, "two".into()).await.expect("put");
        s3.save_attributes(&path, attributes("of two"), second.e_tag.as_deref()).await;
        s3.save_attributes(&path, attributes("of one"), first.e_tag.as_deref()).await;
        let meta = store.head(&path).await.expect("there");
        assert_eq!(s3.attributes(&meta).await.etag, "of two");
    }

    #[tokio::test]
    async fn an_object_has_one_writer_at_a_time() {
        let s3 = s3().await;
        let path = s3.paths.object("bucket", "a").expect("a place");
        let lock = s3.write_locks.lock(&path).await;
        let mut put = Box::pin(call(&s3, http::Method::PUT, "/bucket/a", &[], "x"));
        assert!(futures::poll!(&mut put).is_pending());
        assert_eq!(call(&s3, http::Method::PUT, "/bucket/b", &[], "x").await.0, 200);
        assert!(futures::poll!(&mut put).is_pending());
        drop(lock);
        assert_eq!(put.await.0, 200);
        drop(s3.write_locks.lock(&path).await);
        assert_eq!(s3.write_locks.0.lock().len(), 1, "released locks are removed");
    }
}
