//! The time by which runs are due. A run that is made early misses events, so no single clock may decide that.

use std::time::Duration;

use futures::future::join_all;
use granary_catalog::NodeEntry;
use granary_proto::internal::HelloRequest;
use granary_proto::internal::meta_client::MetaClient;
use granary_types::{Error, ErrorKind};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::Context;

/// For how long a reading of the nodes' clocks is used.
const READING_AGE_MAX: Duration = Duration::from_secs(30);
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The last median of the nodes' clocks in milliseconds since the Unix epoch, and when it was read.
#[derive(Debug, Default)]
pub(super) struct ClusterClock(Mutex<Option<(u64, Instant)>>);

impl ClusterClock {
    /// The earlier of this process's clock and the median of the nodes' clocks, in milliseconds since the Unix epoch.
    pub(super) async fn now_ms(&self, context: &Context) -> Result<u64, Error> {
        let mut last = self.0.lock().await;
        let reading = match last.filter(|(_, read_at)| context.runtime.instant() < *read_at + READING_AGE_MAX) {
            Some(reading) => reading,
            None => *last.insert(read_median(context).await?),
        };
        Ok(advanced(reading, context.runtime.instant()).min(context.runtime.now_millis()))
    }
}

fn advanced((time_ms, read_at): (u64, Instant), now: Instant) -> u64 {
    time_ms + (now - read_at).as_millis() as u64
}

async fn read_median(context: &Context) -> Result<(u64, Instant), Error> {
    let read = |node: NodeEntry| async move {
        let mut client = MetaClient::new(context.query.replicas().channel(&node.address).ok()?);
        let hello = tokio::time::timeout(NODE_TIMEOUT, client.hello(HelloRequest {})).await.ok()?.ok()?;
        Some((hello.into_inner().now_ms, context.runtime.instant()))
    };
    let nodes = context.catalog.borrow().nodes().to_vec();
    let mut readings: Vec<_> = join_all(nodes.into_iter().map(read)).await.into_iter().flatten().collect();
    let now = context.runtime.instant();
    readings.sort_unstable_by_key(|reading| advanced(*reading, now));
    let median = readings.get(readings.len().saturating_sub(1) / 2).copied();
    median.ok_or_else(|| Error::new(ErrorKind::Unavailable, "no node has told its time"))
}
