//! The page of a feature group or a scheduled view: how fresh it is, its features, its expectations, and its lineage.

use std::collections::HashMap;

use granary_auth::Action;
use granary_proto::v1::{FeatureGroupProfile, FeatureProfile};
use granary_types::{Error, Feature, FeatureGroup};
use maud::{Markup, html};

use super::{drift_badge, expectation_badge, heading, lineage, monitoring, record, runs, usage, view};
use crate::Visit;
use crate::charts::small_histogram;
use crate::format::{ESTIMATE_LEGEND, age, count, duration, null_share, typical_values};
use crate::layout::{Page, Section, facts, feature_link, matches, muted, paginate, search_form, sql_url, table};

/// A group with more features has a search.
const FEATURES_WITHOUT_SEARCH: usize = 15;

pub(crate) async fn show(visit: &Visit, name: &str) -> Result<Page, Error> {
    let group = visit.group(Action::DescribeFeatureGroup, name).await?;
    if group.view.is_some() {
        return view::show(visit, &group).await;
    }
    let (profile, runs, lineage, usage) = tokio::join!(
        visit.profile(&group),
        runs::summary(visit, &group),
        lineage::group_section(visit, &group),
        usage::group_section(visit, &group)
    );
    let body = html! {
        (heading(visit, &group))
        (runs)
        @match &profile {
            Ok(profile) => { (monitoring::drift_of_group(profile)) (freshness(visit, &group, profile)) (monitoring::ages(crate::age_rows(profile, visit.now_us()))) },
            Err(error) => section.bad { p { "There are no statistics to show: " (error) "." } },
        }
        (record::form(&group, ""))
        @if let Ok(profile) = &profile { p.muted { (crate::period(profile)) } }
        (features(visit, &group, profile.as_ref().ok()))
        @if let Ok(profile) = &profile { (expectations(&group, profile, None)) }
        (usage)
        (lineage)
    };
    Ok(Page::new(Section::Groups, name, body))
}

pub(super) fn freshness(visit: &Visit, group: &FeatureGroup, profile: &FeatureGroupProfile) -> Markup {
    let ago = |time_us: Option<i64>| time_us.map_or_else(|| muted("none"), |time_us| age(time_us, visit.now_us()));
    let online = match group.online.as_ref().map(|online| online.ttl) {
        Some(Some(ttl)) => format!("expire after {}", duration(ttl.seconds())),
        Some(None) => "do not expire".to_owned(),
        None => "no online store".to_owned(),
    };
    let events = match group.offline {
        Some(_) => {
            html! { a href=(sql_url(&format!("SELECT * FROM \"{}\" LIMIT 100", group.short_reference()))) { (count(profile.rows)) } }
        }
        None => html! { "no offline store" },
    };
    facts([
        ("Newest event", ago(profile.newest_event_us)),
        ("Median online record", ago(profile.records.as_ref().and_then(|it| it.percentiles_us.get(50).copied()))),
        ("Last write", ago(profile.last_write_us)),
        ("Events in the history", events),
        ("Online records", html! { (online) }),
        (
            "Statistics computed",
            html! { (age(profile.computed_at_us, visit.now_us())) " " a href="?update" { "Update" } },
        ),
    ])
}

/// Those that have drifted come first.
fn features(visit: &Visit, group: &FeatureGroup, profile: Option<&FeatureGroupProfile>) -> Markup {
    let profiles: HashMap<&str, &FeatureProfile> =
        profile.iter().flat_map(|it| &it.features).map(|it| (it.name.as_str(), it)).collect();
    let is_found = |feature: &&Feature| {
        matches(visit.parameter("q"), [&feature.name].into_iter().chain(&feature.description).map(String::as_str))
    };
    let mut found: Vec<_> = group
        .schema
        .features()
        .iter()
        .filter(is_found)
        .map(|it| (it, profiles.get(it.name.as_str()).copied()))
        .collect();
    found.sort_by_key(|(_, profile)| !profile.is_some_and(FeatureProfile::has_drifted));
    let (shown, pages) = paginate(visit, &found);
    let header =
        ["Feature", "Written", "Served", "Type", "Nulls", "Distribution", "5% · median · 95%, or most frequent"];
    html! {
        section {
            h2 { "Features" }
            @if group.schema.features().len() > FEATURES_WITHOUT_SEARCH { (search_form("Name or description of a feature", visit)) }
            (table("Features", &header, html! { @for (feature, profile) in shown { (feature_row(group, feature, *profile)) } }))
            (pages)
            @if let Some(profile) = profile {
                p.muted {
                    "The figures are of recent writes. " (ESTIMATE_LEGEND)
                    @if profile.reverted_rows > 0 {
                        " They leave out " (count(profile.reverted_rows)) " rows that were reverted, or written by a revert. "
                        a href=(sql_url(&reverted_events_sql(group))) { "List the reverted events" }
                    }
                }
            }
            @if profiles.values().any(|profile| !profile.training_set.is_empty()) {
                p.legend { span.written { "written" } span.training { "written before training" } }
            } @else if profile.is_some() && group.offline.is_some() {
                p.muted { "To see drift, give a feature service a baseline with " code { "granary feature-service set-baseline" } "." }
            }
        }
    }
}

