//! Iceberg metadata always shows a version of the Delta log, whichever process publishes it, and whenever it dies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use apache_avro::Reader;
use apache_avro::types::Value as Avro;
use arrow::datatypes::DataType;
use deltalake_core::kernel::{Action, Add};
use futures::TryStreamExt;
use granary_offline_store::{Error, OfflineTable, Options, Settings, Warehouse, is_proposed_metadata};
use granary_test_object_store::{Fault, FaultyStore, is_iceberg_put};
use granary_types::{FeatureGroup, FeatureType};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;
use url::Url;

use crate::support::{append, commit, group, group_of, put, simple, stream, warehouse};

const ABOVE: &str = "warehouse/lake/features/123/sagemaker/eu/offline-store/customers-1";

fn iceberg(mut group: FeatureGroup) -> FeatureGroup {
    group.offline.as_mut().expect("offline").table_format = Some("Iceberg".into());
    group
}

/// Reads the metadata from its bytes alone.
struct MetadataReader(Arc<dyn ObjectStore>);

impl MetadataReader {
    async fn names(&self, below: &str) -> BTreeSet<String> {
        let prefix = Path::from(format!("{ABOVE}/{below}"));
        let objects: Vec<_> = self.0.list(Some(&prefix)).try_collect().await.expect("a listing");
        objects.iter().filter_map(|object| object.location.filename().map(str::to_owned)).collect()
    }

    async fn numbers(&self) -> BTreeSet<u64> {
        let names = self.names("metadata").await;
        let number = |name: &String| name.strip_prefix('v')?.strip_suffix(".metadata.json")?.parse().ok();
        names.iter().filter_map(number).collect()
    }

    async fn bytes(&self, path: &str) -> Vec<u8> {
        let found = self.0.get(&Path::from(path)).await.expect(path);
        found.bytes().await.expect("readable").to_vec()
    }

    async fn document(&self, number: u64) -> Value {
        let bytes = self.bytes(&format!("{ABOVE}/metadata/v{number}.metadata.json")).await;
        serde_json::from_slice(&bytes).expect("json")
    }

    async fn newest(&self) -> Value {
        let newest = *self.numbers().await.last().expect("a document");
        let hint = self.bytes(&format!("{ABOVE}/metadata/version-hint.text")).await;
        assert_eq!(hint, newest.to_string().into_bytes(), "the hint names the newest");
        self.document(newest).await
    }

    async fn avro(&self, uri: &str) -> Vec<BTreeMap<String, Avro>> {
        let path = uri.strip_prefix("memory:///").unwrap_or_else(|| panic!("{uri} is in the store"));
        let bytes = self.bytes(path).await;
        let records = Reader::new(bytes.as_slice()).expect("avro").map(|record| members(record.expect("a record")));
        records.collect()
    }

    /// Paths and rows of the files of a snapshot.
    async fn files(&self, snapshot: &Value) -> BTreeMap<String, i64> {
        let mut files = BTreeMap::new();
        for manifest in self.avro(snapshot["manifest-list"].as_str().expect("a list")).await {
            let entries = self.avro(text(&manifest["manifest_path"])).await;
            let (added, existing) = (number(&manifest["added_files_count"]), number(&manifest["existing_files_count"]));
            assert_eq!(added + existing, i64::try_from(entries.len()).expect("few"));
            for entry in entries {
                let (status, added_by) = (number(&entry["status"]), number(&entry["snapshot_id"]));
                let written_for = number(&manifest["added_snapshot_id"]);
                assert_eq!(status == 1, added_by == written_for, "added by the snapshot it was written for");
                assert!(added_by >= number(&manifest["min_sequence_number"]));
                let file = members(entry["data_file"].clone());
                let rows = number(&file["record_count"]);
                let twice = files.insert(text(&file["file_path"]).to_owned(), rows);
                assert_eq!(twice, None, "a file is named once");
            }
        }
        let summary = |key: &str| snapshot["summary"][key].as_str().and_then(|sum| sum.parse::<i64>().ok());
        assert_eq!(summary("total-records"), Some(files.values().sum()));
        assert_eq!(summary("total-data-files"), i64::try_from(files.len()).ok());
        files
    }

    async fn current(&self, document: &Value) -> BTreeMap<String, i64> {
        let snapshots = document["snapshots"].as_array().expect("snapshots");
        let current = snapshots.iter().find(|one| one["snapshot-id"] == document["current-snapshot-id"]);
        match current {
            Some(current) => self.files(current).await,
            None => BTreeMap::new(),
        }
    }
}

