//! Reads the reports that the processes of a cluster send to its nodes.

use std::time::Duration;

use futures::future::join_all;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::meta_client::MetaClient;
use granary_proto::internal::{ProcessReport, StatusRequest};
use granary_transport::Channel;
use granary_types::{Error, ErrorKind};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The newest report of each process, sorted by role and name.
pub fn newest_reports(mut reports: Vec<ProcessReport>) -> Vec<ProcessReport> {
    reports.sort_by(|a, b| (&a.role, &a.name, a.id, a.age_ms).cmp(&(&b.role, &b.name, b.id, b.age_ms)));
    reports.dedup_by_key(|report| report.id);
    reports
}

/// Asks all nodes at once for the [newest reports](newest_reports).
///
/// # Errors
/// `Unavailable` if no node responds.
pub async fn fetch_reports(nodes: impl IntoIterator<Item = Channel>) -> Result<Vec<ProcessReport>, Error> {
    let calls = join_all(nodes.into_iter().map(reports_of));
    let responses: Vec<_> = calls.await.into_iter().flatten().collect();
    if responses.is_empty() {
        return Err(Error::new(ErrorKind::Unavailable, "no node responds with the reports of the processes"));
    }
    Ok(newest_reports(responses.concat()))
}

async fn reports_of(node: Channel) -> Option<Vec<ProcessReport>> {
    let mut client = MetaClient::new(node).max_decoding_message_size(MESSAGE_LEN_MAX);
    Some(timeout(TIMEOUT, client.status(StatusRequest {})).await.ok()?.ok()?.into_inner().processes)
}
