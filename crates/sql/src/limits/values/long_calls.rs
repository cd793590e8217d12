//! Runs a call with many steps in parts that can be cancelled, and moves other tasks off its thread.

use std::future::poll_fn;
use std::ops::Range;

use arrow::array::{ArrayRef, UInt64Array};
use arrow::compute::{concat, take};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs};
use futures::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::costs::STEPS_MAX;
use crate::cancellation::check_cancelled;

const LONG_LAMBDA: &str = "the arguments would take too long to compare for all elements of a list";

type Invoke<'a> = &'a dyn Fn(ScalarFunctionArgs) -> Result<ColumnarValue>;

/// Runs `work`. If it has many steps, another thread takes over the other tasks of this thread.
pub(super) fn run<T>(steps: usize, work: impl FnOnce() -> T) -> T {
    if steps > STEPS_MAX / 10 { block(work) } else { work() }
}

/// Runs `work` while another thread takes over the other tasks of this thread.
pub fn block<T>(work: impl FnOnce() -> T) -> T {
    let has_threads = Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread);
    if has_threads { tokio::task::block_in_place(work) } else { work() }
}

/// Awaits the planning of a statement, whose steps do not yield. Another thread takes over the other tasks of this
/// thread during each step, so a slow plan holds only its own permit.
pub async fn plan<T>(mut planning: BoxFuture<'_, T>) -> T {
    poll_fn(|context| block(|| planning.as_mut().poll(context))).await
}

/// Invokes a function for each half of the rows, unless the query is cancelled.
pub(super) fn in_halves(call: &ScalarFunctionArgs, invoke: Invoke<'_>) -> Result<ColumnarValue> {
    check_cancelled()?;
    let half = |rows: Range<usize>| -> Result<ArrayRef> {
        let number_rows = rows.len();
        // Copies, because some functions of lists also look at the elements outside of a slice.
        let indexes = UInt64Array::from_iter_values(rows.map(|row| row as u64));
        let part = |argument: &ColumnarValue| match argument {
            ColumnarValue::Array(values) => take(values.as_ref(), &indexes, None).map(ColumnarValue::Array),
            ColumnarValue::Scalar(_) => Ok(argument.clone()),
        };
        let args = call.args.iter().map(part).collect::<Result<Vec<_>, _>>()?;
        invoke(ScalarFunctionArgs { args, number_rows, ..call.clone() })?.into_array(number_rows)
    };
    let middle = call.number_rows / 2;
    let (first, second) = (half(0..middle)?, half(middle..call.number_rows)?);
    Ok(ColumnarValue::Array(concat(&[first.as_ref(), second.as_ref()])?))
}

/// Tells [`invoke_lambda`] that a call in the lambda has too many steps. `TRY` lets this kind of error pass.
pub(super) fn long_lambda() -> DataFusionError {
    DataFusionError::ResourcesExhausted(LONG_LAMBDA.to_owned())
}

/// Invokes a function with a lambda, in which a call has one limit for all elements of a row.
pub(crate) fn invoke_lambda(call: &ScalarFunctionArgs, invoke: Invoke<'_>) -> Result<ColumnarValue> {
    let is_long = |error: &DataFusionError| match error.find_root() {
        DataFusionError::ResourcesExhausted(message) => message == LONG_LAMBDA,
        _ => false,
    };
    match invoke(call.clone()) {
        Err(error) if is_long(&error) && call.number_rows > 1 => in_halves(call, &|half| invoke_lambda(&half, invoke)),
        Err(error) if is_long(&error) => Err(DataFusionError::Execution(format!("{LONG_LAMBDA}: limit={STEPS_MAX}"))),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_go_on_while_a_statement_is_planned() {
        let planning = async {
            let (sender, receiver) = mpsc::channel();
            let mut others = tokio::task::JoinSet::new();
            others.spawn(async move { sender.send(()) });
            receiver.recv_timeout(Duration::from_secs(60))
        };
        let mut queries = tokio::task::JoinSet::new();
        queries.spawn(plan(Box::pin(planning)));
        assert_eq!(queries.join_all().await, [Ok(())]);
    }
}
