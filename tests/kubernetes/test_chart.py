"""What the chart renders, above all for what the test cluster cannot run. Only the last test needs a cluster."""

import json
import re
import shutil
import subprocess
import tomllib

import pytest
import yaml

from chart import CERT_MANAGER, CHART, HelmError, helm, render
from cluster import Cluster
from deployment import granary_binary

TOOLS = Cluster()
ROLE = {"eks.amazonaws.com/role-arn": "arn:aws:iam::000000000000:role/granary"}
CONNECTION = {
    "brokers": ["kafka-0:9093", "kafka-1:9093"], "tls": True, "ca_file": "/etc/granary/kafka-secrets/kafka.ca/ca.crt",
    "sasl_mechanism": "PLAIN", "username": "granary", "password": "file:/etc/granary/kafka-secrets/kafka-user/password",
    "librdkafka": {"session.timeout.ms": "20000"},
}
KAFKA = {"kafka.connections.prod": CONNECTION, "kafka.existingSecrets": ["kafka.ca", "kafka-user"]}
PRODUCTION = {
    **KAFKA,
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
    "backup.retention": "30d", "backup.kmsKeyId": "alias/backup", "backup.temp.className": "fast",
}
RESTORE = {"restore.name": "r1", "restore.confirm": 1}
SALVAGE = {**RESTORE, "restore.salvageClaims": ["data-granary-node-0"]}
CLONE = {**RESTORE, "objectStore.url": "s3://lake/staging", "restore.clone.source": "s3://lake/granary"}
STORE = "--object-store=$(GRANARY__OBJECT_STORE__URL)"


@pytest.fixture(scope="module")
def production():
    return render(TOOLS, PRODUCTION, apis=CERT_MANAGER)


@pytest.fixture(scope="module")
def restoring():
    return render(TOOLS, {**PRODUCTION, **SALVAGE}, apis=CERT_MANAGER)


@pytest.fixture
def upgrade(tmp_path):
    """Renders revision 2 with a copy of the chart whose `lookup` finds the given objects."""
    chart = shutil.copytree(CHART, tmp_path / "chart")
    lookup = r'lookup "\S+" "(\w+)" \$?\.Release\.Namespace (\((?:[^()]|\([^()]*\))*\)|[$.\w]+)'
    for file in (chart / "templates").iterdir():
        text = re.sub(lookup, r'dig (print "\1/" \2) dict ($.Files.Get "installed" | fromJson)', file.read_text())
        file.write_text(re.sub(r"\$?\.Release\.Revision", "2", text))

    def over(installed, values):
        (chart / "installed").write_text(json.dumps(installed))
        return render(TOOLS, values, chart=chart)

    return over


def pod_of(workload):
    return workload["spec"]["template"]["spec"]


def jobs_of(objects):
    return {name: pod_of(it)["containers"][0]["args"] for name, it in objects.items() if it["kind"] == "Job"}


def config_of(workload):
    """The configuration that the binary reads from a pod's environment."""
    variables = workload["spec"]["template"]["spec"]["containers"][0]["env"]
    environment = {it["name"]: it.get("value", "").replace("$(POD_NAME)", "pod") for it in variables}
    return json.loads(subprocess.check_output([granary_binary(), "config", "--output=json"], env=environment))


def test_only_the_pods_that_store_records_get_the_wrapping_key():
    objects = render(TOOLS, {**RESTORE, **KAFKA, "encryption.existingSecret": "wrapping",
                             "encryption.kmsKeyId": "alias/a"})
    having = set()
    for workload in [it for it in objects.values() if "template" in it.get("spec", {})]:
        pod = json.dumps(pod_of(workload))
        assert ('"wrapping"' in pod) == ("ENCRYPTION__KEY_FILE" in pod) == ("alias/a" in pod)
        having |= {pod_of(workload)["containers"][0]["args"][0]} if "alias/a" in pod else set()
    assert having == {"node", "compactor", "query", "restore"}
    assert "ENCRYPTION" not in json.dumps(render(TOOLS, {}))


def test_consumers_run_only_with_connections(production):
    without = render(TOOLS, {"monitoring.serviceMonitor.enabled": True, "kafka.existingSecrets": ["kafka-user"]})
    assert not re.search("consumer|kafka", json.dumps(without), re.IGNORECASE)
    assert {name for name, it in production.items() if re.search("consumer|kafka", json.dumps(it), re.IGNORECASE)} == {
        "ConfigMap/granary-kafka",
        *(f"{kind}/granary-consumer" for kind in ("Deployment", "PodDisruptionBudget", "ServiceAccount")),
    }


