"""A cluster of local processes with TLS and access keys, a light load, and a Prometheus with the chart's rules."""

import base64
import contextlib
import http.client
import itertools
import json
import os
import re
import secrets
import ssl
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from pathlib import Path

import yaml
from servers import ROOT, Process, binary, free_ports

CHART = ROOT / "deploy/helm/granary"
GRANARY = binary()
NODES = ["node-1", "node-2", "node-3"]
PROCESSES = [*NODES, "router", "compactor", "query", "consumer"]
JOB = "test/granary"
# Nothing listens on this port.
KAFKA = {"connections": {"unreachable": {"brokers": ["127.0.0.1:1"]}}}


def eventually(condition, timeout=150):
    """Repeats a function until it returns something true, and raises no assertion or error of the network."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            result = condition()
            assert result, "the condition did not become true"
            return result
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.5)


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def render(chart, values):
    values = {"trial": True} | values if chart == CHART else values
    text = run("helm", "template", "granary", chart, "--namespace=test", "--values=-", input=json.dumps(values))
    return [document for document in yaml.safe_load_all(text) if document]


def of_kind(documents, kind):
    return [document for document in documents if document["kind"] == kind]


def shortened_rules():
    """The chart's rules, with a second for each minute. A window still has ten scrapes."""
    freshness = {"objectiveSeconds": 10, "maxAgeSeconds": {"users": 20}}
    values = {"kafka": KAFKA, "monitoring": {"prometheusRule": {"enabled": True}, "freshness": freshness}}
    rules = of_kind(render(CHART, values), "PrometheusRule")[0]["spec"]

    def minutes(text):
        return int(text[:-1]) * {"m": 1, "h": 60}[text[-1]]

    for rule in (rule for group in rules["groups"] for rule in group["rules"]):
        rule["expr"] = re.sub(r"\b\d+[mh]\b", lambda found: f"{max(minutes(found[0]), 10)}s", rule["expr"])
        if "for" in rule:
            rule["for"] = f"{min(minutes(rule['for']), 15)}s"
    return rules


class Cluster(contextlib.ExitStack):
    """Everything that it starts ends with it."""

    def __init__(self, directory):
        super().__init__()
        self.directory, self.processes = directory, {}
        self.secret, self.keys = secrets.token_hex(20), itertools.count()
        self.replace("keys", f"ADMIN {self.secret} admin\nCLUSTER {secrets.token_hex(20)} cluster\n")
        (connections,) = of_kind(render(CHART, {"kafka": KAFKA}), "ConfigMap")
        self.replace("connections.toml", connections["data"]["connections.toml"])
        for name in ("ca.key", "tls.key"):
            self.openssl(f"genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out {name}")
        self.openssl("req -x509 -key ca.key -subj /CN=test -days 365 -addext keyUsage=keyCertSign -out ca.crt")
        self.issue_certificate(days=90)
        self.tls = ssl.create_default_context(cafile=directory / "ca.crt")
        self.servers = {name: Process(directory, role=name.split("-")[0], name=name) for name in PROCESSES}
        for server in self.servers.values():
            server.tls = self.tls
            self.callback(server.kill)
        self.seeds = ",".join(map(self.address, NODES))
        self.client_environment = os.environ | {
            "GRANARY_ACCESS_KEY_ID": "ADMIN",
            "GRANARY_SECRET_ACCESS_KEY": self.secret,
            "GRANARY_CA_FILE": str(directory / "ca.crt"),
            "TMPDIR": str(directory),
        }

    def address(self, name):
        return self.servers[name].address

    def metrics_address(self, name):
        return f"127.0.0.1:{self.servers[name].probes}"

    def replace(self, name, text):
        (self.directory / "new").write_text(text)
        (self.directory / "new").replace(self.directory / name)

    def openssl(self, arguments):
        return run("openssl", *arguments.split(), cwd=self.directory)

    def issue_certificate(self, days):
        request = f"""req -x509 -key tls.key -CA ca.crt -CAkey ca.key -subj /CN=granary -days {days}
            -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth
            -addext subjectAltName=DNS:granary-cluster,IP:127.0.0.1"""
        self.replace("tls.crt", self.openssl(request))

    def spawn(self, name, command, **options):
        """Starts a program that is no server of Granary."""
        with open(self.directory / f"{name}.log", "a") as log:
            process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log, **options)
        self.processes[name] = process
        self.callback(lambda: (process.kill(), process.wait()))
        return process

    def log(self, name):
        return (self.directory / f"{name}.log").read_text()

    def start(self, *names, settings=()):
        common = [
            f"cluster.seeds={self.seeds}",
            f"object_store.url=file://{self.directory}/offline",
            f"auth.access_keys=file:{self.directory}/keys",
        ]
        flags = [f"--config={Path(__file__).with_name('granary.toml')}", *(f"--set={one}" for one in [*common, *settings])]
        for name in names:
            self.processes[name] = self.servers[name].spawn(*flags).process

    def kill(self, *names):
        for name in names:
            self.servers[name].kill()

    def restart(self, name, *settings):
        self.kill(name)
        self.start(name, settings=settings)

    def wait_until_ready(self):
        for server in self.servers.values():
            server.wait()

    def command(self, *arguments, to="router"):
        return run(GRANARY, *arguments, f"--endpoint=https://{self.address(to)}", env=self.client_environment)

    def create_group(self, name):
        features = ["--record-identifier=id", "--event-time=time", "--feature=v:String"]
        self.command("feature-group", "create", name, *features)

    def create_source(self, name):
        """A source that waits for its brokers. A new cluster refuses definitions until its version has risen."""
        sql = f"CREATE SOURCE {name} INTO users FROM KAFKA (connection 'unreachable', topic 'users', format 'json')"
        eventually(lambda: self.command("define", sql))

    def request(self, method, path, body=None, to="router", secret=None):
        key = base64.b64encode(f"ADMIN:{secret or self.secret}".encode()).decode()
        connection = http.client.HTTPSConnection(self.metrics_address(to), context=self.tls, timeout=20)
        with contextlib.closing(connection):
            connection.request(method, path, body and json.dumps(body), {"Authorization": f"Basic {key}"})
            return connection.getresponse().status

    def put(self, group, stores=("OnlineStore", "OfflineStore"), **features):
        record = [{"FeatureName": name, "ValueAsString": value} for name, value in features.items()]
        return self.request("PUT", f"/FeatureGroup/{group}", {"Record": record, "TargetStores": stores})

    def put_event(self, group="users", age=0, value="small"):
        at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - age))
        return self.put(group, id=str(next(self.keys) % 50), time=at, v=value)


