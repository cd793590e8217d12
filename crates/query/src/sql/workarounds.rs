//! Repairs of queries for which DataFusion or delta-rs return a wrong answer, in both dialects.
//!
//! Each module says which version has which fault. The file of the same name with the extension `slt` has queries with their
//! right answers, and, after `onlyif bare`, the wrong answers of the engine without workarounds. When an upgrade changes
//! a wrong answer, that test fails: then remove the module, and move the other queries to `tests/sql`.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::execution::session_state::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{Analyzer, AnalyzerRule, ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::sql::parser::Statement;

use super::rewrite::inlined_size::LimitConditions;
use super::rewrite::visitor::rewrite_statement;
use super::value_limits::budget::ValueLimits;
use super::value_limits::rules::{CheckTableArguments, LimitValues};

pub(crate) mod aggregates;
mod any_of_arrays;
pub(crate) mod array_literals;
mod casts;
mod computed_list_items;
mod constant_groups;
pub(crate) mod correlated_subqueries;
mod decimals_with_floats;
mod duration_parts;
mod empty_subqueries;
mod equal_column_names;
mod equal_expression_names;
mod equal_projections;
mod far_dates;
mod fetch_first;
pub(crate) mod file_statistics;
mod filters_on_totals;
mod float_join_keys;
pub(crate) mod float_keys;
pub(crate) mod function_aliases;
mod ignored_clauses;
mod in_subqueries;
pub(crate) mod is_distinct_from;
mod lag_defaults;
mod lambdas;
mod lateral_unnest;
mod lost_constants;
mod merged_lists;
pub(crate) mod misread_syntax;
mod moments;
mod named_windows;
mod narrowing_casts;
mod negated_integers;
pub(crate) mod nested_loop_spills;
mod null_safe_joins;
mod optimizations;
mod ordered_aggregates;
mod outer_column_types;
mod patterns;
mod percentiles;
mod projecting_filters;
mod random_aggregates;
mod range_frames;
mod recursive_queries;
mod rounded_floats;
mod row_comparisons;
mod select_references;
mod set_comparison_names;
mod set_operations;
mod shadowed_sort_keys;
mod sorted_distinct;
mod sorted_functions;
mod string_views;
mod sums_beside_distinct;
mod union_names;
pub(crate) mod unique_keys;
mod unnested_keys;
pub(crate) mod unsigned_results;
pub(crate) mod using_joins;
mod varying_options;
mod volatile_calls;
mod window_aggregates;

