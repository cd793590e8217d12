//! The temporary files of queries and jobs: DataFusion's files with their common limit, and optionally encrypted.
//!
//! Each encrypted file has a key of its own that is stored nowhere. Its last block never leaves the memory, so the file can
//! be read while it is written.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{DiskManager, SpillFile, SpillWriter, TempFileFactory, async_try_stream};
use futures::stream::BoxStream;
use granary_auth::Caller;
use granary_catalog::CatalogView;
use granary_encryption::Cipher;
use granary_encryption::blocks::{BLOCK_LEN, BlockFile, BlockWriter};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::held_bytes::{Held, HeldBytes};

/// One of this many bytes of the limit is reserved for owners that hold little.
const RESERVED_ONE_IN: u64 = 8;
/// The reserve is enough for so many owners.
const RESERVE_OWNERS: u64 = 4;

/// Creates temporary files. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct TempFiles {
    pub(crate) disk: Arc<DiskManager>,
    pub(crate) always_encrypts: bool,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) held: HeldBytes,
}

impl TempFiles {
    /// The same space for the files of `caller`.
    pub(crate) fn of(&self, caller: &Caller) -> Self {
        Self { held: self.held.of(caller), ..self.clone() }
    }

    pub(crate) fn create(&self, purpose: &str) -> Result<TempFile> {
        Ok(TempFile(Arc::new(Shared {
            stored: self.disk.create_tmp_file(purpose)?,
            cipher: self.encrypts().then(Cipher::random),
            writer: Mutex::default(),
            space: Arc::new(Space { files: self.clone(), bytes: AtomicU64::new(0) }),
        })))
    }

    /// The files need no wrapping key, so a process without that key follows the cluster.
    fn encrypts(&self) -> bool {
        self.always_encrypts || self.catalog.borrow().has_wrapping_key()
    }
}

impl TempFileFactory for TempFiles {
    fn create_temp_file(&self, description: &str) -> Result<Arc<dyn SpillFile>> {
        Ok(Arc::new(self.create(description)?))
    }
}

/// A temporary file. It is removed when its last clone is dropped.
#[derive(Clone)]
pub(crate) struct TempFile(Arc<Shared>);

struct Shared {
    stored: Arc<dyn SpillFile>,
    space: Arc<Space>,
    cipher: Option<Cipher>,
    /// Only for an encrypted file.
    writer: Mutex<Option<BlockWriter<Box<dyn SpillWriter>>>>,
}

impl TempFile {
    pub(crate) fn open(&self) -> Result<TempFileReader> {
        let file = File::open(self.0.stored.path().expect("temporary files are local"))?;
        Ok(TempFileReader {
            blocks: BlockFile { file, cipher: self.0.cipher.clone() },
            file: self.clone(),
            position: 0,
        })
    }
}

impl SpillFile for TempFile {
    /// The length of the content.
    fn size(&self) -> Option<u64> {
        match self.0.writer.lock().as_ref().map(BlockWriter::pending) {
            Some((written, pending)) => Some(written + pending.len() as u64),
            None => self.0.stored.size(),
        }
    }

    fn read_stream(&self) -> Result<BoxStream<'static, Result<Bytes>>> {
        if self.0.cipher.is_none() {
            return self.0.stored.read_stream();
        }
        let mut reader = self.open()?;
        Ok(Box::pin(async_try_stream(|mut output| async move {
            let mut block = vec![0; BLOCK_LEN as usize];
            while let len @ 1.. = reader.read(&mut block)? {
                output.emit(Bytes::copy_from_slice(&block[..len])).await;
            }
            Ok(())
        })))
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        let out: Box<dyn SpillWriter> =
            Box::new(CountingWriter { out: self.0.stored.open_writer()?, space: Arc::clone(&self.0.space) });
        if self.0.cipher.is_none() {
            return Ok(out);
        }
        self.0.writer.lock().get_or_insert_with(|| BlockWriter::new(out, self.0.cipher.clone(), 0));
        Ok(Box::new(EncryptingWriter(self.clone())))
    }
}

/// The bytes of one file, which count for its owner until the file is dropped.
struct Space {
    files: TempFiles,
    bytes: AtomicU64,
}

impl Space {
    fn grow(&self, bytes: u64) -> io::Result<()> {
        let limit = self.files.disk.max_temp_directory_size();
        let reserved = limit / RESERVED_ONE_IN;
        let fits = |held: Held| {
            held.total_bytes <= if held.own_bytes <= reserved / RESERVE_OWNERS { limit } else { limit - reserved }
        };
        if !self.files.held.add_if(bytes, fits) {
            let message = "the temporary files of all queries are too large for query.spill_limit";
            return Err(io::Error::other(format!("{message}: limit={limit} reserved={reserved}")));
        }
        self.bytes.fetch_add(bytes, Relaxed);
        Ok(())
    }
}

impl Drop for Space {
    fn drop(&mut self) {
        self.files.held.release(*self.bytes.get_mut());
    }
}

struct CountingWriter {
    out: Box<dyn SpillWriter>,
    space: Arc<Space>,
}

impl Write for CountingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.space.grow(bytes.len() as u64)?;
        self.out.write_all(bytes).map(|()| bytes.len()).map_err(explain_full_disk)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl SpillWriter for CountingWriter {
    fn finish(&mut self) -> Result<()> {
        self.out.finish()
    }
}

/// DataFusion wraps the error of a write, which hides its kind.
fn explain_full_disk(error: io::Error) -> io::Error {
    let cause = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(DataFusionError::IoError(cause)) => cause,
        _ => &error,
    };
    if !matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
        return error;
    }
    io::Error::other(
        "the disk with the query service's temporary files is full: enlarge the volume of TMPDIR, or lower query.spill_limit",
    )
}

struct EncryptingWriter(TempFile);

impl Write for EncryptingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.0.writer.lock().as_mut().expect("the writer was opened").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SpillWriter for EncryptingWriter {
    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

/// Reads a temporary file, and keeps the file from being removed.
pub struct TempFileReader {
    file: TempFile,
    blocks: BlockFile,
    position: u64,
}

impl FileExt for TempFileReader {
    fn read_at(&self, out: &mut [u8], position: u64) -> io::Result<usize> {
        if let Some((written, pending)) = self.file.0.writer.lock().as_ref().map(BlockWriter::pending)
            && position >= written
        {
            return pending.get((position - written) as usize..).unwrap_or_default().read(out);
        }
        self.blocks.read_at(out, position)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Read for TempFileReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.read_at(out, self.position).inspect(|len| self.position += *len as u64)
    }
}

impl Seek for TempFileReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let (from, by) = match to {
            SeekFrom::Start(position) => (position, 0),
            SeekFrom::Current(by) => (self.position, by),
            SeekFrom::End(by) => (self.file.size().unwrap_or(0), by),
        };
        self.position = from.checked_add_signed(by).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

impl std::fmt::Debug for TempFileReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TempFileReader").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_disk_is_explained() {
        let explained =
            |kind: io::ErrorKind| explain_full_disk(DataFusionError::IoError(kind.into()).into()).to_string();
        assert!(explained(io::ErrorKind::StorageFull).contains("TMPDIR"));
        assert!(explained(io::ErrorKind::PermissionDenied).contains("permission denied"));
    }
}
