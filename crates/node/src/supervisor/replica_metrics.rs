//! Reads the metrics that describe the running replicas.

use std::sync::Arc;

use granary_online_store::EngineState;
use prometheus::{IntCounterVec, IntGaugeVec};

use crate::Metrics;
use crate::replica::Replica;

/// Updates what is read from the running replicas.
pub(super) fn export(metrics: &Metrics, replicas: &[Arc<Replica>]) {
    let newest_digest = |replica: &Arc<Replica>| {
        let digest = replica.store().digests().pop()?;
        Some(([replica.shard().to_string(), replica.group().spec().replica.to_string()], digest))
    };
    metrics.set_state_hashes(replicas.iter().filter_map(newest_digest).collect());
    for replica in replicas {
        let shard = replica.shard().to_string();
        let (status, log) = (replica.store().status(), replica.store().change_log());
        let set = |gauge: &IntGaugeVec, value: u64| {
            gauge.with_label_values(&[&shard]).set(i64::try_from(value).unwrap_or(i64::MAX));
        };
        set(&metrics.cells, status.cells);
        set(&metrics.dead_cells, status.dead_cells);
        set(&metrics.row_bytes, status.row_bytes);
        set(&metrics.sstables, status.sstables as u64);
        set(&metrics.sstable_bytes, status.sstable_bytes);
        set(&metrics.engine_verified, u64::from(status.engine == EngineState::Verified));
        set_counter(&metrics.sstable_written_bytes, &shard, status.sstable_bytes_written);
        set_counter(&metrics.repaired_cells, &shard, status.repaired_cells);
        set(&metrics.memtable_bytes, status.memtable_bytes as u64);
        set(&metrics.change_log_bytes, log.bytes);
        set(&metrics.change_log_events, log.last_sequence - log.trimmed_sequence);
        set(&metrics.change_log_last, log.last_sequence);
        set(&metrics.change_log_trimmed, log.trimmed_sequence);
        let group = replica.group().status();
        metrics.export_group(replica.shard(), &group);
        set(&metrics.catching_up, u64::from(!replica.has_caught_up()));
        set_counter(&metrics.snapshot_failures, &shard, group.stats.snapshots_failed);
        set(&metrics.startup_check_pending, u64::from(group.startup_check_pending));
        set(&metrics.leader, u64::from(replica.leads()));
        set(&metrics.applied_index, status.applied_index);
        set(&metrics.change_log_budget_bytes, log.budget_bytes);
        set(&metrics.change_log_pressure, replica.queue().change_log_pressure() as u64);
        metrics.refusals.export(&shard);
    }
}

/// Sets a counter to the replica's own, which starts again at 0 when the replica does.
fn set_counter(counters: &IntCounterVec, shard: &str, count: u64) {
    let counter = counters.with_label_values(&[shard]);
    if count < counter.get() {
        counter.reset();
    }
    counter.inc_by(count.saturating_sub(counter.get()));
}
