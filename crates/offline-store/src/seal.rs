//! The checksums inside the files of a table, at places where other readers do not look.
//!
//! A Parquet file has a CRC-32 for each block of its data, so that a reader of single pages can verify them:
//!
//! ```text
//! data | CRC of each 16 KiB of data | CRC of those CRCs and of the footer | MAGIC | footer, its length, PAR1
//! ```
//!
//! A file of another program has no seal, and the log has only the CRC-32 of all its bytes. [`SealBuilder`] derives a
//! seal from that, which stays in memory.
//!
//! A commit begins with the CRC-32 of the bytes that follow, as a member of its `commitInfo`.

use std::ops::Range;

use bytes::Bytes;
use parquet::file::metadata::{FooterTail, KeyValue, ParquetMetaData, ParquetMetaDataReader};

/// A read is widened to whole blocks.
pub(crate) const BLOCK: u64 = 16 << 10;
/// The length of the footer, and `PAR1`.
pub(crate) const END_LEN: usize = 8;
/// The bytes before the footer of a file without a seal end with 0, as every Thrift structure does.
const MAGIC: [u8; 4] = *b"GRS1";
/// The CRC of the tail, and the magic number.
const MARK_LEN: u64 = 8;
/// The key in the footer of a data file that has a seal.
const FOOTER_KEY: &str = "granary.seal";
const COMMIT_START: &[u8] = br#"{"commitInfo":{"#;
const COMMIT_KEY: &[u8] = br#""granary.crc32":""#;

/// The bytes are not those that were written.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Damaged;

/// The checksums of one Parquet file.
#[derive(Debug)]
pub(crate) struct Seal {
    layout: Layout,
    blocks: Vec<u32>,
    /// Of all bytes after the data.
    tail: u32,
}

/// Where the parts of a Parquet file are, if it has a seal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout {
    data_len: u64,
    footer_start: u64,
    size: u64,
}

impl Layout {
    /// The layout of a file of `size` bytes, whose last [`END_LEN`] bytes are `end`.
    pub(crate) fn of(size: u64, end: &[u8]) -> Result<Self, Damaged> {
        let footer_len = FooterTail::try_from(end).map_err(|_| Damaged)?.metadata_length() + END_LEN;
        let footer_start = size.checked_sub(footer_len as u64).ok_or(Damaged)?;
        let with_checksums = footer_start.saturating_sub(MARK_LEN);
        let data_len = with_checksums.saturating_sub(4 * with_checksums.div_ceil(BLOCK + 4));
        Ok(Self { data_len, footer_start, size })
    }

    /// The bytes that [`Seal::parse`] needs.
    pub(crate) fn tail(self) -> Range<u64> {
        self.data_len..self.size
    }
}

impl Seal {
    /// The seal in the bytes of [`Layout::tail`]. `None` for an intact tail of a file that has no seal.
    pub(crate) fn parse(layout: Layout, tail: &[u8]) -> Result<Option<Self>, Damaged> {
        let (seal, footer) = tail.split_at_checked((layout.footer_start - layout.data_len) as usize).ok_or(Damaged)?;
        let (words, _) = seal.as_chunks::<4>();
        if let [blocks @ .., checksum, magic] = words {
            let is_intact = u32::from_le_bytes(*checksum) == tail_checksum(blocks.as_flattened(), footer);
            match (*magic == MAGIC, is_intact) {
                (true, true) => {
                    let blocks = blocks.iter().copied().map(u32::from_le_bytes).collect();
                    return Ok(Some(Self { layout, blocks, tail: crc32fast::hash(tail) }));
                }
                (false, false) => {}
                _ => return Err(Damaged),
            }
        }
        let metadata =
            footer.len().checked_sub(END_LEN).map(|len| ParquetMetaDataReader::decode_metadata(&footer[..len]));
        match metadata {
            Some(Ok(metadata)) if !is_sealed(&metadata) => Ok(None),
            _ => Err(Damaged),
        }
    }

    /// The bytes that must be read to verify those of `range`.
    pub(crate) fn cover(&self, range: &Range<u64>) -> Range<u64> {
        let Layout { data_len, size, .. } = self.layout;
        let start = if range.start >= data_len { data_len } else { range.start / BLOCK * BLOCK };
        start..if range.end > data_len { size } else { range.end.next_multiple_of(BLOCK).min(data_len) }
    }

