//! Checks that the row groups of an external file fit into memory, before any of their rows is decoded.
//!
//! A reader holds a row group as it is stored, and one page of each column without compression. A file that does not fit would
//! end the process at each scan. The sizes in the footer are trusted: whoever can write such a file can also delete the table.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::{Buf, Bytes, buf::Reader};
use deltalake_core::logstore::ObjectStoreRef;
use granary_types::record::{RECORD_LEN_MAX, check_len};
use object_store::ObjectMeta;
use parquet::basic::Type;
use parquet::column::page::{Page, PageReader};
use parquet::errors::ParquetError;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, RowGroupMetaData};
use parquet::file::reader::{ChunkReader, Length};
use parquet::file::serialized_reader::SerializedPageReader;
use tokio::sync::SemaphorePermit;

use super::rejection::Rejection;
use crate::parquet_reader::read;
use crate::warehouse::import_memory::ImportMemory;

/// A page is in memory once without compression, and once as values.
const PAGE_COPIES: u64 = 2;

/// Waits for the memory that reading a file takes.
///
/// # Errors
/// `Refused` if a row group needs more than all the memory, or has values that are too long for a record.
pub(super) async fn reserve_memory<'a>(
    memory: &'a ImportMemory,
    store: &ObjectStoreRef,
    meta: &ObjectMeta,
    footer: &ParquetMetaData,
) -> Result<SemaphorePermit<'a>, Rejection> {
    let permit = memory.reserve(footer.row_groups().iter().map(upper_bound).max().unwrap_or(0)).await;
    let file = File { store, meta, bytes_max: memory.bytes_max() };
    for row_group in footer.row_groups() {
        file.check_row_group(row_group).await?;
        for chunk in row_group.columns() {
            check_list_lengths(row_group, chunk)?;
            file.check_dictionary(chunk).await?;
        }
    }
    Ok(permit)
}

/// The memory of a row group in which each column has one page, in bytes.
fn upper_bound(row_group: &RowGroupMetaData) -> u64 {
    let pages = |chunk: &ColumnChunkMetaData| chunk.uncompressed_size().unsigned_abs().saturating_mul(PAGE_COPIES);
    row_group.columns().iter().map(pages).fold(row_group.compressed_size().unsigned_abs(), u64::saturating_add)
}

/// A few bytes can stand for a list with millions of equal elements. The footer has only the sum of the lengths.
fn check_list_lengths(row_group: &RowGroupMetaData, chunk: &ColumnChunkMetaData) -> Result<(), Rejection> {
    let elements = chunk.num_values() / row_group.num_rows().max(1);
    if elements.unsigned_abs() <= RECORD_LEN_MAX as u64 {
        return Ok(());
    }
    let column = chunk.column_path();
    Err(Rejection::Refused(format!("column {column} has lists of {elements} elements, which no record can hold")))
}

struct File<'a> {
    store: &'a ObjectStoreRef,
    meta: &'a ObjectMeta,
    bytes_max: u64,
}

impl File<'_> {
    /// Reads the headers of the pages only if the footer leaves a doubt.
    async fn check_row_group(&self, row_group: &RowGroupMetaData) -> Result<(), Rejection> {
        if upper_bound(row_group) <= self.bytes_max {
            return Ok(());
        }
        let mut bytes = row_group.compressed_size().unsigned_abs();
        for chunk in row_group.columns() {
            if bytes <= self.bytes_max {
                let (stored, mut pages) = self.pages(chunk, chunk.compressed_size()).await?;
                while pages.peek_next_page()?.is_some() {
                    pages.skip_next_page()?;
                }
                bytes += PAGE_COPIES * stored.largest_page.load(Relaxed);
            }
        }
        if bytes <= self.bytes_max {
            return Ok(());
        }
        Err(Rejection::Refused(format!(
            "a row group of {} rows takes more than {} MiB in memory: write smaller row groups and pages, or use `granary load`",
            row_group.num_rows(),
            self.bytes_max >> 20
        )))
    }

    /// A reader copies the value of a dictionary for each row that has the value.
    async fn check_dictionary(&self, chunk: &ColumnChunkMetaData) -> Result<(), Rejection> {
        let may_be_long =
            chunk.column_type() == Type::BYTE_ARRAY && chunk.uncompressed_size().unsigned_abs() > RECORD_LEN_MAX as u64;
        let len = chunk.dictionary_page_offset().map_or(0, |start| chunk.data_page_offset().saturating_sub(start));
        if !may_be_long || !(1..=chunk.compressed_size()).contains(&len) {
            return Ok(());
        }
        let Some(Page::DictionaryPage { mut buf, .. }) = self.pages(chunk, len).await?.1.get_next_page()? else {
            return Ok(());
        };
        while let Ok(len) = buf.try_get_u32_le() {
            let column = chunk.column_path();
            check_len(len as usize)
                .map_err(|error| Rejection::Refused(format!("column {column}: {}", error.message)))?;
            buf.advance(buf.len().min(len as usize));
        }
        Ok(())
    }

    /// Reads the first `len` bytes of a column chunk.
    async fn pages(
        &self,
        chunk: &ColumnChunkMetaData,
        len: i64,
    ) -> Result<(Arc<StoredChunk>, SerializedPageReader<StoredChunk>), Rejection> {
        let start = u64::try_from(chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset())).ok();
        let range = start.zip(u64::try_from(len).ok()).map(|(start, len)| start..start + len);
        let Some(range) = range.filter(|range| !range.is_empty() && range.end <= self.meta.size) else {
            return Err(Rejection::Refused(format!("column {} lies outside of the file", chunk.column_path())));
        };
        let (start, bytes) = (range.start, read(self.store, self.meta, range).await?);
        let stored = Arc::new(StoredChunk { start, bytes, largest_page: AtomicU64::new(0) });
        Ok((Arc::clone(&stored), SerializedPageReader::new(stored, chunk, 0, None)?))
    }
}

/// The bytes of a column chunk, at their offsets in the file.
struct StoredChunk {
    start: u64,
    bytes: Bytes,
    /// The size without compression of the largest page whose header was read. The `parquet` crate does not return that size.
    largest_page: AtomicU64,
}

impl Length for StoredChunk {
    fn len(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

impl ChunkReader for StoredChunk {
    type T = Reader<Bytes>;

    /// The page reader calls this function for each header.
    fn get_read(&self, start: u64) -> Result<Self::T, ParquetError> {
        let header = self.bytes.get_read(start - self.start)?;
        self.largest_page.fetch_max(uncompressed_size(header.get_ref()), Relaxed);
        Ok(header)
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        self.bytes.get_bytes(start - self.start, length)
    }
}

/// The second field of a page header in Thrift's compact protocol, which is a zigzag varint. The first field has two bytes.
fn uncompressed_size(header: &[u8]) -> u64 {
    const NEXT_FIELD_IS_I32: u8 = 0x15;
    let [NEXT_FIELD_IS_I32, _, NEXT_FIELD_IS_I32, varint @ ..] = header else { return 0 };
    let len = varint.iter().take(5).position(|byte| byte & 0x80 == 0).map_or(0, |last| last + 1);
    varint[..len].iter().rev().fold(0, |size, byte| size << 7 | u64::from(byte & 0x7f)) >> 1
}
