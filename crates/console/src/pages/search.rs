//! The search over all groups, features and services that the visitor may describe.

use std::sync::Arc;

use granary_auth::{Action, Resource};
use granary_catalog::{CatalogView, FeatureService};
use granary_types::{Error, Feature, FeatureGroup};
use maud::{Markup, html};

use super::services::{is_found, visible_services};
use crate::Visit;
use crate::format::count;
use crate::layout::{Page, Section, feature_link, group_link, matches, search_form, table, tag_badges, url};

/// The most results of each kind.
const RESULTS_MAX: usize = 50;

pub(crate) fn show(visit: &Visit) -> Result<Page, Error> {
    let (search, catalog) = (visit.parameter("q").trim(), visit.console.query.catalog());
    let (groups, mut services) = if search.is_empty() { Default::default() } else { visible(visit, &catalog)? };
    let mut features: Vec<_> =
        groups.iter().flat_map(|group| group.schema.features().iter().map(move |it| (*group, it))).collect();
    features.retain(|(group, feature)| is_feature_found(search, group, feature));
    features.sort_by_key(|(_, feature)| !feature.name.eq_ignore_ascii_case(search));
    let groups: Vec<_> = groups.iter().filter(|group| is_group_found(search, group)).collect();
    services.retain(|service| is_found(search, service) || selects(search, &catalog, service));
    let group_row = |group: &&&Arc<FeatureGroup>| {
        html! { th scope="row" { (group_link(&group.name)) } td { (group.description.as_deref().unwrap_or("")) (tag_badges(&group.tags)) } }
    };
    let feature_row = |(group, feature): &(&Arc<FeatureGroup>, &Feature)| {
        html! {
            th scope="row" { (feature_link(&group.name, &feature.name)) }
            td { (group_link(&group.name)) }
            td.muted { (feature.type_name()) }
            td { (feature.description.as_deref().unwrap_or("")) (tag_badges(&feature.parameters)) }
        }
    };
    let service_row = |service: &Arc<FeatureService>| {
        html! {
            th scope="row" { a href=(url(&format!("services/{}", service.name))) { (service.name) } }
            td { (service.description) (tag_badges(&service.tags)) }
        }
    };
    let body = html! {
        h1 { "Search" }
        (search_form("Words of a name, a description or a tag", visit))
        (results("Feature groups", &["Feature group", "Description and tags"], &groups, group_row))
        (results("Features", &["Feature", "Feature group", "Type", "Description and parameters"], &features, feature_row))
        (results("Feature services", &["Service", "Description and tags"], &services, service_row))
        @if !search.is_empty() && groups.len() + features.len() + services.len() == 0 { section { p { "Nothing that you may see matches." } } }
    };
    Ok(Page::new(Section::None, "Search", body))
}

type Visible<'a> = (Vec<&'a Arc<FeatureGroup>>, Vec<Arc<FeatureService>>);

/// Needs the permissions of the lists of groups and of services.
fn visible<'a>(visit: &Visit, catalog: &'a CatalogView) -> Result<Visible<'a>, Error> {
    visit.caller.authorize(Action::ListFeatureGroups, Resource::Cluster)?;
    let mut groups = Vec::new();
    for group in catalog.groups() {
        groups.extend(visit.caller.may(Action::DescribeFeatureGroup, Resource::Group(group))?.then_some(group));
    }
    let lists_services = visit.caller.may(Action::ListFeatureServices, Resource::Cluster)?;
    Ok((groups, if lists_services { visible_services(visit)? } else { Vec::new() }))
}

fn is_group_found(search: &str, group: &FeatureGroup) -> bool {
    let tags = group.tags.iter().flat_map(|(key, value)| [key, value]);
    matches(search, [&group.name].into_iter().chain(&group.description).chain(tags).map(String::as_str))
}

/// The name of the group narrows the search, but does not find all of its features.
fn is_feature_found(search: &str, group: &FeatureGroup, feature: &Feature) -> bool {
    let parameters = feature.parameters.iter().flat_map(|(key, value)| [key, value]);
    let own = [&feature.name].into_iter().chain(&feature.description).chain(parameters).map(String::as_str);
    matches(search, own.clone())
        || (matches(search, own.chain([group.name.as_str()])) && !matches(search, [group.name.as_str()].into_iter()))
}

/// Whether a version of a service reads or computes a feature whose name matches.
fn selects(search: &str, catalog: &CatalogView, service: &FeatureService) -> bool {
    let has = |names: &[&str]| matches(search, names.iter().copied());
    service.versions.iter().any(|version| {
        let mut computed = version.statement.iter().flat_map(|statement| &statement.computed_features);
        let mut selections = version.selections.iter().filter_map(|it| Some((it, catalog.group_by_id(it.group)?)));
        computed.any(|feature| has(&[&feature.name]))
            || selections.any(|(selection, group)| {
                let mut features = selection.features.iter().filter_map(|ordinal| group.schema.by_ordinal(*ordinal));
                features.any(|feature| has(&[&group.name, &feature.name]))
            })
    })
}

/// Empty without results.
fn results<T>(title: &str, header: &[&str], found: &[T], row: impl Fn(&T) -> Markup) -> Markup {
    html! {
        @if !found.is_empty() {
            section {
                h2 { (title) }
                (table(title, header, html! { @for result in found.iter().take(RESULTS_MAX) { tr { (row(result)) } } }))
                @if found.len() > RESULTS_MAX { p { "These are the first " (RESULTS_MAX) " of " (count(found.len() as u64)) ". Add a word to narrow the search." } }
            }
        }
    }
}
