//! The client of the ledgers of the nodes.
//!
//! All processes call the same few nodes, and take the response of the first node that responds, in the order of ids. So
//! they agree on a ledger without an election, and the next ledger has all reports when a node fails.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use granary_catalog::CatalogView;
use granary_catalog::watch::own_cluster;
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::usage_ledger_client::UsageLedgerClient;
use granary_proto::internal::{DailyUsage, QuotaShare, ReadDailyUsageRequest, UsageReport};
use granary_proto::v1::{GetUsageRequest, Usage};
use granary_runtime::Runtime;
use granary_transport::{Channel, ChannelPool};
use granary_types::FeatureGroupId;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Response, Status};

const NODES_AT_ONCE: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct LedgerClient {
    catalog: watch::Receiver<Arc<CatalogView>>,
    channels: ChannelPool,
}

impl LedgerClient {
    pub(crate) fn new(runtime: &Runtime, catalog: watch::Receiver<Arc<CatalogView>>) -> Self {
        Self {
            channels: ChannelPool::new(runtime, granary_transport::Settings::default(), own_cluster(&catalog)),
            catalog,
        }
    }

    pub(crate) async fn report(&self, report: &UsageReport) -> Option<Vec<QuotaShare>> {
        Some(self.call(|mut node| async move { node.report_usage(report.clone()).await }).await?.swap_remove(0).shares)
    }

    pub(crate) async fn usage(&self) -> Option<Vec<Usage>> {
        Some(self.call(|mut node| async move { node.get_usage(GetUsageRequest {}).await }).await?.swap_remove(0).usage)
    }

    /// The rows of all nodes that respond, because a node that was restarted lacks those of stopped processes.
    pub(crate) async fn daily_usage(&self, group: Option<FeatureGroupId>) -> Option<Vec<DailyUsage>> {
        let request = ReadDailyUsageRequest { feature_group: group.map(|group| group.0) };
        let responses = self.call(|mut node| async move { node.read_daily_usage(request).await }).await?;
        Some(responses.into_iter().flat_map(|response| response.rows).collect())
    }

    /// Returns at least one response, in the order of the nodes.
    async fn call<T, F>(&self, send: impl Fn(UsageLedgerClient<Channel>) -> F) -> Option<Vec<T>>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let view = Arc::clone(&self.catalog.borrow());
        for nodes in view.nodes().chunks(NODES_AT_ONCE) {
            let mut calls = Vec::new();
            for channel in nodes.iter().filter_map(|node| self.channels.get(&node.address).ok()) {
                calls.push(timeout(
                    TIMEOUT,
                    send(UsageLedgerClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX)),
                ));
            }
            let responses: Vec<T> =
                join_all(calls).await.into_iter().flatten().flatten().map(Response::into_inner).collect();
            if !responses.is_empty() {
                return Some(responses);
            }
        }
        tracing::debug!("no ledger of usage responds");
        None
    }
}

impl fmt::Debug for LedgerClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerClient").finish_non_exhaustive()
    }
}
