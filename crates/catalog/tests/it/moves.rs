//! Moves of replicas, drains, and the cluster version.

use std::collections::BTreeSet;

use granary_catalog::{CLUSTER_VERSION, CatalogState, Error};
use granary_proto::internal::membership_command::Change;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::meta_reply::Result as Outcome;
use granary_proto::internal::{
    MembershipCommand, MetaCommand, RaiseClusterVersion, ReplicaInfo, SetDraining, StartMove,
};
use granary_types::{ErrorKind, NodeId, ReplicaId, ShardId};
use proptest::prelude::*;
use prost::Message;

use crate::commands::{Meta, register, shards};

const SHARD: ShardId = ShardId(1);
const DONE: Result<Outcome, String> = Ok(Outcome::Done(true));

fn command(change: Change) -> Command {
    Command::Membership(MembershipCommand { change: Some(change) })
}

fn raise(version: u32) -> Command {
    let meta_replicas = (1..=3).map(|node| ReplicaInfo { replica: node, node }).collect();
    command(Change::RaiseClusterVersion(RaiseClusterVersion { version, meta_replicas }))
}

fn start(from_replica: u64, to_node: u64) -> Command {
    command(Change::StartMove(StartMove { shard: SHARD.0, from_replica, to_node, reason: 0 }))
}

fn drain(node: u64) -> Command {
    command(Change::SetDraining(SetDraining { node, draining: true }))
}

/// One shard with the replicas 1 to 3 on the nodes 1 to 3, and the empty node 100.
fn cluster(version: u32) -> Meta {
    let mut meta = Meta::of_three_nodes();
    for command in [shards(1, 3), register(0, 100, "n4:4"), raise(version)] {
        meta.apply(command).expect("is accepted");
    }
    meta
}

fn nodes(meta: &Meta) -> Vec<u64> {
    meta.state.view().shards()[0].replicas.iter().map(|entry| entry.node.0).collect()
}

#[test]
fn a_move_can_be_cancelled_only_before_its_promotion() {
    let mut meta = cluster(CLUSTER_VERSION);
    assert_eq!([meta.kind(start(1, 100)), meta.kind(start(1, 100))], [DONE; 2]);
    assert_eq!(meta.kind(start(2, 100)), Err("in_use".to_owned()));
    assert_eq!(meta.kind(command(Change::CancelMove(100))), DONE);
    assert!(meta.state.view().is_retired(SHARD, ReplicaId(100)));

    assert_eq!(meta.kind(start(1, 100)), DONE);
    assert_eq!((meta.kind(command(Change::PromoteMove(100))), nodes(&meta)), (DONE, vec![1, 2, 3]), "a late command");
    assert_eq!((meta.kind(command(Change::PromoteMove(101))), nodes(&meta)), (DONE, vec![100, 2, 3, 1]));
    assert_eq!(meta.kind(command(Change::CancelMove(101))), Err("in_use".to_owned()));
    assert_eq!((meta.kind(command(Change::FinishMove(101))), nodes(&meta)), (DONE, vec![100, 2, 3]));
}

#[test]
fn enough_nodes_stay_and_a_forgotten_one_can_come_back() {
    let mut meta = cluster(CLUSTER_VERSION);
    assert_eq!(meta.kind(drain(100)), DONE);
    assert_eq!(meta.kind(drain(1)), Err("invalid".to_owned()));
    assert_eq!(meta.kind(command(Change::ForgetNode(1))), Err("in_use".to_owned()));
    assert_eq!(meta.kind(command(Change::ForgetNode(100))), DONE);
    assert!(meta.state.view().node(NodeId(100)).is_none());
    assert_eq!(meta.kind(register(100, 100, "n4:5")), Ok(Outcome::Node(100)));
    assert_eq!(meta.kind(drain(1)), DONE);
    assert_eq!(meta.kind(register(0, 7, "n1:1")), Ok(Outcome::Node(101)));
    assert!(meta.state.view().membership().draining.contains(&NodeId(101)), "the same machine with an empty disk");
}

#[test]
fn the_cluster_version_gates_commands_and_snapshots() {
    let mut meta = cluster(0);
    assert_eq!(meta.kind(start(1, 100)), Err("unavailable".to_owned()));
    assert_eq!(meta.state.to_wire().membership, None);

    let mut state = cluster(CLUSTER_VERSION).state;
    for unknown in [raise(CLUSTER_VERSION + 1), Command::Membership(MembershipCommand::default())] {
        state.apply(1_000, &MetaCommand { command: Some(unknown) }).expect_err("the replica must stop");
    }
    let mut snapshot = state.to_wire();
    snapshot.membership.as_mut().expect("has a version").cluster_version += 1;
    assert_eq!(CatalogState::from_wire(&snapshot), Err(Error::NewerVersion(CLUSTER_VERSION + 1)));
}

#[test]
fn a_format_is_refused_until_the_cluster_has_its_version() {
    let refusal = |version, needed| {
        let error = cluster(version).state.view().membership().check_version(needed, "things").err()?;
        assert_eq!(error.kind, ErrorKind::Unavailable);
        Some(error.message)
    };
    assert!(refusal(0, CLUSTER_VERSION).is_some_and(|message| message.contains("still being created")));
    assert!(refusal(CLUSTER_VERSION, CLUSTER_VERSION + 1).is_some_and(|message| message.contains("upgrade all nodes")));
    assert_eq!(refusal(CLUSTER_VERSION, CLUSTER_VERSION), None);
}

