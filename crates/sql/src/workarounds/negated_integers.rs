//! Makes `-x` fail for the least integer of its type. DataFusion 55 returns that negative number again.

use datafusion::common::tree_node::Transformed;
use datafusion::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, ScalarUDF};
use datafusion::optimizer::AnalyzerRule;

use crate::functions::arithmetic::Negative;
use crate::plans::expressions::rewrite_expressions;

#[derive(Debug)]
pub(crate) struct CheckNegation;

impl AnalyzerRule for CheckNegation {
    fn name(&self) -> &'static str {
        "check_negation"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        rewrite_expressions(plan, &|expr| matches!(expr, Expr::Negative(_)), &|expr, schema| match expr {
            Expr::Negative(value) if value.get_type(schema).is_ok_and(|kind| kind.is_signed_integer()) => {
                Ok(Transformed::yes(ScalarUDF::from(Negative::new()).call(vec![*value])))
            }
            other => Ok(Transformed::no(other)),
        })
    }
}
