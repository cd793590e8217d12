//! A tree in memory that can interrupt or block writes, and be damaged.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use granary_store::{Error, Pairs, Tree};
use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
struct State {
    pairs: BTreeMap<Bytes, Bytes>,
    /// Writes fail after this many more pairs, as in a crash.
    tear_after: Option<usize>,
    held: bool,
    /// The number of pairs written since the tree was created.
    written: usize,
}

impl State {
    /// Fails when the next pair is the one that a crash prevents.
    fn tear(&mut self) -> Result<(), Error> {
        match &mut self.tear_after {
            Some(0) => Err(Error::Io("torn".to_owned())),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct TestTree {
    state: Mutex<State>,
    released: Condvar,
}

impl TestTree {
    pub(crate) fn with_pairs(pairs: BTreeMap<Bytes, Bytes>) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(State { pairs, ..State::default() }), released: Condvar::new() })
    }

    pub(crate) fn pairs(&self) -> BTreeMap<Bytes, Bytes> {
        self.state.lock().pairs.clone()
    }

    /// Makes writes fail after `pairs` more pairs.
    pub(crate) fn tear_after(&self, pairs: usize) {
        self.state.lock().tear_after = Some(pairs);
    }

    /// Writes wait until [`Self::release`].
    pub(crate) fn hold(&self) {
        self.state.lock().held = true;
    }

    pub(crate) fn release(&self) {
        self.state.lock().held = false;
        self.released.notify_all();
    }

    /// Flips a bit in the last byte of every value.
    pub(crate) fn damage(&self) {
        for value in self.state.lock().pairs.values_mut() {
            let mut damaged = value.to_vec();
            *damaged.last_mut().expect("a cell is not empty") ^= 1;
            *value = damaged.into();
        }
    }

    /// Removes the first pair without the store's knowledge.
    pub(crate) fn lose_one(&self) -> (Bytes, Bytes) {
        self.state.lock().pairs.pop_first().expect("there is one")
    }

    /// Writes a pair without the store's knowledge, possibly replacing a newer one.
    pub(crate) fn put_back(&self, (key, value): (Bytes, Bytes)) {
        self.state.lock().pairs.insert(key, value);
    }

    /// How many pairs were written and removed so far.
    pub(crate) fn written(&self) -> usize {
        self.state.lock().written
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().pairs.len()
    }
}

impl Tree for TestTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.state.lock().pairs.get(key).cloned())
    }

    fn write(&self, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>) -> Result<(), Error> {
        let mut last_key = Bytes::new();
        loop {
            // One lock for each pair, so that reads are possible in between, as with a real engine.
            let mut state = self.state.lock();
            while state.held {
                self.released.wait(&mut state);
            }
            drop(state);
            let Some((key, value)) = pairs.next() else { break };
            assert!(key > last_key, "pairs must be in key order");
            last_key = key.clone();
            let mut state = self.state.lock();
            state.tear()?;
            state.written += 1;
            match value {
                Some(value) => state.pairs.insert(key, value),
                None => state.pairs.remove(&key),
            };
        }
        Ok(())
    }

    /// Reads pair by pair, so that concurrent writes are visible, as with a real engine.
    fn scan(&self, from: &[u8]) -> Pairs<'_> {
        let mut after = Bound::Included(Bytes::copy_from_slice(from));
        Box::new(std::iter::from_fn(move || {
            let state = self.state.lock();
            let (key, value) = state.pairs.range((after.clone(), Bound::Unbounded)).next()?;
            after = Bound::Excluded(key.clone());
            Some(Ok((key.clone(), value.clone())))
        }))
    }
}
