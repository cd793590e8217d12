//! Tests of the versions of views, and of the current versions of the services that read them.

use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{Define, UpdateFeature, UpdateTags};
use granary_proto::v1;
use granary_types::ErrorKind;

use crate::commands::{
    Meta, NOW_MS, create_at, create_service, delete, delete_service, online, select, update_service,
};

/// Creates a scheduled view of the first group, or its next version.
fn define(name: &str) -> Command {
    let group = online(name);
    let input = v1::ViewInput {
        feature_group_id: 1,
        feature_group: "payments".to_owned(),
        features: vec![0, 2],
        is_direct: true,
    };
    let view = v1::FeatureGroup {
        name: group.name,
        features: group.features,
        record_identifier_feature: group.record_identifier_feature,
        event_time_feature: group.event_time_feature,
        online: group.online,
        schedule: Some(v1::ScheduledView {
            period_seconds: 60,
            since_s: Some(0),
            inputs: vec![input],
            ..Default::default()
        }),
        ..Default::default()
    };
    Command::Define(Define { views: vec![view], now_ms: NOW_MS, ..Default::default() })
}

/// The group `payments` and versions of the view `cards`, of which none is ready.
fn with_versions(count: u32) -> Meta {
    let mut meta = Meta::new();
    meta.create(create_at(online("payments"), NOW_MS)).expect("a good request");
    for _ in 0..count {
        meta.apply(define("cards")).expect("a good view");
    }
    meta
}

fn mark_ready(meta: &mut Meta, version: u32) {
    let id = meta.state.view().group(&format!("cards@{version}")).expect("the version exists").id;
    meta.apply(Command::MarkViewReady(id.0)).expect("the version exists");
}

/// Gives the service `fraud` a version for each of the first versions of the view.
fn add_service(meta: &mut Meta, count: u32) {
    for version in 1..=count {
        let command = if version == 1 { create_service } else { update_service };
        meta.apply(command("fraud", &[select(&format!("cards@{version}"), &[], "")], NOW_MS)).expect("a good list");
    }
}

fn versions(meta: &Meta) -> Vec<String> {
    meta.state.view().versions_of("cards").iter().map(|view| view.reference()).collect()
}

#[test]
fn a_name_means_the_newest_ready_version_in_any_order_of_readiness() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        for ready in (0..=3).map(|count| &order[..count]) {
            let mut meta = with_versions(3);
            add_service(&mut meta, 3);
            let planned_at = meta.state.view().definitions_version();
            ready.iter().for_each(|version| mark_ready(&mut meta, *version));
            meta.restart();
            let (catalog, current) = (meta.state.view(), ready.iter().copied().max().unwrap_or(3));
            let listed: Vec<_> = catalog.groups().map(|group| group.reference()).collect();
            assert_eq!(listed, [format!("cards@{current}"), "payments".to_owned()], "{ready:?}");
            assert_eq!(catalog.group("cards"), catalog.group_in_any_case(&format!("CARDS@{current}")));
            assert_eq!((catalog.groups_with_versions().count(), catalog.definitions_version()), (4, planned_at));
            for (asked, read) in [(0, current), (1, 1), (2, 2), (3, 3)] {
                let expected = vec![select(&format!("cards@{read}"), &["amount"], "id")];
                assert_eq!(catalog.selections("fraud", asked), Ok((read, expected)), "{ready:?}");
            }
        }
    }
}

#[test]
fn nothing_that_is_served_can_be_deleted() {
    let mut meta = with_versions(2);
    add_service(&mut meta, 2);
    mark_ready(&mut meta, 1);
    for command in [delete_service("fraud", 1), delete("cards"), delete("cards@2"), delete("payments")] {
        assert_eq!(meta.apply_without_effect(command), Some(ErrorKind::InUse));
    }
    mark_ready(&mut meta, 2);
    meta.apply(delete_service("fraud", 1)).expect("the version is no longer current");
    meta.apply(delete("cards@1")).expect("nothing reads the version");
    meta.apply(delete_service("fraud", 0)).expect("the service exists");
    assert_eq!(meta.apply_without_effect(delete("cards@2")), Some(ErrorKind::Invalid));
    meta.restart();
    assert_eq!(versions(&meta), ["cards@2"]);
}

#[test]
fn a_name_deletes_all_versions_and_their_numbers_stay_used() {
    let mut meta = with_versions(16);
    assert_eq!(meta.apply_without_effect(define("cards")), Some(ErrorKind::LimitExceeded));
    meta.apply(delete("cards")).expect("nothing reads the view");
    assert_eq!(meta.apply_without_effect(Command::MarkViewReady(2)), Some(ErrorKind::NotFound));
    meta.apply(define("cards")).expect("the name is free");
    meta.restart();
    assert_eq!(versions(&meta), ["cards@17"]);
}

#[test]
fn only_versions_share_a_name() {
    let mut meta = with_versions(2);
    for command in
        [define("payments"), define("Cards"), Command::CreateFeatureGroup(create_at(online("cards"), NOW_MS))]
    {
        assert_eq!(meta.apply_without_effect(command), Some(ErrorKind::InUse));
    }
    for name in ["payments@1", "cards@0", "cards@3", "cards@"] {
        assert_eq!(meta.state.view().group(name), None);
        assert_eq!(meta.apply_without_effect(delete(name)), Some(ErrorKind::NotFound));
    }
    let both = create_service("fraud", &[select("cards@1", &[], ""), select("cards@2", &[], "")], NOW_MS);
    assert_eq!(meta.apply_without_effect(both), Some(ErrorKind::Invalid));
}

/// Otherwise an old version would be a way around a policy.
#[test]
fn versions_are_tagged_and_concealed_together() {
    let mut meta = with_versions(2);
    let set = [("secret".to_owned(), "yes".to_owned())].into();
    let request = v1::UpdateTagsRequest { feature_group: "cards@1".to_owned(), set, ..Default::default() };
    meta.apply(Command::UpdateTags(UpdateTags { request: Some(request) })).expect("a good tag");
    let catalog = meta.state.view();
    let visible = catalog.with_only(catalog.group("payments").into_iter().cloned().collect());
    for name in ["cards", "cards@1", "cards@2"] {
        assert!(catalog.group(name).is_some_and(|view| view.tags.contains_key("secret")), "{name}");
        assert_eq!(visible.group(name), None);
    }
}

#[test]
fn a_parameter_reaches_the_feature_in_all_versions() {
    let mut meta = with_versions(2);
    let feature = online("cards").features.remove(2).name;
    let set_parameters = [("pii".to_owned(), "yes".to_owned())].into();
    let request = v1::UpdateFeatureMetadataRequest {
        feature_group: "cards@2".to_owned(),
        feature: feature.clone(),
        set_parameters,
        ..Default::default()
    };
    meta.apply(Command::UpdateFeature(UpdateFeature { request: Some(request), now_ms: NOW_MS }))
        .expect("a good parameter");
    let catalog = meta.state.view();
    let old = catalog.group("cards@1").and_then(|view| view.schema.by_name(&feature));
    assert!(old.is_some_and(|feature| feature.parameters.contains_key("pii")));
}
