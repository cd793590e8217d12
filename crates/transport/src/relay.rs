//! Relays: a call that goes through one node to another, which the caller cannot reach itself.
//!
//! The call keeps its body and its headers. Its path gets a prefix, and a header names the target.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use granary_proto::convert::never_connected;
use http::header::AUTHORIZATION;
use http::{HeaderName, Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::{Service, ServiceExt};

use crate::{CallResult, Channel, Transport};

const TARGET_HEADER: HeaderName = HeaderName::from_static("granary-relay-to");

impl Channel {
    /// A channel to the node with the id `target`, through the node of this channel.
    #[must_use]
    pub fn relaying_to(self, target: u64) -> Self {
        Self::over(Arc::new(Relayed { relay: self, target }))
    }
}

#[derive(Debug)]
struct Relayed {
    relay: Channel,
    target: u64,
}

impl Transport for Relayed {
    fn call(&self, mut request: Request<Body>) -> BoxFuture<'static, CallResult> {
        let (relay, path) = (self.relay.clone(), format!("/{}{}", Relay::NAME, request.uri().path()));
        request.headers_mut().insert(TARGET_HEADER, self.target.into());
        Box::pin(async move {
            *request.uri_mut() = path.parse()?;
            relay.oneshot(request).await
        })
    }
}

/// The service that passes calls on. Cheap to clone.
#[derive(Clone)]
pub struct Relay(Arc<dyn Fn(u64) -> Option<Channel> + Send + Sync>);

impl Relay {
    /// `channel_to` finds the nodes of the cluster by their ids, so nothing else can be called.
    pub fn new(channel_to: impl Fn(u64) -> Option<Channel> + Send + Sync + 'static) -> Self {
        Self(Arc::new(channel_to))
    }

    async fn pass_on(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (mut parts, body) = request.into_parts();
        let target = parts.headers.remove(TARGET_HEADER).and_then(|id| id.to_str().ok()?.parse().ok());
        let channel =
            target.and_then(&*self.0).ok_or_else(|| Status::unavailable("the relay does not know the node"))?;
        let path = parts.uri.path().strip_prefix(&format!("/{}", Self::NAME)).and_then(|path| path.parse().ok());
        parts.uri = path.ok_or_else(|| Status::invalid_argument("the path of a relayed call is invalid"))?;
        // The channel presents the credentials of this node.
        parts.headers.remove(AUTHORIZATION);
        parts.extensions.clear();
        channel.oneshot(Request::from_parts(parts, body)).await.map_err(|error| match Status::from_error(error) {
            unsent if never_connected(&unsent) => Status::unavailable("the relay cannot connect to the node either"),
            lost => Status::unknown(format!("the relay has lost the node: {}", lost.message())),
        })
    }
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Relay")
    }
}

impl NamedService for Relay {
    const NAME: &'static str = "granary.internal.v1.Relay";
}

impl Service<Request<Body>> for Relay {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let passed = self.clone().pass_on(request);
        Box::pin(async move { Ok(passed.await.unwrap_or_else(Status::into_http)) })
    }
}
