//! SSTables: files of cells in key order, whose bytes never change once they are written.
//!
//! Snapshots refer to these files, so a snapshot only adds the cells that have changed. An SSTable is a tree of three
//! levels, and each part has the checksums of its children. The snapshot has the checksum of the root. So any cell can
//! be verified without reading the others (ST-1). `docs/reference/formats/node-directory.md` specifies the bytes.
//!
//! | part | content | read |
//! |---|---|---|
//! | block | about 4 KiB of keys with their cells or tombstones | for each lookup |
//! | index of a partition | a Bloom filter, and the last key and the extent of up to 64 blocks | on first use |
//! | footer | the extent of an earlier footer, and the last key and the extent of the partitions since | at the start |

pub(crate) mod directory;
mod format;
pub(crate) mod reader;
pub(crate) mod set;
#[cfg(test)]
mod tests;
pub(crate) mod writer;
