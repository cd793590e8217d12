//! What a clone must know of its source's jobs. While a job runs, the online store and the tables may differ.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_offline_store::Warehouse;
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{Job, JobKind, JobState};
use granary_types::Error;

use crate::store::{ENDED_MAX, JobStore};

const READS_IN_FLIGHT: usize = 16;

/// The jobs of a warehouse that change both stores in several steps.
#[derive(Debug, Default)]
pub struct WritingJobs {
    /// The online loads and the reverts that may have changed a record, and the purges that are doing so now.
    pub jobs: Vec<Job>,
    /// Jobs that began before this time may be missing, in milliseconds since the Unix epoch; or 0.
    pub forgotten_until_ms: u64,
}

/// Reads the running jobs, and the last 1,000 jobs that have ended.
///
/// # Errors
/// Those of the object store.
pub fn writing_jobs(warehouse: &Warehouse) -> BoxFuture<'_, Result<WritingJobs, Error>> {
    Box::pin(async move {
        let store = &JobStore::new(&Arc::new(warehouse.clone()))?;
        let mut ids = BTreeSet::new();
        for (id, objects) in store.running().await? {
            let request = store.input(&id).await?.and_then(|input| input.request);
            if objects.has_decision() && !matches!(request, Some(Request::Load(options)) if !options.online()) {
                ids.insert(id);
            }
        }
        let ended = store.ended_ids().await?;
        let oldest = ended.get(ENDED_MAX - 1).cloned();
        ids.extend(ended);
        let jobs = stream::iter(ids).map(|id| async move { store.job(&id).await }).buffered(READS_IN_FLIGHT);
        let mut jobs: Vec<Job> = jobs.try_collect::<Vec<_>>().await?.into_iter().flatten().collect();
        let oldest = oldest.and_then(|id| jobs.iter().find(|job| job.id >= id));
        let forgotten_until_ms = oldest.map_or(0, |job| job.created_at_ms);
        jobs.retain(is_writing);
        Ok(WritingJobs { jobs, forgotten_until_ms })
    })
}

fn is_writing(job: &Job) -> bool {
    match (&job.outcome, job.kind()) {
        (Some(Outcome::Load(load)), _) => load.online_records > 0,
        (Some(Outcome::Revert(revert)), _) => revert.applied,
        (_, JobKind::Purge) => job.state() == JobState::Running,
        (_, kind) => matches!(kind, JobKind::Load | JobKind::Revert),
    }
}

/// Copies the running purges, drops and online loads that have begun their change, so that a query service of the clone
/// takes them over. Loads that were started after `time_ms` are left out, and so are those into the groups
/// `without_tables`, because a load is completed from its table. Call it before the tables are copied.
///
/// # Errors
/// Those of the object stores.
pub fn copy_running_jobs<'a>(
    source: &'a Warehouse,
    clone: &'a Warehouse,
    time_ms: u64,
    without_tables: &'a BTreeSet<String>,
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
                    options.online()
                        && job.created_at_ms <= time_ms
                        && !objects.has_late_stop()
                        && !without_tables.contains(&job.feature_group)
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
