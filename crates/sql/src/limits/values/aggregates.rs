//! Checks the results of aggregates, which can collect many rows in one value.
//!
//! An aggregate that runs out of memory returns its partial results and starts again. The next operator holds these rows
//! outside of the memory pool until it has a full batch. Any rows can end up in one batch, so the check counts the largest.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::error::Result;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use parking_lot::Mutex;

use super::budget::{Account, ValueLimits};
use super::sizes::{SMALL_BYTES, has_large_types, row_sizes};

/// Refuses an aggregate whose largest rows are too large to be in memory together.
#[derive(Debug)]
pub(crate) struct ResultCheck {
    /// A batch for each partition.
    rows_max: usize,
    largest: Mutex<LargestRows>,
    account: Account,
}

#[derive(Debug, Default)]
struct LargestRows {
    sizes: BinaryHeap<Reverse<usize>>,
    total_bytes: usize,
}

impl ResultCheck {
    /// `None` unless the operator is an aggregate whose rows can be large.
    pub(crate) fn of(plan: &Arc<dyn ExecutionPlan>, limits: &ValueLimits, batch_rows: usize) -> Option<Self> {
        let aggregate = plan.downcast_ref::<AggregateExec>()?;
        (!aggregate.aggr_expr().is_empty() && has_large_types(&plan.schema())).then(|| Self {
            rows_max: batch_rows * plan.output_partitioning().partition_count(),
            largest: Mutex::default(),
            account: limits.budget().account(),
        })
    }

    pub(crate) fn check(&self, batch: &RecordBatch) -> Result<()> {
        let mut sizes = row_sizes(batch.columns(), batch.num_rows());
        sizes.retain(|bytes| *bytes > SMALL_BYTES);
        let mut largest = self.largest.lock();
        for bytes in sizes {
            largest.sizes.push(Reverse(bytes));
            largest.total_bytes += bytes;
            if largest.sizes.len() > self.rows_max
                && let Some(Reverse(smallest)) = largest.sizes.pop()
            {
                largest.total_bytes -= smallest;
            }
        }
        self.account.check_batch("aggregate", largest.total_bytes, 1)
    }
}
