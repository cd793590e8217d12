//! Translates Trino's aggregate functions that DataFusion lacks to expressions with DataFusion's aggregates.
//!
//! Most become a scalar function of `array_agg`, such as `granary_counts(array_agg(x))` for `histogram(x)`. So all
//! values of a group are in memory.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArgumentClause, FunctionArguments, Ident, ObjectName, OrderByExpr,
    OrderByOptions,
};

use crate::functions::arrays::{COUNTS, KURTOSIS, MAP_OF_PAIRS, MULTIMAP_OF_PAIRS, SKEWNESS, UNION_OF_MAPS};
use crate::functions::numbers::COMPARABLE;
use crate::syntax::ast::{argument, argument_expression, binary, call, is_not_null, number, text};

/// The expression that replaces a call. `None` if DataFusion has the function, or if it is unknown.
pub(super) fn rewrite(function: &mut Function) -> Option<Expr> {
    let [part] = function.name.0.as_slice() else { return None };
    let name = part.as_ident()?.value.to_lowercase();
    let FunctionArguments::List(list) = &mut function.args else { return None };
    let arguments: Option<Vec<Expr>> = list.args.iter().map(argument_expression).collect();
    let arguments = arguments?;
    let pair =
        |key: &Expr, value: &Expr| call("named_struct", vec![text("key"), key.clone(), text("value"), value.clone()]);
    let of_array = |name: &str, value: Expr| call(name, vec![with_name(function, "array_agg", vec![value])]);
    match (name.as_str(), arguments.as_slice()) {
        ("variance", [_]) => {
            function.name = ObjectName::from(Ident::new("var_samp"));
            None
        }
        ("histogram", [value]) => Some(of_array(COUNTS, value.clone())),
        ("map_union", [map]) => Some(of_array(UNION_OF_MAPS, map.clone())),
        ("map_agg", [key, value]) => Some(of_array(MAP_OF_PAIRS, pair(key, value))),
        ("multimap_agg", [key, value]) => Some(of_array(MULTIMAP_OF_PAIRS, pair(key, value))),
        ("skewness", [value]) => Some(of_array(SKEWNESS, value.clone())),
        ("kurtosis", [value]) => Some(of_array(KURTOSIS, value.clone())),
        ("geometric_mean", [value]) => {
            let logarithm = call("ln", vec![value.clone()]);
            Some(call("exp", vec![with_name(function, "avg", vec![logarithm])]))
        }
        ("max" | "min", [value, count]) => Some(first_values(function, value, value, count, name == "min")),
        ("max_by" | "min_by", [value, by, count]) => Some(first_values(function, value, by, count, name == "min_by")),
        ("approx_distinct", [value, Expr::Value(_)]) => {
            Some(with_name(function, "approx_distinct", vec![value.clone()]))
        }
        ("approx_percentile", [value, Expr::Array(shares)]) => {
            let one = |share: &Expr| with_name(function, "approx_percentile_cont", vec![value.clone(), share.clone()]);
            Some(call("make_array", shares.elem.iter().map(one).collect()))
        }
        ("approx_percentile", [value, weight, share]) => {
            let arguments = vec![value.clone(), weight.clone(), share.clone()];
            Some(with_name(function, "approx_percentile_cont_with_weight", arguments))
        }
        ("listagg", [value, rest @ ..]) => {
            let separator = rest.first().cloned().unwrap_or_else(|| text(""));
            let mut aggregate = function.clone();
            let order = std::mem::take(&mut aggregate.within_group);
            Some(ordered(with_name(&aggregate, "string_agg", vec![value.clone(), separator]), order))
        }
        _ => None,
    }
}

/// Another aggregate function with the same DISTINCT, FILTER and OVER.
fn with_name(function: &Function, name: &str, arguments: Vec<Expr>) -> Expr {
    let mut renamed = function.clone();
    renamed.name = ObjectName::from(Ident::new(name));
    if let FunctionArguments::List(list) = &mut renamed.args {
        list.args = arguments.into_iter().map(argument).collect();
    }
    Expr::Function(renamed)
}

/// Adds `ORDER BY` to the arguments of an aggregate function.
fn ordered(mut aggregate: Expr, order: Vec<OrderByExpr>) -> Expr {
    if let Expr::Function(function) = &mut aggregate
        && let FunctionArguments::List(list) = &mut function.args
        && !order.is_empty()
    {
        list.clauses.push(FunctionArgumentClause::OrderBy(order));
    }
    aggregate
}

/// The first `count` values, sorted by `by`, as an array. Ignores rows in which `by` is null.
fn first_values(function: &Function, value: &Expr, by: &Expr, count: &Expr, ascending: bool) -> Expr {
    let mut function = function.clone();
    let has_key = is_not_null(by.clone());
    function.filter = Some(Box::new(match function.filter.take() {
        Some(filter) => binary(*filter, BinaryOperator::And, has_key),
        None => has_key,
    }));
    let options = OrderByOptions { asc: Some(ascending), nulls_first: Some(false) };
    let order = OrderByExpr { expr: call(COMPARABLE, vec![by.clone()]), options, with_fill: None };
    let all = ordered(with_name(&function, "array_agg", vec![value.clone()]), vec![order]);
    call("slice", vec![all, number("1"), count.clone()])
}