/// The query for the events that reverts have taken back, those of the last revert first.
fn reverted_events_sql(group: &FeatureGroup) -> String {
    let (table, key) = (group.short_reference(), &group.record_identifier_feature().name);
    format!(
        "WITH reverts AS (\n  SELECT \"{key}\" AS record, granary_reverted_stamp AS stamp, min(write_time) AS reverted_at\n  \
        FROM \"{table}$raw\" WHERE granary_reverted_stamp IS NOT NULL GROUP BY 1, 2)\n\
        SELECT reverts.reverted_at AS granary_reverted_at, events.* FROM \"{table}$raw\" AS events\n\
        JOIN reverts ON events.\"{key}\" = reverts.record AND events.granary_write_stamp = reverts.stamp\n\
        WHERE events.granary_operation NOT LIKE 'restore-%' ORDER BY 1 DESC"
    )
}

fn feature_row(group: &FeatureGroup, feature: &Feature, profile: Option<&FeatureProfile>) -> Markup {
    let shown = profile.and_then(|profile| profile.written.as_ref().or(profile.served.as_ref()));
    html! {
        tr {
            th scope="row" { (feature_link(&group.short_reference(), &feature.name)) }
            td { @if let Some(profile) = profile { (drift_badge(profile, profile.worst_drifts()[0])) } }
            td { @if let Some(profile) = profile { (drift_badge(profile, profile.worst_drifts()[1])) } }
            td.muted { (feature.type_name()) }
            td { @if let Some(shown) = shown { (null_share(shown)) } }
            td { @if let Some(profile) = profile { (small_histogram(profile)) } }
            td.nowrap {
                @if feature.ordinal == group.record_identifier { (muted("record identifier")) }
                @else if group.is_key(feature.ordinal) { (muted("part of the key")) }
                @else if feature.ordinal == group.event_time { (muted("event time")) }
                @else if let Some(shown) = shown { (typical_values(shown)) }
            }
        }
    }
}

/// The expectations of a group, or those that concern one of its features.
pub(super) fn expectations(group: &FeatureGroup, profile: &FeatureGroupProfile, feature: Option<&Feature>) -> Markup {
    let rule_of = |text: &str| group.expectations.list.iter().find(|it| it.text == text).map(|it| &it.rule);
    let concerns = |text: &str| {
        rule_of(text).is_some_and(|rule| feature.zip(rule.feature()).is_none_or(|(one, other)| one.ordinal == other))
    };
    let results: Vec<_> = profile.expectations.iter().filter(|result| concerns(&result.expectation)).collect();
    let rows = html! { @for result in &results { tr { td { (expectation_badge(result)) } td { code { (result.expectation) } } td { (result.observed) } } } };
    html! {
        section {
            h2 { "Expectations" }
            @if group.serving_log.is_some() {
                p.muted { "A serving log has none." }
            } @else if results.is_empty() && group.schedule.is_some() {
                p.muted { "There are none. The clause " code { "EXPECT" } " of the definition sets them." }
            } @else if results.is_empty() {
                p.muted { "There are none. This sets them for the group:" }
                pre { "granary feature-group expect " (group.name) " 'freshness <= 10m'" }
            } @else {
                (table("Expectations", &["Result", "Rule", "Observed"], rows))
            }
        }
    }
}
