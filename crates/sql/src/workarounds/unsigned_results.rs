//! Casts the results of functions that count to `bigint`.
//!
//! In DataFusion 55 they are unsigned. Together with a signed number they become decimals, so `(row_number() - 1) / 2` has
//! a fraction, and the difference of two ranks overflows.

use datafusion::sql::sqlparser::ast::{CastKind, DataType, Expr};

use crate::syntax::ast::null;
use crate::syntax::visitor::Rewriter;

const UNSIGNED: [&str; 10] = [
    "approx_distinct",
    "array_length",
    "array_ndims",
    "array_position",
    "cardinality",
    "dense_rank",
    "ntile",
    "rank",
    "regr_count",
    "row_number",
];

/// The rewriter. The name of a column stays as it is, because DataFusion's names leave casts out.
pub(crate) struct SignedResults;

impl Rewriter for SignedResults {
    fn leave_expression(&mut self, expr: &mut Expr) {
        if matches!(expr, Expr::Function(call) if UNSIGNED.contains(&call.name.to_string().to_lowercase().as_str())) {
            let (call, data_type) = (Box::new(std::mem::replace(expr, null())), DataType::BigInt(None));
            *expr = Expr::Cast { kind: CastKind::Cast, expr: call, data_type, array: false, format: None };
        }
    }
}
