//! What the binary gives to a consumer.

use std::fmt;
use std::sync::Arc;

use granary_auth::AccessControl;
use granary_catalog::CatalogView;
use granary_expressions::Engine;
use granary_router::Router;
use granary_runtime::Runtime;
use granary_transport::Channel;
use tokio::sync::watch;

use crate::kafka::connection::Connections;

/// Reads the connections with their secrets. The error says what is wrong, and has no secret.
pub type LoadConnections = Arc<dyn Fn() -> Result<Connections, String> + Send + Sync>;

/// What a consumer works with.
#[derive(Clone)]
pub struct Context {
    /// The consumer stops when this runtime shuts down.
    pub runtime: Runtime,
    /// The catalog that `router` follows.
    pub catalog: watch::Receiver<Arc<CatalogView>>,
    /// A router that may do everything.
    pub router: Router,
    /// For the name and the quota of each source.
    pub access: AccessControl,
    /// Evaluates the expressions of sources.
    pub engine: Arc<dyn Engine>,
    /// A query service, which knows the history and the purged records.
    pub query_service: Channel,
    /// Called every ten seconds, so that secrets can be rotated.
    pub connections: LoadConnections,
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").finish_non_exhaustive()
    }
}
