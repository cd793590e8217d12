//! Keeps nested loop joins from spilling, so that they fail when their left input does not fit into memory.
//!
//! After any `ResourcesExhausted`, also from its input, the join of DataFusion 55 executes the left input a second time. Not
//! all operators return the same rows again. And each partition of an outer, semi or anti join then ignores the matches of
//! the other partitions. The join only does this if it may create temporary files.
//!
//! The refusal is tested in `tests/e2e/access/test_query_sharing.py`.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/22641>,
//! <https://github.com/apache/datafusion/issues/24676>.

use std::sync::Arc;

use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::NestedLoopJoinExec;

/// The context in which to execute `plan`, given the context of its parent. The inputs of a join may still spill.
pub(crate) fn context_for(plan: &Arc<dyn ExecutionPlan>, parent: Arc<TaskContext>) -> Result<Arc<TaskContext>> {
    let original = parent.session_config().get_extension::<TaskContext>().unwrap_or(parent);
    if !plan.is::<NestedLoopJoinExec>() {
        return Ok(original);
    }
    let mut environment = RuntimeEnv::clone(&original.runtime_env());
    environment.disk_manager = Arc::new(DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled).build()?);
    let config = original.session_config().clone().with_extension(original);
    Ok(Arc::new(TaskContext::default().with_session_config(config).with_runtime(Arc::new(environment))))
}

#[cfg(test)]
mod tests {
    use arrow::array::RecordBatch;
    use datafusion::execution::runtime_env::RuntimeEnvBuilder;
    use datafusion::prelude::{SessionConfig, SessionContext};

    async fn rows_of_left_join(memory_bytes: usize) -> usize {
        let environment = RuntimeEnvBuilder::new().with_memory_limit(memory_bytes, 1.0).build_arc().expect("valid");
        let context = SessionContext::new_with_config_rt(SessionConfig::new().with_target_partitions(2), environment);
        let right = "(SELECT * FROM range(50) UNION ALL SELECT * FROM range(50, 100))";
        let sql =
            format!("SELECT * FROM range(100) l LEFT JOIN {right} r ON r.value >= l.value AND r.value < l.value + 1");
        let batches = context.sql(&sql).await.expect("a plan").collect().await.expect("rows");
        batches.iter().map(RecordBatch::num_rows).sum()
    }

    #[tokio::test]
    async fn the_bare_engine_returns_matched_rows_as_unmatched_when_the_join_spills() {
        assert_eq!(rows_of_left_join(1 << 30).await, 100);
        assert_eq!(rows_of_left_join(100).await, 200, "if DataFusion returns 100 rows now, remove this workaround");
    }
}
