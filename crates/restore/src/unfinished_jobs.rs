//! Keeps a clone from having a part of a job. The source has completed that job, but in the clone the online store and
//! the tables would differ for good.

use std::ops::Range;
use std::time::Duration;

use granary_backup::time_text;
use granary_jobs::{WritingJobs, writing_jobs};
use granary_proto::v1::{Job, JobKind, JobState};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};

use crate::{Mode, Request, Source};

/// The backup of a cluster that works is at most so far behind.
const BACKUP_LAG_MS: u64 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Lets the backup pass the end of a job that has just ended, so that a clone right after a load is not refused.
pub(crate) async fn wait_for_ended(request: &Request, runtime: &Runtime) -> Result<(), Error> {
    let Mode::Clone { source, at: None, .. } = &request.mode else { return Ok(()) };
    let jobs = writing_jobs(source).await?.jobs;
    let ends = jobs.iter().filter(|job| job.state() != JobState::Running).map(|job| job.updated_at_ms);
    let end_ms = ends.max().unwrap_or(0);
    let deadline_ms = end_ms.min(runtime.now_millis()) + BACKUP_LAG_MS;
    if runtime.now_millis() < deadline_ms {
        let mut inventory = Source::find(source, &request.backup).await?.inventory;
        while inventory.head.complete_at_ms() < end_ms && runtime.now_millis() < deadline_ms {
            runtime.sleep(POLL_INTERVAL).await;
            inventory.archive.follow(&mut inventory.head).await?;
        }
    }
    Ok(())
}

/// Refuses a clone whose shards are from within a job, or returns a line for each such job if the request accepts them.
/// The shards are from the times between `first_ms` and `last_ms`.
pub(crate) async fn check(request: &Request, first_ms: u64, last_ms: u64) -> Result<Vec<String>, Error> {
    let Mode::Clone { source, accepts_unfinished_jobs, .. } = &request.mode else { return Ok(Vec::new()) };
    let periods = periods(&writing_jobs(source).await?);
    let unfinished = periods.iter().filter(|(times, _)| times.start <= last_ms && first_ms < times.end);
    let reasons: Vec<_> = unfinished.map(|(_, reason)| reason.as_str()).collect();
    if reasons.is_empty() || *accepts_unfinished_jobs {
        let note = |reason| format!("UNFINISHED: {reason}, so training sets may differ from the online store");
        return Ok(reasons.into_iter().map(note).collect());
    }
    let mut message = format!(
        "the clone would have a part of a job, because {}: wait for running jobs, choose another moment with --at, or \
         add --accept-unfinished-jobs:",
        reasons.join(", and ")
    );
    let (before, after) = (free_before(&periods, first_ms), free_after(&periods, last_ms));
    for (name, time_ms) in [("moment", Some(first_ms)), ("moment_before", before), ("moment_after", after)] {
        message.extend(time_ms.map(|ms| format!(" {name}={}", time_text(ms))));
    }
    Err(Error::new(ErrorKind::Conflict, message))
}

/// Times in milliseconds, and why they cannot be cloned.
type Period = (Range<u64>, String);

fn periods(known: &WritingJobs) -> Vec<Period> {
    let period = |job: &Job| {
        // A purge applies to every moment.
        let start = if job.kind() == JobKind::Purge { 0 } else { job.created_at_ms };
        let end = if job.state() == JobState::Running { u64::MAX } else { job.updated_at_ms };
        (start..end, format!("a {} of {} (job {}) had not ended", job.kind().word(), job.feature_group, job.id))
    };
    let forgotten = (0..known.forgotten_until_ms, "the source no longer knows which jobs ran then".to_owned());
    known.jobs.iter().map(period).chain([forgotten]).collect()
}

fn free_before(periods: &[Period], mut time_ms: u64) -> Option<u64> {
    while let Some((times, _)) = periods.iter().find(|(times, _)| times.contains(&time_ms)) {
        time_ms = times.start.checked_sub(1)?;
    }
    Some(time_ms)
}

fn free_after(periods: &[Period], mut time_ms: u64) -> Option<u64> {
    while let Some((times, _)) = periods.iter().find(|(times, _)| times.contains(&time_ms)) {
        time_ms = times.end;
    }
    (time_ms < u64::MAX).then_some(time_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_moments_are_outside_all_overlapping_jobs() {
        let job = |kind: JobKind, state: JobState, created_at_ms, updated_at_ms| Job {
            kind: kind.into(),
            state: state.into(),
            created_at_ms,
            updated_at_ms,
            ..Job::default()
        };
        let jobs = vec![
            job(JobKind::Load, JobState::Succeeded, 20, 40),
            job(JobKind::Revert, JobState::Failed, 30, 50),
            job(JobKind::Load, JobState::Running, 70, 75),
        ];
        let mut known = WritingJobs { jobs, forgotten_until_ms: 10 };
        let around = |known: &WritingJobs, ms| (free_before(&periods(known), ms), free_after(&periods(known), ms));
        assert_eq!(around(&known, 5), (None, Some(10)));
        assert_eq!([25, 45].map(|ms| around(&known, ms)), [(Some(19), Some(50)); 2]);
        assert_eq!(around(&known, 80), (Some(69), None));
        known.jobs.push(job(JobKind::Purge, JobState::Running, 90, 95));
        assert_eq!(around(&known, 60), (None, None));
    }
}
