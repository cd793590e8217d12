//! Stores the inherited policies, which keep the permissions of a cluster that had no policies before its upgrade.

use std::sync::Arc;
use std::time::Duration;

use granary_auth::AccessControl;
use granary_catalog::{CatalogView, DENY_BY_DEFAULT_VERSION};
use granary_proto::internal::InheritedPolicies;
use granary_proto::internal::meta_command::Command;
use granary_runtime::Runtime;
use granary_shard_client::ClusterClient;
use tokio::sync::watch;

const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Stores them whenever they are due, which is also after the restore of an old backup. Only routers do this, because
/// they know the credentials that clients use.
pub(super) fn start(runtime: &Runtime, access: &AccessControl, mut catalog: watch::Receiver<Arc<CatalogView>>) {
    let (access, client) = (access.clone(), ClusterClient::new(runtime, catalog.clone()));
    let is_due = |view: &Arc<CatalogView>| {
        view.awaits_inherited_policies() && view.membership().cluster_version >= DENY_BY_DEFAULT_VERSION
    };
    runtime.spawn_until_shutdown("inherited-policies", async move {
        while catalog.wait_for(is_due).await.is_ok() {
            let command = Command::InheritPolicies(InheritedPolicies { policies: access.inherited_policies() });
            if let Err(error) = Box::pin(client.propose(command)).await {
                tracing::warn!(%error, "cannot store the permissions from before the upgrade, and will try again");
                access.runtime().sleep(RETRY_PAUSE).await;
            }
        }
    });
}
