//! Records the cluster's warehouse in the catalog.

use std::time::Duration;

use granary_proto::internal::meta_client::MetaClient;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{MetaCommand, ProposeRequest, SetWarehouse, meta_reply};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};
use tokio::time::timeout;
use tonic::client::GrpcService;
use tonic::codegen::{Body, Bytes, StdError};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(20);

/// Proposes the change through one node after the other. `nodes` are the channels of a server or of a command.
///
/// # Errors
/// `InUse` if the catalog has another warehouse; `Unknown` if no node has answered.
pub(crate) async fn set_warehouse<T>(runtime: &Runtime, nodes: &[T], change: SetWarehouse) -> Result<(), Error>
where
    T: GrpcService<tonic::body::Body, Error: Into<StdError>> + Clone,
    T::ResponseBody: Body<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
{
    let request = ProposeRequest { command: Some(MetaCommand { command: Some(Command::SetWarehouse(change)) }) };
    let (deadline, mut last_error) = (runtime.instant() + TIMEOUT, "no answer".to_owned());
    for node in nodes.iter().cycle() {
        match timeout(ATTEMPT_TIMEOUT, MetaClient::new(node.clone()).propose(request.clone())).await {
            Ok(Ok(response)) => {
                return match response.into_inner().reply.and_then(|reply| reply.result) {
                    Some(meta_reply::Result::Error(error)) => Err(Error::new(ErrorKind::InUse, error.message)),
                    _ => Ok(()),
                };
            }
            Ok(Err(status)) => status.message().clone_into(&mut last_error),
            Err(_) => {}
        }
        if runtime.instant() >= deadline {
            break;
        }
        runtime.sleep(RETRY_INTERVAL).await;
    }
    Err(Error::new(ErrorKind::Unknown, format!("the warehouse may not be recorded in the catalog: {last_error}")))
}
