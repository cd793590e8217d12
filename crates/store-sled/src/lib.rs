//! The sled storage engine (sled 0.34).
//!
//! sled holds a copy that can be rebuilt, and is trusted only as far as tests have shown: after a clean shutdown, and
//! after a crash of the process while the machine stays up (ST-1). Its `flush` does not fsync. After a power cut a
//! directory may fail to open, or open with stale data and no error. Damage shows as an error, a panic or a hang.
//! Therefore:
//!
//! - [`open()`] inspects the directory before sled opens it, and quarantines it if it was in use when the
//!   machine stopped. It also catches panics and hangs, and marks a damaged directory as corrupt.
//! - Pairs are inserted one by one in key order. `apply_batch` and transactions are not used: they
//!   take a lock for the whole process and write up to ten times as many bytes.
//!
//! One directory holds one sled database for the whole node, with one tree per replica.

mod database;
mod database_dir;
mod engine;
mod error;
mod guard;
mod health;
mod open;
mod settings;

pub use error::Error;
pub use open::{OpenState, OpenedEngine, open, remove, reset};
pub use settings::Settings;

/// Estimates sled's memory, which sled does not report, from the number and the bytes of its pairs.
pub fn estimate_memory(cache_capacity_bytes: u64, pairs: u64, pair_bytes: u64) -> u64 {
    // 41 histograms, which sled fills with zeros although its metrics are off, and write buffers.
    const FIXED_BYTES: u64 = 22 << 20;
    // Pages that the cache has not counted yet.
    const UNCOUNTED_BYTES: u64 = 20 << 20;
    // The positions of all pages, and the handles of cached pairs.
    const INDEX_BYTES_PER_PAIR: u64 = 30;
    const CACHED_BYTES_PER_PAIR: u64 = 130;
    let cached = (pair_bytes + pairs * CACHED_BYTES_PER_PAIR).min(cache_capacity_bytes + UNCOUNTED_BYTES);
    FIXED_BYTES + cached + pairs * INDEX_BYTES_PER_PAIR
}
