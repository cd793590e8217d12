"""Access keys are listed, revoked and expire, on a cluster whose certificates come from the recipe in the docs."""

import json
import queue
import re
import subprocess
import time

import grpc
import pytest
from botocore.exceptions import ClientError

from secured import Cluster, Identity, create_people, granary, person, replace
from servers import ROOT, wait_until

SECTION = (ROOT / "docs/operations/security.md").read_text().split("### Certificates without cert-manager")[1]
CREATE_ROOT, ISSUE = re.findall(r"```sh\n(.*?)```", SECTION, re.DOTALL)[:2]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("keys")
    with Cluster(directory, ["node", "router", "router", "query"]) as cluster:
        subprocess.run(["sh", "-ec", CREATE_ROOT + ISSUE], cwd=directory, check=True)
        cluster.roots = directory / "ca.crt"
        tls = {"tls.certificate": directory / "tls.crt", "tls.key": directory / "tls.key", "tls.ca": cluster.roots}
        cluster.start(cluster.authentication | tls | {"auth.audit_log": directory / "audit"}).permit_all()
        create_people(cluster.router.client(cluster.admin), "users")
        yield cluster


@pytest.fixture
def admin(cluster):
    return cluster.router.client(cluster.admin)


def listed(admin, identity):
    return next(key for key in admin.call("ListAccessKeys")["keys"] if key["id"] == identity.key[0])


def create_key(cluster, *arguments):
    key = json.loads(granary("access", "create-key", *arguments, "--file", cluster.keys, "--output=json"))
    # When the processes know a later key, they know this one, without its having been used.
    cluster.add_key("marker")
    return Identity(key=(key["id"], key["secret"]))


def test_a_use_in_another_process_is_listed_and_a_wrong_secret_is_no_use(cluster, admin):
    ann, bob = create_key(cluster, "ann", "--role=hr"), create_key(cluster, "bob")
    assert listed(admin, ann) == {"id": ann.key[0], "principal": "ann", "roles": ["hr"], "state": "active"}
    other, began = cluster.routers[1], int(time.time())
    assert other.client(Identity(key=(bob.key[0], "wrong"))).status("WhoAmI") == "UNAUTHENTICATED"
    other.client(ann).aws("sagemaker").list_feature_groups()
    wait_until(lambda: "last_used_at_ms" in listed(admin, ann), 30, "the use is reported")
    assert began <= int(listed(admin, ann)["last_used_at_ms"]) / 1_000 <= time.time()
    text = admin.granary("access", "list-keys")
    assert re.search(rf"{bob.key[0]}\W+bob\W+active\W+never\W+never", text) and bob.key[1] not in text


@pytest.mark.parametrize("command, time_, state", [("revoke-key", [], "revoked"), ("expire-key", ["now"], "expired")])
def test_a_key_ends_in_every_process_and_in_open_streams(cluster, admin, command, time_, state):
    key, second, requests = cluster.add_key("carol"), cluster.add_key("carol"), queue.SimpleQueue()
    cluster.callback(requests.put, None)
    carol = cluster.routers[1].client(key)
    replies = carol.stream("Ingest", iter(requests.get, None))
    requests.put({"items": [{"number": 1, "put": person("users", id=2)}]})
    assert "revoked" not in str(next(replies))
    rows = cluster.query.client(key).stream("Sql", [{"sql": "SELECT * FROM generate_series(1, 1000000000000)"}])
    next(rows)

    admin.granary("access", command, key.key[0], *time_)
    status, message = cluster.router.client(key).outcome("WhoAmI")
    assert status == "UNAUTHENTICATED" and state in message and listed(admin, key)["state"] == state
    cluster.wait_for_key(key, is_known=False)
    with pytest.raises(ClientError, match=f"UnrecognizedClientException.*{state}"):
        carol.aws("sagemaker").list_feature_groups()
    requests.put({"items": [{"number": 2, "put": person("users", id=3)}]})
    requests.put(None)
    try:
        end = str(list(replies))
    except grpc.RpcError as error:
        end = error.details()
    assert "expired or were revoked" in end
    with pytest.raises(grpc.RpcError, match="expired or were revoked"):
        for _ in rows:
            pass
    assert cluster.router.client(second).status("WhoAmI") == "OK"
    assert re.search(f'"admin".*"ChangeAccessKeys".*{key.key[0]}.*"ok"', (cluster.directory / "audit").read_text())

    # A changed line is a new key for the process.
    replace(cluster.keys, cluster.keys.read_text().replace(f"{key.key[1]} carol", f"{key.key[1]} carol hr"))
    cluster.add_key("marker")
    assert carol.status("WhoAmI") == "UNAUTHENTICATED"
    admin.granary("access", "expire-key", key.key[0], "never", code=2 if state == "revoked" else 0)
    assert (cluster.router.client(key).status("WhoAmI") == "OK") == (state == "expired")


