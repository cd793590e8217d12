//! Repairs of queries for which DataFusion or delta-rs return a wrong answer, in both dialects.
//!
//! Each module says which version has which fault, and names the upstream issues that are known. These may cover only
//! some of its faults, or be closed by a fix in a later version.
//!
//! The file of the same name with the extension `slt` has queries with their right answers, and, after `onlyif bare`,
//! the wrong answers of the engine without workarounds. The tests of `granary-query` run them. When an upgrade changes
//! a wrong answer, that test fails: then remove the module, and move the other queries to `crates/query/tests/sql`.
//!
//! The workarounds that change plans are listed in [`crate::rules`].

pub(crate) mod aggregates;
mod any_of_arrays;
pub(crate) mod array_literals;
pub(crate) mod casts;
pub(crate) mod computed_list_items;
mod constant_groups;
pub(crate) mod correlated_subqueries;
pub(crate) mod decimals_with_floats;
pub(crate) mod duration_parts;
pub(crate) mod empty_subqueries;
pub(crate) mod equal_column_names;
mod equal_expression_names;
mod equal_projections;
pub(crate) mod far_dates;
mod fetch_first;
pub mod file_statistics;
pub(crate) mod filters_on_totals;
pub(crate) mod float_join_keys;
pub(crate) mod float_keys;
pub mod function_aliases;
mod ignored_clauses;
pub(crate) mod in_subqueries;
pub(crate) mod is_distinct_from;
mod lag_defaults;
pub(crate) mod lambdas;
pub(crate) mod lateral_unnest;
pub(crate) mod lost_constants;
pub(crate) mod merged_lists;
pub(crate) mod misread_syntax;
mod moments;
mod named_windows;
pub(crate) mod narrowing_casts;
pub(crate) mod negated_integers;
pub(crate) mod nested_loop_spills;
pub(crate) mod null_safe_joins;
mod optimizations;
mod ordered_aggregates;
pub(crate) mod outer_column_types;
mod patterns;
mod percentiles;
pub(crate) mod projecting_filters;
mod random_aggregates;
pub(crate) mod range_frames;
pub(crate) mod recursive_queries;
mod rounded_floats;
mod row_comparisons;
mod select_references;
pub(crate) mod set_comparison_names;
pub(crate) mod set_operations;
mod shadowed_sort_keys;
pub(crate) mod sorted_distinct;
mod sorted_functions;
mod string_views;
pub(crate) mod sums_beside_distinct;
pub(crate) mod union_names;
pub(crate) mod unique_keys;
pub(crate) mod unnested_keys;
pub(crate) mod unsigned_results;
pub(crate) mod using_joins;
pub(crate) mod varying_options;
pub(crate) mod volatile_calls;
pub(crate) mod window_aggregates;

use datafusion::error::Result;
use datafusion::execution::session_state::SessionState;
use datafusion::sql::parser::Statement;

use crate::syntax::visitor::rewrite_statement;

/// Applies the workarounds that change a parsed statement.
///
/// # Errors
/// For a clause that DataFusion would get wrong, and that cannot be repaired.
pub fn repair_statement(statement: &mut Statement) -> Result<()> {
    let _ = rewrite_statement(statement, &mut equal_expression_names::NameScalarSubqueries);
    ignored_clauses::resolve(statement)?;
    let _ = rewrite_statement(statement, &mut select_references::SelectReferences);
    let _ = rewrite_statement(statement, &mut shadowed_sort_keys::SortOutside);
    let _ = rewrite_statement(statement, &mut misread_syntax::WideFloats);
    let _ = rewrite_statement(statement, &mut any_of_arrays::NegateAll);
    let _ = rewrite_statement(statement, &mut constant_groups::AggregateConstants);
    let _ = rewrite_statement(statement, &mut equal_projections::NameSubqueries::default());
    lateral_unnest::add_arrays(statement);
    recursive_queries::wrap_steps(statement)?;
    patterns::repair(statement)?;
    random_aggregates::check(statement)?;
    ordered_aggregates::to_aliases(statement);
    percentiles::to_arrays(statement);
    fetch_first::to_limit(statement)?;
    row_comparisons::to_fields(statement)?;
    lag_defaults::to_case(statement)?;
    named_windows::resolve(statement)?;
    let _ = rewrite_statement(statement, &mut equal_expression_names::NameForms::default());
    Ok(())
}

/// Applies the workarounds that change the options and the functions of a session.
///
/// # Errors
/// When the session accepts no functions.
pub(crate) fn repair_state(state: &mut SessionState) -> Result<()> {
    optimizations::switch_off(state.config_mut().options_mut());
    file_statistics::distrust(state.config_mut().options_mut());
    aggregates::register(state)?;
    moments::register(state)?;
    percentiles::register(state)?;
    rounded_floats::register(state)?;
    sorted_functions::register(state)?;
    string_views::register(state)
}