#[test]
fn the_cluster_version_never_goes_back() {
    let mut meta = cluster(CLUSTER_VERSION);
    assert_eq!(meta.kind(raise(CLUSTER_VERSION - 1)), DONE);
    assert_eq!(meta.state.view().membership().cluster_version, CLUSTER_VERSION);
}

/// Every later build must apply these entries as this build does. Never change the bytes.
#[test]
fn entries_of_moves_keep_their_meaning() {
    let entries: [&[u8]; 9] = [
        b"\x62\x0a\x0a\x08\x08\x04\x12\x04\x08\x02\x10\x02",
        b"\x62\x08\x2a\x06\x08\x01\x10\x02\x18\x64",
        b"\x62\x02\x40\x64",
        b"\x62\x08\x2a\x06\x08\x01\x10\x01\x18\x64",
        b"\x62\x02\x30\x65",
        b"\x62\x02\x38\x65",
        b"\x62\x06\x4a\x04\x08\x01\x10\x03",
        b"\x62\x06\x1a\x04\x08\x01\x10\x01",
        b"\x62\x02\x10\x01",
    ];
    let mut meta = cluster(0);
    for entry in entries {
        assert_eq!(meta.kind(MetaCommand::decode(entry).expect("decodes").command.expect("is known")), DONE);
    }
    assert_eq!(nodes(&meta), [3, 100, 2]);
    let membership = meta.state.to_wire().membership.expect("has a version").encode_to_vec();
    assert_eq!(membership, b"\x08\x04\x10\x01\x1a\x01\x01\x22\x04\x08\x02\x10\x02\x32\x01\x01");
}

/// As above, for policies. Never change the bytes.
#[test]
fn entries_of_policies_keep_their_meaning() {
    let mut meta = cluster(CLUSTER_VERSION);
    for (entry, text) in [(&b"\x6a\x06\x0a\x01p\x12\x01t"[..], Some("t")), (b"\x72\x01p", None)] {
        assert_eq!(meta.kind(MetaCommand::decode(entry).expect("decodes").command.expect("is known")), DONE);
        let view = CatalogState::from_wire(&meta.state.to_wire()).expect("a snapshot").view();
        assert_eq!(view.policies().get("p").ok().map(|policy| policy.text.as_str()), text);
        assert!(!view.awaits_inherited_policies());
    }
}

#[test]
fn only_a_cluster_of_the_first_release_inherits_policies_and_only_once() {
    let policies = vec![granary_proto::v1::Policy { name: "p".into(), ..Default::default() }];
    let inherit =
        || Command::InheritPolicies(granary_proto::internal::InheritedPolicies { policies: policies.clone() });
    for (first_version, inherited) in [(12, 1), (CLUSTER_VERSION, 0)] {
        let mut meta = cluster(first_version);
        assert_eq!(meta.kind(raise(CLUSTER_VERSION)), DONE);
        assert_eq!(meta.state.view().awaits_inherited_policies(), inherited == 1);
        assert_eq!(meta.kind(inherit()), DONE);
        assert_eq!(meta.state.view().policies().by_name.len(), inherited);
        assert_eq!(meta.kind(Command::DeletePolicy("p".into())).is_ok(), inherited > 0);
        assert_eq!(meta.kind(inherit()), DONE);
        assert!(meta.state.view().policies().by_name.is_empty() && !meta.state.view().awaits_inherited_policies());
    }
}

fn any_command() -> impl Strategy<Value = Command> {
    let (id, node) = (100..106_u64, || prop::sample::select(vec![0, 1, 2, 3, 100]));
    let step =
        prop::sample::select(vec![Change::PromoteMove as fn(u64) -> Change, Change::FinishMove, Change::CancelMove]);
    prop_oneof![
        3 => (prop_oneof![1..=3_u64, id.clone()], node()).prop_map(|(from, to)| start(from, to)),
        12 => (step, id).prop_map(|(step, id)| command(step(id))),
        1 => node().prop_map(drain),
    ]
}

proptest! {
    /// As if any number of orchestrators acted on stale catalogs.
    #[test]
    fn commands_in_any_order_keep_three_voters_and_never_revive_a_replica(commands in prop::collection::vec(any_command(), 0..100)) {
        let (mut meta, mut retired) = (cluster(CLUSTER_VERSION), BTreeSet::new());
        for command in commands {
            drop(meta.apply(command));
            let view = meta.state.view();
            let group = view.raft_group(SHARD).expect("exists");
            for voters in [group.old_voters().collect::<Vec<_>>(), group.new_voters().collect()] {
                prop_assert_eq!((voters.len(), voters.iter().map(|it| it.node).collect::<BTreeSet<_>>().len()), (3, 3));
            }
            let now: BTreeSet<_> = (1..110).filter(|id| view.is_retired(SHARD, ReplicaId(*id))).collect();
            prop_assert!(now.is_superset(&retired));
            retired = now;
        }
        prop_assert_eq!(CatalogState::from_wire(&meta.state.to_wire()), Ok(meta.state));
    }
}
