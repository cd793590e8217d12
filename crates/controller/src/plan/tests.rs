use super::*;

/// As many nodes as requested. The node in pod `n` has the id `n + 100`.
fn healthy(count: u32) -> State {
    let pod = |ordinal: u32| {
        (
            ordinal,
            Pod { name: ordinal.to_string(), version: String::new(), phase: Phase::Available, is_outdated: false },
        )
    };
    let node = |ordinal: u32| Node {
        id: u64::from(ordinal) + 100,
        ordinal,
        responds: true,
        has_replicas: true,
        ..Node::default()
    };
    let nodes = (0..count).map(node).collect();
    State {
        requested_count: count,
        requested_volume_bytes: 10,
        pod_count: count,
        is_revision_known: true,
        drained_nodes: BTreeSet::new(),
        pods: (0..count).map(pod).collect(),
        claims: Vec::new(),
        cluster: Ok(Cluster {
            nodes,
            replicas_per_shard: 3,
            is_paused: false,
            has_moves: Some(false),
            admin_address: String::new(),
        }),
    }
}

fn outdated() -> State {
    let mut state = healthy(3);
    state.pods.values_mut().for_each(|pod| pod.is_outdated = true);
    state
}

impl State {
    fn node(&mut self, ordinal: usize) -> &mut Node {
        &mut self.cluster.as_mut().expect("it responds").nodes[ordinal]
    }

    fn pod(&mut self, ordinal: u32) -> &mut Pod {
        self.pods.get_mut(&ordinal).expect("it exists")
    }

    /// Applies the scaling of one plan, and returns it.
    fn step(&mut self) -> (u32, Option<(u64, bool)>) {
        let plan = Plan::new(self);
        (self.pod_count, self.drained_nodes) = (plan.pod_count, plan.drained_nodes);
        if let Some((id, is_draining)) = plan.set_draining {
            self.node(usize::try_from(id - 100).expect("it is small")).is_draining = is_draining;
        }
        (plan.pod_count, plan.set_draining)
    }
}

#[test]
fn a_healthy_cluster_is_left_alone() {
    let plan = Plan::new(&healthy(3));
    assert_eq!((plan.pod_count, plan.set_draining, plan.restart), (3, None, None));
    assert!(plan.is_budget_open && plan.pending.is_empty());
}

#[test]
fn without_the_meta_leader_pods_are_added_but_not_removed() {
    assert_eq!(State { requested_count: 3, cluster: Err(String::new()), ..healthy(1) }.step(), (3, None));
    assert_eq!(State { requested_count: 3, cluster: Err(String::new()), ..healthy(5) }.step(), (5, None));
    let mut state = State { requested_count: 3, ..healthy(4) };
    state.cluster.as_mut().expect("it responds").has_moves = None;
    assert_eq!(state.step(), (4, None));
}

#[test]
fn the_highest_pod_is_removed_only_when_its_node_is_drained() {
    let mut state = State { requested_count: 3, ..healthy(5) };
    assert_eq!([state.step(), state.step()], [(5, Some((104, true))), (5, Some((103, true)))]);
    state.node(3).has_replicas = false;
    assert_eq!(state.step(), (5, None));
    state.node(4).has_replicas = false;
    state.node(4).is_cleaning_disk = true;
    assert_eq!(state.step(), (5, None));
    state.node(4).is_cleaning_disk = false;
    assert_eq!([state.step(), state.step(), state.step()], [(4, None), (3, None), (3, None)]);
}

#[test]
fn only_the_controllers_own_drains_are_taken_back() {
    let mut state = State { requested_count: 4, ..healthy(5) };
    state.node(1).is_draining = true;
    assert_eq!(state.step(), (5, Some((104, true))));
    state.requested_count = 5;
    assert_eq!([state.step(), state.step()], [(5, Some((104, false))), (5, None)]);
    assert!(state.drained_nodes.is_empty());
}

#[test]
fn pods_with_replicas_come_back_after_scaling_by_hand() {
    for has_moves in [Some(false), None] {
        let mut state = State { requested_count: 3, pod_count: 3, ..healthy(5) };
        state.cluster.as_mut().expect("it responds").has_moves = has_moves;
        assert_eq!(state.step().0, 5, "{has_moves:?}");
    }
}

#[test]
fn a_spare_stands_in_for_a_lost_node_until_its_pod_is_back() {
    for (count, with_spares) in [(3, 4), (5, 5)] {
        let mut state = healthy(count);
        state.node(1).responds = false;
        assert_eq!(state.step(), (count, None));
        state.node(1).is_lost = true;
        assert_eq!([state.step(), state.step()], [(with_spares, None); 2]);
    }
    let mut state = State { requested_count: 3, ..healthy(4) };
    state.node(1).responds = false;
    assert_eq!(state.step(), (4, None));
    state.node(1).responds = true;
    assert_eq!(state.step(), (4, Some((103, true))));
}

#[test]
fn a_rolling_change_waits_for_each_new_pod() {
    let mut state = outdated();
    assert_eq!(Plan::new(&state).restart, Some(Restart::Evict(state.pods[&2].clone())));
    state.pod(2).is_outdated = false;
    for phase in [Phase::Terminating, Phase::NotRunning, Phase::NotReady, Phase::Ready] {
        state.pod(2).phase = phase;
        assert_eq!(Plan::new(&state).restart, None, "{phase:?}");
    }
    state.pod(2).phase = Phase::Available;
    assert_eq!(Plan::new(&state).restart, Some(Restart::Evict(state.pods[&1].clone())));
    assert_eq!(Plan::new(&State { is_revision_known: false, ..state }).restart, None);
}

#[test]
fn nothing_is_stopped_unless_can_stop_agrees() {
    let mut refused = outdated();
    refused.node(0).reason_not_to_stop = Some("a replica is behind".to_owned());
    let mut unready = outdated();
    unready.node(0).reason_not_to_stop = Some("a replica is behind".to_owned());
    unready.pod(0).phase = Phase::NotReady;
    let mut cut_off = State { cluster: Err(String::new()), ..outdated() };
    cut_off.pod(0).phase = Phase::NotReady;
    for state in [refused, unready, cut_off] {
        let plan = Plan::new(&state);
        assert!(plan.restart.is_none() && !plan.is_budget_open, "{state:?}");
    }
}

#[test]
fn pods_that_are_down_get_a_change_first() {
    let mut state = outdated();
    state.pod(1).phase = Phase::NotRunning;
    state.node(1).responds = false;
    let plan = Plan::new(&state);
    assert_eq!(plan.restart, Some(Restart::Delete(state.pods[&1].clone())));
    assert!(plan.is_budget_open, "its machine can be drained");
    state.cluster = Err(String::new());
    state.pods.values_mut().for_each(|pod| pod.phase = Phase::NotReady);
    assert_eq!(Plan::new(&state).restart, Some(Restart::Delete(state.pods[&2].clone())));
}

#[test]
fn volumes_only_grow() {
    let claims = [9_u64, 10, 11].map(|bytes| (bytes.to_string(), bytes)).to_vec();
    assert_eq!(Plan::new(&State { claims, ..healthy(3) }).claims_to_grow, ["9"]);
}
