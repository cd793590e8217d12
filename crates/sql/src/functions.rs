//! The operators of both dialects, and the scalar functions that DataFusion lacks or defines differently.
//!
//! * `arithmetic`: operators fail on overflow and support intervals.
//! * [`intervals`]: multiplication, division and texts of intervals.
//! * `floats`: the form in which floats are compared.
//!
//! The other modules have Trino's functions. The native dialect has those that DataFusion lacks, too. Functions whose
//! names begin with `granary_` cannot be called by users in a meaningful way: rewrites use them to express syntax.

pub(crate) mod arithmetic;
pub(crate) mod array_operators;
pub mod arrays;
mod binary;
pub mod casts;
pub mod csv_fields;
mod date_formats;
mod date_patterns;
pub mod dates;
pub(crate) mod floats;
pub(crate) mod greatest_least;
pub mod intervals;
pub(crate) mod json;
pub mod json_path;
pub mod numbers;
mod regexp;
mod sequence;
pub(crate) mod strings;
pub(crate) mod try_function;
mod type_of;
pub(crate) mod udf;
mod urls;
pub(crate) mod whole_numbers;

use std::sync::Arc;

use datafusion::logical_expr::{ScalarUDF, Volatility};

use arithmetic::Negative;

/// All scalar functions except `greatest` and `least`, which only Trino's dialect has.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let mut functions =
        vec![Arc::new(ScalarUDF::from(type_of::TypeOf::new())), Arc::new(ScalarUDF::from(Negative::new()))];
    functions.push(array_operators::arrays_overlap());
    functions.extend(arrays::all());
    functions.extend(binary::all());
    functions.extend(casts::all());
    functions.extend(csv_fields::all());
    functions.extend(date_formats::all());
    functions.extend(dates::all());
    functions.extend(json::all());
    functions.extend(numbers::all());
    functions.extend(regexp::all());
    functions.push(sequence::sequence());
    functions.extend(strings::all());
    functions.extend(urls::all());
    functions
}

/// Whether a function can give different results for the same arguments.
pub fn is_changing(function: &ScalarUDF) -> bool {
    function.signature().volatility != Volatility::Immutable || function.name() == "version"
}
