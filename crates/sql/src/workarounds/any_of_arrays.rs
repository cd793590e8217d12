//! Gives `x = ANY (array)`, and the other comparisons with `ANY`, their third value, null.
//!
//! In DataFusion 55 it is false if there is no match, also if the array has a null. `ALL` is right, so this becomes
//! `NOT (x <> ALL (array))`.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/19288>.

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Value};

use crate::syntax::ast::{not, null};
use crate::syntax::visitor::Rewriter;

/// The rewriter.
pub(super) struct NegateAll;

impl Rewriter for NegateAll {
    fn leave_expression(&mut self, expr: &mut Expr) {
        if let Expr::AnyOp { left, compare_op, right, .. } = expr
            && let Some(compare_op) = opposite(compare_op)
            && may_be_array_with_null(right)
        {
            let [left, right] = [left, right].map(|operand| Box::new(std::mem::replace(operand.as_mut(), null())));
            *expr = Expr::Nested(Box::new(not(Expr::AllOp { left, compare_op, right })));
        }
    }
}

fn opposite(operator: &BinaryOperator) -> Option<BinaryOperator> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let pairs = [(Eq, NotEq), (NotEq, Eq), (Lt, GtEq), (GtEq, Lt), (Gt, LtEq), (LtEq, Gt)];
    pairs.into_iter().find_map(|(one, opposite)| (one == *operator).then_some(opposite))
}

/// An array of literals is left alone, because it lets a scan skip files.
fn may_be_array_with_null(operand: &Expr) -> bool {
    let is_known =
        |item: &Expr| matches!(item, Expr::Value(it) if !matches!(it.value, Value::Null | Value::Placeholder(_)));
    match operand {
        Expr::Array(array) => !array.elem.iter().all(is_known),
        other => !matches!(other, Expr::Subquery(_)),
    }
}
