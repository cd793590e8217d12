//! Writes `ARRAY[…]` as a call of `make_array`.
//!
//! DataFusion 55 plans the elements of the literal without the query around it. They see no column of an outer table, and
//! a subquery among them reads a stored table in place of the query of `WITH` that has the same name.

use datafusion::sql::sqlparser::ast::Expr;

use crate::syntax::ast::call;
use crate::syntax::visitor::Rewriter;

pub(crate) struct ArrayLiterals;

impl Rewriter for ArrayLiterals {
    fn leave_expression(&mut self, expression: &mut Expr) {
        if let Expr::Array(array) = expression {
            *expression = call("make_array", std::mem::take(&mut array.elem));
        }
    }
}
