//! An object store that refuses every request while the process's cluster does not own the warehouse. So no reader or
//! writer can forget the check, and none that is under way continues. All reads pass here, so this store also notes the reads that
//! the bucket refuses.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use granary_types::{outage, with_causes};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
};
use parking_lot::Mutex;

use super::owner::Ownership;

/// The store.
#[derive(Debug)]
pub(super) struct OwnedStore {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) ownership: Arc<Ownership>,
    pub(super) refused_read: Arc<Mutex<Option<String>>>,
}

impl OwnedStore {
    fn checked(&self) -> Result<&dyn ObjectStore> {
        let refused = |error: crate::Error| Error::Generic { store: "warehouse", source: error.into() };
        self.ownership.check().map(|_| self.store.as_ref()).map_err(refused)
    }

    fn note_failed_read(&self, error: &Error) {
        let text = with_causes(error);
        if outage::refusal(&text).is_some() && outage::kms_error_code(&text).is_none() {
            *self.refused_read.lock() = Some(text);
        }
    }

    fn checked_stream<T: Send + 'static>(
        &self,
        open: impl FnOnce(&dyn ObjectStore) -> BoxStream<'static, Result<T>>,
    ) -> BoxStream<'static, Result<T>> {
        self.checked().map_or_else(|error| stream::iter([Err(error)]).boxed(), open)
    }
}

impl fmt::Display for OwnedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.store, f)
    }
}

#[async_trait]
impl ObjectStore for OwnedStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        self.checked()?.put_opts(location, payload, opts).await
    }

    async fn put_multipart_opts(&self, location: &Path, opts: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.checked()?.put_multipart_opts(location, opts).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.checked()?.get_opts(location, options).await.inspect_err(|error| self.note_failed_read(error))
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.checked()?.get_ranges(location, ranges).await.inspect_err(|error| self.note_failed_read(error))
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.checked_stream(|store| store.delete_stream(locations))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.checked_stream(|store| store.list(prefix))
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.checked_stream(|store| store.list_with_offset(prefix, offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.checked()?.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.checked()?.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.checked()?.rename_opts(from, to, options).await
    }
}
