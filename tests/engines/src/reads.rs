//! Reads all records of a store and reports the results at once, because the process may end at any moment.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use granary_online_store::ShardStore;
use granary_proto::internal::RowStatus as Status;
use granary_store::{Error, Pairs, Tree};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::history::keys;

/// A verification takes about 35 steps.
const STEPS_PER_REPORT: u32 = 16;

/// For each record, a hash of the results of all reads up to it. Ends before the first read that is refused.
pub fn running_hashes(store: &ShardStore) -> Vec<u64> {
    let mut hash = 0;
    let results = keys().map(|key| store.read(&key, &[])).take_while(|result| result.status() != Status::Corrupt);
    results
        .map(|result| {
            hash = xxh3_64_with_seed(&result.encode_to_vec(), hash);
            hash
        })
        .collect()
}

/// Sends `read <engine state> <applied index> <answered reads> <their hash>`, unless all reads are refused.
pub fn report(store: &ShardStore, send: fn(&str)) {
    let (status, hashes) = (store.status(), running_hashes(store));
    if let Some(hash) = hashes.last() {
        send(&format!("read {:?} {} {} {hash}", status.engine, status.applied_index, hashes.len()));
    }
}

/// A tree that interrupts its verification at several points to [`report`].
#[derive(Debug)]
pub(crate) struct ReportingTree {
    pub(crate) tree: Arc<dyn Tree>,
    pub(crate) store: Weak<ShardStore>,
    pub(crate) send: fn(&str),
    pub(crate) steps: AtomicU32,
}

impl Tree for ReportingTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.tree.get(key)
    }

    fn write(&self, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>) -> Result<(), Error> {
        self.tree.write(pairs)
    }

    fn scan(&self, from: &[u8]) -> Pairs<'_> {
        if self.steps.fetch_add(1, Ordering::Relaxed).is_multiple_of(STEPS_PER_REPORT) {
            report(&self.store.upgrade().expect("its replica waits for the verification"), self.send);
        }
        self.tree.scan(from)
    }
}