    /// Verifies the bytes of [`Self::cover`].
    pub(crate) fn verify(&self, cover: &Range<u64>, bytes: &[u8]) -> Result<(), Damaged> {
        let data_len = cover.end.min(self.layout.data_len) - cover.start;
        let (data, tail) = bytes.split_at_checked(data_len as usize).ok_or(Damaged)?;
        let expected = self.blocks.iter().skip((cover.start / BLOCK) as usize).take(data_len.div_ceil(BLOCK) as usize);
        let is_intact = bytes.len() as u64 == cover.end - cover.start
            && data.chunks(BLOCK as usize).map(crc32fast::hash).eq(expected.copied())
            && (tail.is_empty() || crc32fast::hash(tail) == self.tail);
        if is_intact { Ok(()) } else { Err(Damaged) }
    }

    /// About the bytes that it takes in memory.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.blocks)
    }
}

/// The size and the CRC-32 of a whole file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Content {
    pub(crate) size: u64,
    pub(crate) crc32: u32,
}

/// Computes the seal of a file that has none, from all its bytes.
#[derive(Debug, Default)]
pub(crate) struct SealBuilder {
    size: u64,
    blocks: Vec<u32>,
    block: crc32fast::Hasher,
    whole: crc32fast::Hasher,
}

impl SealBuilder {
    /// Takes the next bytes of the file.
    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        self.whole.update(bytes);
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min((BLOCK - self.size % BLOCK) as usize));
            self.block.update(part);
            (self.size, bytes) = (self.size + part.len() as u64, rest);
            if self.size.is_multiple_of(BLOCK) {
                self.blocks.push(std::mem::take(&mut self.block).finalize());
            }
        }
    }

    /// The seal, if the bytes were `expected`.
    pub(crate) fn finish(mut self, expected: Content) -> Result<Seal, Damaged> {
        let size = self.size;
        if expected != (Content { size, crc32: self.whole.finalize() }) {
            return Err(Damaged);
        }
        self.blocks.push(self.block.finalize());
        Ok(Seal { layout: Layout { data_len: size, footer_start: size, size }, blocks: self.blocks, tail: 0 })
    }
}

fn tail_checksum(blocks: &[u8], footer: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(blocks);
    hasher.update(footer);
    hasher.finalize()
}

/// The entry for the footer of a data file that [`seal_parquet`] is going to get.
pub(crate) fn footer_entry() -> KeyValue {
    KeyValue::new(FOOTER_KEY.to_owned(), "1".to_owned())
}

/// Whether the data file with this footer has a seal.
pub(crate) fn is_sealed(footer: &ParquetMetaData) -> bool {
    footer.file_metadata().key_value_metadata().into_iter().flatten().any(|entry| entry.key == FOOTER_KEY)
}

/// Inserts the seal into a Parquet file that was just encoded.
pub(crate) fn seal_parquet(mut file: Vec<u8>) -> Vec<u8> {
    let layout = Layout::of(file.len() as u64, &file[file.len() - END_LEN..]).expect("the encoder wrote a footer");
    let footer = file.split_off(layout.footer_start as usize);
    let blocks: Vec<u8> = file.chunks(BLOCK as usize).flat_map(|block| crc32fast::hash(block).to_le_bytes()).collect();
    for part in [&blocks[..], &tail_checksum(&blocks, &footer).to_le_bytes(), &MAGIC, &footer] {
        file.extend_from_slice(part);
    }
    file
}

/// Inserts the checksum into a commit that was just encoded.
pub(crate) fn seal_commit(commit: Bytes) -> Bytes {
    let Some(rest) = commit.strip_prefix(COMMIT_START) else { return commit };
    [COMMIT_START, COMMIT_KEY, commit_checksum(rest).as_bytes(), rest].concat().into()
}

/// Verifies a commit, if it has a checksum.
pub(crate) fn verify_commit(commit: &[u8]) -> Result<(), Damaged> {
    let Some(sealed) = commit.strip_prefix(COMMIT_START).and_then(|it| it.strip_prefix(COMMIT_KEY)) else {
        return Ok(());
    };
    let (checksum, rest) = sealed.split_at_checked(commit_checksum(&[]).len()).ok_or(Damaged)?;
    if checksum == commit_checksum(rest).as_bytes() { Ok(()) } else { Err(Damaged) }
}

