//! What all operations work with.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{AccessControl, Caller};
use granary_catalog::{CatalogView, WarehouseEntry};
use granary_encryption::WrappingKeys;
use granary_offline_store::{Mentions, Warehouse};
use granary_query::{MemoryReservation, QueryHandle};
use granary_router::GuardedRouter;
use granary_runtime::Runtime;
use granary_types::{ApiError, FeatureGroup};
use object_store::path::Path;
use prost::Message;
use tokio::sync::watch;

use crate::Error;
use crate::job::RunningJob;

/// DataFusion's pool does not say when memory becomes free.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The other parts of the process that operations use.
#[derive(Debug)]
pub struct Context {
    /// The clock and the tasks.
    pub runtime: Runtime,
    /// Restores the caller of a job that is taken over.
    pub access: AccessControl,
    /// The feature groups.
    pub catalog: watch::Receiver<Arc<CatalogView>>,
    /// Their tables.
    pub warehouse: Arc<Warehouse>,
    /// The keys of the backup.
    pub wrapping_keys: WrappingKeys,
    /// Writes for reverts, and changes the catalog.
    pub router: GuardedRouter,
    /// Reads the tables.
    pub query: QueryHandle,
    /// Erases the documents of Athena and S3.
    pub documents: Box<dyn DocumentEraser>,
}

impl Context {
    /// Reserves `bytes`, or as little as an eighth of them while other jobs hold memory.
    pub(crate) async fn reserve_memory(&self, job: &RunningJob, bytes: usize) -> Result<MemoryReservation, ApiError> {
        self.reserve_memory_within(job, bytes / 8..=bytes).await
    }

    /// Reserves some of the memory that jobs share with queries, and waits while they have it.
    pub(crate) async fn reserve_memory_within(
        &self,
        job: &RunningJob,
        sizes: RangeInclusive<usize>,
    ) -> Result<MemoryReservation, ApiError> {
        loop {
            if let Some(memory) = self.query.try_reserve_for_job(&job.caller, &sizes) {
                return Ok(memory);
            }
            job.step("wait for memory");
            job.check_not_stopped()?;
            self.runtime.sleep(MEMORY_POLL_INTERVAL).await;
        }
    }

    /// Checks that the warehouse is still that of the cluster. Returns its entry in the catalog, and its token.
    pub(crate) async fn check_warehouse(&self) -> Result<Option<(WarehouseEntry, u64)>, Error> {
        self.query.sync_catalog().await?;
        let Some(recorded) = self.catalog.borrow().warehouse.clone() else { return Ok(None) };
        recorded.check_location(self.warehouse.location())?;
        let token = self.warehouse.token().await?;
        recorded.check_token(token)?;
        Ok(Some((recorded, token)))
    }

    /// Makes the cluster refuse every earlier copy of the warehouse, and of the tables of `groups`.
    pub(crate) async fn record_change(&self, groups: &[Arc<FeatureGroup>]) -> Result<(), Error> {
        let Some((recorded, token)) = self.check_warehouse().await? else { return Ok(()) };
        let mut witnesses = BTreeMap::new();
        for group in groups.iter().filter(|group| group.offline.is_some()) {
            if let Some(table) = self.warehouse.existing_table(group).await? {
                witnesses.insert(group.id, table.witness().await?);
            }
        }
        // The compactor may be down, and an adopted backup needs the definitions of its tables.
        let catalog = Arc::clone(&self.catalog.borrow());
        self.warehouse.store_catalog(catalog.version, catalog.to_wire().encode_to_vec()).await?;
        self.warehouse.put_token(token + 1).await?;
        let change = recorded.raised_to(token + 1, &witnesses);
        Ok(self.router.for_caller(Caller::trusted()).record_warehouse(change).await?)
    }
}

/// Erases records from the documents that another service keeps in the warehouse.
pub trait DocumentEraser: Debug + Send + Sync {
    /// Erases the texts of the queries that name a record.
    fn erase_queries<'a>(&'a self, mentions: &'a Mentions) -> BoxFuture<'a, Result<ErasedDocuments, ApiError>>;

    /// Deletes what is stored about those objects below `directory` that no longer exist. `mentions` is `None` if the
    /// whole directory is gone.
    fn forget_deleted_objects<'a>(
        &'a self,
        directory: &'a Path,
        mentions: Option<Arc<Mentions>>,
    ) -> BoxFuture<'a, Result<(), ApiError>>;
}

/// The result of [`DocumentEraser::erase_queries`].
#[derive(Debug, Default)]
pub struct ErasedDocuments {
    /// The number of queries whose texts were erased.
    pub queries: u64,
    /// A line for each object that stays, and may have a record.
    pub not_reached: Vec<String>,
}
