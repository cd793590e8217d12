//! The page of the jobs: loads, purges, reverts, runs, backfills and the maintenance of tables, with their progress or
//! their end.

use granary_proto::v1::jobs_server::Jobs;
use granary_proto::v1::{Job, JobState, ListJobsRequest};
use granary_types::Error;
use maud::{Markup, html};

use crate::format::{age, duration};
use crate::layout::{Page, Section, badge, group_link, matches, muted, paginate, search_form, table};
use crate::{Visit, of_status};

/// The most jobs that the page reads.
const JOBS_MAX: u32 = 200;

pub(crate) async fn list(visit: &Visit) -> Result<Page, Error> {
    let request = visit.request(ListJobsRequest { limit: JOBS_MAX, ..ListJobsRequest::default() });
    let mut jobs = visit.console.jobs.list_jobs(request).await.map_err(of_status)?.into_inner().jobs;
    jobs.retain(|job| {
        let texts = [job.id.as_str(), job.kind().word(), &job.feature_group, job.state().word(), &job.created_by];
        matches(visit.parameter("q"), texts.into_iter())
    });
    let (shown, pages) = paginate(visit, &jobs);
    let header = ["Job", "Kind", "Feature group", "State", "Started", "Duration", "Progress or error"];
    let body = html! {
        h1 { "Jobs" }
        (search_form("Id, kind, group, state or principal", visit))
        section {
            @if shown.is_empty() {
                p { "There is none to show. Loads, purges, drops, reverts, the runs and backfills of scheduled views, and the optimization and vacuum of a table are jobs." }
            } @else {
                (table("Jobs", &header, html! { @for job in shown { (row(visit, job)) } }))
                p { code { "granary job show ID" } " prints the outcome of a job, and " code { "granary job cancel ID" } " stops it." }
            }
        }
        (pages)
    };
    Ok(Page::new(Section::Jobs, "Jobs", body))
}

fn row(visit: &Visit, job: &Job) -> Markup {
    let (state, exists) = (job.state(), visit.console.query.catalog().group(&job.feature_group).is_some());
    html! {
        tr {
            td { code.nowrap { (job.id) } }
            td { (job.kind().word()) }
            td { @if exists { (group_link(&job.feature_group)) } @else { (job.feature_group) } }
            td {
                @match state {
                    JobState::Succeeded | JobState::Failed => (badge(state == JobState::Succeeded, state.word())),
                    _ => span.badge { (state.word()) },
                }
                @if job.attempts > 1 { " " span.nowrap { (muted(format!("attempt {}", job.attempts))) } }
            }
            td {
                (age(job.created_at_ms.cast_signed() * 1_000, visit.now_us()))
                @if !job.created_by.is_empty() { " by " (job.created_by) }
            }
            td.nowrap { (duration(job.updated_at_ms.saturating_sub(job.created_at_ms).div_ceil(1_000))) }
            td {
                @if let Some(error) = &job.error {
                    (error.message)
                } @else if let Some(progress) = &job.progress {
                    (progress.step) " " (muted(progress.count_text()))
                }
            }
        }
    }
}
