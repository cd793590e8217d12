//! The guard of the query service. Its field is private to this module, so that even the gRPC handlers of this crate
//! reach the service only together with a caller.

use std::sync::Arc;

use granary_auth::Caller;
use granary_catalog::CatalogView;
use granary_proto::convert::status_of;
use granary_runtime::{TaskKind, trace};
use granary_statistics::StatisticsStore;
use granary_types::FeatureGroup;
use object_store::{ObjectStoreExt, PutMode};
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use super::{Inner, QueryService, StoredProfile};
use crate::Error;

/// A query service that returns no rows and no statistics without a caller. Servers keep only this, so a handler cannot
/// forget to ask. Implements `granary.v1.Query` and Arrow Flight. Cheap to clone.
#[derive(Debug, Clone)]
pub struct GuardedQueryService {
    inner: Arc<Inner>,
}

impl GuardedQueryService {
    pub(super) fn guarding(inner: Arc<Inner>) -> Self {
        Self { inner }
    }

    /// The service, with the permissions of `caller`.
    pub fn for_caller(&self, caller: Caller) -> QueryService {
        QueryService { caller, inner: Arc::clone(&self.inner) }
    }

    /// The metadata of a request, the service for its caller, and its message. Refuses a request without a caller.
    pub(crate) fn open<T>(&self, request: Request<T>) -> Result<(MetadataMap, QueryService, T), Status> {
        let (metadata, extensions, message) = request.into_parts();
        let caller = Caller::of(&extensions).map_err(|error| status_of(&error))?;
        Ok((metadata, self.for_caller(caller), message))
    }

    /// The profile of a group as it was last computed.
    ///
    /// # Errors
    /// Those of the object store.
    pub async fn stored_profile(&self, group: &FeatureGroup) -> Result<Option<StoredProfile>, granary_types::Error> {
        let profile = StatisticsStore::new(&self.inner.warehouse, group)?.profile().await?;
        Ok(profile.map(|profile| StoredProfile::new(group.id, profile)))
    }

    /// Checks that the nodes and the warehouse belong to the cluster of this process's catalog (ID-1). Every call does.
    ///
    /// # Errors
    /// `Unavailable`, with the reason.
    pub fn check_cluster(&self) -> Result<(), granary_types::Error> {
        self.inner.check_cluster()
    }

    /// Starts a task on the threads of queries, for work that belongs to a query.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.inner.query_runtime().spawn(TaskKind::Request, name, trace::current().scope(task));
    }

    /// The most concurrent queries.
    pub fn queries_max(&self) -> usize {
        self.inner.settings.queries_max
    }

    /// The current catalog of feature groups.
    pub fn catalog(&self) -> Arc<CatalogView> {
        Arc::clone(&self.inner.catalog.borrow())
    }

    /// A client of the nodes, with the credentials of this process.
    pub fn cluster_client(&self) -> granary_shard_client::ClusterClient {
        granary_shard_client::ClusterClient::new(&self.inner.runtime, self.inner.catalog.clone())
    }

    /// Returns one of Granary's own objects in the warehouse, which all query services share. If the object does not
    /// exist, it is created with `content`.
    ///
    /// # Errors
    /// Those of the object store.
    pub async fn create_once(&self, name: &str, content: Vec<u8>) -> Result<Vec<u8>, granary_types::Error> {
        let created = async {
            let (store, path) =
                (self.inner.warehouse.object_store(), self.inner.warehouse.private_directory()?.join(name));
            match store.put_opts(&path, content.into(), PutMode::Create.into()).await {
                Ok(_) | Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {}
                Err(error) => return Err(granary_offline_store::Error::from(error)),
            }
            Ok(store.get(&path).await?.bytes().await?.to_vec())
        };
        Ok(created.await.map_err(Error::from)?)
    }
}
