//! The pages of feature services: what a model reads, and what it gets for some keys.

use std::sync::Arc;

use arrow::array::Array;
use arrow::util::display::array_value_to_string;
use futures::future::join_all;
use granary_auth::{Action, Resource};
use granary_catalog::{FeatureService, ServiceSelection, ServiceVersion};
use granary_ingest::columns::to_array;
use granary_proto::signature;
use granary_proto::v1::{FeatureSelection, LineageNode};
use granary_router::{Column, FeaturesCommand, GetCommand, OnlineRecord, PutColumn, Selection, ServiceRead, ValueRef};
use granary_types::ttl::is_fresh;
use granary_types::{Error, ErrorKind, Feature, FeatureGroup, FeatureValue};
use maud::{Markup, html};

use super::record::values;
use super::{lineage, monitoring};
use crate::Visit;
use crate::format::{age, count, duration, shortened};
use crate::layout::{
    Page, Section, badge, feature_link, group_link, matches, muted, paginate, record_url, search_form, service_url,
    table, tag_badges, url, with_commas,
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
    let computed = Box::pin(computed(visit, name, version)).await;
    let inputs = version.statement.iter().flat_map(|statement| &statement.request_inputs);
    let monitoring = Box::pin(monitoring::of_service(visit, name, version)).await;
    let skew = Box::pin(monitoring::skew(visit, service, version)).await;
    let lineage = lineage::section(visit, &format!("{name}@{}", version.version), LineageNode::SERVICE).await;
    let body = html! {
        (heading(service, version.version))
        (monitoring)
        (skew)
        form {
            @for key in keys { label { (key) input name={ "key." (key) } value=(visit.parameter(&format!("key.{key}"))); } }
            @for input in inputs {
                label { "request." (input.name) input name={ "input." (input.name) } value=(visit.parameter(&format!("input.{}", input.name))); }
            }
            label { "Version" select name="version" { @for other in &service.versions { option selected[other == version] { (other.version) } } } }
            button { "Show what the model gets" }
        }
        (computed)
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

/// The values of the expressions, if the version has any and the visitor has given all keys.
async fn computed(visit: &Visit, name: &str, version: &ServiceVersion) -> Markup {
    let keys: Vec<_> =
        version.selections.iter().map(|it| vec![visit.parameter(&format!("key.{}", it.keys)).to_owned()]).collect();
    if version.statement.as_ref().is_none_or(|it| it.computed_features.is_empty())
        || keys.iter().any(|it| it[0].is_empty())
    {
        return Markup::default();
    }
    let row = |(name, value): &(String, Option<String>)| {
        html! {
            tr { th scope="row" { (name) } td.wraps { @match value { Some(text) => code { (shortened(text)) }, None => (muted("null")) } } }
        }
    };
    html! {
        section {
            h2 { "Expressions" }
            @match evaluate(visit, name, version.version, keys).await {
                Ok(values) => (table("Expressions", &["Feature", "Value"], html! { @for value in &values { (row(value)) } })),
                Err(error) => p { "They cannot be computed: " (error) "." },
            }
        }
    }
}

/// The name and the value of each expression. `keys` has a list for each selection. The read is not made in the name of the service, so that
/// neither its serving log nor its served values get the read.
async fn evaluate(
    visit: &Visit,
    name: &str,
    version: u32,
    keys: Vec<Vec<String>>,
) -> Result<Vec<(String, Option<String>)>, Error> {
    let router = visit.router();
    let (_, selections, mut computed) = router.prepare_service(name, version, Vec::new()).await?;
    if let Some(ServiceRead { plan, inputs }) = &mut computed {
        inputs.extend(
            plan.service
                .request_inputs
                .iter()
                .map(|it| input_column(it, visit.parameter(&format!("input.{}", it.name))))
                .collect::<Result<Vec<_>, _>>()?,
        );
    }
    let selection = |(keys, it): (usize, FeatureSelection)| Selection {
        group: it.feature_group,
        features: it.feature_names,
        keys,
        look_back_seconds: (it.look_back_seconds > 0).then_some(it.look_back_seconds),
        role: it.role,
        outputs: it.outputs,
    };
    let selections = selections.into_iter().enumerate().map(selection).collect();
    let mut read = router
        .get_features(FeaturesCommand { keys, selections, computed, ..FeaturesCommand::default() })
        .await?
        .selections;
    if let Some((_, error)) = read.iter().find_map(|it| it.failures.first()) {
        return Err(error.clone());
    }
    let Some(results) = read.pop() else { return Ok(Vec::new()) };
    let value =
        |(index, column): (usize, &Column)| Ok((results.column_name(index).to_owned(), first_text(column.clone())?));
    results.columns.iter().enumerate().map(value).collect()
}

/// An empty text is null, and commas separate the elements of a collection.
fn input_column(input: &Feature, text: &str) -> Result<PutColumn, Error> {
    let elements = || Vec::from_iter(text.trim_matches(['[', ']']).split(',').map(|it| it.trim().to_owned()));
    let value = match input.collection {
        _ if text.is_empty() => None,
        Some(_) => Some(FeatureValue::parse_collection(input, &elements())?),
        None => Some(FeatureValue::parse(input, text)?),
    };
    let mut column = Column::new(input, 1);
    column.push_optional(value.as_ref());
    Ok(PutColumn { feature: input.name.clone(), present: column.present, values: column.values })
}

fn first_text(column: Column) -> Result<Option<String>, Error> {
    let text =
        to_array(column).and_then(|array| array.is_valid(0).then(|| array_value_to_string(&array, 0)).transpose());
    text.map_err(|error| Error::new(ErrorKind::Internal, format!("show a value: {error}")))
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
