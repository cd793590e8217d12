//! Tells the cluster when this process has last accepted each access key.
//!
//! The reports of the process have the exact times, but end with the process. The catalog lasts, but each of its changes
//! goes to every process and to the backup, so it gets the times only now and then.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use granary_auth::{AccessControl, AccessKey};
use granary_catalog::CatalogView;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{KeyTime, KeyUses};
use granary_runtime::Runtime;
use granary_shard_client::ClusterClient;
use tokio::sync::watch;

use super::reporter::Reporter;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The pause of a process after it has changed the catalog.
const RECORD_PAUSE: Duration = Duration::from_secs(55);
/// The uses are recorded when the catalog is this far behind for some key.
const LAG_MS_MAX: u64 = 3_600_000;
/// The most uses in a report.
const REPORTED_MAX: usize = 256;

/// Reports and records the uses until the process stops.
pub(super) fn start(
    runtime: &Runtime,
    access: &AccessControl,
    reporter: &Reporter,
    catalog: watch::Receiver<Arc<CatalogView>>,
) {
    if !access.is_enabled() {
        return;
    }
    let client = ClusterClient::new(runtime, catalog);
    runtime.spawn_until_shutdown("key-uses", keep_recording(access.clone(), client.clone()));
    let access = access.clone();
    reporter.add(move |report| {
        report.key_uses = unrecorded(access.keys().all(), &client.catalog());
        report.key_uses.truncate(REPORTED_MAX);
    });
}

async fn keep_recording(access: AccessControl, client: ClusterClient) {
    loop {
        client.runtime().sleep(CHECK_INTERVAL).await;
        let Some(uses) = due_uses(&access, &client.catalog()) else { continue };
        if let Err(error) = Box::pin(client.propose(Command::RecordKeyUses(uses))).await {
            tracing::debug!(%error, "cannot record the uses of access keys, and will try again");
        }
        client.runtime().sleep(RECORD_PAUSE).await;
    }
}

fn due_uses(access: &AccessControl, catalog: &CatalogView) -> Option<KeyUses> {
    // The processes use their own key all the time, which would change the catalog of an idle cluster.
    let uses = unrecorded(access.keys().all().filter(|key| !key.is_of_cluster()), catalog);
    let may_record = catalog.membership().is_formed() && !catalog.is_restoring_all();
    (may_record && lag_ms(uses.first()?, catalog) >= LAG_MS_MAX).then_some(KeyUses { uses })
}

/// The uses that are newer than those in the catalog, with the greatest difference first.
fn unrecorded<'a>(keys: impl Iterator<Item = &'a AccessKey>, catalog: &CatalogView) -> Vec<KeyTime> {
    let uses = keys.map(|key| KeyTime { id: key.id.clone(), at_ms: key.last_used_at_ms() });
    let mut uses: Vec<_> = uses.filter(|used| lag_ms(used, catalog) > 0).collect();
    uses.sort_by_cached_key(|used| Reverse(lag_ms(used, catalog)));
    uses
}

fn lag_ms(used: &KeyTime, catalog: &CatalogView) -> u64 {
    used.at_ms.saturating_sub(catalog.key_states.uses.get(&used.id).copied().unwrap_or(0))
}
