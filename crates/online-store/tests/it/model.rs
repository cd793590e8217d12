//! Entries between single steps of checkpoints, merges and repairs, with snapshots, restarts and wrong trees.
//!
//! After each step, the replica must answer as the naive [`Oracle`] does, and as a replica that never writes a file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use granary_encryption::Cipher;
use granary_online_store::{EngineState, Error, PinnedSnapshot, Progress, Settings, ShardStore};
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::shard_list_response::Result as Listed;
use granary_proto::internal::{
    DeadCell, ForgetDeadCells, LoadPiece, LoadedRow, OwnedSlots, RecordKey, RowResult, ShardListRequest, ShardReply,
    WriteOutcome, WriteV12 as Write,
};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use prost::Message;

use crate::commands::{
    EPOCH, Oracle, RECORDS, SETTINGS, SLOT, TestStore, any_entries, apply, batch, encode, erase, export, key, put,
    read, record_name, snapshot,
};
use crate::tree::TestTree;

/// What happens to the replica after an entry.
#[derive(Debug, Clone)]
enum Action {
    Steps(usize),
    MergeAll,
    Pin,
    /// Writes the pinned snapshot, and removes the files that the two newest snapshots do not need.
    WriteSnapshot,
    /// Starts from one of the snapshots, with the same tree.
    Restart(Index),
    /// Restores the snapshot of a peer that has applied this many more entries.
    Import(usize),
    Detach,
    /// Attaches a mix of two earlier trees. The bits choose the pairs.
    Attach([Index; 2], u64),
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
    50 => (1_usize..12).prop_map(Action::Steps),
    1 => Just(Action::MergeAll),
    6 => Just(Action::Pin),
    6 => Just(Action::WriteSnapshot),
    2 => any::<Index>().prop_map(Action::Restart),
    1 => (0_usize..4).prop_map(Action::Import),
    1 => Just(Action::Detach),
    4 => any::<([Index; 2], u64)>().prop_map(|(trees, bits)| Action::Attach(trees, bits)),
    ]
}

/// The state hash, and each record and listing of the feature groups that random entries write to.
type Reads = (u128, Vec<RowResult>, [Listed; 3]);

fn reads(store: &ShardStore) -> Reads {
    let (groups, mut keys, mut rows) = ([0, 1, 2], Vec::new(), Vec::new());
    for (feature_group, slot) in groups.into_iter().flat_map(|group| [(group, SLOT), (group, 4000)]) {
        keys.extend((0..RECORDS).map(|record| RecordKey { feature_group, slot, ..key(&record_name(record)) }));
    }
    store.read_all(&keys.iter().map(|key| (key, &[][..])).collect::<Vec<_>>(), usize::MAX, &mut rows);
    let list = |feature_group| {
        let slots = vec![OwnedSlots { epoch: EPOCH, slots: vec![SLOT, 4000] }];
        store
            .list(&ShardListRequest { slots, feature_group, records_max: 100, ..Default::default() })
            .expect("is listed")
    };
    (store.status().state_hash, rows, groups.map(list))
}

/// A replica that has the rows of these entries in its memtable.
fn in_memory(entries: &[(u64, Bytes)]) -> TestStore {
    let store = TestStore::stepped(SETTINGS);
    entries.iter().for_each(|(index, command)| drop(apply(&store, *index, command)));
    store
}

/// An entry that a leader derives from its state.
#[derive(Debug, Clone, Copy)]
enum Derived {
    Load { event_seconds: i64, stamp: u64 },
    Forget,
}

/// The entries of [`any_entries`], some of them followed by a derived entry for a record.
type History = Vec<((u64, Bytes), Option<(Derived, u8)>)>;

fn any_history() -> impl Strategy<Value = History> {
    let load = (0_i64..9, 0_u64..4_000_000).prop_map(|(event_seconds, stamp)| Derived::Load { event_seconds, stamp });
    let derived = prop::option::of((prop_oneof![load, Just(Derived::Forget)], 0..RECORDS));
    (any_entries(), prop::collection::vec(derived, 60), any::<Index>()).prop_map(|(mut entries, derived, large_at)| {
        // The SSTable with this row is in a higher tier, so that later merges are partial.
        let large = Write { feature_group: 9, offline: false, row: vec![0; 140_000].into(), ..put(1_000, "large", 1) };
        large_at.get_mut(&mut entries[1..]).1 = batch(0, vec![large]);
        entries.into_iter().zip(derived).collect()
    })
}

