//! Makes a scan evaluate each of its conditions once.
//!
//! delta-rs 1.1 gives the conditions of a query to its Parquet scan, and DataFusion 55 then pushes the same conditions down again.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::datasource::physical_plan::{FileScanConfigBuilder, FileSource, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::Result;
use datafusion::physical_expr::{conjunction, split_conjunction};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;

#[derive(Debug)]
pub(super) struct DistinctScanConditions;

impl PhysicalOptimizerRule for DistinctScanConditions {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let rewrite = |node: Arc<dyn ExecutionPlan>| match node.downcast_ref().and_then(without_repeated_conditions) {
            Some(scan) => Ok(Transformed::yes(Arc::new(scan) as _)),
            None => Ok(Transformed::no(node)),
        };
        Ok(plan.transform_up(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "DistinctScanConditions"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// `None` if no condition is repeated. The order stays, because a condition may guard a later condition against an error.
fn without_repeated_conditions(scan: &DataSourceExec) -> Option<DataSourceExec> {
    let (config, source) = scan.downcast_to_file_source::<ParquetSource>()?;
    let predicate = source.filter()?;
    let (conditions, mut seen) = (split_conjunction(&predicate), HashSet::new());
    let distinct: Vec<_> = conditions.iter().copied().filter(|condition| seen.insert(*condition)).cloned().collect();
    (distinct.len() < conditions.len()).then(|| {
        let source = Arc::new(source.with_predicate(conjunction(distinct)));
        scan.clone().with_data_source(Arc::new(FileScanConfigBuilder::from(config.clone()).with_source(source).build()))
    })
}
