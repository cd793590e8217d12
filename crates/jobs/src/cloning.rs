//! What a clone must know of its source's jobs. While a job runs, the online store and the tables may differ.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_offline_store::Warehouse;
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{Job, JobKind, JobState};
use granary_types::Error;

use crate::store::JobStore;

const READS_IN_FLIGHT: usize = 16;

/// The loads and reverts that were running at a time in milliseconds since the Unix epoch, without the loads that are
/// known to have changed no online record, and the purges that are running now.
/// A warehouse remembers its last 1,000 jobs.
///
/// # Errors
/// Those of the object store.
pub fn jobs_writing_at(warehouse: &Warehouse, time_ms: u64) -> BoxFuture<'_, Result<Vec<Job>, Error>> {
    Box::pin(async move {
        let store = &JobStore::new(&Arc::new(warehouse.clone()))?;
        let mut ids: std::collections::BTreeSet<_> = store.running().await?.into_keys().collect();
        ids.extend(store.ended_ids().await?);
        let jobs = stream::iter(ids).map(|id| async move { store.job(&id).await }).buffered(READS_IN_FLIGHT);
        let was_writing = |job: &Job| {
            let is_offline = matches!(&job.outcome, Some(Outcome::Load(load)) if load.online_records == 0);
            let had_ended = job.state() != JobState::Running && job.updated_at_ms <= time_ms;
            matches!(job.kind(), JobKind::Load | JobKind::Revert)
                && job.created_at_ms <= time_ms
                && !had_ended
                && !is_offline
                || (job.kind(), job.state()) == (JobKind::Purge, JobState::Running)
        };
        Ok(jobs.try_collect::<Vec<_>>().await?.into_iter().flatten().filter(was_writing).collect())
    })
}

/// Copies the running purges, drops and online loads that have begun their change, so that a query service of the clone
/// takes them over. Loads that were started after `time_ms` are left out. Call it before the tables are copied.
///
/// # Errors
/// Those of the object stores.
pub fn copy_running_jobs<'a>(
    source: &'a Warehouse,
    clone: &'a Warehouse,
    time_ms: u64,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let (source, clone) = (JobStore::new(&Arc::new(source.clone()))?, JobStore::new(&Arc::new(clone.clone()))?);
        for (id, objects) in source.running().await? {
            let (Some(job), Some(input), Some(decision)) =
                (source.job(&id).await?, source.input(&id).await?, source.decision(&id).await?)
            else {
                continue;
            };
            let is_wanted = match &input.request {
                Some(Request::Purge(_) | Request::Drop(_)) => true,
                Some(Request::Load(options)) => {
                    options.online && job.created_at_ms <= time_ms && !objects.has_late_stop()
                }
                _ => false,
            };
            if is_wanted && job.state() == JobState::Running {
                clone.decide(&id, decision).await?;
                clone.create(&job, &input).await?;
            }
        }
        Ok(())
    })
}
