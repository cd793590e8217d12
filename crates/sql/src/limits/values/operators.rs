//! Checks the inputs of the operators that copy a value many times: joins, aggregates, `unnest` and projections.
//!
//! They limit the rows of a batch, but not its bytes.

use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::error::Result;
use datafusion::execution::memory_pool::MemoryPool;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateInputMode};
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::unnest::{ListUnnest, UnnestExec};
use parking_lot::Mutex;

use super::budget::{Account, ValueLimits};
use super::hash_joins::MatchCheck;
use super::sizes::{
    SMALL_BYTES, STORED_BYTES_MAX, can_be_large, element_count, fixed_bytes, largest_above, row_bytes, total_bytes,
};

/// So few copies of the keys and arguments of aggregates are not checked.
const UNCHECKED_COPIES: usize = 4;
/// An aggregate with more grouping sets gets smaller batches, so that it asks the memory pool in time.
const SETS_FOR_FULL_BATCHES: usize = 16;

/// Refuses an operator whose batches are too large even if they have only nulls, such as those with which an outer join fills its rows.
pub(crate) fn check_null_rows(plan: &Arc<dyn ExecutionPlan>, limits: &ValueLimits, batch_rows: usize) -> Result<()> {
    let row_bytes = plan.schema().fields().iter().map(|it| fixed_bytes(it.data_type())).fold(0, usize::saturating_add);
    limits.budget().account().check_copies("columns", row_bytes.saturating_mul(batch_rows), 1)
}

/// Refuses a batch from which an operator would make too many bytes.
#[derive(Debug)]
pub(crate) struct InputCheck {
    operator: Operator,
    batch_rows: usize,
    account: Account,
}

#[derive(Debug)]
enum Operator {
    /// Values up to `ignored_bytes` do not count.
    Join {
        side: usize,
        sides: Arc<Mutex<[JoinSide; 2]>>,
        ignored_bytes: usize,
        /// How many batches of copies the join holds at a time.
        batches: usize,
        matches: Option<Arc<MatchCheck>>,
    },
    /// Each key and argument is copied for each grouping set, before the aggregate asks the memory pool.
    Aggregate {
        copied: Vec<Arc<dyn PhysicalExpr>>,
        sets: usize,
    },
    Unnest(Vec<ListUnnest>),
    /// The indexes of columns, each with the number of its additional copies.
    Projection(Vec<(usize, usize)>),
}

/// What has arrived at one input of a join.
#[derive(Debug, Default)]
struct JoinSide {
    rows: usize,
    row_bytes_max: usize,
}

