//! `Optimize`: rewrites the small and the imported files of a table into large ones, and changes none of its rows.
//! It also rewrites the files that have columns of dropped features, and then frees the names of these features.

use std::collections::HashSet;
use std::sync::Arc;

use granary_auth::{Action, Caller};
use granary_offline_store::{OfflineTable, OptimizePlan, OptimizeScope, OptimizeSummary};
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
            let bytes = self.warehouse.settings().optimize_memory_bytes.min(self.query.job_memory_bytes_max());
            let _memory = self.reserve_memory_within(&job, if dry_run { 0..=0 } else { bytes..=bytes }).await?;
            job.watch_purges().await?;
            let table = self.table_to_maintain(&group).await?;
            match self.optimize_table(&job, table, dry_run).await {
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

    async fn optimize_table(
        &self,
        job: &RunningJob,
        mut table: OfflineTable,
        dry_run: bool,
    ) -> Result<OptimizeResponse, Error> {
        let before = table.plan_optimize(OptimizeScope::SmallFiles)?;
        let (files, bytes) = (before.table_files as u64, before.table_bytes);
        let mut response = OptimizeResponse { dry_run, files, bytes, ..Default::default() };
        // The files that replace imported files may be small.
        for (scope, step) in [
            (OptimizeScope::ImportedFiles, "rewrite imported files"),
            (OptimizeScope::SmallFiles, "combine small files"),
        ] {
            let plan = table.plan_optimize(scope)?;
            rewrite(job, &mut table, &plan, step, &mut response).await?;
        }
        let taken = table.group().schema.dropped().iter().filter(|dropped| !dropped.is_name_free);
        response.freed_names = taken.map(|dropped| dropped.feature.name.clone()).collect();
        let cleared = clear_dropped_columns(job, &mut table, &mut response).await;
        if !dry_run {
            table.publish_iceberg().await?;
        }
        cleared?;
        if !dry_run && !response.freed_names.is_empty() {
            self.router.for_caller(Caller::trusted()).free_feature_names(table.group()).await?;
        }
        job.check_not_stopped()?;
        Ok(response)
    }
}

/// Rewrites files until none has a column of a dropped feature, and records that in the table.
async fn clear_dropped_columns(
    job: &RunningJob,
    table: &mut OfflineTable,
    response: &mut OptimizeResponse,
) -> Result<(), Error> {
    let step = "remove the columns of dropped features";
    if response.dry_run {
        let plan = table.plan_clearing(&mut HashSet::new()).await?;
        return rewrite(job, table, &plan, step, response).await;
    }
    if !response.freed_names.is_empty() {
        job.counted_step(step, 0, "files");
    }
    let summary = table.clear_dropped_columns(&|files| advance(job, files)).await?;
    response.removed_files += summary.removed_files as u64;
    response.added_files += summary.added_files as u64;
    Ok(job.check_not_stopped()?)
}

/// Returns whether the job goes on.
fn advance(job: &RunningJob, files: usize) -> bool {
    job.advance(files);
    job.check_not_stopped().is_ok()
}

/// Carries out a plan, unless this is a dry run, and counts its files.
async fn rewrite(
    job: &RunningJob,
    table: &mut OfflineTable,
    plan: &OptimizePlan,
    step: &str,
    response: &mut OptimizeResponse,
) -> Result<(), Error> {
    let mut summary = OptimizeSummary { removed_files: plan.small_files(), added_files: plan.new_files() };
    if !response.dry_run && plan.small_files() > 0 && job.check_not_stopped().is_ok() {
        job.counted_step(step, plan.small_files(), "files");
        summary = table.optimize(plan, &|files| advance(job, files)).await?;
    }
    response.removed_files += summary.removed_files as u64;
    response.added_files += summary.added_files as u64;
    Ok(())
}
