"""A cluster that grows, shrinks, and loses machines and volumes, under load."""

import time

from cluster import OUT_OF_SERVICE, wait_until
from deployment import NODES, SHARDS
from load_client import LONGEST_GAP_S

# With the meta group.
GROUPS = SHARDS + 1


def choose_victim(granary):
    """A node's pod and its machine. Not n1, over which this machine reaches services, nor that of the object store."""
    needed = {"n1", granary.pods("object-store")[0]["spec"]["nodeName"]}
    pods = [(pod["metadata"]["name"], pod["spec"]["nodeName"]) for pod in granary.pods("node")]
    assert len({machine for _, machine in pods}) == 3, "nodes share a machine"
    return next((pod, machine) for pod, machine in pods if machine not in needed)


def is_whole(granary):
    return [(node["state"], node["replicas"]) for node in granary.nodes()] == [("up", GROUPS)] * 3


def wait_for_termination(granary, pod):
    granary.kubectl("wait", f"pod/{pod}", "--for=jsonpath={.metadata.deletionTimestamp}", "--timeout=180s")


def test_from_three_nodes_to_five_and_back(granary):
    old = granary.pod_ids("node")
    with granary.load() as load:
        load.serve_more()
        print(f"five nodes after {granary.change({'nodes.count': 5}):.0f} s")
        assert [abs(node["replicas"] - GROUPS * 3 / 5) < 2 for node in granary.nodes()] == [True] * 5
        wait_until(lambda: all(node["leaders"] for node in granary.nodes()), 180, "all nodes lead shards")
        print(f"three nodes after {granary.change({'nodes.count': 3}):.0f} s")
        assert is_whole(granary)
        wait_until(lambda: granary.pod_ids("node") == old, 60, "the drained pods end, and no others")
        granary.wait_for_problems()
        # This pod finds the volume of a drained node.
        print(f"four nodes after {granary.change({'nodes.count': 4}):.0f} s")
        assert len(granary.nodes()) == 4
        granary.finish(load)
    assert not load.failures
    assert max(load.gaps).seconds < LONGEST_GAP_S


def test_loss_of_a_machine_with_its_disk(granary):
    pod, machine = choose_victim(granary)
    with granary.load() as load:
        load.serve_more()
        with granary.cluster.without(machine):
            wait_for_termination(granary, pod)
            # Kubernetes took the machine's pods out of the services 20 s ago.
            noticed = time.monotonic()
            granary.wait_for_annotation("status", f"pod {pod[-1]} is terminating", seconds=180)
            assert granary.kubectl("get", "pdb/granary-node", "-o", "jsonpath={.spec.maxUnavailable}") == "0"
            assert not any(map(granary.can_evict, {f"granary-node-{ordinal}" for ordinal in range(3)} - {pod}))
            began = time.monotonic()
            granary.kubectl("delete", f"pvc/data-{pod}", "--wait=false")
            granary.kubectl("taint", "node", machine, OUT_OF_SERVICE)
            granary.wait_until_ready()
            print(f"healed {time.monotonic() - began:.0f} s after the taint")
            assert is_whole(granary) and max(node["node"] for node in granary.nodes()) >= 100
            granary.finish(load)
    # Until Kubernetes notices, it sends connections to a router on that machine. Nothing else may fail.
    assert not [failure for failure in load.failures if failure.reason.startswith("status") or failure.began > noticed]


def test_spare_for_a_lost_machine(deploy):
    """Nobody helps. The routers are on another machine, so no request may fail."""
    granary = deploy({"config.cluster.node_lost_after": "30s", "routers.resources.requests.cpu": "250m",
                      "routers.nodeSelector": {"kubernetes.io/hostname": "n1"}})
    granary.create_group()
    pod, machine = choose_victim(granary)
    with granary.load() as load:
        load.serve_more()
        with granary.cluster.without(machine):
            began = time.monotonic()
            wait_for_termination(granary, pod)
            wait_until(lambda: is_whole(granary), 600, "a spare has the lost replicas")
            print(f"healed {time.monotonic() - began:.0f} s after the loss")
        granary.wait_until_ready()
        assert is_whole(granary) and not any("granary-node-3" in node["address"] for node in granary.nodes())
        granary.finish(load)
    assert not load.failures


def test_scaling_by_hand_is_taken_back(granary):
    with granary.load() as load:
        load.serve_more()
        old = granary.pod_ids("node")
        granary.kubectl("scale", NODES, "--replicas=1")
        wait_until(lambda: len(granary.pod_ids("node") - old) == 2, 120, "the pods come back")
        granary.kubectl("wait", NODES, "--for=jsonpath={.status.availableReplicas}=3", "--timeout=290s")
        # Helm has no conflict with kubectl.
        granary.change({})
        granary.finish(load)
