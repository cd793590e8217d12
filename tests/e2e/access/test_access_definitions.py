"""The tables of permissions in docs/reference/definitions.md and scheduled-views.md, and what lineage reveals.

test_access_views.py has the reads of views on each API.
"""

import re
import time

import pytest

from secured import DAY, Cluster, person

USERS = 'CREATE FEATURE GROUP users (id Integral KEY, "at" String EVENT TIME, city String, trips Integral, salary Integral)'
WINDOW = "CREATE FEATURE VIEW {} AS SELECT city, max(salary) OVER last ('1h') AS top FROM users GROUP BY city"
SCHEDULED = "CREATE FEATURE VIEW {} EVERY '7d' AS SELECT city, {} AS top FROM {} GROUP BY city"
SPARE = "CREATE FEATURE GROUP spare (id String KEY, x Integral{}) WITH (owner = 'risk'{})"
STORE = {
    "users": USERS,
    "spare": SPARE.format("", ""),
    "cities": WINDOW.format("cities"),
    "wages": SCHEDULED.format("wages", "max(salary)", "users"),
    "ranks": SCHEDULED.format("ranks", "min(top)", "wages"),
    "pay": "CREATE FEATURE SERVICE pay AS SELECT ranks.top",
}
NEW_GROUP = "CREATE FEATURE GROUP added (id String KEY, x Integral)"
NEW_SERVICE = "CREATE FEATURE SERVICE added AS SELECT users.trips"
CHANGED_SERVICE = STORE["pay"] + " AS highest"
CHANGED_VIEW = STORE["cities"].replace("1h", "2h")


def files(**changes):
    """The files of the store, with some statements added, replaced, or left out by `None`."""
    return [{"path": f"{name}.sql", "sql": sql} for name, sql in (STORE | changes).items() if sql]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("definitions"), ["dev"]) as cluster:
        alice = cluster.add_key("alice")
        cluster.start(cluster.authentication)
        cluster.root, cluster.alice = (cluster.router.client(who) for who in (cluster.admin, alice))
        cluster.root.call("Define", sql=USERS)
        cluster.root.call("PutRecord", **person("users"))
        cluster.root.call("ApplyDefinitions", files=files())
        for view in ("cities", "wages", "ranks"):
            cluster.root.call("RepairFeatureView", name=view)
        yield cluster


def forbid(cluster, *permissions):
    """Permits everything but administration and these, each an action and perhaps the name of a resource."""
    statements = ["permit (principal, action, resource);"]
    for action, *names in map(str.split, ["Administer", *permissions]):
        condition = "".join(f' when {{ resource.name == "{name}" }}' for name in names)
        statements.append(f'forbid (principal, action in Action::"{action}", resource){condition};')
    cluster.root.call("PutPolicy", name="test", text="\n".join(statements))


def define(sql, replace=False):
    return "Define", {"sql": sql.replace("CREATE", "CREATE OR REPLACE") if replace else sql}


def apply(**changes):
    """Also has a change that is permitted, and that must not be made alone."""
    return "ApplyDefinitions", {"files": files(first=NEW_GROUP.replace("added", "a"), **changes), "prune": True}


OVER_USERS = ["CreateFeatureGroup added", "ReadHistory users", "ReadFeature salary"]
BACKFILL = {"name": "ranks", "from_s": int(time.time()) - 15 * DAY, "to_s": int(time.time())}
# Each call, and the permissions that it needs.
NEEDS = {
    "create a window view": (define(WINDOW.format("added")), [*OVER_USERS, "DescribeFeatureGroup users"]),
    "create a scheduled view": (define(SCHEDULED.format("added", "max(salary)", "users")), OVER_USERS),
    "filter by a feature": (define(SCHEDULED.format("added", "count(*)", "users WHERE salary > 9")), OVER_USERS),
    "read a feature in a subquery": (
        define(SCHEDULED.format("added", "count(*)", "users WHERE id IN (SELECT salary FROM latest(users))")), OVER_USERS),
    "create a view of a view": (define(SCHEDULED.format("added", "max(top)", "ranks")), [*OVER_USERS, "ReadHistory wages"]),
    "change a view": (define(CHANGED_VIEW, replace=True), ["UpdateFeatureGroup cities", "ReadFeature salary"]),
    "create a service": (define(NEW_SERVICE), ["CreateFeatureService added", "DescribeFeatureGroup users"]),
    "replace a service": (define(CHANGED_SERVICE, replace=True), ["UpdateFeatureService pay"]),
    "wait for a window view": (("RepairFeatureView", {"name": "cities"}), ["DescribeFeatureGroup cities"]),
    "wait for a scheduled view": (("RepairFeatureView", {"name": "ranks@1"}), ["DescribeFeatureGroup ranks"]),
    "verify a view": (("VerifyFeatureView", {"name": "cities"}), ["ReadHistory cities", "ReadHistory users"]),
    "rebuild a view": (("RepairFeatureView", {"name": "cities", "rebuild": True}), ["UpdateFeatureGroup cities"]),
    "delete a view": (("DeleteFeatureGroup", {"name": "cities"}), ["DeleteFeatureGroup cities"]),
    "list runs": (("ListViewRuns", {"name": "ranks@1"}), ["DescribeFeatureGroup ranks"]),
    "backfill": (("Backfill", BACKFILL), ["ReadHistory ranks", "ReadHistory users", "WriteHistory ranks", "WriteHistory wages"]),
    "export": (("ExportDefinitions", {}), ["ListFeatureGroups", "ListFeatureServices"]),
    "see the whole lineage": (("GetLineage", {}), ["ListFeatureGroups", "ListFeatureServices"]),
    "plan": (("PlanDefinitions", {"files": files()}),
             ["PlanDefinitions", "DescribeFeatureGroup spare", "DescribeFeatureGroup cities", "DescribeFeatureService pay"]),
    "apply a new group": (apply(added=NEW_GROUP), ["PlanDefinitions", "CreateFeatureGroup added"]),
    "apply a new view": (apply(added=SCHEDULED.format("added", "max(salary)", "users")), OVER_USERS),
    "apply a new service": (apply(added=NEW_SERVICE), ["CreateFeatureService added"]),
    "apply a new feature": (apply(spare=SPARE.format(", y String", "")), ["UpdateFeatureGroup spare"]),
    "apply a comment": (apply(spare=SPARE.format(" COMMENT 'x'", "")), ["UpdateFeatureMetadata spare"]),
    "apply a tag": (apply(spare=SPARE.format("", ", tags = (tier = 'gold')")), ["AddTags spare"]),
    "apply without a tag": (apply(spare=STORE["spare"].split(" WITH")[0]), ["DeleteTags spare"]),
    "apply a retention": (apply(spare=SPARE.format("", ", retention = '9d'")), ["PurgeRecord spare"]),
    "apply a changed view": (apply(cities=CHANGED_VIEW), ["UpdateFeatureGroup cities"]),
    "apply a changed service": (apply(pay=CHANGED_SERVICE), ["UpdateFeatureService pay"]),
    "prune": (apply(spare=None, cities=None, pay=None),
              ["DeleteFeatureGroup spare", "DeleteFeatureGroup cities", "DeleteFeatureService pay"]),
}


