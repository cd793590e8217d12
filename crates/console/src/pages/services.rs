//! The pages of feature services: what a model reads, and what it gets for some keys.

use std::sync::Arc;

use futures::future::join_all;
use granary_auth::{Action, Resource};
use granary_catalog::{FeatureService, ServiceSelection};
use granary_proto::signature;
use granary_proto::v1::LineageNode;
use granary_router::{GetCommand, OnlineRecord, ValueRef};
use granary_types::ttl::is_fresh;
use granary_types::{Error, Feature, FeatureGroup};
use maud::{Markup, html};

use super::record::values;
use super::{lineage, monitoring};
use crate::Visit;
use crate::format::{age, count, duration, shortened};
use crate::layout::{
    Page, Section, badge, feature_link, group_link, matches, paginate, record_url, search_form, service_url, table,
    tag_badges, url, with_commas,
};

pub(super) fn visible_services(visit: &Visit) -> Result<Vec<Arc<FeatureService>>, Error> {
    let mut services = Vec::new();
    for service in visit.console.query.catalog().services() {
        services.extend(
            visit
                .caller
                .may(Action::DescribeFeatureService, Resource::Service(&service.name))?
                .then(|| Arc::clone(service)),
        );
    }
    Ok(services)
}

pub(super) fn is_found(search: &str, service: &FeatureService) -> bool {
    let tags = service.tags.iter().flat_map(|(key, value)| [key, value]);
    matches(search, [&service.name, &service.description].into_iter().chain(tags).map(String::as_str))
}

pub(crate) async fn list(visit: &Visit) -> Result<Page, Error> {
    visit.caller.authorize(Action::ListFeatureServices, Resource::Cluster)?;
    let (mut services, catalog) = (visible_services(visit)?, visit.console.query.catalog());
    services.retain(|service| is_found(visit.parameter("q"), service));
    let (shown, pages) = paginate(visit, &services);
    let verdicts = monitoring::verdict_cells(visit, shown).await?;
    let rows = html! {
        @for (service, verdicts) in shown.iter().zip(verdicts) {
            @let (current, newest) = (service.version(0)?, service.newest());
            tr {
                th scope="row" { a href=(url(&format!("services/{}", service.name))) { (service.name) } }
                (verdicts)
                td { (current.version) @if newest.version != current.version { " " span.badge { (newest.version) " is not ready" } } }
                td { (count(current.feature_count() as u64)) }
                td { (with_commas(current.selections.iter().filter_map(|it| Some(group_link(&catalog.group_by_id(it.group)?.short_reference()))))) }
                td { (age(newest.created_at_ms.cast_signed() * 1_000, visit.now_us())) }
                td { (service.description) (tag_badges(&service.tags)) }
            }
        }
    };
    let body = html! {
        h1 { "Feature services" }
        (search_form("Name, description, owner, or tag", visit))
        section {
            @if shown.is_empty() {
                p { "There is none to show. A feature service is the list of features that a model reads. This creates one:" }
                pre { "granary feature-service create fraud --with users:trips,country --with merchants" }
            } @else {
                (table("Feature services", &["Service", "Drift", "Skew", "Current version", "Features", "Feature groups", "Changed", "Description and tags"], rows))
                (pages)
            }
        }
    };
    Ok(Page::new(Section::Services, "Feature services", body))
}

pub(crate) async fn show(visit: &Visit, name: &str) -> Result<Page, Error> {
    visit.caller.authorize(Action::DescribeFeatureService, Resource::Service(name))?;
    let catalog = visit.console.query.catalog();
    let service = catalog.service_without_suggestions(name)?;
    let version = service.version(visit.parameter("version").parse().unwrap_or(0))?;
    let mut keys: Vec<&str> = version.selections.iter().map(|selection| selection.keys.as_str()).collect();
    keys.sort_unstable();
    keys.dedup();
    let groups =
        version.selections.iter().filter_map(|selection| Some((selection, catalog.group_by_id(selection.group)?)));
    let sections = join_all(
        groups
            .map(|(selection, group)| selected(visit, selection, group, version.statement.is_none()))
            .collect::<Vec<_>>(),
    )
    .await;
    let monitoring = Box::pin(monitoring::of_service(visit, name, version)).await;
    let skew = Box::pin(monitoring::skew(visit, service, version)).await;
    let lineage = lineage::section(visit, &format!("{name}@{}", version.version), LineageNode::SERVICE).await;
    let body = html! {
        (heading(service, version.version))
        (monitoring)
        (skew)
        form {
            @for key in keys { label { (key) input name={ "key." (key) } value=(visit.parameter(&format!("key.{key}"))); } }
            label { "Version" select name="version" { @for other in &service.versions { option selected[other == version] { (other.version) } } } }
            button { @if version.statement.is_some() { "Show what the service reads" } @else { "Show what the model gets" } }
        }
        @if let Some(statement) = &version.statement { section { h2 { "Definition" } pre tabindex="0" { (statement.sql) } } }
        @for section in sections { (section) }
        (lineage)
    };
    Ok(Page::new(Section::Services, name, body))
}

