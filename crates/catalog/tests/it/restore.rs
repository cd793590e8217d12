//! The attempts of a restore.

use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{AdvanceRestore, BeginRestore, Catalog, Recovery, RestorePhase};
use granary_types::{ErrorKind, NodeId, ShardId};

use crate::commands::{Meta, NOW_MS, create_at, online, register, shards};

fn cluster() -> Meta {
    let mut meta = Meta::of_three_nodes();
    meta.apply(shards(3, 3)).expect("created");
    meta
}

fn advance(attempt: u64, phase: RestorePhase) -> Command {
    Command::AdvanceRestore(AdvanceRestore { attempt, phase: phase.into(), proof: String::new() })
}

fn streams(meta: &Meta) -> Vec<(u32, u32)> {
    meta.state.view().shards().iter().map(|shard| (shard.id.0, shard.stream.incarnation)).collect()
}

#[test]
fn the_later_attempt_wins_until_one_is_proven() {
    let (mut old, mut new) = (cluster(), cluster());
    old.create(create_at(online("users"), NOW_MS)).expect("created");
    let recovery = Some(Recovery { ancestors: vec![old.state.to_wire().cluster], ..Recovery::default() });
    let source = Some(Catalog { recovery, ..old.state.to_wire() });
    let begin = |attempt| {
        Command::BeginRestore(Box::new(BeginRestore {
            attempt,
            source: source.clone(),
            shards: 2,
            ..BeginRestore::default()
        }))
    };
    assert_eq!(old.apply_without_effect(begin(1)), Some(ErrorKind::InUse), "it has a group");
    for attempt in [1, 2, 2] {
        new.apply(begin(attempt)).expect("begun");
    }
    new.restart();
    assert_eq!(streams(&new), [(1, 3), (2, 3)]);
    assert!(new.state.view().group("users").is_some() && new.state.view().check_restored().is_err());
    assert_eq!(new.apply_without_effect(advance(1, RestorePhase::Proven)), Some(ErrorKind::InUse));
    new.apply(advance(2, RestorePhase::Proven)).expect("proven");
    assert_eq!(
        (new.state.view().check_restored(), new.apply_without_effect(begin(3))),
        (Ok(()), Some(ErrorKind::InUse))
    );
}

#[test]
fn a_shard_that_has_served_is_replaced_under_a_new_id_without_its_lost_node() {
    let mut meta = cluster();
    let lost = meta.state.view().shards()[1].replicas[0].replica;
    let begin = |attempt, shard, phase: RestorePhase| {
        let (lost_shards, lost_nodes) = (vec![shard], vec![1]);
        Command::BeginRestore(Box::new(BeginRestore {
            attempt,
            lost_shards,
            lost_nodes,
            phase: phase.into(),
            ..BeginRestore::default()
        }))
    };
    assert_eq!(
        meta.apply_without_effect(begin(1, 2, RestorePhase::Done)),
        Some(ErrorKind::Invalid),
        "two nodes are too few"
    );
    for command in [
        register(0, 100, "n4:4"),
        begin(1, 2, RestorePhase::Done),
        begin(2, 4, RestorePhase::Filling),
        advance(2, RestorePhase::Proven),
    ] {
        meta.apply(command).expect("accepted");
    }
    assert_eq!(streams(&meta), [(1, 1), (3, 1), (4, 2)]);
    assert_eq!(meta.apply_without_effect(begin(3, 4, RestorePhase::Filling)), Some(ErrorKind::InUse), "a late attempt");
    assert!(!meta.state.view().is_retired(ShardId(2), lost));
    for command in [begin(3, 4, RestorePhase::Proven), advance(3, RestorePhase::Proven), advance(3, RestorePhase::Done)]
    {
        meta.apply(command).expect("accepted");
    }
    meta.restart();
    let view = meta.state.view();
    assert_eq!(streams(&meta), [(1, 1), (3, 1), (5, 1)]);
    assert!(view.is_retired(ShardId(2), lost) && view.shards()[2].replicas.iter().all(|it| it.node != NodeId(1)));
}
