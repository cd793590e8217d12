"""A cluster that grows, loses a volume and shrinks, under load."""

import json

from cluster import wait_until
from load_client import LONGEST_GAP_S

# The default of 64 shards, and the meta group.
GROUPS = 65


def admin(granary, *command):
    """Runs `granary cluster` inside the Kubernetes cluster, where the names of the nodes resolve."""
    return json.loads(granary.kubectl("exec", "granary-node-0", "--", "granary", "cluster", *command, "--output=json",
                                      "--seeds=127.0.0.1:7461"))


def settled_nodes(granary, count):
    def is_settled():
        cluster = admin(granary, "nodes")
        return not cluster["moves"] and [node["state"] for node in cluster["nodes"]] == ["up"] * count

    wait_until(is_settled, 600, f"{count} nodes have their replicas")
    return admin(granary, "nodes")["nodes"]


def test_from_three_nodes_to_five_and_back(granary):
    with granary.load(pause=0.5) as load:
        load.serve_more()
        granary.kubectl("scale", "statefulset/granary-node", "--replicas=5")
        assert all(38 <= node["replicas"] <= 40 for node in settled_nodes(granary, 5))

        granary.kubectl("delete", "pvc/data-granary-node-1", "pod/granary-node-1")
        wait_until(lambda: all(node["node"] != 2 for node in admin(granary, "nodes")["nodes"]), 600, "node 2 is replaced")

        for node in settled_nodes(granary, 5):
            # Nodes that are no seeds advertise their IP addresses.
            if not node["address"].startswith("granary-node-"):
                admin(granary, "drain", str(node["node"]), "--no-wait")
        assert sorted(node["replicas"] for node in settled_nodes(granary, 5)) == [0, 0, GROUPS, GROUPS, GROUPS]
        granary.kubectl("scale", "statefulset/granary-node", "--replicas=3")
        granary.kubectl("wait", "--for=delete", "pod/granary-node-3", "pod/granary-node-4", "--timeout=120s")
        granary.finish(load)
    assert not load.failures
    assert max(load.gaps).seconds < LONGEST_GAP_S
