//! The requests of waiting readers to flush some tables at once, until a compactor takes them.
//!
//! A reader repeats its request for as long as it waits, so a request may be lost.

use std::collections::BTreeSet;
use std::time::Duration;

use granary_proto::internal::FlushRequest;
use tokio::sync::watch;

/// The requests to all replicas of a node, merged into one.
#[derive(Debug, Clone, Default)]
pub(crate) struct FlushRequests(watch::Sender<Option<BTreeSet<u32>>>);

impl FlushRequests {
    pub(crate) fn add(&self, request: &FlushRequest) {
        self.0.send_modify(|wanted| request.add_to(wanted));
    }

    /// Waits for a request, for at most `limit`.
    pub(crate) async fn take(&self, limit: Duration) -> Option<FlushRequest> {
        tokio::time::timeout(limit, async { self.0.subscribe().wait_for(Option::is_some).await.map(drop) }).await.ok();
        self.0.send_replace(None).map(|groups| FlushRequest { feature_groups: Vec::from_iter(groups) })
    }
}
