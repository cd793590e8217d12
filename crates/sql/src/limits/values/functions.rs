//! The scalar functions that check the sizes of values while a query runs.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::compute::kernels::concat_elements::concat_elements_utf8_many;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::budget::Account;
use super::costs::{Cost, STEPS_MAX, refusal};
use super::estimates::{Growth, at};
use super::long_calls;
use super::sizes::{STORED_BYTES_MAX, element_count, largest_above, row_bytes, total_bytes};
use crate::cancellation::check_cancelled;

/// About how many copies of a constant exist while DataFusion plans a query.
const COPIES_OF_CONSTANTS: usize = 4;

/// A function whose results are charged to a budget, and whose steps are limited. It has the name of the function that it wraps.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Limited {
    function: Arc<ScalarUDF>,
    growth: Option<Growth>,
    cost: Option<Cost>,
    is_in_lambda: bool,
    account: Account,
}

impl Limited {
    pub(super) fn call(function: Arc<ScalarUDF>, arguments: Vec<Expr>, account: Account) -> Expr {
        let (growth, cost) = (Growth::of(function.name()), Cost::of(function.name(), &arguments));
        ScalarUDF::from(Self { function, growth, cost, is_in_lambda: false, account }).call(arguments)
    }

    /// The same function for a lambda, where many rows can be the elements of one list.
    pub(super) fn for_lambda(&self) -> Arc<ScalarUDF> {
        Arc::new(ScalarUDF::from(Self { is_in_lambda: true, ..self.clone() }))
    }

    fn invoke_within_steps(&self, cost: Cost, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let steps = cost.steps(&arrays_of(&call.args)?, call.number_rows)?;
        let total: usize = steps.iter().filter(|steps| **steps <= STEPS_MAX).sum();
        // This comes first, because `TRY` goes on with the other elements after a refusal.
        if total > STEPS_MAX && self.is_in_lambda {
            return Err(long_calls::long_lambda());
        }
        if let Some(steps) = steps.into_iter().find(|steps| *steps > STEPS_MAX) {
            return Err(self.account.refuse_steps(refusal(self.name(), steps)));
        }
        if total > STEPS_MAX {
            return long_calls::in_halves(&call, &|half| self.invoke_with_args(half));
        }
        long_calls::run(total, || self.invoke_within_memory(call))
    }

    fn invoke_within_memory(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.check_arguments(&call)?;
        self.function.inner().invoke_with_args(call)
    }

    fn check_arguments(&self, call: &ScalarFunctionArgs) -> Result<()> {
        let (name, rows, arrays) = (self.name(), call.number_rows, arrays_of(&call.args)?);
        self.account.check_total(name)?;
        // Most functions copy a constant argument for each row.
        let constants = call.args.iter().zip(&arrays).filter(|(argument, _)| is_constant(argument));
        let constant_bytes: usize = constants.map(|(_, array)| total_bytes(array.as_ref())).sum();
        self.account.check_copies(name, constant_bytes * rows, rows)?;
        let Some(growth) = self.growth else { return Ok(()) };
        if growth == Growth::Concat {
            let bytes: usize = arrays.iter().map(|array| total_bytes(array.as_ref())).sum();
            return self.account.check_batch(name, bytes - constant_bytes + constant_bytes * rows, rows);
        }
        let estimate = |search| -> Result<(usize, usize)> {
            let sizes = growth.estimate(&arrays, rows, search)?;
            Ok((sizes.iter().copied().fold(0.0, f64::max) as usize, sizes.iter().sum::<f64>() as usize))
        };
        let (largest, total) = estimate(false)?;
        if self.account.allows(largest, total, rows) {
            return Ok(());
        }
        let (largest, total) = estimate(true)?;
        self.account.check_value(name, largest)?;
        self.account.check_batch(name, total, rows)
    }
}

impl ScalarUDFImpl for Limited {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        self.function.schema_name(arguments)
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

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        check_cancelled()?;
        self.function.return_field_from_args(args)
    }

    fn is_strict(&self) -> bool {
        self.function.inner().is_strict()
    }

    fn short_circuits(&self) -> bool {
        self.function.short_circuits()
    }

    fn simplify(&self, arguments: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        // `concat` and `regexp_like` would become expressions without this wrapper.
        if self.growth.is_some() || Cost::of(self.name(), &arguments).is_some() {
            return Ok(ExprSimplifyResult::Original(arguments));
        }
        self.function.inner().simplify(arguments, context)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let (rows, has_constants) = (call.number_rows, call.args.iter().all(is_constant));
        let result = match self.cost {
            Some(cost) => self.invoke_within_steps(cost, call)?,
            None => self.invoke_within_memory(call)?,
        };
        let values = array_of(&result)?;
        let is_one_value = is_constant(&result) || (has_constants && values.len() == 1);
        let copies = if is_one_value { rows.max(COPIES_OF_CONSTANTS) } else { 1 };
        self.account.charge(self.name(), total_bytes(values.as_ref()) * copies, rows)?;
        Ok(result)
    }
}

