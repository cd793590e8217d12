//! The cluster id on calls between processes: clients send it, and servers refuse the calls of other clusters (ID-1).
//!
//! If all nodes lose their disks, they create a new cluster at the same addresses, whose shards and feature groups have
//! the same numbers again. A process that kept running would otherwise write to them by its old catalog.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use granary_runtime::Runtime;
use granary_types::ClusterId;
use http::{HeaderName, HeaderValue, Request, Response};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

/// In a request: the caller's cluster. In a refusal: the cluster that the caller has met.
pub(crate) const CLUSTER_HEADER: HeaderName = HeaderName::from_static("granary-cluster");
/// For how long a server remembers that another cluster has called.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
/// The most other clusters that it remembers.
const CLUSTERS_MAX: usize = 16;

/// The cluster that a process belongs to. The process learns it after its start, and it never changes. Cheap to clone.
#[derive(Clone)]
pub struct OwnCluster {
    find: Arc<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    found: Arc<OnceLock<(ClusterId, HeaderValue)>>,
}

impl OwnCluster {
    /// The first cluster that `find` returns.
    pub fn new(find: impl Fn() -> Option<ClusterId> + Send + Sync + 'static) -> Self {
        Self { find: Arc::new(find), found: Arc::default() }
    }

    /// For a client that belongs to no cluster, and so may call any.
    pub fn none() -> Self {
        Self::new(|| None)
    }

    fn get(&self) -> Option<&(ClusterId, HeaderValue)> {
        self.found.get().or_else(|| {
            let id = (self.find)()?;
            Some(self.found.get_or_init(|| (id, id.to_string().parse().expect("digits are a header's value"))))
        })
    }

    pub(crate) fn header(&self) -> Option<HeaderValue> {
        self.get().map(|(_, header)| header.clone())
    }
}

impl fmt::Debug for OwnCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OwnCluster").field(&self.found.get().map(|(id, _)| id)).finish()
    }
}

/// The status with which a process tells its caller that they have met the cluster `other`. Nothing was changed.
pub fn other_cluster_status(other: ClusterId, message: String) -> Status {
    let mut status = Status::unavailable(message);
    let value = other.to_string().parse().expect("digits are a header's value");
    status.metadata_mut().insert("granary-cluster", value);
    status
}

/// The cluster in a status from [`other_cluster_status`]; `None` for any other status.
pub fn other_cluster_of(status: &Status) -> Option<ClusterId> {
    status.metadata().get(CLUSTER_HEADER.as_str())?.to_str().ok()?.parse().ok()
}

/// Refuses the calls of other clusters, and remembers these clusters for a while. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ClusterCheck(Arc<CheckState>);

#[derive(Debug)]
struct CheckState {
    runtime: Runtime,
    own: OwnCluster,
    /// When each cluster's last call was refused.
    refused: Mutex<BTreeMap<ClusterId, Instant>>,
}

impl ClusterCheck {
    /// The check of a server that belongs to `own`.
    pub fn new(runtime: &Runtime, own: OwnCluster) -> Self {
        Self(Arc::new(CheckState { runtime: runtime.clone(), own, refused: Mutex::default() }))
    }

    /// `service` behind this check.
    pub fn guard<S>(&self, service: S) -> SameCluster<S> {
        SameCluster { check: self.clone(), service }
    }

    /// The other clusters whose processes have called in the last 30 seconds.
    pub fn calling_clusters(&self) -> Vec<ClusterId> {
        let (own, now) = (self.0.own.get().map(|(id, _)| *id), self.0.runtime.instant());
        let refused = self.0.refused.lock();
        let recent = refused.iter().filter(|(cluster, at)| Some(**cluster) != own && now < **at + REMEMBERED_FOR);
        recent.map(|(cluster, _)| *cluster).collect()
    }

    /// Forgets the calls so far. Processes that still run call again within seconds.
    pub fn forget_callers(&self) {
        self.0.refused.lock().clear();
    }

    /// Refuses a call whose header names another cluster.
    pub(crate) fn admit(&self, caller: Option<&HeaderValue>) -> Result<(), Status> {
        match caller {
            Some(caller) if self.0.own.get().is_none_or(|(_, own)| own != caller) => Err(self.refuse(caller)),
            _ => Ok(()),
        }
    }

    fn refuse(&self, header: &HeaderValue) -> Status {
        let Some(caller) = header.to_str().ok().and_then(|digits| digits.parse::<ClusterId>().ok()) else {
            return Status::invalid_argument(format!("the header {CLUSTER_HEADER} is no cluster id"));
        };
        let (now, mut refused) = (self.0.runtime.instant(), self.0.refused.lock());
        refused.retain(|_, at| now < *at + REMEMBERED_FOR);
        let has_room = refused.len() < CLUSTERS_MAX || refused.contains_key(&caller);
        let is_new = has_room && refused.insert(caller, now).is_none();
        let Some((own, _)) = self.0.own.get() else {
            return Status::unavailable("the process does not belong to a cluster yet");
        };
        if is_new {
            tracing::warn!(cluster = %own, other_cluster = %caller, "refusing the calls of another cluster");
        }
        other_cluster_status(
            *own,
            format!("the process belongs to another cluster: cluster={caller} other_cluster={own}"),
        )
    }
}

/// A service that only answers the processes of its own cluster, and clients that belong to none.
#[derive(Debug, Clone)]
pub struct SameCluster<S> {
    check: ClusterCheck,
    service: S,
}

impl<S: NamedService> NamedService for SameCluster<S> {
    const NAME: &'static str = S::NAME;
}

type Handled = BoxFuture<'static, Result<Response<Body>, Infallible>>;

impl<S> Service<Request<Body>> for SameCluster<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = Handled>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Handled;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Handled {
        match self.check.admit(request.headers().get(CLUSTER_HEADER)) {
            Ok(()) => self.service.call(request),
            Err(refusal) => Box::pin(ready(Ok(refusal.into_http()))),
        }
    }
}
