//! The rules of DataFusion's analyzer and optimizers, in the order in which they run.

pub mod cancellable_operators;
mod scan_conditions;

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{Analyzer, AnalyzerRule, ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;

use crate::Dialect;
use crate::limits::inlined_size::LimitConditions;
use crate::limits::values::budget::ValueLimits;
use crate::limits::values::rules::LimitValues;
use crate::trino::nan_comparisons::NanMatchesNothing;
use crate::workarounds::{
    casts, computed_list_items, correlated_subqueries, decimals_with_floats, duration_parts, empty_subqueries,
    equal_column_names, far_dates, filters_on_totals, float_join_keys, float_keys, in_subqueries, lambdas,
    lateral_unnest, lost_constants, merged_lists, narrowing_casts, negated_integers, null_safe_joins,
    outer_column_types, projecting_filters, range_frames, recursive_queries, set_comparison_names, set_operations,
    sorted_distinct, sums_beside_distinct, union_names, unique_keys, unnested_keys, varying_options, volatile_calls,
    window_aggregates,
};

type AnalyzerRules = Vec<Arc<dyn AnalyzerRule + Send + Sync>>;

/// The rules of the analyzer, in their order.
///
/// A session over feature groups runs one more rule before them, which needs the catalog: `OrderEventTimes` of
/// `granary-query`.
pub(crate) fn analyzer(dialect: Dialect, limits: &ValueLimits) -> AnalyzerRules {
    let mut before_coercion = Analyzer::new().rules;
    let at = before_coercion.iter().position(|rule| rule.name() == "type_coercion");
    let from_coercion = before_coercion.split_off(at.expect("DataFusion has this rule"));
    let steps: [AnalyzerRules; 6] = [
        vec![
            Arc::new(lateral_unnest::UnnestLeftSide),
            Arc::new(unnested_keys::HideUnnestedKeys),
            Arc::new(range_frames::CheckRangeFrames),
            Arc::new(far_dates::CompareFarDates),
            Arc::new(empty_subqueries::NullableSubqueries),
            Arc::new(casts::RepairCasts),
        ],
        before_coercion,
        vec![Arc::new(decimals_with_floats::PreferDoubles), Arc::new(outer_column_types::WidenOuterColumns)],
        from_coercion,
        vec![
            Arc::new(recursive_queries::CheckStepTypes),
            Arc::new(union_names::RenameUnionSides),
            Arc::new(narrowing_casts::HideNarrowingCasts),
            Arc::new(duration_parts::SplitDurations),
            Arc::new(negated_integers::CheckNegation),
            Arc::new(varying_options::CallByRow),
            Arc::new(correlated_subqueries::PrepareCorrelatedSubqueries),
            Arc::new(in_subqueries::ThreeValuedIn),
            Arc::new(set_operations::CountCopies),
            Arc::new(window_aggregates::WrapWindowAggregates),
            Arc::new(sorted_distinct::KeepDistinctOrder),
            Arc::new(float_keys::NormalizeFloatKeys::new()),
            Arc::new(volatile_calls::PinVolatileCalls),
            Arc::new(computed_list_items::VaryListItems),
            Arc::new(merged_lists::HideLists),
            Arc::new(LimitValues(limits.clone())),
            Arc::new(lambdas::HideLambdas(limits.clone())),
            Arc::new(set_comparison_names::NameSetComparisons),
            Arc::new(LimitConditions),
        ],
        match dialect {
            Dialect::Native => Vec::new(),
            Dialect::Trino => vec![Arc::new(NanMatchesNothing)],
        },
    ];
    steps.concat()
}

/// The rules of the optimizer of logical plans.
pub(crate) fn optimizer(limits: &ValueLimits) -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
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

/// The rules of the optimizer of physical plans. Each query adds its [`cancellable_operators`] as the last.
pub(crate) fn physical_optimizer() -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let mut rules = PhysicalOptimizer::new().rules;
    rules.insert(0, Arc::new(lost_constants::HideConstants));
    equal_column_names::replace_rules(&mut rules);
    float_join_keys::replace_rule(&mut rules);
    projecting_filters::replace_rules(&mut rules);
    rules.push(Arc::new(scan_conditions::DistinctScanConditions));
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
