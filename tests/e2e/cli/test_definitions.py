"""`granary init`, `plan`, `apply` and `export`, and the commands for versions and scheduled views.

Each test begins with a store that has no definitions.
"""

import json
import os
import re
import shlex
import subprocess

import pytest
from servers import running, wait_until
from terminal import Terminal

INVALID, NOT_FOUND, IN_USE, CONFLICT, DIFFERS = 2, 3, 5, 8, 10
USERS = "CREATE FEATURE GROUP users (id String KEY, at Timestamp EVENT TIME, age Integral, city String);"
SHOPS = "CREATE FEATURE GROUP shops (id String KEY, size Integral);"


class Project:
    """Runs commands in a directory, whose definitions are in `features`."""

    def __init__(self, server, directory):
        self.server, self.directory, self.features = server, directory, directory / "features"
        self.environment = {**os.environ, "GRANARY_ENDPOINT": server.endpoint}

    def run(self, line, *more, codes=(0,)):
        command = [self.server.program, *shlex.split(line), *more, "--timeout=200s"]
        done = subprocess.run(
            command, cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=240)
        assert done.returncode in codes, (line, done.returncode, done.stdout, done.stderr)
        return done

    def text(self, line, *more, code=0):
        return self.run(line, *more, codes=[code]).stdout

    def json(self, line, *more, code=0):
        return json.loads(self.text(line, *more, "--output=json", code=code))

    def error(self, line, code):
        return self.run(line, codes=[code]).stderr

    def write(self, path, sql):
        (self.features / path).parent.mkdir(parents=True, exist_ok=True)
        (self.features / path).write_text(sql)

    def groups(self):
        return {group["name"]: group for group in self.json("feature-group list")["feature_groups"]}

    def services(self):
        return {service["name"]: service for service in self.json("feature-service list")["feature_services"]}

    def empty_the_store(self):
        for name in self.services():
            self.run("feature-service delete", name)
        for group in sorted(self.groups().values(), key=lambda group: -group["id"]):
            self.run("feature-group delete", group["name"])


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with running(tmp_path_factory.mktemp("granary")) as server:
        yield server


@pytest.fixture
def project(server, tmp_path):
    project = Project(server, tmp_path)
    project.empty_the_store()
    return project


def actions(plan):
    return sorted((change["action"], change["name"], change["version"]) for change in plan["changes"])


def served(project, arguments):
    selections = project.json(f"get-features {arguments}")["selections"]
    return {name: value for selection in selections for name, value in selection["entities"][0]["features"].items()}


def test_the_steps_that_init_prints_work_and_a_change_is_a_new_version(project):
    plan, apply, put, get = re.findall(r"^  granary (.*)", project.text("init"), re.MULTILINE)
    planned = project.run(plan, codes=[DIFFERS])
    assert "+ create: feature group payments  (features/groups.sql:2)" in planned.stdout
    assert "4 new definitions, 2 backfills." in planned.stdout and not planned.stderr and not project.groups()
    project.run(apply)
    assert "no changes" in project.text(plan)
    subprocess.run(["bash", "-c", f'"$0" {put}', project.server.program], env=project.environment, check=True)
    project.run("feature-view wait card_activity")
    first = {"n_1h": 1, "n_7d": 1, "total_7d": 25, "usual_amount": None, "times_usual": None}
    assert served(project, get.removeprefix("get-features")) == first

    changed = (project.features / "views.sql").read_text().replace("sum(amount)", "sum(2 * amount)")
    project.write("views.sql", changed)
    for command in ["init", "export"]:
        assert "has .sql files already" in project.error(command, IN_USE)
    planned = project.text(plan, code=DIFFERS)
    assert "> new version: feature view card_activity@2" in planned and "affected services: fraud" in planned
    applied = project.json(planned.split("changes: granary ")[1], "--wait")
    assert actions(applied) == [("new version", "card_activity", 2), ("new version", "fraud", 2)]
    assert served(project, "--service fraud card=c1 --input amount=1") == first | {"total_7d": 50}
    assert served(project, "--service fraud@1 card=c1 --input amount=1") == first
    assert served(project, "--with card_activity@1:total_7d card=c1") == {"total_7d": 25}
    assert "versions  1, 2 (current)" in project.text("feature-view describe card_activity@1")
    assert project.json("feature-service describe fraud@1")["current_version"] == 2

    assert project.json("export copy")["warnings"] == []
    project.run("plan copy")
    project.error("feature-view delete card_activity@1", IN_USE)
    project.run("feature-service delete fraud@1")
    project.run("feature-view delete card_activity@1")
    project.error("feature-view delete payments", INVALID)
    assert project.json("plan --prune")["changes"] == []


