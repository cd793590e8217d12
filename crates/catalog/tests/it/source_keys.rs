//! Tests of the time at which the messages of a source have got other record identifiers.

use granary_catalog::rejected_group;
use granary_proto::internal::change_source::Change;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{ChangeSource, DefineSource, DeleteSource, DropGroup, StopSource};
use granary_proto::v1::{FeatureType, Source, SourceDefinition};

use crate::commands::{Meta, NOW_MS, create_at, delete, feature, online};

/// A catalog with the group `users`, whose key is the String `id`.
fn with_users() -> Meta {
    let mut meta = Meta::new();
    meta.create(create_at(online("users"), NOW_MS)).expect("a new group");
    meta
}

/// Defines a source, and returns its `key_changed_at_ms`.
fn define(meta: &mut Meta, (name, topic): (&str, &str), key_hash: u64, now_ms: u64) -> u64 {
    let view = meta.state.view();
    let group = view.group("users").expect("the group exists");
    let definition = SourceDefinition {
        feature_group: group.name.clone(),
        feature_group_id: group.id.0,
        topic: topic.to_owned(),
        key_hash,
        ..Default::default()
    };
    let (request, retention_seconds) = rejected_group(name, group, 0);
    let (definition, rejected_group) = (Some(definition), Some(create_at(request, NOW_MS)));
    let command = DefineSource { name: name.to_owned(), definition, rejected_group, retention_seconds, now_ms };
    meta.apply(Command::DefineSource(Box::new(command))).expect("the source is valid");
    meta.state.view().source(name).expect("the source exists").key_changed_at_ms
}

fn delete_source(meta: &mut Meta, name: &str) {
    meta.apply(Command::DeleteSource(DeleteSource { name: name.to_owned(), now_ms: NOW_MS })).expect("it exists");
}

#[test]
fn only_another_key_for_the_same_topic_is_a_change() {
    let (mut meta, first) = (with_users(), ("first", "logins"));
    assert_eq!(define(&mut meta, first, 1, 10), 0);
    assert_eq!(define(&mut meta, first, 1, 20), 0);
    assert_eq!(define(&mut meta, ("second", "orders"), 2, 30), 0);
    assert_eq!(define(&mut meta, first, 3, 40), 40);
    assert_eq!(define(&mut meta, first, 1, 5), 41, "a return to the old key, by a clock that is behind");
    delete_source(&mut meta, "first");
    meta.restart();
    assert_eq!(define(&mut meta, first, 1, 60), 41);
    assert_eq!(define(&mut meta, ("third", "orders"), 4, 70), 70);
    assert_eq!(define(&mut meta, ("second", "orders"), 2, 80), 0);
}

#[test]
fn a_key_counts_until_its_last_source_is_deleted() {
    let (mut meta, trial) = (with_users(), ("trial", "logins"));
    define(&mut meta, ("first", "logins"), 1, 10);
    assert_eq!(define(&mut meta, trial, 2, 20), 20);
    delete_source(&mut meta, "trial");
    assert_eq!(define(&mut meta, trial, 2, 30), 30);
    delete_source(&mut meta, "trial");
    delete_source(&mut meta, "first");
    assert_eq!(define(&mut meta, trial, 2, NOW_MS + 1), NOW_MS);
}

#[test]
fn the_types_of_a_dropped_group_still_count() {
    let (mut meta, mut request) = (with_users(), online("users"));
    request.features[0] = feature("id", FeatureType::Integral);
    meta.apply(delete("users")).expect("the group exists");
    let feature_group = meta.create(create_at(request, NOW_MS + 1)).expect("the name is free").id;
    meta.apply(delete("users")).expect("the group exists");
    meta.apply(Command::DropFeatureGroup(DropGroup { feature_group, is_complete: false })).expect("it is deleted");
    meta.create(create_at(online("users"), NOW_MS + 5)).expect("the name is free");
    assert_eq!(define(&mut meta, ("source", "logins"), 1, NOW_MS + 6), NOW_MS + 5);
}

#[test]
fn a_group_with_other_types_of_key_is_a_change_for_all_topics() {
    let mut meta = with_users();
    for (kind, changed_at_ms) in [(FeatureType::String, 0), (FeatureType::Integral, NOW_MS + 1)] {
        let mut request = online("users");
        request.features[0] = feature("id", kind);
        meta.apply(delete("users")).expect("no source writes to the group");
        meta.create(create_at(request, NOW_MS + 1)).expect("the name is free");
        assert_eq!(define(&mut meta, ("source", &format!("{kind:?}")), 1, NOW_MS + 2), changed_at_ms);
        delete_source(&mut meta, "source");
    }
}

#[test]
fn a_resume_accepts_unchecked_messages_only_if_they_were_the_reason() {
    let mut meta = with_users();
    define(&mut meta, ("source", "logins"), 1, 10);
    // A time stops the source, and `None` resumes it.
    let mut change = |stop: Option<u64>| {
        let present = |meta: &Meta| Source::clone(meta.state.view().source("source").expect("the source exists"));
        let Source { id, revision, .. } = present(&meta);
        let change = stop.map_or(Change::SetPaused(false), |unchecked_until_ms| {
            let missing_list_ms = unchecked_until_ms / 2;
            Change::Stop(StopSource { revision, reason: "a reason".to_owned(), unchecked_until_ms, missing_list_ms })
        });
        meta.apply(Command::ChangeSource(ChangeSource { source: id, change: Some(change) })).expect("it is current");
        (present(&meta).unchecked_until_ms, present(&meta).missing_list_ms)
    };
    assert_eq!([Some(7), Some(0), None].map(&mut change), [(7, 3), (0, 0), (0, 0)]);
    assert_eq!([Some(7), None, Some(0), None].map(&mut change), [(7, 3); 4]);
}

#[test]
fn a_forgotten_topic_is_a_change() {
    let mut meta = with_users();
    for number in 1..=201 {
        let changed_at_ms = define(&mut meta, ("source", &number.to_string()), 1, number);
        assert_eq!(changed_at_ms, if number <= 200 { 0 } else { 201 });
        delete_source(&mut meta, "source");
    }
}
