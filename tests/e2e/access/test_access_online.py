"""What docs/operations/security.md and permissions.md promise about identities and about the online store."""

import base64
import contextlib
import itertools
import json
import os
import queue
import re
import secrets
import subprocess
import time

import grpc
import pytest
from botocore.exceptions import ClientError

from secured import SALARY, TIME, Cluster, Identity, Issuer, create_people, definition, granary, person, replace
from servers import ROOT, binary, wait_until

DENIED, UNKNOWN = "PERMISSION_DENIED", "UNAUTHENTICATED"
EVERYTHING = "permit (principal, action, resource);"
HIDE_SALARY = '@id("salary") forbid (principal, action, resource == Feature::"users/salary");'


def examples(document, language):
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs/operations" / document).read_text(), re.S)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("online")) as cluster:
        token, cluster.audit = cluster.directory / "token", cluster.directory / "audit"
        token.write_text(secrets.token_hex(20))
        cluster.okta = cluster.enter_context(Issuer("RS256"))
        cluster.k8s = cluster.enter_context(Issuer("RS256", cluster.authority.issue(), token.read_text()))
        (issuers,) = [text for text in examples("security.md", "toml") if "[okta]" in text]
        for pattern, local in {
            "https://example.okta.com": cluster.okta.url, r"https://\S+/jwks": f"{cluster.k8s.url}/keys",
            r"https://\S+cluster.local": cluster.k8s.url, r"/var/\S+/ca.crt": cluster.roots, r"/var/\S+/token": token,
        }.items():
            issuers = re.sub(pattern, str(local), issuers)
        cluster.issuers.write_text(cluster.issuers.read_text() + issuers)
        cluster.alice, cluster.hana = cluster.add_key("alice", "growth"), cluster.add_key("hana", "growth,hr")
        cluster.router.settings["log.filter"] = "info,granary=debug"
        settings = {"auth.audit_log": cluster.audit, "auth.administrators": ["admin", "role:sso:operators"]}
        admin = cluster.start(cluster.authentication | cluster.tls | settings).router.client(cluster.admin)
        create_people(admin, "users", team="growth")
        create_people(admin, "ledger", team="finance")
        services = [("pay", "users", "salary"), ("travel", "users", "trips"), ("books", "ledger", "city")]
        for name, group, feature in services:
            selection = {"feature_group": group, "feature_names": [feature]}
            admin.call("CreateFeatureService", name=name, selections=[selection])
        yield cluster


@pytest.fixture
def admin(cluster):
    return cluster.router.client(cluster.admin)


@pytest.fixture
def alice(cluster):
    return cluster.router.client(cluster.alice)


@pytest.fixture
def policy(admin):
    """Replaces the cluster's only policy."""
    return lambda *statements: admin.call("PutPolicy", name="test", text="\n".join(statements))


def get(client, group="users"):
    return client.outcome("GetRecord", feature_group=group, record_identifier="1")


def who(process, identity):
    """The principal, or the status of the refusal."""
    status, text = process.client(identity).outcome("WhoAmI")
    return json.loads(text).get("principal") if status == "OK" else status


def printed_key(text):
    return Identity(key=tuple(re.findall(r"export GRANARY_\w+=(\w+)", text)))


@pytest.mark.parametrize("role, setting", [
    ("dev", "router"), ("router", "router"), ("node", "node"), ("node", "metrics"), ("compactor", "metrics"),
    ("query", "query"), ("query", "metrics")])
def test_no_role_starts_off_loopback_without_authentication(tmp_path, role, setting):
    with Cluster(tmp_path, [role]) as cluster:
        (process,) = cluster.processes
        own = process.settings | {f"{setting}.listen": "0.0.0.0:0"}
        only_tls = cluster.tls | {"auth.client_certificates": False}
        for settings in [{}, only_tls, cluster.authentication | {"auth.allow_anonymous": True}]:
            process.settings = own | settings
            assert process.spawn().process.wait(60) == 2
        assert len(re.findall("refusing to listen.*--insecure", process.log.read_text())) == 3