def test_a_backfill_is_a_job_and_its_runs_are_listed(project):
    assert project.text("define", USERS) == "the feature groups are defined\n"
    for day, city in [(1, "Bern"), (2, "Rome")]:
        project.run(f"put users id=u{day} at=2024-01-0{day}T12:00:00Z city={city}")
    view = "CREATE FEATURE VIEW cities EVERY '1d' AS SELECT city, count(*) AS n FROM users GROUP BY city"
    assert project.text("define", view) == "feature view cities@1: n\n"
    assert project.text("feature-view list --output csv").splitlines()[1:] == ["cities,1,yes,every 1day,users,n"]

    period = "--from 2024-01-01T00:00:00.5Z --to 2024-01-03"
    assert project.text(f"backfill cities {period}") == "cities: made 2 runs with 3 rows\n"
    assert project.json(f"backfill cities {period}")["runs"] == 0
    project.run("put users id=late at=2024-01-01T13:00:00Z city=Oslo")
    job = project.text(f"feature-view backfill cities@1 {period} --replace --detach").strip()
    ended = project.json("job wait", job)
    assert (ended["kind"], ended["outcome"]["runs"], ended["outcome"]["rows"]) == ("backfill", 2, 5)
    assert job in project.text("job list cities")
    rows = [line.split(",") for line in project.text("feature-view runs cities --output csv").splitlines()]
    assert {row[0][:10]: row[4] for row in rows if row[-1] == job} == {"2024-01-02": "2", "2024-01-03": "3"}
    described = project.text("feature-view describe cities")
    assert "2024-01-02T00:00:00Z to 2024-01-03T00:00:00Z" in described and view in described


def test_wait_names_a_failing_view_and_returns_once_the_view_is_corrected(project):
    project.run("define", USERS)
    project.run("put users id=u at=2024-01-01T00:00:00Z age=0")
    views = """CREATE FEATURE VIEW copies EVERY '1d' KEY (id) AS SELECT id, x FROM ratios;
        CREATE FEATURE VIEW ratios EVERY '1d' KEY (id) AS SELECT id, 6 / age AS x FROM users"""
    project.write("all.sql", USERS + views)
    failed = project.run("apply --wait", codes=range(1, 9)).stderr
    assert 'the files are applied: feature view "ratios"' in failed and "zero" in failed
    wait_until(lambda: "`granary feature-view runs ratios@1`" in str(project.server.status()["problems"]), 30, "the status names the view")
    project.write("all.sql", USERS + views.replace("/ age", "/ (age + 2)"))
    project.run("apply --wait")
    assert served(project, "--with copies id=u") == {"x": 3}


def test_a_plan_is_refused_after_a_change_of_the_files_or_the_store(project):
    project.write("users.sql", USERS)
    edited = USERS.replace("age", "years")
    for change in [lambda: project.write("users.sql", edited), lambda: project.run("define", SHOPS)]:
        plan = project.json("plan", code=DIFFERS)["id"]
        change()
        project.error(f"apply --plan {plan}", CONFLICT)
    plan = project.json("plan", code=DIFFERS)["id"]
    project.error(f"apply --prune --plan {plan}", CONFLICT)
    project.error("apply --plan ''", INVALID)
    assert list(project.groups()) == ["shops"]
    project.run(f"apply --plan {plan}")
    assert list(project.groups()) == ["shops", "users"]


def test_only_prune_drops_and_on_a_terminal_only_what_was_shown(project):
    project.run("define", USERS + SHOPS)
    project.write("users.sql", USERS.replace(", city String", ""))
    before = project.groups()
    project.run("apply")
    assert "= keep: feature group shops" in project.text("plan", code=DIFFERS)

    def answer(keys, meanwhile=lambda: None):
        with Terminal([project.server.program, "apply", project.features, "--prune"], project.environment) as terminal:
            shown = terminal.expect(r"\[y/N\] ")
            assert "- drop: feature group shops" in shown and "city" in shown
            meanwhile()
            terminal.type(keys)
            return terminal.finish()[0]

    assert answer("n\r") == INVALID and project.groups() == before
    assert answer("y\r", lambda: project.run("define", SHOPS.replace("shops", "unseen"))) == CONFLICT
    assert list(project.groups()) == ["shops", "unseen", "users"]
    assert answer("y\r") == 0
    (users,) = project.groups().values()
    assert [feature["name"] for feature in users["features"]] == ["id", "at", "age"]
    project.run("plan")


