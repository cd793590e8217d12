//! `OfflineStatus`: the sizes of the offline tables, and which external files were imported, refused or removed.
//! It also lists the deleted groups with their tables.
//!
//! The information is in the log of each table, and in the import report that the compactor stores next to it.

use std::sync::Arc;

use futures::{StreamExt, stream};
use granary_auth::{Action, Caller, Resource};
use granary_catalog::CatalogView;
use granary_offline_store::{ImportReport, ImportedFile, OfflineTable, OptimizeScope, OutsideFile, Warehouse};
use granary_proto::v1::{self, DeletedFeatureGroup, OfflineStatusRequest, OfflineStatusResponse, OfflineTableStatus};
use granary_types::{Error, FeatureGroup, FeatureGroupStatus, with_causes};

use crate::trim_points::{TrimPoints, Trimmed, check_events};
use crate::{GroupAccess, may_read_files};

/// The most imported files that are listed for one table.
const FILES_MAX: usize = 1_000;
/// How many tables are opened concurrently.
const TABLES_IN_FLIGHT: usize = 8;

/// The status of one feature group's table, or of all tables if the request names none. If a table cannot be read, its
/// status has the error. Files are only listed for a caller who may read them, because a reason can quote a row.
///
/// # Errors
/// `NotFound` if there is no such group, `Invalid` if it has no offline store, `Forbidden`.
pub(crate) async fn offline_status(
    warehouse: &Warehouse,
    trim_points: &TrimPoints,
    caller: &Caller,
    catalog: Arc<CatalogView>,
    request: &OfflineStatusRequest,
) -> Result<OfflineStatusResponse, Error> {
    let name = request.feature_group.as_str();
    let deleted = deleted_groups(warehouse, caller, &catalog, name).await?;
    let access = GroupAccess::new(caller, catalog)?;
    let groups = match name {
        _ if request.only_deleted => Vec::new(),
        "" => access.visible().groups_with_versions().filter(|group| group.offline.is_some()).cloned().collect(),
        _ if deleted.is_empty() => vec![find_group(&access, name)?],
        _ => access.visible().group(name).filter(|group| group.offline.is_some()).into_iter().cloned().collect(),
    };
    let tables = groups
        .into_iter()
        .map(|group| async move { table_status(warehouse, caller, &group, trim_points.recent(group.id).await).await });
    let mut tables: Vec<_> = stream::iter(tables).buffered(TABLES_IN_FLIGHT).collect().await;
    tables.sort_by(|a, b| a.feature_group.cmp(&b.feature_group));
    Ok(OfflineStatusResponse { tables, deleted })
}

/// The deleted groups that the caller may describe or drop: those that had `name`, or all if it is empty.
async fn deleted_groups(
    warehouse: &Warehouse,
    caller: &Caller,
    catalog: &CatalogView,
    name: &str,
) -> Result<Vec<DeletedFeatureGroup>, Error> {
    let mut groups = Vec::new();
    for group in
        catalog.deleted_groups().into_iter().filter(|group| name.is_empty() || group.name.eq_ignore_ascii_case(name))
    {
        let may = |action| caller.may(action, Resource::Group(group));
        groups
            .extend((may(Action::DescribeFeatureGroup)? || may(Action::DropFeatureGroup)?).then(|| Arc::clone(group)));
    }
    let described = groups.into_iter().map(|group| async move {
        let mut described = describe_deleted(warehouse, &group);
        if let Some(table) = described.table.as_mut().filter(|_| !described.is_dropping) {
            // Nothing is imported any more, and the names of the files may not be the caller's to see.
            let status = table_status(warehouse, caller, &group, Trimmed::new()).await;
            *table = OfflineTableStatus { imported: Vec::new(), refused: Vec::new(), removed: Vec::new(), ..status };
        }
        described
    });
    Ok(stream::iter(described).buffered(TABLES_IN_FLIGHT).collect().await)
}