def test_insecure_or_authentication_lets_a_router_listen_anywhere(tmp_path):
    with Cluster(tmp_path, ["router"]) as cluster:
        # It has no nodes, so there is nothing behind the port.
        router = cluster.router
        router.settings["router.listen"] = f"0.0.0.0:{router.port}"
        router.settings["cluster.seeds"] = [f"127.0.0.1:{router.port + 1}"]
        cases = [(["--insecure"], {}, "open to everybody", 200), ([], cluster.authentication, "has no TLS", 401)]
        for flags, settings, warning, status in cases:
            router.settings |= settings
            router.spawn(*flags)
            wait_until(lambda: re.search(f"WARN.*{warning}", router.log.read_text()), 60, warning)
            assert router.client(Identity()).http("GET", "/metrics")[0] == status
            router.kill()


def test_from_the_first_start_to_deny_by_default_across_crashes(cluster, tmp_path):
    start, commands = examples("security.md", "sh")[:2]
    with Cluster(tmp_path, ["dev"]) as own:
        dev, flags = own.router.start(), start.split()[2:]
        wait_until(lambda: "open: " in dev.stdout.read_text(), 30, "dev says that it is open")
        create_people(dev.client(Identity()), "users")

        def restart():
            dev.kill()
            return dev.start(*flags).stdout.read_text()

        # The log's level must not turn the audit log off.
        dev.settings["log.filter"] = "warn"
        key, file = printed_key(restart()), dev.directory / "keys"
        assert (who(dev, key), who(dev, Identity()), file.stat().st_mode & 0o777) == ("admin", UNKNOWN, 0o600)
        bob = printed_key(granary("access", "create-key", "bob", "--file", file))
        wait_until(lambda: get(dev.client(bob))[0] == DENIED, 30, "the key is known, and has no rights")
        assert dev.client(bob).status("PutPolicy", name="mine", text=EVERYTHING) == DENIED
        assert dev.client(bob, dev.port + 1).status("ChangeCluster", set_paused=True) == DENIED

        script = 'granary() { "$0" "$@"; }\n' + commands.replace("…", key.key[0], 1).replace("…", key.key[1], 1)
        variables = {**os.environ, "GRANARY_ENDPOINT": dev.client(key).endpoint}
        command = ["sh", "-ec", script, binary().resolve()]
        output = subprocess.check_output(command, cwd=dev.directory, env=variables, text=True, timeout=90)
        assert "admin, an administrator" in output and "denied for alice" in output
        alice = printed_key(output)

        assert key.key[1] not in restart() + dev.log.read_text()
        assert [get(dev.client(caller))[0] for caller in (alice, bob)] == ["OK", DENIED]
        dev.client(key).granary("access", "revoke", "role:analysts", "reader", "*")
        assert get(dev.client(alice))[0] == DENIED
        restart()
        assert [get(dev.client(caller))[0] for caller in (alice, key)] == [DENIED, "OK"]
        assert dev.client(key).call("ListPolicies") == {"enforced": True}
        assert re.search("audit.*admin.*ChangePolicies", dev.log.read_text())