fn members(value: Avro) -> BTreeMap<String, Avro> {
    match value {
        Avro::Record(members) => members.into_iter().collect(),
        other => panic!("{other:?} is no record"),
    }
}

fn number(value: &Avro) -> i64 {
    match value {
        Avro::Int(number) => i64::from(*number),
        Avro::Long(number) => *number,
        Avro::Union(_, inner) => number(inner),
        other => panic!("{other:?} is no number"),
    }
}

fn text(value: &Avro) -> &str {
    match value {
        Avro::String(text) => text,
        other => panic!("{other:?} is no text"),
    }
}

/// Paths and rows of the files in the Delta log.
fn files_in_log(table: &OfflineTable) -> BTreeMap<String, i64> {
    let views = table.delta().snapshot().expect("loaded").log_data();
    let files = views.iter().map(|view| {
        let rows = i64::try_from(view.num_records().expect("counted")).expect("few");
        (format!("memory:///{ABOVE}/data/{}", view.path()), rows)
    });
    files.collect()
}

async fn append_one(table: &mut OfflineTable, group: &FeatureGroup, sequence: u64) {
    let hour = u32::try_from(sequence % 24).expect("small");
    append(table, sequence - 1, vec![simple(group, stream(1), sequence, "a", hour)]).await.expect("a commit");
}

async fn assert_published(reader: &MetadataReader, table: &mut OfflineTable) -> Value {
    table.refresh().await.expect("newest");
    let document = reader.newest().await;
    assert_eq!(document["properties"]["granary.delta-version"], table.version().to_string());
    assert_eq!(reader.current(&document).await, files_in_log(table));
    document
}

#[tokio::test]
async fn files_have_icebergs_directories_and_field_ids() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let group = iceberg(group());
    assert_eq!(warehouse.iceberg_metadata_location(&group).await.expect("listed"), None);
    let mut table = warehouse.table(&group).await.expect("a table");
    assert_eq!(table.publish_iceberg().await.expect("published"), Some(0), "an empty table can be read too");
    assert_eq!(reader.newest().await["snapshots"], Value::Array(Vec::new()));

    let texts = [("id", "a"), ("at", "2024-01-31T08:30:00.5Z"), ("tags", "x|y")];
    let rows = vec![put(&group, stream(1), 1, &texts), simple(&group, stream(1), 2, "b", 9)];
    append(&mut table, 0, rows).await.expect("a commit");
    assert_eq!(table.publish_iceberg().await.expect("published"), Some(1));
    let document = assert_published(&reader, &mut table).await;
    let files: Vec<String> = files_in_log(&table).into_keys().collect();
    assert_eq!(files.len(), 1, "a day's rows share a file");
    let path = files[0].strip_prefix(&format!("memory:///{ABOVE}/data/")).expect("below data");
    let parts: Vec<&str> = path.split('/').collect();
    assert_eq!(parts.len(), 3);
    assert!(parts[0].len() == 8 && parts[0].bytes().all(|byte| byte.is_ascii_alphanumeric()), "{path}");
    assert_eq!(parts[1], "at_trunc=2024-01-31");

    assert_eq!(document["location"], "s3://lake/features/123/sagemaker/eu/offline-store/customers-1");
    assert_eq!(document["partition-specs"][0]["fields"][0]["transform"], "truncate[10]");
    assert_eq!(
        warehouse.iceberg_metadata_location(&group).await.expect("listed").as_deref(),
        Some("s3://lake/features/123/sagemaker/eu/offline-store/customers-1/metadata/v1.metadata.json")
    );
    let bytes = bytes::Bytes::from(reader.bytes(files[0].strip_prefix("memory:///").expect("in the store")).await);
    let parquet = ParquetRecordBatchReaderBuilder::try_new(bytes).expect("parquet");
    for field in document["schemas"][0]["fields"].as_array().expect("fields") {
        let column = parquet.schema().field_with_name(field["name"].as_str().expect("a name")).expect("in the file");
        assert_eq!(column.metadata()[PARQUET_FIELD_ID_META_KEY], field["id"].to_string());
        if let DataType::List(element) = column.data_type() {
            assert_eq!(element.metadata()[PARQUET_FIELD_ID_META_KEY], field["type"]["element-id"].to_string());
        }
    }
    let one = &reader.avro(document["snapshots"][0]["manifest-list"].as_str().expect("a list")).await[0];
    let entry = &reader.avro(text(&one["manifest_path"])).await[0];
    let file = members(entry["data_file"].clone());
    let Avro::Union(1, lower) = &file["lower_bounds"] else { panic!("the event time has a bound") };
    let micros = 1_706_689_800_500_000_i64.to_le_bytes().to_vec();
    assert!(format!("{lower:?}").contains(&format!("{:?}", Avro::Bytes(micros))), "{lower:?}");
}

