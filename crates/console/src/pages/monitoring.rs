//! The sections about drift, skew and freshness, which several pages share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use granary_auth::Action;
use granary_catalog::{CatalogView, FeatureService, ServiceVersion};
use granary_proto::v1::{Drift, FeatureGroupProfile, FeatureProfile, Skew};
use granary_statistics::ROWS_MIN;
use granary_types::serving_log::LOG_ID;
use granary_types::{Error, FeatureGroup};
use maud::{Markup, Render, html};

use crate::Visit;
use crate::format::{age, counted, percent};
use crate::layout::{badge, feature_link, group_link, muted, service_url, sql_url, table, training_set_link};
use crate::profile_text::{AGE_COLUMNS, age_rows};
use crate::skew_text::{SKEW_COLUMNS, skew_rows, skew_summary};

const FINDINGS_MAX: usize = 20;
/// A higher share of differing answers is a finding, as for the alert `GranaryServingSkew`.
const SKEW_MAX: f64 = 0.05;

/// Says which values were compared with which baseline, and what has changed.
pub(super) fn comparison(drift: &Drift) -> Markup {
    let version = drift
        .feature_service
        .split_once('@')
        .and_then(|(name, version)| Some(service_url(name, version.parse().ok()?)));
    html! {
        "as " (drift.source()) ", for "
        @match version {
            Some(url) => a href=(url) { (drift.feature_service) },
            None => (drift.baseline_name()),
        }
        @if drift.drifted { ": " (drift.sentence) }
    }
}

/// The lost baselines of a group, and for each drifted feature its worst comparison.
pub(super) fn findings(profile: &FeatureGroupProfile) -> impl Iterator<Item = Markup> {
    let group = &profile.feature_group;
    let lost = profile.lost_baselines.iter().map(move |set| {
        html! { (group_link(group)) ": the warehouse has lost the baseline " (training_set_link(set)) ", so set another baseline" }
    });
    let drifted = move |feature: &FeatureProfile| {
        // That of written values names the writer.
        let worst = feature.worst_drifts().into_iter().flatten().find(|drift| drift.drifted)?;
        let more = feature.findings().count() - 1;
        Some(html! {
            (group_link(group)) ": " (feature_link(group, &feature.name)) " has drifted " (comparison(worst))
            @if more > 0 { " " (muted(format!("(and in {})", counted(more, "more comparison")))) }
        })
    };
    lost.chain(profile.features.iter().filter_map(drifted))
}

/// Empty if nothing has drifted.
pub(super) fn drift_of_group(profile: &FeatureGroupProfile) -> Markup {
    let findings: Vec<_> = findings(profile).take(FINDINGS_MAX).collect();
    html! { @if !findings.is_empty() { section.bad { h2 { "Drift" } ul { @for finding in findings { li { (finding) } } } } } }
}

/// Empty without records and reads.
pub(super) fn ages(rows: Vec<Vec<String>>) -> Markup {
    html! { @if !rows.is_empty() { section { h2 { "Freshness" } (labelled_table("Freshness", &AGE_COLUMNS, &rows)) } } }
}

/// A table whose rows become paragraphs on a small screen, so that no figure is off the screen.
fn labelled_table(name: &str, header: &[&str], rows: &[Vec<impl Render>]) -> Markup {
    let cells =
        |row: &[_]| html! { @for (cell, label) in row.iter().zip(header).skip(1) { td data-label=(label) { (cell) } } };
    table(name, header, html! { @for row in rows { tr { th scope="row" { (row[0]) } (cells(row)) } } })
}

/// A row of [`skew_rows`], whose example leads to its row of the log.
fn with_example_link(mut texts: Vec<String>, log: &FeatureGroup) -> Vec<Markup> {
    let example = texts.pop().unwrap_or_default();
    let id = log.schema.by_ordinal(LOG_ID).map_or("", |feature| &feature.name);
    let sql = format!("SELECT * FROM \"{}\" WHERE \"{id}\" = '{example}'", log.name);
    texts.iter().map(Render::render).chain([html! { a href=(sql_url(&sql)) { (example) } }]).collect()
}