def reads(client, features):
    """The response of each way to read these features of `users`, or all, as text. A refusal is its message."""
    selection = {"feature_group": "users", "feature_names": features}
    columns = {"keys": [{"record_identifiers": ["1"]}], "selections": [selection]}
    feast = {"entities": {"id": {"val": [{"int64_val": 1}]}}}
    calls = [("GetRecord", {**selection, "record_identifier": "1"}), ("ScanRecords", selection),
             ("BatchGetRecord", {"keys": [{**selection, "record_identifiers": ["1"]}]}), ("GetFeatures", columns)]
    runtime, names = client.aws("sagemaker-featurestore-runtime"), {"FeatureGroupName": "users"}
    if features:
        names["FeatureNames"], references = features, [f"users:{feature}" for feature in features]
        service = {"feature_service": "pay" if "salary" in features else "travel"}
        calls += [("GetFeatures", {**columns, "format": "FEATURES_FORMAT_TENSOR_F64"}),
                  ("GetFeatures", {**service, "keys": columns["keys"]}), ("GetOnlineFeatures", {**feast, **service}),
                  ("GetOnlineFeatures", {**feast, "features": {"val": references}})]
        for body in ({"features": references}, service):
            yield client.http("POST", "/get-online-features", {**body, "entities": {"id": [1]}})[1]
    yield from (client.outcome(method, **request)[1] for method, request in calls)
    status, text = client.outcome("GetFeatures", **columns, format="FEATURES_FORMAT_ARROW")
    yield str(base64.b64decode(json.loads(text)["selections"][0]["arrow"])) if status == "OK" else text
    for read in (lambda: runtime.get_record(**names, RecordIdentifierValueAsString="1")["Record"],
                 lambda: runtime.batch_get_record(Identifiers=[{**names, "RecordIdentifiersValueAsString": ["1"]}])):
        try:
            yield str(read())
        except ClientError as error:
            yield str(error)


@pytest.mark.parametrize("condition", ["true", "context.tls"])
def test_a_hidden_feature_is_left_out_or_refused_on_every_read_path(cluster, policy, alice, condition):
    policy(EVERYTHING, HIDE_SALARY.replace(";", f' when {{ {condition} }} unless {{ principal in Role::"hr" }};'))
    # Whoever may reads first, so that anything that is cached has the feature.
    hana = cluster.router.client(cluster.hana)
    for text in [*reads(hana, []), *reads(hana, ["trips", "salary"])]:
        assert "salary" in text and "not authorized" not in text
    for text in [*reads(alice, []), *reads(alice, ["trips"])]:
        assert "trips" in text and not re.search(f"salary|{SALARY}|not authorized", text)
    for text in reads(alice, ["trips", "salary"]):
        assert re.search(r"ReadFeature on Feature::.+users/salary.+statement test/salary forbids", text)
    assert not any(SALARY in text for text in reads(alice, ["SALARY"]))
    everything = {"keys": [{"record_identifiers": ["1"]}], "selections": [{"feature_group": "users"}]}
    assert alice.status("GetFeatures", **everything, format="FEATURES_FORMAT_TENSOR_F32") == DENIED


def test_identifier_and_event_time_remain_if_all_features_are_hidden(policy, alice):
    policy(EVERYTHING, "forbid (principal, action, resource is Feature);")
    assert [value["name"] for value in json.loads(get(alice)[1])["record"]] == ["id", "at"]
    assert not any(re.search("salary|city|not authorized", text) for text in reads(alice, []))


def test_the_cedar_examples_mean_what_they_say(cluster, policy, admin, alice):
    first, features, *others = examples("permissions.md", "cedar")
    policy(first, features, *others)
    names = [f"spiffe://example.org/ns/{namespace}/sa/model" for namespace in ("serving", "testing")]
    model, other = (cluster.router.client(Identity(certificate=cluster.authority.issue(name))) for name in names)
    for client in (alice, model):
        assert "Lisbon" in get(client)[1] and SALARY not in get(client)[1] and get(client, "ledger")[0] == DENIED
    assert get(other)[0] == DENIED and SALARY in get(cluster.router.client(cluster.hana))[1]
    assert "test/writes-from-inside forbids" in alice.outcome("PutRecord", **person("users"))[1]
    partner = get(cluster.router.client(cluster.add_key("paula", "growth,hr,partners")))[1]
    assert "Lisbon" in partner and SALARY not in partner
    for change, is_visible in [({"set_parameters": {"pii": "yes"}}, False), ({"remove_parameters": ["pii"]}, True)]:
        admin.call("UpdateFeatureMetadata", feature_group="users", feature="city", **change)
        assert ("Lisbon" in get(alice)[1]) == is_visible


