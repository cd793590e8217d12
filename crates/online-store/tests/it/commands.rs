//! Helpers: builds commands, by hand and at random, applies them, and reads the state of a store.
//!
//! Writes have the form of cluster version 12, so the tests also hold old entries to their effect. `patches.rs` has the present form.

use std::collections::HashMap;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use granary_encryption::Cipher;
use granary_online_store::{CheckpointerThread, DedupWindow, Progress, RowCache, Settings, ShardStore};
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{
    EraseRecords, FreeDeletedGroups, OnlineRevert, OpenSlots, RecordKey, RowResult, RowStatus, SealSegment,
    ShardCommand, ShardReply, StreamId, TrimChangeLog, WriteBatchV12 as WriteBatch, WriteKind, WriteOutcome,
    WriteV12 as Write, shard_command::Command,
};
use granary_types::{
    EventTime, FeatureOrdinal, FeatureValue, Record, RecordIdentifier, SchemaVersion, Ttl, TtlUnit, Value,
};
use proptest::prelude::*;
use prost::Message;
use tempfile::TempDir;

use crate::tree::TestTree;

pub(crate) const SLOT: u32 = 3;
pub(crate) const EPOCH: u64 = 7;
pub(crate) const RECORDS: u8 = 5;
/// Enough for about 60 events before writes are refused.
pub(crate) const BUDGET: u64 = 6_000;
pub(crate) const SETTINGS: Settings = Settings {
    memtable_bytes: 1 << 20,
    checkpoint_bytes: 1 << 19,
    // Checkpoints only on request.
    checkpoint_age_ms: 3_600_000,
    checkpoint_step_cells: 4,
    churn_bytes: usize::MAX,
    index_cache_bytes: 1 << 20,
    row_cache_bytes: 64 * 2_000,
    change_log_budget_bytes: BUDGET,
};
/// Small enough that random histories forget ids by count and by age.
const WINDOW: DedupWindow = DedupWindow { count_max: 12, kept_min: 4, age_nanos: 1_000_000 };

pub(crate) fn encode(command: Command) -> Bytes {
    ShardCommand { command: Some(command) }.encode_to_vec().into()
}

pub(crate) fn open_slots() -> Bytes {
    let stream = StreamId { cluster: vec![1; 16].into(), shard: 1, incarnation: 1 };
    encode(Command::OpenSlots(OpenSlots { slots: vec![SLOT, 4000], epoch: EPOCH, stream: Some(stream) }))
}

pub(crate) fn batch(stamp: u64, writes: Vec<Write>) -> Bytes {
    batch_within(BUDGET, stamp, writes)
}

/// A batch with a leader's budget for the change log.
pub(crate) fn batch_within(change_log_budget: u64, stamp: u64, writes: Vec<Write>) -> Bytes {
    encode(Command::WriteV12(WriteBatch { stamp, writes, change_log_budget }))
}

pub(crate) fn seal(stamp: u64) -> Bytes {
    encode(Command::Seal(SealSegment { stamp }))
}

pub(crate) fn erase(stamp: u64, record: &str) -> Bytes {
    encode(Command::Erase(EraseRecords { stamp, keys: vec![key(record)], ..Default::default() }))
}

pub(crate) fn free(stamp: u64, groups: &[u32], work_max: u32) -> Bytes {
    encode(Command::FreeDeletedGroups(FreeDeletedGroups { stamp, feature_groups: groups.to_vec(), work_max }))
}

pub(crate) fn trim(sequence: u64) -> Bytes {
    encode(Command::Trim(TrimChangeLog { sequence, held_groups: Vec::new() }))
}

/// A put to both stores.
pub(crate) fn put(id: u128, record: &str, event_seconds: i64) -> Write {
    Write {
        id: Bytes::copy_from_slice(&id.to_be_bytes()),
        slot: SLOT,
        epoch: EPOCH,
        feature_group: 1,
        record: Bytes::copy_from_slice(record.as_bytes()),
        event_seconds,
        online: true,
        offline: true,
        row: Bytes::from(format!("row of write {id}")),
        ..Write::default()
    }
}