/// The serving log of a version, and its skew as it was last measured.
pub(super) async fn skew(visit: &Visit, service: &FeatureService, version: &ServiceVersion) -> Markup {
    let catalog = visit.console.query.catalog();
    let Some(log) = catalog.serving_log(service, version) else {
        let command = format!("granary feature-service log {}@{} 1%", service.name, version.version);
        return html! { section { h2 { "Skew" } p { "No answer of this version is logged. To compare what it serves with training: " code { (command) } } } };
    };
    let report = visit.query().stored_skew(log).await;
    let rows = report.iter().flatten().flat_map(skew_rows).take(FINDINGS_MAX);
    let rows: Vec<_> = rows.map(|row| with_example_link(row, log)).collect();
    html! {
        section.bad[!rows.is_empty()] {
            h2 { "Skew" }
            @match &report {
                Ok(Some(report)) => p { (skew_summary(report)) " " (muted(html! { "Measured " (age(report.computed_at_us, visit.now_us())) "." })) },
                Ok(None) => p { "It has not been measured yet. To measure it now: " code { "granary feature-service skew " (service.name) "@" (version.version) } },
                Err(error) => p { "It cannot be shown: " (error) "." },
            }
            @if !rows.is_empty() { (labelled_table("Skew", &SKEW_COLUMNS, &rows)) }
            p.muted {
                @match &version.logging {
                    Some(logging) => { (percent(logging.share)) " of the reads are logged to " },
                    None => "The logging is stopped. Earlier answers are in ",
                }
                (group_link(&log.name)) "."
            }
        }
    }
}

/// The log to which a version writes now.
fn active_log<'a>(
    catalog: &'a CatalogView,
    service: &FeatureService,
    version: &ServiceVersion,
) -> Option<&'a Arc<FeatureGroup>> {
    version.logging.as_ref().and(catalog.serving_log(service, version))
}

/// The skew of a log whose profile the page has asked for. `None` if no answer was compared, or the visitor may not see the skew.
fn cached_skew(visit: &Visit, log: &Arc<FeatureGroup>) -> Result<Option<Skew>, Error> {
    let skew = visit.console.profiles.skew(log).map(|stored| stored.for_caller(&visit.caller, log)).transpose()?;
    Ok(skew.flatten().filter(|skew| skew.compared_rows > 0))
}

fn differing_share(skew: &Skew) -> f64 {
    skew.differing_rows as f64 / skew.compared_rows as f64
}

fn is_finding(skew: &Skew) -> bool {
    skew.compared_rows >= ROWS_MIN as u64 && differing_share(skew) > SKEW_MAX
}

/// A line for each logged version of the services whose skew is high, if `is_listed` holds for the version's log.
pub(super) fn skew_findings(
    visit: &Visit,
    services: &[Arc<FeatureService>],
    is_listed: impl Fn(&FeatureGroup) -> bool,
) -> Result<Vec<Markup>, Error> {
    let (catalog, mut lines) = (visit.console.query.catalog(), Vec::new());
    for (service, version) in services.iter().flat_map(|service| service.versions.iter().map(move |it| (service, it))) {
        let Some(log) = active_log(&catalog, service, version).filter(|log| is_listed(log)) else { continue };
        lines.extend(cached_skew(visit, log)?.filter(is_finding).map(|skew| html! {
            a href=(service_url(&service.name, version.version)) { (service.name) "@" (version.version) }
            " has skew: " (percent(differing_share(&skew))) " of its answers differ from a training set"
            @if let Some(most) = skew.causes.first() { " (most frequent cause: " (most.cause.replace('_', " ")) ")" }
        }));
    }
    Ok(lines)
}

