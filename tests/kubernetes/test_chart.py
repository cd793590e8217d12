"""What the chart renders, above all for what the test cluster cannot run. Only the last test needs a cluster."""

import json
import subprocess

import pytest

from chart import CHART, HelmError, helm, render
from cluster import Cluster
from deployment import granary_binary

TOOLS = Cluster()
ROLE = {"eks.amazonaws.com/role-arn": "arn:aws:iam::000000000000:role/granary"}
PRODUCTION = {
    "objectStore.url": "s3://lake/granary", "auth.existingSecret": "keys", "tls.enabled": True,
    "auth.issuers.okta": {"issuer": "https://example.org", "audience": "granary"},
    "cluster.replicas": 5, "nodes.count": 6, "nodes.zones.enabled": True, "nodes.antiAffinity": "required",
    "nodes.storage": {"className": "fast", "size": "1Ti", "initialSize": "100Gi"},
    "nodes.tolerations": [{"key": "storage", "operator": "Exists"}],
    "routers.autoscaling.enabled": True, "query.autoscaling.enabled": True, "query.spill.className": "fast",
    "routers.ingress": {"httpHost": "http.example.org", "grpcHost": "grpc.example.org", "tlsSecret": "public"},
    "compactors.serviceAccount.annotations": ROLE, "query.serviceAccount.name": "analytics",
    "networkPolicy.enabled": True, "networkPolicy.clients": [], "monitoring.scrapeAnnotations": True,
    "config.node.snapshot_after_entries": 20_000_000, "config.router.hedge_reads": True,
    "routers.config.router.hedge_reads": False,
}


@pytest.fixture(scope="module")
def production():
    return render(TOOLS, PRODUCTION)


def config_of(workload):
    """The configuration that the binary reads from a pod's environment."""
    variables = workload["spec"]["template"]["spec"]["containers"][0]["env"]
    environment = {it["name"]: it.get("value", "").replace("$(POD_NAME)", "pod") for it in variables}
    return json.loads(subprocess.check_output([granary_binary(), "config", "--output=json"], env=environment))


def test_lint():
    helm(TOOLS, "lint", "--strict", CHART)


@pytest.mark.parametrize("values, message", [
    ({"nodes.cuont": 5}, "'count'"),
    ({"router.count": 5}, "'routers'"),
    ({"objectStore.bundled.storage.class": "fast"}, "'className'"),
    ({"config.log.fromat": "json"}, "'format'"),
    ({"nodes.count": 2}, "minimum"),
    ({"cluster.replicas": 5}, "at least cluster.replicas"),
])
def test_mistakes_are_refused_with_the_right_word(values, message):
    with pytest.raises(HelmError, match=message):
        render(TOOLS, values)


def test_helm_cannot_stop_nodes():
    three, five = (render(TOOLS, {"nodes.count": count})["StatefulSet/granary-node"]["spec"] for count in (3, 5))
    assert three == five and "replicas" not in three and three["updateStrategy"] == {"type": "OnDelete"}


def test_the_binary_reads_the_configuration(production):
    node = config_of(production["StatefulSet/granary-node"])
    assert len(node["cluster"]["seeds"]) == 5 and node["node"]["snapshot_after_entries"] == 20_000_000
    assert node["router"]["hedge_reads"]
    assert not config_of(production["Deployment/granary-router"])["router"]["hedge_reads"]
    assert config_of(production["Deployment/granary-query"])["object_store"]["url"] == "s3://lake/granary"


def test_with_references_nothing_is_generated(production):
    assert not [name for name in production if name.startswith("Secret/") or "object-store" in name]
    assert production == render(TOOLS, PRODUCTION)
    assert production["ServiceAccount/granary-compactor"]["metadata"]["annotations"] == ROLE
    assert production["Deployment/granary-query"]["spec"]["template"]["spec"]["serviceAccountName"] == "analytics"


def test_autoscalers_own_the_number_of_pods(production):
    for name in ["granary-router", "granary-query"]:
        assert production[f"HorizontalPodAutoscaler/{name}"]["spec"]["scaleTargetRef"]["name"] == name
        assert "replicas" not in production[f"Deployment/{name}"]["spec"]


def test_each_ingress_has_its_protocol(production):
    for name, protocol in [("http", "HTTPS"), ("grpc", "GRPCS")]:
        assert list(production[f"Ingress/granary-{name}"]["metadata"]["annotations"].values()) == [protocol]


def test_a_network_policy_without_clients_admits_only_granary(production):
    policy = production["NetworkPolicy/granary-network"]["spec"]
    assert policy["ingress"] == [{"from": [{"podSelector": policy["podSelector"]}]}]


def test_kubernetes_accepts_the_objects(production, cluster):
    items = [it for it in production.values() if not it["apiVersion"].startswith("cert-manager.io")]
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    cluster.kubectl("create", "--dry-run=server", "--validate=strict", "-f", "-", stdin=manifest)
