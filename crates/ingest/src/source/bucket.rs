//! Lists, downloads and uploads the objects of a bucket.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::TryStreamExt;
use granary_types::{Error, ErrorKind};
use object_store::path::Path as Key;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, WriteMultipart};
use url::Url;

use super::unreadable;

/// Files are uploaded in parts of this size.
const PART_BYTES: usize = 16 << 20;

/// Opens the bucket of a URL, with the caller's credentials.
pub type BucketOpener<'a> = &'a (dyn Fn(&Url) -> Result<Arc<dyn ObjectStore>, Error> + Sync);

/// An object, or a prefix of objects.
#[derive(Debug, Clone)]
pub struct BucketPath {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) key: Key,
    /// The URL.
    pub(super) name: PathBuf,
}

impl BucketPath {
    /// `None` if `path` is not a URL. The key is taken as it is written, as by the AWS CLI: `%2F` is not decoded.
    ///
    /// # Errors
    /// `Invalid` for a malformed URL, and the errors of `open_bucket`.
    pub fn parse(path: &Path, open_bucket: BucketOpener<'_>) -> Result<Option<Self>, Error> {
        let Some((scheme, rest)) = path.to_str().and_then(|text| text.split_once("://")) else { return Ok(None) };
        let invalid = |error: &dyn std::fmt::Display| Error::invalid(format!("{}: {error}", path.display()));
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let url = Url::parse(&format!("{scheme}://{bucket}")).map_err(|error| invalid(&error))?;
        let store = open_bucket(&url).map_err(|error| invalid(&error))?;
        Ok(Some(Self { store, key: Key::parse(key).map_err(|error| invalid(&error))?, name: path.to_owned() }))
    }

    /// The object with this name below the prefix.
    pub fn join(&self, name: &str) -> Self {
        Self { store: Arc::clone(&self.store), key: self.key.clone().join(name), name: self.name.join(name) }
    }

    pub(super) fn url(&self) -> String {
        self.name.to_string_lossy().trim_end_matches('/').to_owned()
    }

    /// The objects below the prefix, sorted. Empty objects that stand for directories are left out.
    ///
    /// # Errors
    /// Those of the bucket.
    pub async fn list(&self) -> Result<Vec<Self>, Error> {
        let mut objects: Vec<ObjectMeta> =
            self.store.list(Some(&self.key)).try_collect().await.map_err(|error| self.failed(&error))?;
        objects.sort_by(|one, other| one.location.parts().cmp(other.location.parts()));
        let mut files = Vec::new();
        for ObjectMeta { location, size, .. } in objects {
            if size > 0 || !self.is_directory(&location).await? {
                files.push(location);
            }
        }
        let below = |key: &Key| {
            let name = self.name.join(key.as_ref()[self.key.as_ref().len()..].trim_start_matches('/'));
            Self { store: Arc::clone(&self.store), key: key.clone(), name }
        };
        Ok(files.iter().map(below).collect())
    }

    /// Whether a listed empty object stands for a directory. Its key ends with a slash, which the listing has dropped.
    async fn is_directory(&self, key: &Key) -> Result<bool, Error> {
        match self.store.head(key).await {
            Err(object_store::Error::NotFound { .. }) => Ok(true),
            found => found.map(|_| *key == self.key).map_err(|error| self.failed(&error)),
        }
    }

    pub(super) async fn download(&self, to: &mut impl Write) -> Result<ObjectMeta, Error> {
        let object = self.store.get(&self.key).await.map_err(|error| self.failed(&error))?;
        let (meta, mut parts) = (object.meta.clone(), object.into_stream());
        while let Some(part) = parts.try_next().await.map_err(|error| self.failed(&error))? {
            to.write_all(&part).map_err(|error| unreadable(&self.name, &error))?;
        }
        Ok(meta)
    }

    /// Writes the object, which appears when it is complete.
    ///
    /// # Errors
    /// Those of the bucket; `Invalid` if `from` cannot be read.
    pub async fn upload(&self, mut from: impl Read) -> Result<(), Error> {
        let mut part = Vec::new();
        from.by_ref().take(PART_BYTES as u64).read_to_end(&mut part).map_err(|error| unreadable(&self.name, &error))?;
        if part.len() < PART_BYTES {
            return self.store.put(&self.key, part.into()).await.map(drop).map_err(|error| self.failed(&error));
        }
        let upload = self.store.put_multipart(&self.key).await.map_err(|error| self.failed(&error))?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        while !part.is_empty() {
            upload.wait_for_capacity(4).await.map_err(|error| self.failed(&error))?;
            upload.put(std::mem::take(&mut part).into());
            from.by_ref()
                .take(PART_BYTES as u64)
                .read_to_end(&mut part)
                .map_err(|error| unreadable(&self.name, &error))?;
        }
        upload.finish().await.map(drop).map_err(|error| self.failed(&error))
    }

    pub(super) fn failed(&self, error: &object_store::Error) -> Error {
        let kind = match error {
            object_store::Error::NotFound { .. } => ErrorKind::NotFound,
            _ if is_forbidden(error) => ErrorKind::Forbidden,
            _ => ErrorKind::Unavailable,
        };
        Error::new(kind, format!("{}: {}", self.name.display(), granary_types::with_causes(error)))
    }
}

pub(super) fn is_forbidden(error: &object_store::Error) -> bool {
    use object_store::Error::{PermissionDenied, Unauthenticated};
    // The error of a listing has its status only in its text.
    matches!(error, PermissionDenied { .. } | Unauthenticated { .. }) || error.to_string().contains("403 Forbidden")
}
