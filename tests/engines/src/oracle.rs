//! The expected state: that of a replica that is never interrupted.

use std::sync::Arc;

use granary_online_store::{Settings, ShardStore};
use tempfile::TempDir;

use crate::history::entry;
use crate::reads::running_hashes;
use crate::replica::{image, tempdir};

/// A store without an engine that has applied the history up to some index, which must never decrease.
#[derive(Debug)]
pub struct Oracle {
    store: Arc<ShardStore>,
    applied: u64,
    reads: Option<Vec<u64>>,
    _dir: TempDir,
}

impl Default for Oracle {
    fn default() -> Self {
        let dir = tempdir();
        let store = ShardStore::open_stepped(dir.path(), Settings::default(), None).expect("opens");
        Self { store, applied: 0, reads: None, _dir: dir }
    }
}

impl Oracle {
    /// The exported state after the entry at `index`.
    pub fn image(&mut self, index: u64) -> Vec<u8> {
        self.advance_to(index);
        image(&self.store).expect("is exported")
    }

    /// The [`running_hashes`] after the entry at `index`.
    pub fn reads(&mut self, index: u64) -> &[u64] {
        self.advance_to(index);
        self.reads.get_or_insert_with(|| running_hashes(&self.store))
    }

    fn advance_to(&mut self, index: u64) {
        assert!(index >= self.applied, "the replica has lost entries");
        for index in self.applied + 1..=index {
            self.store.apply(index, &entry(index)).expect("applies");
            (self.applied, self.reads) = (index, None);
        }
    }
}