/// A deleted group, with only the location of its table.
pub fn describe_deleted(warehouse: &Warehouse, group: &FeatureGroup) -> DeletedFeatureGroup {
    let table = |location: String| OfflineTableStatus {
        feature_group: group.name.clone(),
        location,
        ..OfflineTableStatus::default()
    };
    DeletedFeatureGroup {
        name: group.name.clone(),
        id: group.id.0,
        created_at_ms: group.created_at_ms,
        deleted_at_ms: group.updated_at_ms,
        is_dropping: group.status == FeatureGroupStatus::Dropping,
        table: warehouse.table_url(group).ok().map(|url| table(url.into())),
    }
}

fn find_group(access: &GroupAccess, name: &str) -> Result<Arc<FeatureGroup>, Error> {
    let group = access.group(Action::DescribeFeatureGroup, name)?;
    match group.offline {
        Some(_) => Ok(group.clone()),
        None => Err(Error::invalid(format!("feature group {name:?} has no offline store"))),
    }
}

async fn table_status(
    warehouse: &Warehouse,
    caller: &Caller,
    group: &Arc<FeatureGroup>,
    trimmed: Trimmed,
) -> OfflineTableStatus {
    let location = warehouse.table_url(group).map(|url| url.to_string()).unwrap_or_default();
    let status = async {
        let table = warehouse.existing_table(group).await?;
        warehouse.check_witness(group, table.as_ref()).await?;
        check_events(group, table.as_ref(), &trimmed).await?;
        let Some(table) = table else { return Ok(OfflineTableStatus::default()) };
        let verification = warehouse.verification(group).await?;
        let (verified_at_ms, damaged_files) = (verification.verified_at_ms, verification.damaged_files.len() as u64);
        Ok(OfflineTableStatus { verified_at_ms, damaged_files, ..status_of_table(&table).await? })
    };
    let status = status.await;
    let failed = |error: granary_offline_store::Error| OfflineTableStatus {
        error: with_causes(&error),
        ..OfflineTableStatus::default()
    };
    let mut status = status.unwrap_or_else(failed);
    if !may_read_files(caller, group).unwrap_or(false) {
        (status.imported, status.refused, status.removed) = (Vec::new(), Vec::new(), Vec::new());
    }
    OfflineTableStatus { feature_group: group.short_reference(), location, ..status }
}

async fn status_of_table(table: &OfflineTable) -> Result<OfflineTableStatus, granary_offline_store::Error> {
    let mut imported = table.imported_files()?;
    let ImportReport { suspended, waiting_files, refused_files, refused, removed } = table.import_report().await?;
    let (imported_files, imported_rows) = (imported.len() as u64, imported.iter().map(|file| file.rows).sum());
    imported.sort_by_key(|file| std::cmp::Reverse(file.imported_at));
    imported.truncate(FILES_MAX);
    let [own, external] =
        [OptimizeScope::SmallFiles, OptimizeScope::ImportedFiles].map(|scope| table.plan_optimize(scope));
    let (own, external) = (own?, external?);
    Ok(OfflineTableStatus {
        version: table.version(),
        files: own.table_files as u64,
        bytes: own.table_bytes,
        rows: own.table_rows,
        small_files: (own.small_files() + external.small_files()) as u64,
        rewritten_files: (own.new_files() + external.new_files()) as u64,
        retention_seconds: table.retention()?.unwrap_or_default().as_secs(),
        removed_until_us: table.removed_history()?.map(|removed| removed.last_event_us),
        has_erased_versions: table.has_erased_versions().await?,
        imported_files,
        imported_rows,
        imported: imported.into_iter().map(imported_file).collect(),
        suspended: suspended.unwrap_or_default(),
        waiting_files,
        refused_files,
        refused: refused.into_iter().map(outside_file).collect(),
        removed: removed.into_iter().map(outside_file).collect(),
        ..OfflineTableStatus::default()
    })
}

fn imported_file(file: ImportedFile) -> v1::ImportedFile {
    v1::ImportedFile { path: file.path, rows: file.rows, imported_at_ms: file.imported_at.0 / 1_000_000 }
}

fn outside_file(file: OutsideFile) -> v1::OutsideFile {
    v1::OutsideFile { path: file.path, reason: file.reason, found_at_ms: file.found_at_ms }
}