def test_consumers_get_the_connections_and_their_secrets(production):
    consumers, files = production["Deployment/granary-consumer"], production["ConfigMap/granary-kafka"]["data"]
    assert tomllib.loads(files["connections.toml"]) == {"prod": CONNECTION}
    assert config_of(consumers)["kafka"]["connections"] == "/etc/granary/kafka/connections.toml"
    volumes = {it["name"]: it for it in pod_of(consumers)["volumes"]}
    mounted = {it["mountPath"]: volumes[it["name"]] for it in pod_of(consumers)["containers"][0]["volumeMounts"]}
    assert mounted["/etc/granary/kafka"]["configMap"] == {"name": "granary-kafka"}
    for name in KAFKA["kafka.existingSecrets"]:
        assert mounted[f"/etc/granary/kafka-secrets/{name}"]["secret"] == {"secretName": name}
    # Otherwise a change of the connections would restart the pods, or never reach them.
    changed = render(TOOLS, {**PRODUCTION, "kafka.connections.other.brokers": ["other:9092"]})
    assert changed["Deployment/granary-consumer"] == consumers and "subPath" not in json.dumps(consumers)


def test_a_password_in_the_values_is_refused_and_not_shown():
    with pytest.raises(HelmError, match="prod.password must be a reference") as refusal:
        render(TOOLS, {"kafka.connections.prod": {**CONNECTION, "password": "hunter2"}})
    assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize("values", [{}, KAFKA])
def test_lint(values):
    helm(TOOLS, "lint", "--strict", CHART, values={"trial": True, **values})


@pytest.mark.parametrize("values, message", [
    ({"nodes.cuont": 5}, "'count'"),
    ({"router.count": 5}, "'routers'"),
    ({"objectStore.bundled.storage.class": "fast"}, "'className'"),
    ({"config.log.fromat": "json"}, "'format'"),
    ({"routers.probes.readiness.period": 1}, "'periodSeconds'"),
    ({"nodes.probes.liveness.timeoutSeconds": 0}, "minimum"),
    ({"nodes.count": 2}, "minimum"),
    ({"trial": False}, "objectStore.url"),
    ({"kafka.connections.prod.broker": ["kafka:9092"]}, "'brokers'"),
    ({"kafka.connections.prod": {**CONNECTION, "key_file": "/tls.key"}}, "certificate_file"),
    ({"cluster.replicas": 5}, "at least cluster.replicas"),
    ({"restore.confirm": 1}, "needs restore.name"),
    ({**RESTORE, "restore.confirm": 2}, "a later revision"),
    ({**RESTORE, "restore.clone.at": "2027-01-01T00:00:00Z"}, "need restore.clone.source"),
    ({**RESTORE, "restore.clone.withoutTables": ["a"]}, "need restore.clone.source"),
    ({**CLONE, "restore.clone.withoutTables": ["a"], "restore.clone.tables": False}, "leaves out all tables"),
    ({**CLONE, "objectStore.url": "s3://lake/granary/"}, "of its own"),
])
def test_mistakes_are_refused_with_the_right_word(values, message):
    with pytest.raises(HelmError, match=message):
        render(TOOLS, values)


def test_the_probes_of_one_component_can_be_adjusted():
    startup = {"failureThreshold": 60}
    objects = render(TOOLS, {**RESTORE, "routers.probes": {"readiness": {"periodSeconds": 1}, "startup": startup},
                             "compactors.probes.startup": startup, "query.probes.startup": startup})
    router, controller = (objects[f"Deployment/granary-{name}"]["spec"]["template"]["spec"]["containers"][0]
                          for name in ("router", "controller"))
    call = {"port": 7460, "scheme": "HTTPS"}
    assert router["readinessProbe"] == {"httpGet": {"path": "/readyz", **call}, "periodSeconds": 1, "timeoutSeconds": 3}
    assert router["startupProbe"] == {"httpGet": {"path": "/livez", **call}, **startup}
    assert router["livenessProbe"]["failureThreshold"] == 6
    assert controller["readinessProbe"]["periodSeconds"] == 3 and "startupProbe" not in controller
    assert "Probe" not in json.dumps(objects["Job/granary-restore-1"])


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
    assert production == render(TOOLS, PRODUCTION, apis=CERT_MANAGER)
    assert production["ServiceAccount/granary-compactor"]["metadata"]["annotations"] == ROLE
    assert production["Deployment/granary-query"]["spec"]["template"]["spec"]["serviceAccountName"] == "analytics"


def test_autoscalers_own_the_number_of_pods(production):
    for name in ["granary-router", "granary-query"]:
        assert production[f"HorizontalPodAutoscaler/{name}"]["spec"]["scaleTargetRef"]["name"] == name
        assert "replicas" not in production[f"Deployment/{name}"]["spec"]


def test_each_ingress_has_its_protocol(production):
    for name, protocol in [("http", "HTTPS"), ("grpc", "GRPCS")]:
        assert list(production[f"Ingress/granary-{name}"]["metadata"]["annotations"].values()) == [protocol]


def test_by_default_only_granary_reaches_the_nodes_and_the_bundled_store():
    policy = render(TOOLS)["NetworkPolicy/granary-network"]["spec"]
    public = {"ports": [{"port": port} for port in (7460, 7462, 7463)]}
    assert policy["ingress"] == [{"from": [{"podSelector": policy["podSelector"]}]}, public]