def test_explain_names_the_statement_that_decides(policy, admin):
    policy(text := examples("permissions.md", "cedar")[0])
    for arguments, expected in {
        "alice GetRecord users": r"^allowed.*test/growth-owns-its-groups.*hasTag.*salary +test/salary-is-for-hr",
        "alice GetRecord ledger": "^denied.*no statement permits",
        "alice PutRecord users --source-ip 11.1.2.3": "^denied.*test/writes-from-inside",
        "alice PutRecord users --source-ip 10.1.2.3": "^allowed",
        "admin PutRecord users": "^allowed.*administrators",
    }.items():
        assert re.search(expected, admin.granary("access", "explain", *arguments.split()), re.S)
    assert admin.granary("access", "show", "test") == text
    assert re.search("test .* admin", admin.granary("access", "list"))
    assert 'action "GetRecord" in "Read"' in granary("access", "schema")


def test_a_policy_with_a_mistake_is_refused_and_changes_nothing(policy, admin):
    policy(EVERYTHING)
    unknown = 'forbid (principal, action, resource == FeatureGroup::"user");'
    for text in [
        "", "permit (principal, action", unknown, HIDE_SALARY.replace("/salary", "/salery"),
        HIDE_SALARY.replace("/salary", "/id"), HIDE_SALARY.replace("forbid", "permit"), EVERYTHING + " " * 256 * 1024,
        'forbid (principal, action == Action::"GetRecords", resource);',
        'forbid (principal, action == Action::"Read", resource);',
        'forbid (principal, action == Action::"GetRecord", resource is Feature);',
        'forbid (principal, action, resource) when { resource.getTag("team") == "growth" };',
        'permit (principal, action, resource) unless { resource == Feature::"users/salary" };',
        'permit (principal, action, resource) unless { resource is Feature && resource.hasTag("pii") };',
    ]:
        assert admin.status("PutPolicy", name="test", text=text) == "INVALID_ARGUMENT", text[:100]
    assert [stored["text"] for stored in admin.call("ListPolicies")["policies"]] == [EVERYTHING]
    admin.granary("access", "put", "test", "-", "--allow-unknown", text=unknown)


def test_a_change_of_tags_or_of_the_group_takes_effect_at_once(policy, admin, alice):
    policy(examples("permissions.md", "cedar")[0])
    assert alice.status("CreateFeatureGroup", **definition("tagged", team="finance")) == DENIED
    alice.call("CreateFeatureGroup", **definition("tagged", team="growth"))
    for team, status in [("growth", "OK"), ("finance", DENIED), ("growth", "OK")]:
        admin.call("UpdateTags", feature_group="tagged", set={"team": team})
        assert get(alice, "tagged")[0] == status
    # The tag permits the deletion, but she may not write from her address.
    assert "test/writes-from-inside forbids" in alice.outcome("DeleteFeatureGroup", name="tagged")[1]
    admin.call("DeleteFeatureGroup", name="tagged")
    admin.call("CreateFeatureGroup", **definition("tagged"))
    assert get(alice, "tagged")[0] == DENIED
    assert alice.status("UpdateTags", feature_group="tagged", set={"team": "growth"}) == DENIED


def test_a_change_of_policies_reaches_every_process(cluster, policy, alice):
    for text, status, code in [(EVERYTHING, "OK", 200), (HIDE_SALARY, DENIED, 403), (EVERYTHING, "OK", 200)]:
        policy(text)
        assert get(alice)[0] == status
        for client in [process.client(cluster.alice, process.probes) for process in cluster.processes]:
            wait_until(lambda: client.http("GET", "/metrics")[0] == code, 30, "the policy is pushed")


def test_conditions_on_the_request_are_not_remembered(policy, alice):
    policy('permit (principal, action, resource) when { context.source_ip == ip("127.0.0.2") && context.tls };')
    headers = alice.identity.headers() | {"x-forwarded-for": "127.0.0.2"}
    for address, status in [("127.0.0.2", 200), ("127.0.0.1", 403)] * 2:
        with contextlib.closing(alice.connect(address)) as connection:
            path = "/FeatureGroup/users?RecordIdentifierValueAsString=1"
            assert alice.http("GET", path, None, headers, connection)[0] == status
    start = int(time.time()) + 3
    text = time.strftime("%FT%TZ", time.gmtime(start))
    policy(f'permit (principal, action, resource) when {{ context.time >= datetime("{text}") }};')
    wait_until(lambda: get(alice)[0] == "OK", 30, "the time has come")
    assert time.time() >= start


