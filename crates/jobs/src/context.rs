//! What all operations work with.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{AccessControl, Caller};
use granary_catalog::CatalogView;
use granary_offline_store::{Mentions, Warehouse};
use granary_query::{MemoryReservation, QueryHandle};
use granary_router::GuardedRouter;
use granary_runtime::Runtime;
use granary_types::ApiError;
use object_store::path::Path;
use tokio::sync::watch;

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
    /// Writes for loads and reverts.
    pub router: GuardedRouter,
    /// Reads the tables.
    pub query: QueryHandle,
    /// Erases the documents of Athena and S3.
    pub documents: Box<dyn DocumentEraser>,
}

impl Context {
    /// Reserves some of the memory that jobs share with queries, and waits while they have it.
    pub(crate) async fn reserve_memory(&self, job: &RunningJob, bytes: usize) -> Result<MemoryReservation, ApiError> {
        let memory = self.query.reserve_memory("job");
        while memory.try_resize(bytes).is_err() {
            job.step("wait for memory");
            job.check_not_stopped()?;
            self.runtime.sleep(MEMORY_POLL_INTERVAL).await;
        }
        Ok(memory)
    }

    /// Checks that the warehouse is still that of the cluster. With `raises_token`, the cluster refuses every copy of the warehouse that was made before.
    pub(crate) async fn check_warehouse(&self, raises_token: bool) -> Result<(), ApiError> {
        let Self { query, catalog, warehouse, router, .. } = self;
        query.sync_catalog().await?;
        let Some(recorded) = catalog.borrow().warehouse.clone() else { return Ok(()) };
        recorded.check_location(warehouse.location())?;
        let token = warehouse.token().await.map_err(crate::Error::from)?;
        recorded.check_token(token)?;
        if raises_token {
            warehouse.put_token(token + 1).await.map_err(crate::Error::from)?;
            router.for_caller(Caller::trusted()).record_warehouse_token(&recorded.location, token + 1).await?;
        }
        Ok(())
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
