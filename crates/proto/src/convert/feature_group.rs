//! Conversions of feature groups and their parts.

use std::sync::Arc;

use granary_types::feature_group::DataCatalog;
use granary_types::{
    CollectionType, DroppedFeature, Error, Expectations, Feature, FeatureGroup, FeatureGroupId, FeatureGroupStatus,
    FeatureOrdinal, FeatureType, Granularity, OfflineConfig, OnlineConfig, Schema, SchemaVersion, ThroughputConfig,
    Ttl, TtlUnit,
};

use super::computed::{view_from_wire, view_to_wire};
use super::rejected_messages::{rejected_from_wire, rejected_to_wire};
use super::schedule::{schedule_from_wire, schedule_to_wire, view_version_of, view_version_to_wire};
use super::serving_log::{serving_log_from_wire, serving_log_to_wire};
use crate::v1 as wire;

/// A time to live as a message.
pub fn ttl_to_wire(ttl: Ttl) -> wire::Ttl {
    let unit = match ttl.unit {
        TtlUnit::Seconds => wire::TtlUnit::Seconds,
        TtlUnit::Minutes => wire::TtlUnit::Minutes,
        TtlUnit::Hours => wire::TtlUnit::Hours,
        TtlUnit::Days => wire::TtlUnit::Days,
        TtlUnit::Weeks => wire::TtlUnit::Weeks,
    };
    wire::Ttl { unit: unit.into(), value: ttl.value }
}

/// A time to live from a message.
///
/// # Errors
/// `Invalid` for an unknown unit or zero.
pub fn ttl_from_wire(ttl: &wire::Ttl) -> Result<Ttl, Error> {
    let unit = match wire::TtlUnit::try_from(ttl.unit) {
        Ok(wire::TtlUnit::Seconds) => TtlUnit::Seconds,
        Ok(wire::TtlUnit::Minutes) => TtlUnit::Minutes,
        Ok(wire::TtlUnit::Hours) => TtlUnit::Hours,
        Ok(wire::TtlUnit::Days) => TtlUnit::Days,
        Ok(wire::TtlUnit::Weeks) => TtlUnit::Weeks,
        Ok(wire::TtlUnit::Unspecified) | Err(_) => return Err(Error::invalid("a time to live needs a unit")),
    };
    Ttl::new(unit, ttl.value)
}

/// Feature definitions from messages. Their ordinals begin at `first`.
///
/// # Errors
/// `Invalid`, naming the feature.
pub fn features_from_wire(first: usize, features: &[wire::Feature]) -> Result<Vec<Feature>, Error> {
    features.iter().enumerate().map(|(index, feature)| feature_from_wire(first + index, feature)).collect()
}

/// A feature group as a message.
pub fn feature_group_to_wire(group: &FeatureGroup) -> wire::FeatureGroup {
    wire::FeatureGroup {
        id: group.id.0,
        name: group.name.clone(),
        features: group.schema.features().iter().map(feature_to_wire).collect(),
        dropped_features: group.schema.dropped().iter().map(dropped_to_wire).collect(),
        record_identifier_feature: group.record_identifier_feature().name.clone(),
        key_features: group
            .key_parts
            .iter()
            .filter_map(|part| Some(group.schema.by_ordinal(*part)?.name.clone()))
            .collect(),
        event_time_feature: group.event_time_feature().name.clone(),
        uses_write_time: group.uses_write_time,
        view: group.view.as_deref().map(view_to_wire),
        schedule: group.schedule.as_deref().map(schedule_to_wire),
        view_version: group.view_version.map(view_version_to_wire),
        serving_log: group.serving_log.as_deref().map(serving_log_to_wire).map(Box::new),
        rejected_messages: group.rejected_messages.as_deref().map(rejected_to_wire).map(Box::new),
        declared_retention_seconds: group.declared_retention_seconds,
        online: group.online.as_ref().map(online_to_wire),
        offline: group.offline.as_ref().map(offline_to_wire),
        throughput: group.throughput.as_ref().map(|throughput| wire::Throughput {
            mode: throughput.mode.clone(),
            read_units: throughput.read_units,
            write_units: throughput.write_units,
        }),
        role_arn: group.role_arn.clone().unwrap_or_default(),
        description: group.description.clone().unwrap_or_default(),
        tags: group.tags.clone().into_iter().collect(),
        expectations: group.expectations.texts(),
        expectations_set_at_ms: group.expectations.set_at_ms,
        created_at_ms: group.created_at_ms,
        updated_at_ms: group.updated_at_ms,
        schema_version: group.schema.version.0,
        status: match group.status {
            FeatureGroupStatus::Created => wire::FeatureGroupStatus::Created,
            FeatureGroupStatus::Deleted => wire::FeatureGroupStatus::Deleted,
            FeatureGroupStatus::Dropping => wire::FeatureGroupStatus::Dropping,
        }
        .into(),
    }
}

