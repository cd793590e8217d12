//! Gives interval literals one of SQL's two types: day to second, or year to month.
//!
//! DataFusion has a single type for both, and compares its values part by part. So 25 hours are less than a day, and a
//! day does not equal 24 hours. This rewrite changes each literal to `interval * 1`, for which
//! [`ArithmeticPlanner`](crate::functions::arithmetic::ArithmeticPlanner) plans a literal of the right type. In
//! window frames and as the step of a range DataFusion requires its own type, so literals are not changed there.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, NamedWindowExpr, Select, TableFactor,
    UnaryOperator, WindowFrameBound, WindowSpec, WindowType,
};

use crate::syntax::ast::{binary, null, number};
use crate::syntax::visitor::Rewriter;

/// Functions whose step must have DataFusion's own type of intervals.
const STEP_FUNCTIONS: [&str; 3] = ["generate_series", "range", "date_bin"];

/// Rewrites the interval literals of a statement.
pub(crate) struct IntervalRewriter;

impl Rewriter for IntervalRewriter {
    fn leave_expression(&mut self, expr: &mut Expr) {
        let is_literal = match expr {
            Expr::Interval(_) => true,
            // The sign becomes part of the literal.
            Expr::UnaryOp { op: UnaryOperator::Minus, expr: value } => restore(value),
            _ => false,
        };
        if is_literal {
            *expr = binary(std::mem::replace(expr, null()), BinaryOperator::Multiply, number("1"));
        }
        let Expr::Function(function) = expr else { return };
        if let Some(WindowType::WindowSpec(window)) = &mut function.over {
            restore_frame(window);
        }
        let name = function.name.to_string();
        if let FunctionArguments::List(list) = &mut function.args
            && STEP_FUNCTIONS.iter().any(|function| name.eq_ignore_ascii_case(function))
        {
            restore_arguments(&mut list.args);
        }
    }

    fn leave_select(&mut self, select: &mut Select) {
        for window in &mut select.named_window {
            if let NamedWindowExpr::WindowSpec(window) = &mut window.1 {
                restore_frame(window);
            }
        }
    }

    fn leave_table(&mut self, table: &mut TableFactor) {
        match table {
            TableFactor::Table { args: Some(arguments), .. } => restore_arguments(&mut arguments.args),
            TableFactor::Function { args, .. } => restore_arguments(args),
            _ => {}
        }
    }
}

fn restore_frame(window: &mut WindowSpec) {
    let Some(frame) = &mut window.window_frame else { return };
    for bound in std::iter::once(&mut frame.start_bound).chain(&mut frame.end_bound) {
        if let WindowFrameBound::Preceding(Some(offset)) | WindowFrameBound::Following(Some(offset)) = bound {
            restore(offset);
        }
    }
}

fn restore_arguments(arguments: &mut [FunctionArg]) {
    for argument in arguments {
        if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = argument {
            restore(expr);
        }
    }
}

/// Reverts the rewrite of a literal. Returns false if `expr` is none.
fn restore(expr: &mut Expr) -> bool {
    if let Expr::BinaryOp { left, op: BinaryOperator::Multiply, .. } = expr
        && let Expr::Nested(literal) = left.as_mut()
        && (matches!(literal.as_ref(), Expr::Interval(_)) || is_negative(literal))
    {
        *expr = std::mem::replace(literal.as_mut(), null());
        return true;
    }
    false
}

fn is_negative(expr: &Expr) -> bool {
    matches!(expr, Expr::UnaryOp { op: UnaryOperator::Minus, expr } if matches!(expr.as_ref(), Expr::Interval(_)))
}