#[tokio::test]
async fn other_tables_have_neither_metadata_nor_field_ids() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    append_one(&mut table, &group, 1).await;
    table.refresh().await.expect("newest");
    assert_eq!(table.publish_iceberg().await.expect("nothing to do"), None);
    assert_eq!(reader.names("metadata").await.len(), 0);
    assert_eq!(warehouse.iceberg_metadata_location(&group).await.expect("listed"), None);
    let uri = files_in_log(&table).into_keys().next().expect("a file");
    assert!(uri.contains("/data/year=2024/month=01/day=31/hour=01/"), "{uri}");
    let bytes = bytes::Bytes::from(reader.bytes(uri.strip_prefix("memory:///").expect("in the store")).await);
    let parquet = ParquetRecordBatchReaderBuilder::try_new(bytes).expect("parquet");
    assert!(parquet.schema().fields().iter().all(|field| field.metadata().is_empty()));
}

#[tokio::test]
async fn every_snapshot_shows_the_log_of_its_time() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    let mut files_by_version = BTreeMap::new();
    // Every third commit is not published on its own. There are enough commits for manifests to be merged twice.
    for sequence in 1..=50 {
        append_one(&mut table, &group, sequence).await;
        if sequence % 3 > 0 {
            assert_eq!(table.publish_iceberg().await.expect("published"), Some(sequence));
            files_by_version.insert(sequence, files_in_log(&table));
        }
    }
    let document = assert_published(&reader, &mut table).await;
    let snapshots = document["snapshots"].as_array().expect("snapshots");
    assert_eq!(snapshots.len(), files_by_version.len());
    for snapshot in snapshots.iter().rev().step_by(5) {
        let id = snapshot["snapshot-id"].as_u64().expect("a number");
        assert_eq!(reader.files(snapshot).await, files_by_version[&id], "snapshot {id}");
    }
    let list = snapshots.last().expect("one")["manifest-list"].as_str().expect("a list");
    let manifests = reader.avro(list).await.len();
    assert!(manifests < 2 + 16, "{manifests} manifests for 34 snapshots");
    assert_eq!(table.publish_iceberg().await.expect("listed"), None);
}

#[tokio::test]
async fn metadata_is_correct_whichever_put_fails_or_loses_its_response() {
    let group = iceberg(group());
    for kind in [Fault::LoseRequest, Fault::LoseResponse] {
        for fault in 0_usize.. {
            let store = Arc::new(FaultyStore::default());
            let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store.clone()));
            let mut table = warehouse.table(&group).await.expect("a table");
            append_one(&mut table, &group, 1).await;
            table.publish_iceberg().await.expect("published");
            append_one(&mut table, &group, 2).await;
            store.inject(kind, is_iceberg_put, fault..fault + 1);
            let failed = table.publish_iceberg().await.is_err();
            assert_eq!(failed, *store.faults.borrow() == 1, "a failure is returned");
            store.heal();
            // Another process publishes the metadata, with one more commit or without.
            let mut other = warehouse.table(&group).await.expect("the table");
            if fault % 2 == 0 {
                append_one(&mut other, &group, 3).await;
            }
            other.publish_iceberg().await.expect("published");
            assert_published(&reader, &mut other).await;
            if !failed {
                assert!(fault >= 4, "manifest, list, document and hint were put: {fault}");
                break;
            }
        }
    }
}

#[tokio::test]
async fn concurrent_publishers_show_only_versions_of_the_log() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let group = iceberg(group());
    let mut writer = warehouse.table(&group).await.expect("a table");
    let mut publishers = Vec::new();
    for _ in 0..4 {
        publishers.push(warehouse.table(&group).await.expect("a table"));
    }
    let mut files_by_version = BTreeMap::from([(0, files_in_log(&writer))]);
    for sequence in 1..=30_u64 {
        let commit = async {
            append_one(&mut writer, &group, sequence).await;
            writer.refresh().await.expect("newest");
            files_in_log(&writer)
        };
        let publish = futures::future::join_all(publishers.iter_mut().map(OfflineTable::publish_iceberg));
        let (files, published) = futures::join!(commit, publish);
        files_by_version.insert(sequence, files);
        assert!(published.iter().all(Result::is_ok), "{published:?}");
    }
    publishers[0].publish_iceberg().await.expect("published");
    assert_published(&reader, &mut writer).await;
    for number in reader.numbers().await {
        let document = reader.document(number).await;
        let version = document["properties"]["granary.delta-version"].as_str().and_then(|text| text.parse().ok());
        assert_eq!(version, Some(number));
        assert_eq!(reader.current(&document).await, files_by_version[&number], "document {number}");
    }
}

