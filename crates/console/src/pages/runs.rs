//! The state and the runs of a scheduled view: a part of the view's page, and the page of all runs that are kept.

use std::sync::Arc;

use granary_auth::Action;
use granary_proto::v1::jobs_server::Jobs;
use granary_proto::v1::{ListViewRunsRequest, ListViewRunsResponse, RunRange, ViewRun};
use granary_types::schedule::ScheduledView;
use granary_types::{Error, FeatureGroup};
use maud::{Markup, html};

use crate::format::{age, count, counted, exact_duration, time};
use crate::layout::{
    Page, Section, badge, escape, facts, group_link, group_url, muted, paginate, table, url, with_commas,
};
use crate::{Visit, of_status};

/// The most runs on the page of the view, and on the pages of its runs.
const RECENT_RUNS: u32 = 5;
const RUNS_MAX: u32 = 500;
/// The most ranges of consecutive runs that are named.
const RANGES_MAX: usize = 10;

pub(crate) async fn show(visit: &Visit, name: &str) -> Result<Page, Error> {
    let group = visit.group(Action::DescribeFeatureGroup, name).await?;
    let (view, listed) = (group.as_scheduled()?, read(visit, &group, RUNS_MAX).await?);
    let (shown, pages) = paginate(visit, &listed.runs);
    let body = html! {
        h1 { (group_link(&group.short_reference())) " / runs" }
        (state(visit, view, &listed))
        section { (history(view, &listed.history)) (runs(visit, shown)) (pages) }
    };
    Ok(Page::new(Section::Groups, &format!("{name} / runs"), body))
}

/// The state, the definition and the last runs of a scheduled view. Empty for another group.
pub(super) async fn summary(visit: &Visit, group: &Arc<FeatureGroup>) -> Markup {
    let Some(view) = &group.schedule else { return Markup::default() };
    let listed = read(visit, group, RECENT_RUNS).await;
    html! {
        @match &listed {
            Ok(listed) => {
                (state(visit, view, listed))
                section {
                    h2 { "Last runs" }
                    (history(view, &listed.history))
                    (runs(visit, &listed.runs))
                    @if !listed.runs.is_empty() { p { a href={ (group_url(&group.short_reference())) "/runs" } { "More runs" } } }
                }
            },
            Err(error) => section.bad { p { "The runs cannot be read: " (error) "." } },
        }
        section { h2 { "Definition" } pre tabindex="0" { (view.sql) } }
    }
}

async fn read(visit: &Visit, group: &FeatureGroup, limit: u32) -> Result<ListViewRunsResponse, Error> {
    let request = visit.request(ListViewRunsRequest { name: group.reference(), limit });
    Ok(visit.console.jobs.list_view_runs(request).await.map_err(of_status)?.into_inner())
}

fn state(visit: &Visit, view: &ScheduledView, listed: &ListViewRunsResponse) -> Markup {
    let (is_good, is_failing) = (listed.state == "up to date", listed.state == "failing");
    let figures = facts([
        ("State", html! { span.badge.good[is_good].bad[is_failing] { (listed.state) } }),
        ("Every", html! { (exact_duration(view.period_seconds)) }),
        ("Delay", html! { (exact_duration(view.delay_seconds)) }),
        ("Next run is due", age(micros(listed.next_due_s), visit.now_us())),
    ]);
    html! {
        (figures)
        @if !listed.reason.is_empty() {
            section.bad[is_failing] { h2 { "Why the view is " (listed.state) } pre tabindex="0" { (listed.reason) } }
        }
    }
}

/// The latest ranges of consecutive runs.
fn history(view: &ScheduledView, ranges: &[RunRange]) -> Markup {
    let describe = |range: &RunRange| {
        let runs = (range.last_end_s - range.first_end_s) / view.period() + 1;
        html! {
            (counted(runs as usize, "run"))
            @if runs > 1 { " with ends from " (time(micros(range.first_end_s))) " to " } @else { " with the end " }
            (time(micros(range.last_end_s)))
        }
    };
    html! {
        p {
            "The history has "
            @if ranges.is_empty() { "no run yet" }
            (with_commas(ranges.iter().rev().take(RANGES_MAX).map(describe)))
            @if ranges.len() > RANGES_MAX { ", and earlier runs" }
            "."
        }
    }
}

fn runs(visit: &Visit, runs: &[ViewRun]) -> Markup {
    let rows = html! {
        @for run in runs {
            tr {
                th scope="row" { (time(micros(run.end_s))) }
                td.nowrap { @if run.rows.is_some() { (row_counts(run)) } @else { (muted("hidden")) } }
                td { (age(run.started_at_ms.cast_signed() * 1_000, visit.now_us())) }
                td.nowrap { (count(run.duration_ms)) " ms" }
                td { (with_commas(run.input_versions.iter().map(|(input, version)| html! { (group_link(input)) ": " (version) }))) }
                td { a href=(url(&format!("jobs?q={}", escape(&run.job)))) { @if run.is_backfill { "backfill" } @else { "run" } } }
            }
        }
    };
    let header = ["End", "Rows", "Started", "Duration", "Table versions of the inputs", "Job"];
    html! { @if !runs.is_empty() { (table("Runs", &header, rows)) } }
}

fn row_counts(run: &ViewRun) -> Markup {
    html! {
        (count(run.rows()))
        @if run.removed_keys() > 0 { " " (muted(format!("· {} removed", counted(run.removed_keys() as usize, "key")))) }
        @if run.rows_without_key() > 0 { " " (badge(false, &format!("{} without a key", count(run.rows_without_key())))) }
    }
}

fn micros(seconds: i64) -> i64 {
    seconds.saturating_mul(1_000_000)
}
