//! The first page: what has skew, has drifted or has failed, and all feature groups.

use std::sync::Arc;

use granary_auth::{Action, Resource};
use granary_catalog::CatalogView;
use granary_proto::v1::{ExpectationState, FeatureGroupProfile};
use granary_query::StoredProfile;
use granary_statistics::judge_freshness;
use granary_types::{Error, FeatureGroup};
use maud::{Markup, html};

use crate::Visit;
use crate::format::{age, count, counted, duration, null_share};
use crate::layout::{
    Page, Section, badge, feature_link, group_link, matches, muted, paginate, search_form, table, tag_badges,
};

/// The most findings, and the most matching features of a group, that are listed.
const FINDINGS_MAX: usize = 20;
const MATCHES_MAX: usize = 5;

/// A group, with its profile if it has one and the visitor may read its history.
struct Row {
    group: Arc<FeatureGroup>,
    profile: Option<Arc<FeatureGroupProfile>>,
}

pub(crate) async fn list(visit: &Visit) -> Result<Page, Error> {
    visit.caller.authorize(Action::ListFeatureGroups, Resource::Cluster)?;
    let (catalog, search, mut groups) = (visit.console.query.catalog(), visit.parameter("q"), Vec::new());
    for group in catalog.groups().filter(|group| is_found(search, group)) {
        groups
            .extend(visit.caller.may(Action::DescribeFeatureGroup, Resource::Group(group))?.then(|| Arc::clone(group)));
    }
    let profiles = visit.console.profiles.of(&groups).await;
    let mut rows = Vec::new();
    for (group, profile) in groups.into_iter().zip(profiles) {
        rows.push(row(visit, group, profile).await?);
    }
    let is_listed = |log: &FeatureGroup| rows.iter().any(|row| row.group.id == log.id);
    let skewed = super::monitoring::skew_findings(visit, &super::services::visible_services(visit)?, is_listed)?;
    let (shown, pages) = paginate(visit, &rows);
    let header = ["Feature group", "Drift", "Expectations", "Newest event", "Events", "Most nulls", "Features", "Tags"];
    let body = html! {
        h1 { "Feature groups" }
        (search_form("Name of a group or feature, owner, or tag", visit))
        #live {
            (findings(&rows, skewed))
            section {
                @if !rows.is_empty() {
                    (table("Feature groups", &header, html! { @for row in shown { (table_row(visit, row)) } }))
                    (pages)
                } @else if search.is_empty() {
                    p { "There is no feature group that you may see. This creates one:" }
                    pre { "granary feature-group create users --record-identifier user_id --event-time event_time --feature trips:Integral" }
                } @else {
                    p { "No feature group matches." }
                }
            }
            (deleted_groups(visit, &catalog)?)
        }
    };
    Ok(Page::new(Section::Groups, "Feature groups", body))
}

/// The newest of the deleted groups that match the search.
fn deleted_groups(visit: &Visit, catalog: &CatalogView) -> Result<Markup, Error> {
    let mut groups = Vec::new();
    for group in catalog.deleted_groups().into_iter().rev().filter(|group| is_found(visit.parameter("q"), group)) {
        groups.extend(visit.caller.may(Action::DescribeFeatureGroup, Resource::Group(group))?.then_some(group));
    }
    let rows = html! {
        @for group in groups.iter().take(FINDINGS_MAX) {
            tr {
                th scope="row" { (group.reference()) }
                td { (age(group.updated_at_ms.cast_signed() * 1_000, visit.now_us())) }
                td { code { "granary offline drop " (group.name) " --id " (group.id.0) } }
            }
        }
    };
    Ok(html! {
        @if !groups.is_empty() {
            section {
                h2 { (counted(groups.len(), "deleted group")) }
                p.muted { "Their tables are kept until they are dropped. " code { "granary offline status --deleted" } " lists all." }
                (table("Deleted groups", &["Name", "Deleted", "To erase what is left"], rows))
            }
        }
    })
}

fn is_found(search: &str, group: &FeatureGroup) -> bool {
    let tags = group.tags.iter().flat_map(|(key, value)| [key, value]);
    let features = group.schema.features().iter().map(|feature| &feature.name);
    matches(search, [&group.name].into_iter().chain(&group.description).chain(tags).chain(features).map(String::as_str))
}

