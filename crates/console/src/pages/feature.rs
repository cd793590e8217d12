//! The page of a feature: its distribution now, in training and over time, and its drift.

use granary_auth::{Action, Resource};
use granary_catalog::ServiceSelection;
use granary_proto::internal::{Timeline, TimelinePoint};
use granary_proto::v1::{Distribution, FeatureProfile, SavedTrainingSet};
use granary_types::{Error, Feature, FeatureGroup};
use maud::{Markup, html};

use super::services::visible_services;
use super::{drift_badge, find_feature, group, monitoring, usage};
use crate::Visit;
use crate::charts::{distribution, over_time, series, written_then_and_now};
use crate::format::{ESTIMATE_LEGEND, MAX, MEDIAN, MIN, P05, P95, count, null_share, quantile, time};
use crate::layout::{Page, Section, group_link, service_url, sql_url, table, tag_badges, training_set_link};

const HOUR_US: i64 = 3_600_000_000;
/// A history of fewer days is shown by the hour.
const DAYS_MIN: usize = 4;

pub(crate) async fn show(visit: &Visit, group: &str, name: &str) -> Result<Page, Error> {
    let group = visit.group(Action::ReadHistory, group).await?;
    let feature = group.schema.by_name(name).ok_or_else(|| group.unknown_feature(name))?;
    visit.caller.authorize_features(
        &group,
        &visit.caller.authorize_read(Action::ReadHistory, &group)?,
        [feature.ordinal],
    )?;
    if group.view.is_some() {
        return Box::pin(group::show(visit, &group.reference())).await;
    }
    let (all, query) = (visit.profile(&group).await?, visit.query());
    let (timeline, users, usage) = tokio::join!(
        query.timeline(&group),
        used_by(visit, &group, feature),
        usage::feature_section(visit, &group, feature)
    );
    let (profile, timeline) = (find_feature(&all, name).cloned().unwrap_or_default(), timeline?);
    let body = html! {
        h1 { (group_link(&group.short_reference())) " / " (name) }
        p.muted {
            (feature.type_name()) @if let Some(description) = &feature.description { " · " (description) }
            (tag_badges(&feature.parameters))
        }
        (drift(&profile))
        (group::freshness(visit, &group, &all))
        (missing_values(&timeline, feature))
        (distributions(&profile, &crate::period(&all)))
        (history(visit, &group, feature, &profile, &timeline))
        .columns { (group::expectations(&group, &all, Some(feature))) (users) }
        (usage)
    };
    Ok(Page::new(Section::Groups, &format!("{} / {name}", group.short_reference()), body))
}

/// The views, services and training sets that read a feature. The lineage has only whole groups.
async fn used_by(visit: &Visit, group: &FeatureGroup, feature: &Feature) -> Markup {
    let sets = visit.query().saved_training_sets().await;
    let (catalog, mut readers) = (visit.console.query.catalog(), Vec::new());
    for view in catalog.groups_with_versions().filter(|view| view.reads(group.id, Some(feature.ordinal))) {
        if visit.caller.may(Action::DescribeFeatureGroup, Resource::Group(view)) == Ok(true) {
            readers.push(html! { "View " (group_link(&view.short_reference())) });
        }
    }
    let reads = |it: &ServiceSelection| it.group == group.id && it.features.contains(&feature.ordinal);
    for service in visible_services(visit).unwrap_or_default() {
        let versions = service.versions.iter().filter(|version| version.selections.iter().any(reads));
        let versions: Vec<u32> = versions.map(|version| version.version).collect();
        if let Some(&newest) = versions.last() {
            let numbers = versions.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
            readers.push(html! { "Service " a href=(service_url(&service.name, newest)) { (service.name) } ", version " (numbers) });
        }
    }
    let has_feature = |set: &&SavedTrainingSet| {
        let mut joins = set.joins.iter().zip(&set.feature_group_ids);
        joins.any(|(join, id)| *id == group.id.0 && join.feature_names.contains(&feature.name))
    };
    for set in sets.iter().flatten().filter(has_feature) {
        readers.push(html! { "Training set " (training_set_link(&set.name)) });
    }
    html! {
        section {
            h2 { "Used by" }
            ul { @for reader in &readers { li { (reader) } } }
            @if let Err(error) = &sets { p { "The training sets cannot be read: " (error) "." } }
            @else if readers.is_empty() { p { "No view, feature service or saved training set that you may see." } }
        }
    }
}

/// A warning if the group's newest events have no value of the feature, which is then less fresh than the group.
fn missing_values(timeline: &Timeline, feature: &Feature) -> Markup {
    let is_null =
        |point: &&TimelinePoint| point.values.get(4 * usize::from(feature.ordinal.0)).is_none_or(|it| *it == 1.0);
    let first_without = |points: &[TimelinePoint]| {
        points.iter().rev().filter(|point| point.puts > 0).take_while(is_null).map(|point| point.start_us).last()
    };
    let since_us = first_without(&timeline.hours).into_iter().chain(first_without(&timeline.days)).min();
    html! {
        @if let Some(since_us) = since_us {
            section.bad { p { "No sampled event from " (time(since_us)) " on has a value of this feature." } }
        }
    }
}

