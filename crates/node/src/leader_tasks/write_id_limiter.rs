//! Keeps the ids of recent writes within the memory that the node has for them.
//!
//! The ids are replicated state, so the leader proposes which of them all replicas forget. Those of the last minute
//! always stay, because routers may still retry their writes. If those are too many, ingests are slowed down.

use std::sync::Arc;

use granary_proto::internal::{ForgetWriteIds, shard_command::Command};
use granary_runtime::Runtime;
use granary_types::{NodeId, ShardId};

use crate::Settings;
use crate::local_catalog::LocalCatalog;
use crate::memory::WRITE_ID_BYTES;
use crate::replica::Replica;

/// How often the ids are checked within the time for which they are kept.
const CHECKS_PER_KEPT: u32 = 6;

/// Starts the task for one replica.
pub(super) fn start(
    runtime: &Runtime,
    replica: Arc<Replica>,
    node: NodeId,
    catalog: Arc<LocalCatalog>,
    settings: &Settings,
) {
    let (node_bytes, kept) = (settings.write_ids_bytes, settings.write_ids_kept);
    let kept_nanos = u64::try_from(kept.as_nanos()).unwrap_or(u64::MAX);
    runtime.spawn_until_shutdown("write-id-limiter", async move {
        while replica.next_turn_as_leader(kept / CHECKS_PER_KEPT).await {
            let (view, count) = (catalog.view(), replica.store().status().recent_writes);
            let share = |replicas: usize| node_bytes / WRITE_ID_BYTES / replicas.max(1);
            if count <= share(view.shards().len()) {
                replica.queue().bulk.set_too_many_write_ids(false);
                continue;
            }
            let keep = share(view.replicas_on(node).filter(|(group, _)| group.id != ShardId::META).count());
            if count > keep {
                let before_stamp = replica.runtime().now_nanos().saturating_sub(kept_nanos);
                // The next turn repeats a proposal that fails.
                let _ =
                    replica.propose(Command::ForgetWriteIds(ForgetWriteIds { keep: keep as u64, before_stamp })).await;
            }
            replica.queue().bulk.set_too_many_write_ids(replica.store().status().recent_writes > keep + keep / 4);
        }
    });
}
