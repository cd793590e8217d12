//! The page of a feature: its distribution now, in training and over time, and its drift.

use granary_auth::{Action, Resource};
use granary_catalog::ServiceSelection;
use granary_proto::internal::{Timeline, TimelinePoint};
use granary_proto::v1::{Distribution, Drift, DriftMeasure, FeatureProfile, SavedTrainingSet};
use granary_types::{Error, Feature, FeatureGroup};
use maud::{Markup, html};

use super::services::visible_services;
use super::{drift_badge, find_feature, group};
use crate::Visit;
use crate::charts::{distribution, over_time, series};
use crate::format::{ESTIMATE_LEGEND, MAX, MEDIAN, MIN, P05, P95, count, null_share, number, quantile, time};
use crate::layout::{
    Page, Section, badge, group_link, muted, service_url, sql_url, table, tag_badges, training_set_link,
};

const HOUR_US: i64 = 3_600_000_000;
/// A history of fewer days is shown by the hour.
const DAYS_MIN: usize = 4;
const WRITTEN_LEGEND: &str =
    "Written are the puts that are compared with the training set, or else those of the 24 hours up to the last write.";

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
    let (timeline, users) = tokio::join!(query.timeline(&group), used_by(visit, &group, feature));
    let (profile, timeline) = (find_feature(&all, name).cloned().unwrap_or_default(), timeline?);
    let body = html! {
        h1 { (group_link(&group.short_reference())) " / " (name) }
        p.muted {
            (feature.type_name()) @if let Some(description) = &feature.description { " · " (description) }
            (tag_badges(&feature.parameters))
        }
        (group::freshness(visit, &group, &all))
        (missing_values(&timeline, feature))
        .columns {
            section {
                h2 { "Distribution" }
                (distribution(&profile).unwrap_or_else(|| html! {
                    p.muted { "There is none to show. Statistics have no identifiers, event times or collections." }
                }))
            }
            section { h2 { "Drift" } (drift(&profile)) (figures(&profile)) }
        }
        (history(visit, &group, feature, &profile, &timeline))
        .columns { (group::expectations(&group, &all, Some(feature))) (users) }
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
            p.muted { "Clients that read it directly are not listed." }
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
    if profile.training.is_none() {
        return html! { p.muted { "No saved training set has this feature." } };
    }
    let sides = [profile.written_drift, profile.served_drift];
    type Measure = fn(Drift) -> Option<DriftMeasure>;
    let measures: [(&str, Measure); 3] =
        [("PSI", |it| it.psi), ("Distance", |it| it.distance), ("Increase of nulls", |it| it.null_increase)];
    let cell = |DriftMeasure { value, threshold }| {
        let text = number((value * 100.0).round() / 100.0 + 0.0);
        html! { @if value > threshold { (badge(false, &text)) } @else { (text) } (muted(format!(" {} {threshold:.2}", if value > threshold { ">" } else { "≤" }))) }
    };
    let rows = html! {
        tr { th scope="row" { "Result" } @for side in &sides { td { (drift_badge(profile, side.as_ref())) } } }
        @for (name, measure) in measures.into_iter().filter(|(_, measure)| sides.into_iter().flatten().any(|it| measure(it).is_some())) {
            tr { th scope="row" { (name) } @for side in sides { td.nowrap { @if let Some(it) = side.and_then(measure) { (cell(it)) } } } }
        }
    };
    html! {
        p { "Compared with training set " (training_set_link(&profile.training_set)) ". Next to each measure is its threshold. The distance is in standard deviations." }
        (table("Drift", &["Measure", "written", "served"], rows))
    }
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
    let legend = html! { p.muted { (WRITTEN_LEGEND) " " (ESTIMATE_LEGEND) } };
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
    let mut charts = over_time(points, period_us, feature.ordinal.0.into(), profile.training.as_ref());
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
                p.legend { span.written { "written" } @if profile.training.is_some() { span.training { "training set" } } }
            }
        }
    }
}
