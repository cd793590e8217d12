//! The middleware in front of the internal services. They are for Granary's own processes, except for the calls that
//! [`required_by`] lists, so a new call is closed by default.

use std::task::{Context, Poll};

use futures::StreamExt;
use futures::future::BoxFuture;
use granary_auth::{AccessControl, Action, CLUSTER, Caller, Resource};
use granary_proto::convert::{authentication_status, status_of};
use granary_tls::ConnectionInfo;
use http_body_util::{BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tower::{Service, ServiceExt};

enum Requirement {
    Nothing,
    Permission(Action),
    ClusterPeer,
}

fn required_by(path: &str) -> Requirement {
    match path.strip_prefix("/granary.internal.v1.").unwrap_or(path) {
        "/grpc.health.v1.Health/Check" | "/grpc.health.v1.Health/Watch" => Requirement::Nothing,
        "Meta/WatchCatalog"
        | "Meta/Hello"
        | "Meta/Status"
        | "Admin/DescribeCluster"
        | "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo" => {
            Requirement::Permission(Action::DescribeCluster)
        }
        "Admin/ChangeCluster" | "Admin/ForgetRole" => Requirement::Permission(Action::ChangeCluster),
        _ => Requirement::ClusterPeer,
    }
}

/// Internal services behind authentication and authorization.
#[derive(Debug, Clone)]
pub struct Authorized<S> {
    pub(crate) access: AccessControl,
    pub(crate) service: S,
}

impl<S: NamedService> NamedService for Authorized<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Authorized<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { access, service } = self.clone();
        Box::pin(async move {
            let (mut parts, body) = request.into_parts();
            match authorize(&access, &mut parts).await {
                Ok(()) => {
                    let body = until_revoked(body, parts.extensions.get());
                    service.oneshot(Request::from_parts(parts, body)).await
                }
                Err(status) => Ok(status.into_http()),
            }
        })
    }
}

/// Fails a stream of calls at its first message after its key was removed.
fn until_revoked(body: Body, caller: Option<&Caller>) -> Body {
    let Some(caller) = caller.filter(|caller| caller.principal().is_some()).cloned() else { return body };
    let check = move |frame| if caller.is_valid() { frame } else { Err(Status::unavailable("the key was revoked")) };
    Body::new(StreamBody::new(BodyStream::new(body).map(check)))
}

async fn authorize(access: &AccessControl, parts: &mut Parts) -> Result<(), Status> {
    // A browser reaches this port if it has TLS.
    if let Some(connection) = parts.extensions.get().filter(|connection: &&ConnectionInfo| connection.is_tls) {
        access.check_origin(parts, connection).map_err(|error| status_of(&error))?;
    }
    let action = match required_by(parts.uri.path()) {
        Requirement::Nothing => return Ok(()),
        Requirement::Permission(action) => Some(action),
        Requirement::ClusterPeer => None,
    };
    let caller = match parts.extensions.get::<ConnectionInfo>() {
        Some(connection) => access.authenticate(&parts.headers, connection).await,
        // A public port has authenticated the request already.
        None => Caller::of(&parts.extensions),
    };
    let caller = caller.map_err(|error| authentication_status(&error))?;
    // With mutual TLS and no authentication, a certificate is still needed to change the cluster.
    let authorized = match action.filter(|action| *action != Action::ChangeCluster || caller.principal().is_some()) {
        Some(action) => caller.authorize(action, Resource::Cluster),
        None => access.authorize_peer(&caller),
    };
    parts.extensions.insert(caller);
    authorized.map_err(|error| status_of(&error))
}

/// Whether a request comes from an authenticated caller other than Granary's processes.
pub(super) fn is_from_user<T>(request: &tonic::Request<T>) -> bool {
    request.extensions().get::<Caller>().and_then(Caller::principal).is_some_and(|it| &**it.name() != CLUSTER)
}
