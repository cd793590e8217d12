//! Measures the performance-critical functions of the online path in isolation, in the order in which a put and a get
//! use them.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::Arc;

use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use granary_api::grpc::feature_columns;
use granary_online_store::{Settings, ShardStore};
use granary_placement::planner::initial_table;
use granary_placement::slot_of;
use granary_proto::convert::write_to_wire;
use granary_proto::internal::{self, RecordKey, shard_command::Command};
use granary_router::{ColumnBuilder, EntityStatus, FeatureColumns};
use granary_row::RowView;
use granary_store::Engine;
use granary_store::memory::MemoryEngine;
use granary_types::{
    Epoch, EventTime, Feature, FeatureGroup, FeatureGroupId, FeatureGroupStatus, FeatureOrdinal, FeatureType,
    FeatureValue, Record, RecordIdentifier, Schema, SchemaVersion, ShardId, Slot, Targets, Value, Write, WriteId,
    WriteKind,
};
use prost::Message;

/// The number of features in a record: 20 fractional, 20 integral and 10 text.
const FEATURES: u16 = 50;
/// The number of records in the store for the apply and read benchmarks.
const KEYS: u64 = 10_000;
/// The number of records in a batch read.
const BATCH: u64 = 100;

fn record(key: u64) -> Record {
    let value = |ordinal: u16| match ordinal {
        0..20 => Value::Fractional(f64::from(ordinal) * 0.37 + key as f64),
        20..40 => Value::Integral(i64::from(ordinal) + key.cast_signed()),
        _ => Value::String(format!("text-{ordinal}")),
    };
    let values = (0..FEATURES).map(|n| (FeatureOrdinal(n), FeatureValue { value: value(n), original: None })).collect();
    Record {
        identifier: RecordIdentifier::new(format!("entity-{key:08}")).expect("short"),
        event_time: EventTime::from_parts(1_000_000_000, 0).expect("in range"),
        values,
        ttl: None,
    }
}

fn row(key: u64) -> Bytes {
    granary_row::encode(&record(key), SchemaVersion(1))
}

fn rows(criterion: &mut Criterion) {
    let (record, row) = (record(7), row(7));
    let five: Vec<FeatureOrdinal> = [1, 11, 21, 31, 41].map(FeatureOrdinal).to_vec();
    let mut group = criterion.benchmark_group("row of 50 features");
    group.bench_function("encode", |b| b.iter(|| granary_row::encode(black_box(&record), SchemaVersion(1))));
    group.bench_function("decode", |b| b.iter(|| granary_row::decode(black_box(&row))));
    group.bench_function("walk in place", |b| {
        b.iter(|| {
            RowView::open(black_box(&row)).map(|row| row.values().map(|(_, value)| value.counted_len()).sum::<usize>())
        });
    });
    group.bench_function("project 5", |b| b.iter(|| granary_row::project(black_box(&row), &five)));
    group.finish();
}

fn placement(criterion: &mut Criterion) {
    let table = initial_table(&(1..=12).map(ShardId).collect()).expect("12 shards share the slots");
    let identifier = record(7).identifier;
    let mut group = criterion.benchmark_group("placement");
    group.bench_function("identifier to shard", |b| {
        b.iter(|| table.get(slot_of(black_box(identifier.as_bytes()))));
    });
    group.finish();
}

fn batch(first: u64, count: u64) -> Bytes {
    let writes = (first..first + count).map(|key| {
        let record = record(key % KEYS);
        let id = WriteId(u128::from(key) + 1);
        write_to_wire(&Write {
            id,
            idempotency: granary_types::Idempotency::of_unique(id),
            stamped_feature: None,
            named: None,
            slot: Slot(1),
            epoch: Epoch(1),
            group: FeatureGroupId(1),
            row: granary_row::encode(&record, SchemaVersion(1)),
            record: record.identifier,
            event_time: record.event_time,
            kind: WriteKind::Put,
            targets: Targets { online: true, offline: false },
            invoked_at_us: 0,
            principal: None,
        })
    });
    let command = Command::Write(internal::WriteBatch { stamp: first, writes: writes.collect(), change_log_budget: 0 });
    internal::ShardCommand { command: Some(command) }.encode_to_vec().into()
}

