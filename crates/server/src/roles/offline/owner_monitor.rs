//! Checks that a process's cluster still owns its warehouse and uses no other, and reports when that is not so (ID-1).
//!
//! The catalog has the URL of the first warehouse that was used, and a token that is stored there. In a second warehouse, or in
//! an old copy, a load or a purge would seem to succeed. A cluster whose warehouse a restore has taken is made read-only,
//! and refuses reads too before the restored cluster accepts writes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use granary_catalog::watch::own_cluster;
use granary_catalog::{CatalogView, set_warehouse};
use granary_offline_store::{RecordedWitnesses, Warehouse};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::node_health_client::NodeHealthClient;
use granary_proto::internal::{Fence, SetWarehouse, WarehouseReport};
use granary_runtime::Runtime;
use granary_shard_client::ClusterClient;
use granary_transport::ChannelPool;
use granary_types::{FeatureGroupId, TableWitness, outage, with_causes};
use prometheus::Registry;
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::store_health::StoreHealth;
use crate::metrics::register_warehouse_refused;

/// How often the owner of the warehouse is read, and reported to the nodes.
pub const INTERVAL: Duration = granary_offline_store::OWNER_CHECK_INTERVAL;
/// The pause after a report that no node has received.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A check that takes longer is reported, because the requests to a store that hangs fail much later.
const SLOW_CHECK: Duration = Duration::from_secs(10);
/// A read that the store has refused is reported for so long, even if the store allows the checks.
const REFUSED_READ_REPORTED_FOR: Duration = Duration::from_secs(15);

/// Checks the owner of a process's warehouse again and again, and tells the nodes for `granary status`.
pub(crate) struct OwnerMonitor {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    warehouse: Arc<Warehouse>,
    channels: ChannelPool,
    health: StoreHealth,
    /// Whether the warehouse is in the directory of `granary dev`, and the catalog may still have the URL from before a move of
    /// that directory.
    may_have_moved: bool,
    /// Whether a restore has taken the warehouse from this cluster.
    is_fenced: bool,
    /// Whether the warehouse is suspended for a restore of this cluster.
    is_restoring: bool,
    /// Until when the last refused read is reported.
    refused_until: Option<Instant>,
}

impl OwnerMonitor {
    /// Adds the gauge `granary_warehouse_refused`, and makes the warehouse refuse tables that are older than the catalog says.
    ///
    /// # Errors
    /// When the name is taken, which does not happen.
    pub(crate) fn new(
        runtime: &Runtime,
        catalog: &watch::Receiver<Arc<CatalogView>>,
        warehouse: &Arc<Warehouse>,
        health: StoreHealth,
        registry: &Registry,
    ) -> prometheus::Result<Self> {
        register_warehouse_refused(registry, Arc::clone(warehouse))?;
        warehouse.require_witnesses(Box::new(CatalogWitnesses(catalog.clone())));
        let channels = ChannelPool::new(runtime, granary_transport::Settings::default(), own_cluster(catalog));
        let (catalog, warehouse) = (catalog.clone(), Arc::clone(warehouse));
        Ok(Self {
            runtime: runtime.clone(),
            catalog,
            warehouse,
            channels,
            health,
            may_have_moved: false,
            is_fenced: false,
            is_restoring: false,
            refused_until: None,
        })
    }

    /// For a warehouse in the directory of `granary dev`, which moves with the nodes' data.
    pub(crate) fn in_data_directory(self, may_have_moved: bool) -> Self {
        Self { may_have_moved, ..self }
    }

    /// Waits for the catalog, makes the first check, and goes on in the background.
    pub(crate) async fn start(mut self) {
        if self.catalog.wait_for(|view| view.version > 0).await.is_ok() {
            self.check().await;
        }
        self.runtime.clone().spawn_until_shutdown("warehouse-owner", self.run());
    }

