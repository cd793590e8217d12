//! `Vacuum`: deletes the files that have left a table, and orphans.

use std::sync::Arc;
use std::time::Duration;

use granary_auth::{Action, Caller};
use granary_offline_store::OfflineTable;
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{VacuumRequest, VacuumResponse};
use serde_json::json;

use crate::job::RunningJob;
use crate::operation::{Operation, work};
use crate::{Context, Error};

impl Context {
    /// It ends the time travel to earlier versions, so it needs the permission to remove history.
    pub(crate) async fn vacuum(self: Arc<Self>, caller: &Caller, request: VacuumRequest) -> Result<Operation, Error> {
        let (action, grace_ms, dry_run) = (Action::PurgeRecord, request.grace_ms, request.dry_run);
        let group = self.query.current_group(caller, action, &request.feature_group).await?;
        let (groups, details) = (vec![Arc::clone(&group)], json!({ "dry_run": dry_run, "grace_ms": grace_ms }));
        let work = work(move |job| async move {
            let table = self.table_to_maintain(&group).await?;
            let vacuumed = vacuum_table(&job, table, grace_ms.map(Duration::from_millis), dry_run);
            job.unless_stopped(vacuumed).await.map(Outcome::Vacuum)
        });
        Ok(Operation { request: Request::Vacuum(request), groups, action, details, work })
    }
}

async fn vacuum_table(
    job: &RunningJob,
    mut table: OfflineTable,
    grace: Option<Duration>,
    dry_run: bool,
) -> Result<VacuumResponse, Error> {
    job.step("find the files");
    let plan = table.plan_vacuum(grace).await?;
    let [files, recent_files, pinned_files] =
        [plan.file_count(), plan.recent_files, plan.pinned_files].map(|it| it as u64);
    let response = VacuumResponse { dry_run, files, bytes: plan.bytes(), recent_files, pinned_files };
    if !dry_run {
        job.begin_change().await?;
        job.step("delete the files");
        table.vacuum(plan).await?;
    }
    Ok(response)
}
