//! The permissions for what a change of a feature group reveals or changes indirectly.
//!
//! Single changes and batches of definitions pass the same checks, against the catalog from before the change.

use std::collections::HashMap;
use std::sync::Arc;

use granary_auth::{Action, Caller, Operation, Resource};
use granary_catalog::CatalogView;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{CreateGroup, UpdateFeature, UpdateGroup, UpdateTags};
use granary_proto::v1::UpdateTagsRequest;
use granary_proto::v1::update_feature_group_request::Change;
use granary_types::expectation::{EXPECTATION_COUNT_MAX, Rule};
use granary_types::feature_group::PUSH_SOURCE_TAG;
use granary_types::{Error, Expectations, FeatureGroup};

/// Checks a command in addition to its own action. A group that the catalog lacks has no values to protect.
pub(super) fn authorize(caller: &Caller, catalog: &CatalogView, command: &Command) -> Result<(), Error> {
    if caller.is_unrestricted() {
        return Ok(());
    }
    let versions = |name: &str| catalog.group(name).map(|group| catalog.versions_of(&group.name)).unwrap_or_default();
    match command {
        Command::CreateFeatureGroup(CreateGroup { request: Some(it), .. }) => {
            authorize_push_source(caller, catalog, &it.name, &it.tags)
        }
        Command::UpdateFeatureGroup(UpdateGroup { request: Some(it), .. }) => {
            match (catalog.group(&it.name), &it.change) {
                (Some(group), Some(Change::Expectations(asked))) => check_expectations(caller, group, &asked.rules),
                (Some(group), Some(Change::Additions(_))) => match group.tags.get(PUSH_SOURCE_TAG) {
                    Some(source) => check_pushed_features(caller, catalog, source, &group.name),
                    None => Ok(()),
                },
                (Some(group), Some(Change::Drops(drops))) => {
                    check_unprotected(caller, group, &drops.names, "a drop erases its values")
                }
                (Some(group), Some(Change::Online(online))) if online.ttl.is_some() => caller.authorize_removal(group),
                _ => Ok(()),
            }
        }
        Command::UpdateFeature(UpdateFeature { request: Some(it), .. })
            if !it.set_parameters.is_empty() || !it.remove_parameters.is_empty() =>
        {
            let (names, hint) = (std::slice::from_ref(&it.feature), "its parameters decide which statements apply");
            versions(&it.feature_group).into_iter().try_for_each(|group| check_unprotected(caller, group, names, hint))
        }
        Command::SetProperties(it) if it.retention_seconds.is_some() => {
            catalog.group(&it.feature_group).map_or(Ok(()), |group| caller.authorize_removal(group))
        }
        Command::DeleteFeatureGroup(it) => {
            let delete =
                |group| caller.authorize_operation(Operation::of(Action::DeleteFeatureGroup), Resource::Group(group));
            versions(&it.name).into_iter().try_for_each(|group| delete(group).map(drop))
        }
        Command::UpdateTags(UpdateTags { request: Some(it) }) => {
            authorize_push_source(caller, catalog, &it.feature_group, &it.set)?;
            versions(&it.feature_group).into_iter().try_for_each(|group| check_tags(caller, group, it))
        }
        _ => Ok(()),
    }
}

/// A group that joins a push source of Feast gets a copy of the values that are pushed to the source's other groups.
pub(super) fn authorize_push_source(
    caller: &Caller,
    catalog: &CatalogView,
    name: &str,
    new_tags: &HashMap<String, String>,
) -> Result<(), Error> {
    let Some(source) = new_tags.get(PUSH_SOURCE_TAG) else { return Ok(()) };
    if catalog.group(name).is_some_and(|group| group.tags.get(PUSH_SOURCE_TAG) == Some(source)) {
        return Ok(());
    }
    check_pushed_features(caller, catalog, source, name)
}

/// Checks that the caller may read all features of the groups of a push source, besides the group with this `name`.
fn check_pushed_features(caller: &Caller, catalog: &CatalogView, source: &str, name: &str) -> Result<(), Error> {
    for other in
        catalog.groups().filter(|it| it.tags.get(PUSH_SOURCE_TAG).is_some_and(|tag| tag == source) && it.name != name)
    {
        let hidden = caller.authorize_read(Action::GetRecord, other)?;
        caller.authorize_features(other, &hidden, other.value_features().map(|feature| feature.ordinal))?;
    }
    Ok(())
}

fn check_unprotected(caller: &Caller, group: &Arc<FeatureGroup>, names: &[String], hint: &str) -> Result<(), Error> {
    let features = names.iter().filter_map(|name| group.schema.by_name(name));
    caller.protected_features(group)?.check_unprotected(features.map(|feature| feature.ordinal), hint)
}

/// The result of an expectation answers a question about the history, and an expectation that refuses decides which
/// values can be written.
fn check_expectations(caller: &Caller, group: &Arc<FeatureGroup>, texts: &[String]) -> Result<(), Error> {
    // The meta group refuses the other texts, unless they are about a feature that the same batch adds.
    let parsed =
        texts.chunks(1).take(EXPECTATION_COUNT_MAX).filter_map(|text| Expectations::parse(group, text, 0).ok());
    let new: Vec<Rule> = parsed.flat_map(|it| it.list).map(|it| it.rule).collect();
    let old: Vec<Rule> = group.expectations.list.iter().map(|it| it.rule.clone()).collect();
    let added: Vec<_> = new.iter().filter(|rule| !old.contains(rule)).filter_map(Rule::feature).collect();
    if !added.is_empty() && group.offline.is_some() {
        caller.authorize(Action::ReadHistory, Resource::Group(group))?;
    }
    let removed = old.iter().filter(|rule| !new.contains(rule)).filter_map(Rule::feature);
    caller.protected_features(group)?.check_unprotected(removed.chain(added), "leave its expectations as they are")
}

/// Features have the tags of their group.
fn check_tags(caller: &Caller, group: &Arc<FeatureGroup>, request: &UpdateTagsRequest) -> Result<(), Error> {
    let protected = caller.protected_features(group)?;
    if protected.is_empty() {
        return Ok(());
    }
    let mut changed = FeatureGroup::clone(group);
    changed.tags.retain(|key, _| !request.remove.contains(key));
    changed.tags.extend(request.set.clone());
    protected.check_stay_protected(&caller.protected_features(&Arc::new(changed))?)
}
