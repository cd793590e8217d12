//! Makes queries cancellable while they compute, and makes them yield to other queries.
//!
//! DataFusion's operators can only be dropped where they wait for input. A join of small tables with a large result
//! reads nothing for minutes. So a physical optimizer rule wraps each operator: before each batch it checks whether the
//! query was cancelled, and from time to time it yields to other tasks. A join whose condition is false for all pairs
//! returns no batch, so its condition is wrapped, too. DataFusion evaluates it for some thousand pairs at a time.
//!
//! A single step of an operator cannot be cancelled, for example sorting a run or building a hash table. A step of a window can take
//! far longer, so other threads take over the other tasks meanwhile, and its functions check for the cancellation.
//!
//! The wrapper sees every batch, so it also runs the `InputCheck` of the operator above it, and the `ResultCheck` of
//! the operator that it wraps.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryPool;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec, NestedLoopJoinExecBuilder};
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, RecordBatchStream,
    ReplaceChildrenOptions, SendableRecordBatchStream,
};
use futures::Stream;
use granary_runtime::Runtime;
use tokio::time::Instant;

use crate::cancellation::Cancellation;
use crate::cancellation::frames::uses_frames;
use crate::limits::values::aggregates::ResultCheck;
use crate::limits::values::budget::ValueLimits;
use crate::limits::values::long_calls;
use crate::limits::values::operators::{InputCheck, check_null_rows};
use crate::workarounds::nested_loop_spills;

/// A query yields after it has computed for this long.
const YIELD_INTERVAL: Duration = Duration::from_millis(10);

/// An optimizer rule that makes all operators and join conditions of a plan cancellable. It must be the last rule.
#[derive(Debug)]
pub struct CancellationRule {
    cancellation: Cancellation,
    runtime: Runtime,
    limits: ValueLimits,
    pool: Arc<dyn MemoryPool>,
}

impl PhysicalOptimizerRule for CancellationRule {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let wrap = |plan| {
            let input = self.with_cancellable_filter(plan)?;
            let batch_rows = config.execution.batch_size.get();
            check_null_rows(&input, &self.limits, batch_rows)?;
            let checks = InputCheck::for_inputs(&input, &self.limits, batch_rows, &self.pool);
            for (child, check) in input.children().into_iter().zip(checks) {
                if let Some(child) = child.downcast_ref::<CancellableExec>() {
                    child.check.get_or_init(|| check);
                }
            }
            let wrapped = CancellableExec {
                result_check: ResultCheck::of(&input, &self.limits, batch_rows).map(Arc::new),
                input,
                check: Arc::default(),
                cancellation: self.cancellation.clone(),
                runtime: self.runtime.clone(),
            };
            Ok(Transformed::yes(Arc::new(wrapped) as Arc<dyn ExecutionPlan>))
        };
        Ok(plan.transform_up(wrap)?.data)
    }

    fn name(&self) -> &'static str {
        "CancellationRule"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

impl CancellationRule {
    /// The rule for one query, whose operators reserve memory in `pool`.
    pub fn new(cancellation: Cancellation, runtime: Runtime, limits: ValueLimits, pool: Arc<dyn MemoryPool>) -> Self {
        Self { cancellation, runtime, limits, pool }
    }

    fn with_cancellable_filter(&self, plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>() {
            let filter = join.filter().map(|filter| self.cancellable_filter(filter));
            return Ok(Arc::new(NestedLoopJoinExecBuilder::from(join).with_filter(filter).build()?));
        }
        if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
            let filter = join.filter().map(|filter| self.cancellable_filter(filter));
            return join.builder().with_filter(filter).build_exec();
        }
        Ok(plan)
    }

    fn cancellable_filter(&self, filter: &JoinFilter) -> JoinFilter {
        let condition =
            CancellableExpr { inner: Arc::clone(filter.expression()), cancellation: self.cancellation.clone() };
        JoinFilter::new(Arc::new(condition), filter.column_indices().to_vec(), Arc::clone(filter.schema()))
    }
}

/// An operator that returns the batches of another one, and fails once the query is cancelled.
#[derive(Debug)]
struct CancellableExec {
    input: Arc<dyn ExecutionPlan>,
    cancellation: Cancellation,
    runtime: Runtime,
    check: Arc<OnceLock<InputCheck>>,
    result_check: Option<Arc<ResultCheck>>,
}

