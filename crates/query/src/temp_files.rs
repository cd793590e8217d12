//! The temporary files of queries and jobs: DataFusion's files with their common limit, and optionally encrypted.
//!
//! Each encrypted file has a key of its own that is stored nowhere. Its last block never leaves the memory, so the file can
//! be read while it is written.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::error::Result;
use datafusion::execution::{DiskManager, SpillFile, SpillWriter, TempFileFactory, async_try_stream};
use futures::stream::BoxStream;
use granary_catalog::CatalogView;
use granary_encryption::Cipher;
use granary_encryption::blocks::{BLOCK_LEN, BlockFile, BlockWriter};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Creates temporary files. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct TempFiles {
    pub(crate) disk: Arc<DiskManager>,
    pub(crate) always_encrypts: bool,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
}

impl TempFiles {
    pub(crate) fn create(&self, purpose: &str) -> Result<TempFile> {
        Ok(TempFile(Arc::new(Shared {
            stored: self.disk.create_tmp_file(purpose)?,
            cipher: self.encrypts().then(Cipher::random),
            writer: Mutex::default(),
        })))
    }

    /// The files need no wrapping key, so a process without that key follows the cluster.
    fn encrypts(&self) -> bool {
        self.always_encrypts || self.catalog.borrow().has_wrapping_key()
    }
}

impl TempFileFactory for TempFiles {
    fn create_temp_file(&self, description: &str) -> Result<Arc<dyn SpillFile>> {
        if self.encrypts() { Ok(Arc::new(self.create(description)?)) } else { self.disk.create_tmp_file(description) }
    }
}

/// A temporary file. It is removed when its last clone is dropped.
#[derive(Clone)]
pub(crate) struct TempFile(Arc<Shared>);

struct Shared {
    stored: Arc<dyn SpillFile>,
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
        let out = self.0.stored.open_writer()?;
        if self.0.cipher.is_none() {
            return Ok(out);
        }
        self.0.writer.lock().get_or_insert_with(|| BlockWriter::new(out, self.0.cipher.clone(), 0));
        Ok(Box::new(EncryptingWriter(self.clone())))
    }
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