async fn row(visit: &Visit, group: Arc<FeatureGroup>, profile: Option<StoredProfile>) -> Result<Row, Error> {
    let Some((stored, _)) = profile.zip(visit.caller.may_read(Action::ReadHistory, &group)?) else {
        return Ok(Row { group, profile: None });
    };
    let mut profile = visit.query().visible_profile(stored, &group).await?;
    if !profile.expectations.is_empty() {
        judge_freshness(&group, Arc::make_mut(&mut profile), visit.now_us());
    }
    Ok(Row { group, profile: Some(profile) })
}

/// The lines about skew, and then the failed expectations and the drifted features of all groups.
fn findings(rows: &[Row], skewed: Vec<Markup>) -> Markup {
    let profiles = || rows.iter().filter_map(|row| row.profile.as_deref());
    let failed = profiles().flat_map(|profile| {
        let failed = profile.expectations.iter().filter(|result| result.state() == ExpectationState::Failed);
        failed.map(|result| html! { (group_link(&profile.feature_group)) ": " code { (result.expectation) } " has failed: " (result.observed) })
    });
    let drifted = profiles().flat_map(super::monitoring::findings);
    let of_groups = profiles().map(|it| it.failed_count() + it.drifted_count() + it.lost_baselines.len());
    let all = skewed.len() + of_groups.sum::<usize>();
    html! {
        @if all > 0 {
            section.bad {
                h2 { (counted(all, "finding")) }
                ul { @for finding in skewed.into_iter().chain(failed).chain(drifted).take(FINDINGS_MAX) { li { (finding) } } }
                @if all > FINDINGS_MAX { p { "The others are on the pages of their groups." } }
            }
        }
    }
}

fn table_row(visit: &Visit, Row { group, profile }: &Row) -> Markup {
    let search = visit.parameter("q");
    let found = group
        .schema
        .features()
        .iter()
        .filter(|it| !search.trim().is_empty() && matches(search, [it.name.as_str()].into_iter()));
    html! {
        tr {
            th scope="row" {
                (group_link(&group.name))
                @if group.schedule.is_some() { " " span.badge { "scheduled" } }
                @if group.serving_log.is_some() { " " span.badge { "log" } }
                @if !group.is_ready() { " " span.badge { "not ready" } }
            }
            @match (profile, &group.view) {
                (_, Some(view)) => td colspan="5" { "window view of " (group_link(&view.source_name)) },
                (Some(profile), None) => (statistics_cells(visit, group, profile)),
                (None, None) => td colspan="5" { (muted("no statistics to show")) },
            }
            td { (count(group.schema.features().len() as u64)) @for feature in found.take(MATCHES_MAX) { " · " (feature_link(&group.name, &feature.name)) } }
            td { (tag_badges(group.tags.iter().take(MATCHES_MAX))) }
        }
    }
}

fn statistics_cells(visit: &Visit, group: &FeatureGroup, profile: &FeatureGroupProfile) -> Markup {
    let nulls = profile.features.iter().filter_map(|feature| Some((feature, feature.written.as_ref()?)));
    let is_compared = profile.features.iter().any(|feature| !feature.drifts.is_empty());
    let passed = profile.expectations.iter().filter(|result| result.state() == ExpectationState::Passed).count();
    html! {
        td.nowrap {
            @match profile.drifted_count() {
                0 if is_compared => (badge(true, "stable")),
                0 => (muted("not compared")),
                drifted => (badge(false, &format!("{drifted} drifted"))),
            }
        }
        td.nowrap {
            @match profile.failed_count() {
                0 if passed > 0 => (badge(true, &format!("{passed} passed"))),
                0 => (muted(if profile.expectations.is_empty() { "none" } else { "unknown" })),
                failed => (badge(false, &format!("{failed} failed"))),
            }
        }
        td {
            @match profile.newest_event_us {
                Some(newest_us) => (age(newest_us, visit.now_us())),
                None => (muted(if group.offline.is_some() { "none" } else { "no offline store" })),
            }
            @if let Some(seconds) = profile.records.as_ref().and_then(|it| it.age_seconds(50, visit.now_us())) {
                br; span.nowrap { (muted(format!("median record: {}", duration(seconds)))) }
            }
        }
        td { (count(profile.rows)) }
        td.nowrap {
            @if let Some((feature, written)) = nulls.max_by(|one, other| one.1.null_share.total_cmp(&other.1.null_share)) {
                (null_share(written)) @if written.null_share > 0.0 { " " (feature_link(&group.name, &feature.name)) }
            }
        }
    }
}