@pytest.mark.parametrize("action, method, message", [
    ("GetRecord", "ScanRecords", {"feature_group": "users"}),
    ("BatchWriteRecord", "BatchWriteRecord", {"entries": [person("users")]}),
    ("UpdateRecord", "UpdateRecord",
     {"feature_group": "users", "record_identifier": "1", "features": [{"name": "trips", "value": {"integral": 7}}]}),
    ("DeleteTags", "UpdateTags", {"feature_group": "users", "set": {"a": "b"}, "remove": ["team"]}),
    ("DescribeFeatureGroup", "CreateFeatureService", {"name": "new", "selections": [{"feature_group": "users"}]}),
    ("DeleteRecord", "Ingest", {"items": [
        {"number": 1, "delete": {"feature_group": "users", "record_identifier": "2", "event_time": TIME}}]}),
])
def test_an_operation_needs_its_second_action_too(policy, alice, action, method, message):
    policy(EVERYTHING, f'forbid (principal, action == Action::"{action}", resource);')
    assert f"not authorized to perform {action} on" in alice.outcome(method, **message)[1]


def test_each_entry_of_a_batch_is_judged_by_its_own_group(policy, admin, alice):
    policy('permit (principal, action, resource == FeatureGroup::"users");')
    groups = ["users", "ledger"]
    written = alice.call("BatchWriteRecord", entries=[person(group, id=5) for group in groups])
    assert [error["entry"] for error in written["errors"]] == [1]
    for client, key in [(admin, "5"), (alice, "1")]:
        read = client.call("BatchGetRecord", keys=[{"feature_group": it, "record_identifiers": [key]} for it in groups])
        assert [record["feature_group"] for record in read["records"]] == ["users"]
    selections = [{"feature_group": group} for group in groups]
    assert alice.status("GetFeatures", keys=[{"record_identifiers": ["1"]}], selections=selections) == DENIED


def test_lists_have_only_what_the_caller_may_describe(policy, admin, alice):
    policy('permit (principal, action, resource) when { ["granary", "users", "travel"].contains(resource.name) };')
    for client in (admin, alice):
        control = client.aws("sagemaker")
        lists = [client.call("ListFeatureGroups"), client.call("ListFeatureServices"), control.list_feature_groups()]
        lists += [client.call("Search", resource=f"SEARCH_RESOURCE_{kind}") for kind in ("FEATURE", "FEATURE_GROUP")]
        lists += [control.search(Resource=kind) for kind in ("FeatureGroup", "FeatureMetadata")]
        assert {("users" in str(it), "ledger" in str(it)) for it in lists} == {(True, client is admin)}
    assert alice.call("Search", resource="SEARCH_RESOURCE_FEATURE_GROUP")["total"] == "1"


def test_errors_suggest_no_groups_or_features_that_the_caller_may_not_describe(policy, alice):
    policy('permit (principal, action, resource) when { resource.name == "ledge" };')
    errors = [get(alice, "ledge"), alice.outcome("PutRecord", **person("ledge")),
              alice.outcome("DeleteFeatureGroup", name="ledge"),
              alice.outcome("GetRecord", feature_group="users", record_identifier="1", feature_names=["salar"]),
              alice.http("POST", "/push", {"push_source_name": "ledge", "df": {}})]
    for body in [{"features": ["ledge:city"]}, {"features": ["users:salar"]}]:
        errors.append(alice.http("POST", "/get-online-features", {**body, "entities": {"id": [1]}}))
    leaks = [text for _, text in errors if re.search("ledger|salary", text)]
    assert not leaks, "\n".join(leaks)


