//! Stops the planning of a cancelled query before the next rule, and for most rules of the optimizer before the next node of the plan.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{AnalyzerRule, ApplyOrder, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizerContext;
use datafusion::physical_plan::ExecutionPlan;

use super::Cancellation;

/// Gives a session the `analyzer` rules and the other rules of `template`, all cancellable.
pub fn with_rules(
    builder: SessionStateBuilder,
    template: &SessionState,
    analyzer: Vec<Arc<dyn AnalyzerRule + Send + Sync>>,
    cancellation: &Cancellation,
) -> SessionStateBuilder {
    let logical = template.optimizers().iter().map(|rule| Cancellable::new(Arc::clone(rule), cancellation) as _);
    let physical =
        template.physical_optimizers().iter().map(|rule| Cancellable::new(Arc::clone(rule), cancellation) as _);
    builder
        .with_analyzer_rules(analyzer.into_iter().map(|rule| Cancellable::new(rule, cancellation) as _).collect())
        .with_optimizer_rules(logical.collect())
        .with_physical_optimizer_rules(physical.collect())
}

/// A rule that fails once the query is cancelled.
#[derive(Debug)]
struct Cancellable<R: ?Sized> {
    rule: Arc<R>,
    cancellation: Cancellation,
}

impl<R: ?Sized> Cancellable<R> {
    fn new(rule: Arc<R>, cancellation: &Cancellation) -> Arc<Self> {
        Arc::new(Self { rule, cancellation: cancellation.clone() })
    }

    fn rule(&self) -> Result<&R> {
        self.cancellation.check().map(|()| &*self.rule)
    }
}

impl AnalyzerRule for Cancellable<dyn AnalyzerRule + Send + Sync> {
    fn analyze(&self, plan: LogicalPlan, config: &ConfigOptions) -> Result<LogicalPlan> {
        self.rule()?.analyze(plan, config)
    }

    fn name(&self) -> &str {
        self.rule.name()
    }
}

impl OptimizerRule for Cancellable<dyn OptimizerRule + Send + Sync> {
    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        self.rule()?.rewrite(plan, config)
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.rule.apply_order()
    }

    fn name(&self) -> &str {
        self.rule.name()
    }
}

impl PhysicalOptimizerRule for Cancellable<dyn PhysicalOptimizerRule + Send + Sync> {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        self.rule()?.optimize(plan, config)
    }

    fn optimize_with_context(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        context: &dyn PhysicalOptimizerContext,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        self.rule()?.optimize_with_context(plan, context)
    }

    fn name(&self) -> &str {
        self.rule.name()
    }

    fn schema_check(&self) -> bool {
        self.rule.schema_check()
    }
}

#[cfg(test)]
mod tests {
    use datafusion::prelude::SessionContext;

    use super::*;

    #[tokio::test]
    async fn every_kind_of_rule_stops_a_cancelled_query() {
        let (template, cancellation) = (SessionContext::new().state(), Cancellation::default());
        let builder = SessionStateBuilder::new_from_existing(template.clone());
        let state = with_rules(builder, &template, template.analyzer().rules.clone(), &cancellation).build();
        let plan = state.create_logical_plan("SELECT 1 + 1").await.expect("a plan");
        let optimized = state.optimize(&plan).expect("not cancelled yet");
        cancellation.cancel();
        let errors = [
            state.analyzer().execute_and_check(plan.clone(), state.config_options(), |_, _| {}).err(),
            state.optimizer().optimize(plan, &state, |_, _| {}).err(),
            state.query_planner().create_physical_plan(&optimized, &state).await.err(),
        ];
        assert!(
            errors.iter().all(|it| it.as_ref().is_some_and(|it| it.to_string().contains("cancelled"))),
            "{errors:?}"
        );
    }
}