fn drift(profile: &FeatureProfile) -> Markup {
    html! {
        section.bad[profile.has_drifted()] {
            h2 { "Drift" }
            @for drift in &profile.drifts { p { (drift_badge(profile, Some(drift))) " " (monitoring::comparison(drift)) } }
            @if !profile.drifts.is_empty() {
            } @else if profile.training_set.is_empty() {
                p.muted { "No baseline of a feature service has this feature." }
            } @else {
                p.muted { "Not compared: that takes 100 rows on both sides, and a baseline that does not ignore the feature." }
            }
        }
    }
}

/// Written values beside the puts from before the training, and served values beside the rows of the training set.
fn distributions(profile: &FeatureProfile, period: &str) -> Markup {
    let written = written_then_and_now(profile);
    let served = FeatureProfile { written: None, ..profile.clone() };
    let section = |title: &str, shown: &FeatureProfile, about: &str, training: &str| {
        html! {
            section {
                h2 { (title) }
                p.muted { (about) @if shown.training.is_some() { " Training means " (training) " " (training_set_link(&shown.training_set)) "." } }
                @if let Some(chart) = distribution(shown) { (chart) }
                (figures(shown))
            }
        }
    };
    let reads = if profile.served.is_some() {
        "A sample of the reads of all readers."
    } else {
        "No read was sampled in the last day."
    };
    html! { .columns { (section("Written values", &written, period, "the puts behind")) (section("Served values", &served, reads, "the rows of")) } }
}

fn figures(profile: &FeatureProfile) -> Markup {
    type Figure = fn(&Distribution) -> Option<String>;
    fn marked(is_estimate: bool, text: String) -> String {
        if is_estimate { format!("≈ {text}") } else { text }
    }
    fn range(it: &Distribution, low: usize, high: usize) -> Option<String> {
        Some(format!("{} to {}", quantile(it, low)?, quantile(it, high)?))
    }
    let figures: [(&str, Figure); 8] = [
        ("Rows", |it| Some(count(it.rows))),
        ("Computed from", |it| {
            Some(if it.is_sample { format!("a sample of {}", count(it.sampled_rows)) } else { "all rows".to_owned() })
        }),
        ("Nulls", |it| Some(null_share(it))),
        ("NaN, infinite or too long", |it| {
            (it.omitted_values > 0).then(|| marked(it.is_sample, count(it.omitted_values)))
        }),
        ("Distinct", |it| (it.distinct_values > 0).then(|| marked(it.is_estimate, count(it.distinct_values)))),
        ("Range", |it| Some(marked(it.is_sample, range(it, MIN, MAX)?))),
        ("5% to 95%", |it| Some(marked(it.is_estimate, range(it, P05, P95)?))),
        ("Median", |it| Some(marked(it.is_estimate, quantile(it, MEDIAN)?))),
    ];
    let header: Vec<&str> = ["Figure"].into_iter().chain(series(profile).map(|(name, _)| name)).collect();
    let rows = html! {
        @for (name, figure) in figures.into_iter().filter(|(_, figure)| series(profile).any(|(_, it)| figure(it).is_some())) {
            tr { th scope="row" { (name) } @for (_, distribution) in series(profile) { td.nowrap { (figure(distribution).unwrap_or_default()) } } }
        }
    };
    let legend = html! { p.muted { (ESTIMATE_LEGEND) } };
    html! { @if header.len() > 1 { br; (table("Figures", &header, rows)) (legend) } }
}

fn history(
    visit: &Visit,
    group: &FeatureGroup,
    feature: &Feature,
    profile: &FeatureProfile,
    timeline: &Timeline,
) -> Markup {
    let is_hourly = match visit.parameter("by") {
        "" => timeline.days.len() < DAYS_MIN,
        period => period == "hour",
    };
    let (points, period_us) = if is_hourly { (&timeline.hours, HOUR_US) } else { (&timeline.days, 24 * HOUR_US) };
    let mut charts = over_time(points, period_us, feature.ordinal.0.into(), profile.written_for_training.as_ref());
    if feature.ordinal == group.event_time {
        charts.drain(..charts.len().saturating_sub(1));
    }
    let sql = format!(
        "SELECT * FROM \"{}$statistics\" WHERE feature = '{}' ORDER BY hour DESC",
        group.short_reference(),
        feature.name
    );
    html! {
        @if !charts.is_empty() {
            section {
                h2 { "Over event time, by " (if is_hourly { "hour" } else { "day" }) " in UTC" }
                p {
                    @if is_hourly { a href="?by=day" { "By day" } } @else { a href="?by=hour" { "By hour" } }
                    " · " a href=(sql_url(&sql)) { "All hours in SQL" } ", which says where they are estimates"
                }
                .columns { @for (title, chart) in charts { div { p.muted { (title) } (chart) } } }
                p.legend { span.written { "written" } @if profile.written_for_training.is_some() { span.training { "written before training" } } }
            }
        }
    }
}