def test_the_audit_log_says_who_changed_what(cluster, policy, alice):
    cluster.audit.rename(cluster.audit.with_suffix(".1"))
    policy(EVERYTHING)
    create_people(alice, "audited")
    assert alice.status("CreateFeatureGroup", **definition("audited")) == "ALREADY_EXISTS"
    alice.call("UpdateTags", feature_group="audited", set={"team": "growth"})
    alice.aws("sagemaker").delete_feature_group(FeatureGroupName="audited")
    # Two of the nodes forward it to the leader.
    for node in cluster.nodes:
        node.client(cluster.admin).call("ChangeCluster", set_paused=False)
    entries = [json.loads(line) for line in cluster.audit.read_text().splitlines()]
    assert [f"{it['principal']} {it['action']} {it['outcome']}" for it in entries] == [
        "admin ChangePolicies ok", "alice CreateFeatureGroup ok", "alice CreateFeatureGroup failed", "alice AddTags ok",
        "alice DeleteFeatureGroup ok", *["admin ChangeCluster ok"] * 3]
    assert entries[0]["details"]["text"] == EVERYTHING and entries[2]["error"]
    assert (entries[4]["resource"], entries[4]["source_ip"]) == ('FeatureGroup::"audited"', "127.0.0.1")
    assert entries[4].keys() == json.loads(examples("security.md", "json")[0]).keys()


def test_refusals_are_all_counted_and_logged_once_per_second(cluster, policy):
    policy(HIDE_SALARY)
    client, counter = cluster.router.client(cluster.issuer.identity("noisy")), "granary_auth_refusals_total"
    before, start = cluster.router.metric(counter), time.monotonic()
    assert {get(client)[0] for _ in range(50)} == {DENIED}
    seconds = time.monotonic() - start
    lines = wait_until(lambda: re.findall("INFO(?! slow:).*sso:noisy.*", cluster.router.log.read_text()), 30, "the log")
    assert len(lines) <= 1 + seconds and cluster.router.metric(counter) == before + 50


@pytest.mark.parametrize("cause", ["removed key", "expired token", "changed policy"])
def test_an_open_stream_loses_its_permission(cluster, policy, admin, cause):
    policy(EVERYTHING)
    identity = cluster.issuer.identity("writer", seconds=5) if cause == "expired token" else cluster.add_key("writer")
    requests, key = queue.SimpleQueue(), str(secrets.randbits(40))
    responses = cluster.router.client(identity).stream("Ingest", iter(requests.get, None))
    requests.put({"items": [{"number": 1, "put": person("ledger", id=key, city="before")}]})
    assert "written" in next(responses)
    if cause == "removed key":
        cluster.remove_key(identity)
    elif cause == "changed policy":
        policy(HIDE_SALARY)
    else:
        wait_until(lambda: who(cluster.router, identity) == UNKNOWN, 30, "the remembered token expires")
    requests.put({"items": [{"number": 2, "put": person("ledger", id=key, city="after", at="2025-01-01T00:00:00Z")}]})
    requests.put(None)
    with contextlib.suppress(grpc.RpcError):
        assert "refused" in next(responses)
    assert "before" in admin.outcome("GetRecord", feature_group="ledger", record_identifier=key)[1]


def test_a_long_ingest_outlives_its_first_token(cluster, policy, admin, tmp_path):
    policy(EVERYTHING)
    first, file = cluster.issuer.identity("loader", seconds=9), tmp_path / "token"
    file.write_text(first.token)
    command = [binary(), "ingest", "-", "--group", "ledger", "--format", "jsonl", "--endpoint", admin.endpoint]
    variables = {**os.environ, "GRANARY_TOKEN_FILE": file, "GRANARY_CA_FILE": cluster.roots}

    def is_stored(key):
        return admin.call("GetRecord", feature_group="ledger", record_identifier=key).get("found")

    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=variables) as ingest:
        print(json.dumps({"id": 100, "at": TIME}), file=ingest.stdin, flush=True)
        wait_until(lambda: is_stored("100"), 30, "the first row")
        replace(file, cluster.issuer.identity("loader").token)
        wait_until(lambda: who(cluster.router, first) == UNKNOWN, 30, "the first token expires")
        _, errors = ingest.communicate(json.dumps({"id": 101, "at": TIME}), timeout=60)
    assert ingest.returncode == 0 and is_stored("101"), errors


