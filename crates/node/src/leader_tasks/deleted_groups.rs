//! Makes the shards that this node leads free the rows of deleted feature groups
//! (`docs/internals/adr/0035-deleted-groups.md`).
//!
//! A node proposes one bounded entry at a time, so the load does not depend on the number of its shards.

use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_proto::internal::{FreeDeletedGroups, shard_command::Command};
use granary_runtime::Runtime;
use granary_types::FeatureGroupId;
use tokio::sync::watch;

use crate::replica::Replica;
use crate::replica::registry::Replicas;

/// The most cells and slots of one entry. Applying it takes a few milliseconds.
const WORK_PER_ENTRY: u32 = 1_024;
/// The most groups that one entry names.
const GROUPS_PER_ENTRY: usize = 1_024;
/// How long it takes at most until a new leader continues the work.
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// A shard that has lost its majority delays the others by this much.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts the task of a node.
pub(crate) fn start(runtime: &Runtime, replicas: Arc<Replicas>, mut catalog: watch::Receiver<Arc<CatalogView>>) {
    let own = runtime.clone();
    runtime.spawn_until_shutdown("deleted-groups", async move {
        loop {
            let deleted: Vec<_> = catalog.borrow_and_update().deleted_groups().iter().map(|group| group.id).collect();
            let mut has_worked = false;
            for replica in replicas.all().into_iter().filter(|replica| !deleted.is_empty() && replica.leads()) {
                has_worked |= free_next(&own, &replica, &deleted).await;
            }
            if !has_worked {
                tokio::select! {
                    Ok(()) = catalog.changed() => {}
                    () = own.sleep(own.aligned(IDLE_PAUSE)) => {}
                }
            }
        }
    });
}

/// Proposes an entry if the shard has work to do, and then pauses for as long as that took. Returns whether it was
/// applied.
async fn free_next(runtime: &Runtime, replica: &Replica, deleted: &[FeatureGroupId]) -> bool {
    let new = replica.store().not_deleted(deleted);
    if new.is_empty() && replica.store().deleted_groups().pending == 0 {
        return false;
    }
    let feature_groups = new.iter().take(GROUPS_PER_ENTRY).map(|group| group.0).collect();
    let command = FreeDeletedGroups { stamp: runtime.now_nanos(), feature_groups, work_max: WORK_PER_ENTRY };
    let began = runtime.instant();
    let proposed = tokio::time::timeout(PROPOSAL_TIMEOUT, replica.propose(Command::FreeDeletedGroups(command))).await;
    // The next round, or the next leader, repeats a proposal that has failed.
    let is_applied = matches!(proposed, Ok(Ok(_)));
    if is_applied {
        runtime.sleep(runtime.instant() - began).await;
    }
    is_applied
}