fn heading(service: &FeatureService, version: u32) -> Markup {
    html! {
        h1 { (service.name) }
        p.muted {
            "Feature service, version " (version)
            @if version == service.current { " " (badge(true, "current")) }
            @if !service.description.is_empty() { " · " (service.description) }
            (tag_badges(&service.tags))
        }
        @if version != service.current {
            p {
                @if version > service.current { "The views of this version are not ready. " }
                "A read without a version gets " a href=(service_url(&service.name, service.current)) { "version " (service.current) } "."
            }
        }
    }
}

/// The features of one group, with their values if the visitor has given its key.
async fn selected(visit: &Visit, selection: &ServiceSelection, group: &Arc<FeatureGroup>, has_notes: bool) -> Markup {
    let features: Vec<&Feature> =
        selection.features.iter().filter_map(|ordinal| group.schema.by_ordinal(*ordinal)).collect();
    let identifier = visit.parameter(&format!("key.{}", selection.keys));
    let look_back = (selection.look_back_seconds > 0).then_some(selection.look_back_seconds);
    let content = if identifier.is_empty() {
        html! { p { (with_commas(features.iter().map(|feature| feature_link(&group.short_reference(), &feature.name)))) } }
    } else {
        let names = features.iter().map(|feature| feature.name.clone()).collect();
        let command = GetCommand {
            group: group.reference(),
            identifier: identifier.to_owned(),
            features: names,
            ..GetCommand::default()
        };
        let router = visit.router();
        match tokio::join!(router.get(command), visit.profile(group)) {
            (Err(error), _) => html! { p { "It cannot be read: " (error) "." } },
            (Ok(record), profile) => html! {
                @let is_served = |record: &OnlineRecord| is_fresh(record.event_time, None, look_back, i128::from(visit.now_us()) * 1_000);
                @let record = record.filter(is_served);
                p {
                    @match &record {
                        Some(record) => {
                            "Event time " (age(record.event_time.micros(), visit.now_us()))
                            @if let Some(end) = record.expires_at { ", expires " (age(end.micros(), visit.now_us())) }
                        },
                        None => (badge(false, "The record does not exist, is deleted, has expired or is older than the look-back")),
                    }
                    " · " a href=(record_url(&group.short_reference(), identifier)) { "History of the record" }
                }
                (values(group, &features, record.as_ref(), profile.as_ref().ok()))
            },
        }
    };
    let limit = look_back.map(|seconds| format!(", look-back {}", duration(seconds))).unwrap_or_default();
    let role = if selection.role.is_empty() { String::new() } else { format!(" as {}", selection.role) };
    let notes = if has_notes {
        output_notes(selection, group, &features)
    } else {
        html! {}
    };
    html! { section { h2 { (group_link(&group.short_reference())) (role) " by " (selection.keys) (limit) } (content) (notes) } }
}

/// Lists the aliases and the defaults of a selection.
fn output_notes(selection: &ServiceSelection, group: &FeatureGroup, features: &[&Feature]) -> Markup {
    let outputs = signature::resolve(&[selection.selected(group)]).unwrap_or_default().concat();
    html! {
        @for ((feature, given), output) in features.iter().zip(&selection.outputs).zip(outputs) {
            @if !given.alias.is_empty() { p.muted { "The model gets " (feature.name) " as " (given.alias) "." } }
            @if let Some(default) = &output.default {
                p.muted { "Without a value of " (feature.name) ", the model gets " code { (shortened(&ValueRef::from(default).text())) } "." }
            }
        }
    }
}
