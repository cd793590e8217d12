//! Aggregates over windows that are computed from the rows of the frame, in their order.
//!
//! DataFusion 55 has these faults:
//!
//! * It runs a window backwards to save a sort, and `array_agg` then comes out reversed.
//! * A moving sum or variance subtracts the rows that leave the frame, so a single NaN or huge value makes all later rows wrong.
//! * It refuses a moving frame for many functions, such as `bool_or` and `sum(DISTINCT x)`.
//!
//! This analyzer rule wraps each aggregate of a window in [`WindowAggregate`].

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::concat;
use arrow::datatypes::{DataType, FieldRef, Float64Type};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, LogicalPlan, Signature, WindowFunctionDefinition,
};
use datafusion::optimizer::AnalyzerRule;

use crate::cancellation::frames::{CancellableAccumulator, CancellableFrames};

/// The beginnings of the names of functions whose state is small, and does not depend on the order of rows.
const MERGEABLE: [&str; 9] = ["sum", "avg", "var", "stddev", "covar_", "corr", "regr_", "bool_", "bit_"];

/// The analyzer rule.
#[derive(Debug)]
pub(crate) struct WrapWindowAggregates;

impl AnalyzerRule for WrapWindowAggregates {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let wrap = |mut expr: Expr| {
            let Expr::WindowFunction(call) = &mut expr else { return Ok(Transformed::no(expr)) };
            match &mut call.fun {
                WindowFunctionDefinition::AggregateUDF(function) => {
                    *function = Arc::new(AggregateUDF::from(WindowAggregate(Arc::clone(function))));
                }
                WindowFunctionDefinition::WindowUDF(function) => CancellableFrames::wrap(function, &call.params),
            }
            Ok(Transformed::yes(expr))
        };
        let rewrite = |plan: LogicalPlan| match plan {
            LogicalPlan::Window(_) => plan.map_expressions(|expr| expr.transform_up(wrap)),
            other => Ok(Transformed::no(other)),
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "wrap_window_aggregates"
    }
}

/// An aggregate that cannot be reversed, supports every frame, and can be cancelled.
#[derive(Debug, PartialEq, Eq, Hash)]
struct WindowAggregate(Arc<AggregateUDF>);

impl AggregateUDFImpl for WindowAggregate {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn window_function_schema_name(&self, params: &WindowFunctionParams) -> Result<String> {
        self.0.window_function_schema_name(params)
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(arguments)
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn return_field(&self, arguments: &[FieldRef]) -> Result<FieldRef> {
        self.0.return_field(arguments)
    }

    fn is_nullable(&self) -> bool {
        self.0.is_nullable()
    }

    fn default_value(&self, kind: &DataType) -> Result<ScalarValue> {
        self.0.default_value(kind)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(CancellableAccumulator(self.0.accumulator(args)?)))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(CancellableAccumulator(self.sliding_accumulator(args)?)))
    }
}

impl WindowAggregate {
    fn sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let is_exact = !args.return_field.data_type().is_floating();
        let has_doubles = matches!(args.expr_fields, [field] if *field.data_type() == DataType::Float64);
        match self.name() {
            "count" | "min" | "max" => self.0.create_sliding_accumulator(args),
            "sum" if is_exact && !args.is_distinct => self.0.create_sliding_accumulator(args),
            name @ ("sum" | "avg") if has_doubles && !args.is_distinct => {
                Ok(Box::new(MovingSum { is_average: name == "avg", ..MovingSum::default() }))
            }
            name if !args.is_distinct && MERGEABLE.iter().any(|prefix| name.starts_with(prefix)) => {
                Ok(Box::new(TwoStacks::new(factory(&self.0, &args))?))
            }
            _ => Ok(Box::new(WholeFrame { new_accumulator: factory(&self.0, &args), batches: VecDeque::new() })),
        }
    }
}

type AccumulatorFactory = Box<dyn Fn() -> Result<Box<dyn Accumulator>> + Send + Sync>;

fn factory(function: &Arc<AggregateUDF>, args: &AccumulatorArgs) -> AccumulatorFactory {
    let (function, return_field, schema) = (Arc::clone(function), Arc::clone(&args.return_field), args.schema.clone());
    let (exprs, fields) = (args.exprs.to_vec(), args.expr_fields.to_vec());
    let (ignore_nulls, is_distinct) = (args.ignore_nulls, args.is_distinct);
    Box::new(move || {
        function.accumulator(AccumulatorArgs {
            return_field: Arc::clone(&return_field),
            schema: &schema,
            ignore_nulls,
            order_bys: &[],
            is_reversed: false,
            name: function.name(),
            is_distinct,
            exprs: &exprs,
            expr_fields: &fields,
        })
    })
}

fn row_count(batch: &[ArrayRef]) -> usize {
    batch.first().map_or(0, Array::len)
}

fn slice(batch: &[ArrayRef], offset: usize, rows: usize) -> Vec<ArrayRef> {
    batch.iter().map(|values| values.slice(offset, rows)).collect()
}

/// A moving aggregate that aggregates the whole frame again for each row.
struct WholeFrame {
    new_accumulator: AccumulatorFactory,
    /// The arguments of the rows in the frame, the oldest first. [`Accumulator::evaluate`] joins them.
    batches: VecDeque<Vec<ArrayRef>>,
}

impl fmt::Debug for WholeFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WholeFrame").finish_non_exhaustive()
    }
}