#[tokio::test]
async fn a_new_feature_gets_a_new_field_id_and_schema() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let before = [("id", FeatureType::String, false), ("at", FeatureType::String, false)];
    let after = [before[0], before[1], ("age", FeatureType::Integral, false)];
    let (before, after) = (iceberg(group_of(1, &before)), Arc::new(iceberg(group_of(2, &after))));
    let mut old = warehouse.table(&before).await.expect("a table");
    append_one(&mut old, &before, 1).await;
    old.publish_iceberg().await.expect("published");

    let mut new = warehouse.table(&before).await.expect("the table");
    new.evolve_schema(&after).await.expect("a column more");
    assert_eq!(new.publish_iceberg().await.expect("published"), Some(2));
    let document = assert_published(&reader, &mut new).await;
    assert_eq!(document["current-schema-id"], 3);
    assert_eq!(document["snapshots"].as_array().map(Vec::len), Some(1), "no file came");

    // A writer that does not know the feature yet still works, and does not remove it.
    append_one(&mut old, &before, 2).await;
    assert_eq!(old.publish_iceberg().await.expect("published"), Some(3));
    let document = assert_published(&reader, &mut new).await;
    assert_eq!(document["current-schema-id"], 3);
    let ids = |schema: usize| {
        let fields = document["schemas"][schema]["fields"].as_array().expect("fields").clone();
        let pairs = fields.into_iter().map(|field| (field["name"].to_string(), field["id"].as_i64()));
        pairs.collect::<BTreeMap<_, _>>()
    };
    let (first, second) = (ids(0), ids(1));
    assert!(first.iter().all(|(name, id)| second[name] == *id));
    assert_eq!(second.len(), first.len() + 1);
    assert_eq!((second["\"age\""], second["\"granary_principal\""]), (Some(15), Some(200_000)));
    assert!(document["properties"]["schema.name-mapping.default"].as_str().expect("a mapping").contains("\"age\""));
}

#[tokio::test]
async fn files_without_a_day_are_published_and_files_without_a_row_count_are_refused() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    append_one(&mut table, &group, 1).await;
    table.publish_iceberg().await.expect("published");
    let stats = r#"{"numRecords": 7, "minValues": {"granary_event_time": "2024-01-01T00:00:00Z"}}"#;
    let theirs = Add { path: "part-0.parquet".into(), size: 9, data_change: true, ..Add::default() };
    commit(&mut table, vec![Action::Add(Add { stats: Some(stats.into()), ..theirs.clone() })]).await;
    assert_eq!(table.publish_iceberg().await.expect("published"), Some(2));
    let document = assert_published(&reader, &mut table).await;
    assert_eq!(document["partition-specs"][1], serde_json::json!({ "spec-id": 1, "fields": [] }));
    let list = document["snapshots"][1]["manifest-list"].as_str().expect("a list");
    let specs: Vec<i64> = reader.avro(list).await.iter().map(|one| number(&one["partition_spec_id"])).collect();
    assert_eq!(specs, [0, 1]);

    commit(&mut table, vec![Action::Add(Add { path: "part-1.parquet".into(), ..theirs })]).await;
    let refused = table.publish_iceberg().await.expect_err("the log has no row count");
    assert!(matches!(&refused, Error::Iceberg { reason } if reason.contains("part-1.parquet")), "{refused}");
    assert_eq!(reader.newest().await, document, "what was shown stays");
}

#[tokio::test]
async fn removed_files_are_not_published() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    for sequence in 1..=3 {
        append_one(&mut table, &group, sequence).await;
        table.publish_iceberg().await.expect("published");
    }
    let views = table.delta().snapshot().expect("loaded").log_data();
    let gone = views.iter().next().expect("a file").remove_action(true);
    commit(&mut table, vec![Action::Remove(gone)]).await;
    assert_eq!(table.publish_iceberg().await.expect("published"), Some(4));
    let document = assert_published(&reader, &mut table).await;
    assert_eq!(files_in_log(&table).len(), 2);
    assert_eq!(document["snapshots"][3]["summary"]["operation"], "overwrite");
    assert_eq!(reader.files(&document["snapshots"][2]).await.len(), 3, "what was there can still be read");
}

