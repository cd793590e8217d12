"""Granary in a namespace of its own on a Kubernetes cluster."""

import datetime
import json
import os
import pathlib
import string
import subprocess
import time
import urllib.error
import urllib.request

import wide_rows
from cluster import PodLogs, wait_until
from load_client import Load

HERE = pathlib.Path(__file__).parent
WORKLOADS = ["statefulset/granary-node", "deployment/granary-router", "deployment/granary-compactor",
             "deployment/granary-query"]
# The parameters of the manifests. The script `up` describes the storage classes for `disk`.
DEFAULTS = {"nodes": 3, "disk": "disk", "disk_size": "2Gi", "node_memory": "2Gi", "router_memory": "512Mi",
            "compactor_memory": "1Gi", "query_memory": "1Gi"}
# The feature group that `Load` writes to.
GROUP = "counters"
FEATURES = {"id": "String", "value": "Integral", "event_time": "Fractional"}
# How long `granary ingest` waits for a cluster that accepts nothing.
LONGEST_OUTAGE_S = 900
PART = 'granary_node_memory_bytes{part="'


class Granary:
    """Nodes, two routers, a compactor, a query service and an object store. `parameters` are those of the manifests."""

    def __init__(self, cluster, namespace, **parameters):
        self.cluster, self.namespace, self.parameters = cluster, namespace, {**DEFAULTS, **parameters}
        self.logs = PodLogs(cluster, namespace)

    def install(self):
        """Applies everything at once, and waits for nothing."""
        self.cluster.kubectl("create", "namespace", self.namespace)
        for manifest in ["store.yaml", "granary.yaml"]:
            self.apply((HERE / manifest).read_text(), **self.parameters)

    def delete(self):
        # They show why a container was ended, such as `OOMKilled`.
        (self.logs.directory / "pods").write_text(self.kubectl("describe", "pods"))
        (self.logs.directory / "events").write_text(self.kubectl("get", "events", "--sort-by=.lastTimestamp"))
        # Kubernetes looks only now and then whether the pods of a namespace have ended.
        self.kubectl("delete", "statefulsets,deployments", "--all", "--cascade=foreground")
        self.logs.stop()
        self.cluster.kubectl("delete", "namespace", self.namespace)

    def kubectl(self, *arguments, **options):
        return self.cluster.kubectl("-n", self.namespace, *arguments, **options)

    def apply(self, manifest, **parameters):
        self.kubectl("apply", "-f", "-", stdin=string.Template(manifest).substitute(parameters))

    def get(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "-o", "json"))["items"]

    # ---- pods ----------------------------------------------------------------------------------------------

    def wait_until_ready(self):
        for workload in WORKLOADS:
            self.wait_for_rollout(workload)

    def wait_for_rollout(self, workload):
        self.kubectl("rollout", "status", workload, "--timeout=290s")

    def restart(self, role):
        """Replaces all pods of a role, and returns how long it took until the last old one was gone."""
        began = time.monotonic()
        workload = next(workload for workload in WORKLOADS if workload.endswith(role))
        old = self.pod_ids(role)
        self.kubectl("rollout", "restart", workload)
        self.wait_for_rollout(workload)
        wait_until(lambda: not old & self.pod_ids(role), 120, f"the old {role} pods end")
        return time.monotonic() - began

    def stop_object_store(self):
        self.kubectl("scale", "deployment/object-store", "--replicas=0")
        self.kubectl("wait", "--for=delete", "pod", "-l", "app=object-store", "--timeout=60s")

    def start_object_store(self):
        self.kubectl("scale", "deployment/object-store", "--replicas=1")
        self.wait_for_rollout("deployment/object-store")

    def pods(self, role):
        return self.get("pods", "-l", f"role={role}")

    def pod_ids(self, role):
        return {pod["metadata"]["uid"] for pod in self.pods(role)}

    def restarts(self):
        """How often the containers of each pod have ended, if they have."""
        ends = {}
        for pod in self.get("pods", "-l", "app=granary"):
            container = pod["status"]["containerStatuses"][0]
            ends[pod["metadata"]["name"]] = container["restartCount"] + ("terminated" in container["state"])
        return {pod: count for pod, count in ends.items() if count}

    def unready_seconds(self, role):
        """The time between the first and the last failure of a readiness probe, for the pod with the shortest one."""
        seconds = dict.fromkeys(self.pod_ids(role), 0)
        for event in self.get("events", "--field-selector", "reason=Unhealthy"):
            pod = event["involvedObject"]["uid"]
            if pod in seconds and event["message"].startswith("Readiness"):
                first, last = (datetime.datetime.fromisoformat(event[f"{end}Timestamp"]) for end in ("first", "last"))
                seconds[pod] = max(seconds[pod], (last - first).total_seconds())
        return min(seconds.values(), default=0)

    def probe(self, role, path):
        """The status of a probe of each pod of a role."""
        return [http_get(pod, path)[0] for pod in self.pods(role)]

    def memory(self, role):
        """What each pod of a role uses of its memory, and its parts, for people."""
        return "\n".join(f"{pod['metadata']['name']}: {describe_memory(read_metrics(pod))}" for pod in self.pods(role))

    # ---- clients -------------------------------------------------------------------------------------------

    def address(self, service):
        """The address of a service, which this machine reaches as pods do."""
        fields = "{.spec.clusterIP}:{.spec.ports[0].port}"
        return self.kubectl("get", "service", service, "-o", f"jsonpath={fields}")

    def try_granary(self, *arguments, service="granary", seconds=60):
        """A client command that has ended. Both its output and its errors are JSON."""
        command = [granary_binary(), *arguments, "--endpoint", f"http://{self.address(service)}", "--output", "json",
                   "--timeout", f"{seconds}s"]
        return subprocess.run(command, capture_output=True, text=True, timeout=seconds + 30)

    def granary(self, *arguments, **options):
        """The output of a client command, which must succeed."""
        done = self.try_granary(*arguments, **options)
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return done.stdout

    def create_group(self, name=GROUP, features=FEATURES):
        options = [f"--feature={feature}:{kind}" for feature, kind in features.items()]
        self.granary("feature-group", "create", name, "--record-identifier=id", "--event-time=event_time", *options)

    def sql(self, sql, *options, seconds=120):
        """The rows of a query."""
        output = self.granary("sql", *options, sql, service="granary-query", seconds=seconds)
        return list(map(json.loads, output.splitlines()))

    def ingest(self, rows=None):
        """Writes new records to the group of `wide_rows` until `finish`, or `rows` of them."""
        command = [granary_binary(), "ingest", "-", "--format", "csv", "--group", wide_rows.GROUP, "--output", "json",
                   "--endpoint", f"http://{self.address('granary')}", "--timeout", f"{LONGEST_OUTAGE_S}s"]
        return wide_rows.Ingest(command, self.logs.directory / "ingest", rows)

    def load(self, **options):
        return Load(self.address("granary"), GROUP, **options)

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


def http_get(pod, path):
    """The status and text that a pod's port for metrics and probes responds with."""
    try:
        with urllib.request.urlopen(f"http://{pod['status']['podIP']}:7463/{path}", timeout=10) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def read_metrics(pod):
    """The metrics of a pod by their names with labels."""
    lines = [line.rsplit(" ", 1) for line in http_get(pod, "metrics")[1].splitlines() if not line.startswith("#")]
    return {name: float(value) for name, value in lines}


def describe_memory(metrics):
    sizes = {name: f"{value / 2**20:.0f}" for name, value in metrics.items() if "_memory_" in name}
    used, limit = sizes["granary_process_memory_bytes"], sizes["granary_process_memory_limit_bytes"]
    parts = [f"{name.removeprefix(PART)[:-2]} {size}" for name, size in sizes.items() if name.startswith(PART)]
    return ", ".join([f"{used} of {limit} MiB", *parts])