def test_all_sql_files_are_read_except_for_hidden_files(project):
    assert "granary init" in project.error("apply --prune", INVALID)
    for path in [".git/a.sql", ".#a.sql", "notes.txt"]:
        project.write(path, "no statement")
    assert "granary init" in project.error("apply --prune", INVALID)
    project.write("later.sql", "-- Only a comment.\n")
    project.error("apply --prune", INVALID)
    project.write("a/b/users.SQL", "\ufeff" + USERS)
    project.write("../shared/shops.sql", SHOPS)
    (project.features / "linked").symlink_to("../shared")
    places = {change["place"] for change in project.json("plan", code=DIFFERS)["changes"]}
    assert places == {"features/a/b/users.SQL:1", "features/linked/shops.sql:1"}
    (project.directory / "shared").rename(project.directory / "moved")
    assert "features/linked" in project.error("plan", INVALID)


# What follows CREATE FEATURE, and a word of the error. `^` marks the place, where one token is at fault.
WRONG = [
    ("TABLE t (id String KEY)", "GROUP"),
    ("GROUP g (id String KEY,\n  x ^Number)", "types"),
    ("GROUP g (id String)", "KEY"),
    ("GROUP g (id String KEY, twice Integral, TWICE String)", "twice"),
    ("GROUP g (id String KEY, a Timestamp EVENT TIME, b Timestamp EVENT TIME)", "event time"),
    ("GROUP g (id String KEY, is_deleted Boolean)", "reserved"),
    ("GROUP g (id String KEY)\n  WITH (^colour = 'red')", "options"),
    ("GROUP g (id String KEY) WITH (ttl = ^'soon')", "duration"),
    ("GROUP g (id String KEY) WITH (retention = '1m')", "retention"),
    ("GROUP g (id String KEY) WITH (online = false, offline = false)", "store"),
    ("GROUP g (id String KEY) WITH (owner = ^'unfinished)", "unterminated"),
    ("GROUP g (id String KEY) EXPECT (missing >= 0)", "missing"),
    ("GROUP USERS (id String KEY)", "users"),
    ("GROUP shops (id String KEY, size String)", "type"),
    ("GROUP shops (id String, size Integral KEY)", "key"),
    ("VIEW v AS SELECT id, count(*) OVER last ('1h') AS n\nFROM ^nowhere GROUP BY id", "nowhere"),
    ("VIEW v AS SELECT id, count(*) OVER last ('1h') AS n FROM shops GROUP BY id", "shops"),
    ("VIEW v EVERY ^'often' AS SELECT id, count(*) AS n FROM users GROUP BY id", "duration"),
    ("VIEW v EVERY '1d' AS SELECT id,\n  max(^height) AS n FROM users GROUP BY id", "height"),
    ("VIEW v EVERY '1d' AS SELECT id, age FROM users", "KEY"),
    ("VIEW v EVERY '1d' KEY (id) AS SELECT id, now() AS t FROM users", "now"),
    ("VIEW circle EVERY '1d' KEY (id) AS SELECT id, age FROM circle", "circle"),
    ("SERVICE s AS SELECT users.height", "height"),
    ("SERVICE s AS SELECT users.age DEFAULT 'old'", "age"),
]


def test_a_wrong_statement_is_reported_at_its_place_and_changes_nothing(project):
    project.run("define", SHOPS)
    project.write("users.sql", USERS)
    before, unexpected = project.groups(), []
    for statement, word in WRONG:
        sql = f"-- Zürich; a comment\n\nCREATE FEATURE {statement};"
        project.write("wrong.sql", sql.replace("^", ""))
        lines = sql.split("^")[0].split("\n")
        place = f"{len(lines)}:{len(lines[-1]) + 1}" if "^" in sql else r"3:\d+"
        error = project.run("apply", codes=[INVALID, NOT_FOUND, IN_USE]).stderr
        if not re.match(rf"error: features/wrong\.sql:{place}: .*{word}", error, re.IGNORECASE):
            unexpected.append(f"{statement} ({place}): {error}")
    assert not unexpected, "".join(unexpected)
    assert project.groups() == before