#[tokio::test]
async fn a_replaced_log_is_published_under_a_higher_number() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store.clone()));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    for sequence in 1..=3 {
        append_one(&mut table, &group, sequence).await;
    }
    table.publish_iceberg().await.expect("published");
    let log = Path::from(format!("{ABOVE}/data/_delta_log"));
    let commits: Vec<_> = store.list(Some(&log)).try_collect().await.expect("a listing");
    for commit in commits {
        store.delete(&commit.location).await.expect("deleted");
    }
    let refused = table.publish_iceberg().await.expect_err("its log is gone");
    assert!(matches!(refused, Error::LogReplaced { .. }), "{refused}");

    let mut table = warehouse.table(&group).await.expect("another table");
    // First as many commits as the old log had, then more.
    for sequence in 1..=5 {
        append_one(&mut table, &group, sequence).await;
        let number = table.publish_iceberg().await.expect("published").expect("a document");
        assert!(number > 3 && number > sequence, "{number}");
        let document = assert_published(&reader, &mut table).await;
        assert_eq!(document["last-sequence-number"], number);
    }
}

#[tokio::test]
async fn columns_and_partition_fields_have_unique_names_and_ids() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    // Names that Avro does not allow, and the usual name of the partition field.
    let features = [("1-id", "a"), ("at-1", "2024-01-31T08:30:00Z"), ("at-1_TRUNC", "x"), ("tags", "x|y")];
    let kinds = features.map(|(name, _)| (name, FeatureType::String, name == "tags"));
    let group = iceberg(group_of(1, &kinds));
    let mut table = warehouse.table(&group).await.expect("a table");
    append(&mut table, 0, vec![put(&group, stream(1), 1, &features)]).await.expect("a commit");
    table.publish_iceberg().await.expect("published");
    let document = assert_published(&reader, &mut table).await;
    assert_eq!(document["partition-specs"][0]["fields"][0]["name"], "at-1_trunc_");
    let fields = document["schemas"][0]["fields"].as_array().expect("fields");
    let ids = fields.iter().flat_map(|field| [&field["id"], &field["type"]["element-id"]]).filter_map(Value::as_i64);
    let ids: Vec<i64> = ids.collect();
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), 17 + 4 + 1);
    assert!(document["last-column-id"].as_i64() >= ids.into_iter().max());
    let one = &reader.avro(document["snapshots"][0]["manifest-list"].as_str().expect("a list")).await[0];
    let entry = &reader.avro(text(&one["manifest_path"])).await[0];
    let partition = members(members(entry["data_file"].clone())["partition"].clone());
    assert_eq!(partition.keys().collect::<Vec<_>>(), ["at_x2D1_trunc_"]);
}

#[tokio::test]
async fn old_documents_and_files_that_only_they_name_are_deleted() {
    let store = Arc::new(InMemory::new());
    let settings = Settings { iceberg_snapshots_max: 5, ..Settings::default() };
    let options = Options { settings, ..Options::default() };
    let root = Url::parse("memory:///warehouse").expect("a URL");
    let warehouse = Warehouse::with_store(store.clone(), root, options).await.expect("a warehouse");
    let reader = MetadataReader(store);
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    for sequence in 1..=40 {
        append_one(&mut table, &group, sequence).await;
        table.publish_iceberg().await.expect("published");
        let document = assert_published(&reader, &mut table).await;
        assert!(reader.numbers().await.len() <= 5);
        for snapshot in document["snapshots"].as_array().expect("snapshots") {
            let id = snapshot["snapshot-id"].as_i64().expect("a number");
            assert_eq!(i64::try_from(reader.files(snapshot).await.len()).ok(), Some(id));
        }
        // 5 lists, and the manifests of up to 5 snapshots. A merge removes at most 16 at a time.
        let avro = reader.names("metadata").await.iter().filter(|name| name.ends_with(".avro")).count();
        assert!(avro <= 5 + 5 + 3 * 16, "{avro}");
    }
    assert_eq!(reader.newest().await["metadata-log"].as_array().map(Vec::len), Some(4));
}

#[tokio::test]
async fn a_document_of_another_writer_is_replaced_from_the_log() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store.clone()));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    append_one(&mut table, &group, 1).await;
    table.publish_iceberg().await.expect("published");
    let foreign = Path::from(format!("{ABOVE}/metadata/v7.metadata.json"));
    store.put(&foreign, r#"{"format-version": 3}"#.into()).await.expect("put");
    assert_eq!(table.publish_iceberg().await.expect("published"), Some(8));
    assert_published(&reader, &mut table).await;
}

