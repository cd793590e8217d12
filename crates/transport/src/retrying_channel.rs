//! A gRPC channel that repeats a throttled call after the time that the server has named. Such a call has had no effect.

use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use granary_proto::convert::{RETRY_PUSHBACK, retry_after_of};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;
use tower::{Service, ServiceExt};

use crate::credentials::GrpcChannel;

/// The methods that take a stream, which cannot be kept for a retry.
const STREAMING_METHODS: [&str; 3] =
    ["/granary.v1.FeatureStore/Ingest", "/granary.v1.Jobs/Load", "/granary.v1.Query/TrainingSet"];

/// A channel to the public API that backs off. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RetryingChannel {
    channel: GrpcChannel,
    wait_max: Duration,
}

impl RetryingChannel {
    /// No retry begins later than `wait_max` after its call.
    pub fn new(channel: GrpcChannel, wait_max: Duration) -> Self {
        Self { channel, wait_max }
    }

    #[expect(clippy::disallowed_methods, reason = "only the command line uses this channel, in real time")]
    async fn send(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        if STREAMING_METHODS.contains(&request.uri().path()) {
            return self.channel.oneshot(request).await.map_err(to_status);
        }
        let (deadline, (parts, body)) = (Instant::now() + self.wait_max, request.into_parts());
        let message = body.collect().await?.to_bytes();
        loop {
            let request = Request::from_parts(parts.clone(), Body::new(Full::new(message.clone())));
            let mut response = self.channel.clone().oneshot(request).await.map_err(to_status)?;
            let wait = Status::from_header_map(response.headers()).as_ref().and_then(retry_after_of);
            let Some(wait) = wait.filter(|wait| Instant::now() + *wait < deadline) else {
                // Or else a caller that repeats streams would wait a second time.
                response.headers_mut().remove(RETRY_PUSHBACK);
                return Ok(response);
            };
            sleep(wait).await;
        }
    }
}

impl Service<Request<Body>> for RetryingChannel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

fn to_status(error: tonic::transport::Error) -> Status {
    Status::from_error(Box::new(error))
}
