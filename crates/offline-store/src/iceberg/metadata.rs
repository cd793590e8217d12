//! The metadata document of an Iceberg table: JSON of format v2 with the table's schemas, partitions, properties and
//! snapshots.

use std::collections::BTreeMap;

use granary_types::FeatureGroup;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::partition_spec::{PARTITION_ID, PARTITIONED_BY_DAY, UNPARTITIONED, partition_spec};
use crate::iceberg_columns::{last_column_id, name_mapping, schema_id, schema_json};
use crate::table::GROUP_PROPERTY;

/// The property with the version of the Delta table that the metadata shows.
const DELTA_VERSION: &str = "granary.delta-version";
/// The property with the CRC-32 of that version's commit, which reveals whether the log was replaced.
const DELTA_COMMIT: &str = "granary.delta-commit-crc32";
/// The property by which readers find columns in files without field ids.
const NAME_MAPPING: &str = "schema.name-mapping.default";
/// The prefix of Granary's own properties.
const RESERVED_PREFIX: &str = "granary.";
/// The branch that readers use.
const MAIN: &str = "main";

/// Whether only Granary may set a property.
pub(crate) fn is_reserved(property: &str) -> bool {
    property.starts_with(RESERVED_PREFIX) || property == NAME_MAPPING
}

/// The document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Metadata {
    format_version: u8,
    table_uuid: String,
    location: String,
    last_sequence_number: i64,
    pub(crate) last_updated_ms: i64,
    last_column_id: i32,
    current_schema_id: u32,
    schemas: Vec<Value>,
    default_spec_id: i32,
    partition_specs: Vec<Value>,
    last_partition_id: i32,
    default_sort_order_id: i32,
    sort_orders: Vec<Value>,
    properties: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    current_snapshot_id: Option<i64>,
    refs: BTreeMap<String, Value>,
    /// The oldest first.
    pub(crate) snapshots: Vec<Snapshot>,
    #[serde(default)]
    snapshot_log: Vec<SnapshotTime>,
    #[serde(default)]
    metadata_log: Vec<MetadataTime>,
    /// Granary writes none, but a proposed document may have some.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    statistics: Vec<Value>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    partition_statistics: Vec<Value>,
}

/// A snapshot: the contents of the table at one time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Snapshot {
    pub(crate) snapshot_id: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    parent_snapshot_id: Option<i64>,
    sequence_number: i64,
    timestamp_ms: i64,
    pub(crate) manifest_list: String,
    pub(crate) summary: BTreeMap<String, String>,
    schema_id: u32,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct SnapshotTime {
    timestamp_ms: i64,
    snapshot_id: i64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct MetadataTime {
    timestamp_ms: i64,
    metadata_file: String,
}

/// A version of the Delta log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DeltaVersion {
    pub(crate) number: u64,
    /// The CRC-32 of the commit's file.
    pub(crate) commit_crc32: u32,
}

/// A snapshot to be added.
#[derive(Debug, Clone)]
pub(crate) struct NewSnapshot {
    pub(crate) id: i64,
    pub(crate) manifest_list: String,
    /// The files, rows and bytes that it adds.
    pub(crate) added: Totals,
    /// The files, rows and bytes of the whole snapshot.
    pub(crate) total: Totals,
    pub(crate) operation: Operation,
}

/// How a snapshot differs from the snapshot before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    /// It has further files.
    Append,
    /// It has the same rows in other files.
    Replace,
    /// It has other files, and may lack rows.
    Overwrite,
}

impl Operation {
    fn as_str(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Replace => "replace",
            Self::Overwrite => "overwrite",
        }
    }
}

/// The number of files, and the sums of their rows and bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) files: i64,
    pub(crate) rows: i64,
    pub(crate) bytes: i64,
}

impl Totals {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self { files: self.files + other.files, rows: self.rows + other.rows, bytes: self.bytes + other.bytes }
    }
}