#[tokio::test]
async fn a_file_that_the_log_names_twice_is_published_once() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    append_one(&mut table, &group, 1).await;
    let stats = Some(r#"{"numRecords": 7}"#.to_owned());
    let theirs = Add { path: "part-0.parquet".into(), size: 9, data_change: true, stats, ..Add::default() };
    for _ in 0..2 {
        commit(&mut table, vec![Action::Add(theirs.clone())]).await;
        table.publish_iceberg().await.expect("published");
        assert_published(&reader, &mut table).await;
    }
    assert_eq!(files_in_log(&table).len(), 2);
}

#[tokio::test]
async fn the_day_in_a_path_of_another_program_is_not_trusted() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    let stats = Some(r#"{"numRecords": 7}"#.to_owned());
    let path = "x7Kq0b2Z/at_trunc=2024-01-31/part-0.parquet".to_owned();
    let theirs = Add { path, size: 9, data_change: true, stats, ..Add::default() };
    commit(&mut table, vec![Action::Add(theirs)]).await;
    append_one(&mut table, &group, 1).await;
    table.publish_iceberg().await.expect("published");
    let document = assert_published(&reader, &mut table).await;
    let list = document["snapshots"][0]["manifest-list"].as_str().expect("a list");
    let specs: BTreeSet<i64> = reader.avro(list).await.iter().map(|one| number(&one["partition_spec_id"])).collect();
    assert_eq!(specs, BTreeSet::from([0, 1]), "ours is of its day, theirs of none");
}

#[tokio::test]
async fn metadata_with_missing_manifests_is_written_again() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store.clone()));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    for (kind, sequences) in [("snap-", 1..=3_u64), ("manifest-", 4..=40)] {
        for sequence in sequences {
            append_one(&mut table, &group, sequence).await;
            table.publish_iceberg().await.expect("published");
            if sequence < 5 {
                for name in reader.names("metadata").await.into_iter().filter(|name| name.starts_with(kind)) {
                    store.delete(&Path::from(format!("{ABOVE}/metadata/{name}"))).await.expect("deleted");
                }
            }
        }
    }
    assert_published(&reader, &mut table).await;
}

#[tokio::test]
async fn a_copied_warehouse_publishes_its_own_files() {
    let store = Arc::new(InMemory::new());
    let (first, reader) = (warehouse(store.clone()).await, MetadataReader(store.clone()));
    let group = iceberg(group());
    let mut table = first.table(&group).await.expect("a table");
    for sequence in 1..=2 {
        append_one(&mut table, &group, sequence).await;
        table.publish_iceberg().await.expect("published");
    }
    let objects: Vec<_> = store.list(Some(&Path::from("warehouse"))).try_collect().await.expect("a listing");
    for object in objects {
        let to = object.location.as_ref().replacen("warehouse/", "elsewhere/", 1);
        store.copy(&object.location, &Path::from(to)).await.expect("copied");
    }
    let root = Url::parse("memory:///elsewhere").expect("a URL");
    let second = Warehouse::with_store(store, root, Options::default()).await.expect("a warehouse");
    let mut copy = second.table(&group).await.expect("the table");
    for wanted in [Some(3), None] {
        assert_eq!(copy.publish_iceberg().await.expect("published"), wanted);
    }
    append_one(&mut copy, &group, 3).await;
    let newest = copy.publish_iceberg().await.expect("published").expect("a document");
    let above = ABOVE.replacen("warehouse/", "elsewhere/", 1);
    let document = reader.bytes(&format!("{above}/metadata/v{newest}.metadata.json")).await;
    let document: Value = serde_json::from_slice(&document).expect("json");
    let files = reader.current(&document).await;
    assert_eq!(files.len(), 3);
    assert!(files.keys().all(|uri| uri.starts_with("memory:///elsewhere/")), "{files:?}");
}

#[tokio::test]
async fn the_metadata_location_in_a_bucket_is_the_document_itself() {
    let store = Arc::new(InMemory::new());
    let root = Url::parse("s3://warehouse/granary").expect("a URL");
    let warehouse = Warehouse::with_store(store.clone(), root, Options::default()).await.expect("a warehouse");
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    table.publish_iceberg().await.expect("published");
    let published = warehouse.iceberg_metadata_location(&group).await.expect("listed").expect("a document");
    let path = published.strip_prefix("s3://warehouse/").expect("in the bucket");
    store.head(&Path::from(path)).await.expect("it is there");
}

