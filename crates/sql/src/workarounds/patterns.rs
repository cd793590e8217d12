//! Handles two kinds of patterns that DataFusion 55 matches wrongly.
//!
//! It takes the pattern of `SIMILAR TO` for a regular expression, in which `%` is no wildcard. So `SIMILAR TO` is refused. It
//! also makes `x ~ '.*'` false for null, so that pattern is written in another way.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/22263>.

use datafusion::common::{Result, plan_err};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments};

use crate::syntax::ast::text;
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// # Errors
/// For `SIMILAR TO`.
pub(super) fn repair(statement: &mut Statement) -> Result<()> {
    let mut patterns = Patterns { has_similar_to: false };
    let _ = rewrite_statement(statement, &mut patterns);
    if patterns.has_similar_to {
        return plan_err!("SIMILAR TO is not supported: use LIKE, or regexp_like with ^ and $");
    }
    Ok(())
}

struct Patterns {
    has_similar_to: bool,
}

impl Rewriter for Patterns {
    fn enter_expression(&mut self, expression: &mut Expr) {
        self.has_similar_to |= matches!(expression, Expr::SimilarTo { .. });
        let pattern = match expression {
            Expr::BinaryOp { op: BinaryOperator::PGRegexMatch | BinaryOperator::PGRegexIMatch, right, .. } => right,
            Expr::Function(call) if call.name.to_string().eq_ignore_ascii_case("regexp_like") => {
                let FunctionArguments::List(list) = &mut call.args else { return };
                let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(pattern))) = list.args.get_mut(1) else { return };
                pattern
            }
            _ => return,
        };
        if *pattern == text(".*") {
            *pattern = text("(?:.*)");
        }
    }
}
