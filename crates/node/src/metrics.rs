//! The node's metrics, `granary_node_*`. Labels are shards and reasons, never identifiers of records.

mod cluster;
mod memory;
pub(crate) mod views;

use std::sync::Arc;

use cluster::ClusterMetrics;
use granary_consensus::GroupStatus;
use granary_online_store::StateDigest;
use granary_types::{ReplicaId, ShardId};
use memory::MemoryParts;
use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{CounterVec, Histogram, HistogramOpts, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};

use self::views::ViewMetrics;
use crate::refusals::Refusals;

/// Counters and gauges of one node.
#[derive(Debug)]
pub struct Metrics {
    pub(crate) writes_per_entry: Histogram,
    pub(crate) rebuilds: IntCounterVec,
    pub(crate) stopped: IntCounterVec,
    pub(crate) leadership_transfers: IntCounterVec,
    pub(crate) snapshot_failures: IntCounterVec,
    pub(crate) startup_check_pending: IntGaugeVec,
    pub(crate) reads: IntCounterVec,
    pub(crate) applied_index: IntGaugeVec,
    pub(crate) cells: IntGaugeVec,
    pub(crate) dead_cells: IntGaugeVec,
    pub(crate) memtable_bytes: IntGaugeVec,
    pub(crate) change_log_bytes: IntGaugeVec,
    pub(crate) change_log_events: IntGaugeVec,
    pub(crate) change_log_last: IntGaugeVec,
    pub(crate) change_log_trimmed: IntGaugeVec,
    pub(crate) leader: IntGaugeVec,
    pub(crate) change_log_budget_bytes: IntGaugeVec,
    pub(crate) change_log_pressure: IntGaugeVec,
    pub(crate) refusals: Refusals,
    pub(crate) throttled_entries: IntCounterVec,
    pub(crate) bulk_wait_seconds: CounterVec,
    pub(crate) expired: IntCounterVec,
    pub(crate) loaded_records: IntCounterVec,
    pub(crate) forgotten: IntCounterVec,
    pub(crate) deleted_groups_pending: IntGaugeVec,
    pub(crate) diverged_replicas: IntGaugeVec,
    pub(crate) cluster: ClusterMetrics,
    pub(crate) views: ViewMetrics,
    pub(crate) memory: MemoryParts,
    pub(crate) engine_bytes: IntGauge,
    pub(crate) engine_verified: IntGaugeVec,
    pub(crate) repaired_cells: IntCounterVec,
    pub(crate) row_bytes: IntGaugeVec,
    pub(crate) sstables: IntGaugeVec,
    pub(crate) sstable_bytes: IntGaugeVec,
    pub(crate) sstable_written_bytes: IntCounterVec,
    missing_replicas: IntGaugeVec,
    pub(crate) catching_up: IntGaugeVec,
    has_leader: IntGaugeVec,
    raft_log_bytes: IntGaugeVec,
    compared_index: IntGaugeVec,
    state_hashes: StateHashes,
    /// All gauges whose only label is the shard.
    by_shard: Vec<IntGaugeVec>,
}