impl DisplayAs for CancellableExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CancellableExec")
    }
}

impl ExecutionPlan for CancellableExec {
    fn name(&self) -> &'static str {
        "CancellableExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        mut children: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let Some(input) = children.pop().filter(|_| children.is_empty()) else {
            return Err(DataFusionError::Internal("a cancellable operator has one input".to_owned()));
        };
        Ok(Arc::new(Self {
            input,
            check: Arc::clone(&self.check),
            result_check: self.result_check.clone(),
            cancellation: self.cancellation.clone(),
            runtime: self.runtime.clone(),
        }))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        self.replace_children(children, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let inner = self.input.execute(partition, nested_loop_spills::context_for(&self.input, context)?)?;
        let yielded_at = self.runtime.instant();
        Ok(Box::pin(CancellableStream {
            inner,
            has_long_steps: uses_frames(&self.input),
            remaining: None,
            partition,
            check: Arc::clone(&self.check),
            result_check: self.result_check.clone(),
            cancellation: self.cancellation.clone(),
            runtime: self.runtime.clone(),
            has_yielded: false,
            yielded_at,
        }))
    }
}

struct CancellableStream {
    inner: SendableRecordBatchStream,
    has_long_steps: bool,
    /// The rows of the last batch that the operator above has not got yet.
    remaining: Option<RecordBatch>,
    partition: usize,
    check: Arc<OnceLock<InputCheck>>,
    result_check: Option<Arc<ResultCheck>>,
    cancellation: Cancellation,
    runtime: Runtime,
    /// Whether the task has released its thread since the last poll.
    has_yielded: bool,
    /// The time of the first poll after that.
    yielded_at: Instant,
}

impl CancellableStream {
    /// As much of a batch as the operator above can take.
    fn checked_input(&mut self, mut batch: RecordBatch) -> Result<RecordBatch> {
        if let Some(check) = self.check.get() {
            self.remaining = check.split_off(&mut batch);
            check.check(self.partition, &batch)?;
        }
        Ok(batch)
    }
}

impl Stream for CancellableStream {
    type Item = Result<RecordBatch>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.cancellation.check()?;
        let now = self.runtime.instant();
        if std::mem::take(&mut self.has_yielded) {
            self.yielded_at = now;
        } else if now.duration_since(self.yielded_at) >= YIELD_INTERVAL {
            self.has_yielded = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if let Some(batch) = self.remaining.take() {
            return Poll::Ready(Some(self.checked_input(batch)));
        }
        let (cancellation, has_long_steps) = (self.cancellation.clone(), self.has_long_steps);
        let poll = || cancellation.sync_scope(|| self.inner.as_mut().poll_next(context));
        let polled = if has_long_steps { long_calls::block(poll) } else { poll() };
        self.has_yielded = polled.is_pending();
        let Poll::Ready(Some(Ok(batch))) = polled else { return polled };
        self.result_check.as_ref().map_or(Ok(()), |check| check.check(&batch))?;
        Poll::Ready(Some(self.checked_input(batch)))
    }
}

impl RecordBatchStream for CancellableStream {
    fn schema(&self) -> SchemaRef {
        self.inner.schema()
    }
}

/// A join condition that fails once the query is cancelled.
#[derive(Debug)]
struct CancellableExpr {
    inner: Arc<dyn PhysicalExpr>,
    cancellation: Cancellation,
}

impl PartialEq for CancellableExpr {
    fn eq(&self, other: &Self) -> bool {
        self.inner.eq(&other.inner)
    }
}

impl Eq for CancellableExpr {}

impl Hash for CancellableExpr {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inner.hash(state);
    }
}

impl fmt::Display for CancellableExpr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl PhysicalExpr for CancellableExpr {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        self.cancellation.check()?;
        self.inner.evaluate(batch)
    }

    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.inner.return_field(schema)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.inner]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        let Some(inner) = children.pop().filter(|_| children.is_empty()) else {
            return Err(DataFusionError::Internal("a cancellable expression has one child".to_owned()));
        };
        Ok(Arc::new(Self { inner, cancellation: self.cancellation.clone() }))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt_sql(f)
    }
}
