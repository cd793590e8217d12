//! Stops a cancelled query before the next row of a window, for the functions that may go through a whole frame for each row.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::FieldRef;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr::{NullTreatment, WindowFunctionParams};
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::window_state::WindowAggState;
use datafusion::logical_expr::{Accumulator, PartitionEvaluator, Signature, WindowUDF, WindowUDFImpl};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, StandardWindowExpr, WindowAggExec, WindowExpr};

use super::check_cancelled;

/// Whether an operator has a function of frames. Ranks and `lag` use no frame.
pub(crate) fn uses_frames(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let bounded = plan.downcast_ref().map(BoundedWindowAggExec::window_expr);
    let uses_frame = |window: &Arc<dyn WindowExpr>| {
        let function = window.as_any().downcast_ref().map(StandardWindowExpr::get_standard_func_expr);
        function.is_none_or(|it| it.create_evaluator().is_ok_and(|it| it.uses_window_frame()))
    };
    bounded.or(plan.downcast_ref().map(WindowAggExec::window_expr)).is_some_and(|all| all.iter().any(uses_frame))
}

/// For an aggregate.
#[derive(Debug)]
pub(crate) struct CancellableAccumulator(pub(crate) Box<dyn Accumulator>);

impl Accumulator for CancellableAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.0.supports_retract_batch()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        check_cancelled()?;
        self.0.evaluate()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.0.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.0.merge_batch(states)
    }

    fn size(&self) -> usize {
        self.0.size()
    }
}

/// For `first_value`, `last_value` and `nth_value`, which search the frame if they ignore nulls.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct CancellableFrames(Arc<WindowUDF>);

impl CancellableFrames {
    /// Leaves other functions as they are.
    pub(crate) fn wrap(function: &mut Arc<WindowUDF>, call: &WindowFunctionParams) {
        if call.null_treatment == Some(NullTreatment::IgnoreNulls) && function.name().ends_with("_value") {
            *function = Arc::new(WindowUDF::from(Self(Arc::clone(function))));
        }
    }
}

impl WindowUDFImpl for CancellableFrames {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        self.0.field(args)
    }

    fn partition_evaluator(&self, args: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(CancellableEvaluator(self.0.partition_evaluator_factory(args)?)))
    }
}

#[derive(Debug)]
struct CancellableEvaluator(Box<dyn PartitionEvaluator>);

impl PartitionEvaluator for CancellableEvaluator {
    fn memoize(&mut self, state: &mut WindowAggState) -> Result<()> {
        self.0.memoize(state)
    }

    fn evaluate(&mut self, values: &[ArrayRef], frame: &Range<usize>) -> Result<ScalarValue> {
        check_cancelled()?;
        self.0.evaluate(values, frame)
    }

    fn supports_bounded_execution(&self) -> bool {
        self.0.supports_bounded_execution()
    }

    fn uses_window_frame(&self) -> bool {
        self.0.uses_window_frame()
    }
}