impl Accumulator for WholeFrame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.batches.push_back(values.to_vec());
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let mut leaving = row_count(values);
        while let Some(oldest) = self.batches.pop_front() {
            let rows = row_count(&oldest);
            if rows > leaving {
                self.batches.push_front(slice(&oldest, leaving, rows - leaving));
                break;
            }
            leaving -= rows;
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut accumulator = (self.new_accumulator)()?;
        if let Some(first) = self.batches.front() {
            let column = |at: usize| concat(&self.batches.iter().map(|batch| batch[at].as_ref()).collect::<Vec<_>>());
            let frame = (0..first.len()).map(column).collect::<Result<Vec<_>, _>>()?;
            accumulator.update_batch(&frame)?;
            self.batches = VecDeque::from([frame]);
        }
        accumulator.evaluate()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a moving aggregate has no mergeable state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a moving aggregate has no mergeable state")
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.batches.iter().flatten().map(Array::get_array_memory_size).sum::<usize>()
    }
}

/// A moving aggregate that never subtracts: a queue made of two stacks.
///
/// New rows are added to `newer`, which is one accumulator. Rows that leave the window are removed from `older`. It
/// has, for each of its rows, the state of an accumulator with this row and all later ones. When `older` is empty, the
/// rows of `newer` move there. So each row is added twice.
struct TwoStacks {
    new_accumulator: AccumulatorFactory,
    older: Vec<Vec<ScalarValue>>,
    newer: Box<dyn Accumulator>,
    /// The rows of `newer`, each as a batch.
    rows: Vec<Vec<ArrayRef>>,
}

impl fmt::Debug for TwoStacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TwoStacks").field("newer", &self.newer).finish_non_exhaustive()
    }
}

impl TwoStacks {
    fn new(new_accumulator: AccumulatorFactory) -> Result<Self> {
        let newer = new_accumulator()?;
        Ok(Self { new_accumulator, older: Vec::new(), newer, rows: Vec::new() })
    }

    /// Moves the rows of `newer` to `older`.
    fn move_to_older(&mut self) -> Result<()> {
        let mut accumulator = (self.new_accumulator)()?;
        for row in std::mem::take(&mut self.rows).iter().rev() {
            accumulator.update_batch(row)?;
            self.older.push(accumulator.state()?);
        }
        self.newer = (self.new_accumulator)()?;
        Ok(())
    }
}

fn as_arrays(state: &[ScalarValue]) -> Result<Vec<ArrayRef>> {
    state.iter().map(ScalarValue::to_array).collect()
}

impl Accumulator for TwoStacks {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.rows.extend((0..row_count(values)).map(|row| slice(values, row, 1)));
        self.newer.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for _ in 0..row_count(values) {
            if self.older.is_empty() {
                self.move_to_older()?;
            }
            self.older.pop();
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let Some(older) = self.older.last() else { return self.newer.evaluate() };
        let mut all = (self.new_accumulator)()?;
        all.merge_batch(&as_arrays(older)?)?;
        all.merge_batch(&as_arrays(&self.newer.state()?)?)?;
        all.evaluate()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a moving aggregate has no mergeable state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a moving aggregate has no mergeable state")
    }

    fn size(&self) -> usize {
        let states = self.older.iter().flatten().map(ScalarValue::size).sum::<usize>();
        size_of_val(self) + self.newer.size() + states + self.rows.len() * size_of::<Vec<ArrayRef>>()
    }
}

/// [`TwoStacks`] for `sum` and `avg` of doubles, the most common moving aggregates, without an allocation for each row.
#[derive(Debug, Default)]
struct MovingSum {
    is_average: bool,
    /// For each older row, the sum and the number of the values in this row and in the later older rows.
    older: Vec<(f64, u64)>,
    newer: (f64, u64),
    rows: Vec<Option<f64>>,
}

/// Adds a row to a sum and to its number of values.
fn add((sum, count): (f64, u64), row: Option<f64>) -> (f64, u64) {
    row.map_or((sum, count), |value| (sum + value, count + 1))
}

impl Accumulator for MovingSum {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in values[0].as_primitive::<Float64Type>() {
            self.newer = add(self.newer, row);
            self.rows.push(row);
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for _ in 0..row_count(values) {
            if self.older.is_empty() {
                let mut sum = Default::default();
                for row in self.rows.drain(..).rev() {
                    sum = add(sum, row);
                    self.older.push(sum);
                }
                self.newer = Default::default();
            }
            self.older.pop();
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let older = self.older.last().copied().unwrap_or_default();
        let (sum, count) = (older.0 + self.newer.0, older.1 + self.newer.1);
        let divisor = if self.is_average { count as f64 } else { 1.0 };
        Ok(ScalarValue::Float64((count > 0).then_some(sum / divisor)))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a moving aggregate has no mergeable state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a moving aggregate has no mergeable state")
    }

    fn size(&self) -> usize {
        size_of_val(self) + size_of_val(self.older.as_slice()) + size_of_val(self.rows.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use datafusion::prelude::{SessionConfig, SessionContext};

    use super::*;
    use crate::cancellation::Cancellation;

    #[tokio::test]
    async fn a_function_of_a_frame_stops_a_cancelled_query() {
        // With one partition, the window runs in the task of the test.
        let context = SessionContext::new_with_config(SessionConfig::new().with_target_partitions(1));
        context.add_analyzer_rule(Arc::new(WrapWindowAggregates));
        let cancelled = Cancellation::default();
        cancelled.cancel();
        for (call, start) in
            [("median(value)", "1"), ("median(value)", "UNBOUNDED"), ("last_value(value) IGNORE NULLS", "1")]
        {
            let sql = format!("SELECT {call} OVER (ORDER BY value ROWS {start} PRECEDING) FROM range(3)");
            let run = async || context.sql(&sql).await?.collect().await;
            assert!(run().await.is_ok());
            assert!(cancelled.scope(run()).await.expect_err("cancelled").to_string().contains("cancelled"), "{call}");
        }
    }
}