@contextlib.contextmanager
def repeating(action, pause=0.2):
    """Repeats a call in a thread, also while the server is away."""
    stop = threading.Event()

    def repeat():
        while not stop.wait(pause):
            with contextlib.suppress(OSError, http.client.HTTPException):
                action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


class Prometheus:
    """Scrapes a cluster every second, with the labels of the chart's ServiceMonitor."""

    def __init__(self, cluster, kubelet):
        def target(name):
            labels = {"component": name.split("-")[0], "instance": name, "pod": name, "namespace": "test"}
            return {"targets": [cluster.metrics_address(name)], "labels": labels}

        granary = {
            "job_name": JOB,
            "scheme": "https",
            "basic_auth": {"username": "ADMIN", "password": cluster.secret},
            "tls_config": {"ca_file": "ca.crt", "server_name": "granary-cluster"},
            "static_configs": [target(name) for name in PROCESSES],
        }
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": [
                granary,
                {"job_name": "kubelet", "metrics_path": "/kubelet.txt", "static_configs": [{"targets": [kubelet]}]},
            ],
        }
        cluster.replace("rules.yaml", yaml.safe_dump(shortened_rules()))
        cluster.replace("prometheus.yaml", yaml.safe_dump(config))
        self.address, self.began = f"127.0.0.1:{free_ports(1)}", time.time()
        flags = ["--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb", f"--web.listen-address={self.address}"]
        cluster.spawn("prometheus", ["prometheus", *flags])
        eventually(lambda: self.value("sum(up)") == len(PROCESSES) + 1)

    def get(self, path, **parameters):
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url, timeout=30) as response:
            return json.load(response)["data"]

    def value(self, query):
        result = self.get("query", query=query)["result"]
        assert result, f"no data: {query}"
        return float(result[0]["value"][1])

    def alerts(self, *states):
        alerts = self.get("alerts")["alerts"]
        return {one["labels"]["alertname"].removeprefix("Granary"): one for one in alerts if one["state"] in states}

    def empty_panels(self):
        """The titles of the panels that never had a number with the labels of their legend."""
        empty = set()
        for file in CHART.glob("dashboards/*.json"):
            for panel in json.loads(file.read_text())["panels"]:
                (target,) = panel["targets"]
                query = target["expr"].replace("$job", JOB).replace("$namespace", "test")
                query = query.replace("$__rate_interval", "30s")
                result = self.get("query_range", query=query, start=self.began, end=time.time(), step=2)["result"]
                labels = set(re.findall(r"{{(\w+)}}", target.get("legendFormat", "")))
                values = {value for one in result if labels <= set(one["metric"]) for _, value in one["values"]}
                if not values - {"NaN", "+Inf", "-Inf"}:
                    empty.add(panel["title"])
        return empty
