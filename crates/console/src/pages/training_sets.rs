//! The page of the saved training sets: when, by whom and from what they were made, and how to make them again.

use std::collections::HashMap;
use std::sync::Arc;

use granary_auth::Action;
use granary_proto::v1::joined_feature_group::AsOf;
use granary_proto::v1::query_server::Query;
use granary_proto::v1::{
    FeatureGroupProfile, JoinedFeatureGroup, LineageNode, ListTrainingSetsRequest, SavedTrainingSet,
};
use granary_types::Error;
use maud::{Markup, html};

use crate::format::{age, counted, duration};
use crate::layout::{
    Page, Section, badge, feature_link, group_link, lineage_url, matches, muted, paginate, search_form, table,
    with_commas,
};
use crate::{Visit, of_status};

/// The most features of a join that are named.
const FEATURES_MAX: usize = 12;

/// The profiles of the groups of which the visitor may read all features, by id.
type Profiles = HashMap<u32, Arc<FeatureGroupProfile>>;

pub(crate) async fn list(visit: &Visit) -> Result<Page, Error> {
    let listed = visit.console.query.list_training_sets(visit.request(ListTrainingSetsRequest {})).await;
    let mut sets = listed.map_err(of_status)?.into_inner().training_sets;
    sets.retain(|set| {
        let groups = set.joins.iter().map(|join| join.feature_group.as_str());
        matches(
            visit.parameter("q"),
            [set.name.as_str(), &set.created_by, &set.feature_service].into_iter().chain(groups),
        )
    });
    let (shown, pages) = paginate(visit, &sets);
    let profiles = profiles_of(visit, shown).await?;
    let body = html! {
        h1 { "Training sets" }
        (search_form("Name, creator, service or feature group", visit))
        @if shown.is_empty() {
            section {
                p { "There is none to show. A training set is saved if it gets a name:" }
                pre { "granary training-set --spine-file labels.csv --cut-off decided_at --with users --to train.parquet --name fraud-q1" }
            }
        }
        @for set in shown { (describe(visit, set, &profiles)) }
        (pages)
    };
    Ok(Page::new(Section::TrainingSets, "Training sets", body))
}

async fn profiles_of(visit: &Visit, sets: &[SavedTrainingSet]) -> Result<Profiles, Error> {
    let (catalog, mut groups) = (visit.console.query.catalog(), Vec::new());
    for group in catalog
        .groups_with_versions()
        .filter(|group| sets.iter().any(|set| set.feature_group_ids.contains(&group.id.0)))
    {
        let may_read_all =
            |action| Ok::<_, Error>(visit.caller.may_read(action, group)?.is_some_and(|hidden| hidden.is_empty()));
        groups.extend(
            (may_read_all(Action::ReadHistory)? && may_read_all(Action::GetRecord)?).then(|| Arc::clone(group)),
        );
    }
    let mut profiles = Profiles::new();
    for (group, stored) in groups.iter().zip(visit.console.profiles.of(&groups).await) {
        if let Some(stored) = stored {
            profiles.insert(group.id.0, visit.query().visible_profile(stored, group).await?);
        }
    }
    Ok(profiles)
}

fn describe(visit: &Visit, set: &SavedTrainingSet, profiles: &Profiles) -> Markup {
    let rows = html! {
        @for (join, id) in set.joins.iter().zip(&set.feature_group_ids) { (join_row(set, join, profiles.get(id).map(|it| &**it))) }
    };
    html! {
        section {
            h2 { (set.name) }
            p {
                (counted(set.rows as usize, "row")) ", made " (age(set.created_at_ms.cast_signed() * 1_000, visit.now_us()))
                @if !set.created_by.is_empty() { " by " (set.created_by) }
                @if !set.feature_service.is_empty() { " for service " (set.feature_service) ", version " (set.feature_service_version) }
                ". The cut-off is " code { (set.cut_off_column) }
                @if set.only_written_by_cut_off { ", and only what was written by then counts" } ". "
                a href=(lineage_url(&set.name, LineageNode::TRAINING_SET)) { "Open the lineage" }
            }
            @if !set.labels.is_empty() { p { "Labels: " code { (set.labels) } } }
            (table(&format!("Joins of {}", set.name), &["Feature group", "Drift since", "Table version", "Key", "Look-back", "Features"], rows))
            @if set.lost_because.is_empty() {
                pre { "granary training-set rebuild " (set.name) " --to " (set.name) ".parquet" }
            } @else {
                p { (badge(false, "cannot be rebuilt")) " " (set.lost_because) }
            }
        }
    }
}

/// The profile of a window view is that of its source.
fn join_row(set: &SavedTrainingSet, join: &JoinedFeatureGroup, profile: Option<&FeatureGroupProfile>) -> Markup {
    let (group, features) = (&join.feature_group, profile.iter().flat_map(|profile| &profile.features));
    let profiled = profile.map_or(group, |profile| &profile.feature_group);
    let compared: Vec<_> = features.filter(|it| it.drifts.iter().any(|drift| drift.training_set == set.name)).collect();
    let drifted: Vec<_> =
        compared.iter().filter(|feature| feature.findings().any(|drift| drift.training_set == set.name)).collect();
    html! {
        tr {
            th scope="row" { (group_link(group)) }
            td {
                @if compared.is_empty() { (muted("not compared")) }
                @else if drifted.is_empty() { (badge(true, "stable")) }
                @else {
                    (badge(false, &format!("{} drifted", drifted.len())))
                    " " (with_commas(drifted.iter().take(FEATURES_MAX).map(|feature| feature_link(profiled, &feature.name))))
                }
            }
            td { @if let Some(AsOf::Version(version)) = join.as_of { (version) } }
            td { (join.spine_key_column) }
            td { @if join.look_back_seconds > 0 { (duration(join.look_back_seconds)) } @else { (muted("no limit")) } @if join.ignore_ttl { ", TTL ignored" } }
            td {
                (with_commas(join.feature_names.iter().take(FEATURES_MAX).map(|name| feature_link(group, name))))
                @if join.feature_names.len() > FEATURES_MAX { " and " (join.feature_names.len() - FEATURES_MAX) " more" }
            }
        }
    }
}