/// A replica that has all rows in its memtable, and is checked against the oracle.
struct Reference {
    store: TestStore,
    oracle: Oracle,
    last_erasure: u64,
    entries: Vec<(u64, Bytes)>,
    /// The reply to the last entry and the reads, by the number of applied entries.
    answers: Vec<(Bytes, Reads)>,
}

impl Reference {
    fn of(history: History) -> Self {
        let store = in_memory(&[]);
        let answers = vec![(Bytes::new(), reads(&store))];
        let mut reference = Self { store, oracle: Oracle::default(), last_erasure: 0, entries: Vec::new(), answers };
        for ((index, command), derived) in history {
            let reply = reference.apply(index, command.clone());
            reference.oracle.take(&command, &reply.outcomes);
            match derived.map(|(derived, record)| (derived, record_name(record))) {
                Some((Derived::Load { event_seconds, stamp }, record)) => {
                    reference.load(index + 1, put(1_000 + u128::from(index), &record, event_seconds), stamp);
                }
                Some((Derived::Forget, record)) => reference.forget(index + 1, &record),
                None => {}
            }
            reference.oracle.check(&reference.store);
        }
        reference
    }

    fn apply(&mut self, index: u64, command: Bytes) -> ShardReply {
        let reply = self.store.apply(index, &command).expect("is applied");
        self.entries.push((index, command));
        self.answers.push((reply.clone(), reads(&self.store)));
        ShardReply::decode(reply).expect("a reply")
    }

    /// For the oracle, a loaded row that is stored is a put.
    fn load(&mut self, index: u64, write: Write, stamp: u64) {
        let Write { slot, epoch, record, event_seconds, event_nanos, row, .. } = write.clone();
        let rows = vec![LoadedRow { slot, epoch, record, event_seconds, event_nanos, stamp, row }];
        let piece = LoadPiece { feature_group: 1, rows, last_erasure: self.last_erasure, ..LoadPiece::default() };
        let reply = self.apply(index, encode(Command::Load(piece))).load.expect("of a load");
        self.last_erasure = reply.last_erasure;
        if reply.stored_rows == 1 {
            let outcome = WriteOutcome { status: reply.status, stamp: reply.stamp, ..WriteOutcome::default() };
            self.oracle.take(&batch(0, vec![write]), &[outcome]);
        }
    }

    /// For the oracle, a dead cell that is forgotten is erased.
    fn forget(&mut self, index: u64, record: &str) {
        let (found, key) = (read(&self.store, record), [&[0, SLOT as u8, 0, 0, 0, 1], record.as_bytes()].concat());
        let cells = vec![DeadCell { key: key.into(), changed_at: found.stamp.max(found.details().reset) }];
        self.apply(index, encode(Command::ForgetDeadCells(ForgetDeadCells { stamp: 0, cells })));
        if found.row.is_empty() {
            assert_eq!(read(&self.store, record).stamp, 0);
            self.oracle.take(&erase(0, record), &[]);
        }
    }
}

struct Replica {
    entries: Vec<(u64, Bytes)>,
    expected: Vec<(Bytes, Reads)>,
    applied: usize,
    settings: Settings,
    store: TestStore,
    tree: Arc<TestTree>,
    earlier_trees: Vec<BTreeMap<Bytes, Bytes>>,
    /// Snapshots, each with the number of its entries. The newest is first.
    pinned: Option<(usize, PinnedSnapshot)>,
    snapshots: Vec<(usize, Vec<u8>)>,
}

impl Replica {
    fn new(history: History, settings: Settings, cipher: Option<Cipher>) -> Self {
        let Reference { store: reference, entries, answers: expected, .. } = Reference::of(history);
        // The first of the earlier trees is that of the last entry, and so too new.
        let (store, tree) = (TestStore::stepped_with(settings, cipher), Arc::default());
        reference.checkpoint().expect("is written");
        reference.attach(&tree);
        store.attach_tree(Arc::clone(&tree) as _);
        let earlier_trees = vec![tree.pairs()];
        Self {
            entries,
            expected,
            applied: 0,
            settings,
            store,
            tree,
            earlier_trees,
            pinned: None,
            snapshots: Vec::new(),
        }
    }

    fn check(&self) {
        assert_eq!(reads(&self.store), self.expected[self.applied].1, "after {} entries", self.applied);
    }

