//! Computes `lead` and `lag` with `IGNORE NULLS` over a whole partition at a time.
//!
//! DataFusion 55 has two implementations. The one that streams loses count of the nulls ahead, and returns null for a
//! value that exists. This analyzer rule makes DataFusion choose the other one, which holds the partition in memory.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::FieldRef;
use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::function::{ExpressionArgs, PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{
    Expr, LogicalPlan, PartitionEvaluator, Signature, WindowFunctionDefinition, WindowUDF, WindowUDFImpl,
};
use datafusion::optimizer::AnalyzerRule;
use datafusion::physical_expr::PhysicalExpr;

/// The analyzer rule.
#[derive(Debug)]
pub(super) struct ShiftWholePartitions;

impl AnalyzerRule for ShiftWholePartitions {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let wrap = |mut expr: Expr| {
            if let Expr::WindowFunction(call) = &mut expr
                && call.params.null_treatment == Some(NullTreatment::IgnoreNulls)
                && let WindowFunctionDefinition::WindowUDF(function) = &mut call.fun
                && matches!(function.name(), "lead" | "lag")
            {
                *function = Arc::new(WindowUDF::from(WithoutStreaming(Arc::clone(function))));
                return Ok(Transformed::yes(expr));
            }
            Ok(Transformed::no(expr))
        };
        let rewrite = |plan: LogicalPlan| match plan {
            LogicalPlan::Window(_) => plan.map_expressions(|expr| expr.transform_up(wrap)),
            other => Ok(Transformed::no(other)),
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "shift_whole_partitions"
    }
}

/// A window function, or its evaluator, that does not offer to stream.
#[derive(Debug, PartialEq, Eq, Hash)]
struct WithoutStreaming<T>(T);

impl WindowUDFImpl for WithoutStreaming<Arc<WindowUDF>> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn expressions(&self, args: ExpressionArgs) -> Vec<Arc<dyn PhysicalExpr>> {
        self.0.expressions(args)
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        self.0.field(args)
    }

    fn partition_evaluator(&self, args: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(WithoutStreaming(self.0.partition_evaluator_factory(args)?)))
    }
}

impl PartitionEvaluator for WithoutStreaming<Box<dyn PartitionEvaluator>> {
    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        self.0.evaluate_all(values, rows)
    }
}
