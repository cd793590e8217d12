//! Tests of batches, which change several definitions together.

use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{Batch, MetaCommand};
use granary_types::ErrorKind;

use crate::commands::{Meta, NOW_MS, create_at, create_service, delete, online, register, select};

fn create(name: &str) -> Command {
    Command::CreateFeatureGroup(create_at(online(name), NOW_MS))
}

/// A batch that is planned for the present definitions.
fn batch(meta: &Meta, id: u64, commands: Vec<Command>) -> Command {
    let commands = commands.into_iter().map(|command| MetaCommand { command: Some(command) }).collect();
    Command::Batch(Batch { definitions_version: meta.state.view().definitions_version(), id, commands })
}

#[test]
fn a_batch_makes_all_changes_or_none() {
    let mut meta = Meta::new();
    let good = vec![create("users"), create_service("fraud", &[select("users", &[], "")], NOW_MS)];
    for (last, kind) in [
        (delete("users"), ErrorKind::InUse),
        (register(1, 1, "n1:1"), ErrorKind::Invalid),
        (batch(&meta, 8, Vec::new()), ErrorKind::Invalid),
    ] {
        let refused = batch(&meta, 7, [good.clone(), vec![last]].concat());
        assert_eq!(meta.apply_without_effect(refused), Some(kind));
    }
    meta.apply(batch(&meta, 7, good)).expect("a refusal does not use up the id");
    assert_eq!(meta.state.view().selections("fraud", 0), Ok((1, vec![select("users", &["at", "amount"], "id")])));
}

#[test]
fn only_a_changed_definition_makes_a_batch_stale() {
    let mut meta = Meta::new();
    let [first, second] = [(1, "users"), (2, "items")].map(|(id, name)| batch(&meta, id, vec![create(name)]));
    meta.apply(register(1, 1, "n1:1")).expect("a new node");
    meta.apply(delete("unknown")).expect_err("there is no such group");
    meta.apply(first).expect("no definition has changed");
    meta.restart();
    assert_eq!(meta.apply_without_effect(second), Some(ErrorKind::Conflict));

    let third = batch(&meta, 3, vec![create("items")]);
    meta.apply(delete("users")).expect("nothing reads the group");
    assert_eq!(meta.apply_without_effect(third), Some(ErrorKind::Conflict));
}

#[test]
fn a_repeated_batch_succeeds_and_changes_nothing() {
    let mut meta = Meta::new();
    let repeated = batch(&meta, 1, vec![create("users")]);
    meta.apply(repeated.clone()).expect("a good batch");
    assert_eq!(meta.apply_without_effect(repeated.clone()), None);
    meta.apply(delete("users")).expect("nothing reads the group");
    meta.restart();
    assert_eq!(meta.apply_without_effect(repeated), None);
}