    /// Returns false after the last entry.
    fn apply_next(&mut self) -> bool {
        let Some((index, command)) = self.entries.get(self.applied) else { return false };
        self.applied += 1;
        assert_eq!(
            self.store.apply(*index, command).expect("is applied"),
            self.expected[self.applied].0,
            "entry {index}"
        );
        self.earlier_trees.push(self.tree.pairs());
        true
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Steps(steps) => {
                (0..steps)
                    .take_while(|_| self.store.step(Instant::now()) == Progress::Worked)
                    .for_each(|_| self.check());
            }
            Action::MergeAll => _ = self.store.merge_all().expect("are merged"),
            Action::Pin => self.pinned = Some((self.applied, self.store.pin_snapshot().expect("is pinned"))),
            Action::WriteSnapshot => self.write_snapshot(),
            Action::Restart(from) => self.restart(from),
            Action::Import(more) => self.import(self.entries.len().min(self.applied + more)),
            Action::Detach => self.store.detach_tree(),
            Action::Attach(trees, bits) => {
                let pairs = trees.iter().flat_map(|tree| tree.get(&self.earlier_trees).clone()).zip(0..);
                let chosen = pairs.filter(|(_, bit)| bits.rotate_right(*bit) & 3 != 0);
                self.tree = TestTree::with_pairs(chosen.map(|(pair, _)| pair).collect());
                self.store.attach_tree(Arc::clone(&self.tree) as _);
            }
        }
        self.check();
    }

    fn write_snapshot(&mut self) {
        let (Some((applied, pinned)), mut body) = (self.pinned.take(), Vec::new()) else { return };
        pinned.write_to(&mut body).expect("is written");
        // The new snapshot need not be on disk yet.
        self.snapshots.truncate(1);
        self.store.keep_only(&self.snapshots.iter().map(|(_, body)| &body[..]).collect::<Vec<_>>());
        assert!(export(&self.store, &body) == snapshot(&in_memory(&self.entries[..applied])));
        self.snapshots.insert(0, (applied, body));
    }

    fn restart(&mut self, from: Index) {
        (self.pinned, self.applied) = (None, 0);
        self.store.restart(self.settings);
        self.snapshots.drain(..from.index(self.snapshots.len().max(1)));
        self.restore_newest();
        self.store.attach_tree(Arc::clone(&self.tree) as _);
    }

    fn import(&mut self, applied: usize) {
        self.snapshots.insert(0, (applied, snapshot(&in_memory(&self.entries[..applied]))));
        self.restore_newest();
        assert!(self.store.wants_snapshot());
        if let Some((_, pinned)) = self.pinned.take() {
            assert!(matches!(pinned.write_to(&mut Vec::new()), Err(Error::SnapshotReplaced)));
        }
    }

    fn restore_newest(&mut self) {
        let Some((applied, body)) = self.snapshots.first() else { return };
        self.store.restore(self.entries[applied - 1].0, &mut &body[..]).expect("is restored");
        self.applied = *applied;
    }

    fn finish(mut self) {
        while self.apply_next() {}
        if self.store.engine_state() == EngineState::Detached {
            self.store.attach(&self.tree);
        }
        assert!(snapshot(&self.store) == snapshot(&in_memory(&self.entries)));
        self.store.step_until_idle();
        self.check();
        assert_eq!(self.tree.pairs().len(), self.earlier_trees[0].len());
        assert!(self.store.cipher.is_some() || self.tree.pairs() == self.earlier_trees[0]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    #[test]
    fn replica_answers_the_same_wherever_its_rows_are(
        history in any_history(), actions in prop::collection::vec(any_action(), 120),
        checkpoint_bytes in select(&[1, 1, 1_000][..]), checkpoint_step_cells in 1_usize..5,
        cache_bytes in select(&[0, 0, 20_000][..]), is_encrypted in select(&[false, false, true][..]),
    ) {
        let cached = Settings { row_cache_bytes: cache_bytes, index_cache_bytes: cache_bytes, ..SETTINGS };
        let settings = Settings { checkpoint_bytes, checkpoint_step_cells, ..cached };
        let mut replica = Replica::new(history, settings, is_encrypted.then(Cipher::random));
        for action in actions {
            if replica.apply_next() {
                replica.act(action);
            }
        }
        replica.finish();
    }
}
