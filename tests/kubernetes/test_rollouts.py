"""Installing the chart, and replacing its pods under load."""

import subprocess
import time

import pytest

from chart import HelmError
from cluster import wait_until
from load_client import LONGEST_GAP_S


def test_installation_and_rolling_change(granary):
    """The change to the default, TLS, replaces all of Granary's pods. Clients without TLS go on."""
    granary.helm("test", "granary")
    assert not granary.restarts(), "Kubernetes restarted containers while they waited for each other"
    old = granary.pod_ids("node") | granary.pod_ids("router")
    with granary.load() as load:
        load.serve_more()
        del granary.values["tls.enabled"]
        print(f"changed in {granary.change({}):.0f} s")
        granary.finish(load)
    assert not old & (granary.pod_ids("node") | granary.pod_ids("router"))
    assert not load.failures
    assert max(load.gaps).seconds < LONGEST_GAP_S
    granary.trust_the_charts_root()
    assert all(granary.metrics(pod) for role in ("node", "router") for pod in granary.pods(role))


def test_bad_changes_stop_at_one_node(granary):
    """First an image that does not exist, then a configuration that nodes refuse, and then a new image."""
    image = f"{granary.values['image.repository']}:{granary.values['image.tag']}"
    subprocess.run(["podman", "tag", image, f"{image}-next"], check=True)
    granary.cluster.script("load", f"{image}-next")
    old = granary.pod_ids("node")
    with granary.load() as load:
        granary.upgrade({"nodes.imageTag": "missing"})
        granary.wait_for_annotation("status", "pod 2 is not running; outdated pods: 2")
        granary.upgrade({"nodes.imageTag": "", "nodes.config.cluster.max_moves": 0})
        wait_until(lambda: granary.restarts().get("granary-node-2", 0) > 2, 180, "the node ends again and again")
        assert len(old & granary.pod_ids("node")) == 2
        assert granary.can_evict("granary-node-2") and not granary.can_evict("granary-node-1")
        granary.helm("rollback", "granary", "1")
        granary.wait_until_ready()
        assert len(old & granary.pod_ids("node")) == 2
        seconds = granary.change({"nodes.config.cluster.max_moves": 4, "image.tag": f"{image.split(':')[1]}-next"})
        print(f"new image in {seconds:.0f} s")
        granary.finish(load)
    assert {pod["spec"]["containers"][0]["image"] for pod in granary.pods("node")} == {f"{image}-next"}
    assert not load.failures


def test_drain_of_a_machine_during_a_rolling_change(granary):
    machine = granary.machine_of("granary-node-0")
    with granary.load() as load:
        load.serve_more()
        began = time.monotonic()
        granary.upgrade({"nodes.config.log.format": "json"})
        try:
            granary.kubectl("drain", machine, "--delete-emptydir-data", "--timeout=290s")
            granary.wait_until_ready()
        finally:
            granary.kubectl("uncordon", machine)
        print(f"drained and changed in {time.monotonic() - began:.0f} s")
        granary.finish(load)
    assert not load.failures
    assert max(load.gaps).seconds < LONGEST_GAP_S


def test_volumes_grow_and_outlive_the_release(granary):
    with granary.load() as load:
        old = granary.pod_ids("node")
        granary.change({"nodes.storage.size": "30Gi"})
        load.serve_more()
    claims = granary.get("pvc", *(f"data-granary-node-{ordinal}" for ordinal in range(3)))
    assert {claim["spec"]["resources"]["requests"]["storage"] for claim in claims} == {"30Gi"}
    assert granary.pod_ids("node") == old
    with pytest.raises(HelmError, match="must stay as they were installed"):
        granary.upgrade({"cluster.shards": 100})
    granary.helm("uninstall", "granary", "--wait", "--cascade=foreground")
    granary.change({})
    granary.check_offline(load)
    assert granary.authorization("admin") == load.connect().authorization
