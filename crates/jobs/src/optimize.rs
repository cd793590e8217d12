//! `Optimize`: rewrites the small and the imported files of a table into large ones, and changes none of its rows.

use std::sync::Arc;

use granary_auth::{Action, Caller};
use granary_offline_store::{OfflineTable, OptimizeScope, OptimizeSummary};
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{OptimizeRequest, OptimizeResponse};
use serde_json::json;

use crate::job::RunningJob;
use crate::operation::{Operation, work};
use crate::{Context, Error};

impl Context {
    /// Each of its commits is complete in itself, so it can be cancelled at any time.
    pub(crate) async fn optimize(
        self: Arc<Self>,
        caller: &Caller,
        request: OptimizeRequest,
    ) -> Result<Operation, Error> {
        let (action, dry_run) = (Action::WriteHistory, request.dry_run);
        let group = self.query.current_group(caller, action, &request.feature_group).await?;
        let groups = vec![Arc::clone(&group)];
        let work = work(move |job| async move {
            let bytes = self.warehouse.settings().optimize_memory_bytes.min(self.query.memory_bytes_max() / 8 * 3);
            let _memory = self.reserve_memory(&job, if dry_run { 0 } else { bytes }).await?;
            job.watch_purges().await?;
            let table = self.table_to_maintain(&group).await?;
            match optimize_table(&job, table, dry_run).await {
                Ok(response) => Ok(Outcome::Optimize(response)),
                Err(error) => Err(self.explain_failure(&job, error).await),
            }
        });
        Ok(Operation {
            request: Request::Optimize(request),
            groups,
            action,
            details: json!({ "dry_run": dry_run }),
            work,
        })
    }
}

async fn optimize_table(job: &RunningJob, mut table: OfflineTable, dry_run: bool) -> Result<OptimizeResponse, Error> {
    let before = table.plan_optimize(OptimizeScope::SmallFiles)?;
    let mut response =
        OptimizeResponse { dry_run, files: before.table_files as u64, bytes: before.table_bytes, ..Default::default() };
    // The files that replace imported files may be small.
    for (scope, step) in
        [(OptimizeScope::ImportedFiles, "rewrite imported files"), (OptimizeScope::SmallFiles, "combine small files")]
    {
        let plan = table.plan_optimize(scope)?;
        let mut summary = OptimizeSummary { removed_files: plan.small_files(), added_files: plan.new_files() };
        if !dry_run && plan.small_files() > 0 && job.check_not_stopped().is_ok() {
            job.counted_step(step, plan.small_files(), "files");
            let progress = |files| {
                job.advance(files);
                job.check_not_stopped().is_ok()
            };
            summary = table.optimize(&plan, &progress).await?;
        }
        response.removed_files += summary.removed_files as u64;
        response.added_files += summary.added_files as u64;
    }
    if !dry_run {
        table.publish_iceberg().await?;
    }
    job.check_not_stopped()?;
    Ok(response)
}