impl Metadata {
    /// The metadata of a table without snapshots. `uuid` is the Delta table's id, `location` the directory above its
    /// files.
    pub(crate) fn new(group: &FeatureGroup, uuid: &str, location: String) -> Self {
        Self {
            format_version: 2,
            table_uuid: uuid.to_owned(),
            location,
            last_sequence_number: 0,
            last_updated_ms: 0,
            last_column_id: 0,
            current_schema_id: 0,
            schemas: Vec::new(),
            default_spec_id: PARTITIONED_BY_DAY,
            partition_specs: vec![partition_spec(group, PARTITIONED_BY_DAY)],
            last_partition_id: PARTITION_ID,
            default_sort_order_id: 0,
            sort_orders: vec![json!({ "order-id": 0, "fields": [] })],
            properties: BTreeMap::new(),
            current_snapshot_id: None,
            refs: BTreeMap::new(),
            snapshots: Vec::new(),
            snapshot_log: Vec::new(),
            metadata_log: Vec::new(),
            statistics: Vec::new(),
            partition_statistics: Vec::new(),
        }
    }

    /// The Delta version that the document shows. `None` if Granary did not write the document.
    pub(crate) fn delta_version(&self) -> Option<DeltaVersion> {
        let number = self.properties.get(DELTA_VERSION)?.parse().ok()?;
        Some(DeltaVersion { number, commit_crc32: self.properties.get(DELTA_COMMIT)?.parse().ok()? })
    }

    /// Whether the document has the columns of `group`, or newer ones.
    pub(crate) fn has_columns_of(&self, group: &FeatureGroup) -> bool {
        !self.schemas.is_empty() && self.current_schema_id >= schema_id(group)
    }

    pub(crate) fn current_snapshot(&self) -> Option<&Snapshot> {
        self.snapshots.iter().find(|snapshot| Some(snapshot.snapshot_id) == self.current_snapshot_id)
    }

    /// The totals of the newest snapshot.
    pub(crate) fn total(&self) -> Totals {
        let number = |key: &str| {
            let value = self.current_snapshot().and_then(|snapshot| snapshot.summary.get(key)?.parse().ok());
            value.unwrap_or(0)
        };
        Totals { files: number("total-data-files"), rows: number("total-records"), bytes: number("total-files-size") }
    }

    /// Records the URI of the document before this one. The newest `kept` URIs stay.
    pub(crate) fn set_previous(&mut self, uri: String, kept: usize) {
        self.metadata_log.push(MetadataTime { timestamp_ms: self.last_updated_ms, metadata_file: uri });
        keep_last(&mut self.metadata_log, kept);
    }