/// A feature group from a message.
///
/// # Errors
/// `Invalid`, naming the field.
pub fn feature_group_from_wire(group: &wire::FeatureGroup) -> Result<FeatureGroup, Error> {
    let mut features = features_from_wire(0, &group.features)?;
    // Features without times of their own take the group's.
    for feature in &mut features {
        if feature.created_at_ms == 0 {
            feature.created_at_ms = group.created_at_ms;
        }
        if feature.updated_at_ms == 0 {
            feature.updated_at_ms = feature.created_at_ms;
        }
    }
    let dropped = group.dropped_features.iter().map(dropped_from_wire).collect::<Result<_, _>>()?;
    let schema = Schema::with_dropped(SchemaVersion(group.schema_version.max(1)), features, dropped)?;
    let ordinal_of = |role: &str, name: &str| {
        schema
            .by_name(name)
            .map(|feature| feature.ordinal)
            .ok_or_else(|| Error::invalid(format!("{role} feature {name:?} is not among the feature definitions")))
    };
    let record_identifier = ordinal_of("record identifier", &group.record_identifier_feature)?;
    let event_time = ordinal_of("event time", &group.event_time_feature)?;
    let mut parsed = FeatureGroup {
        expectations: Expectations::default(),
        id: FeatureGroupId(group.id),
        name: group.name.clone(),
        record_identifier,
        key_parts: group.key_features.iter().map(|name| ordinal_of("key", name)).collect::<Result<_, _>>()?,
        event_time,
        uses_write_time: group.uses_write_time,
        view: group.view.as_ref().map(view_from_wire).transpose()?.map(Arc::new),
        schedule: group.schedule.as_ref().map(schedule_from_wire).transpose()?.map(Arc::new),
        view_version: view_version_of(group),
        serving_log: group.serving_log.as_deref().map(serving_log_from_wire).transpose()?.map(Arc::new),
        rejected_messages: group.rejected_messages.as_deref().map(rejected_from_wire).transpose()?.map(Arc::new),
        declared_retention_seconds: group.declared_retention_seconds,
        online: group.online.as_ref().map(online_from_wire).transpose()?,
        offline: group.offline.as_ref().map(offline_from_wire),
        throughput: group.throughput.as_ref().map(|throughput| ThroughputConfig {
            mode: throughput.mode.clone(),
            read_units: throughput.read_units,
            write_units: throughput.write_units,
        }),
        role_arn: non_empty(&group.role_arn),
        description: non_empty(&group.description),
        tags: group.tags.clone().into_iter().collect(),
        created_at_ms: group.created_at_ms,
        updated_at_ms: group.updated_at_ms,
        status: match group.status() {
            wire::FeatureGroupStatus::Deleted => FeatureGroupStatus::Deleted,
            wire::FeatureGroupStatus::Dropping => FeatureGroupStatus::Dropping,
            _ => FeatureGroupStatus::Created,
        },
        schema,
    };
    parsed.check()?;
    parsed.expectations = Expectations::parse(&parsed, &group.expectations, group.expectations_set_at_ms)?;
    Ok(parsed)
}

