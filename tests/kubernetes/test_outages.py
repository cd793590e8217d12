"""Pods that lack something: the object store, the other nodes, or space on their disk."""

from cluster import wait_until
from load_client import LONGEST_GAP_S

# Kubernetes restarts a container after three failures of its liveness probe, 10 s apart.
FAILING_LIVENESS_S = 30
# Mounts the volume of node 2 beside it.
NEIGHBOUR = """
apiVersion: v1
kind: Pod
metadata: {name: neighbour}
spec:
  nodeName: $machine
  terminationGracePeriodSeconds: 0
  securityContext: {fsGroup: 10001}
  containers:
  - {name: sleep, image: "$image", command: [sleep, "2147483647"], volumeMounts: [{name: data, mountPath: /data}]}
  volumes: [{name: data, persistentVolumeClaim: {claimName: data-granary-node-2}}]
"""


def check_that_pods_wait(granary, role):
    """Pods that lack something for longer than a failing liveness probe allows are alive, but not ready."""
    wait_until(lambda: granary.unready_seconds(role) > FAILING_LIVENESS_S, 180, f"the {role} pods wait")
    assert set(granary.probe(role, "livez")) == {200}
    assert set(granary.probe(role, "readyz")) == {503}
    assert not granary.restarts(), "Kubernetes restarted containers that wait"


def test_start_without_object_store(granary):
    roles = ["compactor", "query"]
    with granary.load() as load:
        load.serve_more()
        granary.stop_object_store()
        granary.kubectl("delete", "pods", "-l", f"role in ({', '.join(roles)})")
        for role in roles:
            check_that_pods_wait(granary, role)
        granary.start_object_store()
        granary.wait_until_ready()
        granary.finish(load)
    assert not load.failures


def test_start_without_other_nodes(deploy):
    granary = deploy(ready=False, nodes=1)
    check_that_pods_wait(granary, "node")
    granary.kubectl("scale", "statefulset/granary-node", "--replicas=3")
    granary.wait_until_ready()
    granary.create_group()
    with granary.load() as load:
        granary.finish(load)
    assert not load.failures


def test_full_disk(deploy):
    granary = deploy(disk="sized", disk_size="512Mi")
    granary.create_group()
    machine = granary.kubectl("get", "pod", "granary-node-2", "-o", "jsonpath={.spec.nodeName}")
    granary.apply(NEIGHBOUR, machine=machine, image=granary.parameters["image"])
    granary.kubectl("wait", "--for=condition=Ready", "pod/neighbour", "--timeout=60s")
    with granary.load() as load:
        load.serve_more()
        granary.kubectl("exec", "neighbour", "--", "sh", "-c", "cat /dev/zero >/data/ballast; test -s /data/ballast")
        wait_until(lambda: granary.restarts().get("granary-node-2"), 300, "the node ends because its disk is full")
        granary.kubectl("exec", "neighbour", "--", "rm", "/data/ballast")
        load.serve_more()
        # Kubernetes waits longer and longer before it starts such a container again.
        granary.kubectl("wait", "--for=condition=Ready", "pod/granary-node-2", "--timeout=300s", timeout=330)
        granary.finish(load, ended=["granary-node-2"])
    log = granary.logs.of("granary-node-2")
    assert "the raft log failed" in log and "No space left" in log
    assert max(load.gaps).seconds < LONGEST_GAP_S
