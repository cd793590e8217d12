//! The framing of all objects of the backup, which shows any change and any truncation.
//!
//! An object is [`MAGIC`], its frames, and [`END`]. A frame is the length (u32 LE) and the XXH3-64 (u64 LE) of its
//! content, and that content, which is compressed with zstd.
//!
//! An encrypted object begins with [`ENCRYPTED_MAGIC`] and the id of its data key (u64 LE). Each content is encrypted after
//! the compression, with the number of its frame and the object's name as the context.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use granary_encryption::Cipher;

use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use crate::Error;

const HEADER_LEN: usize = 12;
const ENCRYPTED_MAGIC: Bytes = Bytes::from_static(b"GRBKENC\x01");
const MAGIC: Bytes = Bytes::from_static(b"GRBACKP\x01");
pub(crate) const END: Bytes = Bytes::from_static(b"\0\0\0\0GRBKEND\x01");
/// The fastest level that also codes entropy.
const LEVEL: i32 = 1;
/// The first read of an object gets its manifest, and a small object as a whole.
const FIRST_READ_BYTES: u64 = 256 << 10;
const READ_BYTES: u64 = 4 << 20;
/// A longer frame has a damaged length.
const FRAME_BYTES_MAX: usize = 2 * granary_types::MESSAGE_LEN_MAX;

/// Makes the parts of one object.
#[derive(Clone)]
pub(crate) struct FrameWriter {
    pub(crate) path: Path,
    pub(crate) cipher: Option<Cipher>,
}

impl FrameWriter {
    /// The bytes before the first frame.
    pub(crate) fn head(&self) -> Bytes {
        self.cipher
            .as_ref()
            .map_or(MAGIC, |cipher| [&ENCRYPTED_MAGIC[..], &cipher.id().to_le_bytes()[..]].concat().into())
    }

    /// The frame with this number, counted from 0. Takes a few milliseconds for each MiB.
    pub(crate) fn frame(&self, number: u64, content: &[u8]) -> io::Result<Bytes> {
        let mut stored = zstd::bulk::compress(content, LEVEL)?;
        if let Some(cipher) = &self.cipher {
            cipher.encrypt(&context(&self.path, number), &mut stored, 0);
        }
        let mut frame = Vec::with_capacity(HEADER_LEN + stored.len());
        frame.put_u32_le(stored.len().try_into().map_err(io::Error::other)?);
        frame.put_u64_le(xxh3_64(&stored));
        frame.put_slice(&stored);
        Ok(frame.into())
    }

    pub(crate) fn object(&self, frames: impl IntoIterator<Item = Bytes>) -> PutPayload {
        [self.head()].into_iter().chain(frames).chain([END]).collect()
    }

    pub(crate) fn object_of(&self, message: &impl Message) -> io::Result<PutPayload> {
        Ok(self.object([self.frame(0, &message.encode_to_vec())?]))
    }
}

fn context(path: &Path, frame: u64) -> Vec<u8> {
    [&frame.to_be_bytes()[..], path.filename().unwrap_or_default().as_bytes()].concat()
}

pub(crate) fn decompress(content: &[u8]) -> io::Result<Bytes> {
    zstd::decode_all(content).map(Bytes::from)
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
    /// The data key of an encrypted object. Its cipher must be set before a frame is read.
    pub(crate) key_id: Option<u64>,
    pub(crate) cipher: Option<Cipher>,
    frames_read: u64,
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
        let mut reader = Self {
            store,
            path,
            unread,
            buffer: first.bytes().await?.into(),
            key_id: None,
            cipher: None,
            frames_read: 0,
        };
        match reader.take(MAGIC.len()).await? {
            magic if magic == MAGIC => {}
            magic if magic == ENCRYPTED_MAGIC => {
                reader.key_id = Some(reader.take(size_of::<u64>()).await?.get_u64_le());
            }
            _ => return Err(reader.damaged()),
        }
        Ok(reader)
    }

    /// The verified content of the next frame, still compressed. `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let mut header = self.take(HEADER_LEN).await?;
        if header == END && self.buffer.is_empty() && self.unread.is_empty() {
            return Ok(None);
        }
        let (len, checksum) = (header.get_u32_le() as usize, header.get_u64_le());
        let content = self.take(len.min(FRAME_BYTES_MAX)).await?;
        if xxh3_64(&content) != checksum {
            return Err(self.damaged());
        }
        let Some(cipher) = &self.cipher else { return Ok(Some(content)) };
        let content = cipher.decrypt(&context(&self.path, self.frames_read), content.into());
        self.frames_read += 1;
        Ok(Some(content.map_err(|_| self.damaged())?.into()))
    }

    pub(crate) async fn next_message<M: Message + Default>(&mut self) -> Result<M, Error> {
        let content = self.next().await?.and_then(|content| decompress(&content).ok());
        content.and_then(|content| M::decode(content).ok()).ok_or_else(|| self.damaged())
    }

    /// Reads an object with one message.
    pub(crate) async fn only_message<M: Message + Default>(mut self) -> Result<M, Error> {
        let message = self.next_message().await?;
        self.skip_to_end().await.map(|()| message)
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
