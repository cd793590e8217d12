//! Plans of the rebalancer end, move few replicas, and leave the cluster balanced and spread over its zones.

use std::collections::BTreeSet;

use granary_placement::place_replicas;
use granary_placement::rebalancer::{Group, Health, Layout, Node, PlannedMove, Reason};
use granary_types::{NodeId, ShardId};
use proptest::prelude::*;

/// A cluster that was created on the first `seeds` of its nodes.
fn layout(seeds: u64, nodes: u64, shards: u32, replicas: usize) -> Layout {
    let (seeds, shards) = ((1..=seeds).map(NodeId).collect(), (1..=shards).map(ShardId).collect());
    let mut placed = place_replicas(&seeds, &shards, replicas).expect("enough nodes");
    placed.insert(ShardId::META, seeds.into_iter().collect());
    let group = |nodes: Vec<NodeId>| Group {
        replicas: nodes.into_iter().map(|node| (node, Health::Healthy)).collect(),
        is_moving: false,
    };
    Layout {
        nodes: (1..=nodes).map(|id| (NodeId(id), Node { is_up: true, ..Node::default() })).collect(),
        groups: placed.into_iter().map(|(shard, nodes)| (shard, group(nodes))).collect(),
        wanted_replicas: replicas,
    }
}

fn node(layout: &mut Layout, id: u64) -> &mut Node {
    layout.nodes.get_mut(&NodeId(id)).expect("exists")
}

fn set_health(layout: &mut Layout, shard: u32, node: u64, health: Health) {
    let replicas = &mut layout.groups.get_mut(&ShardId(shard)).expect("exists").replicas;
    replicas.iter_mut().find(|(id, _)| id.0 == node).expect("has a replica").1 = health;
}

/// How many shards have one of their `first` replicas on each node.
fn counts(layout: &Layout, first: usize) -> Vec<usize> {
    let replicas = || layout.groups.values().skip(1).flat_map(|group| group.replicas.iter().take(first));
    layout.nodes.keys().map(|node| replicas().filter(|(id, _)| id == node).count()).collect()
}

#[test]
fn new_nodes_get_their_part_of_replicas_and_leaders_with_the_fewest_moves() {
    let mut layout = layout(3, 6, 64, 3);
    assert_eq!(layout.plan().count(), 96);
    assert_eq!(counts(&layout, 3), [32; 6]);
    while let Some((shard, leader)) = layout.next_preferred_leader() {
        layout.groups.get_mut(&shard).expect("exists").replicas.sort_by_key(|(node, _)| *node != leader);
    }
    assert!(counts(&layout, 1).iter().all(|leaders| (10..=11).contains(leaders)), "{:?}", counts(&layout, 1));
}

#[test]
fn groups_grow_to_the_largest_odd_number_that_is_wanted_and_has_nodes() {
    for (seeds, nodes, wanted_replicas, expected) in
        [(1, 2, 3, 1), (1, 3, 3, 3), (2, 3, 3, 3), (1, 4, 5, 3), (1, 6, 5, 5)]
    {
        let mut layout = Layout { wanted_replicas, ..layout(seeds, nodes, 4, seeds as usize) };
        layout.plan().for_each(drop);
        assert!(layout.groups.values().all(|group| group.replicas.len() == expected), "{layout:?}");
    }
}

#[test]
fn the_group_with_the_fewest_healthy_replicas_is_repaired_first() {
    let mut layout = layout(5, 6, 3, 5);
    for (shard, node) in [(1, 1), (2, 1), (2, 2), (3, 1), (3, 2), (3, 3)] {
        set_health(&mut layout, shard, node, Health::Lost);
    }
    let repairs = layout.plan().filter(|planned| planned.reason == Reason::Repair);
    assert_eq!(repairs.map(|planned| planned.shard.0).collect::<Vec<_>>(), [2, 1, 2], "shard 3 has no majority");
}

#[test]
fn a_damaged_replica_stays_on_its_node_only_if_there_is_no_other() {
    for (nodes, to) in [(3, 2), (4, 4)] {
        let mut layout = layout(3, nodes, 1, 3);
        set_health(&mut layout, 1, 2, Health::Lost);
        let repair =
            PlannedMove { shard: ShardId(1), from: Some(NodeId(2)), to: Some(NodeId(to)), reason: Reason::Repair };
        assert_eq!(layout.plan().collect::<Vec<_>>(), [repair]);
    }
}

#[test]
fn a_group_with_an_unavailable_replica_keeps_its_healthy_ones() {
    let mut layout = layout(3, 4, 1, 3);
    node(&mut layout, 1).is_draining = true;
    set_health(&mut layout, 1, 2, Health::Unavailable);
    assert_eq!(layout.plan().map(|planned| planned.shard).collect::<Vec<_>>(), [ShardId::META]);
}

#[test]
fn the_meta_group_shrinks_only_if_too_few_nodes_stay() {
    for (nodes, left) in [(5, 4), (6, 5)] {
        let mut layout = layout(5, nodes, 3, 3);
        node(&mut layout, 1).is_draining = true;
        node(&mut layout, nodes).is_up = nodes == 5;
        layout.plan().for_each(drop);
        assert_eq!(layout.groups[&ShardId::META].replicas.len(), left);
    }
}

#[test]
fn the_meta_group_gives_up_a_lost_seed_but_keeps_three_replicas() {
    for (seeds, is_draining, left) in [(5, false, 4), (3, false, 3), (3, true, 3)] {
        let mut layout = layout(seeds, seeds, 1, 3);
        *node(&mut layout, seeds) = Node { is_lost: true, is_draining, ..Node::default() };
        set_health(&mut layout, 0, seeds, Health::Lost);
        layout.plan().for_each(drop);
        assert_eq!(layout.groups[&ShardId::META].replicas.len(), left);
    }
}

#[test]
fn a_sick_replica_can_be_drained_and_an_avoided_node_comes_last() {
    let mut layout = layout(3, 5, 1, 3);
    (node(&mut layout, 1).is_draining, node(&mut layout, 4).is_avoided) = (true, true);
    set_health(&mut layout, 1, 1, Health::Unavailable);
    assert_eq!(layout.plan().map(|planned| planned.to).collect::<Vec<_>>(), [Some(NodeId(5)); 2]);
}

proptest! {
    #[test]
    fn plans_empty_draining_nodes_use_all_zones_and_balance_each_zone(
        zones in prop::collection::vec(0..4_u8, 4..10),
        shards in 1..30_u32,
        draining in 1..=4_u64,
    ) {
        let mut layout = layout(3, zones.len() as u64, shards, 3);
        (1..).zip(&zones).for_each(|(id, zone)| node(&mut layout, id).zone = zone.to_string());
        node(&mut layout, draining).is_draining = true;
        prop_assert!(layout.plan().take(1_000).count() < 1_000);

        let staying: Vec<_> = layout.nodes.values().zip(counts(&layout, 3)).filter(|(it, _)| !it.is_draining).collect();
        let all_zones: BTreeSet<_> = staying.iter().map(|(node, _)| &node.zone).collect();
        for group in layout.groups.values() {
            let nodes: BTreeSet<_> = group.replicas.iter().map(|(node, _)| *node).collect();
            prop_assert!(nodes.len() == 3 && !nodes.contains(&NodeId(draining)));
            let used: BTreeSet<_> = nodes.iter().map(|node| &layout.nodes[node].zone).collect();
            prop_assert_eq!(used.len(), all_zones.len().min(3));
        }
        for (one, count) in &staying {
            prop_assert!(staying.iter().all(|(other, its)| other.zone != one.zone || its.abs_diff(*count) <= 1));
        }
    }
}