@pytest.mark.parametrize("what", NEEDS)
def test_a_call_without_one_of_its_permissions_is_refused_and_changes_nothing(cluster, what):
    (method, request), permissions = NEEDS[what]

    def state():
        return [cluster.root.call(it) for it in ("ListFeatureGroups", "ListFeatureServices", "GetLineage")]

    before = state()
    for permission in permissions:
        forbid(cluster, permission)
        status, text = cluster.alice.outcome(method, **request)
        assert status == "PERMISSION_DENIED" and "forbids it" in text, (permission, status, text)
    assert state() == before and not cluster.alice.call("ListJobs")


def test_what_may_not_be_described_is_neither_named_nor_pruned(cluster):
    alice = cluster.alice
    forbid(cluster, "Describe spare", "Describe cities", "Describe pay")
    request = {"files": files(spare=None, cities=None, pay=None), "prune": True}
    changed = files(spare=None, cities=None, pay=None, ranks=SCHEDULED.format("ranks", "sum(top)", "wages"))
    for status, text in [
        alice.outcome("ExportDefinitions"), alice.outcome("GetLineage"), alice.outcome("GetLineage", name="users"),
        alice.outcome("PlanDefinitions", files=changed), alice.outcome("ApplyDefinitions", **request),
    ]:
        assert status == "OK" and not re.search("spare|cities|pay", text), text
    assert not cluster.root.call("PlanDefinitions", files=files()).get("differs")


def test_lineage_ends_at_what_may_not_be_described(cluster):
    def ids(client, name):
        return [node["id"] for node in client.call("GetLineage", name=name)["nodes"]]

    spine = "SELECT 'Lisbon' AS city, now() AS cut"
    cluster.root.granary("training-set", "--spine", spine, "--cut-off=cut", "--service=pay", "--name=march")
    forbid(cluster, "Describe wages", "ReadFeature salary", "ListFeatureGroups")
    visible = ["view:ranks@1", "service:pay@1"]
    assert ids(cluster.root, "pay") == ["group:users", "view:wages@1", *visible, "training-set:march"]
    assert ids(cluster.alice, "pay") == visible
    assert ids(cluster.alice, "users") == ["group:users", "view:cities@1"]
    missing = cluster.alice.outcome("GetLineage", name="missing")[1]
    for name in ("wages", "wages@1", "march"):
        assert cluster.alice.outcome("GetLineage", name=name) == ("NOT_FOUND", missing.replace("missing", name))
    for page in ("lineage?name=users", "groups/users", "services/pay"):
        status, text = cluster.alice.http("GET", f"/-/console/{page}")
        assert status == 200 and 'class="lineage"' in text and not re.search("wages|march", text), page
    for page in ("lineage", "groups/wages@1", "groups/wages/runs"):
        assert cluster.alice.http("GET", f"/-/console/{page}")[0] == 403, page


def test_the_rows_and_the_errors_of_runs_need_the_right_to_the_history(cluster):
    """The error of this view quotes a value. The view stays, so this is the last test."""
    root, alice = cluster.root, cluster.alice
    forbid(cluster, "ReadFeature salary")
    alice.call("ApplyDefinitions", files=files(broken=SCHEDULED.format("broken", "max(CAST(city AS int))", "users")))
    assert "Lisbon" in alice.outcome("RepairFeatureView", name="broken")[1]
    forbid(cluster, "ReadHistory users")
    for client, may_read in [(root, True), (alice, False)]:
        listed = client.call("ListViewRuns", name="broken")
        page = client.http("GET", "/-/console/groups/broken/runs")[1]
        assert listed["state"] == "failing" and "failing" in page
        assert ["Lisbon" in text for text in (listed["reason"], page)] == [may_read] * 2
        run = client.call("ListViewRuns", name="wages")["runs"][0]
        assert (run.get("rows"), run.get("removed_keys")) == (("1", "0") if may_read else (None, None))
    for method in ("RepairFeatureView", "GetFeatureViewStatus"):
        assert "Lisbon" not in alice.outcome(method, name="broken")[1]
    assert "Lisbon" not in alice.outcome("ListJobs")[1]
