"""Pods that lack something: the object store, the other nodes, or space on their disk."""

from cluster import wait_until
from deployment import COMPONENT
from load_client import LONGEST_GAP_S

# Kubernetes restarts a container after six failures of its liveness probe, 10 s apart.
FAILING_LIVENESS_S = 60
# Mounts the volume of node 2 beside it.
NEIGHBOUR = """
apiVersion: v1
kind: Pod
metadata: {name: neighbour}
spec:
  nodeName: $machine
  terminationGracePeriodSeconds: 0
  securityContext: {fsGroup: 10001, runAsUser: 10001, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
  containers:
  - name: sleep
    image: localhost/busybox:1
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data-granary-node-2}}]
"""


def check_that_pods_wait(granary, role):
    """Pods that lack something for longer than a failing liveness probe allows are alive, but not ready."""
    wait_until(lambda: granary.running_seconds(role) > FAILING_LIVENESS_S, 180, f"the {role} pods wait")
    assert set(granary.probe(role, "livez")) == {200}
    assert set(granary.probe(role, "readyz")) == {503}
    assert not granary.restarts(), "Kubernetes restarted containers that wait"


def test_start_without_object_store(granary):
    roles = ["compactor", "query"]
    with granary.load() as load:
        load.serve_more()
        granary.stop_object_store()
        granary.kubectl("delete", "pods", "-l", f"{COMPONENT} in ({', '.join(roles)})")
        for role in roles:
            check_that_pods_wait(granary, role)
        granary.wait_for_problems("object store")
        granary.start_object_store()
        granary.wait_until_ready()
        granary.wait_for_problems()
        granary.finish(load)
    assert not load.failures


def test_start_without_other_nodes(release):
    """Only one pod finds a machine, until the values are corrected."""
    granary = release
    granary.upgrade({"nodes.antiAffinity": "required", "nodes.nodeSelector": {"kubernetes.io/hostname": "n1"}})
    check_that_pods_wait(granary, "node")
    granary.change({"nodes.nodeSelector": {}})
    granary.create_group()
    with granary.load() as load:
        granary.finish(load)
    assert not load.failures


def test_full_disk(deploy):
    granary = deploy({"nodes.storage.className": "sized", "nodes.storage.size": "512Mi"})
    granary.create_group()
    granary.apply(NEIGHBOUR, machine=granary.machine_of("granary-node-2"))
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
