//! Hides the constant columns and the order of an input from operators that would draw wrong conclusions from them.
//!
//! DataFusion 55 leaves constants out of the keys of a sort, and leaves out a sort of rows that it takes for sorted. It has these faults:
//!
//! * It takes a column for constant even after an outer join has added nulls to it.
//! * A union of two constants is constant in each partition, but the partitions of a sort with a limit share one threshold.
//! * A key of `ROLLUP` stays constant or sorted although the totals add nulls to it.
//! * It takes a join of two sorted sides for sorted by the keys of both, also if the first keys have ties.
//! * A window that is partitioned by a cast of a sorted column gets no sort, and then fails.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/25052>.

use std::fmt;
use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{JoinType, Result, Statistics};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{
    ChildStats, ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties,
    PlanProperties, ReplaceChildrenOptions, SendableRecordBatchStream, StatisticsArgs, WindowExpr,
};

/// The rule for physical plans. It must run before the rules that place sorts.
#[derive(Debug)]
pub(crate) struct HideConstants;

impl PhysicalOptimizerRule for HideConstants {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let rewrite = |node: Arc<dyn ExecutionPlan>| {
            let mut sides = 0..;
            Arc::clone(&node).map_children(|input| match misleads(node.as_ref(), sides.next(), &input) {
                true => Ok(Transformed::yes(WithoutConstantsExec::above(input))),
                false => Ok(Transformed::no(input)),
            })
        };
        Ok(plan.transform_up(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "hide_constants"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Whether `node` must not know the constants and the order of its input number `side`.
fn misleads(node: &dyn ExecutionPlan, side: Option<usize>, input: &Arc<dyn ExecutionPlan>) -> bool {
    let join = join_type(node);
    let gets_nulls = matches!(
        (join, side),
        (Some(JoinType::Full), _) | (Some(JoinType::Right), Some(0)) | (Some(JoinType::Left), Some(1))
    );
    let has_constants = !input.equivalence_properties().constants().is_empty();
    let has_totals = input.downcast_ref::<AggregateExec>().is_some_and(|it| !it.group_expr().is_single());
    let has_computed_key = windows(node).iter().flat_map(|window| window.partition_by()).any(|key| !key.is::<Column>());
    has_totals
        || has_constants && (gets_nulls || node.is::<UnionExec>())
        || has_computed_key && input.output_ordering().is_some()
        || join.is_some() && side == Some(0) && node.children().into_iter().all(may_be_sorted)
}

/// The sorts for windows are not in the plan yet.
fn may_be_sorted(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.exists(|node| Ok(node.output_ordering().is_some() || !windows(node.as_ref()).is_empty())).unwrap_or(true)
}

fn windows(node: &dyn ExecutionPlan) -> &[Arc<dyn WindowExpr>] {
    let bounded = node.downcast_ref::<BoundedWindowAggExec>().map(BoundedWindowAggExec::window_expr);
    bounded.or(node.downcast_ref::<WindowAggExec>().map(WindowAggExec::window_expr)).unwrap_or_default()
}

fn join_type(node: &dyn ExecutionPlan) -> Option<JoinType> {
    let hash = node.downcast_ref::<HashJoinExec>().map(|join| *join.join_type());
    let nested_loop = node.downcast_ref::<NestedLoopJoinExec>().map(|join| *join.join_type());
    hash.or(nested_loop).or(node.downcast_ref::<SortMergeJoinExec>().map(SortMergeJoinExec::join_type))
}

/// An operator that returns the batches of its input, and tells nothing about their values or order.
#[derive(Debug)]
struct WithoutConstantsExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
}

impl WithoutConstantsExec {
    fn above(input: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
        let properties = PlanProperties::clone(input.properties());
        let properties = Arc::new(properties.with_eq_properties(EquivalenceProperties::new(input.schema())));
        Arc::new(Self { input, properties })
    }
}

impl DisplayAs for WithoutConstantsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for WithoutConstantsExec {
    fn name(&self) -> &'static str {
        "WithoutConstantsExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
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
        children: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Self::above(Arc::clone(&children[0])))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        self.replace_children(children, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(partition)]
    }

    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        Ok(Arc::clone(&inputs[0]))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }
}
