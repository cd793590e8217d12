//! Tests of feature services and their immutable versions.

use granary_catalog::{CatalogState, SERVICE_VERSION_COUNT_MAX};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::meta_reply::Result as Outcome;
use granary_proto::internal::{Catalog, CreateService, UpdateService};
use granary_proto::v1;
use granary_types::ErrorKind;

use crate::commands::{
    Meta, NOW_MS, add_features, create_at, create_service, delete, delete_service, feature, online, select,
    update_service, with_offline,
};

/// Groups `users` and `items`, with features `id`, `at` and `amount`.
fn two_groups() -> Meta {
    let mut meta = Meta::new();
    for name in ["users", "items"] {
        meta.create(create_at(online(name), NOW_MS)).expect("a good request");
    }
    meta
}

fn service(outcome: Result<Outcome, (String, String)>) -> v1::FeatureService {
    match outcome {
        Ok(Outcome::FeatureService(service)) => service,
        other => panic!("a service is answered with, got {other:?}"),
    }
}

#[test]
fn a_version_lists_all_features_and_never_changes() {
    let mut meta = two_groups();
    let first = [select("users", &[], ""), select("items", &["amount", "id"], "item")];
    let made = service(meta.apply(create_service("fraud", &first, NOW_MS)));
    let all = select("users", &["at", "amount"], "id");
    assert_eq!(made.selections, [all.clone(), first[1].clone()]);
    assert_eq!((made.version, made.versions.as_slice(), made.created_at_ms), (1, &[1][..], NOW_MS));

    // The group gets a new feature, but existing versions do not.
    meta.apply(add_features("users", &[feature("city", v1::FeatureType::String)], NOW_MS)).expect("a new feature");
    assert_eq!(meta.state.view().selections("fraud", 0).expect("there"), (1, made.selections));
    let next = service(meta.apply(update_service("fraud", &first, NOW_MS + 5)));
    assert_eq!((next.version, next.version_created_at_ms, next.created_at_ms), (2, NOW_MS + 5, NOW_MS));
    assert_eq!(next.selections[0].feature_names, ["at", "amount", "city"]);
    let view = meta.state.view();
    assert_eq!(view.selections("fraud", 1).expect("still there").1[0], all);
    let missing = view.selections("fraud", 3).expect_err("never made");
    assert_eq!((missing.kind, missing.message.contains("only 1, 2")), (ErrorKind::NotFound, true), "{missing}");
}

/// A retry, or a pipeline that sends the same list every night, uses up no versions.
#[test]
fn an_unchanged_list_creates_no_version() {
    let mut meta = two_groups();
    let list = [select("users", &["amount"], "")];
    meta.apply(create_service("fraud", &list, NOW_MS)).expect("a good list");
    assert_eq!(service(meta.apply(update_service("fraud", &list, NOW_MS + 1))).version, 1);
    let described = |description: &str| {
        let (name, description) = ("fraud".to_owned(), Some(description.to_owned()));
        let request = v1::UpdateFeatureServiceRequest { name, selections: Vec::new(), description };
        Command::UpdateFeatureService(UpdateService { request: Some(request), now_ms: NOW_MS, tags: None })
    };
    let changed = service(meta.apply(described("cards")));
    assert_eq!((changed.version, changed.description.as_str()), (1, "cards"));
    assert_eq!(meta.kind(described(&"x".repeat(1_025))), Err("invalid".to_owned()));
}

#[test]
fn a_group_that_a_service_reads_cannot_be_deleted() {
    let mut meta = two_groups();
    meta.apply(create_service("old", &[select("items", &[], "")], NOW_MS)).expect("a good list");
    meta.apply(update_service("old", &[select("users", &[], "")], NOW_MS)).expect("a good list");
    let (kind, message) = meta.apply(delete("items")).expect_err("version 1 reads it");
    assert_eq!(kind, "in_use");
    assert!(message.contains("\"old\" (version 1)"), "{message}");
    assert_eq!(meta.kind(delete_service("old", 2)), Err("invalid".to_owned()), "the newest goes with the service");
    assert_eq!(meta.kind(delete_service("old", 1)), Ok(Outcome::Done(true)));
    assert_eq!(meta.kind(delete_service("old", 1)), Err("not_found".to_owned()));
    assert_eq!(meta.kind(delete("items")), Ok(Outcome::Done(true)));
    assert_eq!(meta.kind(delete_service("old", 0)), Ok(Outcome::Done(true)));
    assert_eq!(meta.kind(delete("users")), Ok(Outcome::Done(true)));
    assert_eq!(meta.state.view().services().len(), 0);
}