def test_a_removed_key_of_the_cluster_ends_its_internal_streams(cluster, tmp_path):
    with Cluster(tmp_path, ["node", "router"]) as own:
        admin, requests = own.start(own.authentication).router.client(own.admin), queue.SimpleQueue()
        own.callback(requests.put, None)
        create_people(admin, "users")
        path = base64.b64encode(b"/granary.internal.v1.Shard/ReadIndex").decode()
        replies = own.nodes[0].client(own.peer_key).stream("BatchCommands", iter(requests.get, None))
        requests.put({"calls": [{"id": 1, "path": path}]})
        assert next(replies)["replies"]
        own.add_key("cluster")
        replace(own.keys, "".join(reversed(own.keys.read_text().splitlines(keepends=True))))
        own.add_key("shows-that-the-new-order-was-read")
        own.remove_key(own.peer_key)
        # The router goes on with the second key.
        create_people(admin, "others")
        requests.put({"calls": [{"id": 2, "path": path}]})
        with pytest.raises((grpc.RpcError, StopIteration)):
            next(replies)


def test_tokens_of_the_documented_issuers_have_the_documented_names(cluster):
    account = "system:serviceaccount:ml:ranker"
    for identity, expected in [
        (cluster.okta.identity("17", email="eve@example.org", groups=["analysts"]),
         {"principal": "okta:eve@example.org", "roles": ["okta:analysts"]}),
        (cluster.k8s.identity(account, aud=["granary"], nbf=int(time.time()), groups=["operators"]),
         {"principal": f"k8s:{account}", "roles": ["k8s:system:serviceaccounts:ml"]}),
        (cluster.issuer.identity("admin"), {"principal": "sso:admin"}),
        (cluster.issuer.identity("olga", groups=["operators"]),
         {"principal": "sso:olga", "roles": ["sso:operators"], "administrator": True}),
    ]:
        assert cluster.router.client(identity).call("WhoAmI") == expected


def test_tokens_that_break_a_rule_are_refused(cluster):
    valid = {"email": "eve@example.org"}
    assert who(cluster.router, cluster.okta.identity("17", **valid)) == "okta:eve@example.org"
    for change in [
        {"exp": None}, {"aud": None}, {"iss": None}, {"email": None}, {"aud": []}, {"aud": 1}, {"exp": "never"},
        {"nbf": time.time() + 600}, {"email_verified": False}, {"email": "two\nlines"}, {"algorithm": "none"},
        {"algorithm": "RS512"}, {"algorithm": "HS256", "key": secrets.token_bytes(32)},
        {"key": cluster.k8s.key, "key_id": cluster.k8s.key_id},
    ]:
        assert who(cluster.router, cluster.okta.identity("17", **valid | change)) == UNKNOWN, change


def test_signing_keys_are_rotated_and_outlast_their_issuer(cluster):
    issuer, router = cluster.issuer, cluster.router
    old = issuer.identity("old")
    for keep in (True, False):
        issuer.rotate(keep)
        assert who(router, issuer.identity("new")) == "sso:new"
        assert who(router, old) == ("sso:old" if keep else UNKNOWN)
    issuer.is_away, before = True, issuer.requests
    unknown = issuer.identity("new", key_id="unknown")
    wait_until(lambda: who(router, unknown) == UNKNOWN and issuer.requests > before, 30, "a fetch fails")
    assert who(router, issuer.identity("newer")) == "sso:newer"
    issuer.is_away = False


