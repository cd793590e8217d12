//! The history of a feature group in the offline store.

use std::collections::HashMap;

use anyhow::Context;
use granary_proto::v1::WaitForOfflineRequest;

use super::Demo;
use super::columns::integers;
use crate::client::QueryClient;

/// Much longer than the usual few seconds, for a busy machine.
const CATCH_UP_TIMEOUT_MS: u32 = 240_000;

/// The number of rows in the history of a feature group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Rows {
    /// Rows of puts.
    pub(super) put: usize,
    /// Rows of deletions.
    pub(super) deleted: usize,
}

/// The histories before the demo, by feature group. They are empty on a new cluster.
pub(super) type Before = HashMap<&'static str, Rows>;

/// Waits until the offline store has all writes of a feature group.
///
/// # Errors
/// When this takes too long.
pub(super) async fn wait_until_caught_up(demo: &Demo, group: &str) -> anyhow::Result<()> {
    let request = WaitForOfflineRequest {
        feature_group: group.to_owned(),
        timeout_ms: CATCH_UP_TIMEOUT_MS,
        reads: String::new(),
    };
    let response = demo.client.call(QueryClient::wait_for_offline, request).await?;
    if !response.caught_up {
        anyhow::bail!("the offline store did not catch up, {} events of {group} are pending", response.pending_events);
    }
    Ok(())
}

/// Counts the rows in the history of a feature group.
pub(super) async fn rows_of(demo: &Demo, group: &str) -> anyhow::Result<Rows> {
    let sql = format!("SELECT count(*) AS n, count(CASE WHEN is_deleted THEN 1 END) AS deleted FROM {group}");
    let batches = demo.client.sql(&sql).await?;
    let batch = batches.iter().find(|batch| batch.num_rows() == 1).context("a count has one row")?;
    let number = |name| anyhow::Ok(usize::try_from(integers(batch, name)?.value(0))?);
    let deleted = number("deleted")?;
    Ok(Rows { put: number("n")? - deleted, deleted })
}
