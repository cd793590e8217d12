//! The operators of both dialects, whose rules differ from DataFusion's.
//!
//! * [`arithmetic`]: operators fail on overflow and support intervals.
//! * [`intervals`]: multiplication, division and texts of intervals.

pub(crate) mod arithmetic;
pub(crate) mod intervals;

use datafusion::logical_expr::{ScalarUDF, Volatility};

/// Whether a function can give different results for the same arguments.
pub(crate) fn is_changing(function: &ScalarUDF) -> bool {
    function.signature().volatility != Volatility::Immutable || function.name() == "version"
}