/// With the end of its JSON member.
fn commit_checksum(rest: &[u8]) -> String {
    format!("{:08x}\",", crc32fast::hash(rest))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array, RecordBatch};
    use parquet::arrow::ArrowWriter;
    use parquet::arrow::arrow_reader::ParquetRecordBatchReader;

    use super::*;

    fn parquet(rows: i64) -> (RecordBatch, Vec<u8>) {
        let column: ArrayRef = Arc::new(Int64Array::from_iter_values(0..rows));
        let batch = RecordBatch::try_from_iter([("n", column)]).expect("a batch");
        let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), None).expect("a writer");
        writer.write(&batch).expect("written");
        (batch, writer.into_inner().expect("a file"))
    }

    fn seal_of(file: &[u8]) -> Result<Option<Seal>, Damaged> {
        let layout = Layout::of(file.len() as u64, &file[file.len() - END_LEN..])?;
        Seal::parse(layout, &file[layout.data_len as usize..])
    }

    fn read(file: &[u8], range: Range<u64>) -> Result<(), Damaged> {
        let seal = seal_of(file)?.expect("it has a seal");
        let cover = seal.cover(&range);
        assert!(cover.start <= range.start && range.end <= cover.end);
        seal.verify(&cover, &file[cover.start as usize..cover.end as usize])
    }

    #[test]
    fn other_readers_see_the_same_rows() {
        let (batch, file) = parquet(5_000);
        assert!(seal_of(&file).expect("intact").is_none());
        let mut reader = ParquetRecordBatchReader::try_new(Bytes::from(seal_parquet(file)), 5_000).expect("a reader");
        assert_eq!(reader.next().expect("a batch").expect("rows"), batch);
    }

    #[test]
    fn a_flipped_bit_is_found_by_each_read_of_its_byte() {
        let mut file = seal_parquet(parquet(2_000).1);
        for at in 0..file.len() {
            let range = at as u64..at as u64 + 1;
            assert_eq!(read(&file, range.clone()), Ok(()));
            file[at] ^= 1 << (at % 8);
            assert_eq!(read(&file, range), Err(Damaged), "byte {at} of {}", file.len());
            file[at] ^= 1 << (at % 8);
        }
    }

    #[test]
    fn the_data_may_end_anywhere_in_a_block() {
        for data_len in [4, BLOCK - 1, BLOCK, BLOCK + 1, 3 * BLOCK] {
            let file = seal_parquet([&vec![7; data_len as usize][..], b"footer", &[6, 0, 0, 0], b"PAR1"].concat());
            assert_eq!(seal_of(&file).expect("intact").expect("a seal").layout.data_len, data_len);
            assert_eq!(read(&file, 0..file.len() as u64), Ok(()));
        }
    }

    #[test]
    fn a_derived_seal_verifies_each_block_however_the_file_was_cut() {
        for (size, part) in [(1, 1), (BLOCK, 1_000), (2 * BLOCK + 5, 7), (3 * BLOCK, 1 << 20)] {
            let mut file: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
            let content = Content { size, crc32: crc32fast::hash(&file) };
            let derive = |file: &[u8]| {
                let mut builder = SealBuilder::default();
                file.chunks(part).for_each(|bytes| builder.update(bytes));
                builder.finish(content)
            };
            let seal = derive(&file).expect("intact");
            for at in [0, size / 2, size - 1] {
                let cover = seal.cover(&(at..at + 1));
                let verify = |file: &[u8]| seal.verify(&cover, &file[cover.start as usize..cover.end as usize]);
                assert_eq!(verify(&file), Ok(()));
                file[at as usize] ^= 4;
                assert_eq!((verify(&file), derive(&file).err()), (Err(Damaged), Some(Damaged)));
                file[at as usize] ^= 4;
            }
        }
    }

    #[test]
    fn a_commit_stays_json_and_a_changed_digit_is_found() {
        let commit = seal_commit(Bytes::from("{\"commitInfo\":{\"timestamp\":1}}\n{\"txn\":{\"version\":17}}"));
        let text = std::str::from_utf8(&commit).expect("text");
        let info: serde_json::Value = serde_json::from_str(text.lines().next().expect("a line")).expect("JSON");
        assert_eq!(info["commitInfo"]["timestamp"], 1);
        assert_eq!(verify_commit(&commit), Ok(()));
        assert_eq!(verify_commit(text.replace(":17", ":16").as_bytes()), Err(Damaged));
        assert_eq!(verify_commit(&commit[..commit.len() - 23]), Err(Damaged));
    }
}