/// Creates a store that owns slot 1. It moves rows to the tree only on an explicit checkpoint or when the memtable is
/// full.
fn store(dir: &std::path::Path) -> Arc<ShardStore> {
    let tree = MemoryEngine::new().tree("bench").expect("memory engine");
    let settings = Settings { checkpoint_age_ms: u64::from(u32::MAX), ..Settings::default() };
    let store = ShardStore::open(dir, settings, None).expect("opens");
    store.attach_tree(tree);
    store.wait_until_verified().expect("is empty");
    let stream = internal::StreamId { cluster: vec![1; 16].into(), shard: 1, incarnation: 1 };
    let open = internal::OpenSlots { slots: vec![1], epoch: 1, stream: Some(stream) };
    let open = internal::ShardCommand { command: Some(Command::OpenSlots(open)) };
    store.apply(1, &open.encode_to_vec().into()).expect("applies");
    store
}

fn apply(criterion: &mut Criterion) {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = store(dir.path());
    let (mut index, mut first) = (1, 0);
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(256));
    group.bench_function("batch of 256 puts", |b| {
        b.iter_batched(
            || {
                first += 256;
                index += 1;
                (index, batch(first, 256))
            },
            |(index, command)| store.apply(index, &command),
            BatchSize::SmallInput,
        );
    });
    group.finish();
}

fn reads(criterion: &mut Criterion) {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = store(dir.path());
    store.apply(2, &batch(0, KEYS)).expect("applies");
    let keys: Vec<RecordKey> = (0..KEYS)
        .map(|key| RecordKey {
            slot: 1,
            epoch: 1,
            feature_group: 1,
            record: record(key).identifier.as_bytes().clone(),
            ..RecordKey::default()
        })
        .collect();
    let five: Vec<FeatureOrdinal> = [1, 11, 21, 31, 41].map(FeatureOrdinal).to_vec();
    let mut group = criterion.benchmark_group("read at the shard");
    let mut measure = |name: &str, projection: &[FeatureOrdinal]| {
        let mut next = keys.iter().cycle().step_by(7);
        group.bench_function(name, |b| b.iter(|| store.read(next.next().expect("endless"), projection)));
    };
    measure("memtable, whole row", &[]);
    measure("memtable, 5 features", &five);
    store.checkpoint().expect("moves into the tree");
    measure("tree, whole row", &[]);
    group.finish();
}

fn group_of_50() -> FeatureGroup {
    let feature = |ordinal: u16| {
        let kind = match ordinal {
            0..20 => FeatureType::Fractional,
            20..40 => FeatureType::Integral,
            _ => FeatureType::String,
        };
        Feature::new(FeatureOrdinal(ordinal), format!("f{ordinal}"), kind)
    };
    FeatureGroup {
        id: FeatureGroupId(1),
        name: "bench".to_owned(),
        schema: Schema::new(SchemaVersion(1), (0..FEATURES).map(feature).collect()).expect("a schema"),
        record_identifier: FeatureOrdinal(49),
        key_parts: Vec::new(),
        uses_write_time: false,
        view: None,
        schedule: None,
        view_version: None,
        declared_retention_seconds: None,
        serving_log: None,
        rejected_messages: None,
        event_time: FeatureOrdinal(0),
        online: None,
        offline: None,
        throughput: None,
        role_arn: None,
        expectations: granary_types::Expectations::default(),
        description: None,
        tags: BTreeMap::new(),
        created_at_ms: 0,
        updated_at_ms: 0,
        status: FeatureGroupStatus::Created,
    }
}

fn assembly(criterion: &mut Criterion) {
    let group_of_50 = Arc::new(group_of_50());
    let rows: Vec<Bytes> = (0..BATCH).map(row).collect();
    let ordinals: Vec<FeatureOrdinal> = (0..FEATURES).map(FeatureOrdinal).collect();
    let columns = || {
        let mut columns = ColumnBuilder::new(&group_of_50.schema, &ordinals, rows.len());
        for row in &rows {
            columns.push(&RowView::open(row).expect("whole")).expect("of the schema's types");
            columns.end_entity();
        }
        columns.into_columns()
    };
    let response = |columns| {
        let read = FeatureColumns {
            group: Arc::clone(&group_of_50),
            statuses: vec![EntityStatus::Found; rows.len()],
            event_times: vec![None; rows.len()],
            patched: Vec::new(),
            columns,
            outputs: Arc::default(),
            failures: Vec::new(),
        };
        feature_columns(read).encode_to_vec()
    };
    let mut group = criterion.benchmark_group("100 rows of 50 features");
    group.throughput(Throughput::Elements(BATCH));
    group.bench_function("into columns", |b| b.iter(columns));
    group.bench_function("columns into the response", |b| b.iter_batched(columns, response, BatchSize::SmallInput));
    group.finish();
}

criterion_group!(hot, rows, placement, apply, reads, assembly);
criterion_main!(hot);
