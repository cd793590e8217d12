//! Computes the default of `lag` and `lead` apart from the function.
//!
//! DataFusion 55 takes only a literal for the default, and casts it to the type of the value, so that 0.5 becomes 0.
//! `lag(x, 1, d) OVER w` becomes `CASE WHEN lag(1, 1) OVER w IS NOT NULL THEN lag(x, 1) OVER w ELSE d END`.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/22082>.

use datafusion::common::{Result, plan_err};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArgumentClause, FunctionArguments, NullTreatment, Value,
};

use crate::syntax::ast::{argument, argument_expression, case, is_not_null, number};
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// # Errors
/// For an offset of null, which DataFusion takes for 0.
pub(super) fn to_case(statement: &mut Statement) -> Result<()> {
    let mut rewriter = LagDefaults { has_null_offset: false };
    let _ = rewrite_statement(statement, &mut rewriter);
    if rewriter.has_null_offset { plan_err!("the offset of lag and lead must not be null") } else { Ok(()) }
}

struct LagDefaults {
    has_null_offset: bool,
}

impl Rewriter for LagDefaults {
    fn leave_expression(&mut self, expr: &mut Expr) {
        let Expr::Function(call) = expr else { return };
        let FunctionArguments::List(list) = &mut call.args else { return };
        if call.over.is_none() || !["lag", "lead"].contains(&call.name.to_string().to_lowercase().as_str()) {
            return;
        }
        self.has_null_offset |= list.args.get(1).is_some_and(|offset| offset.to_string() == "NULL");
        let [_, _, default] = list.args.as_slice() else { return };
        let Some(default) = argument_expression(default).filter(|default| !is_cast_exactly(default)) else { return };
        list.args.pop();
        let ignores_nulls = call.null_treatment == Some(NullTreatment::IgnoreNulls)
            || list.clauses.contains(&FunctionArgumentClause::IgnoreOrRespectNulls(NullTreatment::IgnoreNulls));
        let found = if ignores_nulls { call.clone() } else { of_constant(call.clone()) };
        *expr = case(is_not_null(Expr::Function(found)), Expr::Function(call.clone()), Some(default));
    }
}

fn is_cast_exactly(default: &Expr) -> bool {
    let Expr::Value(literal) = default else { return false };
    !matches!(&literal.value, Value::Number(digits, _) if digits.parse::<i32>().is_err())
}

fn of_constant(mut call: Function) -> Function {
    if let FunctionArguments::List(list) = &mut call.args {
        list.args[0] = argument(number("1"));
    }
    call
}