#[test]
fn invalid_services_are_rejected_and_change_nothing() {
    let mut meta = two_groups();
    let mut offline_only = with_offline("history");
    offline_only.online = None;
    meta.create(create_at(offline_only, NOW_MS)).expect("a good request");
    let good = [select("users", &["amount"], "")];
    meta.apply(create_service("fraud", &good, NOW_MS)).expect("a good list");
    let before = meta.state.to_wire();

    let many: Vec<_> = (0..101).map(|n| select("users", &["id"], &format!("k{n}"))).collect();
    let wrong: [(&[v1::FeatureSelection], &str, &str); 8] = [
        (&[select("nobody", &[], "")], "not_found", "nobody"),
        (&[select("users", &["nothing"], "")], "invalid", "\"nothing\""),
        (&[select("users", &["id", "id"], "")], "invalid", "twice"),
        (&[select("users", &["id"], ""), select("users", &["at"], "id")], "invalid", "twice"),
        (&[select("users", &["id"], "a b")], "invalid", "\"a b\""),
        (&[select("history", &[], "")], "invalid", "online"),
        (&many, "invalid", "101"),
        (&[], "invalid", "selections"),
    ];
    for (selections, kind, word) in wrong {
        for command in [create_service("new", selections, NOW_MS), update_service("fraud", selections, NOW_MS)] {
            let (rejected, message) = meta.apply(command).expect_err(word);
            assert!(rejected == kind && message.contains(word), "{rejected}: {message}");
        }
    }
    for (command, kind) in [
        (create_service("fraud", &good, NOW_MS), "in_use"),
        (create_service("-", &good, NOW_MS), "invalid"),
        (update_service("nobody", &good, NOW_MS), "not_found"),
        (delete_service("nobody", 0), "not_found"),
        (Command::CreateFeatureService(CreateService::default()), "invalid"),
    ] {
        assert_eq!(meta.kind(command), Err(kind.to_owned()));
    }
    assert_eq!(Catalog { version: before.version, ..meta.state.to_wire() }, before);
}

/// No version is dropped to make room, because a model may still use it.
#[test]
fn versions_are_limited_and_never_deleted_automatically() {
    let mut meta = two_groups();
    let lists = [[select("users", &["id"], "")], [select("users", &["at"], "")]];
    meta.apply(create_service("fraud", &lists[0], NOW_MS)).expect("a good list");
    for number in 1..SERVICE_VERSION_COUNT_MAX {
        meta.apply(update_service("fraud", &lists[number % 2], NOW_MS)).expect("there is room");
    }
    assert_eq!(meta.kind(update_service("fraud", &lists[0], NOW_MS)), Err("limit_exceeded".to_owned()));
    meta.apply(delete_service("fraud", 1)).expect("it is there");
    let next = service(meta.apply(update_service("fraud", &lists[0], NOW_MS)));
    assert_eq!((next.version, next.versions.len()), (101, SERVICE_VERSION_COUNT_MAX));
}

#[test]
fn services_with_unknown_features_are_rejected() {
    let mut meta = two_groups();
    meta.apply(create_service("fraud", &[select("users", &[], "")], NOW_MS)).expect("a good list");
    let good = meta.state.to_wire();
    assert_eq!(CatalogState::from_wire(&good).as_ref(), Ok(&meta.state));
    let changes: [fn(&mut Catalog); 6] = [
        |catalog| catalog.feature_services.push(catalog.feature_services[0].clone()),
        |catalog| catalog.feature_services[0].versions.clear(),
        |catalog| catalog.feature_services[0].versions[0].selections[0].feature_group = 9,
        |catalog| catalog.feature_services[0].versions[0].selections[0].features[0] = 3,
        |catalog| catalog.feature_services[0].versions[0].selections[0].features[0] = 1 << 16,
        |catalog| catalog.feature_groups[0].status = v1::FeatureGroupStatus::Deleted.into(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut bad = good.clone();
        change(&mut bad);
        assert!(CatalogState::from_wire(&bad).is_err(), "change {number}");
    }
}