/// Applies the workarounds that change a parsed statement.
///
/// # Errors
/// For a clause that DataFusion would get wrong, and that cannot be repaired.
pub(crate) fn repair_statement(statement: &mut Statement) -> Result<()> {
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

/// Builds the state of a session with the workarounds that change plans and functions, and with `limits`.
///
/// # Errors
/// When the session accepts no functions.
pub(crate) fn build_state(builder: SessionStateBuilder, limits: &ValueLimits) -> Result<SessionState> {
    let mut physical_rules = PhysicalOptimizer::new().rules;
    physical_rules.insert(0, Arc::new(lost_constants::HideConstants));
    equal_column_names::replace_rules(&mut physical_rules);
    float_join_keys::replace_rule(&mut physical_rules);
    projecting_filters::replace_rules(&mut physical_rules);
    let mut state = builder
        .with_analyzer_rules(analyzer_rules(limits))
        .with_optimizer_rules(optimizer_rules(limits))
        .with_physical_optimizer_rules(physical_rules)
        .build();
    optimizations::switch_off(state.config_mut().options_mut());
    file_statistics::distrust(state.config_mut().options_mut());
    state.register_relation_planner(Arc::new(CheckTableArguments))?;
    aggregates::register(&mut state)?;
    moments::register(&mut state)?;
    percentiles::register(&mut state)?;
    rounded_floats::register(&mut state)?;
    sorted_functions::register(&mut state)?;
    string_views::register(&mut state)?;
    Ok(state)
}

fn analyzer_rules(limits: &ValueLimits) -> Vec<Arc<dyn AnalyzerRule + Send + Sync>> {
    let mut rules = Analyzer::new().rules;
    let at = rules.iter().position(|rule| rule.name() == "type_coercion");
    let at = at.expect("DataFusion has this rule");
    rules.insert(at, Arc::new(outer_column_types::WidenOuterColumns));
    rules.insert(at, Arc::new(decimals_with_floats::PreferDoubles));
    rules.insert(0, Arc::new(casts::RepairCasts));
    rules.insert(0, Arc::new(empty_subqueries::NullableSubqueries));
    rules.insert(0, Arc::new(far_dates::CompareFarDates));
    rules.insert(0, Arc::new(range_frames::CheckRangeFrames));
    rules.insert(0, Arc::new(unnested_keys::HideUnnestedKeys));
    rules.insert(0, Arc::new(lateral_unnest::UnnestLeftSide));
    rules.push(Arc::new(recursive_queries::CheckStepTypes));
    rules.push(Arc::new(union_names::RenameUnionSides));
    rules.push(Arc::new(narrowing_casts::HideNarrowingCasts));
    rules.push(Arc::new(duration_parts::SplitDurations));
    rules.push(Arc::new(negated_integers::CheckNegation));
    rules.push(Arc::new(varying_options::CallByRow));
    rules.push(Arc::new(correlated_subqueries::PrepareCorrelatedSubqueries));
    rules.push(Arc::new(in_subqueries::ThreeValuedIn));
    rules.push(Arc::new(set_operations::CountCopies));
    rules.push(Arc::new(window_aggregates::WrapWindowAggregates));
    rules.push(Arc::new(sorted_distinct::KeepDistinctOrder));
    rules.push(Arc::new(float_keys::NormalizeFloatKeys::new()));
    rules.push(Arc::new(volatile_calls::PinVolatileCalls));
    rules.push(Arc::new(computed_list_items::VaryListItems));
    rules.push(Arc::new(merged_lists::HideLists));
    rules.push(Arc::new(LimitValues(limits.clone())));
    rules.push(Arc::new(lambdas::HideLambdas(limits.clone())));
    rules.push(Arc::new(set_comparison_names::NameSetComparisons));
    rules.push(Arc::new(LimitConditions));
    rules
}

fn optimizer_rules(limits: &ValueLimits) -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    let mut rules = Optimizer::new().rules;
    skip_rule(&mut rules, "push_down_filter", filters_on_totals::filters_total_without_column);
    skip_rule(&mut rules, "extract_equijoin_predicate", null_safe_joins::is_null_safe_join);
    skip_rule(&mut rules, "single_distinct_aggregation_to_group_by", sums_beside_distinct::sums_decimals);
    skip_rule(&mut rules, "eliminate_cross_join", null_safe_joins::has_null_safe_inner_join);
    let at = rules.iter().position(|rule| rule.name() == "decorrelate_predicate_subquery");
    rules.insert(at.expect("DataFusion has this rule"), Arc::new(in_subqueries::JoinSubqueriesOfColumns));
    unique_keys::insert_rules(&mut rules);
    let at = rules.iter().position(|rule| rule.name() == "simplify_expressions");
    rules.insert(at.expect("DataFusion has this rule") + 1, Arc::new(LimitValues(limits.clone())));
    rules
}

/// Makes the rule with this name leave alone the plans for which `skips` is true.
fn skip_rule(rules: &mut [Arc<dyn OptimizerRule + Send + Sync>], name: &str, skips: fn(&LogicalPlan) -> bool) {
    let rule = rules.iter_mut().find(|rule| rule.name() == name).expect("DataFusion has this rule");
    *rule = Arc::new(SkippedRule { rule: Arc::clone(rule), skips });
}

#[derive(Debug)]
struct SkippedRule {
    rule: Arc<dyn OptimizerRule + Send + Sync>,
    skips: fn(&LogicalPlan) -> bool,
}

impl OptimizerRule for SkippedRule {
    fn name(&self) -> &str {
        self.rule.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.rule.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        if (self.skips)(&plan) { Ok(Transformed::no(plan)) } else { self.rule.rewrite(plan, config) }
    }
}
