//! AWS services that work on the offline store: Athena, Glue, Lake Formation, S3, and the few calls of STS and IAM that
//! clients make before them.
//!
//! * `athena` runs SQL queries and stores their results; `granary_query::trino` implements the SQL.
//! * `glue` is the data catalog: feature groups as tables, and databases and tables that users create.
//! * `lake_formation` changes `table_permissions` and `registered_locations`, which `glue` obeys. `closed_histories` makes
//!   all other readers obey them too.
//! * `s3` serves the warehouse's own objects, so that a laptop needs no other S3.
//! * `access` and `object_access` decide what a caller may do with them.
//! * `erasure` lets purges reach their documents.
//!
//! State that must survive a restart is in small JSON objects under [`Warehouse::private_directory`], so any process
//! with this warehouse can serve requests about it; `docs/reference/formats/warehouse.md` describes them. `granary-api`
//! verifies signatures before requests arrive here.

mod access;
mod athena;
mod closed_histories;
mod documents;
mod erasure;
mod execution_id;
mod glue;
mod hive;
mod identity;
mod json;
mod lake_formation;
mod object_access;
mod object_paths;
mod registered_locations;
mod s3;
mod settings;
mod table_permissions;
mod url_encoding;
mod xml;

use std::sync::Arc;

use axum::body::Body;
use futures::FutureExt;
use futures::future::BoxFuture;
use granary_api::aws::{AwsHandler, Call, Service};
use granary_auth::Caller;
use granary_jobs::DocumentEraser;
use granary_offline_store::Warehouse;
use granary_query::GuardedQueryService;
use granary_runtime::Runtime;
use http::Response;

use athena::Athena;
use closed_histories::ClosedHistoriesCopier;
use documents::Documents;
use erasure::Eraser;
use glue::Glue;
use json::{AwsError, to_response};
use lake_formation::LakeFormation;
use object_paths::ObjectPaths;
use s3::S3;
pub use settings::Settings;

/// The services that [`AwsServices`] handles.
pub const SERVICES: [Service; 6] =
    [Service::Athena, Service::Glue, Service::S3, Service::Sts, Service::Iam, Service::LakeFormation];

/// AWS services over one warehouse.
#[derive(Debug)]
pub struct AwsServices {
    athena: Athena,
    s3: S3,
    copier: ClosedHistoriesCopier,
    runtime: Runtime,
    documents: Documents,
    query: GuardedQueryService,
    warehouse: Arc<Warehouse>,
    paths: Arc<ObjectPaths>,
    settings: Settings,
}

impl AwsServices {
    /// Services over `warehouse`. `query` runs their queries.
    ///
    /// # Errors
    /// When the root of the warehouse cannot contain the services' objects.
    pub fn new(
        runtime: Runtime,
        query: GuardedQueryService,
        warehouse: Arc<Warehouse>,
        settings: Settings,
    ) -> Result<Arc<Self>, granary_offline_store::Error> {
        let documents = Documents::new(warehouse.object_store(), warehouse.private_directory()?);
        let paths = Arc::new(ObjectPaths::new(Arc::clone(&warehouse))?);
        let s3 = S3::new(runtime.clone(), documents.clone(), query.clone(), Arc::clone(&paths), settings.clone());
        let athena =
            Athena::new(runtime.clone(), documents.clone(), query.clone(), Arc::clone(&paths), settings.clone());
        let copier = ClosedHistoriesCopier::new(query.cluster_client(), documents.clone(), &settings.account_id);
        runtime.spawn_until_shutdown("closed-histories", copier.clone().run());
        Ok(Arc::new(Self { athena, s3, copier, runtime, documents, query, warehouse, paths, settings }))
    }

    /// Lets purges and drops reach the documents that these services keep in the warehouse.
    pub fn document_eraser(&self) -> Box<dyn DocumentEraser> {
        let (executions, documents) = (self.athena.executions.clone(), self.documents.clone());
        Box::new(Eraser { executions, documents, warehouse: Arc::clone(&self.warehouse) })
    }

    fn glue(&self, caller: Caller) -> Glue {
        let (runtime, documents, query) = (self.runtime.clone(), self.documents.clone(), self.query.clone());
        Glue::new(caller, runtime, documents, query, Arc::clone(&self.paths), &self.settings)
    }

    fn lake_formation(&self, caller: Caller) -> LakeFormation {
        LakeFormation::new(
            self.runtime.clone(),
            &self.documents,
            self.glue(caller),
            self.copier.clone(),
            &self.settings.account_id,
        )
    }
}

impl AwsHandler for AwsServices {
    fn handle(&self, service: Service, caller: Caller, call: Call) -> BoxFuture<'_, Response<Body>> {
        async move {
            if let Err(error) = self.query.check_cluster() {
                match service {
                    Service::S3 => return s3::refusal(error, &call),
                    Service::Sts | Service::Iam => {}
                    _ => return to_response(Err(error.into())),
                }
            }
            match service {
                Service::Athena => self.athena.handle(&self.glue(caller), &call).await,
                Service::Glue => self.glue(caller).handle(&call).await,
                Service::S3 => self.s3.handle(caller, call).await,
                Service::Sts => identity::sts(&caller, &call, &self.settings),
                Service::Iam => identity::iam(&call, &self.settings),
                Service::LakeFormation => self.lake_formation(caller).handle(&call).await,
                // `granary-api` handles SageMaker itself and never passes a request for it.
                Service::SageMaker => to_response(Err(AwsError::unknown_operation(call.target().unwrap_or_default()))),
            }
        }
        .boxed()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use granary_catalog::CatalogView;
    use granary_offline_store::Options;
    use object_store::memory::InMemory;

    use super::*;

    /// The services over an in-memory warehouse at `root`, without feature groups.
    pub(crate) async fn services(root: &str) -> Arc<AwsServices> {
        let root = root.parse().expect("a URL");
        let warehouse = Warehouse::with_store(Arc::new(InMemory::new()), root, Options::default()).await;
        let warehouse = Arc::new(warehouse.expect("a warehouse"));
        let (_, catalog) = tokio::sync::watch::channel(Arc::new(CatalogView::empty()));
        let runtime = Runtime::system();
        let settings = granary_query::Settings::default();
        let query =
            GuardedQueryService::new(runtime.clone(), catalog, Arc::clone(&warehouse), settings, &Default::default());
        let settings = Settings { output_location: Some("s3://results/".to_owned()), ..Settings::default() };
        AwsServices::new(runtime, query.expect("a service").0, warehouse, settings).expect("the services")
    }
}