def test_an_upgrade_neither_locks_out_plain_text_nor_lets_it_in(upgrade):
    mode = lambda objects: config_of(objects["Deployment/granary-router"])["tls"]["mode"]
    plain, new = render(TOOLS, {"tls.enabled": False}), render(TOOLS)
    moved = upgrade(plain, {"trial": False})
    assert [mode(it) for it in (new, upgrade(new, {}), moved, upgrade(moved, {}))] == ["required"] * 2 + ["permissive"] * 2
    assert "Secret/granary-tls" in moved and "Secret/granary-tls" not in upgrade(moved, {})


def test_a_network_policy_without_clients_admits_only_granary(production):
    policy = production["NetworkPolicy/granary-network"]["spec"]
    assert policy["ingress"] == [{"from": [{"podSelector": policy["podSelector"]}]}]


def test_the_binary_reads_the_configuration_of_a_restore(restoring):
    node, job = config_of(restoring["StatefulSet/granary-node-r1"]), config_of(restoring["Job/granary-restore-1"])
    assert node["cluster"]["restore"] and job["cluster"]["seeds"] == node["cluster"]["seeds"]
    assert job["backup"]["kms_key_id"] == "alias/backup" and job == config_of(restoring["Deployment/granary-compactor"])


def test_a_restore_salvages_and_replaces_all_pods(production, restoring):
    assert not jobs_of(production) and "StatefulSet/granary-node" not in restoring
    for name in [f"Deployment/granary-{role}" for role in ("router", "compactor", "query", "consumer", "controller")]:
        assert "granary-node-r1-0.granary-node.default" in json.dumps(pod_of(restoring[name]))
    assert [it["resourceNames"] for it in restoring["Role/granary-controller"]["rules"][:2]] == [["granary-node-r1"]] * 2
    assert "PodDisruptionBudget/granary-node-r1" in restoring
    pod = pod_of(restoring["Job/granary-restore-1"])
    assert pod["initContainers"][0]["args"] == ["backup", "salvage", STORE, "/salvage/data-granary-node-0"]
    assert pod["tolerations"] == PRODUCTION["nodes.tolerations"] and pod["serviceAccountName"] == "granary-compactor"


@pytest.mark.parametrize("values, flags", [
    ({"restore.lostShards": True, "restore.confirm": 1}, "--lost-shards"),
    ({**CLONE, "restore.clone.at": "2027-01-01T00:00:00Z", "restore.clone.tables": False},
     "--shard-count=12 --clone=s3://lake/granary --at=2027-01-01T00:00:00Z --no-tables"),
    ({**CLONE, "restore.clone.withoutTables": ["a", "b"]}, "--shard-count=12 --clone=s3://lake/granary --without-table=a --without-table=b"),
    ({**CLONE, "restore.clone.acceptUnfinishedJobs": True}, "--shard-count=12 --clone=s3://lake/granary --accept-unfinished-jobs"),
])
def test_values_reach_the_restore(values, flags):
    assert jobs_of(render(TOOLS, values)) == {"Job/granary-restore-1": ["restore", *flags.split(), STORE, "$(CONSENT)"]}


def test_a_rollback_confirms_nothing():
    objects = yaml.safe_load_all(helm(TOOLS, "template", CHART, "-s", "templates/restore.yaml", values=CLONE))
    consent = {it["metadata"]["annotations"]["helm.sh/hook"]: it["data"]["revision-1"] for it in objects if "data" in it}
    assert consent == {"pre-install,pre-upgrade": "--yes", "pre-rollback": "--dry-run"}


def test_a_confirmation_counts_once(upgrade):
    installed, nodes = render(TOOLS, SALVAGE), "StatefulSet/granary-node-r1"
    with pytest.raises(HelmError, match="would end a restore"):
        upgrade(installed, SALVAGE)
    installed["Job/granary-restore-1"]["status"] = {"succeeded": 1}
    later = upgrade(installed, SALVAGE)
    assert not jobs_of(later) and later[nodes]["spec"] == installed[nodes]["spec"]
    for values, message in [({}, 'set restore.name="r1"'), ({**RESTORE, "restore.name": "r2"}, "set restore.confirm=2")]:
        with pytest.raises(HelmError, match=message):
            upgrade(installed, values)


def test_nodes_are_replaced_by_empty_ones_and_frozen_for_other_shards(upgrade):
    installed, values = render(TOOLS), {**RESTORE, "restore.confirm": 2}
    assert list(jobs_of(upgrade(installed, values))) == ["Job/granary-restore-2"]
    jobs = jobs_of(upgrade(installed, {**values, "cluster.shards": 48}))
    assert " ".join(jobs["Job/granary-freeze"]).startswith("cluster freeze --seeds=granary-node-0.granary-node.")
    assert "--shard-count=48" in jobs["Job/granary-restore-2"]
    with pytest.raises(HelmError, match="does not exist"):
        upgrade(installed, {**SALVAGE, **values})
    with pytest.raises(HelmError, match="used before"):
        upgrade({**installed, "PersistentVolumeClaim/data-granary-node-r1-0": {"spec": {}}}, values)


def test_kubernetes_accepts_the_objects(production, restoring, cluster):
    items = [it for it in (restoring | production).values() if not it["apiVersion"].startswith("cert-manager.io")]
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    cluster.kubectl("create", "--dry-run=server", "--validate=strict", "-f", "-", stdin=manifest)