pub(crate) fn values(texts: &[(u16, &str)]) -> Vec<(FeatureOrdinal, FeatureValue)> {
    let value = |text: &str| FeatureValue { value: Value::String(text.to_owned()), original: None };
    texts.iter().map(|(ordinal, text)| (FeatureOrdinal(*ordinal), value(text))).collect()
}

/// A put of the record `r` with a real row.
pub(crate) fn put_row(id: u128, seconds: i64, texts: &[(u16, &str)], ttl: Option<u32>) -> Write {
    let record = Record {
        identifier: RecordIdentifier::new("r").expect("short"),
        event_time: EventTime::MIN,
        values: values(texts),
        ttl: ttl.map(|seconds| Ttl::new(TtlUnit::Seconds, seconds).expect("positive")),
    };
    Write { row: granary_row::encode(&record, SchemaVersion(1)), ..put(id, "r", seconds) }
}

pub(crate) fn delete(id: u128, record: &str, event_seconds: i64, kind: WriteKind) -> Write {
    Write { kind: kind.into(), ..put(id, record, event_seconds) }
}

pub(crate) fn record_name(record: u8) -> String {
    format!("record {record}")
}

/// A write. Some ids collide.
fn any_write() -> impl Strategy<Value = Write> {
    // Updates, expiries and reverts as a leader creates them, based on an old or a recent state of the record.
    let kind = prop_oneof![4 => Just(WriteKind::Put), 1 => Just(WriteKind::SoftDelete), 2 => Just(WriteKind::HardDelete),
        4 => Just(WriteKind::Update), 2 => Just(WriteKind::Expiry)];
    let based_on = prop_oneof![2 => 1_u64..3_000_000, 1 => Just(u64::MAX)];
    let targets = prop_oneof![6 => Just((true, true)), 1 => Just((true, false)), 1 => Just((false, true)),
        1 => Just((false, false))];
    let epoch = prop_oneof![15 => Just(EPOCH), 1 => Just(EPOCH + 1)];
    let revert = (0_u64..100, 0_i64..8, 0_u64..2).prop_map(|(origin, delete_seconds, delete_stamp)| OnlineRevert {
        origin,
        delete_seconds,
        delete_stamp,
        ..OnlineRevert::default()
    });
    let revert = proptest::option::weighted(0.15, revert);
    ((0_u128..120, 0_u64..2), 0..RECORDS, 0_i64..8, kind, targets, epoch, based_on, revert).prop_map(
        |((id, content_hash), record, seconds, kind, targets, epoch, based_on, revert)| {
            let (online, offline) = targets;
            let is_merged = matches!(kind, WriteKind::Update | WriteKind::Expiry);
            let revert = revert.filter(|_| !is_merged);
            let is_conditional = is_merged || revert.is_some();
            let write = delete(id, &record_name(record), seconds, kind);
            let based_on = if is_conditional { based_on } else { 0 };
            Write { epoch, online: online || is_conditional, offline, based_on, content_hash, revert, ..write }
        },
    )
}

fn any_other_group() -> impl Strategy<Value = u32> {
    prop_oneof![Just(0), Just(2)]
}

fn any_command() -> impl Strategy<Value = Bytes> {
    // The leaders' clocks differ, so stamps sometimes go back.
    let stamp = 0_u64..3_000_000;
    // Their settings differ too.
    let budget = prop_oneof![6 => Just(BUDGET), 2 => Just(BUDGET / 3), 1 => Just(0)];
    prop_oneof![
        10 => (budget, stamp.clone(), proptest::collection::vec(any_write(), 1..5))
            .prop_map(|(budget, stamp, writes)| batch_within(budget, stamp, writes)),
        // The groups 0 and 2, whose keys surround those of group 1, are written to and deleted.
        3 => (stamp.clone(), proptest::collection::vec((any_write(), any_other_group(), any::<bool>()), 1..6)).prop_map(|(stamp, writes)| {
            let elsewhere = |(write, feature_group, is_last)| Write { feature_group, slot: if is_last { 4000 } else { SLOT }, ..write };
            batch(stamp, writes.into_iter().map(elsewhere).collect())
        }),
        2 => (stamp.clone(), proptest::collection::vec(any_other_group(), 0..2), 0_u32..5)
            .prop_map(|(stamp, groups, work_max)| free(stamp, &groups, work_max)),
        2 => stamp.clone().prop_map(seal),
        1 => (0_u64..60).prop_map(trim),
        1 => (stamp, 0..RECORDS).prop_map(|(stamp, record)| erase(stamp, &record_name(record))),
    ]
}

