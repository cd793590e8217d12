//! Charges the results of aggregates over windows. `array_agg(x) OVER ()` returns all rows for each row.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef};
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature};

use super::budget::Account;
use super::sizes::{SMALL_BYTES, scalar_bytes};

/// An aggregate over a window whose results are charged to a budget.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct LimitedAggregate {
    pub(super) function: Arc<AggregateUDF>,
    pub(super) batch_rows: usize,
    pub(super) account: Account,
}

impl LimitedAggregate {
    fn limit(&self, inner: Box<dyn Accumulator>) -> Box<dyn Accumulator> {
        Box::new(LimitedAccumulator {
            inner,
            added: 0,
            removed: 0,
            batch_rows: self.batch_rows,
            account: self.account.clone(),
        })
    }
}

impl AggregateUDFImpl for LimitedAggregate {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn window_function_schema_name(&self, params: &WindowFunctionParams) -> Result<String> {
        self.function.window_function_schema_name(params)
    }

    fn signature(&self) -> &Signature {
        self.function.signature()
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.function.coerce_types(arguments)
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.function.return_type(arguments)
    }

    fn return_field(&self, arguments: &[FieldRef]) -> Result<FieldRef> {
        self.function.return_field(arguments)
    }

    fn is_nullable(&self) -> bool {
        self.function.is_nullable()
    }

    fn default_value(&self, kind: &DataType) -> Result<ScalarValue> {
        self.function.default_value(kind)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(self.limit(self.function.accumulator(args)?))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(self.limit(self.function.create_sliding_accumulator(args)?))
    }
}

#[derive(Debug)]
struct LimitedAccumulator {
    inner: Box<dyn Accumulator>,
    /// The numbers of rows that have entered and left the frame.
    added: usize,
    removed: usize,
    batch_rows: usize,
    account: Account,
}

impl Accumulator for LimitedAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.added += values.first().map_or(0, Array::len);
        self.inner.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.removed += values.first().map_or(0, Array::len);
        self.inner.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let value = self.inner.evaluate()?;
        let bytes = scalar_bytes(&value)?;
        if bytes > SMALL_BYTES {
            // The operator keeps such a value for each row of the frame, or of a batch.
            let copies = self.added.saturating_sub(self.removed).max(self.added.min(self.batch_rows));
            self.account.charge("window", bytes.saturating_mul(copies), 1)?;
        }
        Ok(value)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.inner.size()
    }
}