    /// The properties that users have set.
    pub(crate) fn user_properties(&self) -> BTreeMap<String, String> {
        let properties = self.properties.iter().filter(|(key, _)| !is_reserved(key));
        properties.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// The first member in which `other` describes another table than this document. User properties do not count, nor
    /// do the time of writing and the link to the previous document.
    pub(crate) fn differs_in(&self, other: &Self) -> Option<String> {
        let (this, other) = (self.comparable_members(), other.comparable_members());
        this.into_iter().find(|(member, value)| other.get(member) != Some(value)).map(|(member, _)| member)
    }

    /// The members that must not change. Programs write some of them in different ways, so for everything that has an
    /// id, only the id is compared.
    fn comparable_members(&self) -> Map<String, Value> {
        let ids = |items: &[Value], id: &str| -> Value { items.iter().map(|item| item[id].clone()).collect() };
        let reserved: BTreeMap<_, _> = self.properties.iter().filter(|(key, _)| is_reserved(key)).collect();
        let refs: BTreeMap<_, _> = self.refs.iter().map(|(name, target)| (name, &target["snapshot-id"])).collect();
        let snapshots: Vec<_> =
            self.snapshots.iter().map(|snapshot| (snapshot.snapshot_id, &snapshot.manifest_list)).collect();
        let members = json!({
            "format-version": self.format_version,
            "table-uuid": self.table_uuid,
            "location": self.location,
            "last-sequence-number": self.last_sequence_number,
            "current-schema-id": self.current_schema_id,
            "schemas": ids(&self.schemas, "schema-id"),
            "default-spec-id": self.default_spec_id,
            "partition-specs": ids(&self.partition_specs, "spec-id"),
            "default-sort-order-id": self.default_sort_order_id,
            "sort-orders": ids(&self.sort_orders, "order-id"),
            "current-snapshot-id": self.current_snapshot_id,
            "snapshots": snapshots,
            "refs": refs,
            "properties": reserved,
            "statistics": self.statistics,
            "partition-statistics": self.partition_statistics,
        });
        match members {
            Value::Object(members) => members,
            _ => Map::new(),
        }
    }

    /// Sets the Delta version that is shown, the time of its commit, the columns, and the user properties. Time and
    /// columns never go back.
    pub(crate) fn update(
        &mut self,
        group: &FeatureGroup,
        version: DeltaVersion,
        committed_at_ms: i64,
        user_properties: BTreeMap<String, String>,
    ) {
        self.last_updated_ms = self.last_updated_ms.max(committed_at_ms);
        self.properties.retain(|key, _| is_reserved(key));
        self.properties.extend(user_properties);
        self.properties.insert(DELTA_VERSION.to_owned(), version.number.to_string());
        self.properties.insert(DELTA_COMMIT.to_owned(), version.commit_crc32.to_string());
        if self.has_columns_of(group) {
            return;
        }
        self.properties.insert(GROUP_PROPERTY.to_owned(), group.id.to_string());
        self.properties.insert(NAME_MAPPING.to_owned(), name_mapping(group));
        self.schemas.push(schema_json(group));
        self.current_schema_id = schema_id(group);
        self.last_column_id = self.last_column_id.max(last_column_id(group));
    }

    /// Adds `new` as the newest snapshot. Drops all but the newest `kept`, and schemas that no remaining snapshot uses.
    pub(crate) fn add_snapshot(
        &mut self,
        group: &FeatureGroup,
        new: NewSnapshot,
        has_unpartitioned: bool,
        kept: usize,
    ) {
        let (id, timestamp_ms) = (new.id, self.last_updated_ms);
        let mut summary = BTreeMap::from([
            ("operation".to_owned(), new.operation.as_str().to_owned()),
            (DELTA_VERSION.to_owned(), self.properties[DELTA_VERSION].clone()),
        ]);
        summary.extend(
            [
                ("added-data-files", new.added.files),
                ("added-records", new.added.rows),
                ("added-files-size", new.added.bytes),
                ("total-data-files", new.total.files),
                ("total-records", new.total.rows),
                ("total-files-size", new.total.bytes),
                ("total-delete-files", 0),
                ("total-position-deletes", 0),
                ("total-equality-deletes", 0),
            ]
            .map(|(key, value)| (key.to_owned(), value.to_string())),
        );
        self.snapshots.push(Snapshot {
            snapshot_id: id,
            parent_snapshot_id: self.current_snapshot_id,
            sequence_number: id,
            timestamp_ms,
            manifest_list: new.manifest_list,
            summary,
            schema_id: self.current_schema_id,
        });
        self.snapshot_log.push(SnapshotTime { timestamp_ms, snapshot_id: id });
        self.current_snapshot_id = Some(id);
        self.last_sequence_number = id;
        self.refs.insert(MAIN.to_owned(), json!({ "snapshot-id": id, "type": "branch" }));
        if has_unpartitioned && self.partition_specs.len() == 1 {
            self.partition_specs.push(partition_spec(group, UNPARTITIONED));
        }
        self.drop_old_snapshots(kept);
    }

    fn drop_old_snapshots(&mut self, kept: usize) {
        keep_last(&mut self.snapshots, kept.max(1));
        keep_last(&mut self.snapshot_log, kept.max(1));
        let (snapshots, current) = (&self.snapshots, self.current_schema_id);
        self.schemas.retain(|schema| {
            let id = schema["schema-id"].as_u64();
            let used = |schema: u32| id == Some(u64::from(schema));
            used(current) || snapshots.iter().any(|snapshot| used(snapshot.schema_id))
        });
    }
}

fn keep_last<T>(items: &mut Vec<T>, kept: usize) {
    items.drain(..items.len().saturating_sub(kept));
}
