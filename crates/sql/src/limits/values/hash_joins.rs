//! Predicts the size of a hash join's batches from the keys of its inputs.
//!
//! Stored records can be large, and most match few rows. So assuming that each row matches all others would refuse ordinary
//! joins. The matches are only looked up if the largest rows could exceed the limit.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch};
use datafusion::common::hash_utils::{RandomState, create_hashes};
use datafusion::common::{JoinType, NullEquality, Result};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use parking_lot::Mutex;

use super::budget::Account;
use super::sizes::{has_large_types, row_sizes};

/// Refuses a batch of the probe side whose matches are too large.
#[derive(Debug)]
pub(super) struct MatchCheck {
    /// Of the build side and of the probe side.
    keys: [Vec<Arc<dyn PhysicalExpr>>; 2],
    /// Whether the join copies whole rows for each match, or only keys.
    copies_rows: bool,
    nulls_match: bool,
    is_partitioned: bool,
    batch_rows: usize,
    /// By partition, if the build side is partitioned.
    builds: Mutex<HashMap<usize, BuildSide>>,
    /// By partition.
    outputs: Mutex<HashMap<usize, Output>>,
    memory: MemoryReservation,
}

#[derive(Debug, Default)]
struct BuildSide {
    rows: Vec<Row>,
    row_bytes_max: usize,
    is_probed: bool,
    is_sorted: bool,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    key_hash: u32,
    bytes: u32,
}

/// The batch that a partition is filling, and the size of its largest batch.
#[derive(Debug, Default)]
struct Output {
    rows: usize,
    bytes: usize,
    peak_bytes: usize,
}

impl MatchCheck {
    /// `None` if no row can be large.
    pub(super) fn of(join: &HashJoinExec, batch_rows: usize, pool: &Arc<dyn MemoryPool>) -> Option<Self> {
        let (build, probe) = join.on().iter().cloned().unzip();
        let returns_pairs =
            matches!(join.join_type(), JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full);
        (has_large_types(&join.left().schema()) || has_large_types(&join.right().schema())).then(|| Self {
            keys: [build, probe],
            copies_rows: returns_pairs || join.filter().is_some(),
            nulls_match: join.null_equality() == NullEquality::NullEqualsNull,
            is_partitioned: *join.partition_mode() == PartitionMode::Partitioned,
            batch_rows,
            builds: Mutex::default(),
            outputs: Mutex::default(),
            memory: MemoryConsumer::new("row sizes of a join").register(pool),
        })
    }

    /// Takes a batch of the build side (0), or checks a batch of the probe side (1).
    pub(super) fn check(&self, side: usize, partition: usize, batch: &RecordBatch, account: &Account) -> Result<()> {
        let keys = self.keys[side].iter().map(|key| key.evaluate(batch)?.into_array(batch.num_rows()));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        let sizes = row_sizes(if self.copies_rows { batch.columns() } else { &keys[..] }, batch.num_rows());
        let row_bytes_max = sizes.iter().copied().max().unwrap_or(0);
        let index = if self.is_partitioned { partition } else { 0 };
        if side == 0 {
            return self.add_build_rows(index, self.rows(&keys, &sizes)?, row_bytes_max);
        }
        let mut builds = self.builds.lock();
        let build = builds.entry(index).or_default();
        build.is_probed = true;
        if account.allows(0, (build.row_bytes_max + row_bytes_max) * self.batch_rows, self.batch_rows) {
            return Ok(());
        }
        let mut outputs = self.outputs.lock();
        let output = outputs.entry(partition).or_default();
        for row in self.rows(&keys, &sizes)? {
            let matches = build.largest_matches(row.key_hash, self.batch_rows);
            output.rows += matches.len();
            output.bytes += matches.iter().map(|it| it.bytes as usize + row.bytes as usize).sum::<usize>();
            output.peak_bytes = output.peak_bytes.max(output.bytes);
            if output.rows >= self.batch_rows {
                (output.rows, output.bytes) = (0, 0);
            }
        }
        // The join copies the matches, and then copies these copies into a full batch.
        account.check_copies("join", 2 * outputs.values().map(|it| it.peak_bytes).sum::<usize>(), 1)
    }

    fn add_build_rows(&self, index: usize, rows: Vec<Row>, row_bytes_max: usize) -> Result<()> {
        let mut builds = self.builds.lock();
        let build = builds.entry(index).or_default();
        // A recursive query runs the join again.
        if build.is_probed {
            self.memory.shrink(size_of_val(&build.rows[..]));
            *build = BuildSide::default();
        }
        self.memory.try_grow(size_of_val(&rows[..]))?;
        build.rows.extend(rows);
        build.row_bytes_max = build.row_bytes_max.max(row_bytes_max);
        Ok(())
    }

    /// The rows that can have a match.
    fn rows(&self, keys: &[ArrayRef], sizes: &[usize]) -> Result<Vec<Row>> {
        let mut hashes = vec![0_u64; sizes.len()];
        create_hashes(keys, &RandomState::default(), &mut hashes)?;
        let nulls: Vec<_> = keys.iter().filter_map(Array::logical_nulls).collect();
        let rows = (0..sizes.len()).filter(|row| self.nulls_match || nulls.iter().all(|it| it.is_valid(*row)));
        let to_row = |row: usize| Row {
            key_hash: (hashes[row] >> 32) as u32,
            bytes: u32::try_from(sizes[row]).unwrap_or(u32::MAX),
        };
        Ok(rows.map(to_row).collect())
    }
}

impl BuildSide {
    fn largest_matches(&mut self, key_hash: u32, count_max: usize) -> &[Row] {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.rows.sort_unstable();
        }
        let end = self.rows.partition_point(|row| row.key_hash <= key_hash);
        let candidates = &self.rows[end.saturating_sub(count_max)..end];
        &candidates[candidates.partition_point(|row| row.key_hash < key_hash)..]
    }
}