/// For the current version of each service, a table cell with its drift and a cell with its skew.
pub(super) async fn verdict_cells(visit: &Visit, services: &[Arc<FeatureService>]) -> Result<Vec<Markup>, Error> {
    let catalog = visit.console.query.catalog();
    let mut groups = BTreeMap::new();
    for service in services {
        let version = service.version(0)?;
        let tables = version.selections.iter().filter_map(|it| catalog.table_of(it.group));
        groups.extend(tables.chain(active_log(&catalog, service, version)).map(|it| (it.id, Arc::clone(it))));
    }
    let (groups, mut profiles) = (Vec::from_iter(groups.into_values()), BTreeMap::new());
    for (group, stored) in groups.iter().zip(visit.console.profiles.of(&groups).await) {
        if let Some((stored, _)) = stored.zip(visit.caller.may_read(Action::ReadHistory, group)?) {
            profiles.insert(group.id, visit.query().visible_profile(stored, group).await?);
        }
    }
    let cells = |service: &Arc<FeatureService>| {
        let version = service.version(0)?;
        let reference = format!("{}@{}", service.name, version.version);
        let tables: BTreeSet<_> =
            version.selections.iter().filter_map(|it| Some(catalog.table_of(it.group)?.id)).collect();
        let features = tables.iter().filter_map(|id| profiles.get(id)).flat_map(|profile| &profile.features);
        let verdicts: Vec<bool> = features
            .filter_map(|it| it.drifts.iter().filter(|it| it.feature_service == reference).map(|it| it.drifted).max())
            .collect();
        let log = active_log(&catalog, service, version);
        Ok(html! {
            td.nowrap {
                @match verdicts.iter().filter(|has_drifted| **has_drifted).count() {
                    _ if version.baseline.is_none() => (muted("no baseline")),
                    _ if verdicts.is_empty() => (muted("not compared")),
                    0 => (badge(true, "stable")),
                    drifted => (badge(false, &format!("{drifted} drifted"))),
                }
            }
            td.nowrap {
                @match log.map(|log| cached_skew(visit, log)).transpose()? {
                    Some(Some(skew)) => span.badge.bad[is_finding(&skew)] { (percent(differing_share(&skew))) },
                    Some(None) => (muted("not known")),
                    None => (muted("not logged")),
                }
            }
        })
    };
    services.iter().map(cells).collect()
}

/// The baseline of a version of a service, what has drifted from it, and the ages of what the version has served.
pub(super) async fn of_service(visit: &Visit, name: &str, version: &ServiceVersion) -> Markup {
    let (catalog, reference) = (visit.console.query.catalog(), format!("{name}@{}", version.version));
    let groups: BTreeMap<_, _> =
        version.selections.iter().filter_map(|it| catalog.table_of(it.group)).map(|it| (it.id, it)).collect();
    let profiles = join_all(groups.values().map(|group| visit.profile(group)).collect::<Vec<_>>()).await;
    let (mut lines, mut rows, mut is_bad) = (Vec::new(), Vec::new(), false);
    for (group, profile) in groups.values().zip(profiles) {
        let group = group.short_reference();
        let Ok(mut profile) = profile else {
            lines.push(html! { (group_link(&group)) ": " (muted("no statistics to show")) });
            continue;
        };
        keep_only(&mut profile, &reference, version);
        is_bad |= findings(&profile).next().is_some();
        lines.extend(findings(&profile).take(FINDINGS_MAX).chain(without_findings(&profile)));
        rows.extend(
            age_rows(&profile, visit.now_us())
                .into_iter()
                .map(|row| [&[format!("{group}, {}", row[0])], &row[1..]].concat()),
        );
    }
    html! {
        section.bad[is_bad] {
            h2 { "Drift" }
            @if let Some(baseline) = &version.baseline {
                p {
                    "The baseline is " (training_set_link(&baseline.training_set)) ", set "
                    (age(baseline.set_at_ms.cast_signed() * 1_000, visit.now_us()))
                    @if !baseline.set_by.is_empty() { " by " (baseline.set_by) } "."
                    @if !baseline.ignored_features.is_empty() { " It ignores " (baseline.ignored_features.join(", ")) "." }
                }
                ul { @for line in lines { li { (line) } } }
            } @else {
                p { "This version has no baseline. To set one: " code { "granary feature-service set-baseline " (reference) " TRAINING_SET" } }
            }
        }
        (ages(rows))
    }
}

fn keep_only(profile: &mut FeatureGroupProfile, service: &str, version: &ServiceVersion) {
    profile.features.iter_mut().for_each(|feature| feature.drifts.retain(|drift| drift.feature_service == service));
    profile.lost_baselines.retain(|set| version.baseline.as_ref().is_some_and(|it| it.training_set == *set));
    profile.served.retain(|served| served.feature_service == service);
    profile.records.take_if(|_| !profile.served.is_empty());
}

fn without_findings(profile: &FeatureGroupProfile) -> Option<Markup> {
    let is_compared =
        |source: &&str| profile.features.iter().flat_map(|it| &it.drifts).any(|it| it.source() == *source);
    let sources: Vec<_> = ["written", "served"].into_iter().filter(is_compared).collect();
    findings(profile).next().is_none().then(|| html! {
        (group_link(&profile.feature_group)) ": "
        @if sources.is_empty() { (muted("too few rows to compare")) } @else { (badge(true, "stable")) " as " (sources.join(" and ")) }
    })
}