/// What DataFusion is going to do with a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Use {
    /// It keeps the value for each row.
    Column,
    /// A function may copy the value for each row.
    Argument,
    /// A window function may return the value of one row for all rows.
    WindowArgument,
    /// The value is a list. The further arguments are copied for each element, because a lambda uses them.
    LambdaInput,
}

/// A function that returns its first argument, unless that is too large for its use.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct SizeCheck {
    usage: Use,
    signature: Signature,
    account: Account,
}

impl SizeCheck {
    /// The same check, which keeps the expression around it from being folded into a constant.
    pub(super) fn to_volatile(&self) -> Arc<ScalarUDF> {
        let signature = Signature::variadic_any(Volatility::Volatile);
        Arc::new(ScalarUDF::from(Self { usage: self.usage, signature, account: self.account.clone() }))
    }

    pub(super) fn call(usage: Use, arguments: Vec<Expr>, account: Account) -> Expr {
        // The check of a constant must not be folded into that constant.
        let volatility =
            if matches!(arguments[..], [Expr::Literal(..)]) { Volatility::Volatile } else { Volatility::Immutable };
        ScalarUDF::from(Self { usage, signature: Signature::variadic_any(volatility), account }).call(arguments)
    }
}

impl ScalarUDFImpl for SizeCheck {
    fn name(&self) -> &str {
        "granary_size_check"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        Ok(Arc::clone(&args.arg_fields[0]))
    }

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let (rows, arrays) = (call.number_rows, arrays_of(&call.args)?);
        let bytes = total_bytes(arrays[0].as_ref()) * if is_constant(&call.args[0]) { rows } else { 1 };
        match self.usage {
            Use::Column => self.account.charge("expression", bytes, rows),
            Use::Argument => self.account.check_copies("function", bytes, rows),
            Use::WindowArgument => {
                self.account.check_copies("window", largest_above(arrays[0].as_ref(), STORED_BYTES_MAX) * rows, rows)
            }
            Use::LambdaInput => {
                let of_row = |row| {
                    let captured: usize = arrays[1..].iter().map(|it| row_bytes(it.as_ref(), at(it, row))).sum();
                    let list = at(&arrays[0], row);
                    captured.saturating_mul(element_count(arrays[0].as_ref(), list..list + 1, 1))
                };
                self.account.check_copies("lambda", (0..rows).map(of_row).fold(bytes, usize::saturating_add), rows)
            }
        }?;
        Ok(call.args.swap_remove(0))
    }
}

/// A chain of `||` between texts as one function, which [`Limited`] can wrap.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Concat(Signature);

impl Concat {
    pub(super) fn function() -> Arc<ScalarUDF> {
        Arc::new(ScalarUDF::from(Self(Signature::variadic_any(Volatility::Immutable))))
    }
}

impl ScalarUDFImpl for Concat {
    fn name(&self) -> &str {
        "granary_concat"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        check_cancelled()?;
        Ok(Arc::new(Field::new(self.name(), DataType::Utf8, args.arg_fields.iter().any(|field| field.is_nullable()))))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&call.args)?;
        let arrays = arrays.iter().map(|array| cast(array, &DataType::Utf8)).collect::<Result<Vec<_>, _>>()?;
        let joined =
            concat_elements_utf8_many(&arrays.iter().map(|array| array.as_string::<i32>()).collect::<Vec<_>>())?;
        if call.args.iter().all(is_constant) {
            return ScalarValue::try_from_array(&joined, 0).map(ColumnarValue::Scalar);
        }
        Ok(ColumnarValue::Array(Arc::new(joined)))
    }
}

fn is_constant(value: &ColumnarValue) -> bool {
    matches!(value, ColumnarValue::Scalar(_))
}

/// A constant becomes an array with one value.
fn array_of(value: &ColumnarValue) -> Result<ArrayRef> {
    match value {
        ColumnarValue::Array(values) => Ok(Arc::clone(values)),
        ColumnarValue::Scalar(value) => value.to_array(),
    }
}

fn arrays_of(values: &[ColumnarValue]) -> Result<Vec<ArrayRef>> {
    values.iter().map(array_of).collect()
}