/// Entries with increasing but not dense indexes. The first one opens the slots.
pub(crate) fn any_entries() -> impl Strategy<Value = Vec<(u64, Bytes)>> {
    proptest::collection::vec(any_command(), 4..60).prop_map(|commands| {
        let all = std::iter::once(open_slots()).chain(commands);
        (1_u64..).step_by(2).zip(all).collect()
    })
}

/// A store with its temporary directory.
pub(crate) struct TestStore {
    store: Arc<ShardStore>,
    dir: TempDir,
    pub(crate) cipher: Option<Cipher>,
}

impl Deref for TestStore {
    type Target = ShardStore;

    fn deref(&self) -> &ShardStore {
        &self.store
    }
}

impl TestStore {
    /// An empty store without a tree, whose checkpointer the test steps. It remembers as many ids as a real shard.
    pub(crate) fn stepped(settings: Settings) -> Self {
        Self::stepped_with(settings, None)
    }

    pub(crate) fn stepped_with(settings: Settings, cipher: Option<Cipher>) -> Self {
        let dir = temp_dir();
        Self { store: ShardStore::open_stepped(dir.path(), settings, cipher.clone()).expect("opens"), dir, cipher }
    }

    /// Replaces the store by one like [`Self::stepped`] on the same files. The caller restores a snapshot.
    pub(crate) fn restart(&mut self, settings: Settings) {
        self.store.close();
        self.store = ShardStore::open_stepped(self.dir.path(), settings, self.cipher.clone()).expect("opens");
    }

    /// Attaches a tree, and waits until reads use it.
    pub(crate) fn attach(&self, tree: &Arc<TestTree>) {
        self.attach_tree(Arc::clone(tree) as _);
        self.wait_until_verified().expect("is verified");
    }

    /// Steps the checkpointer until it has nothing more to do.
    pub(crate) fn step_until_idle(&self) {
        while self.step(Instant::now()) == Progress::Worked {}
    }

    /// The files in the store's directory, oldest first.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.dir.path()).expect("exists");
        let mut files: Vec<_> = entries.map(|entry| entry.expect("is listed").path()).collect();
        files.sort();
        files
    }

    /// Removes the files that neither the store nor these local snapshots need.
    pub(crate) fn keep_only(&self, bodies: &[&[u8]]) {
        let mut bodies: Vec<_> = bodies.iter().map(|body| Box::new(std::io::Cursor::new(body.to_vec())) as _).collect();
        self.remove_unused_files(&mut bodies).expect("are removed");
    }
}

/// In memory where that is possible, because the tests sync thousands of files.
fn temp_dir() -> TempDir {
    TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).expect("is created")
}

/// An empty store with a checkpointer thread and a verified tree.
pub(crate) fn fresh_as(settings: Settings) -> (Arc<TestTree>, TestStore) {
    let (tree, dir, thread) = (Arc::default(), temp_dir(), CheckpointerThread::start().expect("starts"));
    let cache = RowCache::new(settings.row_cache_bytes, 0);
    let store = ShardStore::open_with_window(dir.path(), settings, Some(&thread), cache, WINDOW, None).expect("opens");
    let store = TestStore { store, dir, cipher: None };
    store.attach(&tree);
    (tree, store)
}

pub(crate) fn fresh() -> (Arc<TestTree>, TestStore) {
    fresh_as(SETTINGS)
}

