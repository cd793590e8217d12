//! An object store whose downloads and uploads may take any time, although each request has a timeout that includes its body.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

/// The size of the parts of an upload. With two in flight, 5 Mbit/s are enough for the timeout of 30 s.
const PART_BYTES: usize = 8 << 20;
const PARTS_IN_FLIGHT: usize = 2;

/// The store.
#[derive(Debug)]
pub(super) struct LongTransfers(Arc<dyn ObjectStore>);

impl LongTransfers {
    pub(super) fn over(store: impl ObjectStore) -> Arc<dyn ObjectStore> {
        Arc::new(Self(Arc::new(store)))
    }

    async fn put_in_parts(&self, location: &Path, bytes: Bytes, options: PutMultipartOptions) -> Result<PutResult> {
        let mut upload = self.0.put_multipart_opts(location, options).await?;
        let parts: Vec<_> =
            bytes.chunks(PART_BYTES).map(|part| upload.put_part(bytes.slice_ref(part).into())).collect();
        if let Err(error) = stream::iter(parts).buffered(PARTS_IN_FLIGHT).try_collect::<()>().await {
            upload.abort().await.ok();
            return Err(error);
        }
        upload.complete().await
    }
}

/// A download. If its body breaks off after some bytes, it asks for the range that is left of the same object.
struct Download {
    store: Arc<dyn ObjectStore>,
    meta: ObjectMeta,
    left: Range<u64>,
    body: BoxStream<'static, Result<Bytes>>,
    has_progressed: bool,
}

impl Download {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>> {
        loop {
            match self.body.try_next().await {
                Ok(None) => return Ok(None),
                Ok(Some(bytes)) => {
                    self.left.start += bytes.len() as u64;
                    self.has_progressed |= !bytes.is_empty();
                    return Ok(Some((bytes, self)));
                }
                Err(_) if self.left.is_empty() => return Ok(None),
                Err(error) if !self.has_progressed || self.meta.e_tag.is_none() => return Err(error),
                Err(_) => {
                    let (range, if_match) = (Some(self.left.clone().into()), self.meta.e_tag.clone());
                    let rest =
                        self.store.get_opts(&self.meta.location, GetOptions { range, if_match, ..Default::default() });
                    (self.body, self.has_progressed) = (rest.await?.into_stream(), false);
                }
            }
        }
    }
}

impl fmt::Display for LongTransfers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

#[async_trait]
impl ObjectStore for LongTransfers {
    /// An upload in parts cannot have a condition.
    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        if opts.mode != PutMode::Overwrite || payload.content_length() <= PARTS_IN_FLIGHT * PART_BYTES {
            return self.0.put_opts(location, payload, opts).await;
        }
        let PutOptions { tags, attributes, extensions, .. } = opts;
        self.put_in_parts(location, payload.into(), PutMultipartOptions { tags, attributes, extensions }).await
    }

    async fn put_multipart_opts(&self, location: &Path, opts: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.0.put_multipart_opts(location, opts).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let found = self.0.get_opts(location, options).await?;
        let (meta, range, attributes) = (found.meta.clone(), found.range.clone(), found.attributes.clone());
        let (store, body) = (Arc::clone(&self.0), found.into_stream());
        let download = Download { store, meta: meta.clone(), left: range.clone(), body, has_progressed: false };
        let payload = GetResultPayload::Stream(stream::try_unfold(download, Download::next).boxed());
        Ok(GetResult { payload, meta, range, attributes })
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.0.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.list(prefix)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.0.copy_opts(from, to, options).await
    }
}
