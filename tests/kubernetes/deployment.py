"""A release of the Helm chart in a namespace of its own on a Kubernetes cluster."""

import base64
import datetime
import json
import os
import pathlib
import re
import ssl
import string
import subprocess
import time
import urllib.error
import urllib.request

import yaml

import wide_rows
from chart import CHART, helm
from cluster import PodLogs, wait_until
from load_client import Load

HERE = pathlib.Path(__file__).parent
NODES = "statefulset/granary-node"
BY_TIME = "--sort-by=.lastTimestamp"
COMPONENT = "app.kubernetes.io/component"
SHARDS = int(os.environ.get("GRANARY_SHARDS") or yaml.safe_load((CHART / "values.yaml").read_text())["cluster"]["shards"])
# Most tests call pods and services by their addresses, which no certificate has.
BASE_VALUES = {"cluster.shards": SHARDS, "trial": True, "tls.enabled": False}
# The feature group that `Load` writes to.
GROUP = "counters"
FEATURES = {"id": "String", "value": "Integral", "event_time": "Fractional"}
# How long `granary ingest` waits for a cluster that accepts nothing.
LONGEST_OUTAGE_S = 900
PART = 'granary_node_memory_bytes{part="'


class Granary:
    """The release `granary`. The keys of `values` are paths, such as `nodes.count`."""

    def __init__(self, cluster, namespace, values):
        self.cluster, self.namespace, self.values = cluster, namespace, {**BASE_VALUES, **values}
        self.logs = PodLogs(cluster, namespace)
        # The file with the root, if the release has TLS.
        self.ca = None
        cluster.kubectl("delete", "namespace", namespace, "--ignore-not-found")
        cluster.kubectl("create", "namespace", namespace)
        cluster.kubectl("label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")

    def helm(self, *arguments, **options):
        return helm(self.cluster, "-n", self.namespace, *arguments, **options)

    def upgrade(self, values=None, *flags):
        """Installs the chart or changes some values, and by default waits for nothing."""
        values = {**self.values, **(values or {})}
        self.helm("upgrade", "--install", "granary", CHART, *flags, values=values)
        self.values = values

    def change(self, values):
        """Upgrades, and returns after how many seconds the change was complete."""
        began = time.monotonic()
        self.upgrade(values)
        self.wait_until_ready()
        return time.monotonic() - began

    def delete(self):
        # They show why a container was ended, such as `OOMKilled`. The command fails if a pod ends meanwhile.
        (self.logs.directory / "pods").write_text(self.cluster.run("-n", self.namespace, "describe", "pods").stdout)
        (self.logs.directory / "events").write_text(self.kubectl("get", "events", BY_TIME))
        self.logs.stop()
        self.helm("uninstall", "granary", "--ignore-not-found")
        # SeaweedFS needs 25 s to stop, and nobody uses these volumes again.
        self.kubectl("delete", "pods", "--all", "--force", "--grace-period=0")
        self.cluster.kubectl("delete", "namespace", self.namespace, "--wait=false")
        # Their requests for processors would decide where the pods of the next test run.
        wait_until(lambda: not self.get("pods"), 120, "all pods end")

    def describe(self):
        """The pods, and the last things that Kubernetes and the controller did, for the output of a failed test."""
        pods, events = (self.kubectl("get", *what) for what in [("pods", "-o=wide"), ("events", BY_TIME)])
        last = [*events.splitlines()[-30:], *self.logs.of("granary-controller-*").splitlines()[-30:]]
        return "\n".join([pods, *last])

    def kubectl(self, *arguments, **options):
        return self.cluster.kubectl("-n", self.namespace, *arguments, **options)

    def apply(self, manifest, **parameters):
        self.kubectl("apply", "-f", "-", stdin=string.Template(manifest).substitute(parameters))

    def get(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "-o", "json"))["items"]

    # ---- pods ----------------------------------------------------------------------------------------------

    def stateful_set(self):
        name = self.values.get("restore.name")
        return f"{NODES}-{name}" if name else NODES

    def annotations(self):
        return json.loads(self.kubectl("get", self.stateful_set(), "-o", "jsonpath={.metadata.annotations}"))

    def wait_for_annotation(self, name, value, seconds=600):
        condition = f"--for=jsonpath={{.metadata.annotations.granary/{name}}}={value}"
        done = self.cluster.run("-n", self.namespace, "wait", self.stateful_set(), condition, f"--timeout={seconds}s",
                                timeout=seconds + 30)
        assert done.returncode == 0, f"{done.stderr} {self.annotations()}"

    def wait_until_ready(self):
        self.wait_for_annotation("completed-revision", self.annotations()["granary/revision"])
        self.wait_for_annotation("status", "settled")
        self.wait_for_rollout("deployments")

    def machine_of(self, pod):
        return self.kubectl("get", "pod", pod, "-o", "jsonpath={.spec.nodeName}")

    def can_evict(self, pod):
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod}/eviction?dryRun=All"
        done = self.cluster.run("create", "--raw", path, "-f", "-", stdin=eviction)
        assert done.returncode == 0 or "disruption budget" in done.stderr, done.stderr
        return done.returncode == 0

    def wait_for_rollout(self, workload):
        self.kubectl("rollout", "status", workload, "--timeout=290s")

    def restart(self, role):
        """Replaces all pods of a role, and returns how long it took."""
        began = time.monotonic()
        workload = self.stateful_set() if role == "node" else f"deployment/granary-{role}"
        old = self.pod_ids(role)
        self.kubectl("rollout", "restart", workload)
        wait_until(lambda: not old & self.pod_ids(role), 400, f"the old {role} pods end")
        self.wait_until_ready()
        return time.monotonic() - began

    def stop_object_store(self):
        self.kubectl("scale", "deployment/granary-object-store", "--replicas=0")
        self.kubectl("wait", "--for=delete", "pod", "-l", f"{COMPONENT}=object-store", "--timeout=60s")

    def start_object_store(self):
        self.kubectl("scale", "deployment/granary-object-store", "--replicas=1")
        self.wait_for_rollout("deployment/granary-object-store")

    def pods(self, role):
        return self.get("pods", "-l", f"{COMPONENT}={role}")

    def pod_ids(self, role):
        return {pod["metadata"]["uid"] for pod in self.pods(role)}

    def restarts(self):
        """How often the containers of each pod have ended, if they have."""
        ends = {}
        for pod in self.get("pods", "-l", f"{COMPONENT} in (node, router, compactor, query, consumer, controller)"):
            for container in pod["status"].get("containerStatuses", []):
                has_ended = "terminated" in container["state"] and "deletionTimestamp" not in pod["metadata"]
                ends[pod["metadata"]["name"]] = container["restartCount"] + has_ended
        return {pod: count for pod, count in ends.items() if count}

    def running_seconds(self, role):
        """For how long the youngest container of a role has run."""
        states = [it["state"] for pod in self.pods(role) for it in pod["status"].get("containerStatuses", [])]
        starts = [datetime.datetime.fromisoformat(it["running"]["startedAt"]) for it in states if "running" in it]
        return time.time() - max(starts).timestamp() if starts else 0

    def probe(self, role, path):
        """The status of a probe of each pod of a role."""
        return [self.http_get(pod, path)[0] for pod in self.pods(role) if "podIP" in pod["status"]]

    def memory(self, role):
        """What each pod of a role uses of its memory, and its parts, for people."""
        return "\n".join(f"{pod['metadata']['name']}: {describe_memory(self.metrics(pod))}" for pod in self.pods(role))

    # ---- clients -------------------------------------------------------------------------------------------

    def key(self, name):
        """Id and secret of the key `admin` or `metrics`."""
        data = json.loads(self.kubectl("get", "secret/granary-keys", "-o", "jsonpath={.data}"))
        return [base64.b64decode(data[f"{name}-{part}"]).decode() for part in ("id", "secret")]

    def authorization(self, name):
        return "Basic " + base64.b64encode(":".join(self.key(name)).encode()).decode()

    def environment(self):
        return {**os.environ, **dict(zip(["GRANARY_ACCESS_KEY_ID", "GRANARY_SECRET_ACCESS_KEY"], self.key("admin")))}

    def trust_the_charts_root(self):
        self.ca = self.logs.directory / "ca.crt"
        self.ca.write_bytes(base64.b64decode(self.kubectl("get", "secret/granary-tls", "-o", r"jsonpath={.data.ca\.crt}")))

    def tls(self):
        """Verifies the root, but no name: this machine cannot resolve those of the cluster."""
        if not self.ca:
            return None
        context = ssl.create_default_context(cafile=self.ca)
        context.check_hostname = False
        return context

    def http_get(self, pod, path, authorization=None):
        """The status and text that a pod's port for metrics and probes responds with."""
        port = pod["spec"]["containers"][0]["ports"][0]["containerPort"]
        request = urllib.request.Request(f"{'https' if self.ca else 'http'}://{pod['status']['podIP']}:{port}/{path}",
                                         headers={"authorization": authorization} if authorization else {})
        try:
            with urllib.request.urlopen(request, timeout=10, context=self.tls()) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def metrics(self, pod):
        """The metrics of a pod by their names with labels."""
        status, text = self.http_get(pod, "metrics", self.authorization("metrics"))
        assert status == 200, text
        lines = [line.rsplit(" ", 1) for line in text.splitlines() if not line.startswith("#")]
        return {name: float(value) for name, value in lines}

    def execute(self, role, *arguments, stdin="", seconds=60, codes=(0,)):
        """The output of a client command in a pod, as JSON."""
        ready = {"type": "Ready", "status": "True"}.items()
        pod = next(pod["metadata"]["name"] for pod in self.pods(role) if "deletionTimestamp" not in pod["metadata"]
                   and any(ready <= condition.items() for condition in pod["status"]["conditions"]))
        return self.kubectl("exec", "-i", pod, "--", "granary", *arguments, "--output=json", f"--timeout={seconds}s",
                            stdin=stdin, timeout=seconds + 30, codes=codes)

    def nodes(self):
        """The nodes that have replicas."""
        return [node for node in json.loads(self.execute("router", "cluster", "nodes"))["nodes"] if node["replicas"]]

    def wait_for_problems(self, *patterns):
        """Waits until `granary status` has exactly these problems, in this order."""
        seen = []

        def match():
            status = json.loads(self.execute("router", "status", codes=(0, 11)))
            problems = [it["problem"] for it in status["problems"]]
            if problems not in seen:
                seen.append(problems)
                print(f"problems: {problems}")
            return len(problems) == len(patterns) and all(map(re.search, patterns, problems))

        wait_until(match, 120, f"status has the problems {patterns}")

    def address(self, service):
        """The address of a service, which this machine reaches as pods do."""
        fields = "{.spec.clusterIP}:{.spec.ports[0].port}"
        return self.kubectl("get", "service", service, "-o", f"jsonpath={fields}")

    def try_granary(self, *arguments, service="granary", seconds=60):
        """A client command that has ended. Both its output and its errors are JSON."""
        command = [granary_binary(), *arguments, "--endpoint", f"http://{self.address(service)}", "--output", "json",
                   "--timeout", f"{seconds}s"]
        return subprocess.run(command, env=self.environment(), capture_output=True, text=True, timeout=seconds + 30)

    def granary(self, *arguments, **options):
        """The output of a client command, which must succeed."""
        done = self.try_granary(*arguments, **options)
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return done.stdout

    def create_group(self, name=GROUP, features=FEATURES):
        options = [f"--feature={feature}:{kind}" for feature, kind in features.items()]
        self.execute("router", "feature-group", "create", name, "--record-identifier=id", "--event-time=event_time",
                     *options)

    def sql(self, sql, *options, seconds=120):
        """The rows of a query."""
        output = self.execute("query", "sql", *options, sql, seconds=seconds)
        return list(map(json.loads, output.splitlines()))

    def ingest(self, rows=None):
        """Writes new records to the group of `wide_rows` until `finish`, or `rows` of them."""
        command = [granary_binary(), "ingest", "-", "--format", "csv", "--group", wide_rows.GROUP, "--output", "json",
                   "--endpoint", f"http://{self.address('granary')}", "--timeout", f"{LONGEST_OUTAGE_S}s"]
        return wide_rows.Ingest(command, self.environment(), self.logs.directory / "ingest", rows)

    def load(self, **options):
        return Load(self.address("granary"), GROUP, self.authorization("admin"), self.tls(), **options)

    def finish(self, load, ended=()):
        """Stops the load, and compares both stores with what was acknowledged.

        No container has ended since its pod was created, except in the pods `ended`.
        """
        load.serve_more()
        load.stop()
        failures = len(load.failures)
        load.read_back()
        rows = self.check_offline(load)
        print(f"{load}\n{len(load.inserted) + len(load.counters)} records read back, {rows} rows offline")
        assert len(load.failures) == failures, "records could not be read after the load had stopped"
        assert not load.stale_reads
        assert set(self.restarts()) == set(ended), "Kubernetes restarted containers"

    def check_offline(self, load):
        """Compares the offline store with what was acknowledged: each put is there once, and nothing else."""
        rows = [(row["id"], row["value"]) for row in self.sql(f"SELECT id, value FROM {GROUP}", "--wait")]
        assert len(rows) == len(set(rows)), "the offline store has a row twice"
        missing, unexpected = load.acknowledged - set(rows), set(rows) - load.attempted
        assert not missing, f"{len(missing)} acknowledged puts are not in the offline store: {sorted(missing)[:5]}"
        assert not unexpected, f"the offline store has {len(unexpected)} rows that nobody put: {sorted(unexpected)[:5]}"
        return len(rows)


def granary_binary():
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target"))
    return os.environ.get("GRANARY_BIN", str(target / "debug" / "granary"))


def describe_memory(metrics):
    sizes = {name: f"{value / 2**20:.0f}" for name, value in metrics.items() if "_memory_" in name}
    used, limit = sizes["granary_process_memory_bytes"], sizes["granary_process_memory_limit_bytes"]
    parts = [f"{name.removeprefix(PART)[:-2]} {size}" for name, size in sizes.items() if name.startswith(PART)]
    return ", ".join([f"{used} of {limit} MiB", *parts])
