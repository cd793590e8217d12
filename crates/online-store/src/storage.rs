//! Storage of the rows: memtable, row cache, the engine's tree and SSTables. [`crate::checkpointer`] writes them.

mod bloom_filter;
pub(crate) mod cell;
pub(crate) mod checkpointer_state;
mod engine_cipher;
pub(crate) mod engine_rows;
pub(crate) mod memtable;
pub(crate) mod merge;
mod patches;
pub(crate) mod row_cache;
pub(crate) mod rows;
pub(crate) mod sstable;
pub(crate) mod state_hash;
pub(crate) mod yielding;

/// How many keys are looked up together: enough for the processor to wait for many cache misses at a time, and few
/// enough that their cells stay in its cache and that writers wait for the memtable only for microseconds.
pub(crate) const LOOKUP_BATCH_KEYS: usize = 32;
