//! The session state of each dialect: its options, functions, planners and [`rules`].

use std::sync::Arc;

use datafusion::error::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::execution::session_state::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::ScalarUDF;
use datafusion::logical_expr::planner::ExprPlanner;
use datafusion::prelude::{SessionConfig, SessionContext};

use crate::functions::arithmetic::ArithmeticPlanner;
use crate::functions::array_operators::ArrayPlanner;
use crate::functions::greatest_least::{self, NullIfAnyNull};
use crate::functions::try_function::try_function;
use crate::functions::whole_numbers::{self, KeepIntegers};
use crate::limits::schema_limits::{self, CheckedLiterals};
use crate::limits::values::budget::ValueLimits;
use crate::limits::values::rules::CheckTableArguments;
use crate::relation_planner::CheckedRelations;
use crate::rewrite::long_chains::LongChains;
use crate::{CATALOG, Dialect, SCHEMA, functions, rules, trino, workarounds};

/// The state of the native dialect, without tables. `builder` and `config` say how queries run.
///
/// # Errors
/// When the session accepts no functions.
pub fn native(builder: SessionStateBuilder, config: SessionConfig, limits: &ValueLimits) -> Result<SessionState> {
    let builder = builder
        .with_expr_planners(vec![
            Arc::new(ArrayPlanner(Dialect::Native)),
            Arc::new(ArithmeticPlanner::new(Dialect::Native)),
            Arc::new(CheckedLiterals),
            Arc::new(LongChains),
        ])
        .with_default_features()
        .with_config(with_options(config));
    let mut state = with_rules(builder, limits)?;
    // Adds Trino's functions that DataFusion lacks. Three are replaced: DataFusion's `sqrt` fails for negative numbers,
    // its `element_at` takes no arrays, and its `to_unixtime` drops the fraction of a second.
    for function in functions::all() {
        if matches!(function.name(), "sqrt" | "element_at" | "to_unixtime")
            || !state.scalar_functions().contains_key(function.name())
        {
            state.register_udf(function)?;
        }
    }
    schema_limits::register(&mut state)?;
    state.register_relation_planner(Arc::new(CheckedRelations))?;
    state.register_higher_order_function(try_function())?;
    Ok(state)
}

/// The state of Trino's dialect, from that of the [`native()`] dialect with the same `limits`.
pub fn trino(native: &SessionState, limits: &ValueLimits) -> SessionState {
    let mut config = native.config().clone().with_default_catalog_and_schema(trino::CATALOG, "default");
    let options = config.options_mut();
    // Trino sorts nulls last in both directions.
    options.sql_parser.default_null_ordering = "nulls_last".to_owned();
    options.execution.time_zone = Some("UTC".to_owned());
    let mut planners: Vec<Arc<dyn ExprPlanner>> =
        vec![Arc::new(ArrayPlanner(Dialect::Trino)), Arc::new(ArithmeticPlanner::new(Dialect::Trino))];
    planners.extend(native.expr_planners().iter().cloned());
    let rules = rules::analyzer(Dialect::Trino, limits);
    let builder = SessionStateBuilder::new_from_existing(native.clone()).with_config(config).with_analyzer_rules(rules);
    let context = SessionContext::new_with_state(builder.with_expr_planners(planners).build());
    for function in functions::all() {
        context.register_udf(function.as_ref().clone());
    }
    for name in greatest_least::FUNCTIONS {
        if let Some(function) = native.scalar_functions().get(name) {
            context.register_udf(ScalarUDF::from(NullIfAnyNull(Arc::clone(function))));
        }
    }
    for function in whole_numbers::FUNCTIONS.iter().filter_map(|name| native.scalar_functions().get(*name)) {
        context.register_udf(ScalarUDF::from(KeepIntegers::new(Arc::clone(function))));
    }
    context.register_udaf(workarounds::aggregates::average_with_same_digits());
    context.state()
}

/// Builds a state with the rules, the workarounds and `limits`.
pub(crate) fn with_rules(builder: SessionStateBuilder, limits: &ValueLimits) -> Result<SessionState> {
    let mut state = builder
        .with_analyzer_rules(rules::analyzer(Dialect::Native, limits))
        .with_optimizer_rules(rules::optimizer(limits))
        .with_physical_optimizer_rules(rules::physical_optimizer())
        .build();
    state.register_relation_planner(Arc::new(CheckTableArguments))?;
    workarounds::repair_state(&mut state)?;
    Ok(state)
}

fn with_options(config: SessionConfig) -> SessionConfig {
    let mut config =
        config.with_default_catalog_and_schema(CATALOG, SCHEMA).with_create_default_catalog_and_schema(false);
    let options = config.options_mut();
    options.execution.parquet.pushdown_filters = true;
    // Not all Arrow IPC clients support string views.
    options.execution.parquet.schema_force_view_types = false;
    options.sql_parser.map_string_types_to_utf8view = false;
    options.optimizer.expand_views_at_output = true;
    config
}
