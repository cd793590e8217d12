//! Limits the sizes in `repeat` and similar functions, so that a definition is refused before its values are too large.

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{ScalarValue, plan_err};
use datafusion::error::Result;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr::ScalarFunction;

const SIZE_MAX: i64 = 1_000;
const GROWTH_MAX: usize = 10_000;

/// Refuses sizes that are no small constants, or whose product is large.
pub(super) fn check(expression: &Expr) -> Result<()> {
    if growth(expression)? > GROWTH_MAX {
        return plan_err!("a value could grow more than {GROWTH_MAX} times: nest fewer calls of repeat and range");
    }
    Ok(())
}

fn growth(node: &Expr) -> Result<usize> {
    // A lambda runs for each element of a list.
    let combine = if matches!(node, Expr::HigherOrderFunction(_)) { usize::saturating_mul } else { usize::max };
    let mut of_arguments = 1;
    node.apply_children(|child| {
        of_arguments = combine(of_arguments, growth(child)?);
        Ok(TreeNodeRecursion::Continue)
    })?;
    let Expr::ScalarFunction(call) = node else { return Ok(of_arguments) };
    Ok(match call.name() {
        "repeat" | "array_repeat" | "array_resize" => of_arguments.saturating_mul(size(call, 1)?),
        "lpad" | "rpad" => of_arguments.max(size(call, 1)?),
        "range" | "generate_series" | "sequence" => of_arguments.max(size(call, 0)?).max(size(call, 1)?),
        _ => of_arguments,
    })
}

/// The value of an argument, but at least 1.
fn size(call: &ScalarFunction, index: usize) -> Result<usize> {
    match call.args.get(index) {
        None => Ok(1),
        Some(Expr::Literal(ScalarValue::Int64(Some(size @ 0..=SIZE_MAX)), _)) => Ok((*size as usize).max(1)),
        Some(_) => plan_err!("the size in {}() must be a constant from 0 to {SIZE_MAX}", call.name()),
    }
}