/// Derives a document from the newest one, as an Iceberg client does. Returns the location of the newest one and the
/// new document.
async fn proposal(
    warehouse: &Warehouse,
    group: &FeatureGroup,
    reader: &MetadataReader,
    set: &[(&str, &str)],
) -> (String, Value) {
    let location = warehouse.iceberg_metadata_location(group).await.expect("listed").expect("a document");
    let mut document = reader.newest().await;
    document["last-updated-ms"] = 4_000_000_000_000_u64.into();
    document["metadata-log"] = serde_json::json!([{ "timestamp-ms": 1, "metadata-file": location }]);
    for (key, value) in set {
        document["properties"][*key] = (*value).into();
    }
    (location, document)
}

fn bytes_of(document: &Value) -> Vec<u8> {
    serde_json::to_vec(document).expect("json")
}

async fn user_properties(reader: &MetadataReader) -> BTreeMap<String, String> {
    let document = reader.newest().await;
    let all = document["properties"].as_object().expect("properties").clone();
    let users = all.into_iter().filter(|(key, _)| !key.starts_with("granary.") && !key.starts_with("schema."));
    users.map(|(key, value)| (key, value.as_str().expect("a text").to_owned())).collect()
}

fn properties<const N: usize>(all: [(&str, &str); N]) -> BTreeMap<String, String> {
    all.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

#[tokio::test]
async fn user_properties_are_stored_in_the_log_and_published() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store.clone()));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    append_one(&mut table, &group, 1).await;
    table.publish_iceberg().await.expect("published");
    let (location, first) =
        proposal(&warehouse, &group, &reader, &[("read.split.target-size", "7"), ("write.delete.mode", "x")]).await;
    // Commits since then do not matter, whether they are published or not.
    append_one(&mut table, &group, 2).await;
    table.publish_iceberg().await.expect("published");
    append_one(&mut table, &group, 3).await;
    let mut client = warehouse.existing_table(&group).await.expect("opened").expect("a table");
    client.adopt_iceberg_properties(&location, &bytes_of(&first)).await.expect("adopted");
    let set = properties([("read.split.target-size", "7"), ("write.delete.mode", "x")]);
    assert_eq!(user_properties(&reader).await, set);
    let shown = assert_published(&reader, &mut table).await;
    assert_eq!(reader.current(&shown).await.len(), 3);
    assert_eq!(table.iceberg_properties().expect("loaded"), set);

    // The response was lost, and the client calls again.
    let before = reader.numbers().await;
    client.adopt_iceberg_properties(&location, &bytes_of(&first)).await.expect("it is so");
    assert_eq!(reader.numbers().await, before);

    let (location, mut second) = proposal(&warehouse, &group, &reader, &[("read.split.target-size", "8")]).await;
    second["properties"].as_object_mut().expect("properties").remove("write.delete.mode");
    client.adopt_iceberg_properties(&location, &bytes_of(&second)).await.expect("adopted");
    let set = properties([("read.split.target-size", "8")]);
    assert_eq!(user_properties(&reader).await, set);

    // Metadata that is written again without an older document, as after a loss, still has them.
    append_one(&mut table, &group, 4).await;
    let prefix = Path::from(format!("{ABOVE}/metadata"));
    let objects: Vec<_> = store.list(Some(&prefix)).try_collect().await.expect("a listing");
    for object in objects {
        store.delete(&object.location).await.expect("deleted");
    }
    table.publish_iceberg().await.expect("published");
    assert_published(&reader, &mut table).await;
    assert_eq!(user_properties(&reader).await, set);
}

#[tokio::test]
async fn a_client_with_an_outdated_property_must_read_again() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    table.publish_iceberg().await.expect("published");
    let mut of = Vec::new();
    for set in [("a", "1"), ("a", "2"), ("b", "3")] {
        of.push(proposal(&warehouse, &group, &reader, &[set]).await);
    }
    table.adopt_iceberg_properties(&of[0].0, &bytes_of(&of[0].1)).await.expect("adopted");
    let outdated = table.adopt_iceberg_properties(&of[1].0, &bytes_of(&of[1].1)).await;
    assert!(matches!(&outdated, Err(Error::IcebergOutdated { reason }) if reason.contains("\"a\"")), "{outdated:?}");
    table.adopt_iceberg_properties(&of[2].0, &bytes_of(&of[2].1)).await.expect("another property");
    assert_eq!(user_properties(&reader).await, properties([("a", "1"), ("b", "3")]));
    let gone = of[0].0.replace("/v0.", "/v7.");
    let outdated = table.adopt_iceberg_properties(&gone, &bytes_of(&of[1].1)).await;
    assert!(matches!(outdated, Err(Error::IcebergOutdated { .. })), "{outdated:?}");
}

/// Makes a document invalid.
type Spoil = Box<dyn Fn(&mut Value)>;

