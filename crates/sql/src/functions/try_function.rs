//! The function `TRY`, which returns null for rows in which its expression fails.
//!
//! DataFusion computes arguments before it calls a function, so an error would end the query. Only functions with a
//! lambda argument compute it themselves. So `TRY(x)` is rewritten to `granary_try(_ -> x)`.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, NullArray, new_null_array};
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{
    ColumnarValue, HigherOrderFunctionArgs, HigherOrderReturnFieldArgs, HigherOrderSignature, HigherOrderUDF,
    HigherOrderUDFImpl, LambdaArgument, LambdaParametersProgress, ValueOrLambda, Volatility,
};
use granary_types::ErrorKind;

use crate::errors::of_datafusion;

/// The name of the function.
pub(crate) const TRY: &str = "granary_try";

/// Evaluates the expression for a whole batch. If that fails, divides the batch into halves until it finds the rows
/// that fail.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Try {
    signature: HigherOrderSignature,
}

/// The function [`TRY`].
pub(crate) fn try_function() -> Arc<HigherOrderUDF> {
    let signature = HigherOrderSignature::exact(vec![ValueOrLambda::Lambda(())], Volatility::Immutable);
    Arc::new(HigherOrderUDF::new_from_impl(Try { signature }))
}

impl HigherOrderUDFImpl for Try {
    fn name(&self) -> &str {
        TRY
    }

    fn signature(&self) -> &HigherOrderSignature {
        &self.signature
    }

    /// The function has no arguments other than the lambda.
    fn coerce_value_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        Ok(types.to_vec())
    }

    /// Otherwise DataFusion would compute subexpressions that also occur elsewhere before it calls the function.
    fn short_circuits(&self) -> bool {
        true
    }

    /// An unused parameter. Its length is the number of rows.
    fn lambda_parameters(
        &self,
        _: usize,
        _: &[ValueOrLambda<FieldRef, Option<FieldRef>>],
    ) -> Result<LambdaParametersProgress> {
        let rows = Arc::new(Field::new("rows", DataType::Null, true));
        Ok(LambdaParametersProgress::Complete(vec![vec![rows]]))
    }

    fn return_field_from_args(&self, args: HigherOrderReturnFieldArgs) -> Result<FieldRef> {
        match args.arg_fields {
            [ValueOrLambda::Lambda(field)] => Ok(Arc::new(field.as_ref().clone().with_nullable(true))),
            _ => Err(DataFusionError::Plan("TRY takes one expression".to_owned())),
        }
    }

    fn invoke_with_args(&self, args: HigherOrderFunctionArgs) -> Result<ColumnarValue> {
        match args.args.as_slice() {
            [ValueOrLambda::Lambda(expression)] => {
                evaluate(expression, 0, args.number_rows, args.return_type()).map(ColumnarValue::Array)
            }
            _ => Err(DataFusionError::Internal("TRY takes one expression".to_owned())),
        }
    }
}

/// Evaluates `count` rows starting at `from`. Rows that fail are null.
fn evaluate(expression: &LambdaArgument, from: usize, count: usize, kind: &DataType) -> Result<ArrayRef> {
    let rows = || Ok(Arc::new(NullArray::new(count)) as ArrayRef);
    let part = |columns: &[ArrayRef]| Ok(columns.iter().map(|column| column.slice(from, count)).collect());
    match expression.evaluate(&[&rows], part).and_then(|values| values.into_array(count)) {
        Ok(values) => Ok(values),
        // Exhausted memory, and errors that are not those of a value, end the query.
        Err(error) if matches!(error.find_root(), DataFusionError::ResourcesExhausted(_)) => Err(error),
        Err(error) if of_datafusion(&error).kind != ErrorKind::Invalid => Err(error),
        Err(_) if count <= 1 => Ok(new_null_array(kind, count)),
        Err(_) => {
            let half = count / 2;
            let first = evaluate(expression, from, half, kind)?;
            let second = evaluate(expression, from + half, count - half, kind)?;
            Ok(concat(&[first.as_ref(), second.as_ref()])?)
        }
    }
}