    async fn run(mut self) {
        let (client, mut logged) = (ClusterClient::new(&self.runtime, self.catalog.clone()), String::new());
        loop {
            let next_check = self.runtime.instant() + INTERVAL;
            let Self { is_fenced, is_restoring, .. } = self;
            let problem = self.warehouse.owner().err().map(|error| error.to_string()).unwrap_or_default();
            match problem.as_str() {
                same if same == logged => {}
                "" => tracing::info!("the warehouse is used again"),
                _ if is_restoring => tracing::info!("the warehouse is not used until the restore has ended"),
                error => tracing::error!(error, "refusing to read and write the offline store"),
            }
            logged.clone_from(&problem);
            let report =
                WarehouseReport { location: self.warehouse.root().to_string(), problem, is_fenced, is_restoring };
            while !self.report(&report).await && self.runtime.instant() < next_check {
                self.runtime.sleep(RETRY_INTERVAL).await;
            }
            // Policies must outlive the nodes also while no compactor runs. The next round repeats a put that fails.
            let _ = timeout_at(next_check, self.warehouse.store_current_catalog()).await;
            // The next round repeats the calls that fail.
            let _ = timeout_at(next_check, Box::pin(self.enforce_fence(&client))).await;
            self.runtime.sleep(RETRY_INTERVAL).await;
            // A restore gives a fenced cluster only a moment to stop its reads.
            if !is_fenced || client.catalog().recovery().fence() == Fence::All {
                let _ = timeout_at(next_check, self.catalog.wait_for(|it| it.is_restoring_all() != is_restoring)).await;
            }
            self.check().await;
        }
    }

    async fn enforce_fence(&self, client: &ClusterClient) -> anyhow::Result<()> {
        // First, because the shards would otherwise seem to be only frozen. They are fenced without the meta group too.
        let recorded = timeout(REPORT_TIMEOUT, self.record_fence(client)).await;
        if self.is_fenced {
            client.set_read_only(client.streams(), true).await?;
        }
        recorded?
    }

    /// The fence ends if the cluster owns the warehouse again, because that was put back to an earlier copy.
    async fn record_fence(&self, client: &ClusterClient) -> anyhow::Result<()> {
        let catalog = client.catalog();
        let recorded = catalog.recovery().fence();
        let wanted = if self.is_fenced && recorded != Fence::All {
            if self.warehouse.has_open_successor(catalog.cluster).await? { Fence::All } else { Fence::Writes }
        } else if recorded != Fence::None && self.warehouse.owner().is_ok() {
            // This process may only be the last to learn of the fence.
            let is_owner = self.warehouse.read_owner().await?.is_some_and(|owner| owner.cluster == catalog.cluster);
            if is_owner { Fence::None } else { recorded }
        } else {
            recorded
        };
        if wanted != recorded {
            client.propose(Command::SetFence(wanted.into())).await?;
        }
        Ok(())
    }

    async fn check(&mut self) {
        let catalog = Arc::clone(&self.catalog.borrow());
        let (health, silence) = (self.health.clone(), outage::sentence("no response", self.warehouse.location()));
        let checked = {
            let mut check = Box::pin(self.why_refused(&catalog));
            match timeout(SLOW_CHECK, &mut check).await {
                Ok(checked) => checked,
                // The check that records the warehouse also waits for the nodes.
                Err(_) if catalog.warehouse.is_none() => check.await,
                Err(_) => {
                    health.record_failure(&silence);
                    check.await
                }
            }
        };
        match checked {
            Ok(None) => {}
            Ok(Some(reason)) => self.warehouse.suspend(reason),
            Err(error) => {
                let error = with_causes(&error);
                health.record_failure(&error);
                return tracing::warn!(error, "read the owner of the warehouse, retrying");
            }
        }
        self.report_refused_reads();
        self.is_restoring = catalog.is_restoring_all() && catalog.check_cluster().is_ok();
    }

