//! Copies files from and to a bucket, with the credentials of the environment and of `[object_store]`.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::TryStreamExt;
use granary_types::{Error, ErrorKind};
use object_store::{ObjectStore, ObjectStoreExt, WriteMultipart};
use url::Url;

use crate::config::Config;

/// Files are uploaded in parts of this size.
const PART_BYTES: usize = 16 << 20;

/// An object, or a prefix of objects.
#[derive(Debug, Clone)]
pub(in crate::cli) struct BucketPath {
    store: Arc<dyn ObjectStore>,
    key: object_store::path::Path,
    /// The URL, for messages.
    pub(in crate::cli) name: PathBuf,
}

impl BucketPath {
    /// `None` if `path` is not a URL.
    pub(in crate::cli) fn parse(path: &Path, config: &Config) -> Result<Option<Self>, Error> {
        let Some(text) = path.to_str().filter(|text| text.contains("://")) else { return Ok(None) };
        let invalid = |error: &dyn std::fmt::Display| Error::invalid(format!("{text}: {error}"));
        let url = Url::parse(text).map_err(|error| invalid(&error))?;
        let options = config.object_store.options().map_err(Error::invalid)?.into_iter().collect();
        let store = granary_offline_store::open_bucket(&url, options).map_err(|error| invalid(&error))?;
        let key = object_store::path::Path::from_url_path(url.path()).map_err(|error| invalid(&error))?;
        Ok(Some(Self { store, key, name: path.to_owned() }))
    }

    /// The object with this name below the prefix.
    pub(in crate::cli) fn join(&self, name: &str) -> Self {
        Self { store: Arc::clone(&self.store), key: self.key.clone().join(name), name: self.name.join(name) }
    }

    /// The objects below the prefix, sorted.
    pub(in crate::cli) async fn list(&self) -> Result<Vec<Self>, Error> {
        let objects: Vec<_> =
            self.store.list(Some(&self.key)).try_collect().await.map_err(|error| self.failed(&error))?;
        let below = |key: object_store::path::Path| {
            let name = self.name.join(key.as_ref()[self.key.as_ref().len()..].trim_start_matches('/'));
            Self { store: Arc::clone(&self.store), key, name }
        };
        let mut objects: Vec<_> = objects.into_iter().map(|object| below(object.location)).collect();
        objects.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(objects)
    }

    pub(in crate::cli) async fn download(&self, to: &mut impl Write) -> anyhow::Result<()> {
        let mut parts = self.store.get(&self.key).await.map_err(|error| self.failed(&error))?.into_stream();
        while let Some(part) = parts.try_next().await.map_err(|error| self.failed(&error))? {
            to.write_all(&part)?;
        }
        Ok(())
    }

    /// The object appears when it is complete.
    pub(in crate::cli) async fn upload(&self, mut from: impl Read) -> anyhow::Result<()> {
        let mut part = Vec::new();
        from.by_ref().take(PART_BYTES as u64).read_to_end(&mut part)?;
        if part.len() < PART_BYTES {
            return Ok(self.store.put(&self.key, part.into()).await.map(drop).map_err(|error| self.failed(&error))?);
        }
        let upload = self.store.put_multipart(&self.key).await.map_err(|error| self.failed(&error))?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        while !part.is_empty() {
            upload.wait_for_capacity(4).await.map_err(|error| self.failed(&error))?;
            upload.put(std::mem::take(&mut part).into());
            from.by_ref().take(PART_BYTES as u64).read_to_end(&mut part)?;
        }
        Ok(upload.finish().await.map(drop).map_err(|error| self.failed(&error))?)
    }

    fn failed(&self, error: &object_store::Error) -> Error {
        let kind = match error {
            object_store::Error::NotFound { .. } => ErrorKind::NotFound,
            object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. } => {
                ErrorKind::Forbidden
            }
            _ => ErrorKind::Unavailable,
        };
        Error::new(kind, format!("{}: {error}", self.name.display()))
    }
}