#[tokio::test]
async fn a_document_that_changes_more_than_properties_is_refused() {
    let store = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(store.clone()).await, MetadataReader(store));
    let group = iceberg(group());
    let mut table = warehouse.table(&group).await.expect("a table");
    append_one(&mut table, &group, 1).await;
    table.publish_iceberg().await.expect("published");
    let (location, good) = proposal(&warehouse, &group, &reader, &[("a", "1")]).await;
    let version = table.version();
    let long = "x".repeat(5_000);
    let wrongs: Vec<(&str, Spoil)> = vec![
        ("table-uuid", Box::new(|document| document["table-uuid"] = "another".into())),
        ("location", Box::new(|document| document["location"] = "s3://elsewhere".into())),
        ("snapshots", Box::new(|document| document["snapshots"] = serde_json::json!([]))),
        ("current-snapshot-id", Box::new(|document| document["current-snapshot-id"] = 9.into())),
        ("current-schema-id", Box::new(|document| document["current-schema-id"] = 9.into())),
        ("refs", Box::new(|document| document["refs"]["audit"] = serde_json::json!({ "snapshot-id": 1 }))),
        ("statistics", Box::new(|document| document["statistics"] = serde_json::json!([{ "snapshot-id": 1 }]))),
        ("properties", Box::new(|document| document["properties"]["granary.delta-version"] = "9".into())),
        ("properties", Box::new(|document| document["properties"]["schema.name-mapping.default"] = "[]".into())),
        ("format version 2", Box::new(|document| *document = "text".into())),
        ("bytes", Box::new(move |document| document["properties"]["k"] = long.as_str().into())),
        ("bytes", Box::new(|document| document["properties"][""] = "v".into())),
        (
            "at most 100",
            Box::new(|document| {
                for n in 0..101 {
                    document["properties"][format!("k{n}")] = "v".into();
                }
            }),
        ),
    ];
    for (word, spoil) in wrongs {
        let mut document = good.clone();
        spoil(&mut document);
        let refused = table.adopt_iceberg_properties(&location, &bytes_of(&document)).await;
        assert!(
            matches!(&refused, Err(Error::IcebergProposal { reason }) if reason.contains(word)),
            "{word}: {refused:?}"
        );
    }
    for elsewhere in ["", "s3://lake/other/metadata/v1.metadata.json", "s3://lake/other/metadata/00001-x.metadata.json"]
    {
        let refused = table.adopt_iceberg_properties(elsewhere, &bytes_of(&good)).await;
        assert!(matches!(refused, Err(Error::IcebergProposal { .. })), "{elsewhere:?}: {refused:?}");
    }
    table.refresh().await.expect("newest");
    assert_eq!(table.version(), version);
    assert_eq!(user_properties(&reader).await, BTreeMap::new());
}

#[test]
fn proposed_documents_are_recognized_by_their_names() {
    let uuid = "0f6ad1a9-5a3e-4f5e-8b7e-0a6a4c3f2d1b";
    assert!(
        is_proposed_metadata(&format!("00000-{uuid}.metadata.json"))
            && is_proposed_metadata(&format!("123456-{uuid}.metadata.json"))
    );
    for other in [
        "v1.metadata.json",
        "00000-x.metadata.json",
        "0-.metadata.json",
        "version-hint.text",
        &format!("00000-{uuid}.avro"),
    ] {
        assert!(!is_proposed_metadata(other), "{other}");
    }
}

#[tokio::test]
async fn new_rows_are_an_append_also_if_an_optimization_has_replaced_their_files_meanwhile() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let (warehouse, reader) = (warehouse(Arc::clone(&store)).await, MetadataReader(store));
    let mut table = warehouse.table(&iceberg(group())).await.expect("a table");
    for offset in [0, 2, 4] {
        crate::optimize::flush(&mut table, offset).await;
        if offset == 4 {
            crate::optimize::rewrite(&mut table).await.expect("an optimization");
        }
        table.publish_iceberg().await.expect("published");
    }
    let document = assert_published(&reader, &mut table).await;
    let snapshots = document["snapshots"].as_array().expect("snapshots");
    let summaries = snapshots.iter().map(|it| ["operation", "total-records"].map(|key| it["summary"][key].as_str()));
    let expected = [["append", "2"], ["append", "4"], ["append", "6"], ["replace", "6"]];
    assert_eq!(summaries.collect::<Vec<_>>(), expected.map(|it| it.map(Some)));
    assert_eq!(reader.files(&snapshots[2]).await.values().sum::<i64>(), 6);
}
