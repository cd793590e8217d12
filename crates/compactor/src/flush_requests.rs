//! Fetches from the nodes which tables readers are waiting for.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use granary_catalog::CatalogView;
use granary_catalog::watch::own_cluster;
use granary_proto::internal::TakeFlushRequestRequest;
use granary_proto::internal::change_log_client::ChangeLogClient;
use granary_runtime::Runtime;
use granary_transport::ChannelPool;
use tokio::sync::watch;

use crate::flush::FlushScope;

/// How long a node may wait for a request before it responds.
const POLL_WAIT: Duration = Duration::from_secs(10);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// The requests that no flush has served yet. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct FlushRequests(watch::Sender<Option<BTreeSet<u32>>>);

impl FlushRequests {
    /// Waits until there is a request.
    pub(crate) async fn any(&self) {
        self.0.subscribe().wait_for(Option::is_some).await.expect("this is a sender");
    }

    pub(crate) fn take(&self) -> Option<FlushScope> {
        self.0.send_replace(None).map(FlushScope::Requested)
    }

    /// Polls all nodes of the catalog. Ends with the catalog's updates.
    pub(crate) async fn fetch(self, runtime: Runtime, mut catalog: watch::Receiver<Arc<CatalogView>>) {
        let channels = ChannelPool::new(&runtime, granary_transport::Settings::default(), own_cluster(&catalog));
        let addresses = |catalog: &CatalogView| Vec::from_iter(catalog.nodes().iter().map(|it| it.address.clone()));
        loop {
            let polled = addresses(&catalog.borrow());
            let polls = join_all(polled.iter().map(|address| self.poll(&runtime, &channels, address)));
            tokio::select! {
                _ = polls, if !polled.is_empty() => {}
                has_changed = async { catalog.wait_for(|now| addresses(now) != polled).await.is_ok() } => {
                    if !has_changed {
                        return;
                    }
                }
            }
        }
    }

    async fn poll(&self, runtime: &Runtime, channels: &ChannelPool, address: &str) {
        let request = TakeFlushRequestRequest { wait_ms: POLL_WAIT.as_millis() as u32 };
        loop {
            let call =
                async { ChangeLogClient::new(channels.get(address).ok()?).take_flush_request(request).await.ok() };
            match tokio::time::timeout(2 * POLL_WAIT, call).await.ok().flatten().map(|it| it.into_inner().request) {
                Some(Some(request)) => self.0.send_modify(|wanted| request.add_to(wanted)),
                Some(None) => {}
                None => runtime.sleep(PAUSE_AFTER_FAILURE).await,
            }
        }
    }
}