impl Metrics {
    /// Registers the node's metrics.
    ///
    /// # Errors
    /// When a name is taken in the registry: two nodes of one process need a registry each.
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let mut shard_gauges = Vec::new();
        let mut by_shard = |name: &str, help: &str| {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["shard"])?;
            registry.register(Box::new(gauge.clone()))?;
            shard_gauges.push(gauge.clone());
            Ok::<_, prometheus::Error>(gauge)
        };
        let counter = |name: &str, help: &str, labels: &[&str]| {
            let counter = IntCounterVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(counter.clone()))?;
            Ok::<_, prometheus::Error>(counter)
        };
        let buckets = prometheus::exponential_buckets(1.0, 2.0, 13)?;
        let writes_per_entry = Histogram::with_opts(
            HistogramOpts::new("granary_node_writes_per_entry", "Client writes in one Raft entry").buckets(buckets),
        )?;
        registry.register(Box::new(writes_per_entry.clone()))?;
        let engine_bytes = IntGauge::new("granary_node_engine_bytes", "Size of the storage engine's files")?;
        registry.register(Box::new(engine_bytes.clone()))?;
        Ok(Self {
            writes_per_entry,
            engine_bytes,
            engine_verified: by_shard(
                "granary_node_engine_is_verified",
                "1 once the replica has compared the storage engine with its SSTables, and reads use the engine",
            )?,
            repaired_cells: counter(
                "granary_node_engine_repaired_cells_total",
                "Cells that were missing, wrong or surplus in the storage engine after a start or a reset",
                &["shard"],
            )?,
            row_bytes: by_shard("granary_node_row_bytes", "Bytes of the replica's keys and cells")?,
            sstables: by_shard("granary_node_sstables", "SSTables that hold the replica's rows")?,
            sstable_bytes: by_shard("granary_node_sstable_bytes", "Size of the SSTables, obsolete ones included")?,
            sstable_written_bytes: counter(
                "granary_node_sstable_written_bytes_total",
                "Bytes that checkpoints and merges wrote to SSTables",
                &["shard"],
            )?,
            rebuilds: counter(
                "granary_node_replica_rebuilds_total",
                "Replicas whose state was rebuilt from snapshot and Raft log",
                &["shard", "reason"],
            )?,
            stopped: counter(
                "granary_node_stopped_replicas_total",
                "Replicas that stopped until they are replaced or an operator acts",
                &["shard", "reason"],
            )?,
            leadership_transfers: counter(
                "granary_node_leadership_transfers_total",
                "Leadership transfers because the leader's disk stalled or another replica is the preferred leader",
                &["shard", "reason"],
            )?,
            snapshot_failures: counter(
                "granary_node_snapshot_failures_total",
                "Snapshots that could not be written; the Raft log is not purged until one is",
                &["shard"],
            )?,
            startup_check_pending: by_shard(
                "granary_node_startup_check_pending",
                "1 while the replica waits for the other members to report its log progress",
            )?,
            reads: counter("granary_node_reads_total", "Keys read", &["shard", "consistency"])?,
            applied_index: by_shard("granary_node_applied_index", "Index of the last Raft entry that was applied")?,
            cells: by_shard("granary_node_cells", "Records in the online store, marks of deleted ones included")?,
            dead_cells: by_shard("granary_node_dead_cells", "Cells of deleted and expired records, which have no row")?,
            memtable_bytes: by_shard("granary_node_memtable_bytes", "Bytes in the memtable")?,
            change_log_bytes: by_shard("granary_node_change_log_bytes", "Bytes of events not yet committed offline")?,
            change_log_events: by_shard("granary_node_change_log_events", "Events not yet committed offline")?,
            change_log_last: by_shard("granary_node_change_log_last_sequence", "Sequence number of the newest event")?,
            change_log_trimmed: by_shard(
                "granary_node_change_log_trimmed_sequence",
                "Sequence number up to which events are committed offline and removed from the change log",
            )?,
            leader: by_shard("granary_node_is_leader", "1 if this node leads the shard")?,
            change_log_budget_bytes: by_shard(
                "granary_node_change_log_budget_bytes",
                "Limit of granary_node_change_log_bytes, 0 for none",
            )?,
            change_log_pressure: by_shard(
                "granary_node_change_log_pressure_level",
                "0 normal, 1 from 50 % of the budget (alert), 2 from 75 % (throttled), 3 from 95 % (writes refused)",
            )?,
            refusals: Refusals::new(counter(
                "granary_node_refused_writes_total",
                "Writes that the leader refused, for the reason memory, change_log_full or queue_full",
                &["shard", "reason"],
            )?),
            throttled_entries: counter(
                "granary_node_throttled_entries_total",
                "Raft entries that the leader delayed",
                &["shard", "reason"],
            )?,
            bulk_wait_seconds: {
                let help = "Time for which leaders held back ingests, large batches and loads, summed over shards";
                let counter = CounterVec::new(Opts::new("granary_node_bulk_wait_seconds_total", help), &["reason"])?;
                registry.register(Box::new(counter.clone()))?;
                counter
            },
            views: ViewMetrics::register(registry)?,
            loaded_records: counter(
                "granary_node_loaded_records_total",
                "Rows of bulk loads that the leader has stored, or found superseded",
                &["shard", "outcome"],
            )?,
            expired: counter(
                "granary_node_expired_records_total",
                "Expired records that the leader removed from the online store",
                &["shard"],
            )?,
            forgotten: counter(
                "granary_node_forgotten_cells_total",
                "Cells of deleted and expired records that the leader told the shard to forget",
                &["shard"],
            )?,
            deleted_groups_pending: by_shard(
                "granary_node_deleted_groups_pending",
                "Deleted feature groups whose rows are not all removed from the replica yet",
            )?,
            diverged_replicas: by_shard(
                "granary_node_diverged_replicas",
                "Replicas whose state differs from the leader's at the same index (RG-2); must be 0",
            )?,
            cluster: ClusterMetrics::register(registry)?,
            memory: MemoryParts::register(registry)?,
            missing_replicas: by_shard(
                "granary_node_missing_replicas",
                "Replicas that do not respond to the shard's leader; 0 on the others",
            )?,
            catching_up: by_shard(
                "granary_node_is_catching_up",
                "1 until the replica has caught up with its leader after its start",
            )?,
            has_leader: by_shard(
                "granary_node_has_leader",
                "1 if the replica knows a leader of its group; shard 0 is the meta group",
            )?,
            raft_log_bytes: by_shard(
                "granary_node_raft_log_bytes",
                "Size of the replica's entries in the Raft log; shard 0 is the meta group",
            )?,
            compared_index: {
                let help = "Last index at which the replica's state was equal to the leader's";
                let gauge =
                    IntGaugeVec::new(Opts::new("granary_node_consistency_check_index", help), &["shard", "replica"])?;
                registry.register(Box::new(gauge.clone()))?;
                gauge
            },
            state_hashes: StateHashes::register(registry)?,
            by_shard: shard_gauges,
        })
    }

    /// Removes the gauges of a replica that no longer runs here.
    pub(crate) fn remove_replica(&self, shard: ShardId) {
        let shard = shard.to_string();
        for gauge in &self.by_shard {
            // An error means that it had no value.
            let _ = gauge.remove_label_values(&[&shard]);
        }
    }

    /// Sets the last index at which another replica's state was equal to the leader's.
    pub(crate) fn set_compared_index(&self, shard: ShardId, replica: ReplicaId, index: u64) {
        let labels = [shard.to_string(), replica.to_string()];
        self.compared_index.with_label_values(&labels).set(i64::try_from(index).unwrap_or(i64::MAX));
    }

    /// Sets how many replicas differ from the leader's.
    pub(crate) fn set_diverged_replicas(&self, shard: ShardId, count: usize) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.diverged_replicas.with_label_values(&[&shard.to_string()]).set(count);
    }

    /// Sets how many replicas do not respond to this one, which leads the shard.
    pub(crate) fn set_missing_replicas(&self, shard: ShardId, count: usize) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.missing_replicas.with_label_values(&[&shard.to_string()]).set(count);
    }

    /// Replaces the newest digests of all replicas.
    pub(crate) fn set_state_hashes(&self, newest: Vec<LabelledDigest>) {
        *self.state_hashes.newest.lock() = newest;
    }

    /// Updates what is read from a running Raft group, of a shard or the meta group.
    pub(crate) fn export_group(&self, shard: ShardId, group: &GroupStatus) {
        let shard = shard.to_string();
        self.has_leader.with_label_values(&[&shard]).set(i64::from(group.leader.is_some()));
        let log_bytes = i64::try_from(group.log_bytes).unwrap_or(i64::MAX);
        self.raft_log_bytes.with_label_values(&[&shard]).set(log_bytes);
    }
}

