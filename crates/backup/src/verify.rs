//! Proves a backup without restoring it.

use std::path::Path;
use std::sync::Arc;

use futures::{StreamExt, stream};
use granary_proto::convert::u128_to_wire;
use granary_proto::internal::BackupVerification;
use granary_runtime::Runtime;

use crate::error::if_intact;
use crate::replay::{READS_IN_FLIGHT, check_bases};
use crate::{Archive, Base, Error, Inventory, ReplayPlan, Repository};

/// The most objects that the problems name.
const NAMED_OBJECTS_MAX: usize = 10;

/// Verifies the checksums of all objects of an archive. Then replays each shard from its newest base and from the base
/// before, and compares both states with the hashes that a replica has reported. Stores the result in the archive, where
/// a problem makes the compactor take new bases.
///
/// # Errors
/// [`Error::Store`] and [`Error::Io`]. Damage is no error, but a problem in the result.
pub async fn verify(
    runtime: &Runtime,
    repository: &Repository,
    archive: &Archive,
    temp_dir: &Path,
) -> Result<BackupVerification, Error> {
    let (began_at_ms, last) = (runtime.now_millis(), archive.verification().await?);
    let succeeded_at_ms = last.succeeded_at_ms;
    archive.put_verification(&BackupVerification { attempted_at_ms: began_at_ms, ..last }).await?;
    let mut result = BackupVerification { began_at_ms, succeeded_at_ms, ..BackupVerification::default() };
    let mut inventory = Inventory::read(archive).await?;
    check_objects(&mut inventory, &mut result).await?;
    // The check may have taken so long that the bases were replaced.
    inventory.refresh().await?;
    inventory.exclude_damaged(&result);
    result.last_number = inventory.last_number;
    result.problems.extend(inventory.problems());
    let checked = check_catalog_and_erasures(repository, &inventory).await;
    let is_complete = record(checked, &mut result)?.is_some();
    let proven = prove(runtime, &mut inventory, temp_dir).await;
    if let Some((cells, hash)) = record(proven, &mut result)? {
        (result.is_proven, result.cells, result.state_hash) = (true, cells, u128_to_wire(hash));
        result.succeeded_at_ms = if is_complete { began_at_ms } else { succeeded_at_ms };
    }
    archive.put_verification(&result).await.map(|()| result)
}

/// Adds what is wrong with the backup to the problems, and passes on other errors.
fn record<T>(outcome: Result<T, Error>, result: &mut BackupVerification) -> Result<Option<T>, Error> {
    match outcome {
        Err(error @ (Error::NotRestorable { .. } | Error::Diverged { .. } | Error::Damaged { .. })) => {
            result.problems.push(error.to_string());
            Ok(None)
        }
        outcome => outcome.map(Some),
    }
}

async fn check_objects(inventory: &mut Inventory, result: &mut BackupVerification) -> Result<(), Error> {
    let (archive, bases) = (&inventory.archive.clone(), Vec::from_iter(inventory.bases.iter().copied()));
    result.read_bytes = bases.iter().map(|base| base.bytes).chain(inventory.log.values().copied()).sum();
    for base in check_bases(inventory, bases).await? {
        result.damaged_bases.push(base.name());
        result.problems.push(Error::damaged(&archive.base_path(&base)).to_string());
    }
    result.problems.truncate(NAMED_OBJECTS_MAX);
    let read = |number| async move { (number, archive.read_log(number).await.map(drop)) };
    let mut objects = stream::iter(Vec::from_iter(inventory.log.keys().copied())).map(read).buffered(READS_IN_FLIGHT);
    while let Some((number, read)) = objects.next().await {
        result.damaged_log.extend(matches!(read, Err(Error::Damaged { .. })).then_some(number));
        if_intact(read)?;
    }
    Ok(())
}

async fn check_catalog_and_erasures(repository: &Repository, inventory: &Inventory) -> Result<(), Error> {
    let (version, catalog) = inventory.archive.newest_catalog().await?;
    let version = version.max(inventory.head.catalog_version);
    let damaged = || Error::damaged(&inventory.archive.path(crate::archive::CATALOGS, version));
    let recovery = catalog.filter(|catalog| catalog.version == version).ok_or_else(damaged)?.recovery;
    let count = recovery.and_then(|recovery| recovery.erasures).map_or(0, |erasures| erasures.count);
    repository.erasures(repository.erasures_in_all_states().await?.unwrap_or(count) + 1..=count).await.map(drop)
}

/// Returns the number of all cells, and the sum of the state hashes.
async fn prove(runtime: &Runtime, inventory: &mut Inventory, temp_dir: &Path) -> Result<(u64, u128), Error> {
    let plan = ReplayPlan::new(inventory, None, &|_| true, temp_dir).await?;
    let mut newest = plan.bases();
    let totals = Arc::new(plan).replay_all(runtime).await?;
    let (unbroken_from, gap_until_ms) =
        (inventory.unbroken_from(inventory.last_number), inventory.head.gaps.last().map_or(0, |gap| gap.until_ms));
    let leads_to = |older: Base, base: &Base| {
        older < *base && older.next_log >= unbroken_from && older.taken_at_ms >= gap_until_ms
    };
    newest.retain(|base| inventory.bases_of(base.stream).any(|older| leads_to(older, base)));
    if !newest.is_empty() {
        inventory.bases.retain(|base| !newest.contains(base));
        let has_older_base = |stream| newest.iter().any(|base| base.stream == stream);
        Arc::new(ReplayPlan::new(inventory, None, &has_older_base, temp_dir).await?).replay_all(runtime).await?;
    }
    Ok(totals)
}
