//! Tries the KMS keys of the tables before a restore changes anything.
//!
//! A restore commits to every table after it has fenced the old cluster. If S3 refused a key only then, neither cluster
//! would accept writes.

use std::collections::BTreeSet;

use granary_offline_store::{Error as TableError, Warehouse};
use granary_types::{Error, ErrorKind, FeatureGroup, TableWitness, with_causes};
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};

use crate::plan::{Plan, source_warehouse};
use crate::source::typed;
use crate::tables::groups_with_tables;
use crate::{CopiedTables, Mode, Request};

/// Readers and imports ignore this name. The name is fixed, so that an attempt deletes the probe of a killed attempt.
const PROBE_NAME: &str = "_granary_probe";

/// A table with a KMS key that the restore cannot use.
struct RefusedTable<'a> {
    group: &'a FeatureGroup,
    key: &'a str,
    /// False if only writes have failed.
    is_unreadable: bool,
    cause: String,
}

/// Refuses the restore if S3 refuses the key of a table. The error names all these tables, and the ways out.
pub(crate) async fn check(request: &Request, plan: &Plan) -> Result<(), Error> {
    let (source, target, mut refused) = (source_warehouse(request), &request.warehouse, Vec::new());
    let exempt_groups = &target.settings().kms_exempt_groups;
    for group in groups_with_tables(&plan.catalog) {
        let Some(key) = group.offline.as_ref().and_then(|offline| offline.kms_key_id.as_deref()) else { continue };
        let probed = match (target.has_kms(), request.mode.is_clone()) {
            (false, _) => Ok(()),
            (true, false) => probe(target, group).await,
            (true, true) => probe(target, &target.relocate_for_clone(source, group).map_err(typed)?).await,
        };
        let is_key_proven = target.has_kms() && probed.is_ok() && !exempt_groups.contains(&group.name);
        let must_read = !is_key_proven && source.has_kms() && request.mode.keeps_table(&group.name);
        let read = if must_read { read_table(source, group).await } else { Ok(()) };
        // Damage is left to the checks of the tables.
        let read_error = read.err().filter(|error| error.kind() == ErrorKind::Unavailable);
        let is_unreadable = read_error.is_some();
        if let Some(error) = read_error.or(probed.err()) {
            refused.push(RefusedTable { group, key, is_unreadable, cause: with_causes(&error) });
        }
    }
    if refused.is_empty() { Ok(()) } else { Err(refusal(request, &refused).unwrap_or_else(typed)) }
}

/// Writes and reads an object in the table's directory, because the policy of a key may depend on the path.
async fn probe(warehouse: &Warehouse, group: &FeatureGroup) -> Result<(), TableError> {
    let directory = Path::from_url_path(warehouse.table_url(group)?.path()).map_err(object_store::Error::from)?;
    let (store, path) = (warehouse.group_store(group)?, directory.join(PROBE_NAME));
    store.put(&path, PutPayload::from_static(b"probe")).await?;
    let read = store.get(&path).await.map(drop);
    // A missing permission to delete must not stop a restore.
    store.delete(&path).await.ok();
    match read {
        // Another restore may have deleted the probe.
        Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Also reads the footers: after an exemption, only the older files need the key.
async fn read_table(warehouse: &Warehouse, group: &FeatureGroup) -> Result<(), TableError> {
    let table = Box::pin(warehouse.read_intact_table(group, TableWitness::default())).await?;
    let Some(mut table) = table else { return Ok(()) };
    table.damaged_files().await.map(drop)
}

fn refusal(request: &Request, refused: &[RefusedTable<'_>]) -> Result<Error, TableError> {
    let exempt_groups = &request.warehouse.settings().kms_exempt_groups;
    let (mut tables, mut exempt) = (Vec::new(), BTreeSet::from_iter(exempt_groups.iter().map(String::as_str)));
    for table in refused {
        let access = if table.is_unreadable { "read" } else { "written" };
        tables.push(format!("the table of {} cannot be {access} (KMS key {})", table.group.reference(), table.key));
        exempt.insert(table.group.name.as_str());
    }
    let setting = format!("--set object_store.kms_exempt_groups={}", Vec::from_iter(exempt).join(","));
    let unreadable: Vec<_> = refused.iter().filter(|table| table.is_unreadable).collect();
    let way_out = if unreadable.is_empty() {
        format!("let the restore write with the bucket's default encryption, with `{setting}`")
    } else if request.mode.is_clone() {
        clone_advice(request, &unreadable, &setting)
    } else {
        let deletion = deletion_advice(&request.warehouse, &unreadable, &setting)?;
        format!("{}; {deletion}", clone_advice(request, &unreadable, &setting))
    };
    let (tables, cause) = (tables.join(", "), &unreadable.first().copied().unwrap_or(&refused[0]).cause);
    let message =
        format!("{tables}, so this attempt has changed nothing: repair the access, or {way_out}: cause={cause}");
    Ok(Error::new(ErrorKind::Unavailable, message))
}

fn clone_advice(request: &Request, unreadable: &[&RefusedTable<'_>], setting: &str) -> String {
    let mut names: BTreeSet<&str> = unreadable.iter().map(|table| table.group.name.as_str()).collect();
    if let Mode::Clone { tables: CopiedTables::AllExcept(left_out), .. } = &request.mode {
        names.extend(left_out.iter().map(String::as_str));
    }
    format!(
        "restore all but the unreadable tables into an unused warehouse, with `--clone {} --without-table {} {setting}`",
        source_warehouse(request).location(),
        Vec::from_iter(names).join(" --without-table ")
    )
}

/// The statistics have the same key as the table, and a purge must read the statistics.
fn deletion_advice(
    warehouse: &Warehouse,
    unreadable: &[&RefusedTable<'_>],
    setting: &str,
) -> Result<String, TableError> {
    let (bucket, mut urls) = (warehouse.root().host_str().unwrap_or_default(), Vec::new());
    for table in unreadable {
        for directory in [warehouse.group_directory(table.group)?, warehouse.statistics_directory(table.group)?] {
            urls.push(format!("s3://{bucket}/{directory}/"));
        }
    }
    Ok(format!(
        "only if the key is gone for good, give up that history: delete {}, and repeat this restore with \
         `--accept-table-loss {setting}`",
        urls.join(" and ")
    ))
}