/// The type of a feature; `None` if the message has none.
pub fn type_from_wire(feature: &wire::Feature) -> Option<(FeatureType, Option<CollectionType>)> {
    let kind = FeatureType::ALL.into_iter().find(|kind| scalar_type_to_wire(*kind) == feature.r#type())?;
    let collection = match feature.collection() {
        wire::CollectionType::Unspecified => None,
        wire::CollectionType::List => Some(CollectionType::List),
        wire::CollectionType::Set => Some(CollectionType::Set),
        wire::CollectionType::Vector => Some(CollectionType::Vector { dimension: feature.vector_dimension }),
    };
    Some((kind, collection))
}

/// The message of a feature that has only a type.
pub fn type_to_wire(kind: FeatureType, collection: Option<CollectionType>) -> wire::Feature {
    let (collection, vector_dimension) = match collection {
        None => (wire::CollectionType::Unspecified, 0),
        Some(CollectionType::List) => (wire::CollectionType::List, 0),
        Some(CollectionType::Set) => (wire::CollectionType::Set, 0),
        Some(CollectionType::Vector { dimension }) => (wire::CollectionType::Vector, dimension),
    };
    let r#type = scalar_type_to_wire(kind).into();
    wire::Feature { r#type, collection: collection.into(), vector_dimension, ..wire::Feature::default() }
}

fn scalar_type_to_wire(kind: FeatureType) -> wire::FeatureType {
    match kind {
        FeatureType::String => wire::FeatureType::String,
        FeatureType::Integral => wire::FeatureType::Integral,
        FeatureType::Fractional => wire::FeatureType::Fractional,
        FeatureType::Float32 => wire::FeatureType::Float32,
        FeatureType::Boolean => wire::FeatureType::Boolean,
        FeatureType::Timestamp => wire::FeatureType::Timestamp,
        FeatureType::Bytes => wire::FeatureType::Bytes,
        FeatureType::Json => wire::FeatureType::Json,
    }
}

fn feature_from_wire(index: usize, feature: &wire::Feature) -> Result<Feature, Error> {
    let (kind, collection) =
        type_from_wire(feature).ok_or_else(|| Error::invalid(format!("feature {:?} has no type", feature.name)))?;
    collection.map_or(Ok(()), |collection| collection.check_definition(&feature.name, kind))?;
    let ordinal = u16::try_from(index).map(FeatureOrdinal).map_err(|_| Error::invalid("too many features"))?;
    Ok(Feature {
        ordinal,
        name: feature.name.clone(),
        kind,
        collection,
        description: non_empty(&feature.description),
        parameters: feature.parameters.clone().into_iter().collect(),
        created_at_ms: feature.created_at_ms,
        updated_at_ms: feature.updated_at_ms,
    })
}

fn feature_to_wire(feature: &Feature) -> wire::Feature {
    wire::Feature {
        name: feature.name.clone(),
        description: feature.description.clone().unwrap_or_default(),
        parameters: feature.parameters.clone().into_iter().collect(),
        created_at_ms: feature.created_at_ms,
        updated_at_ms: feature.updated_at_ms,
        ..type_to_wire(feature.kind, feature.collection)
    }
}

fn dropped_to_wire(DroppedFeature { feature, version, is_name_free }: &DroppedFeature) -> wire::DroppedFeature {
    wire::DroppedFeature {
        feature: Some(feature_to_wire(feature)),
        ordinal: feature.ordinal.0.into(),
        schema_version: version.0,
        is_name_free: *is_name_free,
    }
}

fn dropped_from_wire(dropped: &wire::DroppedFeature) -> Result<DroppedFeature, Error> {
    let feature = dropped.feature.as_ref().ok_or_else(|| Error::invalid("a dropped feature has no definition"))?;
    Ok(DroppedFeature {
        feature: feature_from_wire(dropped.ordinal as usize, feature)?,
        version: SchemaVersion(dropped.schema_version),
        is_name_free: dropped.is_name_free,
    })
}

fn online_to_wire(online: &OnlineConfig) -> wire::OnlineConfig {
    wire::OnlineConfig {
        ttl: online.ttl.map(ttl_to_wire),
        storage_type: online.storage_type.clone().unwrap_or_default(),
        kms_key_id: online.kms_key_id.clone().unwrap_or_default(),
    }
}

fn online_from_wire(online: &wire::OnlineConfig) -> Result<OnlineConfig, Error> {
    Ok(OnlineConfig {
        ttl: online.ttl.as_ref().map(ttl_from_wire).transpose()?,
        storage_type: non_empty(&online.storage_type),
        kms_key_id: non_empty(&online.kms_key_id),
    })
}

fn offline_to_wire(offline: &OfflineConfig) -> wire::OfflineConfig {
    wire::OfflineConfig {
        s3_uri: offline.s3_uri.clone(),
        granularity: match offline.granularity {
            Granularity::Hour => wire::Granularity::Hour,
            Granularity::Day => wire::Granularity::Day,
            Granularity::Month => wire::Granularity::Month,
        }
        .into(),
        kms_key_id: offline.kms_key_id.clone().unwrap_or_default(),
        disable_glue_table_creation: offline.disable_glue_table_creation,
        data_catalog: offline.data_catalog.as_ref().map(|catalog| wire::DataCatalog {
            catalog: catalog.catalog.clone(),
            database: catalog.database.clone(),
            table: catalog.table.clone(),
        }),
        table_format: offline.table_format.clone().unwrap_or_default(),
        resolved_uri: offline.resolved_uri.clone(),
    }
}

fn offline_from_wire(offline: &wire::OfflineConfig) -> OfflineConfig {
    OfflineConfig {
        s3_uri: offline.s3_uri.clone(),
        resolved_uri: offline.resolved_uri.clone(),
        granularity: match offline.granularity() {
            wire::Granularity::Day => Granularity::Day,
            wire::Granularity::Month => Granularity::Month,
            // Groups of versions that had no granularity store files by the hour.
            wire::Granularity::Hour | wire::Granularity::Unspecified => Granularity::Hour,
        },
        kms_key_id: non_empty(&offline.kms_key_id),
        disable_glue_table_creation: offline.disable_glue_table_creation,
        data_catalog: offline.data_catalog.as_ref().map(|catalog| DataCatalog {
            catalog: catalog.catalog.clone(),
            database: catalog.database.clone(),
            table: catalog.table.clone(),
        }),
        table_format: non_empty(&offline.table_format),
    }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