ODD_TEXT = "it's \"Zürich\"; -- a \\ and\na second line"
# A default for each type, as the command line takes it.
DEFAULTS = {
    "String": f"={ODD_TEXT}",
    "Integral": "=-9223372036854775808",
    "Fractional": "=-1.5e-300",
    "Float32": "=0.1",
    "Boolean": "=false",
    "Timestamp": "=2024-02-29T01:02:03.000004Z",
    "Bytes": "=AP8n",
    "Json": '={"a":["it\'s",1]}',
    "List<String>": ':=["a\'b","007"]',
    "List<Boolean>": ":=[]",
    "Set<Integral>": ":=[-1,2]",
    "Vector<2>": ":=[0.1,-2]",
    "Vector<Fractional,2>": ':=["1e300",0]',
}


def create_groups_with_every_option(project, control):
    typed = [f"--feature=f{number}:{kind}" for number, kind in enumerate(DEFAULTS)]
    create = "feature-group create"
    project.run(f"{create} 1-Typed --record-identifier key --event-time time --ttl 90m --granularity day",
                "--tag=owner=risk", "--tag=cost centre=a/b", "--tag=empty=", f"--description={ODD_TEXT}", *typed)
    project.run("feature-group annotate 1-Typed f1 unit=EUR 'other key=a b'", f"--description={ODD_TEXT}")
    project.run("feature-group expect 1-Typed", "f1 between -1 and 9 else refuse", "f2 is not null", "nulls(f3) <= 5%",
                "f0 in (DE, \"it's, here\")", "new_categories(f0) <= 0.5%", "freshness <= 10m")
    project.run("offline retention 1-Typed 400d")
    project.run(f"{create} select --record-identifier b+a --write-time --no-offline --ttl 2w --feature a:Integral",
                *[f"--feature={name}:String" for name in ["b", "from", "Mixed-Case", "gone"]])
    project.run("feature-group update select --drop-feature gone")
    project.run(f"{create} archive --record-identifier id --event-time at --feature id:Integral",
                "--feature=at:Fractional", "--no-online", "--granularity=hour", "--s3-uri=s3://lake/archive")
    control.create_feature_group(
        FeatureGroupName="iceberg", RecordIdentifierFeatureName="id", EventTimeFeatureName="at",
        FeatureDefinitions=[{"FeatureName": name, "FeatureType": "String"} for name in ["id", "at"]],
        OnlineStoreConfig={"EnableOnlineStore": True}, RoleArn="arn:aws:iam::123456789012:role/store",
        OfflineStoreConfig={"S3StorageConfig": {"S3Uri": "s3://lake/ice"}, "TableFormat": "Iceberg"})


def create_services_with_every_option(project):
    names = [f"f{number}" for number in range(len(DEFAULTS))]
    defaults = [f"--default=1-Typed:{name}{default}" for name, default in zip(names, DEFAULTS.values())]
    project.run(f"feature-service create defaults --with 1-Typed:{','.join(names)}",
                f"--description={ODD_TEXT}", *defaults)
    project.run("feature-service create 2-Roles --with 1-Typed/buyer:f1 --with shop=1-Typed/order:f1/as,f2",
                "--with=x+y=select:from,Mixed-Case/new-name", "--with=1-Typed/buyer:f0", "--look-back=buyer=36h")
    project.run("feature-service create whole --with select --look-back 61s")


def described(project, control):
    """What the API says about all definitions, without ids, times and the directories of tables."""
    groups, services = project.groups(), project.services()
    for name, group in groups.items():
        del group["id"], group["created_at_ms"], group["schema_version"]
        if group["offline"]:
            offline = control.describe_feature_group(FeatureGroupName=name)["OfflineStoreConfig"]
            del offline["S3StorageConfig"]["ResolvedOutputS3Uri"]
            group["offline"] |= {"uri": offline["S3StorageConfig"], "format": offline.get("TableFormat")}
    for service in services.values():
        del service["created_at_ms"], service["version_created_at_ms"], service["sql"]
    # A statement keeps the value of a number, and not its spelling.
    defaults = services["defaults"]["selections"][0]["defaults"]
    defaults["f2"] = float(defaults["f2"])
    return groups, services, project.json("search EUR")


def test_exported_files_change_nothing_and_rebuild_the_store(project, control):
    create_groups_with_every_option(project, control)
    create_services_with_every_option(project)
    original = described(project, control)
    exported = project.json("export")
    assert exported["warnings"] == [] and len(exported["files"]) == 7
    assert "retention = '400d'" in (project.features / "groups/1-Typed.sql").read_text()
    assert project.json("plan --prune")["changes"] == []

    project.empty_the_store()
    project.run("apply")
    assert described(project, control) == original
    project.run("export again")
    for directory in ["features", "again"]:
        assert project.json("plan --prune", directory)["changes"] == []
