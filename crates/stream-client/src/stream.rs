//! Opens one stream after the other, and decides what the end of a stream means for its calls.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use granary_proto::convert::{error_of_status, never_connected};
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use granary_proto::{MESSAGE_LEN_MAX, v1};
use granary_runtime::{Backoff, Runtime};
use granary_transport::{GrpcChannel, coalesce};
use granary_types::{Error, ErrorKind};
use tonic::{Code, Status};

use crate::pending::PendingCalls;

/// The pauses after streams that have brought no reply.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// How a stream has ended.
enum End {
    /// The router has not begun the calls without a reply, and another stream may take them.
    Drained,
    /// No call without a reply was begun, and another stream would fail in the same way.
    Refused(Error),
    /// The calls that were sent may have been applied.
    Broken(Error),
}

/// Ends the requests of the open stream, which would otherwise keep its connection open.
struct EndOnDrop(Arc<PendingCalls>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end_stream(None, None);
    }
}

/// Runs until it is dropped.
pub(crate) async fn run_all(runtime: Runtime, channel: GrpcChannel, pending: Arc<PendingCalls>) {
    let (_end, mut backoff) = (EndOnDrop(Arc::clone(&pending)), Backoff::new(BACKOFF_MIN, BACKOFF_MAX));
    let mut client = FeatureStoreClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX);
    loop {
        let number = poll_fn(|context| pending.poll_needs_stream(context)).await;
        let (calls, clock) = (Arc::clone(&pending), runtime.clone());
        let calls = futures::stream::poll_fn(move |context| calls.poll_unsent(number, clock.instant(), context));
        let end = match client.calls(coalesce(calls).map(|calls| v1::CallsRequest { calls })).await {
            Ok(responses) => receive(responses.into_inner(), &pending, &mut backoff).await,
            Err(status) => refusal(&status),
        };
        match end {
            End::Drained => pending.end_stream(None, None),
            End::Refused(error) => pending.end_stream(Some(&error), Some(&error)),
            End::Broken(error) => pending.end_stream(Some(&error), None),
        }
        runtime.sleep(backoff.next_pause(&runtime)).await;
    }
}

async fn receive(
    mut responses: tonic::Streaming<v1::CallsResponse>,
    pending: &PendingCalls,
    backoff: &mut Backoff,
) -> End {
    let mut was_last = false;
    loop {
        match responses.message().await {
            Ok(Some(v1::CallsResponse { replies, is_last })) => {
                if !replies.is_empty() {
                    backoff.reset();
                }
                was_last = is_last;
                pending.deliver(replies);
            }
            Err(status) if was_last && is_of_server(&status) => return End::Refused(error_of_status(&status)),
            _ if was_last => return End::Drained,
            Ok(None) => return broken("the stream has ended early"),
            Err(status) => return broken(status.message()),
        }
    }
}

/// The end of a stream that has got no response.
fn refusal(status: &Status) -> End {
    match status.code() {
        _ if never_connected(status) => End::Refused(Error::new(ErrorKind::Unavailable, status.message())),
        Code::Unimplemented => {
            End::Refused(Error::invalid("the server has no stream of calls: upgrade it, or call a router"))
        }
        Code::Unauthenticated | Code::PermissionDenied => End::Refused(error_of_status(status)),
        _ => broken(status.message()),
    }
}

/// Whether the server has sent a status, and not the connection.
fn is_of_server(status: &Status) -> bool {
    std::error::Error::source(status).is_none()
}

fn broken(reason: &str) -> End {
    End::Broken(Error::outcome_unknown(&format!("the connection broke: {reason}")))
}