def test_the_expiry_in_the_file_holds_until_the_file_changes(cluster, admin):
    key = create_key(cluster, "dave", "--expires=1s")
    cluster.wait_for_key(key, is_known=False)
    assert listed(admin, key)["state"] == "expired" and "roles" not in listed(admin, key)
    assert "key file ends the key earlier" in admin.granary("access", "expire-key", key.key[0], "1d", code=2)
    replace(cluster.keys, re.sub(r"expires=\d+", "expires=2996", cluster.keys.read_text()))
    cluster.wait_for_key(key, is_known=True)


def test_status_shows_files_that_fail_to_load_until_they_are_repaired(cluster, admin):
    def status():
        return admin.granary("status", "--seeds", cluster.nodes[0].address, code=None)

    good = cluster.keys.read_text()
    replace(cluster.keys, "GKNEW hush-hush erin expires=tomorrow\n" + good)
    replace(cluster.directory / "tls.key", "")
    try:
        expected = ["router.*cannot load the key file: line 1 ", "cannot load the TLS files"]
        wait_until(lambda: all(re.search(it, status()) for it in expected), 30, "status has both problems")
        assert "hush-hush" not in status()
    finally:
        replace(cluster.keys, good)
        subprocess.run(["sh", "-ec", ISSUE], cwd=cluster.directory, check=True)
    wait_until(lambda: "cannot load" not in status(), 30, "the keys and the renewed certificate are loaded")


def test_a_key_file_without_a_key_of_the_cluster_is_refused(tmp_path):
    with Cluster(tmp_path, ["node", "router"]) as own:
        admin = own.start(own.authentication | {"cluster.shards": 1, "cluster.replicas": 1}).router.client(own.admin)
        replace(own.keys, f"{' '.join(own.admin.key)} admin\n")
        wait_until(lambda: "no key of `cluster`" in admin.granary("status", f"--seeds={own.nodes[0].address}", code=None), 30, "the problem")
        create_people(admin, "users")


def test_a_revocation_and_a_last_use_outlive_all_processes(tmp_path):
    with Cluster(tmp_path, ["node", "router"]) as own:
        leaked, keeper, user = map(own.add_key, ["admin", "keeper", "user"])
        admin = own.start(own.authentication).router.client(own.admin)
        own.router.client(user).call("WhoAmI")
        admin.call("RevokeAccessKey", id=leaked.key[0])

        assert admin.status("RevokeAccessKey", id=own.peer_key.key[0]) == "INVALID_ARGUMENT"
        assert admin.status("RevokeAccessKey", id="GKUNKNOWN") == "NOT_FOUND"
        assert admin.status("ExpireAccessKey", id=keeper.key[0], expires_at_ms=2**63) == "INVALID_ARGUMENT"
        as_keeper = own.router.client(keeper)
        assert as_keeper.status("ExpireAccessKey", id=keeper.key[0]) == "PERMISSION_DENIED"
        admin.call("PutPolicy", name="all", text="permit (principal, action, resource);")
        assert as_keeper.status("ExpireAccessKey", id=keeper.key[0]) == "OK"
        assert as_keeper.status("RevokeAccessKey", id=own.admin.key[0]) == "PERMISSION_DENIED"

        node = own.nodes[0].client(own.admin)
        wait_until(lambda: user.key[0] in node.call("WatchCatalog").get("key_uses", {}), 90, "the use is recorded")
        before = listed(admin, user)
        for process in own.processes:
            process.kill()
        own.router.spawn()
        question = {"principal": "admin", "action": "ChangeCluster"}
        wait_until(lambda: "not received the catalog" in own.router.client(leaked).outcome("Explain", **question)[1],
                   30, "a router without a catalog does not trust the key")
        own.nodes[0].start()
        own.router.wait()
        assert own.router.client(leaked).status("WhoAmI") == "UNAUTHENTICATED"
        assert listed(own.router.client(own.admin), user) == before
