//! The framing of all objects of the backup, which shows any change and any truncation.
//!
//! An object is [`MAGIC`], its frames, and [`END`]. A frame is the length (u32 LE) and the XXH3-64 (u64 LE) of its
//! content, and that content, which is compressed with zstd.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use crate::Error;

const HEADER_LEN: usize = 12;
pub(crate) const MAGIC: Bytes = Bytes::from_static(b"GRBACKP\x01");
pub(crate) const END: Bytes = Bytes::from_static(b"\0\0\0\0GRBKEND\x01");
/// The fastest level that also codes entropy.
const LEVEL: i32 = 1;
/// The first read of an object gets its manifest, and a small object as a whole.
const FIRST_READ_BYTES: u64 = 256 << 10;
const READ_BYTES: u64 = 4 << 20;
/// A longer frame has a damaged length.
const FRAME_BYTES_MAX: usize = 2 * granary_types::MESSAGE_LEN_MAX;

/// Takes a few milliseconds for each MiB.
pub(crate) fn frame(content: &[u8]) -> io::Result<Bytes> {
    let compressed = zstd::bulk::compress(content, LEVEL)?;
    let mut frame = Vec::with_capacity(HEADER_LEN + compressed.len());
    frame.put_u32_le(compressed.len().try_into().map_err(io::Error::other)?);
    frame.put_u64_le(xxh3_64(&compressed));
    frame.put_slice(&compressed);
    Ok(frame.into())
}

pub(crate) fn decompress(content: &[u8]) -> io::Result<Bytes> {
    zstd::decode_all(content).map(Bytes::from)
}

pub(crate) fn object(frames: impl IntoIterator<Item = Bytes>) -> PutPayload {
    [MAGIC].into_iter().chain(frames).chain([END]).collect()
}

pub(crate) fn object_of(message: &impl Message) -> io::Result<PutPayload> {
    Ok(object([frame(&message.encode_to_vec())?]))
}

/// Fails with [`Error::Overtaken`] if the object exists.
pub(crate) async fn create(store: &dyn ObjectStore, path: &Path, payload: PutPayload) -> Result<(), Error> {
    match store.put_opts(path, payload, PutMode::Create.into()).await {
        Ok(_) => Ok(()),
        Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
            Err(Error::Overtaken)
        }
        Err(error) => Err(error.into()),
    }
}

/// Reads the frames of one object in ranges, because the timeout of a request includes the time in which its body is used.
pub(crate) struct FrameReader {
    store: Arc<dyn ObjectStore>,
    path: Path,
    unread: std::ops::Range<u64>,
    buffer: BytesMut,
}

impl FrameReader {
    pub(crate) async fn open(store: &Arc<dyn ObjectStore>, path: Path) -> Result<Self, Error> {
        let first = GetOptions { range: Some((0..FIRST_READ_BYTES).into()), ..GetOptions::default() };
        let first = match store.get_opts(&path, first).await {
            // An empty object has no range.
            Err(object_store::Error::Generic { .. }) if store.head(&path).await?.size == 0 => {
                return Err(Error::damaged(&path));
            }
            first => first?,
        };
        let (store, unread) = (Arc::clone(store), first.range.end..first.meta.size);
        let mut reader = Self { store, path, unread, buffer: first.bytes().await?.into() };
        if reader.take(MAGIC.len()).await? == MAGIC { Ok(reader) } else { Err(reader.damaged()) }
    }

    /// The verified content of the next frame, still compressed. `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let mut header = self.take(HEADER_LEN).await?;
        if header == END && self.buffer.is_empty() && self.unread.is_empty() {
            return Ok(None);
        }
        let (len, checksum) = (header.get_u32_le() as usize, header.get_u64_le());
        let content = self.take(len.min(FRAME_BYTES_MAX)).await?;
        if xxh3_64(&content) == checksum { Ok(Some(content)) } else { Err(self.damaged()) }
    }

    pub(crate) async fn next_message<M: Message + Default>(&mut self) -> Result<M, Error> {
        let content = self.next().await?.and_then(|content| decompress(&content).ok());
        content.and_then(|content| M::decode(content).ok()).ok_or_else(|| self.damaged())
    }

    /// Verifies the rest of the object.
    pub(crate) async fn skip_to_end(&mut self) -> Result<(), Error> {
        while self.next().await?.is_some() {}
        Ok(())
    }

    pub(crate) fn damaged(&self) -> Error {
        Error::damaged(&self.path)
    }

    async fn take(&mut self, len: usize) -> Result<Bytes, Error> {
        while self.buffer.len() < len {
            let range = self.unread.start..self.unread.end.min(self.unread.start + READ_BYTES);
            if range.is_empty() {
                return Err(self.damaged());
            }
            self.unread.start = range.end;
            self.buffer.put_slice(&self.store.get_range(&self.path, range).await?);
        }
        Ok(self.buffer.split_to(len).freeze())
    }
}

/// Reads an object with one message.
pub(crate) async fn read_message<M: Message + Default>(store: &Arc<dyn ObjectStore>, path: Path) -> Result<M, Error> {
    let mut reader = FrameReader::open(store, path).await?;
    let message = reader.next_message().await?;
    reader.skip_to_end().await.map(|()| message)
}
