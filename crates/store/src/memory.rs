//! A storage engine in memory, for simulation and tests, which can lose everything that was not flushed.
//!
//! Nothing is written to disk. A crash leaves what [`MemoryEngine::flush`] (or a close) last made durable.
//! [`MemoryEngine::crash`] loses all later changes, and [`MemoryEngine::crash_torn`] keeps some of them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use crate::chunked::{Chunk, ChunkedScan};
use crate::{Engine, Error, Pairs, Tree};

/// An engine in memory. Clones share their trees.
#[derive(Debug, Clone, Default)]
pub struct MemoryEngine {
    state: Arc<RwLock<State>>,
}

#[derive(Debug, Default)]
struct State {
    live: Trees,
    /// The trees as of the last flush.
    durable: Trees,
    /// Changes since the last flush, in order.
    unflushed: Vec<Change>,
    closed: bool,
}

type Trees = BTreeMap<String, TreeData>;
type TreeData = BTreeMap<Bytes, Bytes>;

/// One change to the tree with the given name.
#[derive(Debug, Clone)]
enum Change {
    Pair(Arc<str>, Bytes, Option<Bytes>),
    Drop(Arc<str>),
}

impl Change {
    fn apply(self, trees: &mut Trees) {
        match self {
            Self::Pair(name, key, Some(value)) => drop(tree_of(trees, &name).insert(key, value)),
            Self::Pair(name, key, None) => drop(tree_of(trees, &name).remove(&key)),
            Self::Drop(name) => drop(trees.remove(&*name)),
        }
    }
}

fn tree_of<'a>(trees: &'a mut Trees, name: &str) -> &'a mut TreeData {
    if !trees.contains_key(name) {
        trees.insert(name.to_owned(), TreeData::default());
    }
    trees.get_mut(name).expect("just inserted")
}

impl State {
    fn change(&mut self, change: Change) -> Result<(), Error> {
        if self.closed {
            return Err(Error::Io("the engine is closed".into()));
        }
        change.clone().apply(&mut self.live);
        self.unflushed.push(change);
        Ok(())
    }

    fn flush(&mut self) {
        for change in std::mem::take(&mut self.unflushed) {
            change.apply(&mut self.durable);
        }
    }
}

impl MemoryEngine {
    /// An engine without trees.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes everything written so far durable.
    pub fn flush(&self) {
        self.state.write().flush();
    }

    /// Returns the engine as it is after a crash that lost everything since the last flush. Existing handles keep
    /// working on the old engine, because the crashed process no longer exists to use them.
    #[must_use]
    pub fn crash(&self) -> Self {
        Self::with_trees(self.state.read().durable.clone())
    }

    /// Returns the engine as it is after a crash that lost any of the changes since the last flush. The same `seed`
    /// gives the same outcome.
    #[must_use]
    pub fn crash_torn(&self, seed: u64) -> Self {
        let state = self.state.read();
        let mut trees = state.durable.clone();
        let mut random = SplitMix64(seed);
        let complete = random.below(state.unflushed.len().max(1));
        for (index, change) in state.unflushed.iter().enumerate() {
            if index < complete || random.below(2) == 0 {
                change.clone().apply(&mut trees);
            }
        }
        Self::with_trees(trees)
    }

    /// Returns the engine as the next process finds it after [`Engine::close`].
    #[must_use]
    pub fn reopen(&self) -> Self {
        self.crash()
    }

    fn with_trees(trees: Trees) -> Self {
        let state = State { live: trees.clone(), durable: trees, ..State::default() };
        Self { state: Arc::new(RwLock::new(state)) }
    }
}

impl Engine for MemoryEngine {
    fn tree(&self, name: &str) -> Result<Arc<dyn Tree>, Error> {
        Ok(Arc::new(MemoryTree { name: name.into(), state: Arc::clone(&self.state) }))
    }

    fn drop_tree(&self, name: &str) -> Result<(), Error> {
        self.state.write().change(Change::Drop(name.into()))
    }

    fn tree_names(&self) -> Result<Vec<String>, Error> {
        Ok(self.state.read().live.keys().cloned().collect())
    }

    fn mark_readable(&self) -> Result<(), Error> {
        Ok(())
    }

    fn close(&self) -> Result<(), Error> {
        let mut state = self.state.write();
        state.flush();
        state.closed = true;
        Ok(())
    }

    fn size_on_disk(&self) -> u64 {
        0
    }
}

#[derive(Debug)]
struct MemoryTree {
    name: Arc<str>,
    state: Arc<RwLock<State>>,
}

impl Tree for MemoryTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.state.read().live.get(&*self.name).and_then(|tree| tree.get(key)).cloned())
    }

    fn write(&self, pairs: &mut dyn Iterator<Item = (Bytes, Option<Bytes>)>) -> Result<(), Error> {
        // One lock per pair, as in a real engine: readers see the pairs appear one by one.
        for (key, value) in pairs {
            self.state.write().change(Change::Pair(Arc::clone(&self.name), key, value))?;
        }
        Ok(())
    }

    fn scan(&self, from: &[u8]) -> Pairs<'_> {
        Box::new(ChunkedScan::new(from, |from: &[u8], chunk: &mut Chunk| {
            if let Some(tree) = self.state.read().live.get(&*self.name) {
                for (key, value) in tree.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)) {
                    if !chunk.push(key.clone(), value.clone()) {
                        break;
                    }
                }
            }
            Ok(())
        }))
    }
}

/// A seeded random sequence (splitmix64), so that a torn crash can be repeated.
#[derive(Debug)]
struct SplitMix64(u64);

impl SplitMix64 {
    /// Returns a number below `bound`, which is small.
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        usize::try_from(mixed % bound as u64).expect("below a usize")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance;

    #[test]
    fn conforms() {
        let last = RwLock::new(MemoryEngine::new());
        let open = || -> Arc<dyn Engine> {
            *last.write() = MemoryEngine::new();
            Arc::new(last.read().clone())
        };
        let reopen = |engine: Arc<dyn Engine>| -> Arc<dyn Engine> {
            engine.close().expect("memory closes");
            Arc::new(last.read().reopen())
        };
        conformance::run(&open, &reopen);
    }

    fn put(tree: &dyn Tree, keys: std::ops::Range<u8>, value: &'static str) {
        let mut pairs = keys.map(|key| (Bytes::from(vec![key]), Some(Bytes::from(value))));
        tree.write(&mut pairs).expect("memory writes");
    }

    fn content(engine: &MemoryEngine) -> Vec<(Bytes, Bytes)> {
        engine.tree("t").expect("memory opens").scan(&[]).collect::<Result<_, _>>().expect("memory scans")
    }

    #[test]
    fn a_crash_loses_all_or_some_unflushed_writes() {
        let engine = MemoryEngine::new();
        let tree = engine.tree("t").expect("memory opens");
        put(&*tree, 0..4, "old");
        engine.flush();
        let flushed = content(&engine);
        put(&*tree, 0..4, "new");
        assert_eq!(content(&engine.crash()), flushed);
        let mut parts = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let pairs = content(&engine.crash_torn(seed));
            assert_eq!(pairs.len(), 4);
            assert_eq!(content(&engine.crash_torn(seed)), pairs, "seed={seed}");
            parts.insert(pairs.iter().filter(|(_, value)| value == "new").count());
        }
        assert!(parts.len() > 2, "seeds differ: {parts:?}");
    }
}
