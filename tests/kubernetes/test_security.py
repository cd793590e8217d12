"""A release with TLS, tokens of service accounts, and zones; a key that is added later."""

import base64
import json
import subprocess
import time

from chart import CERT_MANAGER, render
from cluster import wait_until
from deployment import GROUP, granary_binary

VALUES = {"tls.enabled": True, "auth.serviceAccounts.enabled": True, "nodes.zones.enabled": True,
          "nodes.antiAffinity": "required", "networkPolicy.enabled": True}
USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


def issue_certificate(granary, directory):
    """Stands in for cert-manager: creates the secret that the chart's Certificate asks for, and returns its name."""
    spec = render(granary.cluster, VALUES, granary.namespace, apis=CERT_MANAGER)["Certificate/granary-tls"]["spec"]

    def create(name, *options):
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                        "-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.crt", *options],
                       cwd=directory, check=True, capture_output=True)

    create("ca", "-addext", "keyUsage=keyCertSign")
    create("tls", "-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE",
           "-addext", "subjectAltName=" + ",".join(f"DNS:{name}" for name in spec["dnsNames"]),
           "-addext", "extendedKeyUsage=" + ",".join(USAGES[it] for it in spec["usages"] if it in USAGES))
    files = [f"--from-file={directory / name}" for name in ("ca.crt", "tls.crt", "tls.key")]
    granary.kubectl("create", "secret", "generic", spec["secretName"], *files)
    granary.ca = directory / "ca.crt"
    return spec["secretName"]


def test_tls_tokens_and_zones(release, tmp_path):
    granary = release
    granary.change({**VALUES, "tls.existingSecret": issue_certificate(granary, tmp_path)})
    granary.create_group()
    assert sorted(node["zone"] for node in granary.nodes()) == ["zone-1", "zone-2", "zone-3"]
    router = granary.pods("router")[0]

    def read(authorization):
        return granary.http_get(router, f"FeatureGroup/{GROUP}?RecordIdentifierValueAsString=1", authorization)[0]

    def token(account, audience="granary"):
        return "Bearer " + granary.kubectl("create", "token", account, f"--audience={audience}").strip()

    assert read(granary.authorization("metrics")) == 403, "the scraper reads no records"
    granary.kubectl("create", "serviceaccount", "ranker")
    ranker = json.dumps(f"k8s:system:serviceaccount:{granary.namespace}:ranker")
    granary.execute("router", "access", "put", "ranker", "-",
                    stdin=f'permit (principal == User::{ranker}, action in Action::"Read", resource);')
    granary.helm("test", "granary")
    assert [read(token("ranker")), read(token("default"))] == [200, 403]
    assert {read(token("ranker", audience="other")), read(None)} <= {401, 403}
    for role in ["node", "router", "compactor", "query", "controller"]:
        pod = granary.pods(role)[0]
        assert granary.metrics(pod) and granary.http_get(pod, "metrics")[0] == 401
    with granary.load() as load:
        print(f"nodes restarted in {granary.restart('node'):.0f} s")
        granary.finish(load)
    assert not load.failures


def test_by_default_no_port_takes_plain_text(release):
    granary = release
    del granary.values["tls.enabled"]
    granary.change({})
    granary.create_group()
    granary.helm("test", "granary")
    pods = [granary.pods(role)[0] for role in ["node", "router", "compactor", "query", "controller"]]
    for pod in pods:
        assert granary.http_get(pod, "livez") == (400, "this port needs TLS: use https://\n")
    granary.trust_the_charts_root()
    assert all(map(granary.metrics, pods))
    ids = granary.pod_ids("router")
    granary.change({})
    assert granary.pod_ids("router") == ids and all(map(granary.metrics, pods))


def test_a_new_key_needs_no_restart(granary, tmp_path):
    """The steps are those of docs/operations/kubernetes.md."""
    file, routers = tmp_path / "keys", granary.pods("router")
    file.write_bytes(base64.b64decode(granary.kubectl("get", "secret", "granary-keys", "-o", "jsonpath={.data.keys}")))
    command = [granary_binary(), "access", "create-key", "alice", "--file", file, "--output=json"]
    key = json.loads(subprocess.check_output(command))
    alice = "Basic " + base64.b64encode(f"{key['id']}:{key['secret']}".encode()).decode()

    def read():
        path = f"FeatureGroup/{GROUP}?RecordIdentifierValueAsString=1"
        return {granary.http_get(router, path, alice)[0] for router in routers}

    assert read() <= {401, 403}
    granary.execute("router", "access", "grant", "alice", "reader", GROUP, "--allow-unknown")
    patch = f"data: {{keys: {base64.b64encode(file.read_bytes()).decode()}}}"
    granary.kubectl("patch", "secret", "granary-keys", "--patch-file", "/dev/stdin", stdin=patch)
    began = time.monotonic()
    wait_until(lambda: read() == {200}, 180, "all routers accept the key")
    print(f"the key works after {time.monotonic() - began:.0f} s")
    granary.change({})
    assert granary.kubectl("get", "secret", "granary-keys", "-o", "jsonpath={.data.keys}") in patch
    assert granary.pod_ids("router") == {router["metadata"]["uid"] for router in routers} and not granary.restarts()
