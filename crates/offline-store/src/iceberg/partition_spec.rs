//! Iceberg's partition specs: files are partitioned by day, or not at all.

use granary_types::{FeatureGroup, FeatureType};
use serde_json::{Value, json};

use crate::iceberg_columns::{DAY_LEN, event_time_feature_id, partition_name};

/// The partition spec of files whose rows all have the same day.
pub(crate) const PARTITIONED_BY_DAY: i32 = 0;
/// The partition spec of files whose day is not known, which other programs wrote.
pub(crate) const UNPARTITIONED: i32 = 1;
/// The id of the partition field. Iceberg's partition field ids begin at 1000.
pub(crate) const PARTITION_ID: i32 = 1_000;

/// Whether the day of a partition is a date, as for a Timestamp. Otherwise it is the beginning of the event time's text.
pub(crate) fn has_dates(group: &FeatureGroup) -> bool {
    group.event_time_feature().kind == FeatureType::Timestamp
}

/// A partition spec: files are partitioned by the day of the event time, or not at all.
pub(crate) fn partition_spec(group: &FeatureGroup, spec: i32) -> Value {
    let fields = match spec {
        PARTITIONED_BY_DAY => json!([{
            "source-id": event_time_feature_id(group),
            "field-id": PARTITION_ID,
            "name": partition_name(group),
            "transform": if has_dates(group) { "day".to_owned() } else { format!("truncate[{DAY_LEN}]") },
        }]),
        _ => json!([]),
    };
    json!({ "spec-id": spec, "fields": fields })
}

/// The part of a partition spec that manifests contain.
pub(crate) fn partition_spec_fields(spec: &Value) -> &Value {
    &spec["fields"]
}