impl InputCheck {
    /// A check for each input of an operator, or none at all.
    pub(crate) fn for_inputs(
        plan: &Arc<dyn ExecutionPlan>,
        limits: &ValueLimits,
        batch_rows: usize,
        pool: &Arc<dyn MemoryPool>,
    ) -> Vec<Self> {
        let check = |operator| Self { operator, batch_rows, account: limits.budget().account() };
        let join = |ignored_bytes, batches| {
            let sides = Arc::<Mutex<[JoinSide; 2]>>::default();
            let matches =
                plan.downcast_ref::<HashJoinExec>().and_then(|it| MatchCheck::of(it, batch_rows, pool)).map(Arc::new);
            Vec::from([0, 1].map(|side| {
                check(Operator::Join {
                    side,
                    sides: Arc::clone(&sides),
                    ignored_bytes,
                    batches,
                    matches: matches.clone(),
                })
            }))
        };
        if let Some(unnest) = plan.downcast_ref::<UnnestExec>() {
            vec![check(Operator::Unnest(unnest.list_column_indices().to_vec()))]
        } else if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
            vec![check(Operator::Projection(repeated_columns(projection)))]
        } else if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
            aggregate_copies(aggregate).map(check).into_iter().collect()
        } else if plan.is::<CrossJoinExec>() {
            join(SMALL_BYTES, 1)
        } else if plan.is::<NestedLoopJoinExec>() {
            // It copies values for its condition, for the matches, and for the results that it collects and returns.
            join(SMALL_BYTES, 4)
        } else if plan.is::<HashJoinExec>() || plan.is::<SortMergeJoinExec>() {
            // A further condition may keep only the largest matches. Assuming that must not refuse stored values.
            join(STORED_BYTES_MAX, 1)
        } else {
            Vec::new()
        }
    }

    /// Shortens a batch that is too long for the operator, and returns the remaining rows.
    pub(crate) fn split_off(&self, batch: &mut RecordBatch) -> Option<RecordBatch> {
        let Operator::Aggregate { sets, .. } = self.operator else { return None };
        let rows = (self.batch_rows * SETS_FOR_FULL_BATCHES).div_ceil(sets);
        let remaining = (batch.num_rows() > rows).then(|| batch.slice(rows, batch.num_rows() - rows))?;
        *batch = batch.slice(0, rows);
        Some(remaining)
    }

    pub(crate) fn check(&self, partition: usize, batch: &RecordBatch) -> Result<()> {
        match &self.operator {
            Operator::Join { side, sides, ignored_bytes, batches, matches } => {
                if let Some(matches) = matches {
                    matches.check(*side, partition, batch, &self.account)?;
                }
                let bytes: usize = batch.columns().iter().map(|it| largest_above(it.as_ref(), *ignored_bytes)).sum();
                let mut sides = sides.lock();
                let own = &mut sides[*side];
                (own.rows, own.row_bytes_max) = (own.rows + batch.num_rows(), own.row_bytes_max.max(bytes));
                let copies = |of: usize| sides[of].row_bytes_max * sides[1 - of].rows.min(self.batch_rows);
                self.account.check_copies("join", (copies(0) + copies(1)) * batches, 1)
            }
            Operator::Projection(columns) => {
                let bytes = columns.iter().map(|(index, copies)| total_bytes(batch.column(*index).as_ref()) * copies);
                self.account.check_copies("select", bytes.sum(), 1)
            }
            Operator::Aggregate { copied, sets } => {
                // The aggregate reports an error itself, unless its `FILTER` skips the row.
                let values = copied.iter().filter_map(|it| it.evaluate(batch).ok()?.into_array(batch.num_rows()).ok());
                let bytes: usize = values.map(|values| total_bytes(values.as_ref())).sum();
                // All partitions fill their grouping sets at the same time.
                let rows = if *sets > 1 { batch.num_rows() } else { 1 };
                self.account.check_copies("aggregate", bytes.saturating_mul(*sets), rows)
            }
            Operator::Unnest(lists) => self.account.check_copies("unnest", self.unnested_bytes(batch, lists), 1),
        }
    }

    /// The most bytes of copies in one batch of results. All elements of a list are in the same batch.
    fn unnested_bytes(&self, batch: &RecordBatch, lists: &[ListUnnest]) -> usize {
        let is_copied = |index: &usize| {
            can_be_large(batch.schema_ref().field(*index).data_type())
                && lists.iter().all(|list| list.index_in_input_schema != *index)
        };
        let copied: Vec<usize> = (0..batch.num_columns()).filter(is_copied).collect();
        let (mut total, mut of_batch) = (0_usize, 0_usize);
        for row in 0..batch.num_rows() {
            let count = |list: &ListUnnest| {
                element_count(batch.column(list.index_in_input_schema).as_ref(), row..row + 1, list.depth)
            };
            let copies = lists.iter().map(count).max().unwrap_or(0);
            let bytes: usize = copied.iter().map(|index| row_bytes(batch.column(*index).as_ref(), row)).sum();
            total = total.saturating_add(bytes.saturating_mul(copies));
            of_batch = of_batch.max(bytes.saturating_mul(copies.max(self.batch_rows)));
        }
        total.min(of_batch)
    }
}

/// The check of an aggregate that may keep many copies of its keys or arguments.
fn aggregate_copies(aggregate: &AggregateExec) -> Option<Operator> {
    if aggregate.mode().input_mode() != AggregateInputMode::Raw {
        return None;
    }
    let sets = aggregate.group_expr().groups().len().max(1);
    let calls =
        aggregate.aggr_expr().iter().filter(|call| call.is_distinct() || can_be_large(call.field().data_type()));
    let mut copied: Vec<_> = calls.flat_map(|call| call.expressions()).collect();
    if sets > UNCHECKED_COPIES {
        // A key also counts for the sets that leave it out, because a null of a fixed size is as large as a value.
        copied.extend(aggregate.group_expr().expr().iter().map(|(key, _)| Arc::clone(key)));
    } else {
        // Functions check their own results.
        copied.retain(|argument| !argument.is::<ScalarFunctionExpr>());
    }
    (copied.len() * sets > UNCHECKED_COPIES).then_some(Operator::Aggregate { copied, sets })
}

/// The columns that a projection returns more than once, also through `CASE` or a cast. Functions check their own results.
fn repeated_columns(projection: &ProjectionExec) -> Vec<(usize, usize)> {
    let input = projection.input().schema();
    let mut uses = vec![0_usize; input.fields().len()];
    let mut pending: Vec<_> = projection.expr().iter().map(|column| &column.expr).collect();
    while let Some(expr) = pending.pop() {
        if expr.is::<ScalarFunctionExpr>() || !expr.data_type(&input).is_ok_and(|kind| can_be_large(&kind)) {
            continue;
        }
        if let Some(column) = expr.downcast_ref::<Column>() {
            uses[column.index()] += 1;
        }
        pending.extend(expr.children());
    }
    uses.into_iter().enumerate().filter(|(_, uses)| *uses > 1).map(|(index, uses)| (index, uses - 1)).collect()
}
