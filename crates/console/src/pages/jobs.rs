//! The page of the jobs: loads, purges, reverts, runs, backfills and the maintenance of tables, with their progress or
//! their end.

use futures::{StreamExt, stream};
use granary_proto::v1::job::Outcome;
use granary_proto::v1::jobs_server::Jobs;
use granary_proto::v1::{GetJobRequest, Job, JobKind, JobState, ListJobsRequest, RevertResponse};
use granary_types::Error;
use maud::{Markup, html};

use crate::format::{age, counted, duration, time};
use crate::layout::{Page, Section, badge, group_link, matches, muted, paginate, search_form, table};
use crate::{Visit, of_status};

/// The most jobs that the page reads.
const JOBS_MAX: u32 = 200;
const READS_IN_FLIGHT: usize = 16;

pub(crate) async fn list(visit: &Visit) -> Result<Page, Error> {
    let request = visit.request(ListJobsRequest { limit: JOBS_MAX, ..ListJobsRequest::default() });
    let mut jobs = visit.console.jobs.list_jobs(request).await.map_err(of_status)?.into_inner().jobs;
    jobs.retain(|job| {
        let texts = [job.id.as_str(), job.kind().word(), &job.feature_group, job.state().word(), &job.created_by];
        matches(visit.parameter("q"), texts.into_iter())
    });
    let (shown, pages) = paginate(visit, &jobs);
    let reverts = stream::iter(Vec::from_iter(shown.iter().map(|job| revert_of(visit, job))));
    let reverts: Vec<_> = reverts.buffered(READS_IN_FLIGHT).collect().await;
    let header = ["Kind", "State", "Feature group", "Job", "Started", "Duration", "Progress, result or error"];
    let body = html! {
        h1 { "Jobs" }
        (search_form("Id, kind, group, state or principal", visit))
        section {
            @if shown.is_empty() {
                p { "There is none to show. Loads, purges, drops, reverts, the runs and backfills of scheduled views, and the optimization and vacuum of a table are jobs." }
            } @else {
                (table("Jobs", &header, html! { @for (job, revert) in shown.iter().zip(&reverts) { (row(visit, job, revert.as_ref())) } }))
                p { code { "granary job show ID" } " prints the outcome of a job, and " code { "granary job cancel ID" } " stops it." }
            }
        }
        (pages)
    };
    Ok(Page::new(Section::Jobs, "Jobs", body))
}

/// The outcome of a revert, which the list of jobs does not have. `None` also if the visitor may not read the outcome.
async fn revert_of(visit: &Visit, job: &Job) -> Option<RevertResponse> {
    if (job.kind(), job.state()) != (JobKind::Revert, JobState::Succeeded) {
        return None;
    }
    let request = visit.request(GetJobRequest { id: job.id.clone(), wait_ms: 0 });
    let Outcome::Revert(revert) = visit.console.jobs.get_job(request).await.ok()?.into_inner().outcome? else {
        return None;
    };
    Some(revert)
}

fn row(visit: &Visit, job: &Job, revert: Option<&RevertResponse>) -> Markup {
    let (state, exists) = (job.state(), visit.console.query.catalog().group(&job.feature_group).is_some());
    html! {
        tr {
            th scope="row" { (job.kind().word()) }
            td data-label="" {
                @match state {
                    JobState::Succeeded | JobState::Failed => (badge(state == JobState::Succeeded, state.word())),
                    _ => span.badge { (state.word()) },
                }
                @if job.attempts > 1 { " " span.nowrap { (muted(format!("attempt {}", job.attempts))) } }
            }
            td data-label="" { @if exists { (group_link(&job.feature_group)) } @else { (job.feature_group) } }
            td data-label="" { code.nowrap { (job.id) } }
            td data-label="Started" {
                (age(job.created_at_ms.cast_signed() * 1_000, visit.now_us()))
                @if !job.created_by.is_empty() { " by " (job.created_by) }
            }
            td.nowrap data-label="Duration" { (duration(job.updated_at_ms.saturating_sub(job.created_at_ms).div_ceil(1_000))) }
            td data-label="" {
                @if let Some(error) = &job.error {
                    (error.message)
                } @else if let Some(revert) = revert {
                    (reverted(revert))
                } @else if let Some(progress) = &job.progress {
                    (progress.step) " " (muted(progress.count_text()))
                }
            }
        }
    }
}

fn reverted(revert: &RevertResponse) -> Markup {
    html! {
        @if revert.applied { "Took back " } @else { "Would take back " }
        (counted(revert.events as usize, "event")) " of " (counted(revert.records as usize, "record")) ", written "
        @if !revert.principal.is_empty() { "by " (revert.principal) " " }
        "from " (time(revert.written_from_us)) " to " (time(revert.written_until_us))
    }
}
