//! `LIKE`, `~` and their variants as a function, whose steps can be limited.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility, binary_expr,
};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, Column, Literal};

use super::costs::Cost;

/// An operator that matches a text with a pattern.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct PatternMatch {
    operator: Operator,
    cost: Cost,
    signature: Signature,
}

impl PatternMatch {
    /// The call that replaces an operator; `None` for other expressions, and for short constant patterns.
    pub(super) fn replace(expr: &Expr) -> Option<Expr> {
        use Operator::{ILikeMatch, LikeMatch, NotILikeMatch, NotLikeMatch};
        use Operator::{RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
        let (text, operator, pattern) = match expr {
            Expr::BinaryExpr(it) => (&it.left, it.op, &it.right),
            // DataFusion refuses other escape characters.
            Expr::Like(it) if matches!(it.escape_char, None | Some('\\')) => {
                let operator = match (it.negated, it.case_insensitive) {
                    (false, false) => LikeMatch,
                    (false, true) => ILikeMatch,
                    (true, false) => NotLikeMatch,
                    (true, true) => NotILikeMatch,
                };
                (&it.expr, operator, &it.pattern)
            }
            _ => return None,
        };
        let cost = match operator {
            LikeMatch | ILikeMatch | NotLikeMatch | NotILikeMatch => Cost::Like,
            RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch => Cost::FirstMatch,
            _ => return None,
        };
        (!cost.is_linear_for(pattern)).then(|| {
            let function = Self { operator, cost, signature: Signature::any(2, Volatility::Immutable) };
            ScalarUDF::from(function).call(vec![Expr::clone(text), Expr::clone(pattern)])
        })
    }
}

impl ScalarUDFImpl for PatternMatch {
    fn name(&self) -> &str {
        if self.cost == Cost::Like { "granary_like" } else { "granary_regexp" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(self.name(), DataType::Boolean, args.arg_fields.iter().any(|it| it.is_nullable()))))
    }

    /// Restores the operator. The wrapper calls this when the pattern has become a short constant.
    fn simplify(&self, mut arguments: Vec<Expr>, _: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let (pattern, text) = (arguments.remove(1), arguments.remove(0));
        Ok(ExprSimplifyResult::Simplified(match self.operator {
            Operator::LikeMatch => text.like(pattern),
            Operator::ILikeMatch => text.ilike(pattern),
            Operator::NotLikeMatch => text.not_like(pattern),
            Operator::NotILikeMatch => text.not_ilike(pattern),
            operator => binary_expr(text, operator, pattern),
        }))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let mut columns = vec![("text", call.args[0].to_array(call.number_rows)?)];
        let pattern: Arc<dyn PhysicalExpr> = match &call.args[1] {
            ColumnarValue::Scalar(pattern) => Arc::new(Literal::new(pattern.clone())),
            ColumnarValue::Array(patterns) => {
                columns.push(("pattern", Arc::clone(patterns)));
                Arc::new(Column::new("pattern", 1))
            }
        };
        BinaryExpr::new(Arc::new(Column::new("text", 0)), self.operator, pattern)
            .evaluate(&RecordBatch::try_from_iter(columns)?)
    }
}
