//! Trino's scalar functions that DataFusion lacks or defines differently.
//!
//! `granary sql` has those that DataFusion lacks, too. Functions whose names begin with `granary_` cannot be called by
//! users in a meaningful way: [`super::rewrite`] uses them to express Trino's syntax.

use std::sync::Arc;

use datafusion::logical_expr::ScalarUDF;

use crate::sql::functions::arithmetic::Negative;

pub(crate) mod array_operators;
pub(crate) mod arrays;
mod binary;
pub(crate) mod casts;
pub(crate) mod csv_fields;
mod date_formats;
mod date_patterns;
pub(crate) mod dates;
pub(crate) mod greatest_least;
pub(crate) mod json;
pub(crate) mod json_path;
pub(crate) mod numbers;
mod regexp;
mod sequence;
pub(crate) mod strings;
pub(crate) mod try_function;
mod type_of;
pub(crate) mod udf;
mod urls;
pub(crate) mod whole_numbers;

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
