"""Nobody but the administrator starts with rights; ready-made roles; explanations that agree with the API."""

import json

import pytest
import secured
from secured import create_people, definition, person

GET = {"feature_group": "people", "record_identifier": "1"}
DELETE = {**GET, "record_identifier": "9", "event_time": secured.TIME}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured.Cluster(tmp_path_factory.mktemp("grants"), ["dev"]) as cluster:
        cluster.issuers.write_text(cluster.issuers.read_text().replace('"groups"', '"realm_access.roles"'))
        cluster.root = cluster.start(cluster.authentication).router.client(cluster.admin)
        for name in ("people", "secrets"):
            create_people(cluster.root, name)
        yield cluster


def rights(client, group="people"):
    calls = {
        "get": ("GetRecord", {**GET, "feature_group": group}),
        "sql": ("Sql", {"sql": f"SELECT count(*) FROM {group}"}),
        "put": ("PutRecord", person(group, id=2)),
        "tag": ("UpdateTags", {"feature_group": group, "set": {"a": "b"}}),
    }
    statuses = {name: client.status(method, **request) for name, (method, request) in calls.items()}
    assert set(statuses.values()) <= {"OK", "PERMISSION_DENIED"}, statuses
    return " ".join(name for name, status in statuses.items() if status == "OK")


@pytest.mark.parametrize(
    "role, expected", [("reader", "get sql"), ("writer", "get sql put"), ("owner", "get sql put tag")]
)
def test_a_new_key_has_only_the_role_that_it_is_granted(cluster, role, expected):
    client = cluster.router.client(cluster.add_key(f"new-{role}"))
    assert rights(client) == "" and client.status("DeleteFeatureGroup", name="people") == "PERMISSION_DENIED"
    cluster.root.granary("access", "grant", f"new-{role}", role, "peo*")
    assert (rights(client), rights(client, "secrets")) == (expected, "")
    assert (client.status("CreateFeatureGroup", **definition(f"peo-{role}")) == "OK") == (role == "owner")
    client.granary("access", "grant", f"new-{role}", "owner", "secrets", code=6)
    cluster.root.granary("access", "revoke", f"new-{role}", role, "peo*")
    assert rights(client) == ""


def test_a_mistyped_grant_is_refused(cluster):
    cluster.add_key("typist")
    assert "typits" in cluster.root.granary("access", "grant", "typits", "reader", "people", code=3)
    assert "poeple" in cluster.root.granary("access", "grant", "typist", "reader", "people", "poeple", code=3)
    assert "typist" not in cluster.root.granary("access", "list")


def test_nested_roles_and_a_client_id_as_audience(cluster):
    cluster.root.granary("access", "grant", "role:sso:analysts", "reader", "people")

    def token(**claims):
        return cluster.router.client(cluster.issuer.identity("ann", realm_access={"roles": ["analysts"]}, **claims))

    assert rights(token()) == rights(token(aud=None, client_id="granary")) == "get sql"
    for claims in ({"aud": None, "client_id": "other"}, {"aud": "other", "client_id": "granary"}, {"aud": None}):
        assert token(**claims).status("GetRecord", **GET) == "UNAUTHENTICATED"


def test_an_explanation_is_the_decision_for_one_key_and_one_address(cluster):
    staff, guest = cluster.add_key("sam", "staff"), cluster.add_key("sam")
    cluster.root.granary(
        "access",
        "put",
        "staff",
        "-",
        text="""
        permit (principal in Role::"staff", action, resource is FeatureGroup);
        forbid (principal in Role::"staff", action, resource == Feature::"people/salary");
        forbid (principal in Role::"staff", action == Action::"ListRecords", resource)
        unless { context.source_ip.isInRange(ip("10.0.0.0/8")) };""",
    )

    def allows(identity, action, *options):
        output = cluster.root.granary(
            "access", "explain", identity.key[0], action, "people", "--output=json", *options, code=None
        )
        return json.loads(output)["allowed"]

    for identity in (staff, guest):
        client = cluster.router.client(identity)
        for action, request in [
            ("GetRecord", GET),
            ("DeleteRecord", DELETE),
            ("Sql", {"sql": "SELECT id FROM people"}),
        ]:
            assert allows(identity, action) == (client.status(action, **request) == "OK"), action
    assert allows(staff, "GetRecord") and not any(
        allows(staff, it) for it in ("DeleteRecord", "PurgeRecord", "Load", "Sql")
    )
    assert [allows(staff, "ListRecords", f"--source-ip={it}") for it in ("10.1.1.1", "11.1.1.1")] == [True, False]
    assert "source IP" in cluster.root.granary("access", "explain", staff.key[0], "ListRecords", "people", code=2)
    assert staff.key[0] in cluster.root.granary("access", "explain", "sam", "GetRecord", "people", code=2)