    /// For a store that allows the checks. Its policy may still deny other objects, such as the files of the tables.
    fn report_refused_reads(&mut self) {
        let now = self.runtime.instant();
        if let Some(error) = self.warehouse.take_refused_read() {
            self.health.record_failure(&error);
            if self.refused_until.replace(now + REFUSED_READ_REPORTED_FOR).is_none() {
                tracing::warn!(error, "the object store has refused a read");
            }
        } else if self.refused_until.is_none_or(|end| end <= now) {
            self.refused_until = None;
            self.health.record_success();
        }
    }

    /// Verifies the owner, unless the catalog is a reason to refuse the warehouse. Records a warehouse that the catalog lacks.
    async fn why_refused(&mut self, catalog: &CatalogView) -> Result<Option<String>, granary_offline_store::Error> {
        // Retention and vacuums must not go on in the only copy that is left of a cluster.
        if let Err(error) = catalog.check_cluster() {
            return Ok(Some(error.message));
        }
        // Jobs and the maintenance of tables must not begin while a restore works on the tables.
        if catalog.is_restoring_all() {
            return Ok(Some("the cluster waits for `granary restore` to end".to_owned()));
        }
        let (location, recorded) = (self.warehouse.location(), catalog.warehouse.as_ref());
        if let Some(recorded) = recorded {
            self.may_have_moved &= recorded.location != location && is_in_data_directory(&recorded.location);
            if let Err(error) = recorded.check_location(location)
                && !self.may_have_moved
            {
                return Ok(Some(error.message));
            }
            if let Err(error) = recorded.check_token(self.warehouse.token().await?) {
                return Ok(Some(error.message));
            }
        }
        self.warehouse.verify_owner().await?;
        let has_lost_it = recorded.is_some() && self.warehouse.owner().is_err();
        self.is_fenced = has_lost_it && self.warehouse.read_owner().await?.is_some_and(|owner| owner.generation > 1);
        if self.warehouse.owner().is_err() || recorded.is_some_and(|recorded| recorded.location == location) {
            return Ok(None);
        }
        let token = recorded.map_or(1, |recorded| recorded.token);
        self.warehouse.put_token(token).await?;
        let previous = recorded.map(|recorded| recorded.location.clone()).unwrap_or_default();
        let nodes: Vec<_> = catalog.nodes().iter().filter_map(|node| self.channels.get(&node.address).ok()).collect();
        let change = SetWarehouse { location: location.to_owned(), previous, token, ..SetWarehouse::default() };
        Ok(set_warehouse(&self.runtime, &nodes, change).await.err().map(|error| error.message))
    }

    /// Returns whether a node has received the report.
    async fn report(&self, report: &WarehouseReport) -> bool {
        let catalog = Arc::clone(&self.catalog.borrow());
        let send = async |address: &str| {
            let mut client = NodeHealthClient::new(self.channels.get(address).ok()?);
            timeout(REPORT_TIMEOUT, client.report_warehouse(report.clone())).await.ok()?.ok()
        };
        let calls: Vec<_> = catalog.nodes().iter().map(|node| send(&node.address)).collect();
        join_all(calls).await.iter().any(Option::is_some)
    }
}

#[derive(Debug)]
struct CatalogWitnesses(watch::Receiver<Arc<CatalogView>>);

impl RecordedWitnesses for CatalogWitnesses {
    fn catalog_after(&self, version: u64) -> Option<(u64, Vec<u8>)> {
        let catalog = Arc::clone(&self.0.borrow());
        (catalog.version > version && !catalog.is_restoring_all())
            .then(|| (catalog.version, catalog.to_wire().encode_to_vec()))
    }

    fn witness(&self, group: FeatureGroupId) -> TableWitness {
        self.0.borrow().warehouse.as_ref().map(|warehouse| warehouse.witness(group)).unwrap_or_default()
    }
}

fn is_in_data_directory(location: &str) -> bool {
    location.starts_with("file://") && location.ends_with("/offline")
}
