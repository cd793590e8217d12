//! `VerifyTable`: reads all files of a table, and compares them with their checksums.

use std::sync::Arc;

use granary_auth::{Action, Caller};
use granary_offline_store::{OfflineTable, VerifySummary};
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{VerifyTableRequest, VerifyTableResponse};
use serde_json::json;

use crate::data_loss::LISTED_FILES_MAX;
use crate::job::RunningJob;
use crate::operation::{Operation, work};
use crate::{Context, Error};

impl Context {
    /// It is maintenance, and needs the permission of an optimization.
    pub(crate) async fn verify_table(
        self: Arc<Self>,
        caller: &Caller,
        request: VerifyTableRequest,
    ) -> Result<Operation, Error> {
        let action = Action::WriteHistory;
        let group = self.query.current_group(caller, action, &request.feature_group).await?;
        let groups = vec![Arc::clone(&group)];
        let work = work(move |job| async move {
            let table = self.table_to_maintain(&group).await?;
            job.unless_stopped(verify(&job, table)).await.map(Outcome::Verify)
        });
        Ok(Operation { request: Request::Verify(request), groups, action, details: json!({}), work })
    }
}

async fn verify(job: &RunningJob, mut table: OfflineTable) -> Result<VerifyTableResponse, Error> {
    job.counted_step("read the files", table.file_sizes()?.len(), "files");
    let VerifySummary { files, bytes, files_without_checksums, damaged_files } =
        table.verify(&|| job.advance(1)).await?;
    let damaged_count = damaged_files.len() as u64;
    let damaged_files = damaged_files.into_iter().take(LISTED_FILES_MAX).map(String::from).collect();
    Ok(VerifyTableResponse { files, bytes, files_without_checksums, damaged_count, damaged_files })
}
