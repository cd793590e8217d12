//! Many operators in a row as one call.
//!
//! DataFusion determines the type and the name of each call from all calls below it, so a sum of n terms as nested calls takes
//! more than n² steps to plan. A chain computes the same operations, from left to right.

use std::fmt::Write;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::internal_err;
use datafusion::error::Result;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::Arithmetic;
use crate::cancellation::check_cancelled;

/// So many operators stay nested calls, whose parts can be keys of `GROUP BY`.
const NESTED_MAX: usize = 24;
/// All operands of a chain are in memory together.
const OPERATORS_MAX: usize = 256;

/// The function. Its first operator is applied to the first two arguments, and each further one to the result and the next.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Chain {
    operators: Vec<Arc<Arithmetic>>,
    signature: Signature,
}

/// The expression `left operator right`.
pub(super) fn apply(left: Expr, operator: &Arc<Arithmetic>, right: Expr) -> Expr {
    let before = chain_of(&left).map(|chain| chain.operators.clone());
    let (mut operators, mut arguments) = match (before, left) {
        (Some(before), Expr::ScalarFunction(call)) if before.len() < OPERATORS_MAX => (before, call.args),
        (None, left) if nested_operators(&left) < NESTED_MAX => {
            return ScalarUDF::new_from_shared_impl(Arc::clone(operator) as _).call(vec![left, right]);
        }
        (_, left) => (Vec::new(), vec![left]),
    };
    operators.push(Arc::clone(operator));
    arguments.push(right);
    ScalarUDF::from(Chain { operators, signature: Signature::variadic_any(Volatility::Immutable) }).call(arguments)
}

fn chain_of(expr: &Expr) -> Option<&Chain> {
    let Expr::ScalarFunction(call) = expr else { return None };
    call.func.inner().downcast_ref()
}

fn nested_operators(expr: &Expr) -> usize {
    match expr {
        Expr::ScalarFunction(ScalarFunction { func, args }) if func.inner().is::<Arithmetic>() => {
            1 + args.first().map_or(0, nested_operators)
        }
        _ => 0,
    }
}

impl ScalarUDFImpl for Chain {
    fn name(&self) -> &str {
        "granary_chain"
    }

    /// The name that the nested calls would have.
    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        let mut name = arguments.first().map(|first| first.schema_name().to_string()).unwrap_or_default();
        for (function, operand) in self.operators.iter().zip(arguments.iter().skip(1)) {
            write!(name, " {} {}", function.operator, operand.schema_name())?;
        }
        Ok(name)
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        check_cancelled()?;
        let [first, rest @ ..] = arguments else { return internal_err!("a chain has operands") };
        // Most steps repeat the one before, and finding a type takes a microsecond.
        let (mut result, mut unchanged_by) = (first.clone(), None);
        for step in self.operators.iter().zip(rest) {
            if unchanged_by != Some(step) {
                let sides = step.0.coerce_types(&[result.clone(), step.1.clone()])?;
                let next = step.0.return_type(&sides)?;
                unchanged_by = (next == result).then_some(step);
                result = next;
            }
        }
        Ok(result)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let mut operands = call.args.into_iter();
        let Some(first) = operands.next() else { return internal_err!("a chain has operands") };
        self.operators.iter().zip(operands).try_fold(first, |left, (function, right)| {
            let operation = function.operation(&left.data_type(), &right.data_type())?;
            function.evaluate(
                [left.cast_to(&operation.left, None)?, right.cast_to(&operation.right, None)?],
                call.number_rows,
            )
        })
    }
}