pub(crate) fn apply(store: &ShardStore, index: u64, command: &Bytes) -> Vec<WriteOutcome> {
    let reply = store.apply(index, command).expect("is applied");
    ShardReply::decode(reply).expect("a reply").outcomes
}

pub(crate) fn statuses(outcomes: &[WriteOutcome]) -> Vec<Status> {
    outcomes.iter().map(WriteOutcome::status).collect()
}

pub(crate) fn key(record: &str) -> RecordKey {
    RecordKey {
        slot: SLOT,
        epoch: EPOCH,
        feature_group: 1,
        record: Bytes::copy_from_slice(record.as_bytes()),
        ..RecordKey::default()
    }
}

pub(crate) fn read(store: &ShardStore, record: &str) -> RowResult {
    store.read(&key(record), &[])
}

/// An exported snapshot: the whole state, byte for byte, which any store can restore.
pub(crate) fn snapshot(store: &ShardStore) -> Vec<u8> {
    export(store, &local_snapshot(store))
}

pub(crate) fn export(store: &ShardStore, mut local: &[u8]) -> Vec<u8> {
    let mut exported = Vec::new();
    store.export_snapshot(&mut local, &mut exported).expect("is exported");
    exported
}

/// A snapshot that refers to the store's files.
pub(crate) fn local_snapshot(store: &ShardStore) -> Vec<u8> {
    let mut body = Vec::new();
    store.pin_snapshot().expect("is pinned").write_to(&mut body).expect("is written");
    body
}

/// A naive model for ON-1: keeps every accepted write, and computes the result of each read from all of them.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    accepted: HashMap<Bytes, Vec<(u64, Write)>>,
}

impl Oracle {
    pub(crate) fn take(&mut self, command: &Bytes, outcomes: &[WriteOutcome]) {
        let batch = match ShardCommand::decode(command.clone()).expect("own bytes").command {
            Some(Command::WriteV12(batch)) => batch,
            Some(Command::Erase(erase)) => {
                return erase.keys.iter().for_each(|key| drop(self.accepted.remove(&key.record)));
            }
            _ => return,
        };
        for (write, outcome) in batch.writes.into_iter().zip(outcomes) {
            let accepted = matches!(outcome.status(), Status::Applied | Status::Superseded);
            if accepted && write.online && write.feature_group == 1 {
                self.accepted.entry(write.record.clone()).or_default().push((outcome.stamp, write));
            }
        }
    }

    /// The row and stamp that a read must return.
    fn expected(&self, record: &[u8]) -> Option<(u64, Write)> {
        let history = self.accepted.get(record)?;
        let is_reset = |write: &Write| write.kind() == WriteKind::HardDelete || write.revert.is_some();
        let reset = history.iter().filter(|(_, write)| is_reset(write)).map(|(stamp, _)| *stamp).max().unwrap_or(0);
        let is_version = |write: &Write| !matches!(write.kind(), WriteKind::HardDelete | WriteKind::Expiry);
        let counts = history.iter().filter(|(stamp, write)| *stamp >= reset && is_version(write));
        let newest = counts.max_by_key(|(stamp, write)| (write.event_seconds, write.event_nanos, *stamp))?;
        let has_expired = history.iter().any(|(stamp, write)| write.kind() == WriteKind::Expiry && *stamp > newest.0);
        (matches!(newest.1.kind(), WriteKind::Put | WriteKind::Update) && !has_expired).then(|| newest.clone())
    }

    pub(crate) fn check(&self, store: &ShardStore) {
        for record in (0..RECORDS).map(record_name) {
            let found = read(store, &record);
            match self.expected(record.as_bytes()) {
                Some((stamp, write)) => {
                    assert_eq!(found.status(), RowStatus::Found, "{record}");
                    assert_eq!((found.stamp, found.event_seconds, found.row), (stamp, write.event_seconds, write.row));
                }
                None => assert_eq!(found.status(), RowStatus::NotFound, "{record}"),
            }
        }
    }
}
