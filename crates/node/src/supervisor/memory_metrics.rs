//! Reads how much memory each part of the node uses, for the metrics.

use std::sync::Arc;

use granary_consensus::SharedLog;
use granary_online_store::{RowCache, outbox_bytes_max};
use tokio::sync::Semaphore;

use crate::memory::{WRITE_ID_BYTES, share};
use crate::replica::Replica;
use crate::{Metrics, Settings};

/// Updates the use and the budget of each part. `queued` is the budget for queued writes that the replicas share.
pub(super) fn export(
    metrics: &Metrics,
    settings: &Settings,
    replicas: &[Arc<Replica>],
    queued: &Semaphore,
    log: &SharedLog,
    row_cache: &RowCache,
) {
    let stores: Vec<_> = replicas.iter().map(|replica| replica.store().status()).collect();
    let change_logs = replicas.iter().map(|replica| replica.store().change_log().bytes).sum();
    let outboxes = replicas.iter().map(|replica| replica.store().outbox().bytes).sum();
    let shard = &settings.shard;
    let outbox_bytes_max = outbox_bytes_max(share(*shard, replicas.len()).change_log_budget_bytes);
    let (engine, engine_cache) = engine_memory(settings, &stores);
    let parts = [
        ("storage_engine", engine, engine_cache),
        ("change_logs", change_logs, shard.change_log_budget_bytes),
        ("raft_log", log.memory_bytes(), settings.raft_log_memory_bytes as u64),
        ("view_outboxes", outboxes, outbox_bytes_max * replicas.len() as u64),
        ("memtables", sum(&stores, |store| store.memtable_bytes), shard.memtable_bytes as u64),
        ("recent_writes", sum(&stores, |store| store.recent_writes * WRITE_ID_BYTES), settings.write_ids_bytes as u64),
        ("row_caches", row_cache.bytes() as u64, shard.row_cache_bytes as u64),
        ("index_caches", sum(&stores, |store| store.index_cache_bytes), shard.index_cache_bytes as u64),
        (
            "queued_writes",
            settings.queued_bytes_max.saturating_sub(queued.available_permits()) as u64,
            settings.queued_bytes_max as u64,
        ),
    ];
    for (part, used, budget) in parts {
        metrics.memory.set(part, used, budget);
    }
}

/// An estimate of the engine's memory, and the size of its cache.
fn engine_memory(settings: &Settings, stores: &[granary_online_store::Status]) -> (u64, u64) {
    let (mut pairs, mut bytes) = (0, 0);
    for store in stores.iter().filter(|store| store.cells > 0) {
        let in_engine = store.row_bytes.saturating_sub(store.loaded_bytes);
        pairs += in_engine / (store.row_bytes / store.cells).max(1);
        bytes += in_engine;
    }
    if settings.is_engine_in_memory {
        return (bytes, 0);
    }
    (granary_store_sled::estimate_memory(settings.sled_cache_bytes, pairs, bytes), settings.sled_cache_bytes)
}

fn sum(stores: &[granary_online_store::Status], bytes: impl Fn(&granary_online_store::Status) -> usize) -> u64 {
    stores.iter().map(|store| bytes(store) as u64).sum()
}
