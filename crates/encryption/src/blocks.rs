//! Files that are encrypted in blocks of equal length, so that they can be read at any position, and continued after any
//! whole block. Each block is a message whose context is its number (u64 BE). Without a cipher, a file is only its content.
//!
//! The loss of whole blocks at the end is not noticed here: the content needs a length or a checksum.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use crate::Cipher;

/// The content of each block but the last, in bytes.
pub const BLOCK_LEN: u64 = 16 << 10;
const STORED_LEN: u64 = BLOCK_LEN + Cipher::OVERHEAD as u64;

/// Writes such a file. The last block stays in memory until [`Self::finish`].
#[derive(Debug)]
pub struct BlockWriter<W> {
    out: W,
    cipher: Option<Cipher>,
    written: u64,
    pending: Vec<u8>,
}

impl<W: Write> BlockWriter<W> {
    /// Continues a file that has `written` bytes of content, in whole blocks.
    pub fn new(out: W, cipher: Option<Cipher>, written: u64) -> Self {
        Self { out, cipher, written, pending: Vec::new() }
    }

    /// The length of the content in the file, and the content that follows in memory.
    pub fn pending(&self) -> (u64, &[u8]) {
        (self.written, &self.pending)
    }

    /// Writes the last block.
    ///
    /// # Errors
    /// Those of the output.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_block()?;
        Ok(self.out)
    }

    fn write_block(&mut self) -> io::Result<()> {
        let Some(cipher) = self.cipher.as_ref().filter(|_| !self.pending.is_empty()) else { return Ok(()) };
        // A copy, so that the content can still be read after an error.
        let mut block = Vec::with_capacity(STORED_LEN as usize);
        block.extend_from_slice(&self.pending);
        cipher.encrypt(&(self.written / BLOCK_LEN).to_be_bytes(), &mut block, 0);
        self.out.write_all(&block)?;
        self.written += self.pending.len() as u64;
        self.pending.clear();
        Ok(())
    }
}

impl<W: Write> Write for BlockWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.cipher.is_none() {
            return self.out.write(bytes).inspect(|len| self.written += *len as u64);
        }
        if self.pending.len() as u64 == BLOCK_LEN {
            self.write_block()?;
        }
        let room = BLOCK_LEN as usize - self.pending.len();
        self.pending.write(&bytes[..bytes.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Reads such a file. Positions and lengths are those of the content. A damaged block gives `InvalidData`.
#[derive(Debug)]
pub struct BlockFile {
    /// The stored bytes.
    pub file: File,
    /// `None` for a file that is not encrypted.
    pub cipher: Option<Cipher>,
}

impl BlockFile {
    /// The length of the content.
    ///
    /// # Errors
    /// Those of the file.
    pub fn content_len(&self) -> io::Result<u64> {
        let stored = self.file.metadata()?.len();
        let last = (stored % STORED_LEN).saturating_sub(Cipher::OVERHEAD as u64);
        Ok(if self.cipher.is_some() { stored / STORED_LEN * BLOCK_LEN + last } else { stored })
    }

    /// Where an unfinished file can be continued: the length of the content, and that of the stored bytes.
    ///
    /// # Errors
    /// Those of the file.
    pub fn whole_blocks(&self) -> io::Result<(u64, u64)> {
        let stored = self.file.metadata()?.len();
        let blocks = stored / STORED_LEN;
        Ok(if self.cipher.is_some() { (blocks * BLOCK_LEN, blocks * STORED_LEN) } else { (stored, stored) })
    }
}

impl FileExt for BlockFile {
    fn read_at(&self, out: &mut [u8], position: u64) -> io::Result<usize> {
        let Some(cipher) = &self.cipher else { return self.file.read_at(out, position) };
        let (number, mut block, mut filled) = (position / BLOCK_LEN, vec![0; STORED_LEN as usize], 0);
        while filled < block.len() {
            match self.file.read_at(&mut block[filled..], number * STORED_LEN + filled as u64)? {
                0 if filled == 0 => return Ok(0),
                0 => block.truncate(filled),
                len => filled += len,
            }
        }
        let content = cipher.decrypt(&number.to_be_bytes(), block)?;
        io::Read::read(&mut content.get((position % BLOCK_LEN) as usize..).unwrap_or_default(), out)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
