//! Plans long chains of `AND`, `OR` and `||` as balanced trees.
//!
//! DataFusion determines the type of each operator from all operators below it, so the time to plan a chain grows with its
//! depth. These operators are associative, and their operands keep their order.

use datafusion::common::DFSchema;
use datafusion::error::Result;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator, binary_expr};
use datafusion::sql::sqlparser::ast::BinaryOperator;

/// So many operators stay as they were written, because their parts can be keys of `GROUP BY`.
const NESTED_MAX: usize = 24;

/// The planner. It must come after those that plan `||` for arrays.
#[derive(Debug)]
pub(crate) struct LongChains;

impl ExprPlanner for LongChains {
    /// Like the carry of a binary counter: the new operand joins the last part of the chain while both are equally deep.
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let operator = match expr.op {
            BinaryOperator::And => Operator::And,
            BinaryOperator::Or => Operator::Or,
            BinaryOperator::StringConcat => Operator::StringConcat,
            _ => return Ok(PlannerResult::Original(expr)),
        };
        let RawBinaryExpr { op, mut left, mut right } = expr;
        // Two numbers cannot be concatenated, although each can be appended to a text.
        let may_move =
            |it: &Expr| operator != Operator::StringConcat || it.get_type(schema).is_ok_and(|it| it.is_string());
        let joins =
            |last: &Expr, new: &Expr| depth(last, operator) <= depth(new, operator) && may_move(last) && may_move(new);
        while depth(&left, operator) > NESTED_MAX {
            match left {
                Expr::BinaryExpr(chain) if joins(&chain.right, &right) => {
                    (left, right) = (*chain.left, binary_expr(*chain.right, operator, right));
                }
                _ => break,
            }
        }
        Ok(PlannerResult::Original(RawBinaryExpr { op, left, right }))
    }
}

/// The number of these operators on the way to the first operand.
fn depth(expr: &Expr, operator: Operator) -> usize {
    let lefts = std::iter::successors(Some(expr), |it| match it {
        Expr::BinaryExpr(BinaryExpr { left, op, .. }) if *op == operator => Some(left),
        _ => None,
    });
    lefts.skip(1).count()
}
