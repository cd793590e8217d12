//! Feature groups as tables of the data catalog.

use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_offline_store::feature_type;
use granary_types::{Feature, FeatureGroup, OfflineConfig};
use serde_json::{Map, Value, json};

use super::Table;
use crate::hive::{PARQUET_INPUT, PARQUET_OUTPUT, PARQUET_SERDE, hive_type_name};

fn offline(group: &FeatureGroup) -> Option<&OfflineConfig> {
    group.offline.as_ref().filter(|offline| !offline.disable_glue_table_creation)
}

/// The database and table of a group's history, in lower case; `None` if the table was disabled when the group was
/// created.
pub(super) fn name(group: &FeatureGroup) -> Option<(String, String)> {
    let entry = offline(group)?.data_catalog.as_ref()?;
    Some((entry.database.to_lowercase(), entry.table.to_lowercase()))
}

pub(crate) fn find(catalog: &CatalogView, database: &str, table: &str) -> Option<Arc<FeatureGroup>> {
    let is = |group: &&Arc<FeatureGroup>| name(group).is_some_and(|(of, named)| of == database && named == table);
    catalog.groups_with_versions().find(is).cloned()
}

/// The version of a group's table, which changes with the columns.
pub(super) fn version(group: &FeatureGroup) -> u64 {
    u64::from(group.schema.version.0)
}

/// A group's table, as SageMaker creates it in Glue. With Iceberg metadata its location is the parent directory of the
/// data.
pub(super) fn table(group: &FeatureGroup, metadata_location: Option<String>) -> Table {
    let resolved = group.offline.as_ref().map(|offline| offline.resolved_uri.as_str());
    let mut parameters =
        json!({ "EXTERNAL": "TRUE", "classification": "parquet", "granary.feature_group": group.name });
    let location = match metadata_location {
        Some(metadata) => {
            parameters["table_type"] = "ICEBERG".into();
            parameters["metadata_location"] = metadata.into();
            resolved.map(|uri| uri.trim_end_matches('/').trim_end_matches("/data"))
        }
        None => resolved,
    };
    let column = |feature: &Feature| (feature.name.to_lowercase(), hive_type_name(&feature_type(feature)));
    let features = group.schema.features().iter().map(column);
    let added = [("write_time", "timestamp"), ("api_invocation_time", "timestamp"), ("is_deleted", "boolean")];
    let columns = features.chain(added.map(|(name, kind)| (name.to_owned(), kind.to_owned())));
    let columns: Vec<Value> = columns.map(|(name, kind)| json!({ "Name": name, "Type": kind })).collect();
    let input = json!({
        "Name": name(group).map(|(_, table)| table),
        "Description": group.description,
        "Owner": "owner",
        "Retention": 0,
        "StorageDescriptor": {
            "Columns": columns,
            "Location": location,
            "InputFormat": PARQUET_INPUT,
            "OutputFormat": PARQUET_OUTPUT,
            "Compressed": false,
            "NumberOfBuckets": 0,
            "SerdeInfo": { "SerializationLibrary": PARQUET_SERDE, "Parameters": { "serialization.format": "1" } },
            "StoredAsSubDirectories": false,
        },
        "PartitionKeys": [],
        "TableType": "EXTERNAL_TABLE",
        "Parameters": parameters,
    });
    let input = match input {
        Value::Object(members) => members,
        _ => Map::new(),
    };
    Table { input, created_ms: group.created_at_ms, updated_ms: group.updated_at_ms, version: version(group) }
}