/// A digest with its labels: shard and replica.
type LabelledDigest = ([String; 2], StateDigest);

/// Gauges of the state hashes and their indexes, which always belong together when they are scraped.
///
/// A gauge is a float with 53 bits, so it has the low 52 bits of the hash: enough to compare replicas. `granary status`
/// and the consistency checker use all 128.
#[derive(Debug, Clone)]
struct StateHashes {
    hash: IntGaugeVec,
    index: IntGaugeVec,
    newest: Arc<Mutex<Vec<LabelledDigest>>>,
}

impl StateHashes {
    fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let gauge = |name: &str, help: &str| IntGaugeVec::new(Opts::new(name, help), &["shard", "replica"]);
        let hashes = Self {
            hash: gauge(
                "granary_node_state_hash",
                "Low 52 bits of the state hash; equal on replicas with the same granary_node_state_hash_index",
            )?,
            index: gauge(
                "granary_node_state_hash_index",
                "Index of the Raft entry after which granary_node_state_hash was taken",
            )?,
            newest: Arc::default(),
        };
        registry.register(Box::new(hashes.clone()))?;
        Ok(hashes)
    }
}

impl Collector for StateHashes {
    fn desc(&self) -> Vec<&Desc> {
        [self.hash.desc(), self.index.desc()].concat()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let newest = self.newest.lock();
        self.hash.reset();
        self.index.reset();
        for (labels, digest) in &*newest {
            let low_bits = i64::try_from(digest.state_hash & ((1 << 52) - 1)).expect("52 bits");
            self.hash.with_label_values(labels).set(low_bits);
            self.index.with_label_values(labels).set(i64::try_from(digest.index).unwrap_or(i64::MAX));
        }
        [self.hash.collect(), self.index.collect()].concat()
    }
}
