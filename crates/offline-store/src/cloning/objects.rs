//! Copies objects between two stores, and deletes directories, in bounded memory.

use deltalake_core::logstore::ObjectStoreRef;
use futures::future::{BoxFuture, ready};
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectStoreExt, WriteMultipart};

use crate::Error;
use crate::layout::has_group_directory;

/// The number of objects that are copied at the same time. Each holds about three parts in memory.
const OBJECTS_IN_FLIGHT: usize = 8;
const PART_BYTES: usize = 8 << 20;

/// The two stores of a copy.
pub(super) struct Copier {
    pub(super) from: ObjectStoreRef,
    pub(super) to: ObjectStoreRef,
}

impl Copier {
    /// Copies objects to the same paths. One that does not exist is [`Error::FileMissing`].
    pub(super) fn copy_all(&self, paths: Vec<Path>) -> BoxFuture<'_, Result<(), Error>> {
        let copy = move |path: Path| async move {
            if self.copy(&path, &path).await? { Ok(()) } else { Err(Error::FileMissing { path: path.into() }) }
        };
        Box::pin(stream::iter(paths).map(Ok::<Path, Error>).try_for_each_concurrent(OBJECTS_IN_FLIGHT, copy))
    }

    /// Copies the objects below a directory, except for those that are deleted meanwhile.
    pub(super) fn copy_directory<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        let copy = move |path: Path| {
            let target: Path = to.parts().chain(path.parts().skip(from.parts().count())).collect();
            async move { self.copy(&path, &target).await.map(drop) }
        };
        let paths = self.from.list(Some(from)).map_ok(|object| object.location).err_into::<Error>();
        Box::pin(paths.try_for_each_concurrent(OBJECTS_IN_FLIGHT, copy))
    }

    /// Returns whether the object exists.
    pub(super) async fn copy(&self, from: &Path, to: &Path) -> Result<bool, Error> {
        let object = match self.from.get(from).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(false),
            found => found?,
        };
        if object.meta.size <= PART_BYTES as u64 {
            self.to.put(to, object.bytes().await?.into()).await?;
            return Ok(true);
        }
        // One request for each part, because a request for a whole large object would time out.
        let size = object.meta.size;
        drop(object);
        let mut upload = WriteMultipart::new_with_chunk_size(self.to.put_multipart(to).await?, PART_BYTES);
        if let Err(error) = self.copy_parts(from, size, &mut upload).await {
            if let Err(error) = upload.abort().await {
                tracing::debug!(%error, "abort the upload of a copy");
            }
            return if matches!(error, object_store::Error::NotFound { .. }) { Ok(false) } else { Err(error.into()) };
        }
        upload.finish().await?;
        Ok(true)
    }

    async fn copy_parts(&self, from: &Path, size: u64, upload: &mut WriteMultipart) -> object_store::Result<()> {
        for start in (0..size).step_by(PART_BYTES) {
            let part = self.from.get_range(from, start..size.min(start + PART_BYTES as u64)).await?;
            upload.wait_for_capacity(2).await?;
            upload.put(part);
        }
        Ok(())
    }
}

/// Deletes the objects below a directory, except for the directories of groups within it.
pub(super) async fn clear(store: ObjectStoreRef, directory: &Path) -> Result<(), Error> {
    let prefix_len = directory.as_ref().len();
    let is_own = move |path: &Path| ready(!has_group_directory(&path.as_ref()[prefix_len..]));
    let paths = store.list(Some(directory)).map_ok(|object| object.location).try_filter(is_own).boxed();
    let mut deletions = store.delete_stream(paths);
    while let Some(deleted) = deletions.next().await {
        match deleted {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