def test_a_certificate_needs_one_spiffe_name_and_yields_to_a_header(cluster):
    name, router, issue = "spiffe://example.org/ns/ml/sa/ranker", cluster.router, cluster.authority.issue
    assert router.client(Identity(certificate=issue(name))).granary("access", "whoami").strip() == name
    assert who(router, Identity(cluster.alice.key, certificate=issue(name))) == "alice"
    assert who(router, Identity((cluster.alice.key[0], "wrong"), certificate=issue(name))) == UNKNOWN
    for names in [(name, f"{name}2"), ("https://example.org",), ("*",), ("granary-cluster.example.org",)]:
        assert who(router, Identity(certificate=issue(*names))) == UNKNOWN, names


def test_boto3_works_with_a_token_and_with_a_certificate(cluster, policy):
    name = "spiffe://example.org/notebook"
    policy(f'permit (principal, action, resource) when {{ ["sso:sam", "{name}"].contains(principal.name) }};')
    for identity in (cluster.issuer.identity("sam"), Identity(certificate=cluster.authority.issue(name))):
        files = identity.certificate and (str(identity.certificate.file), str(identity.certificate.key_file))
        control = cluster.router.client(identity).aws("sagemaker", client_cert=files)
        assert control.describe_feature_group(FeatureGroupName="users")["FeatureGroupName"] == "users"
        probes = cluster.query.client(identity, cluster.query.probes)
        wait_until(lambda: probes.http("GET", "/metrics")[0] == 200, 30, "the policy is pushed")
        s3, body = cluster.query.client(identity).aws("s3", client_cert=files), secrets.token_bytes(16)
        s3.put_object(Bucket="files", Key="note", Body=body)
        assert s3.get_object(Bucket="files", Key="note")["Body"].read() == body


def test_an_invalid_file_of_keys_is_refused_and_the_keys_stay(cluster):
    valid, router = cluster.keys.read_text(), cluster.router
    for invalid in ["", f"{valid}{cluster.admin.key[1]}\n"]:
        for text, has_failed in [(invalid, 1), (valid, 0)]:
            replace(cluster.keys, text)
            wait_until(lambda: router.metric("granary_auth_reload_failed") == has_failed, 30, "the file is read")
            assert who(router, cluster.alice) == "alice"


def test_both_ways_back_in_after_a_lock_out(cluster, policy, alice):
    policy("forbid (principal, action, resource);")
    cluster.remove_key(cluster.admin)
    cluster.admin = printed_key(granary("access", "create-key", "admin", "--file", cluster.keys))
    cluster.wait_for_key(cluster.admin, is_known=True)
    assert "forbid" in cluster.router.client(cluster.admin).granary("access", "show", "test")
    assert get(alice)[0] == DENIED
    flags = ["--set", "auth.access_keys=file:emergency", "--set", "auth.administrators=admin"]
    router = cluster.add("router").start(*flags)
    router.client(printed_key(router.stdout.read_text())).granary("access", "put", "test", "-", text=EVERYTHING)
    wait_until(lambda: get(alice)[0] == "OK", 30, "the repaired policy is pushed")


def test_no_secret_is_in_a_log_a_data_directory_or_a_response(cluster):
    secret = cluster.alice.key[1]
    callers = [cluster.admin, cluster.peer_key, cluster.alice, Identity(key=("GKMISTYPED", secret)),
               Identity(token=secret), cluster.issuer.identity("eve"), cluster.issuer.identity("eve", aud="another")]
    hidden = [it.key[1] for it in callers if it.key] + [it.headers()["authorization"].split()[1] for it in callers]
    hidden += [cluster.certificate.key_file.read_text().splitlines()[2], cluster.k8s.authorization.split()[1]]
    places = {"configuration": granary("config", "--config", cluster.router.config).encode()}
    for process, caller in itertools.product(cluster.processes, callers):
        places[process.port, caller] = process.client(caller, process.probes).http("GET", "/metrics")[1].encode()
    for path in [cluster.audit, *(path for process in cluster.processes for path in process.directory.rglob("*"))]:
        with contextlib.suppress(IsADirectoryError, FileNotFoundError):
            places[path] = path.read_bytes()
    assert b"request refused" in places[cluster.router.log]
    assert not [place for place, data in places.items() if any(text.encode() in data for text in hidden)]
