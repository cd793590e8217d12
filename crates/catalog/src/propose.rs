//! Proposes a command to the meta group, for a process that has no router.

use std::time::Duration;

use granary_proto::internal::meta_client::MetaClient;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{MetaCommand, ProposeRequest, meta_reply};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};
use tokio::time::timeout;
use tonic::Code;
use tonic::client::GrpcService;
use tonic::codegen::{Body, Bytes, StdError};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(20);

/// Proposes a command that is safe to repeat, through one node after the other. `what` names what the command changes.
///
/// # Errors
/// `Forbidden`; `Unknown` if no node has answered. An error of the command itself is in the reply.
pub async fn propose<T>(
    runtime: &Runtime,
    nodes: &[T],
    what: &str,
    command: Command,
) -> Result<Option<meta_reply::Result>, Error>
where
    T: GrpcService<tonic::body::Body, Error: Into<StdError>> + Clone,
    T::ResponseBody: Body<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
{
    let request = ProposeRequest { command: Some(MetaCommand { command: Some(command) }) };
    let (deadline, mut last_error) = (runtime.instant() + TIMEOUT, "no answer".to_owned());
    for node in nodes.iter().cycle() {
        match timeout(ATTEMPT_TIMEOUT, MetaClient::new(node.clone()).propose(request.clone())).await {
            Ok(Ok(response)) => {
                return Ok(response.into_inner().reply.and_then(|reply| reply.result));
            }
            Ok(Err(status)) if matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) => {
                let message =
                    format!("changing {what} needs the credentials of Granary's processes: {}", status.message());
                return Err(Error::new(ErrorKind::Forbidden, message));
            }
            Ok(Err(status)) => status.message().clone_into(&mut last_error),
            Err(_) => {}
        }
        if runtime.instant() >= deadline {
            break;
        }
        runtime.sleep(RETRY_INTERVAL).await;
    }
    Err(Error::new(ErrorKind::Unknown, format!("{what} may not be recorded in the catalog: {last_error}")))
}
