//! `granary offline catalog`: shows the owner of a warehouse, and a copy of its catalog.

use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_offline_store::{Owner, Warehouse};
use granary_proto::convert::feature_group_to_wire;
use granary_proto::internal::Catalog;
use granary_types::{Error, ErrorKind, FeatureGroup, with_causes};
use prost::Message;
use serde_json::{Value, json};

use crate::commands::{access, feature_group, feature_service, time_text};
use crate::output::{self, Output};

pub(super) async fn show(warehouse: &Warehouse, version: Option<u64>, output: Output) -> anyhow::Result<()> {
    let missing = |what: &str| Error::new(ErrorKind::NotFound, format!("{what}: location={}", warehouse.root()));
    let owner = warehouse.read_owner().await.map_err(typed)?;
    let owner = owner.ok_or_else(|| missing("no cluster owns this warehouse, set --object-store or --data-dir"))?;
    let stored = warehouse.stored_catalogs(owner).await.map_err(typed)?;
    let found = stored.iter().rfind(|(number, _)| version.is_none_or(|version| version == *number));
    let (version, stored_at_ms) = *found.ok_or_else(|| missing("the warehouse has no such version of the catalog"))?;
    let catalog = read(warehouse, owner, version).await?;
    let heading = format!(
        "owner: cluster {}, generation {}\ncatalog: version {version}, stored {}; {} versions are kept",
        owner.cluster,
        owner.generation,
        time_text(stored_at_ms.cast_unsigned()),
        stored.len()
    );
    let services = catalog.services().map(|service| catalog.describe_service(service, service.newest().version));
    let services = services.collect::<Result<Vec<_>, _>>()?;
    let groups = describe(warehouse, catalog.groups_with_versions().collect()).await;
    let deleted_groups = describe(warehouse, catalog.deleted_groups()).await;
    output.write_result(
        || format!("{heading}\n{}", text(warehouse, &catalog)),
        || {
            json!({
                "cluster": owner.cluster.to_string(),
                "generation": owner.generation,
                "catalog_version": version,
                "stored_versions": stored.iter().map(|(version, _)| version).collect::<Vec<_>>(),
                "feature_groups": groups,
                "deleted_feature_groups": deleted_groups,
                "feature_services": services.iter().map(feature_service::to_json).collect::<Vec<_>>(),
                "policies": catalog.policies().by_name.values().map(access::policy_json).collect::<Vec<_>>(),
            })
        },
    )
}

pub(super) async fn read(warehouse: &Warehouse, owner: Owner, version: u64) -> Result<CatalogView, Error> {
    let decoded = Catalog::decode(warehouse.read_catalog(owner, version).await.map_err(typed)?);
    CatalogView::from_wire(
        &decoded.map_err(|error| Error::new(ErrorKind::Corrupt, format!("decode the catalog: {error}")))?,
    )
}

fn text(warehouse: &Warehouse, catalog: &CatalogView) -> String {
    let row = |group: &FeatureGroup, note: &str| {
        vec![format!("{}{note}", group.reference()), table_url(warehouse, group).unwrap_or_default()]
    };
    let deleted = catalog.deleted_groups().into_iter().map(|group| row(group, " (deleted)"));
    let groups: Vec<_> = catalog.groups_with_versions().map(|group| row(group, "")).chain(deleted).collect();
    let list = |names: Vec<&str>| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    format!(
        "feature services: {}\npolicies: {}\n\n{}",
        list(catalog.services().map(|service| service.name.as_str()).collect()),
        list(catalog.policies().by_name.keys().map(String::as_str).collect()),
        output::table(&["feature group", "table"], &groups)
    )
}

async fn describe(warehouse: &Warehouse, groups: Vec<&Arc<FeatureGroup>>) -> Vec<Value> {
    let mut described = Vec::new();
    for group in groups {
        let mut json = feature_group::to_json(&feature_group_to_wire(group));
        json["table_url"] = table_url(warehouse, group).into();
        // A damaged table must not hide the catalog.
        match imported_files(warehouse, group).await {
            Ok(files) => json["imported_files"] = files,
            Err(error) => json["table_error"] = with_causes(&error).into(),
        }
        described.push(json);
    }
    described
}

/// When each external file was imported, in microseconds since the Unix epoch, by its path below the table.
async fn imported_files(
    warehouse: &Warehouse,
    group: &Arc<FeatureGroup>,
) -> Result<Value, granary_offline_store::Error> {
    let table = if group.offline.is_some() { warehouse.existing_table(group).await? } else { None };
    let Some(table) = table else { return Ok(json!({})) };
    table.check_imports().await?;
    Ok(table.import_stamps()?.iter().map(|(path, stamp)| (path.clone(), stamp.micros())).collect())
}

fn table_url(warehouse: &Warehouse, group: &FeatureGroup) -> Option<String> {
    warehouse.table_url(group).ok().map(String::from)
}

/// An error whose kind decides the exit code.
pub(super) fn typed(error: granary_offline_store::Error) -> Error {
    Error::new(error.kind(), with_causes(&error))
}
