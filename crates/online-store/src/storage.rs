//! Storage of the rows: memtable, row cache, the engine's tree and SSTables, with the checkpointer that writes them.

mod bloom_filter;
pub(crate) mod cell;
pub(crate) mod checkpointer;
mod engine_cipher;
pub(crate) mod engine_rows;
pub(crate) mod memtable;
mod merge;
pub(crate) mod row_cache;
pub(crate) mod rows;
pub(crate) mod sstable;
pub(crate) mod yielding;
